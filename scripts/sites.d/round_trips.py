"""The table: the median time of each kind of work, in round trips."""

from __future__ import annotations

import random
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Callable, Sequence

import delay
import network
import paxos
from fixtures.cluster import Failure
from health_systems import enter
from processes import now
from systems import Etcd, Paxos, execute

SIZES = {"three": 3, "five": 5}
ROUND_TRIP = 0.1
CLIENT = "c1"
SAMPLES, SAMPLES_FROM_AFAR, SAMPLES_TOGETHER = 7, 3, 25
# For the nodes to measure their lines.
SETTLING_SECONDS = 8

Work = Callable[[str], object]


def median(host: str, work: Callable[[], object], samples: int) -> float:
    def timed() -> float:
        # Out of step with heartbeats and with other writers.
        time.sleep(random.uniform(0, ROUND_TRIP / 2))
        started = now()
        work()
        return (now() - started) / ROUND_TRIP

    with ThreadPoolExecutor(1, initializer=enter, initargs=(host,)) as thread:
        return statistics.median(thread.submit(timed).result() for _ in range(samples))


def beside(nodes: Sequence[str], work: Work) -> str:
    return "; ".join(f"{median(node, partial(work, node), SAMPLES):.1f}" for node in nodes[:2])


def together(nodes: Sequence[str], work: Work) -> str:
    """At the leader, and at the slowest follower."""
    with ThreadPoolExecutor(len(nodes)) as pool:
        first, *others = pool.map(lambda it: median(it, partial(work, it), SAMPLES_TOGETHER), nodes)
    return f"{first:.1f}; {max(others):.1f}"


def from_afar(work: Callable[[], object]) -> float:
    return median(CLIENT, work, SAMPLES_FROM_AFAR)


def row(work: str, ours: str, theirs: str = "") -> None:
    print(f"| {work} | {ours} | {theirs} |", flush=True)


def python_get() -> None:
    with paxos.Client("ssh_config") as client:
        client.get("n1")


def first_answers(etcd: Etcd, their_nodes: Sequence[str]) -> None:
    def theirs(*flags: str) -> str:
        gets = [partial(etcd.command, node, "get", "n1", *flags) for node in their_nodes[:2]]
        return "; ".join(f"{from_afar(get):.1f}" for get in gets)

    def ssh(name: str) -> None:
        execute("ssh", "-F", "ssh_config", name, "paxos get n1")

    get = partial(execute, "bin/paxos", "-F", "ssh_config", "get", "n1")
    local = from_afar(partial(get, "--consistency", "local"))
    row("first local get from afar, by `paxos -F`", f"{local:.1f}", theirs("--consistency=s"))
    clients: dict[str, Callable[[], object]] = {
        "`paxos -F`": get, "Python": python_get, "`ssh any`": partial(ssh, "any")}
    for name, work in clients.items():
        row(f"first get from afar, by {name}", f"{from_afar(work):.1f}",
            theirs() if work is get else "")
    row("first get from afar, by `ssh NODE`", f"{from_afar(partial(ssh, 'n1')):.1f}")
    network.drop("n1", [CLIENT])
    for name, work in clients.items():
        row(f"first get by {name}, past a node that drops packets", f"{from_afar(work):.1f}")


def measure(size: int) -> None:
    ours = Paxos(size)
    nodes, etcd = ours.members, Etcd(ours.members)
    # By way of another node, so that it is a transfer, after which the leader stays.
    for node in nodes[1], nodes[0]:
        ours.command(node, "leader", "transfer", node, "--timeout", "30s")
    network.add_host(CLIENT)
    delay.begin([*nodes, CLIENT], lambda _from, _to: ROUND_TRIP)
    time.sleep(SETTLING_SECONDS)
    their_leader = etcd.leader()
    their_nodes = sorted(nodes, key=lambda node: node != their_leader)
    print(f"\n{size} nodes, {ROUND_TRIP * 1000:.0f} ms apart: round trips at the leader; "
          "at a follower\n\n| work | paxos | etcd |\n|---|---|---|")
    row("put", beside(nodes, ours.put), beside(their_nodes, etcd.put))
    row("put, with writers at all nodes", together(nodes, ours.put),
        together(their_nodes, etcd.put))
    row("linearizable get", beside(nodes, ours.get), beside(their_nodes, etcd.get))
    row("`lock -- true` beside the node", beside(nodes, ours.lock), beside(their_nodes, etcd.lock))
    held: list[Any] = []
    row("`lock()` in Python, with its lease",
        beside(nodes, lambda node: held.append(ours.clients[node].lock(f"l{len(held)}", 600))))
    row("its `release()`", beside(nodes, lambda _node: held.pop(0).release()))
    if size == SIZES["three"]:
        first_answers(etcd, their_nodes)
    if (ours.status().get("leader"), etcd.leader()) != (nodes[0], their_leader):
        raise Failure("a leader has changed, so the columns are wrong")
