"""Shows that each check accepts right observations and reports wrong ones."""

from __future__ import annotations

import math
import unittest
from typing import Callable

import checks
import lease_checks
from records import Event, LedgerLine, Reading, RenewedLease, Span, Transfer, UnrenewedLease

TTL = 20
OUTAGE = Span(5, 14)


def failed_checks(used: Callable[[float], float], outage: Span = Span(0, 0)) -> set[str]:
    """Observes a lease that has used `used(t)` of its TTL at time t, as the probe would."""
    lease, writes = UnrenewedLease("1", TTL, Span(-0.01, 0)), []
    for time in (tenth / 10 for tenth in range(1, 400)):
        if not outage.start - 0.1 < time < outage.end:
            left = TTL - used(time)
            writes.append(Span(time - 0.01, time))
            lease.readings.append(
                Reading(Span(time, time + 0.01), math.floor(left) if left > 0 else None))
    costs = lease_checks.outage_costs([lease], [outage])
    found = {"grows": lease_checks.never_grows(lease),
             "outlives": lease_checks.runs_out(lease, lease_checks.Uptime(writes)),
             "early": lease_checks.not_early(lease),
             "costly": lease_checks.outages_take_little(costs)}
    return {name for name, reasons in found.items() if list(reasons)}


def after_outage(used_by_then: float) -> set[str]:
    return failed_checks(
        lambda time: time if time < OUTAGE.end else used_by_then + time - OUTAGE.end, OUTAGE)


class UnrenewedLeases(unittest.TestCase):
    def test_a_lease_that_runs_with_real_time_is_right(self) -> None:
        self.assertEqual(failed_checks(lambda time: time), set())

    def test_an_outage_may_take_nothing_or_two_seconds(self) -> None:
        self.assertEqual(after_outage(OUTAGE.start), set())
        self.assertEqual(after_outage(OUTAGE.start + 2), set())

    def test_a_reset_by_an_election(self) -> None:
        self.assertEqual(after_outage(0), {"grows", "outlives"})

    def test_a_step_back_by_a_third_of_a_second(self) -> None:
        self.assertEqual(failed_checks(lambda time: time - 0.33 * (time > 3.15)), {"grows"})

    def test_a_lease_that_stands_still_while_the_cluster_serves(self) -> None:
        self.assertEqual(failed_checks(lambda time: min(time, max(3, time - 1.5))), {"outlives"})

    def test_a_lease_that_stays_when_its_time_is_over(self) -> None:
        self.assertEqual(failed_checks(lambda time: min(time, max(TTL - 0.01, time - 1.5))),
                         {"outlives"})

    def test_a_lease_that_runs_too_fast(self) -> None:
        self.assertEqual(failed_checks(lambda time: time * 1.01), {"early"})

    def test_an_outage_that_counts_in_full(self) -> None:
        self.assertEqual(after_outage(OUTAGE.end), {"costly"})


class RenewedLeases(unittest.TestCase):
    def test_early_late_and_never(self) -> None:
        lease = RenewedLease("k", ttl=3, safe_until=13, last_call=10.1)
        for deletions, faults, is_wrong in (
                ({"k": 13.2}, [], False), ({"k": 22.0}, [Span(11, 17)], False),
                ({"k": 12.9}, [], True), ({"k": 22.0}, [], True), ({}, [], True)):
            reasons = list(lease_checks.ends_in_time(lease, deletions, faults))
            self.assertEqual(bool(reasons), is_wrong, (deletions, faults))

    def test_faults_that_overlap_count_once(self) -> None:
        lease = RenewedLease("k", ttl=3, safe_until=13, last_call=10)
        self.assertEqual(lease_checks.lateness(lease, 30, [Span(12, 15), Span(11, 17)]), 9)


def put(revision: int, key: str, value: object) -> Event:
    return Event(revision, f"w/{key}", "put", str(value))


HISTORY = [put(1, "bank/0", 250), put(1, "bank/1", 250), put(2, "fence", 7),
           put(3, "bank/0", 245), put(3, "bank/1", 255), put(3, "last", "a"), put(4, "fence", 9)]


class OtherChecks(unittest.TestCase):
    def test_the_history(self) -> None:
        for check, wrong in ((checks.order, put(2, "x", 0)), (checks.order, HISTORY[-1]),
                             (checks.totals, put(5, "bank/0", 0)),
                             (checks.fencing, put(5, "fence", 7))):
            self.assertFalse(list(check(HISTORY)))
            self.assertTrue(list(check([*HISTORY, wrong])), wrong)

    def test_a_watcher_that_misses_an_event(self) -> None:
        self.assertFalse(list(checks.same_events("a", HISTORY, HISTORY)))
        self.assertTrue(list(checks.same_events("a", HISTORY[1:], HISTORY)))
        self.assertTrue(list(checks.same_events("a", HISTORY[:-1], HISTORY)))

    def test_transfers(self) -> None:
        right = [Transfer("a", "yes", 3, 500), Transfer("b", "no", 3, 500),
                 Transfer("a", "unknown", 0, 500)]
        self.assertFalse(list(checks.transfers(right, HISTORY)))
        self.assertTrue(list(checks.transfers([], [*HISTORY, put(5, "last", "a")])))
        for wrong in (Transfer("a", "no", 3, 500), Transfer("b", "yes", 3, 500),
                      Transfer("a", "yes", 4, 500), Transfer("a", "yes", 3, 495)):
            self.assertTrue(list(checks.transfers([wrong], HISTORY)), wrong)

    def test_holders_that_overlap(self) -> None:
        first, second = LedgerLine(1, "c1"), LedgerLine(2, "c2")
        self.assertFalse(list(checks.exclusion([first, first, second])))
        self.assertTrue(list(checks.exclusion([first, second, first])))
        self.assertTrue(list(checks.exclusion([first, LedgerLine(1, "c2")])))

    def test_a_client_that_stops_after_a_change_of_the_members(self) -> None:
        self.assertEqual(checks.stalled({"a": 3, "b": 5}, {"a": 4, "b": 5}), ["b"])
