"""Whether the leader moves when that pays, and stays when it does not."""

from __future__ import annotations

import json
import random
import statistics
import subprocess
import threading
import time
from functools import partial
from typing import Sequence

import delay
from fixtures.cluster import Failure
from processes import crashes, in_thread, now
from systems import Paxos, socket_of

MOVE_SECONDS_MAX = 120
AFTER_MOVE_SECONDS = 10
WRITE_EVERY, LOOK_EVERY = 0.2, 1

# The least and the most seconds of a round trip; none for no delay.
LINES = {"jitter": (0.02, 0.1), "equal sites": (0.1, 0.1), "one site": None}


class Writers:
    """One beside each of these nodes. A batch repeats nothing, so it hides no failure."""

    def __init__(self, nodes: Sequence[str]) -> None:
        self._answers: list[tuple[str, float, float]] = []  # node, start, seconds
        self._failures: list[str] = []
        self._nodes, self._stop = nodes, threading.Event()
        self._threads = [in_thread(partial(self._write, node)) for node in nodes]

    def _write(self, node: str) -> None:
        with subprocess.Popen(["bin/paxos", "--socket", socket_of(node), "batch"], text=True,
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE) as batch:
            assert batch.stdin and batch.stdout
            started = 0.0
            while not self._stop.wait(max(started + WRITE_EVERY - now(), 0)):
                started = now()
                print(f"put {node} v", file=batch.stdin, flush=True)
                answer = json.loads(batch.stdout.readline())
                self._answers.append((node, started, now() - started))
                if not answer["ok"]:
                    self._failures.append(f"{node}: {answer['error']['message']}")

    def latency(self, since: float) -> str:
        def at(node: str) -> str:
            times = [it[2] for it in self._answers if it[0] == node and it[1] >= since]
            return f"{statistics.median(times) * 1000:.0f} ms" if times else "no answer"

        return ", ".join(f"{at(node)} at {node}" for node in self._nodes)

    def finish(self, name: str) -> list[str]:
        """Stops and reports. Returns the failed requests."""
        self._stop.set()
        for thread in self._threads:
            thread.join(30)
        if crashes or not self._answers or any(it.is_alive() for it in self._threads):
            raise Failure(f"a writer hangs or has ended: {crashes}")
        print(f"{name}: {len(self._failures)} of {len(self._answers)} puts failed; the slowest "
              f"took {max(it[2] for it in self._answers) * 1000:.0f} ms", flush=True)
        return self._failures


def successor(ours: Paxos, leader: str, deadline: float) -> str | None:
    while now() < deadline:
        if (found := ours.status().get("leader")) not in (None, leader):
            return str(found)
        time.sleep(LOOK_EVERY)
    return None


def move() -> None:
    ours = Paxos(3)
    # The lines follow the election, for a leader that came by a transfer would stay.
    far = ours.status()["leader"]
    one, other = near = [node for node in ours.members if node != far]
    lines = {(one, other): 0.02, (one, far): 0.15, (other, far): 0.16}
    delay.begin(ours.members, lambda a, b: lines.get((a, b)) or lines[b, a])
    print(f"move: {far} leads;",
          ", ".join(f"{a} to {b} {it * 1000:.0f} ms" for (a, b), it in lines.items()), flush=True)
    started, writers = now(), Writers(near)
    leader = successor(ours, far, started + MOVE_SECONDS_MAX)
    moved = now()
    print(f"move: a put took {writers.latency(started)}", flush=True)
    if leader:
        if again := successor(ours, leader, moved + AFTER_MOVE_SECONDS):
            raise Failure(f"the leader moved to {leader}, and on to {again}")
        print(f"move: {leader} leads after {moved - started:.0f} s; "
              f"a put takes {writers.latency(moved)}")
    if failures := writers.finish("move"):
        raise Failure(failures[0])
    if not leader:
        raise Failure(f"{far} still leads after {MOVE_SECONDS_MAX} s")


def stay(name: str, minutes: float) -> None:
    ours = Paxos(3)
    leader = ours.status()["leader"]
    if line := LINES[name]:
        least, most = line
        delay.begin(ours.members, lambda _from, _to: random.uniform(least, most))
    # Within one site, even a leader without any clients must stay.
    nodes = ours.members if line else [node for node in ours.members if node != leader][:1]
    started, writers = now(), Writers(nodes)
    other = successor(ours, leader, started + 60 * minutes)
    writers.finish(name)
    if other:
        raise Failure(f"{other} took over from {leader} after {now() - started:.0f} s")
    print(f"{name}: {leader} led for {minutes:g} min; a put took {writers.latency(started)}")
