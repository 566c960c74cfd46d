"""One run, inside the namespaces and the folder that launch.py made."""

from __future__ import annotations

import dataclasses
import itertools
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
from cluster import Cluster, paxos
from faults import BLACKOUTS, FAULTS, MEMBER_CHANGES, ON_REQUEST, SLICE, Targets
from fixtures.cluster import Failure, poll_until
from options import RIGHT, WRONG, Options
from processes import STARTED, crashes, note, now
from records import Observations, Span
from verdict import Verdict, final_revision

PROGRESS_SECONDS = 30
# Each contender for the lock may have to wait for all others.
TURN_SECONDS = 60
REASONS_SHOWN = 20
LOG_LINES_SHOWN = 10


class Run:
    def __init__(self, options: Options) -> None:
        self.options, self.chance = options, random.Random(options.seed)
        self.seen, self.cluster = Observations(), Cluster(options.nodes)
        self.figures: dict[str, object] = {}

    def perform(self) -> None:
        if self.options.health:
            # It loads the run's copy of the Python client.
            import health_run
            return health_run.perform(self.options, self.seen.wrong)
        if self.options.nat:
            import nat_run
            return nat_run.perform(self.options)
        self._set_up()
        # By the end, every client must have succeeded since the last change of the members.
        self._since_change = self.clients.progress()
        for name, pause, length in self._schedule():
            time.sleep(pause)
            self._inject(name, length)
        holders = len(set(read_ledger()))
        if not poll_until(PROGRESS_SECONDS, lambda: len(set(read_ledger())) > holders):
            raise Failure(f"no client got the lock in {PROGRESS_SECONDS} s after the last fault")
        self.await_progress(self._since_change, TURN_SECONDS, "the last fault")
        note("stop the clients")
        self.clients.stop()
        verdict = Verdict(self.seen, read_ledger(), final_revision(self.seen),
                          excuses_stalls=self.options.is_slice)
        self.seen.wrong.extend(verdict.wrong(self.cluster.members))
        self.figures = verdict.figures()
        self._require_processes()

    def _set_up(self) -> None:
        network.make_hub()
        for host in network.CLIENT_HOSTS:
            network.add_host(host)
        self.cluster.found()
        opened = paxos("txn", json.dumps({"then": bank.opening_puts()}), "--timeout", "30s")[0]
        if not opened.get("succeeded"):
            raise Failure(f"the new cluster does not serve: {opened}")
        self.clients = Clients(self.seen, self.options.seed, self.options.plant,
                               self.options.is_slice)
        self.clients.start()
        self._await_busy_clients("the start")
        note(f"{self.options.nodes} nodes and the clients run")

    def _schedule(self) -> Iterator[tuple[str, float, int]]:
        """Each fault, with the pause before it and its length."""
        if self.options.is_slice:
            return ((name, 1, length) for name, length in SLICE.items())
        return ((name, self.chance.uniform(2, 6),
                 ON_REQUEST.get(name) or self.chance.choice([1, 3, 6, 9]))
                for name in self._names())

    def _names(self) -> Iterator[str]:
        """Round after round, each with every fault once."""
        deadline, named = now() + self.options.seconds, self.options.faults
        yield from named
        usual = [name for name in FAULTS if name not in ON_REQUEST]
        rounds = (named or self.chance.sample(usual, len(usual)) for _ in itertools.count())
        for name in itertools.chain.from_iterable(rounds):
            if now() >= deadline:
                return
            yield name

    def _targets(self) -> Targets:
        ledger = read_ledger()
        holder = ledger[-1].host if ledger else "c1"
        return Targets(self.cluster, self.clients.sidecar, leader=self.cluster.leader(),
                       node=self.chance.choice(self.cluster.members),
                       holder=holder, locker=self.clients.lockers[holder])

    def _inject(self, name: str, length: int) -> None:
        self._require_processes()
        on, began = self._targets(), now()
        if name in MEMBER_CHANGES:
            note(f"{name} (leader {on.leader})")
            FAULTS[name](on)
            self.seen.faults.append(Span(began, now()))
            self._since_change = self.clients.progress()
            self._await_busy_clients(name)
            return
        note(f"{name} for {length} s (leader {on.leader}, holder {on.holder}, node {on.node})")
        undo = FAULTS[name](on)
        in_force = now()
        time.sleep(length)
        if name in BLACKOUTS:
            self.seen.blackouts.append(Span(in_force, now()))
        for step in undo:
            step()
        self.seen.faults.append(Span(began, now()))

    def _await_busy_clients(self, after: str) -> None:
        self.await_progress(self.clients.frequent_progress(), PROGRESS_SECONDS, after)

    def await_progress(self, before: dict[str, int], seconds: int, after: str) -> None:
        def stalled() -> list[str]:
            self._require_processes()
            return checks.stalled(before, self.clients.progress())

        if not poll_until(seconds, lambda: not stalled()):
            raise Failure(f"no progress in {seconds} s after {after}: {', '.join(stalled())}")

    def _require_processes(self) -> None:
        ended = [node for node, process in self.cluster.processes.items() if process.has_ended()]
        ended += self.clients.ended_by_themselves()
        if ended:
            raise Failure(f"ended by itself: {', '.join(ended)}")


def show_logs() -> None:
    for log in sorted(Path().glob("*.log")):
        for line in log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]:
            print(f"{log}: {line}")


def perform_and_report(run: Run) -> int:
    options = run.options
    try:
        run.perform()
    except Failure as failure:
        run.seen.wrong.append(str(failure))
    except Exception as error:
        traceback.print_exc()
        run.seen.wrong.append(f"the run broke off: {error!r}")
    wrong = run.seen.wrong + crashes
    if options.keep:
        observations = {"started": STARTED, **dataclasses.asdict(run.seen)}
        Path("observations.json").write_text(json.dumps(observations))
    elif wrong:
        show_logs()
        print("these are the ends of the logs; --keep keeps them whole")
    for reason in wrong[:REASONS_SHOWN]:
        print(f"WRONG: {reason}")
    figures = {"seed": options.seed, "seconds": round(now() - STARTED), "nodes": options.nodes,
               "faults": len(run.seen.faults), "added": len(run.cluster.added),
               "removed": len(run.cluster.removed), **run.figures}
    if options.health or options.nat:
        figures = {name: figures[name] for name in ("seconds", "nodes")}
    print("WRONG" if wrong else "right", *(f"{name}={value}" for name, value in figures.items()),
          flush=True)
    return WRONG if wrong else RIGHT


def perform_generated() -> int:
    """Reads the plan from a file, and leaves the history in another for launch.py to check."""
    from health_generated import record
    from health_plan import Plan
    try:
        history = record(Plan(json.loads(Path("plan.json").read_text())))
    except Exception:
        traceback.print_exc()
        show_logs()
        sys.stdout.flush()
        return WRONG
    Path("history.json").write_text(json.dumps(history))
    return RIGHT


if __name__ == "__main__":
    # Threads still read from the watchers. The kernel ends all processes after this one.
    signal.signal(signal.SIGTERM, lambda _number, _frame: os._exit(WRONG))
    given = pickle.loads(Path("options.pickle").read_bytes())
    os._exit(perform_generated() if given.generated else perform_and_report(Run(given)))
