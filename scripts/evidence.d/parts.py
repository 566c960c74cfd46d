"""Defines the checks that scripts/evidence runs.

Each check is a `Part`, and fills one row of the table in docs/internals/testing.md. A part divides
its work into short runs. It supplies the command for each run, reads the figures from the command's
output, and formats the totals for the table.
"""

from __future__ import annotations

import os
import re
import subprocess
from argparse import Namespace
from collections import Counter
from dataclasses import dataclass, field

CARGO_TEST = ["cargo", "test", "--release", "--locked", "--test"]
# The releases that today's programs must work with, oldest first, and their commits.
RELEASES = {"0.7.0": "8c28da95"}
RELEASES_SECTION = "testing.md#earlier-releases"
# scripts/soak accepts seeds of at most nine digits.
SHORT_SEED_MODULUS = 99_999_989


@dataclass
class Run:
    """One execution of a part's command, and its result.

    The run covers `size` units of the part's work, starting at unit `offset`. Depending on the
    part, a unit is a seed, a minute, a request, or one command from a list.
    """

    offset: int
    size: int
    bug: str = ""  # the planted bug that the run searches for, if any
    release: str = ""  # the earlier release that the run tests against, if any
    commit: str = ""  # the last commit that changed src/
    profile: str = ""  # the cargo profile
    hardware: str = ""
    seconds: float = 0
    figures: dict[str, int] = field(default_factory=dict)
    failure: str = ""  # empty if the run passed
    earlier_failures: int = 0  # how often this run failed before --retry repeated it


class Failed(Exception):
    """A command has failed, or has not printed its result."""


def counted(number: int, noun: str) -> str:
    """Returns a text such as "1 seed" or "2,000 seeds"."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def covered(runs: list[Run]) -> int:
    return sum(run.size for run in runs)


def programs() -> str:
    """The folder with the programs that `Part.prepare` builds."""
    return f"{os.environ.get('CARGO_TARGET_DIR', 'target')}/release"


def with_built_programs(*command: str) -> list[str]:
    """Prefixes a command with PAXOS and PAXOS_CTL, because not all scripts have --programs."""
    folder = os.path.abspath(programs())
    return ["env", f"PAXOS={folder}/paxos", f"PAXOS_CTL={folder}/paxos-ctl", *command]


def build_old_release(release: str) -> str:
    """Returns the path of that release's program, which is both `paxos` and `paxos-ctl`."""
    build = ["scripts/build-old-release", RELEASES[release]]
    return subprocess.check_output(build, text=True).strip()


class Part:
    """The base class of the checks. `goal` is the total number of units that the runs must cover.

    In the methods, `done` lists the finished runs, and `passed` those of them that did not fail.
    """

    name: str  # on the command line
    title: str  # in the table
    run_size = 1  # the most units in one run
    # A regular expression for each figure. It must match the output, and its matches are added up.
    patterns: dict[str, str] = {}
    # The format string for the column "result". Its fields are the names in `patterns`.
    summary = "passed"
    # A regular expression that finds the failed seeds in the output.
    failed_seed = r"^seed \d+(?= failed)"
    # Whether the column "extent" counts seeds, rather than minutes.
    counts_seeds = False
    # Whether exit status 69 of the command means that it cannot run on this machine.
    may_skip = True

    def __init__(self, options: Namespace, first_seed: int, goal: int) -> None:
        self.options, self.first_seed, self.goal = options, first_seed, goal

    def profile(self) -> str:
        return "release"

    def prepare(self) -> None:
        """Builds the programs before any run, so that a build error is not a failed check."""
        subprocess.run([*CARGO_TEST, "clusters", "--no-run"], check=True)

    def initial(self) -> list[Run]:
        """Returns the records with which the part starts, before anything has run."""
        return []

    def next_run(self, done: list[Run]) -> Run | None:
        left = self.goal - covered(done)
        return Run(covered(done), min(left, self.run_size)) if left > 0 else None

    def command(self, run: Run) -> list[str]:
        raise NotImplementedError

    def short_seed(self, run: Run) -> str:
        """Returns a seed of at most nine digits, which differs for each run.

        Scripts use three nodes for an odd seed and five for an even one. Adding the run's number
        makes the two alternate when `run_size` is even.
        """
        run_number = run.offset // self.run_size
        return str(self.first_seed % SHORT_SEED_MODULUS + run.offset + run_number)

    def read(self, status: int, output: str) -> dict[str, int]:
        """Returns the figures in a command's output, or raises `Failed`."""
        if status != 0:
            seeds = sorted(set(re.findall(self.failed_seed, output, re.M)))
            raise Failed(", ".join(seeds) or f"exit status {status}")
        figures = {}
        for name, pattern in self.patterns.items():
            matches = re.findall(pattern, output, re.M)
            if not matches:
                raise Failed(f"no count of {name} in the output")
            figures[name] = sum(map(int, matches))
        return figures

    def subject(self, run: Run) -> str:
        """Returns the text that identifies a run in the table."""
        return run.bug

    def extent(self, done: list[Run]) -> str:
        """Returns the column "extent", which says how much was tested."""
        return counted(covered(done), "seed" if self.counts_seeds else "minute")

    def result(self, passed: list[Run]) -> str:
        totals = {name: sum(run.figures[name] for run in passed) for name in self.patterns}
        return self.summary.format(**totals)

    def remark(self, done: list[Run]) -> str:
        """Returns a paragraph to show below the table, or an empty string."""
        return ""

    def has_passed(self, done: list[Run]) -> bool:
        return not any(run.failure for run in done)

    def is_present(self, done: list[Run]) -> bool:
        """Returns whether the row has results. Options such as --seeds decide how many."""
        return covered(done) > 0


class Simulator(Part):
    name, title = "sim", "[simulator](#simulator)"
    counts_seeds = True
    # The simulator checks its totals only in runs of at least 1,000 seeds.
    run_size = 2_000
    patterns = {"seeds": r"^(\d+) seeds, ", "writes": r"(\d+) acknowledged writes",
                "reads": r"(\d+) reads, ", "snapshots": r"(\d+) installed from peers",
                "changes": r"(\d+) changes of members"}
    summary = ("{seeds:,} clean: {writes:,} acknowledged writes, {reads:,} reads, "
               "{snapshots:,} snapshots installed, {changes:,} changes of members")

    def profile(self) -> str:
        return "release" if self.options.release else "dist"

    def script(self) -> list[str]:
        return ["scripts/sim", *(["--release"] if self.options.release else [])]

    def seeds(self, run: Run) -> list[str]:
        first = self.first_seed + run.offset
        return ["--seeds", f"{first}..{first + run.size}"]

    def prepare(self) -> None:
        subprocess.run([*self.script(), "--build"], check=True, stdout=subprocess.DEVNULL)

    def command(self, run: Run) -> list[str]:
        threads = ["--threads", str(self.options.threads)] if self.options.threads else []
        return [*self.script(), *self.seeds(run), "--keep-going", *threads]


class GeneratedSimulator(Simulator):
    name, run_size = "generated-sim", 200
    title = "[generated faults in the simulator](#generated-faults-in-the-simulator)"
    patterns = {"seeds": r"^(\d+) of \d+ seeds passed", "reported": r"^status reported (\d+) of",
                "outages": r"^status reported \d+ of (\d+) outages"}
    summary = "{seeds:,} passed; {reported:,} of {outages:,} outages reported"
    failed_seed = r"^seed \d+(?=: \[)"

    def command(self, run: Run) -> list[str]:
        return [*super().command(run), "--scenario", "generated_faults"]


class Hunt(Simulator):
    """Checks that the simulator finds each planted (deliberate) bug, by searching for a seed.

    `goal` is the number of seeds to try for one bug. A run has figures only if it found its bug.
    """

    name, title = "hunt", "[planted bugs](#planted-bugs), with special schedules"
    first_run_size, run_size = 25, 500
    method = "Special schedules"  # fault schedules that were written to reveal a particular bug

    def prepare(self) -> None:
        build = [*self.script(), "--hunt", "all", "--build"]
        subprocess.run(build, check=True, stdout=subprocess.DEVNULL)

    def initial(self) -> list[Run]:
        """Returns an empty run for each bug, so that the table counts bugs not yet tried."""
        listed = subprocess.check_output(["target/sim/planted/paxos-sim", "--list"], text=True)
        return [Run(0, 0, bug) for bug in re.findall(r"^bug (\S+)$", listed, re.M)]

    def missing(self, done: list[Run]) -> dict[str, int]:
        """Returns the number of seeds tried so far for each bug that has not been found."""
        found = {run.bug for run in done if run.figures}
        tried: Counter[str] = Counter()
        for run in done:
            tried[run.bug] += run.size
        return {bug: seeds for bug, seeds in tried.items() if bug not in found}

    def next_run(self, done: list[Run]) -> Run | None:
        """Picks the bug with the fewest seeds so far, so that a hard one delays no other bug."""
        missing = [(tried, bug) for bug, tried in self.missing(done).items() if tried < self.goal]
        if not missing:
            return None
        tried, bug = min(missing)
        # Each run quadruples the number of seeds tried, up to the limits.
        size = 3 * tried if tried else self.first_run_size
        return Run(tried, min(size, self.run_size, self.goal - tried), bug)

    def command(self, run: Run) -> list[str]:
        return [*self.script(), *self.seeds(run), "--hunt", run.bug, "--hunts", "1"]

    def read(self, status: int, output: str) -> dict[str, int]:
        if fails_without_bug := re.search(r"the program itself fails at seed \d+", output):
            raise Failed(fails_without_bug[0])
        if status == 0 and (found := re.search(r"^\S+ +(\d+) seeds  by ", output, re.M)):
            return {"seeds": int(found[1])}
        if re.search(r"^\S+ +MISSED by ", output, re.M):
            return {}
        raise Failed(f"no score, and exit status {status}")

    def is_present(self, done: list[Run]) -> bool:
        """Every bug must have been searched for."""
        return bool(done) and all(self.missing(done).values())

    def extent(self, done: list[Run]) -> str:
        return counted(len({run.bug for run in done}), "bug")

    def result(self, passed: list[Run]) -> str:
        clauses = [f"{len({run.bug for run in passed if run.figures})} found"]
        missing = self.missing(passed)
        for seeds in sorted(set(missing.values()), reverse=True):
            count = list(missing.values()).count(seeds)
            what = f"missed in {counted(seeds, 'seed')}" if seeds else "not hunted"
            clauses.append(f"{count} {what}")
        return "; ".join(clauses)

    def remark(self, done: list[Run]) -> str:
        missing = self.missing([run for run in done if not run.failure])
        names = ", ".join(f"`{bug}`" for bug in sorted(missing) if missing[bug])
        return f"{self.method} missed: {names}." if names else ""

    def has_passed(self, done: list[Run]) -> bool:
        return super().has_passed(done) and not self.missing(done)


class OrdinaryHunt(Hunt):
    """The same search with random runs only, without the fault schedule written for each bug."""

    name, title = "ordinary", "planted bugs, ordinary histories only"
    method = "Ordinary histories"

    def command(self, run: Run) -> list[str]:
        return [*super().command(run), "--ordinary"]

    def has_passed(self, done: list[Run]) -> bool:
        """A missed bug is allowed, because some bugs show only under their special schedule."""
        return Part.has_passed(self, done)


class Model(Part):
    """Runs the model checker: first all tests except the expensive `deep`, and then `deep`."""

    name, title = "model", "[model checker](#model-checker)"
    patterns = {"states": r": (\d+) states"}
    summary = "no violation in {states:,} states, summed over the runs"

    def prepare(self) -> None:
        subprocess.run([*CARGO_TEST, "model", "--no-run"], check=True)

    def command(self, run: Run) -> list[str]:
        tests = ["deep"] if run.offset else ["--skip", "deep"]  # the offset is 0 or 1
        return [*CARGO_TEST, "model", "--", "--include-ignored", "--nocapture", *tests]

    def extent(self, done: list[Run]) -> str:
        return "all runs" if len(done) > 1 else "all runs but `deep`"


class CommandList(Part):
    """Runs each of a list of commands, and reports only whether it passed."""

    command_lines: list[str]

    def command(self, run: Run) -> list[str]:
        return self.command_lines[run.offset].split()

    def is_present(self, done: list[Run]) -> bool:
        return not self.next_run(done)

    def subject(self, run: Run) -> str:
        return f"`{self.command_lines[run.offset]}`"

    def extent(self, done: list[Run]) -> str:
        return ", ".join(map(self.subject, done))


class WholeSteps(CommandList):
    """Runs the long steps of CI in full. A plain `.ci/run` runs only a sample of them."""

    name, title = "steps", "[the long steps of CI](#testing)"
    command_lines = [".ci/run slow", ".ci/run seeds", "scripts/instructions"]


class Soak(Part):
    name, title = "soak", "[soak](#real-processes)"
    # In a run of ten minutes or more, scripts/soak requires that every kind of fault occurs.
    run_size = 10
    patterns = {"faults": r"^faults: (\d+);", "writes": r"^writes: (\d+) acknowledged",
                "lost": r"^lost: (\d+),", "twice": r"applied twice: (\d+)",
                "operations": r"(\d+) operations, all linearizable"}
    summary = ("{faults:,} faults; {writes:,} acknowledged writes, {lost} lost, "
               "{twice} applied twice; {operations:,} operations, all linearizable")

    def command(self, run: Run) -> list[str]:
        disks = ["--without-disks"] if self.options.without_disks else []
        return ["scripts/soak", "--minutes", str(run.size), "--seed", self.short_seed(run),
                *disks]

    def read(self, status: int, output: str) -> dict[str, int]:
        full = re.search(r"^disks: (\d+) were full", output, re.M)
        return {**super().read(status, output), "full": int(full[1]) if full else 0}

    def result(self, passed: list[Run]) -> str:
        full = sum(run.figures["full"] for run in passed)
        return f"{super().result(passed)}; {counted(full, 'full disk')}"


class Nemesis(Part):
    name, title, run_size = "nemesis", "[faults in namespaces](#faults-in-namespaces)", 10
    # After a run that passed, the last line of scripts/nemesis starts with "right".
    patterns = {figure: rf"^right .* {figure}=(\d+)"
                for figure in ("faults", "holders", "transfers", "events", "leases")}
    summary = ("{faults:,} faults; no violation in {holders:,} lock holders, "
               "{transfers:,} transfers, {events:,} events and {leases:,} leases")

    def flags(self, run: Run) -> list[str]:
        return ["--seconds", str(60 * run.size), "--seed", self.short_seed(run)]

    def command(self, run: Run) -> list[str]:
        return ["scripts/nemesis", *self.flags(run), "--programs", programs()]


class Health(Nemesis):
    """Runs `nemesis --health`: first with three nodes, and then optionally with five."""

    name, title, run_size = "health", "[half-dead machines](#half-dead-machines)", 1
    patterns = {"seconds": r"^right seconds=(\d+)", "locks": r"service, (\d+) locks lost"}
    summary = "{locks} locks lost"

    def flags(self, run: Run) -> list[str]:
        return ["--health", "--nodes", "5" if run.offset else "3"]

    def read(self, status: int, output: str) -> dict[str, int]:
        outages = re.findall(r": (\d+\.\d) s without service", output)
        longest = round(1000 * max(map(float, outages), default=0))
        return {**super().read(status, output), "faults": len(outages), "millis": longest}

    def extent(self, done: list[Run]) -> str:
        return "3 and 5 nodes" if len(done) > 1 else "3 nodes"

    def result(self, passed: list[Run]) -> str:
        faults = counted(sum(run.figures["faults"] for run in passed), "fault")
        longest = max(run.figures["millis"] for run in passed) / 1000
        return f"{faults}; at most {longest:.1f} s without service, {super().result(passed)}"


class GeneratedHealth(Nemesis):
    """Runs `nemesis --generated` with one seed per run, so that each seed is counted."""

    name, run_size, counts_seeds = "generated-health", 1, True
    title = "[generated faults in namespaces](#generated-faults-in-namespaces)"
    patterns = {"runs": r"^(\d+) passed, 0 failed",
                "reported": r"^status reported (\d+) of",
                "outages": r"^status reported \d+ of (\d+) outages"}
    summary = "{runs} passed; {reported} of {outages} outages reported"

    def flags(self, run: Run) -> list[str]:
        return ["--generated", "--seed", str(self.first_seed + run.offset)]

    def read(self, status: int, output: str) -> dict[str, int]:
        longest = max(map(float, re.findall(r", longest (\d+\.\d) s", output, re.M)), default=0)
        return {**super().read(status, output), "millis": round(1000 * longest)}

    def result(self, passed: list[Run]) -> str:
        longest = max(run.figures["millis"] for run in passed) / 1000
        return super().result(passed) + (f", within {longest:.1f} s" if longest else "")


class Operations(Part):
    name, title = "operations", "[sequences of operations](#sequences-of-operations)"
    run_size, counts_seeds = 20, True
    patterns = {"sequences": r"^(\d+) of \d+ sequences passed"}
    summary = "{sequences:,} passed"
    jobs = 4

    def command(self, run: Run) -> list[str]:
        return ["scripts/operations", "--seed", str(self.first_seed + run.offset),
                "--runs", str(run.size), "--jobs", str(self.jobs), "--programs", programs()]


class Differential(Part):
    name, title, run_size = "differential", "[comparison with etcd](#etcds-api)", 25_000
    patterns = {"requests": r"(\d+) requests without a difference"}
    summary = "no difference in {requests:,} requests"

    def command(self, run: Run) -> list[str]:
        return ["scripts/etcd-differential", str(run.size), self.short_seed(run)]

    def extent(self, done: list[Run]) -> str:
        return f"{counted(len(done), 'seed')}, with and without users"


# The suites of scripts/etcd-tests, and the counts that it prints in one summary line for each.
TEST_SUITES = ("etcd", "Kubernetes")
TEST_OUTCOMES = ("passed", "failed", "skipped", "left out")


class EtcdTests(Part):
    name, title = "etcd-tests", "[etcd's own tests](#etcds-own-tests)"
    patterns = {f"{suite} {outcome}": rf"^{suite} .*? (\d+) {outcome}"
                for suite in TEST_SUITES for outcome in TEST_OUTCOMES}

    def prepare(self) -> None:
        super().prepare()
        subprocess.run(["scripts/etcd-tests", "--build"], check=True)

    def command(self, run: Run) -> list[str]:
        return with_built_programs("scripts/etcd-tests")

    def read(self, status: int, output: str) -> dict[str, int]:
        if unexpected := re.findall(r"^UNEXPECTED (\S+)", output, re.M):
            raise Failed(", ".join(f"`{test}`" for test in unexpected))
        return super().read(status, output)

    def extent(self, done: list[Run]) -> str:
        return "the integration tests of etcd 3.5, and the storage tests of Kubernetes"

    def result(self, passed: list[Run]) -> str:
        sentences = []
        for suite in TEST_SUITES:
            passes, failures, skips, omissions = (
                passed[0].figures[f"{suite} {outcome}"] for outcome in TEST_OUTCOMES)
            sentences.append(f"{suite}: {passes} passed; for the listed reasons, {failures} "
                             f"failed, {skips} skipped themselves and {omissions} did not run")
        return ". ".join(sentences)


class WithOldRelease(Part):
    """Runs scripts/NAME once for each of RELEASES, with the `paxos-ctl` of that release."""

    # These scripts pass on the exit status of `paxos`, where 69 means that there is no quorum.
    may_skip = False

    def prepare(self) -> None:
        super().prepare()
        self.old_programs = {release: build_old_release(release) for release in RELEASES}

    def next_run(self, done: list[Run]) -> Run | None:
        tested = {run.release for run in done}
        untested = [release for release in RELEASES if release not in tested]
        return Run(len(done), 1, release=untested[0]) if untested else None

    def command(self, run: Run) -> list[str]:
        return with_built_programs(f"scripts/{self.name}", self.old_programs[run.release])

    def subject(self, run: Run) -> str:
        return f"with {run.release}"

    def extent(self, done: list[Run]) -> str:
        return ", ".join(map(self.subject, done))


class Upgrade(WithOldRelease):
    name, title = "upgrade", f"[upgrade and rollback]({RELEASES_SECTION})"
    patterns = {"writes": r"^all held: (\d+) writes"}
    summary = "{writes:,} concurrent writes, none failed, lost or applied twice"


class MixedPrograms(WithOldRelease):
    name, title = "mixed-programs", f"[old and new clients, sidecars and nodes]({RELEASES_SECTION})"
    patterns = {"combinations": r"^passed: (\d+) combinations"}
    summary = "{combinations:,} combinations work"


class MixedControllers(WithOldRelease):
    name, title = "mixed-controllers", f"[old and new controllers]({RELEASES_SECTION})"
    patterns = {"deployments": r"^passed: (\d+) deployments"}
    summary = "{deployments:,} interrupted deployments resumed"


# Scripts that only pass or fail, with the arguments of each run.
PLAIN_CHECKS = {
    "ansible": [""],
    "fuzz": ["--minutes 1"],
    "locks": [""],
    "slow-disk": [""],
    "history-load": [""],
    "worst-client.py": ["flood", "flood --only writes --rate", "delete"],
    "verify-roles": [""],
    "sites": ["move", "stay"],
    "testbed": ["run", "members", "backup", "sidecars", "systemd run"],
    "monitoring": ["alerts", "outage"],
    "etcd-clients": ["all"],
    "etcd-move": [""],
}


class PlainCheck(CommandList):
    """Runs a script once for each list of arguments in `runs`."""

    def __init__(self, options: Namespace, script: str, runs: list[str]) -> None:
        self.name, self.title = script.split(".")[0], f"`scripts/{script}`"
        self.command_lines = [f"{script} {arguments}".strip() for arguments in runs]
        # These two scripts pass on the exit status of `paxos`, where 69 means no quorum.
        self.may_skip = script not in ("history-load", "verify-roles")
        super().__init__(options, first_seed=0, goal=len(self.command_lines))

    def command(self, run: Run) -> list[str]:
        script, *arguments = super().command(run)
        return with_built_programs(f"scripts/{script}", *arguments)


class Kubernetes(PlainCheck):
    """Runs all stages, including the upgrade, which the script skips without an old release."""

    def __init__(self, options: Namespace) -> None:
        super().__init__(options, "kubernetes", ["all"])
        self.release = list(RELEASES)[-1]

    def prepare(self) -> None:
        super().prepare()
        self.old_program = os.path.abspath(build_old_release(self.release))

    def next_run(self, done: list[Run]) -> Run | None:
        return None if done else Run(0, 1, release=self.release)

    def subject(self, run: Run) -> str:
        return f"{super().subject(run)} with {run.release}"

    def command(self, run: Run) -> list[str]:
        return ["env", f"OLD_COMMIT={RELEASES[self.release]}", f"OLD_PAXOS={self.old_program}",
                f"OLD_PAXOS_CTL={self.old_program}", *super().command(run)]


def all_parts(options: Namespace, first_seed: int) -> list[Part]:
    # The units of work of each part: seeds, minutes or requests, or else the number of runs.
    goals: dict[type[Part], int] = {
        Simulator: options.seeds, GeneratedSimulator: options.generated_seeds,
        Hunt: options.hunt_seeds, OrdinaryHunt: options.ordinary_seeds,
        Model: 1 if options.without_deep else 2, WholeSteps: len(WholeSteps.command_lines),
        Soak: options.minutes, Nemesis: options.minutes,
        Health: 2 if options.with_witness else 1, GeneratedHealth: options.generated_runs,
        Operations: options.sequences, Differential: options.requests, EtcdTests: 1,
        Upgrade: len(RELEASES), MixedPrograms: len(RELEASES), MixedControllers: len(RELEASES),
    }
    return [*(part(options, first_seed, goal) for part, goal in goals.items()),
            *(PlainCheck(options, script, runs) for script, runs in PLAIN_CHECKS.items()),
            Kubernetes(options)]
