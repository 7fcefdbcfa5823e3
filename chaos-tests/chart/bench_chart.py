"""Draws the comparison with NATS JetStream on bad links from the table on the benchmark page. Run by `make bench-chart`.

Usage: bench_chart.py PAGE IMAGE
"""

import pathlib
import sys
import textwrap

from matplotlib.figure import Figure

# The start of the table that the chart shows.
HEADER = "| Time until an urgent alert is delivered | NATS |"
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
    name, nats, vatra, ratio = row
    values = [float(cell.split()[0].replace(",", "")) for cell in (nats, vatra)]
    bars = axes.barh(["NATS", "Vatra"], values, color=["#9aa3ad", "#c8501e"])
    axes.bar_label(bars, [nats, vatra], padding=4)

    axes.set_title(textwrap.fill(name, 30), loc="left", fontsize=10, weight="bold")
    axes.set_xlabel(f"Lower is better. Ratio {ratio}", loc="left", fontsize=9)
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
    rows = read_rows(page.read_text(encoding="utf-8"), HEADER)
    if not rows:
        sys.exit(f"{page} has no table that starts with {HEADER}")
    save_chart(rows, sys.argv[2])


if __name__ == "__main__":
    main()
