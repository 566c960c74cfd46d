"""Selects, builds and runs the tests, and reports the results; see scripts/etcd-tests --help."""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from fnmatch import fnmatchcase
from pathlib import Path
from typing import NoReturn

import suite
from expectations import Entry, InvalidList, Outcome, Test, assign, parse
from runner import CLUSTER_SIZES, Runner, isolated

PASSED, FAILED, USAGE, CANNOT_RUN = 0, 1, 64, 69
# The tests mostly wait, but some have deadlines of a second, so the cores must not be saturated.
JOBS_PER_CORE = 2
# As in our own tests, clusters are kept in memory if it has this much room, because a busy disk
# causes elections.
MEMORY, MEMORY_BYTES_MIN = "/dev/shm", 4 << 30


def stop(status: int, message: str) -> NoReturn:
    print(f"etcd-tests: {message}", file=sys.stderr)
    sys.exit(status)


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        stop(USAGE, f"{message}; see --help")


def parse_options() -> argparse.Namespace:
    parser = Parser()
    parser.add_argument("--jobs", type=int, default=JOBS_PER_CORE * len(os.sched_getaffinity(0)))
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--build", action="store_true")
    parser.add_argument("patterns", nargs="*")
    options = parser.parse_intermixed_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    return options


def select(expected: dict[Test, Entry], patterns: list[str]) -> dict[Test, Entry]:
    selected = {}
    for pattern in patterns or ["*"]:
        matching = {test: expected[test] for test in expected if fnmatchcase(str(test), pattern)}
        if not matching:
            stop(USAGE, f"no test matches {pattern}")
        selected.update(matching)
    return selected


def find_paxos_ctl() -> Path:
    if not (given := os.environ.get("PAXOS_CTL")):
        subprocess.run(["cargo", "build", "--release", "--locked"], check=True)
        given = f"{os.environ.get('CARGO_TARGET_DIR', 'target')}/release/paxos-ctl"
    path = Path(given).resolve()
    for program in path, path.with_name("paxos"):
        if not shutil.which(program):
            stop(USAGE, f"{program} is not an executable file")
    return path


def scratch_parent() -> str | None:
    if "TMPDIR" in os.environ or not os.path.isdir(MEMORY):
        return None
    allows_programs = not os.statvfs(MEMORY).f_flag & os.ST_NOEXEC
    has_room = shutil.disk_usage(MEMORY).free >= MEMORY_BYTES_MIN
    return MEMORY if allows_programs and has_room else None


def run_all(runner: Runner, tests: dict[Test, Entry], jobs: int) -> dict[Test, str]:
    """Prints each result as it arrives, and returns those that differ from the list."""
    unexpected = {}
    with ThreadPoolExecutor(jobs) as pool:
        running = {pool.submit(runner.run, test): test for test in tests}
        try:
            for future in as_completed(running):
                test, (outcome, log) = running[future], future.result()
                difference = tests[test].difference(outcome, log.read_text(errors="replace"))
                print(test, difference or outcome.value, flush=True)
                if difference:
                    unexpected[test] = f"{difference}; see {os.path.relpath(log)}"
        finally:
            for future in running:
                future.cancel()
    return unexpected


def report(selected: dict[Test, Entry], unexpected: dict[Test, str]) -> None:
    for test, difference in unexpected.items():
        print("UNEXPECTED", test, difference)
    counts = Counter(entry.outcome for test, entry in selected.items() if test not in unexpected)
    print(f"etcd {suite.version()}: {counts[Outcome.PASSED]} passed, "
          f"{counts[Outcome.FAILED]} failed as listed, {counts[Outcome.SKIPPED]} skipped, "
          f"{counts[Outcome.LEFT_OUT]} left out, {len(unexpected)} unexpected")


def main() -> int:
    options = parse_options()
    if not suite.version().startswith("3.5."):
        stop(CANNOT_RUN, f"Debian's sid has etcd {suite.version()}, and our helper fits only 3.5")
    entries = parse((suite.HERE / "exceptions.txt").read_text("utf-8"))
    selected = select(assign(entries, suite.all_tests()), options.patterns)
    if options.list:
        for test, entry in selected.items():
            if entry.outcome is not Outcome.PASSED:
                print(f"{test} {entry.outcome.value}: {entry.reason}")
        return PASSED
    tests = {test: entry for test, entry in selected.items() if entry.outcome != Outcome.LEFT_OUT}
    if not tests:
        stop(USAGE, "all these tests are left out; --list shows why")
    if not options.build and subprocess.call(isolated("nft", "list", "ruleset")) != 0:
        stop(CANNOT_RUN, "the tests need root, network namespaces, ip and nft")
    suite.WORK.mkdir(parents=True, exist_ok=True)
    suite.build(list(tests), entries)
    if options.build:
        return PASSED
    with tempfile.TemporaryDirectory(dir=scratch_parent()) as folder:
        runner = Runner(find_paxos_ctl(), Path(folder))
        for size in CLUSTER_SIZES:
            runner.form_template(size)
        unexpected = run_all(runner, tests, options.jobs)
    report(selected, unexpected)
    return FAILED if unexpected else PASSED


if __name__ == "__main__":
    for ending in signal.SIGINT, signal.SIGTERM:
        signal.signal(ending, lambda number, _frame: sys.exit(128 + number))
    try:
        sys.exit(main())
    except InvalidList as error:
        stop(FAILED, f"exceptions.txt: {error}")
    except subprocess.CalledProcessError as error:
        stop(FAILED, f"{error}\n{error.stderr or ''}".strip())
