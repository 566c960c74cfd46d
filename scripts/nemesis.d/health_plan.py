"""Draws the plan of a generated run from a seed: the cluster, the faults and the load.

Times are in seconds since the start of the load.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass
from enum import Enum
from typing import Tuple

NEWEST_CLUSTER_VERSION = 7
ROUND_TRIP_MAX = 0.4
LOAD_BYTES_MAX = 50_000_000
WRITE_INTERVAL_MIN = 0.25
FIRST_FAULT_AT = 2.0
SECOND_FAULT_WITHIN = 4.0
# How long a run continues after its last fault has begun: at least the first figure, and at least
# the second figure beyond the time in which service must resume.
OBSERVED_SECONDS, OBSERVED_AFTER_RESUMPTION = 22, 4


class Kind(Enum):
    """Each value describes the fault, with a placeholder for its severity."""

    BANDWIDTH = "bandwidth of {:,.0f} bytes/s"
    LOSS = "random loss of {:.1%}"
    LOSS_BY_SIZE = "loss of packets over {:.0f} bytes"
    DELAY = "delay of {:.3f} s"
    CUT = "cut"
    SLOW_SYNCS = "syncs of {:.2f} s"
    HUNG_SYNCS = "hanging syncs"
    PAUSE = "pause"
    DELETED_LOG = "deleted log"


LINK_KINDS = (Kind.BANDWIDTH, Kind.LOSS, Kind.LOSS_BY_SIZE, Kind.DELAY, Kind.CUT)
SYNC_KINDS = (Kind.SLOW_SYNCS, Kind.HUNG_SYNCS)
SEVERITIES = {Kind.BANDWIDTH: (20e3, 2e6), Kind.LOSS: (0.01, 0.5), Kind.LOSS_BY_SIZE: (400, 1400),
              Kind.DELAY: (0.02, 2.0), Kind.SLOW_SYNCS: (0.1, 5.0)}

# A sender and a receiver.
Link = Tuple[str, str]


@dataclass(frozen=True)
class Fault:
    kind: Kind
    # "node", "pair" or "all".
    target: str
    nodes: tuple[str, ...]
    # "out", "in" or "both", as seen from whichever end of a link comes first in `nodes`.
    direction: str = "both"
    severity: float = 0
    start: float = FIRST_FAULT_AT
    # The seconds for which an intermittent fault is on, and then off.
    cycle: tuple[float, float] | None = None

    def is_on(self, time: float) -> bool:
        if time < self.start:
            return False
        return not self.cycle or (time - self.start) % sum(self.cycle) < self.cycle[0]

    def affects_node(self, node: str) -> bool:
        return self.kind not in LINK_KINDS and node in self.nodes

    def affects_link(self, sender: str, receiver: str) -> bool:
        ends = [node for node in self.nodes if node in (sender, receiver)]
        if self.kind not in LINK_KINDS or len(ends) < (1 if self.target == "node" else 2):
            return False
        return self.direction in ("both", "out" if ends[0] == sender else "in")

    def describe(self) -> str:
        where = "at all nodes" if self.target == "all" else f"at {' and '.join(self.nodes)}"
        if self.kind in LINK_KINDS:
            near, far = {"node": (self.nodes[0], "the others"), "pair": self.nodes[:2],
                         "all": ("each node", "those with higher numbers")}[self.target]
            both = "on all links" if self.target == "all" else f"between {near} and {far}"
            where = {"out": f"from {near} to {far}", "in": f"to {near} from {far}",
                     "both": both}[self.direction]
        cycle = "{:.1f} s on and {:.1f} s off".format(*self.cycle) if self.cycle else "constant"
        return f"{self.kind.value.format(self.severity)} {where}, {cycle}, from {self.start:.1f} s"


@dataclass(frozen=True)
class Layout:
    # The site of each acceptor. The witnesses come last, and all other nodes have all roles.
    sites: tuple[int, ...]
    witnesses: int
    phase1: int
    phase2: int
    # Between two different sites.
    round_trip: float = 0
    version: int = NEWEST_CLUSTER_VERSION
    leader: str = "n1"

    @property
    def nodes(self) -> list[str]:
        return [f"n{number + 1}" for number in range(len(self.sites))]

    @property
    def stores(self) -> list[str]:
        return self.nodes[:len(self.sites) - self.witnesses]

    def delay(self, sender: str, receiver: str) -> float:
        site = dict(zip(self.nodes, self.sites))
        return 0 if site[sender] == site[receiver] else self.round_trip / 2

    def describe(self) -> str:
        sites = " | ".join(" ".join(node for node, at in zip(self.nodes, self.sites) if at == site)
                           for site in dict.fromkeys(self.sites))
        distance = f" with {self.round_trip * 1000:.0f} ms between sites" if self.round_trip else ""
        witnesses = " ".join(self.nodes[len(self.stores):]) or "none"
        return (f"acceptors {sites}{distance}, witnesses {witnesses}, leader {self.leader}, "
                f"quorums {self.phase1}/{self.phase2}, cluster version {self.version}")


@dataclass(frozen=True)
class Plan:
    layout: Layout
    faults: tuple[Fault, ...]
    # The node of each writer.
    writers: tuple[str, ...]
    value_bytes: int

    @property
    def resumes_within(self) -> float:
        """5 s and five election timeouts, each of ten round trips within the default bounds."""
        return 5 + 5 * min(max(10 * self.round_trip(self.faults), 0.25), 5)

    @property
    def end(self) -> float:
        """When the faults and the load end."""
        if not self.faults:
            return OBSERVED_SECONDS
        observed = max(OBSERVED_SECONDS, self.resumes_within + OBSERVED_AFTER_RESUMPTION)
        return max(fault.start for fault in self.faults) + observed

    @property
    def write_interval(self) -> float:
        """The shortest time from the start of one write to the start of the writer's next."""
        rounds = LOAD_BYTES_MAX / (len(self.writers) * self.value_bytes)
        return max(WRITE_INTERVAL_MIN, self.end / rounds)

    @property
    def bytes_per_second(self) -> float:
        return len(self.writers) * self.value_bytes / self.write_interval

    def round_trip(self, faults: tuple[Fault, ...]) -> float:
        """An upper bound for the round trips under these faults, without queueing."""
        return self.layout.round_trip + sum(fault.severity * (2 if fault.direction == "both" else 1)
                                            for fault in faults if fault.kind is Kind.DELAY)

    def describe(self) -> str:
        faults = "; ".join(fault.describe() for fault in self.faults) or "no fault"
        writers = ", ".join(f"{self.writers.count(node)} at {node}"
                            for node in sorted(set(self.writers)))
        return (f"{self.layout.describe()}; {faults}; writers ({writers}) put "
                f"{self.value_bytes:,} bytes every {self.write_interval:.2f} s "
                f"until {self.end:.0f} s")


def log_uniform(chance: random.Random, low: float, high: float) -> float:
    return math.exp(chance.uniform(math.log(low), math.log(high)))


def draw_layout(chance: random.Random) -> Layout:
    """Common layouts are drawn more often: three or five acceptors, majorities, and one site."""
    size = chance.choices([1, 2, 3, 4, 5], weights=[1, 1, 6, 2, 4])[0]
    witnesses = chance.choice([0, chance.randint(0, size // 2)])
    phase1 = phase2 = size // 2 + 1
    if chance.random() < 1 / 3:
        phase2 = chance.randint(1, size)
        phase1 = chance.choice([size - phase2 + 1, chance.randint(size - phase2 + 1, size)])
    site_count = chance.choice([1, size])
    sites = tuple(chance.randrange(site_count) for _ in range(size))
    round_trip = log_uniform(chance, 0.01, ROUND_TRIP_MAX) if len(set(sites)) > 1 else 0
    version = chance.choice([NEWEST_CLUSTER_VERSION, chance.randint(1, NEWEST_CLUSTER_VERSION)])
    leader = f"n{chance.randint(1, size - witnesses)}"
    return Layout(sites, witnesses, phase1, phase2, round_trip, version, leader)


def draw_fault(chance: random.Random, layout: Layout, start: float) -> Fault:
    has_peers = len(layout.nodes) > 1
    kind = chance.choice([kind for kind in Kind if has_peers or kind not in LINK_KINDS])
    target = chance.choice(["node", "node", "pair", "all"]) if has_peers else "node"
    # The leader is the first target as often as all followers together.
    followers = [node for node in layout.nodes if node != layout.leader]
    chance.shuffle(followers)
    order = chance.choice([[layout.leader, *followers], [*followers, layout.leader]])
    nodes = {"node": order[:1], "pair": order[:2], "all": layout.nodes}[target]
    direction = chance.choice(["out", "in", "both"]) if kind in LINK_KINDS else "both"
    severity = log_uniform(chance, *SEVERITIES[kind]) if kind in SEVERITIES else 0
    cycle = None
    # If all nodes were paused for the whole run, none could serve or report.
    stops_all = kind is Kind.PAUSE and len(nodes) == len(layout.nodes)
    if kind is not Kind.DELETED_LOG and chance.random() < 1 / 3 or stops_all:
        cycle = log_uniform(chance, 0.2, 8), log_uniform(chance, 0.2, 8)
    return Fault(kind, target, tuple(nodes), direction, severity, start, cycle)


def deleted_logs(faults: tuple[Fault, ...]) -> set[str]:
    return {node for fault in faults if fault.kind is Kind.DELETED_LOG for node in fault.nodes}


def draw(seed: int) -> Plan:
    chance = random.Random(seed)
    layout = draw_layout(chance)
    spare_votes = len(layout.nodes) - max(layout.phase1, layout.phase2)
    count = chance.choices([0, 1, 2], weights=[1, 5, 4])[0]
    faults: tuple[Fault, ...] = ()
    while len(faults) < count:
        start = FIRST_FAULT_AT + len(faults) * chance.uniform(0, SECOND_FAULT_WITHIN)
        more = (*faults, draw_fault(chance, layout, start))
        if len(deleted_logs(more)) <= spare_votes:
            faults = more
    writers = tuple(chance.choices(layout.stores, k=chance.randint(1, 16)))
    value_bytes_max = 3 << 19 if layout.version >= 4 else 1 << 20
    return Plan(layout, faults, writers, round(log_uniform(chance, 100, value_bytes_max)))
