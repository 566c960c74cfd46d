"""Checks of leases: none ends early or late, none is reset, and an outage takes little."""

from __future__ import annotations

from bisect import bisect_left
from typing import Iterator, Mapping, Sequence

from records import RenewedLease, Span, UnrenewedLease

# Two writes show that the cluster served between them only if both fit into this time. Every
# longer gap counts as an outage, whatever its cause. So a busy machine causes no false alarm.
SERVED_GAP_MAX = 0.5
# A change of the leader may lose the time between two stamps. If it is quick, it hides in such a
# gap. This allows for two of them in the life of one lease.
HIDDEN_LOSS_MAX = 2 * SERVED_GAP_MAX
# The product's promise: a gap between two stamps takes two seconds from a lease at most.
OUTAGE_COST_MAX = 2
# The old leader still stamps until it notices that it has no quorum.
NOTICE_SECONDS = 2
# For renewed leases, whose end is known from the watchers only.
RECOVERY_SECONDS, LATE_MAX = 2, 5


class Uptime:
    """The times at which the cluster certainly served, by the writes that succeeded."""

    def __init__(self, writes: Sequence[Span]) -> None:
        runs: list[list[Span]] = []
        for write in writes:
            if runs and write.end - runs[-1][-1].start <= SERVED_GAP_MAX:
                runs[-1].append(write)
            else:
                runs.append([write])
        # A write was stamped at some moment of its call, so only the inner part is certain.
        self._spans = [Span(run[0].end, run[-1].start) for run in runs if len(run) > 1]
        self._ends = [span.end for span in self._spans]

    def within(self, span: Span) -> float:
        first, last = (bisect_left(self._ends, time) for time in span)
        return sum(served.overlap(span) for served in self._spans[first:last + 1])

    def outages(self) -> list[Span]:
        return [Span(before.end, after.start)
                for before, after in zip(self._spans, self._spans[1:])]


def never_grows(lease: UnrenewedLease) -> Iterator[str]:
    """Exact: the readings are linearizable, and each was sent after the answer before it."""
    before = lease.ttl
    for call, remaining in lease.readings:
        if remaining is not None and remaining > before:
            age = call.end - lease.grant.end
            yield (f"lease {lease.id} was reset: without a renewal its remaining time grew from "
                   f"{before} s to {remaining} s, {age:.1f} s after its grant")
        before = remaining or 0


def surplus(lease: UnrenewedLease, uptime: Uptime) -> float:
    """By how much the time served since the grant, plus the time left, ever exceeded the TTL."""
    return max((uptime.within(Span(lease.grant.end, call.start)) + remaining - lease.ttl
                for call, remaining in lease.readings if remaining is not None), default=0)


def runs_out(lease: UnrenewedLease, uptime: Uptime) -> Iterator[str]:
    """Notices a lease that stands still, or is still there when its time is over."""
    extra = surplus(lease, uptime)
    if extra > HIDDEN_LOSS_MAX:
        yield (f"lease {lease.id} got {extra:.1f} s more than its TTL of {lease.ttl} s "
               "plus the measured outages")


def not_early(lease: UnrenewedLease) -> Iterator[str]:
    for call, remaining in lease.readings:
        age = call.end - lease.grant.start
        if remaining is None and age < lease.ttl:
            yield f"lease {lease.id} of {lease.ttl} s had ended after {age:.2f} s"


def outage_cost(lease: UnrenewedLease, blackout: Span) -> float | None:
    """The least that a blackout took from a lease; None without a reading on each side."""
    before = [it for it in lease.readings if it.call.end <= blackout.start]
    after = [it for it in lease.readings if it.call.start >= blackout.end]
    if not before or not after:
        return None
    outside = (blackout.start - before[-1].call.start) + (after[0].call.end - blackout.end)
    # The later reading is rounded down by less than a second.
    left = 0 if after[0].remaining is None else after[0].remaining + 1
    return (before[-1].remaining or 0) - left - outside


def outage_costs(leases: Sequence[UnrenewedLease], blackouts: Sequence[Span]) -> list[float]:
    """One figure for each blackout that was measured."""
    costs = ([outage_cost(lease, blackout) for lease in leases] for blackout in blackouts)
    known = ([cost for cost in each if cost is not None] for each in costs)
    return [max(each) for each in known if each]


def outages_take_little(costs: Sequence[float]) -> Iterator[str]:
    for cost in costs:
        if cost > OUTAGE_COST_MAX + NOTICE_SECONDS:
            yield f"an outage took at least {cost:.1f} s from a lease"


def lateness(lease: RenewedLease, ended: float, faults: Sequence[Span]) -> float:
    """How long a lease outlived its TTL, without the faults and the moments after them."""
    disturbed, counted_until = 0.0, lease.last_call
    for start, end in sorted(faults):
        disturbed += Span(counted_until, ended).overlap(Span(start, end + RECOVERY_SECONDS))
        counted_until = max(counted_until, end + RECOVERY_SECONDS)
    return ended - lease.last_call - disturbed - lease.ttl


def ends_in_time(lease: RenewedLease, deletions: Mapping[str, float],
                 faults: Sequence[Span]) -> Iterator[str]:
    ended = deletions.get(lease.key)
    if ended is None:
        yield f"{lease.key} never ended"
    elif ended < lease.safe_until:
        yield f"{lease.key} ended {lease.safe_until - ended:.2f} s early"
    elif lateness(lease, ended, faults) > LATE_MAX:
        yield f"{lease.key} ended {lateness(lease, ended, faults):.1f} s late, without the faults"
