"""One run, inside the namespaces and the folder that launch.py made."""

from __future__ import annotations

import dataclasses
import itertools
import json
import os
import pickle
import random
import time
import traceback
from pathlib import Path
from typing import Iterator

import bank
import checks
import network
from clients import Clients, read_ledger
from cluster import Cluster, paxos
from faults import BLACKOUTS, FAULTS, MEMBER_CHANGES, Targets
from options import RIGHT, WRONG, Options
from processes import STARTED, Failure, crashes, note, now, poll_until
from records import Observations, Span
from verdict import Verdict

PROGRESS_SECONDS = 30
# Each contender for the lock may have to wait for all others.
TURN_SECONDS = 60
REASONS_SHOWN = 20


class Run:
    def __init__(self, options: Options) -> None:
        self.options, self.chance = options, random.Random(options.seed)
        self.seen, self.cluster = Observations(), Cluster(options.nodes)
        self.figures: dict[str, object] = {}

    def perform(self) -> None:
        self._set_up()
        # By the end, every client must have succeeded since the last change of the members.
        self._since_change = self.clients.progress()
        for name in self._schedule():
            self._inject(name)
        holders = len(set(read_ledger()))
        if not poll_until(PROGRESS_SECONDS, lambda: len(set(read_ledger())) > holders):
            raise Failure(f"no client got the lock in {PROGRESS_SECONDS} s after the last fault")
        self._await_progress(self._since_change, TURN_SECONDS, "the last fault")
        note("stop the clients")
        self.clients.stop()
        verdict = Verdict(self.seen)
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
        self.clients = Clients(self.seen, self.options.seed, self.options.plant)
        self.clients.start()
        self._await_busy_clients("the start")
        note(f"{self.options.nodes} nodes and the clients run")

    def _schedule(self) -> Iterator[str]:
        """Round after round, each with every fault once."""
        deadline, named = now() + self.options.seconds, self.options.faults
        yield from named
        rounds = (named or self.chance.sample(list(FAULTS), len(FAULTS)) for _ in itertools.count())
        for name in itertools.chain.from_iterable(rounds):
            if now() >= deadline:
                return
            yield name

    def _targets(self) -> Targets:
        ledger = read_ledger()
        holder = ledger[-1].holder.replace("python", "c2") if ledger else "c1"
        return Targets(self.cluster, self.clients.sidecar, leader=self.cluster.leader(),
                       node=self.chance.choice(self.cluster.members),
                       holder=holder, locker=self.clients.lockers[holder])

    def _inject(self, name: str) -> None:
        time.sleep(self.chance.uniform(2, 6))
        self._require_processes()
        on, began = self._targets(), now()
        if name in MEMBER_CHANGES:
            note(f"{name} (leader {on.leader})")
            FAULTS[name](on)
            self.seen.faults.append(Span(began, now()))
            self._since_change = self.clients.progress()
            self._await_busy_clients(name)
            return
        length = self.chance.choice([1, 3, 6, 9])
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
        """Waits for the clients that succeed about every second: all but locks and leases."""
        counts = {client: count for client, count in self.clients.progress().items()
                  if not client.startswith(("lock of", "leases of"))}
        self._await_progress(counts, PROGRESS_SECONDS, after)

    def _await_progress(self, before: dict[str, int], seconds: int, after: str) -> None:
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


def main() -> int:
    options: Options = pickle.loads(Path("options.pickle").read_bytes())
    run = Run(options)
    try:
        run.perform()
    except Failure as failure:
        run.seen.wrong.append(str(failure))
    except Exception as error:
        traceback.print_exc()
        run.seen.wrong.append(f"the run broke off: {error!r}")
    wrong = run.seen.wrong + crashes
    if wrong or options.keep:
        observations = {"started": STARTED, **dataclasses.asdict(run.seen)}
        Path("observations.json").write_text(json.dumps(observations))
        print(f"logs and observations are in {Path.cwd()}")
    for reason in wrong[:REASONS_SHOWN]:
        print(f"WRONG: {reason}")
    figures = {"seed": options.seed, "seconds": options.seconds, "nodes": options.nodes,
               "faults": len(run.seen.faults), "added": len(run.cluster.added),
               "removed": len(run.cluster.removed), **run.figures}
    print("WRONG" if wrong else "right", *(f"{name}={value}" for name, value in figures.items()),
          flush=True)
    return WRONG if wrong else RIGHT


if __name__ == "__main__":
    # Threads still read from the watchers. The kernel ends all processes after this one.
    os._exit(main())
