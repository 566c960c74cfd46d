"""Performs one run of scripts/nemesis, inside the namespaces and the folder made by launch.py.

A default run deploys a cluster, starts the clients, injects one fault after another, and then
checks what the clients observed. --health, --nat and --generated have their own modules.

Each lock holder appends its fencing token to a file, the *ledger*, so each distinct line is one
acquisition. `observed.wrong` collects the violations. --slice is the short run for CI.
"""

from __future__ import annotations

import dataclasses
import json
import os
import pickle
import random
import signal
import sys
import time
import traceback
from pathlib import Path
from typing import Iterator

import bank
import checks
import network
from clients import Clients, read_ledger
from cluster import Cluster, run_paxos
from faults import BLACKOUTS, FAULTS, MEMBER_CHANGES, OPTIONAL_FAULTS, SLICE, Targets
from final_checks import FinalChecker, final_revision
from fixtures.cluster import Failure, poll_until
from options import FAILED, PASSED, Options
from processes import STARTED, crashes, log_event, now
from records import Observations, Span

# How long the clients may take to succeed again after a fault.
PROGRESS_SECONDS = 30
# The last check of progress takes longer, because a client may wait behind all others for the lock.
FINAL_PROGRESS_SECONDS = 60
FAULT_SECONDS = [1, 3, 6, 9]
VIOLATIONS_SHOWN = 20
LOG_LINES_SHOWN = 10


class Run:
    def __init__(self, options: Options) -> None:
        self.options, self.rng = options, random.Random(options.seed)
        self.observed, self.cluster = Observations(), Cluster(options.nodes)
        self.figures: dict[str, object] = {}

    def perform(self) -> None:
        if self.options.health:
            # Imported late, because these modules need the run's copy of the Python client.
            import health_run
            return health_run.perform(self.options, self.observed.wrong)
        if self.options.nat:
            import nat_run
            return nat_run.perform(self.options)
        self._set_up()
        # By the end, every client must have succeeded since the last membership change.
        self._progress_at_change = self.clients.progress()
        for name, pause, duration in self._schedule():
            time.sleep(pause)
            self._inject(name, duration)
        holders = len(set(read_ledger()))
        if not poll_until(PROGRESS_SECONDS, lambda: len(set(read_ledger())) > holders):
            raise Failure(f"no client got the lock in {PROGRESS_SECONDS} s after the last fault")
        self.await_progress(self._progress_at_change, FINAL_PROGRESS_SECONDS, "the last fault")
        log_event("stop the clients")
        self.clients.stop()
        checker = FinalChecker(self.observed, read_ledger(), final_revision(self.observed),
                               excuses_stalls=self.options.is_slice)
        self.observed.wrong.extend(checker.violations(self.cluster.members))
        self.figures = checker.figures()
        self._require_no_exits()

    def _set_up(self) -> None:
        network.make_hub()
        for host in network.CLIENT_HOSTS:
            network.add_host(host)
        self.cluster.deploy()
        open_accounts = json.dumps({"then": bank.opening_puts()})
        response = run_paxos("txn", open_accounts, "--timeout", "30s")[0]
        if not response.get("succeeded"):
            raise Failure(f"the new cluster does not serve: {response}")
        self.clients = Clients(self.observed, self.options.seed, self.options.plant,
                               self.options.is_slice)
        self.clients.start()
        self._await_frequent_clients("the start")
        log_event(f"{self.options.nodes} nodes and the clients are running")

    def _schedule(self) -> Iterator[tuple[str, float, int]]:
        """Yields each fault's name, the seconds to pause before it, and its duration in seconds."""
        if self.options.is_slice:
            yield from ((name, 1, duration) for name, duration in SLICE.items())
            return
        for name in self._fault_names():
            pause = self.rng.uniform(2, 6)
            # Optional faults, which only --faults selects, have fixed durations.
            yield name, pause, OPTIONAL_FAULTS.get(name) or self.rng.choice(FAULT_SECONDS)

    def _fault_names(self) -> Iterator[str]:
        """Yields the faults of --faults once, and then rounds of faults until the time is up."""
        deadline, named = now() + self.options.seconds, self.options.faults
        yield from named
        usual = [name for name in FAULTS if name not in OPTIONAL_FAULTS]
        while True:
            for name in named or self.rng.sample(usual, len(usual)):
                if now() >= deadline:
                    return
                yield name

    def _targets(self) -> Targets:
        ledger = read_ledger()
        holder = ledger[-1].host if ledger else "c1"
        return Targets(self.cluster, self.clients.sidecar, leader=self.cluster.leader(),
                       node=self.rng.choice(self.cluster.members),
                       holder=holder, locker=self.clients.lockers[holder])

    def _inject(self, name: str, duration: int) -> None:
        self._require_no_exits()
        targets, began = self._targets(), now()
        # A membership change has no duration, and nothing to undo.
        if name in MEMBER_CHANGES:
            log_event(f"{name} (leader {targets.leader})")
            FAULTS[name](targets)
            self.observed.faults.append(Span(began, now()))
            self._progress_at_change = self.clients.progress()
            self._await_frequent_clients(name)
            return
        log_event(f"{name} for {duration} s (leader {targets.leader}, holder {targets.holder}, "
                  f"node {targets.node})")
        undo = FAULTS[name](targets)
        injected = now()
        time.sleep(duration)
        # The lease checks need the periods in which no quorum could exist.
        if name in BLACKOUTS:
            self.observed.blackouts.append(Span(injected, now()))
        for step in undo:
            step()
        self.observed.faults.append(Span(began, now()))

    def _await_frequent_clients(self, after: str) -> None:
        """Waits for progress from the clients that normally succeed about once a second."""
        self.await_progress(self.clients.frequent_progress(), PROGRESS_SECONDS, after)

    def await_progress(self, before: dict[str, int], seconds: int, after: str) -> None:
        """Fails unless every counter in `before` grows in time. `after` is the preceding event."""
        def stalled() -> list[str]:
            self._require_no_exits()
            return checks.stalled(before, self.clients.progress())

        if not poll_until(seconds, lambda: not stalled()):
            raise Failure(f"no progress in {seconds} s after {after}: {', '.join(stalled())}")

    def _require_no_exits(self) -> None:
        exited = [node for node, process in self.cluster.processes.items() if process.has_exited()]
        exited += self.clients.unexpected_exits()
        if exited:
            raise Failure(f"exited unexpectedly: {', '.join(exited)}")


def show_logs() -> None:
    for log in sorted(Path().glob("*.log")):
        for line in log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]:
            print(f"{log}: {line}")


def perform_and_report(run: Run) -> int:
    options = run.options
    try:
        run.perform()
    except Failure as failure:
        run.observed.wrong.append(str(failure))
    except Exception as error:
        traceback.print_exc()
        run.observed.wrong.append(f"the run was aborted: {error!r}")
    violations = run.observed.wrong + crashes
    if options.keep:
        observations = {"started": STARTED, **dataclasses.asdict(run.observed)}
        Path("observations.json").write_text(json.dumps(observations))
    elif violations:
        show_logs()
        print("these are the last lines of each log; use --keep to get the complete logs")
    for violation in violations[:VIOLATIONS_SHOWN]:
        print(f"WRONG: {violation}")
    figures = {"seed": options.seed, "seconds": round(now() - STARTED), "nodes": options.nodes,
               "faults": len(run.observed.faults), "added": len(run.cluster.added),
               "removed": len(run.cluster.removed), **run.figures}
    if options.health or options.nat:
        figures = {name: figures[name] for name in ("seconds", "nodes")}
    # scripts/evidence parses this line.
    print("WRONG" if violations else "right",
          *(f"{name}={value}" for name, value in figures.items()), flush=True)
    return FAILED if violations else PASSED


def perform_generated() -> int:
    """Executes plan.json, and writes history.json, which launch.py then checks."""
    from health_generated import record
    from health_plan import Plan
    try:
        history = record(Plan(json.loads(Path("plan.json").read_text())))
    except Exception:
        traceback.print_exc()
        show_logs()
        sys.stdout.flush()
        return FAILED
    Path("history.json").write_text(json.dumps(history))
    return PASSED


if __name__ == "__main__":
    # os._exit does not wait for the threads that still read from the watchers. The kernel then
    # kills all other processes in the namespace.
    signal.signal(signal.SIGTERM, lambda _number, _frame: os._exit(FAILED))
    options = pickle.loads(Path("options.pickle").read_bytes())
    os._exit(perform_generated() if options.generated else perform_and_report(Run(options)))
