"""A run of --nat: the life of two nodes behind NAT and one outside, with a writer at each."""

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
from cluster import INVENTORY, ctl, directory
from fixtures.cluster import Failure, poll_until
from health_systems import CALL_ERRORS
from nat_sites import NODE_PORT, OFFICE, Sites
from network import drop_matching
from options import Options
from processes import in_thread, note, now
from records import Json

# Keepalives find a dead link in 8 s, and a dial that was under way ends within 5 s more.
LINKS_WITHIN = 20
SETTLED_WITHIN = 60
# Logs are cut after some snapshots, of which there is one for each 64 MiB.
FILLER_MEGABYTES_MAX = 1000
SLICE = ["lead", "new-address"]


def ask(node: str, *words: str) -> str:
    command = ["bin/paxos", "--socket", str(directory(node) / "paxos.sock"), *words]
    return subprocess.run(command, capture_output=True, text=True, timeout=70).stdout


def report(node: str, *words: str) -> Json:
    return dict(json.loads(ask(node, *words, "-o", "json") or "{}"))


def metric(node: str, name: str) -> float:
    found = re.search(rf"^paxos_{name}(?:{{.*}})? (\S+)", ask(node, "metrics"), re.MULTILINE)
    return float(found[1]) if found else 0


def require(what: str, condition: Callable[[], object], seconds: float = SETTLED_WITHIN) -> None:
    if not poll_until(seconds, condition):
        raise Failure(f"not within {seconds} s: {what}")


def look(verb: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["bin/paxos-ctl", verb, str(INVENTORY), "-o", "json"],
                          capture_output=True, text=True, timeout=180)


def failed_links() -> list[str]:
    """The other rows of `check` judge this machine."""
    rows = [it for it in json.loads(look("check").stdout)["rows"] if it["check"] == "link"]
    return [it["detail"] for it in rows if it["verdict"] != "pass"] if rows else ["none was tried"]


class Life:
    def __init__(self) -> None:
        self.sites = Sites()
        self._names = (f"n{number}" for number in itertools.count(1))
        # The node, the key and the time of each acknowledged write.
        self.written: list[tuple[str, str, float]] = []
        self._stops: dict[str, Event] = {}

    def add(self, is_in_office: bool) -> str:
        def write() -> None:
            client = paxos.Client(socket=directory(node) / "paxos.sock", timeout=2)
            for key in (f"w/{node}/{count}" for count in itertools.count()):
                if self._stops[node].wait(0.05):
                    return
                with contextlib.suppress(*CALL_ERRORS):
                    client.put(key, "x")
                    self.written.append((node, key, now()))

        node = next(self._names)
        self.sites.add(node, is_in_office)
        self._stops[node] = Event()
        in_thread(write)
        return node

    def remove(self, node: str) -> None:
        self.sites.remove(node)
        ctl("deploy", "--remove", node, "--purge")
        self._stops[node].set()

    def settle(self) -> None:
        """All nodes serve again, and each has every write that was acknowledged."""
        count, members = len(self.written), self.sites.members()
        require("a write at each node",
                lambda: {node for node, _, _ in self.written[count:]}.issuperset(members))
        require("paxos-ctl status is healthy", lambda: look("status").returncode == 0)
        keys = {key.encode() for _, key, _ in self.written[:]}
        for node in members:
            with paxos.Client(socket=directory(node) / "paxos.sock", timeout=30) as client:
                if lost := keys - {entry.key for entry in client.list("w/")}:
                    raise Failure(f"{node} lacks {len(lost)} acknowledged writes: {min(lost)!r}")

    def lead_at(self, node: str) -> None:
        require(f"{node} leads", lambda: report(node, "leader", "transfer", node).get("ok")
                and report(node, "status").get("leader") == node)

    def sides(self) -> list[str]:
        return [self.sites.office[0], self.sites.outside[0]]

    @contextlib.contextmanager
    def office_apart(self) -> Iterator[None]:
        """As if each of its nodes had a NAT of its own."""
        undo = [drop_matching(node, f"ip saddr {OFFICE}.0/24") for node in self.sites.office]
        yield
        for step in undo:
            step()


def lead(life: Life) -> None:
    for node in life.sides():
        life.lead_at(node)
        life.settle()


def break_links(fault: Callable[[Sites], None], life: Life) -> None:
    """With the leader on each side. Both lanes must come up again, in both directions."""
    def log(node: str) -> list[str]:
        return (directory(node) / "paxos.log").read_text().splitlines()

    def are_back() -> bool:
        ups = {node: [it for it in log(node)[start:] if "link up" in it]
               for node, start in starts.items()}
        return all(any(re.search(rf"peer\W+{peer}\b.*{lane}", line) for line in ups[node])
                   for pair in itertools.product(life.sites.office, life.sites.outside)
                   for node, peer in (pair, pair[::-1]) for lane in ("Consensus", "Bulk"))

    for leader in life.sides():
        life.lead_at(leader)
        starts, began = {node: len(log(node)) for node in life.sites.members()}, now()
        fault(life.sites)
        require("all links are back", are_back, LINKS_WITHIN)
        took = now() - began
        life.settle()
        times = [began, *(when for _, _, when in life.written[:] if when > began)]
        pause = max(end - start for start, end in zip(times, times[1:]))
        note(f"  {leader} led: all links were back after {took:.1f} s, "
             f"and writes paused for {pause:.1f} s")


def snapshots(life: Life) -> None:
    for behind, leader in itertools.permutations(life.sides()):
        life.lead_at(leader)
        ctl("stop", behind)
        others = [node for node in life.sites.members() if node != behind]
        missed = report(leader, "status")["chosen_slot"] + 1
        with paxos.Client(socket=directory(leader) / "paxos.sock", timeout=30) as client:
            for count in range(FILLER_MEGABYTES_MAX):
                client.put(f"filler/{count % 8}", "x" * 10**6)
                if count % 16 == 0 and all(metric(it, "log_first_slot") > missed for it in others):
                    break
        # So that the snapshot must pass the router.
        with life.office_apart() if behind in life.sites.office else contextlib.nullcontext():
            ctl("start", behind)
            require(f"{behind} has a snapshot",
                    partial(metric, behind, "snapshots_installed_total"))
        note(f"  {behind} fetched {metric(behind, 'snapshot_received_bytes_total') / 1e6:.0f} MB")
        life.settle()


def upgrade(life: Life) -> None:
    """To the same program with another version in it, and back."""
    def require_version(version: str) -> None:
        require(f"all run {version}", lambda: all(
            report(node, "status").get("version") == version for node in life.sites.members()))

    first = report(life.sides()[0], "status")["version"]
    second, program = re.sub(r"\d", "9", first), Path("bin/second")
    old, new = (f"version={it} cluster-versions".encode() for it in (first, second))
    program.write_bytes(Path("bin/paxos-ctl").read_bytes().replace(old, new))
    program.chmod(0o755)
    ctl("upgrade", "--binary", str(program))
    require_version(second)
    ctl("rollback")
    require_version(first)


def rotate(life: Life) -> None:
    for role in ("host", "peer", "operator"):
        ctl("keys", "rotate", "--authority", role)
    for node in life.sides():
        ctl("keys", "rotate", "--node", node)


def no_direction(life: Life) -> None:
    """`check` names a pair without a link, and the node that reaches both must stay."""
    (one, other), outside = life.sites.office, life.sites.outside[0]
    if failed := failed_links():
        raise Failure(f"check fails although each pair has a direction: {failed}")
    life.lead_at(outside)
    with life.office_apart():
        if not any(f"neither {one} nor {other}" in detail for detail in failed_links()):
            raise Failure(f"check does not name {one} and {other}")
        require("the office has lost its links", lambda: all(
            any(member["state"] == "down" for member in report(node, "status")["members"])
            for node in (one, other)))
        answer = report(outside, "members", "remove", outside)
        if "has no link with" not in answer.get("error", {}).get("message", ""):
            raise Failure(f"the removal of {outside} was not refused for the link: {answer}")


def replace(life: Life) -> None:
    """Each member while it leads. Then a node joins that knows only those, and none can dial."""
    for old in life.sites.members():
        life.lead_at(old)
        note(f"  {old} by {life.add(old in life.sites.office)}")
        life.remove(old)
        life.settle()
    last = life.add(is_in_office=True)
    note(f"  {last} joins")
    drop_matching(last, f"iifname eth0 tcp dport {NODE_PORT}")
    ctl("deploy")
    life.settle()
    life.remove(last)


STAGES: dict[str, Callable[[Life], None]] = {
    "lead": lead, "forget": partial(break_links, Sites.forget_connections),
    "new-address": partial(break_links, Sites.change_public_address), "snapshots": snapshots,
    "upgrade": upgrade, "rotate": rotate, "no-direction": no_direction, "replace": replace}


def perform(options: Options) -> None:
    life = Life()
    for is_in_office in (True, True, False):
        life.add(is_in_office)
    note("form")
    ctl("deploy")
    life.settle()
    for name in SLICE if options.is_slice else options.faults or STAGES:
        note(name)
        STAGES[name](life)
        life.settle()
    note(f"each node has all {len(life.written)} acknowledged writes")
