"""The faults. Each function begins one, and returns the steps that end it."""

from __future__ import annotations

import signal
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from subprocess import Popen, run
from typing import Callable, Sequence

from clients import read_ledger
from cluster import PORT_BASE, Cluster
from fixtures.cluster import Failure, poll_until
from network import CLIENT_HOSTS, HUB, Undo, cut, drop, inside
from processes import Daemon, note, spawn
from sidecar import Sidecar

TAKEOVER_SECONDS = 60


@dataclass
class Targets:
    cluster: Cluster
    sidecar: Sidecar
    leader: str
    node: str  # any member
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


def minority_with_holder(on: Targets) -> list[Undo]:
    minority = [on.leader, *on.followers][:(len(on.members) - 1) // 2]
    return cut([*minority, on.holder], on.all_but(minority))


def takeover(on: Targets) -> list[Undo]:
    """The same, with a holder that does not finish, until another client has the lock."""
    stay, staying = Path("stay"), Path("staying")
    staying.unlink(missing_ok=True)
    stay.touch()
    if not poll_until(TAKEOVER_SECONDS, staying.exists):
        raise Failure(f"no client held the lock in {TAKEOVER_SECONDS} s")
    held = read_ledger()[-1]
    undo = minority_with_holder(replace(on, holder=held.host))
    if not poll_until(TAKEOVER_SECONDS, lambda: read_ledger()[-1].token > held.token):
        raise Failure(f"no client took the lock from {held.holder} in {TAKEOVER_SECONDS} s")
    note(f"  {read_ledger()[-1].holder} took the lock from {held.holder}")
    return [*undo, stay.unlink]


def leader_takes_no_calls(on: Targets) -> list[Undo]:
    """Only the connections that the leader opens work."""
    return [drop(on.leader, on.followers, f"tcp dport {PORT_BASE + int(on.leader[1:])}")]


def loss(on: Targets) -> list[Undo]:
    senders = on.members + CLIENT_HOSTS
    return [drop(node, senders, "numgen random mod 100 < 15") for node in on.members]


def limit_bandwidth(node: str, bytes_per_second: int) -> list[Undo]:
    """Limits both directions, each with a queue of 400 ms."""
    def tc(host: str, words: str) -> None:
        run(inside(host, "tc", "qdisc", *words.split()), check=True)

    ends, bits = [(node, "eth0"), (HUB, f"to-{node}")], bytes_per_second * 8
    for host, device in ends:
        tc(host, f"add dev {device} root tbf rate {bits}bit burst 16kb latency 400ms")
    return [partial(tc, host, f"del dev {device} root") for host, device in ends]


def slow_disk(pid: int, millis: int) -> list[Undo]:
    calls = "fsync,fdatasync"
    tracer = spawn("strace", HUB, "strace", "-f", "-qq", "-o", "/dev/null", "-e", f"trace={calls}",
                   "-e", f"inject={calls}:delay_exit={millis * 1000}", "-p", str(pid))
    if not poll_until(10, lambda: "TracerPid:\t0" not in Path(f"/proc/{pid}/status").read_text()):
        raise Failure(f"strace does not attach to process {pid}")
    return [tracer.kill, tracer.wait]


def slow_disks(on: Targets) -> list[Undo]:
    """A write waits for up to two syncs, which is long enough for the clients to hedge it."""
    return [step for node in on.members for step in slow_disk(on.cluster.processes[node].pid, 1500)]


def slow_links(on: Targets) -> list[Undo]:
    return [step for node in on.members for step in limit_bandwidth(node, 8_000)]


def pause(process: Daemon | Popen[str]) -> list[Undo]:
    process.send_signal(signal.SIGSTOP)
    return [partial(process.send_signal, signal.SIGCONT)]


def kill(processes: dict[str, Daemon]) -> None:
    for name, process in processes.items():
        # The restart would hide it.
        if process.has_ended():
            raise Failure(f"{name} ended by itself")
        process.send_signal(signal.SIGKILL)
    for name, process in processes.items():
        if not process.has_ended(within=60):
            raise Failure(f"{name} still runs after SIGKILL")


def kill_nodes(cluster: Cluster, nodes: Sequence[str]) -> list[Undo]:
    kill({node: cluster.processes[node] for node in nodes})
    return [partial(cluster.start, node) for node in nodes]


def kill_sidecar(on: Targets) -> list[Undo]:
    kill({on.sidecar.name: on.sidecar.process})
    return [on.sidecar.start]


def kill_holder(on: Targets) -> list[Undo]:
    on.locker.kill()
    return []


def demote(cluster: Cluster, node: str, role: str) -> list[Undo]:
    cluster.demote(node, role)
    return [partial(cluster.promote, node)]


def add_node(on: Targets) -> list[Undo]:
    """The cluster always has its first size, or one node more."""
    if len(on.members) > on.cluster.size:
        on.cluster.remove(on.members[0])
    on.cluster.add()
    return []


def remove(cluster: Cluster, choose: Callable[[], str]) -> list[Undo]:
    if len(cluster.members) == cluster.size:
        cluster.add()
    cluster.remove(choose())
    return []


FAULTS: dict[str, Callable[[Targets], list[Undo]]] = {
    "leader-alone": lambda on: cut([on.leader], on.followers),
    "minority-with-holder": minority_with_holder,
    "takeover": takeover,
    "leader-deaf": lambda on: [drop(on.leader, on.followers)],
    "leader-mute": lambda on: [drop(node, [on.leader]) for node in on.followers],
    "leader-takes-no-calls": leader_takes_no_calls,
    "bridge": lambda on: cut([on.leader], on.followers[:len(on.members) // 2]),
    "all-alone": lambda on: [drop(node, on.all_but([node])) for node in on.members],
    "holder-cut": lambda on: cut([on.holder], on.members),
    "holder-deaf": lambda on: [drop(on.holder, on.members)],
    "clients-lose-a-node": lambda on: cut([on.node], CLIENT_HOSTS),
    "loss": loss,
    "slow-disks": slow_disks,
    "slow-links": slow_links,
    "pause-leader": lambda on: pause(on.cluster.processes[on.leader]),
    "pause-node": lambda on: pause(on.cluster.processes[on.node]),
    "pause-holder": lambda on: pause(on.locker),
    "pause-sidecar": lambda on: pause(on.sidecar.process),
    "kill-leader": lambda on: kill_nodes(on.cluster, [on.leader]),
    "kill-all": lambda on: kill_nodes(on.cluster, on.members),
    "kill-holder": kill_holder,
    "kill-sidecar": kill_sidecar,
    "demote-leader": lambda on: demote(on.cluster, on.leader, "learner"),
    "drop-store": lambda on: demote(on.cluster, on.node, "client"),
    "add-node": add_node,
    "remove-oldest": lambda on: remove(on.cluster, lambda: on.members[0]),
    "remove-leader": lambda on: remove(on.cluster, on.cluster.leader),
}
# These last as long as paxos-ctl needs.
MEMBER_CHANGES = {"add-node", "remove-oldest", "remove-leader"}
# These need tc and strace, and are injected only if --faults names them. They last this many
# seconds, because few writes complete meanwhile.
ON_REQUEST = {"slow-disks": 60, "slow-links": 20}
# During these, certainly no quorum exists.
BLACKOUTS = {"all-alone", "kill-all"}
# The faults of --slice, with their seconds.
SLICE = {"remove-leader": 0, "takeover": 1, "kill-all": 3, "pause-leader": 2}
