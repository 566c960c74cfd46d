"""Computes from a plan which quorums work, where service is due, and the true margin.

The plan does not show whether a lossy link or a slow disk is good enough. The oracle therefore
counts such a part as failed when it requires service, and as working when it requires an alarm.
"""

from __future__ import annotations

import itertools
import math
from enum import IntEnum
from typing import Collection

from health_plan import LINK_KINDS, Fault, Kind, Plan

HARMLESS_SYNC_SECONDS = 0.25
HARMLESS_DELAY_SECONDS = 0.05
# A bandwidth limit is harmless if it is this many times what the leader has to send.
HARMLESS_HEADROOM = 4
# An allowance for heartbeats and small requests, for each peer.
BACKGROUND_BYTES_PER_SECOND = 20_000
# A load that needs more than this in flight may be held up by the windows of TCP and SSH.
WINDOW_BYTES = 200_000


class State(IntEnum):
    BROKEN = 0
    UNCERTAIN = 1
    WORKING = 2


class Oracle:
    """Considers the faults that have begun by `time`."""

    def __init__(self, plan: Plan, time: float = math.inf) -> None:
        self.plan, self.layout = plan, plan.layout
        self.faults = {fault: self._effect(fault) for fault in plan.faults if fault.start <= time}

    def _effect(self, fault: Fault) -> State:
        if fault.kind is Kind.SLOW_SYNCS:
            is_harmless = fault.severity <= HARMLESS_SYNC_SECONDS
        elif fault.kind is Kind.DELAY:
            is_harmless = fault.severity <= HARMLESS_DELAY_SECONDS
        elif fault.kind is Kind.BANDWIDTH:
            per_peer = self.plan.bytes_per_second + BACKGROUND_BYTES_PER_SECOND
            is_harmless = fault.severity >= HARMLESS_HEADROOM * per_peer * len(self.layout.nodes)
        elif fault.kind is Kind.LOSS or fault.cycle:
            is_harmless = False
        else:
            return State.BROKEN
        return State.WORKING if is_harmless else State.UNCERTAIN

    def node(self, node: str) -> State:
        return min((state for fault, state in self.faults.items() if fault.affects_node(node)),
                   default=State.WORKING)

    def link(self, one: str, other: str) -> State:
        """TCP needs both directions."""
        return min((state for fault, state in self.faults.items() if one != other
                    and (fault.affects_link(one, other) or fault.affects_link(other, one))),
                   default=State.WORKING)

    def voters(self, leader: str, at_least: State) -> set[str]:
        return {node for node in self.layout.nodes
                if min(self.node(leader), self.link(leader, node), self.node(node)) >= at_least}

    def electable(self, at_least: State, without: Collection[str] = ()) -> set[str]:
        """The proposers that reach both quorums."""
        needed = max(self.layout.phase1, self.layout.phase2)
        return {node for node in self.layout.stores if node not in without
                and len(self.voters(node, at_least).difference(without)) >= needed}

    def margin(self) -> int:
        """How many arbitrary nodes can fail with a leader still electable; -1 if none is now."""
        nodes = self.layout.nodes
        return next(count - 1 for count in range(len(nodes) + 1)
                    for lost in itertools.combinations(nodes, count)
                    if not self.electable(State.UNCERTAIN, lost))

    def good_leaders(self, have_led: set[str]) -> set[str]:
        """The proposers with working quorums that can be expected to keep or take leadership."""
        first, phase2 = self.layout.leader, self.layout.phase2
        good = self.electable(State.WORKING)
        if len(self.voters(first, State.WORKING)) >= phase2:
            good.add(first)
        # A leader that may still reach a quorum hands over only to a quorum that excludes it.
        impaired = {node for node in have_led - good
                    if len(self.voters(node, State.UNCERTAIN)) >= phase2}
        return good & have_led or {node for node in good
                                   if len(self.voters(node, State.WORKING) - impaired) >= phase2}

    def _has_route(self, node: str, leader: str) -> bool:
        """A node only has to leave a route that delivers nothing, whether direct or relayed."""
        if self.link(node, leader) is not State.BROKEN:
            return self.link(node, leader) is State.WORKING
        relays = {min(self.link(node, relay), self.node(relay), self.link(relay, leader))
                  for relay in self.layout.nodes}
        return State.WORKING in relays and State.UNCERTAIN not in relays

    def is_flooded(self) -> bool:
        """Whether the load alone may be too much for the working links."""
        harmless = tuple(fault for fault, state in self.faults.items() if state is State.WORKING)
        return self.plan.bytes_per_second * self.plan.round_trip(harmless) > WINDOW_BYTES

    def must_serve(self, have_led: set[str]) -> list[str]:
        leaders = self.good_leaders(have_led)
        if not leaders or self.is_flooded():
            return []
        return [node for node in self.layout.stores if self.node(node) is State.WORKING
                and all(self._has_route(node, leader) for leader in leaders)]

    def may_stay_ready(self, node: str, have_led: set[str]) -> bool:
        """Whether reads may be waiting for bytes that still move, with no better leader to have."""
        # A node with a deleted log may still vote, and one with a hung disk may still lead.
        voters = [it for it in self.layout.nodes if not any(
            fault.affects_node(it) and state is State.BROKEN and fault.kind is not Kind.DELETED_LOG
            for fault, state in self.faults.items())]
        may_progress = any(
            sum(self.link(leader, voter) > State.BROKEN for voter in voters) >= self.layout.phase2
            and any(min(self.link(node, relay), self.link(relay, leader)) > State.BROKEN
                    for relay in self.layout.nodes)
            for leader in have_led)
        has_slow_links = any(fault.kind in LINK_KINDS and state is State.UNCERTAIN
                             for fault, state in self.faults.items())
        return may_progress and (self.is_flooded()
                                 or has_slow_links and not self.good_leaders(have_led))

    def fastest_write(self) -> float:
        """A lower bound for the duration of any write, under any leader."""
        def vote(leader: str, voter: str) -> float:
            seconds = 2 * self.layout.delay(leader, voter)
            for fault in (it for it in self.faults if not it.cycle):
                if fault.kind is Kind.DELAY and leader != voter:
                    ways = fault.affects_link(leader, voter) + fault.affects_link(voter, leader)
                    seconds += ways * fault.severity
                elif fault.kind is Kind.SLOW_SYNCS and fault.affects_node(voter):
                    seconds += fault.severity
            return seconds

        layout = self.layout
        return min(sorted(vote(leader, voter) for voter in layout.nodes)[layout.phase2 - 1]
                   for leader in layout.stores)


def margin_falls_at(plan: Plan) -> float | None:
    full = Oracle(plan, 0).margin()
    return min((fault.start for fault in plan.faults if Oracle(plan, fault.start).margin() < full),
               default=None)
