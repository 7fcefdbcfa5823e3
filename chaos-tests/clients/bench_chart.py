"""Draws the comparison with NATS JetStream from the tables of the benchmark page. Run by `make bench-chart`.

Usage: bench_chart.py PAGE IMAGE
"""

import pathlib
import sys
import textwrap

from matplotlib.figure import Figure

HEADER = "| Measurement | NATS | Vatra | Ratio | Range of ratios |"
COLUMNS = 3


def read_rows(page):
    """Returns the cells of each row in the tables that start with HEADER."""
    rows = []
    for block in page.split("\n\n"):
        if block.startswith(HEADER):
            for line in block.splitlines()[2:]:
                rows.append([cell.strip() for cell in line.strip("|").split("|")])

    return rows


def draw(axes, row):
    name, nats, vatra, ratio, spread = row
    values = [float(cell.split()[0].replace(",", "")) for cell in (nats, vatra)]
    bars = axes.barh(["NATS", "Vatra"], values, color=["#9aa3ad", "#c8501e"])
    axes.bar_label(bars, [nats, vatra], padding=4)

    better = "Higher" if "per second" in name else "Lower"
    axes.set_title(textwrap.fill(name, 30), loc="left", fontsize=10, weight="bold")
    axes.set_xlabel(
        f"{better} is better. Ratio {ratio} ({spread})", loc="left", fontsize=9
    )
    axes.set_xlim(0, 1.3 * max(values))
    axes.set_xticks([])
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def main():
    page = pathlib.Path(sys.argv[1])
    rows = read_rows(page.read_text(encoding="utf-8"))
    if not rows:
        sys.exit(f"{page} has no table with the header {HEADER}")

    lines = (len(rows) + COLUMNS - 1) // COLUMNS
    figure = Figure(figsize=(10, 1.8 * lines), layout="constrained")
    figure.get_layout_engine().set(hspace=0.15)
    for number, row in enumerate(rows, start=1):
        draw(figure.add_subplot(lines, COLUMNS, number), row)

    figure.savefig(sys.argv[2], dpi=110)


if __name__ == "__main__":
    main()
