"""The stages `move` and `stay` of scripts/sites, which test automatic leader placement.

Leadership must move away from a distant site if that makes writes faster, and must otherwise stay
where it is. Each function uses a cluster of three nodes, with simulated delays between them.
"""

from __future__ import annotations

import json
import random
import statistics
import subprocess
import threading
import time
from functools import partial
from typing import NamedTuple, Sequence

import delay
from cluster import socket_of
from fixtures.cluster import Failure
from processes import crashes, now, start_thread
from systems import Paxos

MOVE_SECONDS_MAX = 120
# After leadership has moved, it must stay at the new node for this long.
AFTER_MOVE_SECONDS = 10
WRITE_EVERY, POLL_EVERY = 0.2, 1  # in seconds

# For each network of `stay`, the range of round-trip times in seconds, or None for no delay.
ROUND_TRIP_RANGES = {"jitter": (0.02, 0.1), "equal sites": (0.1, 0.1), "one site": None}


class Put(NamedTuple):
    node: str
    started: float
    seconds: float


class Writers:
    """Keeps writing at each node with `paxos batch`, which does not hide failures by retrying."""

    def __init__(self, nodes: Sequence[str]) -> None:
        self._puts: list[Put] = []
        self._failures: list[str] = []
        self._nodes, self._stop = nodes, threading.Event()
        self._threads = [start_thread(partial(self._write, node)) for node in nodes]

    def _write(self, node: str) -> None:
        with subprocess.Popen(["bin/paxos", "--socket", socket_of(node), "batch"], text=True,
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE) as batch:
            assert batch.stdin and batch.stdout
            started = 0.0
            while not self._stop.wait(max(started + WRITE_EVERY - now(), 0)):
                started = now()
                print(f"put {node} v", file=batch.stdin, flush=True)
                response = json.loads(batch.stdout.readline())
                self._puts.append(Put(node, started, now() - started))
                if not response["ok"]:
                    self._failures.append(f"{node}: {response['error']['message']}")

    def latency(self, since: float) -> str:
        """Describes each node's median latency, over the puts that started at or after `since`."""
        def median_at(node: str) -> str:
            times = [put.seconds for put in self._puts if put.node == node and put.started >= since]
            return f"{statistics.median(times) * 1000:.0f} ms" if times else "no response"

        return ", ".join(f"{median_at(node)} at {node}" for node in self._nodes)

    def finish(self, name: str) -> None:
        """Stops the writers and prints a summary. Fails if any put has failed."""
        self._stop.set()
        for thread in self._threads:
            thread.join(30)
        if crashes or not self._puts or any(thread.is_alive() for thread in self._threads):
            raise Failure(f"a writer hangs or has crashed: {crashes}")
        print(f"{name}: {len(self._failures)} of {len(self._puts)} puts failed; the slowest "
              f"took {max(put.seconds for put in self._puts) * 1000:.0f} ms", flush=True)
        if self._failures:
            raise Failure(self._failures[0])


def wait_for_new_leader(cluster: Paxos, leader: str, deadline: float) -> str | None:
    """Waits for a node other than `leader` to lead. Returns None if the deadline comes first."""
    while now() < deadline:
        if (found := cluster.status().get("leader")) not in (None, leader):
            return str(found)
        time.sleep(POLL_EVERY)
    return None


def move() -> None:
    """Makes the leader's site distant. A nearer node must take over, and no write may fail."""
    cluster = Paxos(3)
    # Add the delay to the links of the elected leader. Transferring leadership to a distant
    # node would not work, because automatic placement does not undo a manual transfer.
    far = cluster.status()["leader"]
    one, other = near = [node for node in cluster.members if node != far]
    round_trips = {(one, other): 0.02, (one, far): 0.15, (other, far): 0.16}
    delay.begin(cluster.members, lambda a, b: round_trips.get((a, b)) or round_trips[b, a])
    links = (f"{a} to {b} {seconds * 1000:.0f} ms" for (a, b), seconds in round_trips.items())
    print(f"move: {far} leads;", ", ".join(links), flush=True)
    started, writers = now(), Writers(near)
    leader = wait_for_new_leader(cluster, far, started + MOVE_SECONDS_MAX)
    moved = now()
    print(f"move: a put took {writers.latency(started)}", flush=True)
    if leader:
        if again := wait_for_new_leader(cluster, leader, moved + AFTER_MOVE_SECONDS):
            raise Failure(f"the leader moved to {leader}, and on to {again}")
        print(f"move: {leader} leads after {moved - started:.0f} s; "
              f"a put takes {writers.latency(moved)}")
    writers.finish("move")
    if not leader:
        raise Failure(f"{far} still leads after {MOVE_SECONDS_MAX} s")


def stay(name: str, minutes: float) -> None:
    """Checks that the leader stays for `minutes` on the network `name`, where no node is better."""
    cluster = Paxos(3)
    leader = cluster.status()["leader"]
    if round_trip_range := ROUND_TRIP_RANGES[name]:
        least, most = round_trip_range
        delay.begin(cluster.members, lambda _from, _to: random.uniform(least, most))
        nodes = cluster.members
    else:
        # Within one site, the leader must stay even if only one follower has a client.
        nodes = [node for node in cluster.members if node != leader][:1]
    started, writers = now(), Writers(nodes)
    other = wait_for_new_leader(cluster, leader, started + 60 * minutes)
    writers.finish(name)
    if other:
        raise Failure(f"{other} took over from {leader} after {now() - started:.0f} s")
    print(f"{name}: {leader} led for {minutes:g} min; a put took {writers.latency(started)}")
