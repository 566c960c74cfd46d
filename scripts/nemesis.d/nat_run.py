"""Performs a run of `scripts/nemesis --nat`, which tests a cluster that is partly behind NAT.

Two nodes are in an *office* behind a NAT router, and one is outside; see nat_sites.py. A client
writes at each node throughout. After each of the STAGES, all nodes must serve again, and must have
every acknowledged write. A *side* is the office or the outside. Durations are in seconds.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import subprocess
from functools import partial
from pathlib import Path
from threading import Event
from typing import Callable, Iterator

import paxos
from cluster import INVENTORY, ctl, directory, socket_of
from fixtures.cluster import Failure, poll_until
from health_systems import CALL_ERRORS
from nat_sites import NODE_PORT, OFFICE, Sites
from network import drop_matching
from options import Options
from processes import log_event, now, start_thread
from records import Json

# The time allowed for reconnecting. Keepalives detect a dead link in 8 s, and a pending connection
# attempt may take 5 s more.
LINKS_WITHIN = 20
SETTLED_WITHIN = 60
# The most data that is written to make the nodes truncate their logs. A node takes a snapshot every
# 64 MiB, and truncates its log after a few snapshots.
FILLER_MEGABYTES_MAX = 1000
# A node has two connections to each peer: one for small messages, and one for large ones.
LANES = ("consensus", "bulk")
# The stages of --slice, the short run for CI.
SLICE = ["lead", "new-address"]


def paxos_output(node: str, *args: str) -> str:
    command = ["bin/paxos", "--socket", socket_of(node), *args]
    return subprocess.run(command, capture_output=True, text=True, timeout=70).stdout


def paxos_json(node: str, *args: str) -> Json:
    return dict(json.loads(paxos_output(node, *args, "-o", "json") or "{}"))


def metric(node: str, name: str) -> float:
    """Returns the value of the metric paxos_NAME at a node, or 0 if it is absent."""
    found = re.search(rf"^paxos_{name}(?:{{.*}})? (\S+)", paxos_output(node, "metrics"), re.M)
    return float(found[1]) if found else 0


def wait_for(what: str, condition: Callable[[], object], seconds: float = SETTLED_WITHIN) -> None:
    if not poll_until(seconds, condition):
        raise Failure(f"timed out after {seconds} s while waiting for this: {what}")


def ctl_json(verb: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["bin/paxos-ctl", verb, str(INVENTORY), "-o", "json"],
                          capture_output=True, text=True, timeout=180)


def failed_links() -> list[str]:
    """Returns the failed link tests of `paxos-ctl check`, and ignores its other tests."""
    links = [row for row in json.loads(ctl_json("check").stdout)["rows"] if row["check"] == "link"]
    if not links:
        return ["no link was tested"]
    return [row["detail"] for row in links if row["verdict"] != "pass"]


class NatCluster:
    """The nodes, and the clients that keep writing to them."""

    def __init__(self) -> None:
        self.sites = Sites()
        self._names = (f"n{number}" for number in itertools.count(1))
        # The node, the key and the time of each acknowledged write.
        self.written: list[tuple[str, str, float]] = []
        self._stops: dict[str, Event] = {}

    def add(self, is_in_office: bool) -> str:
        """Creates a host with a writer, and returns its name. A deployment starts the node."""
        def write() -> None:
            client = paxos.Client(socket=socket_of(node), timeout=2)
            for key in (f"w/{node}/{count}" for count in itertools.count()):
                if self._stops[node].wait(0.05):
                    return
                with contextlib.suppress(*CALL_ERRORS):
                    client.put(key, "x")
                    self.written.append((node, key, now()))

        node = next(self._names)
        self.sites.add(node, is_in_office)
        self._stops[node] = Event()
        start_thread(write)
        return node

    def remove(self, node: str) -> None:
        self.sites.remove(node)
        ctl("deploy", "--remove", node, "--purge")
        self._stops[node].set()

    def settle(self) -> None:
        """Waits until all nodes serve again, and checks that each has every acknowledged write."""
        count, members = len(self.written), self.sites.members()
        wait_for("a write at each node",
                 lambda: {node for node, _, _ in self.written[count:]}.issuperset(members))
        wait_for("paxos-ctl status is healthy", lambda: ctl_json("status").returncode == 0)
        keys = {key.encode() for _, key, _ in self.written[:]}
        for node in members:
            with paxos.Client(socket=socket_of(node), timeout=30) as client:
                if lost := keys - {entry.key for entry in client.list("w/")}:
                    raise Failure(f"{node} lacks {len(lost)} acknowledged writes: {min(lost)!r}")

    def make_leader(self, node: str) -> None:
        def transfer() -> bool:
            is_accepted = paxos_json(node, "leader", "transfer", node).get("ok")
            return bool(is_accepted) and paxos_json(node, "status").get("leader") == node

        wait_for(f"{node} leads", transfer)

    def one_node_per_side(self) -> list[str]:
        return [self.sites.office[0], self.sites.outside[0]]

    @contextlib.contextmanager
    def split_office(self) -> Iterator[None]:
        """Cuts the office's nodes off from each other, as if each were behind its own NAT."""
        undo = [drop_matching(node, f"ip saddr {OFFICE}.0/24") for node in self.sites.office]
        yield
        for step in undo:
            step()


def lead_on_each_side(cluster: NatCluster) -> None:
    for node in cluster.one_node_per_side():
        cluster.make_leader(node)
        cluster.settle()


def break_links(fault: Callable[[Sites], None], cluster: NatCluster) -> None:
    """Breaks the router's connections with `fault`, once with the leader on each side."""
    def log_lines(node: str) -> list[str]:
        return (directory(node) / "paxos.log").read_text().splitlines()

    def has_reconnected(node: str, peer: str) -> bool:
        connects = [line for line in log_lines(node)[old_lines[node]:] if "link up" in line]
        return all(any(re.search(rf"peer\W+{peer}\b.*{lane}", line) for line in connects)
                   for lane in LANES)

    def all_have_reconnected() -> bool:
        return all(has_reconnected(inner, outer) and has_reconnected(outer, inner)
                   for inner in cluster.sites.office for outer in cluster.sites.outside)

    for leader in cluster.one_node_per_side():
        cluster.make_leader(leader)
        old_lines = {node: len(log_lines(node)) for node in cluster.sites.members()}
        began = now()
        fault(cluster.sites)
        wait_for("all links are back", all_have_reconnected, LINKS_WITHIN)
        took = now() - began
        cluster.settle()
        times = [began, *(when for _, _, when in cluster.written[:] if when > began)]
        pause = max(end - start for start, end in zip(times, times[1:]))
        log_event(f"  {leader} led: all links were back after {took:.1f} s, "
                  f"and writes paused for {pause:.1f} s")


def snapshots(cluster: NatCluster) -> None:
    """Stops a node until it needs a snapshot, which it must then fetch through the router."""
    for lagging, leader in itertools.permutations(cluster.one_node_per_side()):
        cluster.make_leader(leader)
        ctl("stop", lagging)
        others = [node for node in cluster.sites.members() if node != lagging]
        missed = paxos_json(leader, "status")["chosen_slot"] + 1
        with paxos.Client(socket=socket_of(leader), timeout=30) as client:
            for count in range(FILLER_MEGABYTES_MAX):
                client.put(f"filler/{count % 8}", "x" * 10**6)
                # Stop once no other log has the first entry that the stopped node missed.
                if count % 16 == 0 and all(metric(node, "log_first_slot") > missed
                                           for node in others):
                    break
        # Keep a node in the office from fetching the snapshot from its neighbour.
        is_in_office = lagging in cluster.sites.office
        with cluster.split_office() if is_in_office else contextlib.nullcontext():
            ctl("start", lagging)
            wait_for(f"{lagging} has a snapshot",
                     partial(metric, lagging, "snapshots_installed_total"))
        megabytes = metric(lagging, "snapshot_received_bytes_total") / 1e6
        log_event(f"  {lagging} fetched {megabytes:.0f} MB")
        cluster.settle()


def upgrade(cluster: NatCluster) -> None:
    """Upgrades to a copy of the binary whose version string is patched, and rolls back."""
    def require_version(version: str) -> None:
        members = cluster.sites.members()
        wait_for(f"all nodes run {version}", lambda: all(
            paxos_json(node, "status").get("version") == version for node in members))

    first = paxos_json(cluster.one_node_per_side()[0], "status")["version"]
    second, program = re.sub(r"\d", "9", first), Path("bin/second")
    # Both versions have the same length, so the patch moves nothing in the binary.
    old, new = (f"version={version} cluster-versions".encode() for version in (first, second))
    program.write_bytes(Path("bin/paxos-ctl").read_bytes().replace(old, new))
    program.chmod(0o755)
    ctl("upgrade", "--binary", str(program))
    require_version(second)
    ctl("rollback")
    require_version(first)


def rotate(cluster: NatCluster) -> None:
    for role in ("host", "peer", "operator"):
        ctl("keys", "rotate", "--ca", role)
    for node in cluster.one_node_per_side():
        ctl("keys", "rotate", "--node", node)


def unconnectable_pair(cluster: NatCluster) -> None:
    """Checks what happens if neither of the office's nodes can connect to the other.

    `paxos-ctl check` must report the pair, and the cluster must refuse to remove the outside node,
    which is the only one that reaches both.
    """
    (one, other), outside = cluster.sites.office, cluster.sites.outside[0]
    if failed := failed_links():
        raise Failure(f"check fails although every pair of nodes can connect: {failed}")
    cluster.make_leader(outside)
    with cluster.split_office():
        if not any(f"neither {one} nor {other}" in detail for detail in failed_links()):
            raise Failure(f"check does not name {one} and {other}")
        wait_for("the office has lost its links", lambda: all(
            any(member["state"] == "down" for member in paxos_json(node, "status")["members"])
            for node in (one, other)))
        response = paxos_json(outside, "members", "remove", outside)
        if "has no link with" not in response.get("error", {}).get("message", ""):
            raise Failure(f"the removal of {outside} was not refused for the link: {response}")


def replace(cluster: NatCluster) -> None:
    """Replaces each original member while it is the leader.

    Finally, a node that accepts no incoming connection from any peer joins, and is removed again.
    """
    for old in cluster.sites.members():
        cluster.make_leader(old)
        log_event(f"  {old} is replaced by {cluster.add(old in cluster.sites.office)}")
        cluster.remove(old)
        cluster.settle()
    last = cluster.add(is_in_office=True)
    log_event(f"  {last} joins")
    drop_matching(last, f"iifname eth0 tcp dport {NODE_PORT}")
    ctl("deploy")
    cluster.settle()
    cluster.remove(last)


STAGES: dict[str, Callable[[NatCluster], None]] = {
    "lead": lead_on_each_side, "forget": partial(break_links, Sites.forget_connections),
    "new-address": partial(break_links, Sites.change_public_address), "snapshots": snapshots,
    "upgrade": upgrade, "rotate": rotate, "no-direction": unconnectable_pair, "replace": replace}


def perform(options: Options) -> None:
    cluster = NatCluster()
    for is_in_office in (True, True, False):
        cluster.add(is_in_office)
    log_event("deploy")
    ctl("deploy")
    cluster.settle()
    names = SLICE if options.is_slice else options.faults or list(STAGES)
    for name in names:
        log_event(name)
        STAGES[name](cluster)
        cluster.settle()
    log_event(f"each node has all {len(cluster.written)} acknowledged writes")
