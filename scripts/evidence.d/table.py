"""The table, and its place in the page. It shows the pieces that ran, whatever was asked for."""

from __future__ import annotations

import os
import platform
import re
from pathlib import Path

from parts import Part, Piece, counted

PAGE = Path("docs/internals/testing.md")
BEGIN, END = "<!-- begin of scripts/evidence -->", "<!-- end of scripts/evidence -->"


class Refused(Exception):
    """The run cannot begin or go on."""


def hardware() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.M)
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    cores = counted(len(os.sched_getaffinity(0)), "core")
    return f"{cores} ({model[1] if model else platform.machine()}) with {memory:.0f} GiB"


def row(part: Part, done: list[Piece]) -> str:
    if not any(piece.size for piece in done):
        return f"| {part.title} | | not run | | |"
    failures = [f"{part.subject(piece)} {piece.failure}".strip() for piece in done if piece.failure]
    passed = [piece for piece in done if not piece.failure]
    result = part.result(passed) if passed else ""
    if failures:
        others = f". The other runs: {result}" if passed else ""
        result = f"**{counted(len(failures), 'run')} FAILED**: {'; '.join(failures)}{others}"
    if repeated := sum(piece.earlier_failures for piece in done):
        result += f"; {counted(repeated, 'failed run')} repeated"
    profiles = ", ".join(sorted({piece.profile for piece in done if piece.size}))
    minutes = sum(piece.seconds for piece in done) / 60
    return f"| {part.title} | {part.extent(done)} | {result} | {profiles} | {minutes:.1f} |"


def render(commit: str, source: str, results: dict[Part, list[Piece]]) -> str:
    machines = {piece.hardware for done in results.values() for piece in done if piece.size}
    where = f", on {' and '.join(sorted(machines))}" if machines else ""
    return "\n".join([
        f"Commit `{commit[:10]}`{where}. Its `src/` is that of `{source[:10]}`.",
        "",
        "| check | extent | result | profile | minutes |",
        "|---|---|---|---|---|",
        *(row(part, done) for part, done in results.items()),
        *(f"\n{remark}" for part, done in results.items() if (remark := part.remark(done))),
    ])


def with_table(page: str, table: str) -> str:
    before, _, rest = page.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise Refused(f"{PAGE} needs the lines {BEGIN} and {END}")
    return f"{before}{BEGIN}\n\n{table}\n\n{END}{after}"
