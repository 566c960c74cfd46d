"""Reads the plan of a `scripts/nemesis --generated` run: a cluster, its faults and its load.

The simulator generates the plan from a seed, as JSON; see tests/sim/scenarios/health/generated.
Times are in milliseconds since the start of the load.
"""

from __future__ import annotations

import bisect
from dataclasses import dataclass
from typing import Any

from router import Link

# The host of the real clients and their sidecar. Its number in a plan is 0.
CLIENT_HOST = "c1"


def host(number: int) -> str:
    return f"n{number}" if number else CLIENT_HOST


@dataclass(frozen=True)
class NodeConditions:
    """The faults of a node at one moment. `sync_millis` is the duration of each disk sync."""

    sync_millis: int = 0
    syncs_hang_until: int | None = None  # if set, no sync completes before this time
    is_log_deleted: bool = False
    is_paused: bool = False
    is_killed: bool = False
    is_restarting: bool = False  # stopped with SIGTERM, to be started again

    @property
    def is_running(self) -> bool:
        return not (self.is_paused or self.is_killed or self.is_restarting)


@dataclass(frozen=True)
class LinkConditions:
    """The quality of one direction of a link at one moment."""

    delay_micros: int
    # Links with the same bottleneck share their bandwidth.
    bottleneck: str
    bytes_per_second: int
    queue_micros: int  # how long a packet may wait for the bottleneck before it is dropped
    loss_per_mille: int
    # Packets with a larger payload are lost. It is 0 if the link is cut.
    packet_bytes_max: int


@dataclass(frozen=True)
class Conditions:
    nodes: dict[str, NodeConditions]
    # Links that are as good as a local network are left out.
    links: dict[Link, LinkConditions]


def read_conditions(entry: dict[str, Any]) -> Conditions:
    nodes = {host(number): NodeConditions(**fields)
             for number, fields in enumerate(entry["nodes"], 1)}
    links = {}
    for fields in map(dict, entry["links"]):
        link = host(fields.pop("sender")), host(fields.pop("receiver"))
        links[link] = LinkConditions(**fields)
    return Conditions(nodes, links)


class Schedule:
    """The conditions of the nodes and links over time."""

    def __init__(self, entries: list[dict[str, Any]]) -> None:
        self._starts = [entry["at"] for entry in entries]
        self.conditions = [read_conditions(entry) for entry in entries]

    def at(self, time: float) -> Conditions:
        """Returns the conditions at a time. Before time 0, the first (faultless) ones apply."""
        return self.conditions[max(bisect.bisect(self._starts, time) - 1, 0)]


class Plan:
    def __init__(self, fields: dict[str, Any]) -> None:
        self.seed: int = fields["seed"]
        self.roles: dict[str, dict[str, bool]] = {
            host(number): roles for number, roles in enumerate(fields["roles"], 1)}
        self.nodes = list(self.roles)
        # The plan's faults assume that this node leads when the load starts.
        self.leader = self.nodes[0]
        # The quorum sizes for elections and for commits.
        self.phase1: int = fields["phase1"]
        self.phase2: int = fields["phase2"]
        self.writers = [host(number) for number in fields["writers"]]  # each writer's node
        self.value_bytes: int = fields["value_bytes"]  # the size of each writer's values
        self.first_node = host(fields["first_node"])  # the node that clients try first
        self.sidecar_restart: int | None = fields["sidecar_restart"]  # its time, if any
        self.idle_watches: int = fields["idle_watches"]  # how many watches on an unchanging key
        self.intervals: dict[str, int] = fields["intervals"]  # between requests, for each kind
        self.end: int = fields["end"]  # when the faults and the load end
        self.healthy_within: int = fields["healthy_within"]  # the time allowed for recovery
        self.schedule = Schedule(fields["schedule"])

    def with_role(self, role: str) -> list[str]:
        return [node for node, roles in self.roles.items() if roles[role]]

    def intact_nodes(self) -> list[str]:
        """Returns the nodes whose logs the plan does not delete."""
        last = self.schedule.at(self.end).nodes
        return [node for node in self.nodes if not last[node].is_log_deleted]
