"""The faults of a default scripts/nemesis run; `scripts/nemesis --help` describes each one.

Each function injects a fault, and returns the list of functions (`Undo`) that repair it. The
*holder* is the client that holds the lock for which all clients compete. It keeps appending its
fencing token to a file, the *ledger*. `cut(A, B)` drops all packets between two groups of hosts,
and `drop(HOST, SENDERS)` drops only those that HOST receives from SENDERS.
"""

from __future__ import annotations

import signal
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from subprocess import Popen, run
from typing import Callable, Sequence

from clients import read_ledger
from cluster import Cluster, port_of
from fixtures.cluster import Failure, poll_until
from network import CLIENT_HOSTS, HUB, Undo, cut, drop, on_host
from processes import Daemon, log_event, spawn
from sidecar import Sidecar

TAKEOVER_SECONDS = 60
# A write waits for up to two syncs, so this delay makes clients also try a second node (hedging).
SLOW_SYNC_MILLIS = 1500
SLOW_LINK_BYTES_PER_SECOND = 8_000


@dataclass
class Targets:
    """The nodes and processes that the next fault can affect."""

    cluster: Cluster
    sidecar: Sidecar
    leader: str
    node: str  # a random member
    holder: str  # the host of the lock's last holder
    locker: Popen[str]  # the `paxos lock` on that host

    @property
    def members(self) -> list[str]:
        return self.cluster.members

    @property
    def followers(self) -> list[str]:
        return self.all_but([self.leader])

    def all_but(self, nodes: Sequence[str]) -> list[str]:
        return [node for node in self.members if node not in nodes]


def minority_with_holder(targets: Targets) -> list[Undo]:
    """Cuts the holder and a minority of nodes, including the leader, off from the others."""
    minority = [targets.leader, *targets.followers][:(len(targets.members) - 1) // 2]
    return cut([*minority, targets.holder], targets.all_but(minority))


def takeover(targets: Targets) -> list[Undo]:
    """Cuts the holder off as `minority_with_holder` does, and waits until it has lost the lock.

    The holder must not release the lock by itself first. The file `stay` therefore tells it to keep
    working, and it creates the file `staying` once it has seen that.
    """
    stay, staying = Path("stay"), Path("staying")
    staying.unlink(missing_ok=True)
    stay.touch()
    if not poll_until(TAKEOVER_SECONDS, staying.exists):
        raise Failure(f"no client held the lock in {TAKEOVER_SECONDS} s")
    held = read_ledger()[-1]
    undo = minority_with_holder(replace(targets, holder=held.host))
    if not poll_until(TAKEOVER_SECONDS, lambda: read_ledger()[-1].token > held.token):
        raise Failure(f"no client took the lock from {held.holder} in {TAKEOVER_SECONDS} s")
    log_event(f"  {read_ledger()[-1].holder} took the lock from {held.holder}")
    return [*undo, stay.unlink]


def block_leader_port(targets: Targets) -> list[Undo]:
    """Blocks the followers' connections to the leader, but not those that the leader opens."""
    return [drop(targets.leader, targets.followers, f"tcp dport {port_of(targets.leader)}")]


def loss(targets: Targets) -> list[Undo]:
    """Makes each node drop 15 % of the packets from other nodes and from clients."""
    senders = targets.members + CLIENT_HOSTS
    return [drop(node, senders, "numgen random mod 100 < 15") for node in targets.members]


def limit_bandwidth(node: str, bytes_per_second: int) -> list[Undo]:
    """Limits a node's link in both directions, each with a queue of 400 ms."""
    def tc(host: str, arguments: str) -> None:
        run(on_host(host, "tc", "qdisc", *arguments.split()), check=True)

    ends, bits = [(node, "eth0"), (HUB, f"to-{node}")], bytes_per_second * 8
    for host, device in ends:
        tc(host, f"add dev {device} root tbf rate {bits}bit burst 16kb latency 400ms")
    return [partial(tc, host, f"del dev {device} root") for host, device in ends]


def slow_disk(pid: int, millis: int) -> list[Undo]:
    """Delays each sync of a process, by attaching strace to it."""
    calls = "fsync,fdatasync"
    tracer = spawn("strace", HUB, "strace", "-f", "-qq", "-o", "/dev/null", "-e", f"trace={calls}",
                   "-e", f"inject={calls}:delay_exit={millis * 1000}", "-p", str(pid))
    if not poll_until(10, lambda: "TracerPid:\t0" not in Path(f"/proc/{pid}/status").read_text()):
        raise Failure(f"strace does not attach to process {pid}")
    return [tracer.kill, tracer.wait]


def slow_disks(targets: Targets) -> list[Undo]:
    pids = [targets.cluster.processes[node].pid for node in targets.members]
    return [undo for pid in pids for undo in slow_disk(pid, SLOW_SYNC_MILLIS)]


def slow_links(targets: Targets) -> list[Undo]:
    return [undo for node in targets.members
            for undo in limit_bandwidth(node, SLOW_LINK_BYTES_PER_SECOND)]


def pause(process: Daemon | Popen[str]) -> list[Undo]:
    process.send_signal(signal.SIGSTOP)
    return [partial(process.send_signal, signal.SIGCONT)]


def kill(processes: dict[str, Daemon]) -> None:
    for name, process in processes.items():
        # Report a crash now, because the restart after this fault would hide it.
        if process.has_exited():
            raise Failure(f"{name} exited unexpectedly")
        process.send_signal(signal.SIGKILL)
    for name, process in processes.items():
        if not process.has_exited(within=60):
            raise Failure(f"{name} still runs after SIGKILL")


def kill_nodes(cluster: Cluster, nodes: Sequence[str]) -> list[Undo]:
    kill({node: cluster.processes[node] for node in nodes})
    return [partial(cluster.start, node) for node in nodes]


def kill_sidecar(targets: Targets) -> list[Undo]:
    kill({targets.sidecar.name: targets.sidecar.process})
    return [targets.sidecar.start]


def kill_holder(targets: Targets) -> list[Undo]:
    """Kills the holder's `paxos lock`. No repair is needed, because clients.py starts a new one."""
    targets.locker.kill()
    return []


def demote(cluster: Cluster, node: str, role: str) -> list[Undo]:
    cluster.demote(node, role)
    return [partial(cluster.promote, node)]


def add_node(targets: Targets) -> list[Undo]:
    """Adds a node. It may first remove one, so that the cluster has at most one extra node."""
    if len(targets.members) > targets.cluster.initial_size:
        targets.cluster.remove(targets.members[0])
    targets.cluster.add()
    return []


def remove(cluster: Cluster, choose_node: Callable[[], str]) -> list[Undo]:
    """Removes a node. It may first add one, so that the cluster keeps its initial size."""
    if len(cluster.members) == cluster.initial_size:
        cluster.add()
    cluster.remove(choose_node())
    return []


FAULTS: dict[str, Callable[[Targets], list[Undo]]] = {
    "leader-alone": lambda targets: cut([targets.leader], targets.followers),
    "minority-with-holder": minority_with_holder,
    "takeover": takeover,
    "leader-deaf": lambda targets: [drop(targets.leader, targets.followers)],
    "leader-mute": lambda targets: [drop(node, [targets.leader]) for node in targets.followers],
    "leader-takes-no-calls": block_leader_port,
    # The leader loses half of its followers, and the other half still reaches both sides.
    "bridge": lambda targets: cut([targets.leader], targets.followers[:len(targets.members) // 2]),
    "all-alone": lambda targets: [drop(node, targets.all_but([node])) for node in targets.members],
    "holder-cut": lambda targets: cut([targets.holder], targets.members),
    "holder-deaf": lambda targets: [drop(targets.holder, targets.members)],
    "clients-lose-a-node": lambda targets: cut([targets.node], CLIENT_HOSTS),
    "loss": loss,
    "slow-disks": slow_disks,
    "slow-links": slow_links,
    "pause-leader": lambda targets: pause(targets.cluster.processes[targets.leader]),
    "pause-node": lambda targets: pause(targets.cluster.processes[targets.node]),
    "pause-holder": lambda targets: pause(targets.locker),
    "pause-sidecar": lambda targets: pause(targets.sidecar.process),
    "kill-leader": lambda targets: kill_nodes(targets.cluster, [targets.leader]),
    "kill-all": lambda targets: kill_nodes(targets.cluster, targets.members),
    "kill-holder": kill_holder,
    "kill-sidecar": kill_sidecar,
    "demote-leader": lambda targets: demote(targets.cluster, targets.leader, "learner"),
    "drop-store": lambda targets: demote(targets.cluster, targets.node, "client"),
    "add-node": add_node,
    "remove-oldest": lambda targets: remove(targets.cluster, lambda: targets.members[0]),
    "remove-leader": lambda targets: remove(targets.cluster, targets.cluster.leader),
}
# These faults have no duration of their own: they end when paxos-ctl has finished.
MEMBER_CHANGES = {"add-node", "remove-oldest", "remove-leader"}
# These faults need tc and strace, and are injected only if --faults names them. The values are
# their durations in seconds, which are long because few writes complete in the meantime.
OPTIONAL_FAULTS = {"slow-disks": 60, "slow-links": 20}
# No quorum can exist during these faults.
BLACKOUTS = {"all-alone", "kill-all"}
# The faults of --slice, the short run for CI, with their durations in seconds.
SLICE = {"remove-leader": 0, "takeover": 1, "kill-all": 3, "pause-leader": 2}
