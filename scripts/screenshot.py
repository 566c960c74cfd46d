#!/usr/bin/env python3
"""Converts a captured terminal screen to SVG. The tutorial's picture of `paxos top` comes from:

    tmux capture-pane -e -p | scripts/screenshot.py > docs/images/top.svg
"""

import argparse
import re
import sys
from html import escape
from typing import Iterator, List, Set, Tuple

# The size of a character cell, and the margin of the picture, in pixels.
WIDTH, HEIGHT, MARGIN = 9, 18, 12
BACKGROUND, FOREGROUND = "#14181f", "#d5dae1"
# The keys here and below are the codes in a terminal's escape sequences (SGR; ECMA-48, 8.3.117).
COLOURS = {31: "#f47067", 32: "#57c27a", 33: "#e3b341", 35: "#c297ff", 36: "#56b6d9"}
BOLD, DIM, REVERSED = 1, 2, 7
# The codes that each reset code turns off.
RESETS = {0: range(1, 50), 22: (BOLD, DIM), 27: (REVERSED,), 39: tuple(COLOURS)}
# Box-drawing characters, as lines from the middle of a cell to the left, right, up or down.
ARMS = {"─": "lr", "│": "ud", "┌": "rd", "┐": "ld", "└": "ru", "┘": "lu"}
# The SVG path command that draws each of those lines.
STEPS = {"l": f"h-{WIDTH / 2}", "r": f"h{WIDTH / 2}", "u": f"v-{HEIGHT / 2}", "d": f"v{HEIGHT / 2}"}
BARS = "▁▂▃▄▅▆▇█"  # the bars of a graph, from one to eight eighths of a cell


def parse_screen(screen: str) -> Iterator[Tuple[int, int, str, Set[int]]]:
    """Yields the column, row, text and active codes of each word or graphic character."""
    codes: Set[int] = set()
    for row, line in enumerate(screen.splitlines()):
        column = 0
        # Each match is an escape sequence, a word of printable ASCII, or any other character.
        for sequence, text in re.findall(r"\x1b\[([\d;]*)m|([!-~]+|.)", line):
            if text:
                yield column, row, text, codes
                column += len(text)
                continue
            for code in map(int, (sequence or "0").split(";")):
                # A reset turns its codes off, and a colour replaces the previous colour.
                ended = RESETS.get(code, tuple(COLOURS) if code in COLOURS else ())
                codes = codes - set(ended) | {code}


def shapes(x: int, y: int, text: str, codes: Set[int]) -> Iterator[str]:
    """Yields SVG elements. Boxes and bars become paths, so that they line up in any font."""
    colour = next((COLOURS[code] for code in codes if code in COLOURS), FOREGROUND)
    faint = ' opacity=".5"' if DIM in codes else ""
    width = WIDTH * len(text)
    if REVERSED in codes:
        yield f'<path d="M{x} {y}h{width}v{HEIGHT}h-{width}z" fill="{colour}"/>'
        colour = BACKGROUND
    if text in ARMS:
        arms = "".join(f"M{x + WIDTH / 2} {y + HEIGHT / 2}{STEPS[arm]}" for arm in ARMS[text])
        yield f'<path d="{arms}" stroke="{colour}"{faint}/>'
    elif text in BARS or text == "░":
        # "░" is drawn as a pale block that fills its cell.
        height = HEIGHT * (BARS.index(text) + 1) / 8 if text in BARS else HEIGHT
        faint = faint if text in BARS else ' opacity=".15"'
        yield f'<path d="M{x} {y + HEIGHT}h{WIDTH}v-{height}h-{WIDTH}z" fill="{colour}"{faint}/>'
    elif text != " ":
        weight = ' font-weight="bold"' if BOLD in codes else ""
        position = f'x="{x}" y="{y + 14}" textLength="{width}"'
        yield f'<text {position} fill="{colour}"{weight}{faint}>{escape(text)}</text>'


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.parse_args()
    cells = list(parse_screen(sys.stdin.read()))
    width = 2 * MARGIN + WIDTH * max(column + len(text) for column, _, text, _ in cells)
    height = 2 * MARGIN + HEIGHT * (cells[-1][1] + 1)
    parts: List[str] = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        'font-family="monospace" font-size="15" shape-rendering="crispEdges">',
        f'<rect width="100%" height="100%" rx="6" fill="{BACKGROUND}"/>',
    ]
    for column, row, text, codes in cells:
        parts.extend(shapes(MARGIN + WIDTH * column, MARGIN + HEIGHT * row, text, codes))
    print("\n".join([*parts, "</svg>"]))


if __name__ == "__main__":
    main()
