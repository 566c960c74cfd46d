"""Formats the results of scripts/evidence as a Markdown table, and inserts it into testing.md.

The table has one row for each check (`Part`). It shows all the saved runs, including those of
checks that this invocation of the script did not select. The details of each run, such as its
commit, its duration and its retries, are only in results.json.
"""

from __future__ import annotations

import os
import platform
import re
from pathlib import Path

from parts import Part, Run, counted

PAGE = Path("docs/internals/testing.md")
BEGIN, END = "<!-- begin of scripts/evidence -->", "<!-- end of scripts/evidence -->"


class Refused(Exception):
    """The script cannot start or continue, for example because of uncommitted changes."""


def hardware() -> str:
    """Describes this machine's CPU and memory."""
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.M)
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    cores = counted(len(os.sched_getaffinity(0)), "core")
    return f"{cores} ({model[1] if model else platform.machine()}) with {memory:.0f} GiB"


def row(part: Part, done: list[Run]) -> str:
    """Returns the row of one check, given its finished runs.

    A run's size is the amount of work, such as seeds, that it covered. A run of size 0 only marks
    work that has not started.
    """
    if not any(run.size for run in done):
        return f"| {part.title} | | not run |"
    failures = [f"{part.subject(run)} {run.failure}".strip() for run in done if run.failure]
    passed = [run for run in done if not run.failure]
    result = part.result(passed) if passed else ""
    if failures:
        others = f". The other runs: {result}" if passed else ""
        result = f"**{counted(len(failures), 'run')} FAILED**: {'; '.join(failures)}{others}"
    return f"| {part.title} | {part.extent(done)} | {result} |"


def render(results: dict[Part, list[Run]]) -> str:
    """Returns the table, with the hardware and profile before it and the remarks after it."""
    runs = [run for done in results.values() for run in done if run.size]
    machines = " and ".join(sorted({run.hardware for run in runs}))
    profiles = " or ".join(sorted({f"`{run.profile}`" for run in runs}))
    setup = f"The checks ran on {machines}, with the Cargo profile {profiles}."
    return "\n".join([
        setup if runs else "No check has run.",
        "",
        "| check | extent | result |",
        "|---|---|---|",
        *(row(part, done) for part, done in results.items()),
        *(f"\n{remark}" for part, done in results.items() if (remark := part.remark(done))),
    ])


def with_table(page: str, table: str) -> str:
    """Returns the page with `table` in place of the text between the two markers."""
    before, _, rest = page.partition(BEGIN)
    _, end, after = rest.partition(END)
    if not end:
        raise Refused(f"{PAGE} needs the lines {BEGIN} and {END}")
    return f"{before}{BEGIN}\n\n{table}\n\n{END}{after}"
