"""The main program of scripts/etcd-tests, which runs etcd's and Kubernetes' tests against us.

The Go tests come from Debian sid's source packages, and are compiled with our *helper*, which
starts our servers in place of etcd. exceptions.txt lists the tests that are not expected to pass.
scripts/etcd-tests --help describes the options.
"""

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

import suites
from expectations import Expectation, InvalidExceptions, Outcome, Test, match_to_tests, parse
from runner import Runner, isolated
from scripts.fixtures.programs import ROOT, Programs, add_programs_option, find_programs

# Exit statuses.
PASSED, FAILED, USAGE, CANNOT_RUN = 0, 1, 64, 69
# The tests mostly wait, but some have deadlines of a second, so the cores must not be saturated.
JOBS_PER_CORE = 2
# Cluster data is kept on this tmpfs if it has enough free space, because a busy disk causes
# elections.
TMPFS, TMPFS_FREE_BYTES_MIN = "/dev/shm", 4 << 30


def exit_with(status: int, message: str) -> NoReturn:
    print(f"etcd-tests: {message}", file=sys.stderr)
    sys.exit(status)


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        exit_with(USAGE, f"{message}; see --help")


def parse_options() -> argparse.Namespace:
    parser = Parser()
    parser.add_argument("--jobs", type=int, default=JOBS_PER_CORE * len(os.sched_getaffinity(0)))
    add_programs_option(parser)
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--build", action="store_true")
    parser.add_argument("patterns", nargs="*")
    options = parser.parse_intermixed_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    return options


def select(expected: dict[Test, Expectation], patterns: list[str]) -> dict[Test, Expectation]:
    selected = {}
    for pattern in patterns or ["*"]:
        matching = {test: expected[test] for test in expected if fnmatchcase(str(test), pattern)}
        if not matching:
            exit_with(USAGE, f"no test matches {pattern}")
        selected.update(matching)
    return selected


def find_or_build_programs(folder: Path | None) -> Programs:
    """Builds the programs with cargo, unless --programs or PAXOS_CTL says where they are."""
    if not folder and not os.environ.get("PAXOS_CTL"):
        subprocess.run(["cargo", "build", "--release", "--locked"], cwd=ROOT, check=True)
        folder = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release"
    programs = find_programs(folder)
    for program in programs:
        if not shutil.which(program):
            exit_with(USAGE, f"{program} is not an executable file")
    return programs


def scratch_parent() -> str | None:
    """Returns where to keep cluster data. None stands for the default temporary folder."""
    if "TMPDIR" in os.environ or not os.path.isdir(TMPFS):
        return None
    allows_exec = not os.statvfs(TMPFS).f_flag & os.ST_NOEXEC
    has_space = shutil.disk_usage(TMPFS).free >= TMPFS_FREE_BYTES_MIN
    return TMPFS if allows_exec and has_space else None


def run_all(runner: Runner, tests: dict[Test, Expectation], jobs: int) -> dict[Test, str]:
    """Prints each result as it arrives, and returns a description of each unexpected one."""
    unexpected = {}
    with ThreadPoolExecutor(jobs) as pool:
        running = {pool.submit(runner.run, test): test for test in tests}
        try:
            for future in as_completed(running):
                test = running[future]
                outcome, log = future.result()
                difference = tests[test].difference(outcome, log.read_text(errors="replace"))
                print(test, difference or outcome.value, flush=True)
                if difference:
                    unexpected[test] = f"{difference}; see {os.path.relpath(log)}"
        finally:
            for future in running:
                future.cancel()
    return unexpected


def report(selected: dict[Test, Expectation], unexpected: dict[Test, str]) -> None:
    for test, difference in unexpected.items():
        print("UNEXPECTED", test, difference)
    for suite in suites.SUITES:
        tests = {test for test in selected if suites.suite_of(test) is suite}
        if not tests:
            continue
        counts = Counter(selected[test].outcome for test in tests.difference(unexpected))
        print(f"{suite.name} {suite.version()}: {counts[Outcome.PASSED]} passed, "
              f"{counts[Outcome.FAILED]} failed as listed, {counts[Outcome.SKIPPED]} skipped, "
              f"{counts[Outcome.LEFT_OUT]} left out, "
              f"{len(tests.intersection(unexpected))} unexpected")


def main() -> int:
    options = parse_options()
    etcd_version = suites.ETCD.version()
    if not etcd_version.startswith("3.5."):
        exit_with(CANNOT_RUN, f"Debian's sid has etcd {etcd_version}, but our helper needs 3.5")
    entries = parse((suites.HERE / "exceptions.txt").read_text("utf-8"))
    selected = select(match_to_tests(entries, suites.all_tests()), options.patterns)
    if options.list:
        for test, entry in selected.items():
            if entry.outcome is not Outcome.PASSED:
                print(f"{test} {entry.outcome.value}: {entry.reason}")
        return PASSED
    tests = {test: entry for test, entry in selected.items() if entry.outcome != Outcome.LEFT_OUT}
    if not tests:
        exit_with(USAGE, "all these tests are left out; --list shows why")
    # Try a harmless command in new namespaces, to see whether the tests can run here.
    if not options.build and subprocess.call(isolated("nft", "list", "ruleset")) != 0:
        exit_with(CANNOT_RUN, "the tests need root, network namespaces, ip and nft")
    suites.build(list(tests), entries)
    if options.build:
        return PASSED
    with tempfile.TemporaryDirectory(dir=scratch_parent()) as folder:
        runner = Runner(find_or_build_programs(options.programs), Path(folder))
        for size in {size for test in tests for size in suites.suite_of(test).cluster_sizes}:
            runner.create_template(size)
        unexpected = run_all(runner, tests, options.jobs)
    report(selected, unexpected)
    return FAILED if unexpected else PASSED


if __name__ == "__main__":
    # Exit with an exception, so that waiting tests are cancelled and temporary files are deleted.
    for signal_number in signal.SIGINT, signal.SIGTERM:
        signal.signal(signal_number, lambda number, _frame: sys.exit(128 + number))
    try:
        sys.exit(main())
    except InvalidExceptions as error:
        exit_with(FAILED, f"exceptions.txt: {error}")
    except subprocess.CalledProcessError as error:
        exit_with(FAILED, f"{error}\n{error.stderr or ''}".strip())
