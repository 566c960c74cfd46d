"""The main program of scripts/evidence: runs the long checks, and saves their results.

Each check is a *part* (see parts.py), and is done in several short runs. The results are saved in
results.json after every run. That file is committed, so the script resumes where it stopped, even
in another clone. A part's results belong to the last commit that changed src/. After a newer such
commit, they stay in the table until the part is run again.
"""

from __future__ import annotations

import argparse
import fcntl
import json
import os
import signal
import subprocess
import sys
import time
import unittest
from dataclasses import asdict, replace
from pathlib import Path
from typing import NoReturn

from parts import RELEASES, Failed, Part, Run, all_parts
from table import PAGE, Refused, hardware, render, with_table

PASSED, FAILED, USAGE, CANNOT_RUN = 0, 1, 64, 69
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# The exit statuses of a program that a signal has stopped, as Python and as a shell report them.
KILLED = {status for number in (*STOP_SIGNALS, signal.SIGKILL)
          for status in (-number, 128 + number)}
RESULTS, LOGS = Path("scripts/evidence.d/results.json"), Path("target/evidence")
# A git pathspec for everything except the documentation and the results. Its wildcard also
# matches the draft that another instance of the script may be writing.
CODE_PATHS = [".", ":!docs", ":!*.md", f":!{RESULTS.parent}/*{RESULTS.name}"]
# Each commit of src/ selects its own block of random seeds by its hash, so that new code is tested
# with new seeds. The lowest blocks are reserved for the regular test suite.
SEEDS_PER_COMMIT, RESERVED_BLOCKS = 1_000_000, 1_000


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(USAGE, f"evidence: {message}; see --help\n")


def positive(text: str) -> int:
    if int(text) < 1:
        raise ValueError(text)
    return int(text)


def parse() -> argparse.Namespace:
    parser = Parser(
        prog="scripts/evidence",
        description=f"Runs the long checks, or resumes them, and writes their table into {PAGE}.",
        epilog="Exit status: 0 passed, 1 failed, 64 refused, 69 a part could not run.")
    add = parser.add_argument
    for flag, default, text in [
        ("--seeds", 20_000, "seeds of the simulator"),
        ("--generated-seeds", 2_000, "seeds with generated faults in the simulator"),
        ("--hunt-seeds", 10_000, "seeds to try for each planted bug, with special schedules"),
        ("--ordinary-seeds", 1_000, "seeds to try for each planted bug, with random runs only"),
        ("--minutes", 30, "minutes of the soak test, and of the faults in namespaces"),
        ("--generated-runs", 100, "runs with generated faults in namespaces"),
        ("--sequences", 200, "sequences of operations"),
        ("--requests", 100_000, "requests in each comparison with etcd"),
    ]:
        add(flag, type=positive, default=default, metavar="N", help=f"{text} (default: {default})")
    add("--threads", type=positive, metavar="N", help="simulator threads (default: all cores)")
    add("--without-deep", action="store_true", help="leave out the model checker's test `deep`")
    add("--without-disks", action="store_true", help="the soak fills no disk, and needs no root")
    add("--with-witness", action="store_true", help="also run the part `health` with five nodes")
    add("--release", action="store_true", help="build the simulator with the profile `release`")
    add("--retry", action="store_true", help="repeat failed runs; results.json counts them")
    add("--table", action="store_true", help="only write the table; fails if results are missing")
    add("--self-test", action="store_true", help="only test this script, with stand-in programs")
    # Build the parts with default options, only to get their names.
    names = [part.name for part in all_parts(parser.parse_args([]), 0)]
    add("parts", nargs="*", metavar="PART", help=f"{', '.join(names)} (default: all)")
    options = parser.parse_intermixed_args()
    for name in set(options.parts) - set(names):
        parser.error(f"no part is named {name}")
    options.parts = options.parts or names
    return options


def report(text: str) -> None:
    print(f"evidence: {text}", file=sys.stderr, flush=True)


def git(*arguments: str) -> str:
    return subprocess.check_output(["git", "--no-optional-locks", *arguments], encoding="utf-8")


def last_commit(paths: list[str]) -> str:
    return git("log", "-1", "--format=%H", "--", *paths).strip()


def parts_for(options: argparse.Namespace, commit: str) -> dict[str, Part]:
    """Returns all parts by name, with the seeds of that commit of src/."""
    first_seed = (RESERVED_BLOCKS + int(commit[:7], 16)) * SEEDS_PER_COMMIT
    return {part.name: part for part in all_parts(options, first_seed)}


def read_results() -> dict[str, list[Run]]:
    """Returns the saved runs of each part. All runs of one part are from the same commit."""
    saved = json.loads(RESULTS.read_text("utf-8")) if RESULTS.exists() else {}
    return {name: [Run(**run) for run in runs] for name, runs in saved.items()}


def format_results(results: dict[str, list[Run]]) -> str:
    """Returns JSON with one line for each run, so that a diff shows the new runs."""
    def lines(runs: list[Run]) -> str:
        return ",\n".join(json.dumps(asdict(run)) for run in runs)
    parts = ",\n".join(f'"{name}": [\n{lines(runs)}\n]' for name, runs in sorted(results.items()))
    return f"{{\n{parts}\n}}\n"


def execute(command: list[str], log: Path) -> int:
    """Runs a command with its output in `log`, and returns its exit status."""
    # PAXOS* variables could select other programs, seeds or sizes than the table reports.
    env = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS")}
    # Use a new file, because a program from an interrupted run may still be writing to the old one.
    log.unlink(missing_ok=True)
    with log.open("w") as output, subprocess.Popen(
        command, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output
    ) as program:
        try:
            return program.wait()
        finally:
            program.terminate()


class Evidence:
    """The saved results, and the steps that complete them for the current commit."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.commit, self.src_commit = last_commit(CODE_PATHS), last_commit(["src"])[:10]
        # The script itself rewrites the table in PAGE, so compare the page without it.
        if with_table(PAGE.read_text("utf-8"), "") != with_table(git("show", f"HEAD:{PAGE}"), ""):
            raise Refused(f"{PAGE} is changed outside its table; commit that first")
        self.require_unchanged([".", f":!{PAGE}", f":!{RESULTS}"])
        self.parts = parts_for(options, self.src_commit)
        self.folder = LOGS / self.src_commit
        self.folder.mkdir(parents=True, exist_ok=True)

    def require_unchanged(self, paths: list[str]) -> None:
        if changes := git("status", "--porcelain", "--untracked-files=normal", "--", *paths):
            raise Refused(f"results are saved by commit; commit these changes first:\n{changes}")
        if last_commit(CODE_PATHS) != self.commit:
            raise Refused("the commit changed during the run; use a clone that nothing edits")

    def load(self, part: Part) -> list[Run]:
        """Returns the part's runs for the current commit and the supported earlier releases."""
        return [run for run in read_results().get(part.name, [])
                if run.commit == self.src_commit and run.release in ("", *RELEASES)]

    def write_atomically(self, path: Path, text: str) -> None:
        draft = path.with_name(f".draft-{os.getpid()}-{path.name}")
        try:
            draft.write_text(text, "utf-8")
            draft.replace(path)
        finally:
            draft.unlink(missing_ok=True)

    def save(self, changed: dict[str, list[Run]]) -> str:
        """Replaces the runs of these parts, rewrites the table, and returns the table."""
        # Several instances of the script may run different parts at the same time.
        with (LOGS / "table.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            results = read_results()
            for name, done in changed.items():
                results[name] = [replace(run, commit=self.src_commit) for run in done]
            self.write_atomically(RESULTS, format_results(results))
            table = render({part: results.get(name, []) for name, part in self.parts.items()})
            self.write_atomically(PAGE, with_table(PAGE.read_text("utf-8"), table))
        return table

    def perform(self, part: Part, run: Run) -> Run:
        """Executes the run's command, and returns the run with its results filled in."""
        labels = [part.name, run.bug, run.release, str(run.offset),
                  f"try{run.earlier_failures + 1}"]
        log = self.folder / f"{'-'.join(filter(None, labels))}.log"
        command = part.command(run)
        report(f"{' '.join(command)} >{log}")
        began = time.monotonic()
        status = execute(command, log)
        run.seconds = time.monotonic() - began
        run.profile, run.hardware = part.profile(), hardware()
        self.require_unchanged(CODE_PATHS)
        # A command that could not run here, or was killed, has no result, so save nothing.
        if (status == CANNOT_RUN and part.may_skip) or status in KILLED:
            raise subprocess.CalledProcessError(status, command[0])
        try:
            run.figures = part.read(status, log.read_text(errors="replace"))
        except Failed as failure:
            run.failure = str(failure)
            report(f"FAILED: {failure}; see {log}")
        return run

    def complete(self, part: Part) -> None:
        """Performs the runs that a part still lacks. With --retry, it first repeats failed runs."""
        done = self.load(part)
        retries = [index for index, run in enumerate(done) if run.failure and self.options.retry]
        if done and not retries and not part.next_run(done):
            return
        part.prepare()
        done = done or part.initial()  # placeholders, for a part that has not started
        for index in retries:
            old = done[index]
            again = Run(old.offset, old.size, old.bug, old.release,
                        earlier_failures=old.earlier_failures + 1)
            done[index] = self.perform(part, again)
            self.save({part.name: done})
        while run := part.next_run(done):
            done.append(self.perform(part, run))
            self.save({part.name: done})

    def complete_chosen_parts(self) -> int:
        """Completes the parts that the options name, prints the table, and returns the status."""
        status = PASSED
        chosen = [self.parts[name] for name in self.options.parts]
        to_complete = [] if self.options.table else chosen
        for part in to_complete:
            with (self.folder / f"{part.name}.lock").open("w") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    self.complete(part)
                except (OSError, subprocess.CalledProcessError) as error:
                    why = "it is already running" if isinstance(error, BlockingIOError) else error
                    report(f"{part.name} could not run: {why}")
                    status = CANNOT_RUN
        print(self.save({}))
        missing = [part.name for part in chosen if not part.is_present(self.load(part))]
        if self.options.table and missing:
            report(f"results for commit {self.src_commit} are missing: {', '.join(missing)}")
            return FAILED
        return status if all(part.has_passed(self.load(part)) for part in chosen) else FAILED


def main() -> int:
    options = parse()
    if options.self_test:
        tests = unittest.main("self_test", argv=["evidence"], exit=False)
        return PASSED if tests.result.wasSuccessful() else FAILED
    os.chdir(Path(__file__).resolve().parents[2])
    for stop_signal in STOP_SIGNALS:
        # Under nohup, SIGHUP stays ignored.
        if signal.getsignal(stop_signal) != signal.SIG_IGN:
            signal.signal(stop_signal, lambda number, _frame: sys.exit(128 + number))
    try:
        return Evidence(options).complete_chosen_parts()
    except (Refused, subprocess.CalledProcessError) as error:
        report(str(error))
        return USAGE
