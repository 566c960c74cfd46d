"""After the faults: reads the history from each node, applies all checks and makes the figures."""

from __future__ import annotations

from collections import Counter
from itertools import chain
from typing import Iterator, Sequence

import checks
import lease_checks
from cluster import paxos
from fixtures.cluster import Failure, poll_until
from processes import STARTED, note
from records import Event, LedgerLine, Observations, Span


def first_arrivals(seen: Observations) -> dict[Event, float]:
    first: dict[Event, float] = {}
    for event, time in chain.from_iterable(seen.events.values()):
        first[event] = min(time, first.get(event, time))
    return first


def deletions(seen: Observations) -> dict[str, float]:
    return {event.key: time for event, time in first_arrivals(seen).items()
            if event.kind == "delete"}


def final_revision(seen: Observations) -> int:
    """Waits for the renewed leases to end, writes a last key, and lets the watchers catch up."""
    keys = {lease.key for lease in chain.from_iterable(seen.renewed.values())}
    poll_until(30, lambda: keys <= deletions(seen).keys())
    revision: int = paxos("put", "w/end", "x", "--timeout", "30s")[0].get("revision", 0)
    if not revision:
        raise Failure("the cluster does not serve after the faults")
    poll_until(40, lambda: all(arrivals and arrivals[-1].event.revision >= revision
                               for arrivals in seen.events.values()))
    return revision


def history_of_node(node: str, history: Sequence[Event]) -> Iterator[str]:
    """Compares what a node still has of the history: in a long run the start is compacted."""
    for part in (history, history[len(history) * 3 // 4:], history[-100:]):
        wanted = [event for event in history if event.revision >= part[0].revision]
        lines = paxos("--to", node, "watch", "--prefix", "w/", "--limit", str(len(wanted)),
                      "--from-revision", str(wanted[0].revision))
        error = lines[-1].get("error")
        if error is None:
            yield from checks.same_events(f"history of {node}", [*map(Event.of, lines)], wanted)
            return
        if error.get("code") != "compacted":
            break
    yield f"the history of {node} cannot be read: {error}"


class Verdict:
    def __init__(self, seen: Observations, ledger: Sequence[LedgerLine], revision: int,
                 excuses_stalls: bool) -> None:
        """With `excuses_stalls`, a lease may end late by the time in which writes were slow."""
        self.seen, self.ledger, self.deletions = seen, ledger, deletions(seen)
        self.events = {watcher: [it.event for it in arrivals if it.event.revision <= revision]
                       for watcher, arrivals in seen.events.items()}
        self.history = max(self.events.values(), key=len)
        if not self.history:
            raise Failure("no watcher saw an event")
        self.renewed = list(chain.from_iterable(seen.renewed.values()))
        self.uptime = lease_checks.Uptime(seen.heartbeats)
        self.excused = seen.faults + (self.uptime.outages() if excuses_stalls else [])
        self.outage_costs = lease_checks.outage_costs(seen.unrenewed, seen.blackouts)

    def wrong(self, members: Sequence[str]) -> Iterator[str]:
        seen, history = self.seen, self.history
        for watcher, events in self.events.items():
            yield from checks.same_events(f"watcher {watcher}", events, history)
        for node in members:
            yield from history_of_node(node, history)
        yield from checks.order(history)
        yield from checks.totals(history)
        yield from checks.transfers(chain.from_iterable(seen.transfers.values()), history)
        yield from checks.fencing(history)
        yield from checks.exclusion(self.ledger)
        for renewed in self.renewed:
            yield from lease_checks.ends_in_time(renewed, self.deletions, self.excused)
        for lease in seen.unrenewed:
            yield from lease_checks.never_grows(lease)
            yield from lease_checks.runs_out(lease, self.uptime)
            yield from lease_checks.not_early(lease)
        yield from lease_checks.outages_take_little(self.outage_costs)
        yield from self._never_checked()

    def _never_checked(self) -> Iterator[str]:
        """A check that had nothing to judge has not passed."""
        for key, what in (("w/last", "transfer"), ("w/fence", "fenced write")):
            if not self._writes_to(key):
                yield f"no progress: no {what} was applied"
        if not any(lease.has_ended() for lease in self.seen.unrenewed):
            yield "no progress: no unrenewed lease was read until it ended"

    def _writes_to(self, key: str) -> int:
        return sum(event.key == key for event in self.history)

    def _longest_lag(self) -> float:
        first = first_arrivals(self.seen)
        lags = {watcher: max(((time - first[event], first[event] - STARTED)
                              for event, time in list(arrivals) if event in first), default=(0, 0))
                for watcher, arrivals in self.seen.events.items()}
        note("longest lag behind the first watcher: " + ", ".join(
            f"{watcher} {lag:.1f} s at {time:.0f}" for watcher, (lag, time) in lags.items()))
        return max(lags.values())[0]

    def figures(self) -> dict[str, object]:
        def seconds(value: float | None) -> str:
            return "none" if value is None else f"{value:.2f}s"

        seen = self.seen
        ended = [(it, self.deletions[it.key]) for it in self.renewed if it.key in self.deletions]
        margins = [time - lease.safe_until for lease, time in ended]
        late = [lease_checks.lateness(lease, time, self.excused) for lease, time in ended]
        surpluses = [lease_checks.surplus(lease, self.uptime) for lease in seen.unrenewed]
        transfers = [it for of_client in seen.transfers.values() for it in of_client]
        exits = sorted(Counter(seen.lock_exits).items())
        return {
            "holders": len(set(self.ledger)),
            "lock_exits": ",".join(f"{status}:{count}" for status, count in exits),
            "transfers": self._writes_to("w/last"),
            "late_transfers": f"{sum(it.is_late for it in transfers)}/{len(transfers)}",
            "events": len(self.history),
            "watchers": len(self.events),
            "watch_lag_max": seconds(self._longest_lag()),
            "leases": len(self.renewed),
            "lease_margin_min": seconds(min(margins, default=None)),
            "lease_late_max": seconds(max(late, default=None)),
            "unrenewed": len(seen.unrenewed),
            "readings": sum(len(lease.readings) for lease in seen.unrenewed),
            "served": seconds(self.uptime.within(Span(0, float("inf")))),
            "lease_surplus_max": seconds(max(surpluses, default=None)),
            "outage_cost_max": seconds(max(self.outage_costs, default=None)),
        }
