"""Draws the comparisons with NATS JetStream from the tables of the benchmark page. Run by `make bench-chart`.

Usage: bench_chart.py PAGE IMAGE_DIRECTORY
"""

import pathlib
import sys
import textwrap

from matplotlib.figure import Figure

# The name of each image, and the start of the tables that it shows.
CHARTS = {
    "bad-links.png": "| Time until an urgent alert is delivered | NATS |",
    "benchmarks.png": "| Measurement | NATS |",
}
COLUMNS = 3


def read_rows(page, header):
    """Returns the cells of each row in the tables that start with `header`."""
    rows = []
    for block in page.split("\n\n"):
        if block.startswith(header):
            for line in block.splitlines()[2:]:
                rows.append([cell.strip() for cell in line.strip("|").split("|")])

    return rows


def draw(axes, row):
    name, nats, vatra, ratio, *spread = row
    values = [float(cell.split()[0].replace(",", "")) for cell in (nats, vatra)]
    bars = axes.barh(["NATS", "Vatra"], values, color=["#9aa3ad", "#c8501e"])
    axes.bar_label(bars, [nats, vatra], padding=4)

    better = "Higher" if "per second" in name else "Lower"
    axes.set_title(textwrap.fill(name, 30), loc="left", fontsize=10, weight="bold")
    caption = f"{better} is better. Ratio {ratio}"
    if spread:
        caption += f" ({spread[0]})"
    axes.set_xlabel(caption, loc="left", fontsize=9)
    axes.set_xlim(0, 1.3 * max(values))
    axes.set_xticks([])
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def save_chart(rows, path):
    lines = (len(rows) + COLUMNS - 1) // COLUMNS
    figure = Figure(figsize=(10, 1.8 * lines), layout="constrained")
    figure.get_layout_engine().set(hspace=0.15)
    for number, row in enumerate(rows, start=1):
        draw(figure.add_subplot(lines, COLUMNS, number), row)

    figure.savefig(path, dpi=110)


def main():
    page = pathlib.Path(sys.argv[1])
    for name, header in CHARTS.items():
        rows = read_rows(page.read_text(encoding="utf-8"), header)
        if not rows:
            sys.exit(f"{page} has no table that starts with {header}")
        save_chart(rows, pathlib.Path(sys.argv[2], name))


if __name__ == "__main__":
    main()
