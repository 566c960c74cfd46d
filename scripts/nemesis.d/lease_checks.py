"""The checks that scripts/nemesis applies to leases. Each yields one message for each violation.

A lease must not expire early or late, and its remaining time must not grow without a renewal. The
cluster measures that time by the timestamps that the leader puts on log entries, so a lease's clock
almost stops during an outage. A *blackout* is a fault during which no quorum can exist.

A *reading* is one query of a lease's remaining time, which is None once the lease has expired. A
`Span` is a time interval, such as that of a request (`call`, `grant`). All times are in seconds.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Iterator, Mapping, Sequence

from records import RenewedLease, Span, UnrenewedLease

# The cluster counts as available between two successful writes only if the second ended within this
# time after the first began. A longer gap counts as an outage, which avoids false alarms.
SERVED_GAP_MAX = 0.5
# A failover may stop a lease's clock, but be too quick to count as an outage. This tolerance allows
# for two such failovers per lease.
SURPLUS_MAX = 2 * SERVED_GAP_MAX
# The documented guarantee: an outage uses up at most this much of a lease's TTL.
OUTAGE_COST_MAX = 2
# A leader keeps issuing timestamps for this long, until it notices that it has lost its quorum.
NOTICE_SECONDS = 2
# A renewed lease may expire this late, because its expiry is seen only through a watch. Faults,
# and RECOVERY_SECONDS after each fault, are not counted.
LATE_MAX = 5
RECOVERY_SECONDS = 2


class Uptime:
    """The periods in which the cluster was certainly available, derived from successful writes."""

    def __init__(self, writes: Sequence[Span]) -> None:
        groups: list[list[Span]] = []
        for write in writes:
            if groups and write.end - groups[-1][-1].start <= SERVED_GAP_MAX:
                groups[-1].append(write)
            else:
                groups.append([write])
        # A write commits at an unknown moment of its request, so only the time from the end of a
        # group's first request to the start of its last request is certain.
        self._spans = [Span(group[0].end, group[-1].start) for group in groups if len(group) > 1]
        self._ends = [span.end for span in self._spans]

    def within(self, span: Span) -> float:
        """Returns for how many seconds of `span` the cluster was available."""
        first, last = (bisect_left(self._ends, time) for time in span)
        return sum(served.overlap(span) for served in self._spans[first:last + 1])

    def outages(self) -> list[Span]:
        return [Span(before.end, after.start)
                for before, after in zip(self._spans, self._spans[1:])]


def never_grows(lease: UnrenewedLease) -> Iterator[str]:
    """Checks that the remaining time never grows. Readings are linearizable, so this is exact."""
    before = lease.ttl
    for call, remaining in lease.readings:
        if remaining is not None and remaining > before:
            age = call.end - lease.grant.end
            yield (f"lease {lease.id} was reset: without a renewal its remaining time grew from "
                   f"{before} s to {remaining} s, {age:.1f} s after its grant")
        before = remaining or 0


def surplus(lease: UnrenewedLease, uptime: Uptime) -> float:
    """Returns how much more time than its TTL a lease got, at the worst of its readings.

    The time that a lease got is the cluster's uptime since the grant, plus the remaining time.
    """
    return max((uptime.within(Span(lease.grant.end, call.start)) + remaining - lease.ttl
                for call, remaining in lease.readings if remaining is not None), default=0)


def runs_out(lease: UnrenewedLease, uptime: Uptime) -> Iterator[str]:
    """Checks that a lease counts down, and then expires, while the cluster is available."""
    extra = surplus(lease, uptime)
    if extra > SURPLUS_MAX:
        yield (f"lease {lease.id} got {extra:.1f} s more than its TTL of {lease.ttl} s "
               "plus the measured outages")


def not_early(lease: UnrenewedLease) -> Iterator[str]:
    for call, remaining in lease.readings:
        age = call.end - lease.grant.start
        if remaining is None and age < lease.ttl:
            yield f"lease {lease.id} of {lease.ttl} s had expired after {age:.2f} s"


def outage_cost(lease: UnrenewedLease, blackout: Span) -> float | None:
    """Returns a lower bound for how much of a lease's TTL was used up during a blackout.

    Returns None unless the lease was read both before and after the blackout.
    """
    earlier = [reading for reading in lease.readings if reading.call.end <= blackout.start]
    later = [reading for reading in lease.readings if reading.call.start >= blackout.end]
    if not earlier or not later:
        return None
    before, after = earlier[-1], later[0]
    time_outside = (blackout.start - before.call.start) + (after.call.end - blackout.end)
    # Add a second, because readings are rounded down.
    left_after = 0 if after.remaining is None else after.remaining + 1
    return (before.remaining or 0) - left_after - time_outside


def outage_costs(leases: Sequence[UnrenewedLease], blackouts: Sequence[Span]) -> list[float]:
    """Returns the highest cost to any lease, for each blackout that could be measured."""
    highest = []
    for blackout in blackouts:
        costs = [cost for lease in leases if (cost := outage_cost(lease, blackout)) is not None]
        if costs:
            highest.append(max(costs))
    return highest


def outages_take_little(costs: Sequence[float]) -> Iterator[str]:
    for cost in costs:
        if cost > OUTAGE_COST_MAX + NOTICE_SECONDS:
            yield f"an outage took at least {cost:.1f} s from a lease"


def lateness(lease: RenewedLease, expired_at: float, faults: Sequence[Span]) -> float:
    """Returns how long a lease outlived its TTL, not counting faults and recovery from them."""
    excused, counted_until = 0.0, lease.last_call
    for start, end in sorted(faults):
        excused += Span(counted_until, expired_at).overlap(Span(start, end + RECOVERY_SECONDS))
        counted_until = max(counted_until, end + RECOVERY_SECONDS)
    return expired_at - lease.last_call - excused - lease.ttl


def ends_in_time(lease: RenewedLease, deletions: Mapping[str, float],
                 faults: Sequence[Span]) -> Iterator[str]:
    """`deletions` has the time at which a watcher first saw the deletion of each key."""
    expired_at = deletions.get(lease.key)
    if expired_at is None:
        yield f"{lease.key} never expired"
    elif expired_at < lease.safe_until:
        yield f"{lease.key} expired {lease.safe_until - expired_at:.2f} s early"
    elif (late := lateness(lease, expired_at, faults)) > LATE_MAX:
        yield f"{lease.key} expired {late:.1f} s late, not counting the faults"
