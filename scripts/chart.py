#!/usr/bin/env python3
"""Draws a bar chart of the comparison with etcd and ZooKeeper in docs/internals/benchmarks.md.

    scripts/chart.py            writes docs/images/peers.svg
    scripts/chart.py --check    exits with 1 if that file does not match the table
"""

import argparse
import sys
from html import escape
from pathlib import Path
from typing import List, Tuple

DOCS = Path(__file__).resolve().parent.parent / "docs"
# Only the rows that end with this text are drawn.
SUFFIX = ", per second"
COLOURS = ["#1a7f64", "#8c959f", "#c4cad1"]  # one for each system
# In pixels: the margins, the longest bar, the thickness of a bar, and the gap between workloads.
LEFT, TOP, BAR_MAX, BAR, GAP = 270, 44, 340, 14, 14

# A workload's name, and each system's result as a number and as the text of its table cell.
Row = Tuple[str, List[Tuple[int, str]]]


def read_table() -> Tuple[List[str], List[Row]]:
    """Returns the names of the three systems, and their requests per second for each workload."""
    page = (DOCS / "internals" / "benchmarks.md").read_text("utf-8")
    section = page.split("## Beside etcd and ZooKeeper")[1]
    lines = section[section.index("\n|") + 1 :].split("\n\n")[0].splitlines()
    # Keep the first four columns: the workload and the three systems. `_` is the separator row.
    head, _, *body = [[cell.strip() for cell in line.split("|")[1:5]] for line in lines]
    rows = [
        (workload[: -len(SUFFIX)],
         [(int(cell.split()[0].replace(",", "")), cell) for cell in cells])
        for workload, *cells in body
        if workload.endswith(SUFFIX)
    ]
    return ["paxos", *head[2:]], rows


def draw(names: List[str], rows: List[Row]) -> str:
    """Returns the chart as SVG. All bars have the same scale."""
    width, step = LEFT + BAR_MAX + 180, BAR * len(names) + GAP
    scale = BAR_MAX / max(max(figures)[0] for _, figures in rows)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" '
        f'height="{TOP + step * len(rows)}" font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
        '<text x="12" y="24" font-weight="bold">Requests per second, three nodes</text>',
    ]
    for index, (name, colour) in enumerate(zip(names, COLOURS)):
        x = LEFT + 120 * index
        parts.append(f'<rect x="{x}" y="14" width="12" height="12" fill="{colour}"/>')
        parts.append(f'<text x="{x + 17}" y="24">{escape(name)}</text>')
    for number, (workload, figures) in enumerate(rows):
        top = TOP + step * number
        parts.append(f'<text x="12" y="{top + 25}">{escape(workload)}</text>')
        for index, ((figure, cell), colour) in enumerate(zip(figures, COLOURS)):
            y, length = top + BAR * index, round(figure * scale)
            size = f'width="{length}" height="{BAR - 2}"'
            parts.append(f'<rect x="{LEFT}" y="{y}" {size} fill="{colour}"/>')
            parts.append(f'<text x="{LEFT + length + 5}" y="{y + 10}">{cell}</text>')
    return "\n".join([*parts, "</svg>\n"])


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--check", action="store_true", help="compare, and write nothing")
    options = parser.parse_args()
    picture, file = draw(*read_table()), DOCS / "images" / "peers.svg"
    if not options.check:
        file.write_text(picture, "utf-8")
    elif file.read_text("utf-8") != picture:
        sys.exit("docs/images/peers.svg is outdated; run scripts/chart.py")


if __name__ == "__main__":
    main()
