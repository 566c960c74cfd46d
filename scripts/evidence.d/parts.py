"""The parts of the evidence: the command of each piece, and the figures in its output."""

from __future__ import annotations

import os
import re
import subprocess
from argparse import Namespace
from collections import Counter
from dataclasses import dataclass, field

CARGO_TEST = ["cargo", "test", "--release", "--locked", "--test"]
# The commits of the releases that today's programs must work with: 0.3.0 and 0.4.0.
RELEASES = ["a6b87cf7", "c0deeed0"]
RELEASES_SECTION = "../reference/compatibility.md#earlier-releases"


@dataclass
class Piece:
    """One run of a program, which covers `size` seeds, minutes or requests from `offset` on."""

    offset: int
    size: int
    bug: str = ""
    profile: str = ""
    hardware: str = ""
    seconds: float = 0
    figures: dict[str, int] = field(default_factory=dict)
    failure: str = ""
    earlier_failures: int = 0


class Failed(Exception):
    """A program found a fault, or did not print its result."""


def counted(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def covered(pieces: list[Piece]) -> int:
    return sum(piece.size for piece in pieces)


def programs() -> str:
    """The folder with the programs that `Part.prepare` builds."""
    return f"{os.environ.get('CARGO_TARGET_DIR', 'target')}/release"


def with_built_programs(*command: str) -> list[str]:
    """Uses variables, because the older scripts do not have --programs."""
    folder = os.path.abspath(programs())
    return ["env", f"PAXOS={folder}/paxos", f"PAXOS_CTL={folder}/paxos-ctl", *command]


class Part:
    name: str
    title: str
    piece_size: int
    # Each must match, and its matches are added up. `summary` uses their names.
    patterns: dict[str, str]
    summary: str
    failed_seed = r"^seed \d+(?= failed)"
    # Whether exit status 69 of the command means that it cannot run on this machine.
    may_skip = True

    def __init__(self, options: Namespace, first_seed: int, goal: int) -> None:
        self.options, self.first_seed, self.goal = options, first_seed, goal

    def profile(self) -> str:
        return "release"

    def prepare(self) -> None:
        """Builds first, so that a broken build does not count as a finding."""
        subprocess.run([*CARGO_TEST, "clusters", "--no-run"], check=True)

    def initial(self) -> list[Piece]:
        return []

    def next_piece(self, done: list[Piece]) -> Piece | None:
        left = self.goal - covered(done)
        return Piece(covered(done), min(left, self.piece_size)) if left > 0 else None

    def command(self, piece: Piece) -> list[str]:
        raise NotImplementedError

    def short_seed(self, piece: Piece) -> str:
        """The soak takes nine digits. Odd and even alternate, for three nodes and five."""
        return str(self.first_seed % 99_999_989 + piece.offset + piece.offset // self.piece_size)

    def read(self, status: int, output: str) -> dict[str, int]:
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

    def subject(self, piece: Piece) -> str:
        """What the table prints in front of the failure of a piece."""
        return piece.bug

    def extent(self, done: list[Piece]) -> str:
        return f"{counted(covered(done), 'minute')} in {counted(len(done), 'run')}"

    def result(self, passed: list[Piece]) -> str:
        totals = {name: sum(piece.figures[name] for piece in passed) for name in self.patterns}
        return self.summary.format(**totals)

    def remark(self, done: list[Piece]) -> str:
        """A paragraph below the table, or nothing."""
        return ""

    def has_passed(self, done: list[Piece]) -> bool:
        return not any(piece.failure for piece in done)


class Simulator(Part):
    name, title = "sim", "[simulator](#simulator)"
    # The checks of totals need at least 1,000.
    piece_size = 2_000
    patterns = {"seeds": r"^(\d+) seeds, ", "writes": r"(\d+) acknowledged writes",
                "reads": r"(\d+) reads, ", "snapshots": r"(\d+) installed from peers",
                "changes": r"(\d+) changes of members"}
    summary = ("{seeds:,} clean: {writes:,} acknowledged writes, {reads:,} reads, "
               "{snapshots:,} snapshots installed, {changes:,} changes of members")

    def profile(self) -> str:
        return "release" if self.options.release else "dist"

    def script(self) -> list[str]:
        return ["scripts/sim", *(["--release"] if self.options.release else [])]

    def seeds(self, piece: Piece) -> list[str]:
        first = self.first_seed + piece.offset
        return ["--seeds", f"{first}..{first + piece.size}"]

    def prepare(self) -> None:
        subprocess.run([*self.script(), "--build"], check=True, stdout=subprocess.DEVNULL)

    def command(self, piece: Piece) -> list[str]:
        threads = ["--threads", str(self.options.threads)] if self.options.threads else []
        return [*self.script(), *self.seeds(piece), "--keep-going", *threads]

    def extent(self, done: list[Piece]) -> str:
        return f"{counted(covered(done), 'seed')} from {self.first_seed}"


class GeneratedSimulator(Simulator):
    name, piece_size = "generated-sim", 200
    title = "[generated faults in the simulator](#generated-faults-in-the-simulator)"
    patterns = {"seeds": r"^(\d+) of \d+ seeds passed", "reported": r"^status reported (\d+) of",
                "outages": r"^status reported \d+ of (\d+) outages"}
    summary = "{seeds:,} passed; {reported:,} of {outages:,} outages reported"
    failed_seed = r"^seed \d+(?=: \[)"

    def command(self, piece: Piece) -> list[str]:
        return [*super().command(piece), "--scenario", "generated_faults"]


class Hunt(Simulator):
    name, title = "hunt", "[planted bugs](#planted-bugs), with special schedules"
    first_piece_size, piece_size = 25, 500
    histories = "Special schedules"

    def prepare(self) -> None:
        build = [*self.script(), "--hunt", "all", "--build"]
        subprocess.run(build, check=True, stdout=subprocess.DEVNULL)

    def initial(self) -> list[Piece]:
        """An empty piece for each bug, so that an unfinished hunt counts all of them."""
        listed = subprocess.check_output(["target/sim/planted/paxos-sim", "--list"], text=True)
        return [Piece(0, 0, bug) for bug in re.findall(r"^bug (\S+)$", listed, re.M)]

    def missing(self, done: list[Piece]) -> dict[str, int]:
        """The bugs that are not found yet, and the seeds that each has had."""
        found = {piece.bug for piece in done if piece.figures}
        tried: Counter[str] = Counter()
        for piece in done:
            tried[piece.bug] += piece.size
        return {bug: seeds for bug, seeds in tried.items() if bug not in found}

    def next_piece(self, done: list[Piece]) -> Piece | None:
        """Bugs take turns, so that a rare one does not hold up the others."""
        missing = [(seeds, bug) for bug, seeds in self.missing(done).items() if seeds < self.goal]
        if not missing:
            return None
        seeds, bug = min(missing)
        size = min(3 * seeds or self.first_piece_size, self.piece_size, self.goal - seeds)
        return Piece(seeds, size, bug)

    def command(self, piece: Piece) -> list[str]:
        return [*self.script(), *self.seeds(piece), "--hunt", piece.bug, "--hunts", "1"]

    def read(self, status: int, output: str) -> dict[str, int]:
        if unsound := re.search(r"the program itself fails at seed \d+", output):
            raise Failed(unsound[0])
        if status == 0 and (found := re.search(r"^\S+ +(\d+) seeds  by ", output, re.M)):
            return {"seeds": int(found[1])}
        if re.search(r"^\S+ +MISSED by ", output, re.M):
            return {}
        raise Failed(f"no score, and exit status {status}")

    def extent(self, done: list[Piece]) -> str:
        return counted(len({piece.bug for piece in done}), "bug")

    def result(self, passed: list[Piece]) -> str:
        clauses = [f"{sum(bool(piece.figures) for piece in passed)} found"]
        missing = self.missing(passed)
        for seeds in sorted(set(missing.values()), reverse=True):
            count = list(missing.values()).count(seeds)
            what = f"missed in {counted(seeds, 'seed')}" if seeds else "not hunted"
            clauses.append(f"{count} {what}")
        return "; ".join(clauses)

    def remark(self, done: list[Piece]) -> str:
        missing = self.missing([piece for piece in done if not piece.failure])
        names = ", ".join(f"`{bug}`" for bug in sorted(missing) if missing[bug])
        return names and f"{self.histories} missed: {names}."

    def has_passed(self, done: list[Piece]) -> bool:
        return super().has_passed(done) and not self.missing(done)


class OrdinaryHunt(Hunt):
    name, title = "ordinary", "planted bugs, ordinary histories only"
    histories = "Ordinary histories"

    def command(self, piece: Piece) -> list[str]:
        return [*super().command(piece), "--ordinary"]

    def has_passed(self, done: list[Piece]) -> bool:
        """A miss only lowers the score: some bugs break a bound that only their schedule checks."""
        return Part.has_passed(self, done)


class Model(Part):
    name, title, piece_size = "model", "[model checker](#model-checker)", 1
    patterns = {"states": r": (\d+) states"}
    summary = "no violation in {states:,} states, summed over the runs"

    def prepare(self) -> None:
        subprocess.run([*CARGO_TEST, "model", "--no-run"], check=True)

    def command(self, piece: Piece) -> list[str]:
        tests = ["deep"] if piece.offset else ["--skip", "deep"]
        return [*CARGO_TEST, "model", "--", "--include-ignored", "--nocapture", *tests]

    def extent(self, done: list[Piece]) -> str:
        return "all runs" if len(done) > 1 else "all runs but `deep`"


class WholeSteps(Part):
    """The steps of which `.ci/run` runs only a share."""

    name, title, piece_size = "steps", "[the long steps of CI](#testing)", 1
    steps = [".ci/run slow", ".ci/run seeds", "scripts/instructions"]
    patterns: dict[str, str] = {}
    summary = "passed"

    def command(self, piece: Piece) -> list[str]:
        return self.steps[piece.offset].split()

    def subject(self, piece: Piece) -> str:
        return f"`{self.steps[piece.offset]}`"

    def extent(self, done: list[Piece]) -> str:
        return ", ".join(map(self.subject, done))


class Soak(Part):
    name, title = "soak", "[soak](#real-processes)"
    # From ten minutes on, a run must see every kind of fault.
    piece_size = 10
    patterns = {"faults": r"^faults: (\d+)$", "writes": r"^writes: (\d+) acknowledged",
                "lost": r"^lost: (\d+),", "twice": r"applied twice: (\d+)",
                "operations": r"(\d+) operations, all linearizable"}
    summary = ("{faults:,} faults; {writes:,} acknowledged writes, {lost} lost, "
               "{twice} applied twice; {operations:,} operations, all linearizable")

    def command(self, piece: Piece) -> list[str]:
        flags = ["--minutes", str(piece.size), "--seed", self.short_seed(piece)]
        return ["scripts/soak", *flags, *(["--without-disks"] * self.options.without_disks)]

    def read(self, status: int, output: str) -> dict[str, int]:
        full = re.search(r"^disks: (\d+) were full", output, re.M)
        return {**super().read(status, output), "full": int(full[1]) if full else 0}

    def result(self, passed: list[Piece]) -> str:
        full = sum(piece.figures["full"] for piece in passed)
        return f"{super().result(passed)}; {counted(full, 'full disk')}"


class Nemesis(Part):
    name, title, piece_size = "nemesis", "[faults in namespaces](#faults-in-namespaces)", 10
    patterns = {figure: rf"^right .* {figure}=(\d+)"
                for figure in ("faults", "holders", "transfers", "events", "leases")}
    summary = ("{faults:,} faults; no violation in {holders:,} lock holders, "
               "{transfers:,} transfers, {events:,} events and {leases:,} leases")

    def flags(self, piece: Piece) -> list[str]:
        return ["--seconds", str(60 * piece.size), "--seed", self.short_seed(piece)]

    def command(self, piece: Piece) -> list[str]:
        return ["scripts/nemesis", *self.flags(piece), "--programs", programs()]


class Health(Nemesis):
    name, title, piece_size = "health", "[half-dead machines](#half-dead-machines)", 1
    patterns = {"seconds": r"^right seconds=(\d+)", "locks": r"service, (\d+) locks lost"}
    summary = "{locks} locks lost"

    def flags(self, piece: Piece) -> list[str]:
        return ["--health", "--nodes", "5" if piece.offset else "3"]

    def read(self, status: int, output: str) -> dict[str, int]:
        outages = re.findall(r": (\d+\.\d) s without service", output)
        longest = round(1000 * max(map(float, outages), default=0))
        return {**super().read(status, output), "faults": len(outages), "millis": longest}

    def extent(self, done: list[Piece]) -> str:
        return "3 and 5 nodes" if len(done) > 1 else "3 nodes"

    def result(self, passed: list[Piece]) -> str:
        faults = counted(sum(piece.figures["faults"] for piece in passed), "fault")
        longest = max(piece.figures["millis"] for piece in passed) / 1000
        return f"{faults}; at most {longest:.1f} s without service, {super().result(passed)}"


class GeneratedHealth(Nemesis):
    """One seed for each piece, so that the table counts the runs that passed and failed."""

    name, piece_size = "generated-health", 1
    title = "[generated faults in namespaces](#generated-faults-in-namespaces)"
    patterns = {"runs": r"^(\d+) passed, 0 failed",
                "reported": r"^status reported (\d+) of",
                "outages": r"^status reported \d+ of (\d+) outages"}
    summary = "{runs} passed; {reported} of {outages} outages reported"

    def flags(self, piece: Piece) -> list[str]:
        return ["--generated", "--seed", str(self.first_seed + piece.offset)]

    def read(self, status: int, output: str) -> dict[str, int]:
        longest = max(map(float, re.findall(r", longest (\d+\.\d) s", output, re.M)), default=0)
        return {**super().read(status, output), "millis": round(1000 * longest)}

    def extent(self, done: list[Piece]) -> str:
        return f"{counted(covered(done), 'seed')} from {self.first_seed}"

    def result(self, passed: list[Piece]) -> str:
        longest = max(piece.figures["millis"] for piece in passed) / 1000
        return super().result(passed) + (f", within {longest:.1f} s" if longest else "")


class Operations(Part):
    name, title = "operations", "[sequences of operations](#sequences-of-operations)"
    piece_size = 20
    patterns = {"sequences": r"^(\d+) of \d+ sequences passed"}
    summary = "{sequences:,} passed"
    jobs = 4

    def command(self, piece: Piece) -> list[str]:
        return ["scripts/operations", "--seed", str(self.first_seed + piece.offset),
                "--runs", str(piece.size), "--jobs", str(self.jobs), "--programs", programs()]

    def extent(self, done: list[Piece]) -> str:
        return f"{counted(covered(done), 'seed')} from {self.first_seed}"


class Differential(Part):
    name, title, piece_size = "differential", "[comparison with etcd](#etcds-api)", 25_000
    patterns = {"requests": r"(\d+) requests without a difference"}
    summary = "no difference in {requests:,} requests"

    def command(self, piece: Piece) -> list[str]:
        return ["scripts/etcd-differential", str(piece.size), self.short_seed(piece)]

    def extent(self, done: list[Piece]) -> str:
        return f"{counted(len(done), 'seed')}, with and without users"


# The suites of scripts/etcd-tests, and the counts that it prints in one summary line for each.
TEST_SUITES = ("etcd", "Kubernetes")
TEST_OUTCOMES = ("passed", "failed", "skipped", "left out")


class EtcdTests(Part):
    name, title, piece_size = "etcd-tests", "[etcd's own tests](#etcds-own-tests)", 1
    patterns = {f"{suite} {outcome}": rf"^{suite} .*? (\d+) {outcome}"
                for suite in TEST_SUITES for outcome in TEST_OUTCOMES}

    def prepare(self) -> None:
        super().prepare()
        subprocess.run(["scripts/etcd-tests", "--build"], check=True)

    def command(self, piece: Piece) -> list[str]:
        return with_built_programs("scripts/etcd-tests")

    def read(self, status: int, output: str) -> dict[str, int]:
        if unexpected := re.findall(r"^UNEXPECTED (\S+)", output, re.M):
            raise Failed(", ".join(f"`{test}`" for test in unexpected))
        return super().read(status, output)

    def extent(self, done: list[Piece]) -> str:
        return "the integration tests of etcd 3.5, and the storage tests of Kubernetes"

    def result(self, passed: list[Piece]) -> str:
        sentences = []
        for suite in TEST_SUITES:
            passes, failures, skips, omissions = (
                passed[0].figures[f"{suite} {outcome}"] for outcome in TEST_OUTCOMES)
            sentences.append(f"{suite}: {passes} passed; for the listed reasons, {failures} "
                             f"failed, {skips} skipped themselves and {omissions} were left out")
        return ". ".join(sentences)


class WithOldRelease(Part):
    """Runs the script of the part's name once for each release."""

    piece_size = 1
    # These scripts pass on the exit status of `paxos`, where 69 means that there is no quorum.
    may_skip = False

    def prepare(self) -> None:
        super().prepare()
        builds = [["scripts/build-old-release", release] for release in RELEASES]
        self.old_programs = [subprocess.check_output(build, text=True).strip() for build in builds]

    def command(self, piece: Piece) -> list[str]:
        return with_built_programs(f"scripts/{self.name}", self.old_programs[piece.offset])

    def subject(self, piece: Piece) -> str:
        return f"`{RELEASES[piece.offset]}`"

    def extent(self, done: list[Piece]) -> str:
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
    "monitoring": ["alerts"],
    "etcd-clients": ["all"],
    "etcd-move": [""],
    "kubernetes": ["all"],
}


class PlainCheck(Part):
    """Runs a script of PLAIN_CHECKS, and reports only whether each run has passed."""

    piece_size = 1
    patterns: dict[str, str] = {}
    summary = "passed"

    def __init__(self, options: Namespace, script: str) -> None:
        self.name, self.title = script.split(".")[0], f"`scripts/{script}`"
        self.runs = [f"{script} {arguments}".strip() for arguments in PLAIN_CHECKS[script]]
        # These two scripts pass on the exit status of `paxos`, where 69 means no quorum.
        self.may_skip = script not in ("history-load", "verify-roles")
        super().__init__(options, first_seed=0, goal=len(self.runs))

    def command(self, piece: Piece) -> list[str]:
        return with_built_programs(*f"scripts/{self.runs[piece.offset]}".split())

    def subject(self, piece: Piece) -> str:
        return f"`{self.runs[piece.offset]}`"

    def extent(self, done: list[Piece]) -> str:
        return ", ".join(map(self.subject, done))


def all_parts(options: Namespace, first_seed: int) -> list[Part]:
    goals: dict[type[Part], int] = {
        Simulator: options.seeds, GeneratedSimulator: options.generated_seeds,
        Hunt: options.hunt_seeds, OrdinaryHunt: options.ordinary_seeds,
        Model: 1 if options.without_deep else 2, WholeSteps: len(WholeSteps.steps),
        Soak: options.minutes, Nemesis: options.minutes,
        Health: 2 if options.with_witness else 1, GeneratedHealth: options.generated_runs,
        Operations: options.sequences, Differential: options.requests, EtcdTests: 1,
        Upgrade: len(RELEASES), MixedPrograms: len(RELEASES), MixedControllers: len(RELEASES),
    }
    return [*(part(options, first_seed, goal) for part, goal in goals.items()),
            *(PlainCheck(options, script) for script in PLAIN_CHECKS)]
