"""Tests that checks.py and lease_checks.py accept valid observations and report invalid ones.

Times are in seconds, and a `Span` is a start and an end. A lease's clock should almost stop during
an outage. `Transfer` holds a bank transfer's name, whether it was applied, its revision, and the
total of the accounts that its client read, which must be 500.
"""

from __future__ import annotations

import math
import unittest
from typing import Callable

import checks
import lease_checks
from records import (Event, Hold, LedgerLine, Reading, Refusal, RenewedLease, Span, Transfer,
                     UnrenewedLease)

TTL = 20
OUTAGE = Span(5, 14)


def failed_checks(used: Callable[[float], float], outage: Span = Span(0, 0)) -> set[str]:
    """Simulates a lease for 40 s, and returns the labels of the checks that fail.

    `used(t)` is how much of its TTL the lease has used up at time t. Except during `outage`, a
    write succeeds and the lease is read every 0.1 s.
    """
    lease, writes = UnrenewedLease("1", TTL, Span(-0.01, 0)), []
    for time in (tenth / 10 for tenth in range(1, 400)):
        if not outage.start - 0.1 < time < outage.end:
            left = TTL - used(time)
            writes.append(Span(time - 0.01, time))
            lease.readings.append(
                Reading(Span(time, time + 0.01), math.floor(left) if left > 0 else None))
    costs = lease_checks.outage_costs([lease], [outage])
    results = {"grows": lease_checks.never_grows(lease),
               "outlives": lease_checks.runs_out(lease, lease_checks.Uptime(writes)),
               "early": lease_checks.not_early(lease),
               "costly": lease_checks.outages_take_little(costs)}
    return {label for label, violations in results.items() if list(violations)}


def paused(at: float, seconds: float) -> Callable[[float], float]:
    """Returns a `used` function for `failed_checks`: the lease's clock stops `at` for `seconds`."""
    return lambda time: min(time, max(at, time - seconds))


def after_outage(used_by_then: float) -> set[str]:
    """Returns the failed checks for a lease that has used up this much when OUTAGE ends."""
    return failed_checks(
        lambda time: time if time < OUTAGE.end else used_by_then + time - OUTAGE.end, OUTAGE)


class UnrenewedLeases(unittest.TestCase):
    def test_a_lease_that_follows_real_time_passes(self) -> None:
        self.assertEqual(failed_checks(lambda time: time), set())

    def test_an_outage_may_use_up_zero_or_two_seconds(self) -> None:
        self.assertEqual(after_outage(OUTAGE.start), set())
        self.assertEqual(after_outage(OUTAGE.start + 2), set())

    def test_a_lease_that_an_election_resets(self) -> None:
        self.assertEqual(after_outage(0), {"grows", "outlives"})

    def test_a_lease_that_gains_a_third_of_a_second(self) -> None:
        self.assertEqual(failed_checks(lambda time: time - 0.33 if time > 3.15 else time),
                         {"grows"})

    def test_a_lease_that_pauses_while_the_cluster_is_available(self) -> None:
        self.assertEqual(failed_checks(paused(at=3, seconds=1.5)), {"outlives"})

    def test_a_lease_that_does_not_expire_when_its_time_is_up(self) -> None:
        self.assertEqual(failed_checks(paused(at=TTL - 0.01, seconds=1.5)), {"outlives"})

    def test_a_lease_that_runs_too_fast(self) -> None:
        self.assertEqual(failed_checks(lambda time: time * 1.01), {"early"})

    def test_an_outage_that_counts_in_full(self) -> None:
        self.assertEqual(after_outage(OUTAGE.end), {"costly"})


class RenewedLeases(unittest.TestCase):
    def test_a_lease_must_expire_neither_early_nor_late(self) -> None:
        lease = RenewedLease("k", ttl=3, safe_until=13, last_call=10.1)
        # The lease's key "k" is deleted: on time, late but during a fault, early, late, and never.
        for deletions, faults, is_violation in (
                ({"k": 13.2}, [], False), ({"k": 22.0}, [Span(11, 17)], False),
                ({"k": 12.9}, [], True), ({"k": 22.0}, [], True), ({}, [], True)):
            violations = list(lease_checks.ends_in_time(lease, deletions, faults))
            self.assertEqual(bool(violations), is_violation, (deletions, faults))

    def test_faults_that_overlap_count_once(self) -> None:
        lease = RenewedLease("k", ttl=3, safe_until=13, last_call=10)
        # Of the 20 s since the last request, 3 s are the TTL, and 8 s are faults and recovery.
        self.assertEqual(lease_checks.lateness(lease, 30, [Span(12, 15), Span(11, 17)]), 9)


def put(revision: int, key: str, value: object) -> Event:
    return Event(revision, f"w/{key}", "put", str(value))


# A valid history: two accounts, a transfer named "a" at revision 3, and two fenced writes.
HISTORY = [put(1, "bank/0", 250), put(1, "bank/1", 250), put(2, "fence", 7),
           put(3, "bank/0", 245), put(3, "bank/1", 255), put(3, "last", "a"), put(4, "fence", 9)]


class OtherChecks(unittest.TestCase):
    def test_an_invalid_event_in_the_history(self) -> None:
        for check, invalid in ((checks.order, put(2, "x", 0)), (checks.order, HISTORY[-1]),
                               (checks.totals, put(5, "bank/0", 0)),
                               (checks.fencing, put(5, "fence", 7))):
            self.assertFalse(list(check(HISTORY)))
            self.assertTrue(list(check([*HISTORY, invalid])), invalid)

    def test_a_watcher_that_misses_an_event(self) -> None:
        self.assertFalse(list(checks.same_events("a", HISTORY, HISTORY)))
        self.assertTrue(list(checks.same_events("a", HISTORY[1:], HISTORY)))
        self.assertTrue(list(checks.same_events("a", HISTORY[:-1], HISTORY)))

    def test_transfers(self) -> None:
        valid = [Transfer("a", "yes", 3, 500), Transfer("b", "no", 3, 500),
                 Transfer("a", "unknown", 0, 500)]
        self.assertFalse(list(checks.transfers(valid, HISTORY)))
        self.assertTrue(list(checks.transfers([], [*HISTORY, put(5, "last", "a")])))
        # Denied but applied; confirmed but not applied; a wrong revision; a wrong total.
        for invalid in (Transfer("a", "no", 3, 500), Transfer("b", "yes", 3, 500),
                        Transfer("a", "yes", 4, 500), Transfer("a", "yes", 3, 495)):
            self.assertTrue(list(checks.transfers([invalid], HISTORY)), invalid)

    def test_holders_that_overlap(self) -> None:
        # Each lock holder keeps appending a line with its fencing token and its name to a ledger.
        first, second = LedgerLine(1, "c1"), LedgerLine(2, "c2")
        self.assertFalse(list(checks.exclusion([first, first, second])))
        self.assertTrue(list(checks.exclusion([first, second, first])))
        self.assertTrue(list(checks.exclusion([first, LedgerLine(1, "c2")])))

    def test_impatient_clients_that_hold_a_lock_together(self) -> None:
        valid = [Hold("a", "a/2", Span(5, 6)), Hold("a", "a/1", Span(1, 4)),
                 Hold("b", "b/3", Span(2, 9))]
        self.assertFalse(list(checks.one_holder(valid)))
        # The extra hold begins before another one, lies within it, and ends after it.
        for span in (Span(0, 2), Span(2, 3), Span(5.5, 7)):
            self.assertEqual(len(list(checks.one_holder([*valid, Hold("a", "a/4", span)]))), 1)
        self.assertEqual(len(list(checks.one_holder([*valid, Hold("a", "a/4", Span(0, 9))]))), 2)

    def test_a_refused_lock_request_that_stays_in_the_queue(self) -> None:
        for is_queued in (False, True):
            violations = checks.refusals_leave_nothing([Refusal("a/1", "no_quorum", is_queued)])
            self.assertEqual(bool(list(violations)), is_queued)

    def test_a_client_that_makes_no_progress(self) -> None:
        self.assertEqual(checks.stalled({"a": 3, "b": 5}, {"a": 4, "b": 5}), ["b"])
