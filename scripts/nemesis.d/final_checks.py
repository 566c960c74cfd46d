"""Applies all checks at the end of a default scripts/nemesis run, and computes the run's figures.

The clients have recorded their observations; see records.py. The *history* is the longest list of
events that any watcher received. All other watchers and all nodes must agree with it.

All workloads write under w/: each bank transfer writes w/last, and each lock holder writes its
fencing token to w/fence and to a file, the *ledger*.
"""

from __future__ import annotations

from collections import Counter
from itertools import chain
from typing import Iterator, Sequence

import checks
import lease_checks
from cluster import run_paxos
from fixtures.cluster import Failure, poll_until
from processes import STARTED, log_event
from records import Event, LedgerLine, Observations, Span


def first_arrivals(observed: Observations) -> dict[Event, float]:
    """Returns the time at which any watcher first received each event."""
    first: dict[Event, float] = {}
    for event, time in chain.from_iterable(observed.events.values()):
        first[event] = min(time, first.get(event, time))
    return first


def deletions(observed: Observations) -> dict[str, float]:
    """Returns the time at which each deleted key was first seen to be deleted."""
    return {event.key: time for event, time in first_arrivals(observed).items()
            if event.kind == "delete"}


def final_revision(observed: Observations) -> int:
    """Writes a last key once the leases have expired, and returns its revision.

    This also waits for the watchers to see the key. If a wait times out, the checks report why.
    """
    keys = {lease.key for lease in chain.from_iterable(observed.renewed.values())}
    poll_until(30, lambda: keys <= deletions(observed).keys())
    revision: int = run_paxos("put", "w/end", "x", "--timeout", "30s")[0].get("revision", 0)
    if not revision:
        raise Failure("the cluster does not serve after the faults")
    poll_until(40, lambda: all(arrivals and arrivals[-1].event.revision >= revision
                               for arrivals in observed.events.values()))
    return revision


def check_node_history(node: str, history: Sequence[Event]) -> Iterator[str]:
    """Compares a node's own history with `history`, or with its end if the start is compacted."""
    last_quarter = history[len(history) * 3 // 4:]
    for suffix in (history, last_quarter, history[-100:]):
        expected = [event for event in history if event.revision >= suffix[0].revision]
        lines = run_paxos("--to", node, "watch", "--prefix", "w/", "--limit", str(len(expected)),
                          "--from-revision", str(expected[0].revision))
        error = lines[-1].get("error")
        if error is None:
            events = [Event.from_json(line) for line in lines]
            yield from checks.same_events(f"history of {node}", events, expected)
            return
        if error.get("code") != "compacted":
            break
    yield f"the history of {node} cannot be read: {error}"


class FinalChecker:
    def __init__(self, observed: Observations, ledger: Sequence[LedgerLine], revision: int,
                 excuses_stalls: bool) -> None:
        """Considers the events up to `revision`.

        A lease may expire late by the duration of the injected faults. With `excuses_stalls`, any
        other period without a successful write counts as a fault too, to allow for a busy machine.
        """
        self.observed, self.ledger, self.deletions = observed, ledger, deletions(observed)
        self.events = {watcher: [event for event, _time in arrivals if event.revision <= revision]
                       for watcher, arrivals in observed.events.items()}
        self.history = max(self.events.values(), key=len)
        if not self.history:
            raise Failure("no watcher saw an event")
        self.renewed = list(chain.from_iterable(observed.renewed.values()))
        self.uptime = lease_checks.Uptime(observed.heartbeats)
        self.excused = observed.faults + (self.uptime.outages() if excuses_stalls else [])
        self.outage_costs = lease_checks.outage_costs(observed.unrenewed, observed.blackouts)

    def violations(self, members: Sequence[str]) -> Iterator[str]:
        observed, history = self.observed, self.history
        for watcher, events in self.events.items():
            yield from checks.same_events(f"watcher {watcher}", events, history)
        for node in members:
            yield from check_node_history(node, history)
        yield from checks.order(history)
        yield from checks.totals(history)
        yield from checks.transfers(chain.from_iterable(observed.transfers.values()), history)
        yield from checks.fencing(history)
        yield from checks.exclusion(self.ledger)
        yield from checks.one_holder(observed.holds)
        yield from checks.refusals_leave_nothing(observed.refusals)
        for renewed in self.renewed:
            yield from lease_checks.ends_in_time(renewed, self.deletions, self.excused)
        for lease in observed.unrenewed:
            yield from lease_checks.never_grows(lease)
            yield from lease_checks.runs_out(lease, self.uptime)
            yield from lease_checks.not_early(lease)
        yield from lease_checks.outages_take_little(self.outage_costs)
        yield from self._idle_workloads()

    def _idle_workloads(self) -> Iterator[str]:
        """Reports each workload that did nothing, because its checks would pass trivially."""
        for key, what in (("w/last", "transfer"), ("w/fence", "fenced write")):
            if not self._writes_to(key):
                yield f"no progress: no {what} was applied"
        for count, what in ((len(self.observed.holds), "held a lock"),
                            (len(self.observed.refusals), "was refused a lock"),
                            (self.observed.abandoned, "gave up on a request")):
            if not count:
                yield f"no progress: no impatient client {what}"
        if not any(lease.has_expired() for lease in self.observed.unrenewed):
            yield "no progress: no unrenewed lease was read until it expired"

    def _writes_to(self, key: str) -> int:
        return sum(event.key == key for event in self.history)

    def _longest_lag(self) -> float:
        """Logs how far each watcher fell behind the fastest one, and returns the maximum."""
        first = first_arrivals(self.observed)
        lags = {}  # for each watcher, its longest lag and the second of the run when it began
        for watcher, arrivals in self.observed.events.items():
            lags[watcher] = max(((time - first[event], first[event] - STARTED)
                                 for event, time in list(arrivals) if event in first),
                                default=(0, 0))
        log_event("longest lag behind the first watcher: " + ", ".join(
            f"{watcher} {lag:.1f} s at {time:.0f}" for watcher, (lag, time) in lags.items()))
        return max(lags.values())[0]

    def figures(self) -> dict[str, object]:
        def seconds(value: float | None) -> str:
            return "none" if value is None else f"{value:.2f}s"

        observed = self.observed
        expiries = [(lease, self.deletions[lease.key]) for lease in self.renewed
                    if lease.key in self.deletions]
        # For each lease: how long after its earliest allowed time it expired, and how late.
        margins = [time - lease.safe_until for lease, time in expiries]
        late = [lease_checks.lateness(lease, time, self.excused) for lease, time in expiries]
        # For each unrenewed lease: how much more time than its TTL it got.
        surpluses = [lease_checks.surplus(lease, self.uptime) for lease in observed.unrenewed]
        transfers = list(chain.from_iterable(observed.transfers.values()))
        exits = sorted(Counter(observed.lock_exits).items())
        return {
            "holders": len(set(self.ledger)),
            "lock_exits": ",".join(f"{status}:{count}" for status, count in exits),
            "impatient_holds": len(observed.holds),
            "refusals": len(observed.refusals),
            "abandoned": observed.abandoned,
            "transfers": self._writes_to("w/last"),
            "late_transfers": f"{sum(transfer.is_late for transfer in transfers)}/{len(transfers)}",
            "events": len(self.history),
            "watchers": len(self.events),
            "watch_lag_max": seconds(self._longest_lag()),
            "leases": len(self.renewed),
            "lease_margin_min": seconds(min(margins, default=None)),
            "lease_late_max": seconds(max(late, default=None)),
            "unrenewed": len(observed.unrenewed),
            "readings": sum(len(lease.readings) for lease in observed.unrenewed),
            "served": seconds(self.uptime.within(Span(0, float("inf")))),
            "lease_surplus_max": seconds(max(surpluses, default=None)),
            "outage_cost_max": seconds(max(self.outage_costs, default=None)),
        }
