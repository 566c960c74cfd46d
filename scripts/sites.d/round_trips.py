"""The stage `table` of scripts/sites: measures our latency and etcd's between distant sites.

All hosts are 100 ms apart. The stage prints a Markdown table with the median time of each
operation, in round trips. A cell such as "1.0; 2.1" gives the time at the leader and at a follower.
"""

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
from network import enter_host
from processes import now
from systems import Etcd, Paxos, execute

SIZES = {"three": 3, "five": 5}
ROUND_TRIP_SECONDS = 0.1
# A host without a node, which is as far from the nodes as they are from each other.
REMOTE_CLIENT = "c1"
SAMPLES, REMOTE_SAMPLES, CONCURRENT_SAMPLES = 7, 3, 25
# The nodes need this long to measure the latency of their links.
SETTLING_SECONDS = 8

# Performs an operation at the given node.
Work = Callable[[str], object]


def median(host: str, work: Callable[[], object], samples: int) -> float:
    """Performs `work` repeatedly on a host, and returns its median time in round trips."""
    def timed() -> float:
        # A random pause avoids synchronising with heartbeats and with other writers.
        time.sleep(random.uniform(0, ROUND_TRIP_SECONDS / 2))
        started = now()
        work()
        return (now() - started) / ROUND_TRIP_SECONDS

    with ThreadPoolExecutor(1, initializer=enter_host, initargs=(host,)) as thread:
        return statistics.median(thread.submit(timed).result() for _ in range(samples))


def at_nodes(nodes: Sequence[str], work: Work) -> str:
    """Times `work` on the leader's host and then on a follower's. The leader is `nodes[0]`."""
    return "; ".join(f"{median(node, partial(work, node), SAMPLES):.1f}" for node in nodes[:2])


def concurrently(nodes: Sequence[str], work: Work) -> str:
    """Times `work` at all nodes at once. Returns the leader's and the slowest follower's time."""
    def median_at(node: str) -> float:
        return median(node, partial(work, node), CONCURRENT_SAMPLES)

    with ThreadPoolExecutor(len(nodes)) as pool:
        leader, *followers = pool.map(median_at, nodes)
    return f"{leader:.1f}; {max(followers):.1f}"


def from_remote(work: Callable[[], object]) -> float:
    return median(REMOTE_CLIENT, work, REMOTE_SAMPLES)


def row(operation: str, paxos_cell: str, etcd_cell: str = "") -> None:
    print(f"| {operation} | {paxos_cell} | {etcd_cell} |", flush=True)


def python_get() -> None:
    with paxos.Client("ssh_config") as client:
        client.get("n1")


def measure_new_clients(etcd: Etcd, etcd_nodes: Sequence[str]) -> None:
    """Times the first get of a new remote client, which includes connecting and logging in."""
    def time_etcd(*flags: str) -> str:
        gets = [partial(etcd.command, node, "get", "n1", *flags) for node in etcd_nodes[:2]]
        return "; ".join(f"{from_remote(get):.1f}" for get in gets)

    def ssh(name: str) -> None:
        # `name` is a node, or the ssh_config's alias `any`. The key that is read is named "n1".
        execute("ssh", "-F", "ssh_config", name, "paxos get n1")

    get = partial(execute, "bin/paxos", "-F", "ssh_config", "get", "n1")
    # A local get needs no quorum. etcd calls it serializable, which is `--consistency=s`.
    local = from_remote(partial(get, "--consistency", "local"))
    row("first local get from afar, by `paxos -F`", f"{local:.1f}", time_etcd("--consistency=s"))
    clients: dict[str, Callable[[], object]] = {
        "`paxos -F`": get, "Python": python_get, "`ssh any`": partial(ssh, "any")}
    for name, work in clients.items():
        row(f"first get from afar, by {name}", f"{from_remote(work):.1f}",
            time_etcd() if work is get else "")
    row("first get from afar, by `ssh NODE`", f"{from_remote(partial(ssh, 'n1')):.1f}")
    # n1 is first in the clients' ssh_config. Make it drop their packets, so that they fail over.
    network.drop("n1", [REMOTE_CLIENT])
    for name, work in clients.items():
        row(f"first get by {name}, past a node that drops packets", f"{from_remote(work):.1f}")


def measure(size: int) -> None:
    ours = Paxos(size)
    nodes, etcd = ours.members, Etcd(ours.members)
    # Pin nodes[0] as the leader: automatic leader placement does not undo a manual transfer. Going
    # through nodes[1] ensures that a transfer happens even if nodes[0] already leads.
    for node in nodes[1], nodes[0]:
        ours.command(node, "leader", "transfer", node, "--timeout", "30s")
    network.add_host(REMOTE_CLIENT)
    delay.begin([*nodes, REMOTE_CLIENT], lambda _from, _to: ROUND_TRIP_SECONDS)
    time.sleep(SETTLING_SECONDS)
    etcd_leader = etcd.leader()
    etcd_nodes = sorted(nodes, key=lambda node: node != etcd_leader)  # the leader first
    print(f"\n{size} nodes, {ROUND_TRIP_SECONDS * 1000:.0f} ms apart: round trips at the leader; "
          "at a follower\n\n| work | paxos | etcd |\n|---|---|---|")
    row("put", at_nodes(nodes, ours.put), at_nodes(etcd_nodes, etcd.put))
    row("put, with writers at all nodes", concurrently(nodes, ours.put),
        concurrently(etcd_nodes, etcd.put))
    row("linearizable get", at_nodes(nodes, ours.get), at_nodes(etcd_nodes, etcd.get))
    row("`lock -- true` beside the node", at_nodes(nodes, ours.lock),
        at_nodes(etcd_nodes, etcd.lock))
    held: list[Any] = []

    def acquire(node: str) -> None:
        held.append(ours.clients[node].lock(f"l{len(held)}", ttl=600))

    row("`lock()` in Python, with its lease", at_nodes(nodes, acquire))
    row("its `release()`", at_nodes(nodes, lambda _node: held.pop(0).release()))
    if size == SIZES["three"]:
        measure_new_clients(etcd, etcd_nodes)
    if (ours.status().get("leader"), etcd.leader()) != (nodes[0], etcd_leader):
        raise Failure("a leader has changed, so the columns are wrong")
