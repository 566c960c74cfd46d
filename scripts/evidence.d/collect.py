"""Runs the pieces that are missing, and keeps each result under the commit that it is of."""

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
from dataclasses import asdict
from pathlib import Path
from typing import NoReturn

from parts import Failed, Part, Piece, all_parts
from table import PAGE, Refused, hardware, render, with_table

PASSED, FAILED, USAGE, CANNOT_RUN = 0, 1, 64, 69
ENDINGS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# Exit statuses of a program that was ended from outside, as Python and as a shell report them.
KILLED = {status for ending in (*ENDINGS, signal.SIGKILL) for status in (-ending, 128 + ending)}
# A commit of pages, such as that of the table, keeps the results.
ALL_BUT_PAGES = [".", ":!docs", ":!*.md"]
SEEDS_PER_COMMIT = 1_000_000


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
    for flag, default, what in [
        ("--seeds", 20_000, "seeds of the simulator"),
        ("--generated-seeds", 2_000, "seeds with generated faults in the simulator"),
        ("--hunt-seeds", 10_000, "most seeds for a bug, with special schedules"),
        ("--ordinary-seeds", 1_000, "most seeds for a bug, without them"),
        ("--minutes", 30, "of the soak, and of the faults in namespaces"),
        ("--generated-runs", 100, "runs with generated faults in namespaces"),
        ("--sequences", 200, "sequences of operations"),
        ("--requests", 100_000, "of each comparison with etcd"),
    ]:
        add(flag, type=positive, default=default, metavar="N", help=f"{what} (default: {default})")
    add("--threads", type=positive, metavar="N", help="of the simulator (default: all cores)")
    add("--without-deep", action="store_true", help="leave out the model checker's test `deep`")
    add("--without-disks", action="store_true", help="the soak fills no disk, and needs no root")
    add("--with-witness", action="store_true", help="also judge the health of five nodes")
    add("--release", action="store_true", help="build the simulator as release, not as dist")
    add("--retry", action="store_true", help="repeat failed runs; the table counts them")
    add("--table", action="store_true", help="only write the table of the results so far")
    add("--self-test", action="store_true", help="only test this script, with stand-in programs")
    names = [part.name for part in all_parts(parser.parse_args([]), 0)]
    add("parts", nargs="*", metavar="PART", help=f"{', '.join(names)} (default: all)")
    options = parser.parse_intermixed_args()
    for name in set(options.parts) - set(names):
        parser.error(f"no part is named {name}")
    options.parts = options.parts or names
    return options


def say(text: str) -> None:
    print(f"evidence: {text}", file=sys.stderr, flush=True)


def git(*words: str) -> str:
    return subprocess.check_output(["git", "--no-optional-locks", *words], encoding="utf-8")


def last_commit(paths: list[str]) -> str:
    return git("log", "-1", "--format=%H", "--", *paths).strip()


def execute(command: list[str], log: Path) -> int:
    # Such variables choose other programs, seeds and sizes.
    env = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS")}
    # The program of a killed run may still write to the old file.
    log.unlink(missing_ok=True)
    with log.open("w") as output, subprocess.Popen(
        command, env=env, stdin=subprocess.DEVNULL, stdout=output, stderr=output
    ) as program:
        try:
            return program.wait()
        finally:
            program.terminate()


class Evidence:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.commit, self.source = last_commit(ALL_BUT_PAGES), last_commit(["src"])
        if with_table(PAGE.read_text("utf-8"), "") != with_table(git("show", f"HEAD:{PAGE}"), ""):
            raise Refused(f"{PAGE} is changed outside its table; commit that first")
        self.require_unchanged([".", f":!{PAGE}"])
        # Above the seeds that tests and hunts use by default.
        self.parts = all_parts(options, (1_000 + int(self.source[:7], 16)) * SEEDS_PER_COMMIT)
        self.folder = Path("target/evidence", self.commit[:10])
        self.folder.mkdir(parents=True, exist_ok=True)

    def require_unchanged(self, paths: list[str]) -> None:
        if changes := git("status", "--porcelain", "--untracked-files=normal", "--", *paths):
            raise Refused(f"results must be those of a commit; commit these first:\n{changes}")
        if last_commit(ALL_BUT_PAGES) != self.commit:
            raise Refused("the commit changed during the run; use a clone that nothing edits")

    def load(self, part: Part) -> list[Piece]:
        path = self.folder / f"{part.name}.json"
        return [Piece(**piece) for piece in json.loads(path.read_text())] if path.exists() else []

    def replace(self, path: Path, text: str) -> None:
        """A kill leaves the old file or the new one."""
        draft = path.with_name(f".draft-{os.getpid()}-{path.name}")
        try:
            draft.write_text(text, "utf-8")
            draft.replace(path)
        finally:
            draft.unlink(missing_ok=True)

    def save(self, part: Part, done: list[Piece]) -> None:
        self.replace(self.folder / f"{part.name}.json", json.dumps([*map(asdict, done)], indent=1))
        self.write_table()

    def write_table(self) -> str:
        with (self.folder / "table.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            table = render(self.commit, self.source, {part: self.load(part) for part in self.parts})
            self.replace(PAGE, with_table(PAGE.read_text("utf-8"), table))
        return table

    def run_piece(self, part: Part, piece: Piece) -> Piece:
        words = [part.name, piece.bug, str(piece.offset), f"try{piece.earlier_failures + 1}"]
        log, command = self.folder / f"{'-'.join(filter(None, words))}.log", part.command(piece)
        say(f"{' '.join(command)} >{log}")
        began = time.monotonic()
        status = execute(command, log)
        piece.seconds = time.monotonic() - began
        piece.profile, piece.hardware = part.profile(), hardware()
        self.require_unchanged(ALL_BUT_PAGES)
        if (status == CANNOT_RUN and part.may_skip) or status in KILLED:
            raise subprocess.CalledProcessError(status, command[0])
        try:
            piece.figures = part.read(status, log.read_text(errors="replace"))
        except Failed as failure:
            piece.failure = str(failure)
            say(f"FAILED: {failure}; see {log}")
        return piece

    def complete(self, part: Part) -> None:
        done = self.load(part)
        retried = [at for at, piece in enumerate(done) if piece.failure and self.options.retry]
        if done and not retried and not part.next_piece(done):
            return
        part.prepare()
        done = done or part.initial()
        for at in retried:
            old = done[at]
            again = Piece(old.offset, old.size, old.bug, earlier_failures=old.earlier_failures + 1)
            done[at] = self.run_piece(part, again)
            self.save(part, done)
        while piece := part.next_piece(done):
            done.append(self.run_piece(part, piece))
            self.save(part, done)

    def run(self) -> int:
        status = PASSED
        chosen = [part for name in self.options.parts for part in self.parts if part.name == name]
        for part in [] if self.options.table else chosen:
            with (self.folder / f"{part.name}.lock").open("w") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    self.complete(part)
                except (OSError, subprocess.CalledProcessError) as error:
                    why = "it is running already" if isinstance(error, BlockingIOError) else error
                    say(f"{part.name} could not run: {why}")
                    status = CANNOT_RUN
        print(self.write_table())
        return status if all(part.has_passed(self.load(part)) for part in chosen) else FAILED


def main() -> int:
    options = parse()
    if options.self_test:
        tests = unittest.main("self_test", argv=["evidence"], exit=False)
        return PASSED if tests.result.wasSuccessful() else FAILED
    os.chdir(Path(__file__).resolve().parents[2])
    for ending in ENDINGS:
        # Under nohup, SIGHUP stays ignored.
        if signal.getsignal(ending) != signal.SIG_IGN:
            signal.signal(ending, lambda number, _frame: sys.exit(128 + number))
    try:
        return Evidence(options).run()
    except (Refused, subprocess.CalledProcessError) as error:
        say(str(error))
        return USAGE
