"""Runs the rows, and prints the table."""

from __future__ import annotations

import statistics
import sys
import time
from argparse import Namespace
from contextlib import closing
from typing import NamedTuple

from command_rows import command_rows, http_rows
from distant_rows import distant_rows
from fixtures.programs import find_programs
from growth_rows import growth_rows
from operation_rows import operation_rows
from python_rows import asyncio_rows, thread_rows
from rows import BASELINE, Row, Run
from systems import Etcd, Paxos, System

# Each group gets new clusters, so that it is not slowed down by the writes of earlier groups.
GROUPS = {"command": command_rows, "http": http_rows, "threads": thread_rows,
          "asyncio": asyncio_rows, "growth": growth_rows, "distant": distant_rows,
          "operation": operation_rows}
ERROR_CHARACTERS_SHOWN = 300
# Twice the speed of etcd.
GOAL = 0.5


class Timing(NamedTuple):
    """The median times of a row, in seconds."""

    row: str
    interface: str
    ours: float
    etcd: float | None


class Report:
    def __init__(self) -> None:
        self.timings: list[Timing] = []
        self.failures: list[tuple[str, str]] = []

    def add_failure(self, row: str, interface: str, error: Exception) -> None:
        self.failures.append((row, interface))
        message = f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS_SHOWN]
        print(f"FAILED: {row}, through {interface}: {message}", file=sys.stderr)

    def show(self) -> None:
        print("| ratio | work | interface | ours, ms | etcd, ms |\n|---:|---|---|---:|---:|")
        for row, interface in self.failures:
            print(f"| FAILED | {row} | {interface} | | |")
        compared = [(ours / etcd, row, interface, ours, etcd)
                    for row, interface, ours, etcd in self.timings if etcd is not None]
        for ratio, row, interface, ours, theirs in sorted(compared, reverse=True):
            times = f"{ours * 1000:,.1f} | {theirs * 1000:,.1f}"
            print(f"| {ratio:.2f} | {row} | {interface} | {times} |")
        for row, interface, ours, etcd in self.timings:
            if etcd is None:
                print(f"| | {row} | {interface} | {ours * 1000:,.1f} | |")

    def show_summary(self) -> None:
        """Prints a line for each interface. Python's rows count apart from the commands."""
        ratios: dict[str, list[float]] = {}
        for row, interface, ours, etcd in self.timings:
            if interface.startswith("batch"):
                interface = "batch"
            elif row.startswith(("threads:", "asyncio:")) and interface in ("ssh", "socket"):
                interface = f"Python, {interface}"
            if etcd is not None:
                ratios.setdefault(interface, []).append(ours / etcd)
        print(f"\n| interface | rows | median ratio | worst ratio | rows at {GOAL} or better |")
        print("|---|---|---|---|---|")
        for interface in sorted(ratios, key=lambda it: statistics.median(ratios[it])):
            found = ratios[interface]
            print(f"| {interface} | {len(found)} | {statistics.median(found):.2f} "
                  f"| {max(found):.2f} | {sum(ratio <= GOAL for ratio in found)} |")


def time_once(row: Row, interface: str, system: System) -> float:
    """Returns the duration of one call, without its preparation and its check."""
    prepared = row.prepare(system)
    start = time.perf_counter()
    output = row.calls[interface]()
    seconds = time.perf_counter() - start
    row.check(Run(system, prepared, output))
    return seconds


def measure(name: str, row: Row, ours: Paxos, etcd: Etcd, options: Namespace,
            report: Report) -> None:
    """Adds a row to the report. An interface that fails in any round gets no time at all."""
    samples: dict[str, list[float]] = {
        interface: [] for interface in row.calls
        if interface == BASELINE or options.through.search(interface)}
    if samples.keys() <= {BASELINE}:
        return
    start = time.monotonic()
    rounds = 0
    while samples and (rounds < options.rounds or time.monotonic() < start + options.seconds):
        # Rotate the order, because a run may leave background work that slows down the next one.
        order = list(samples)
        first = rounds % len(order)
        for interface in order[first:] + order[:first]:
            system = etcd if interface == BASELINE else ours
            try:
                samples[interface].append(time_once(row, interface, system))
            except Exception as error:  # Each client library has its own errors.
                del samples[interface]
                report.add_failure(name, interface, error)
        rounds += 1
    medians = {interface: statistics.median(times) for interface, times in samples.items()}
    baseline = medians.pop(BASELINE, None)
    report.timings += [Timing(name, *median, baseline) for median in medians.items()]
    print(f"{name}: {rounds} rounds, {time.monotonic() - start:.1f} s", file=sys.stderr)


def main(options: Namespace) -> int:
    programs = find_programs(options.programs)
    report = Report()
    try:
        for group, rows in GROUPS.items():
            with closing(Paxos(programs, options.nodes)) as ours, \
                    closing(Etcd(options.nodes)) as etcd:
                ours.start()
                etcd.start()
                for row in rows(ours, etcd, options):
                    name = f"{group}: {row.name}"
                    if options.rows.search(name):
                        measure(name, row, ours, etcd, options, report)
    finally:
        report.show()
        report.show_summary()
    if not report.timings and not report.failures:
        sys.exit("no row matches; run the script without a pattern to see all rows")
    return 1 if report.failures else 0
