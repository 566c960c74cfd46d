"""Tests that a run of scripts/nemesis applies each check, and fails if a check finds a violation.

The tests use invented observations and mocks, and start no cluster. Times are in seconds. HISTORY
is a valid list of watch events, at revisions 1 to 4: two accounts with a total of 500, the transfer
"a" (written to w/last), and the fencing tokens 7 and 9 (written to w/fence).
"""

from __future__ import annotations

import contextlib
import io
import unittest
from typing import Iterator, Sequence
from unittest import mock

import faults
from clients import Clients
from final_checks import FinalChecker
from fixtures.cluster import Failure
from options import FAILED, PASSED
from processes import start_thread
from records import (Arrival, Event, Hold, Json, LedgerLine, Observations, Reading, Refusal,
                     RenewedLease, Span, Transfer, UnrenewedLease)
from run import Run, perform_and_report
from self_test import HISTORY, put

LEASE_EXPIRY = Event(5, "w/lease/1", "delete", None)


def at(time: float) -> Span:
    """Returns the span of a quick request that was sent at this time."""
    return Span(time, time + 0.01)


def unrenewed(ttl: int, *readings: tuple[float, int | None]) -> UnrenewedLease:
    """Returns a lease granted at time 0. Each reading is a time and the seconds left then."""
    return UnrenewedLease("2", ttl, at(0), [Reading(at(time), left) for time, left in readings])


class FinalChecks(unittest.TestCase):
    """Each test changes the observations of a valid run, and looks for the expected violation."""

    def setUp(self) -> None:
        self.ledger = [LedgerLine(7, "c1"), LedgerLine(9, "python")]
        self.observed = Observations(
            transfers={"python": [Transfer("a", "yes", 3, 500)]},
            renewed={"python": [RenewedLease(LEASE_EXPIRY.key, 3, safe_until=13, last_call=10)]},
            unrenewed=[unrenewed(4, (0.5, 3), (2.5, 1), (4.5, None))],
            holds=[Hold("a", "a/1", Span(1, 3))], refusals=[Refusal("a/2", "busy", False)],
            abandoned=1,
            heartbeats=[at(tenth / 10) for tenth in range(400)])
        self.set_history([*HISTORY, LEASE_EXPIRY])

    def set_history(self, history: Sequence[Event], time: float = 13.5) -> None:
        """Makes both watchers receive this history at `time`, and gives the node the same one."""
        self.observed.events = {name: [Arrival(event, time) for event in history]
                                for name in ("hub", "python")}
        self.node_events: list[Json] = [{**event._asdict(), "type": event.kind}
                                        for event in history]

    def violations(self, excuses_stalls: bool = False) -> str:
        with mock.patch("final_checks.run_paxos", return_value=self.node_events):
            checker = FinalChecker(self.observed, self.ledger, revision=9,
                                   excuses_stalls=excuses_stalls)
            return "\n".join(checker.violations(["n1"]))

    def test_a_valid_run_passes(self) -> None:
        self.assertEqual(self.violations(), "")

    def test_a_watcher_that_misses_an_event(self) -> None:
        del self.observed.events["python"][2]
        self.assertIn("watcher python: event 3", self.violations())

    def test_a_node_with_another_history(self) -> None:
        self.node_events[2]["value"] = "8"
        self.assertIn("history of n1: event 3", self.violations())

    def test_a_node_without_a_history(self) -> None:
        for code in ("compacted", "no_quorum"):
            self.node_events = [{"error": {"code": code}}]
            self.assertIn("the history of n1 cannot be read", self.violations())

    def test_an_invalid_history(self) -> None:
        for event, message in ((put(2, "x", 0), "revision 2 came after 5"),
                               (put(6, "bank/0", 0), "the total at revision 6"),
                               (put(6, "last", "a"), "applied twice"),
                               (put(6, "fence", 7), "token 7 wrote after token 9")):
            self.set_history([*HISTORY, LEASE_EXPIRY, event])
            self.assertIn(message, self.violations())

    def test_a_lost_transfer(self) -> None:
        self.observed.transfers["python"].append(Transfer("b", "yes", 4, 500))
        self.assertIn("transfer b was answered yes", self.violations())

    def test_holders_that_overlap(self) -> None:
        self.ledger.append(self.ledger[0])
        self.assertIn("holders overlap", self.violations())

    def test_impatient_clients(self) -> None:
        self.observed.holds.append(Hold("a", "a/2", Span(2, 4)))
        self.observed.refusals.append(Refusal("a/2", "no_quorum", True))
        self.assertIn("two holders: a/2", self.violations())
        self.assertIn("a/2 stayed in the queue", self.violations())

    def test_a_renewed_lease(self) -> None:
        # The lease is due to expire at 13 s.
        for time, message in ((12, "expired 1.00 s early"), (19, "expired 6.0 s late")):
            self.set_history([*HISTORY, LEASE_EXPIRY], time)
            self.assertIn(message, self.violations())
            self.assertIn(message, self.violations(excuses_stalls=True))

    def test_only_the_slice_excuses_a_stalled_machine(self) -> None:
        self.set_history([*HISTORY, LEASE_EXPIRY], 19)
        # No write succeeds from 12 s to 18 s. Only --slice, the short run, excuses such a stall.
        self.observed.heartbeats = [write for write in self.observed.heartbeats
                                    if not 12 < write.start < 18]
        self.assertIn("late", self.violations())
        self.assertEqual(self.violations(excuses_stalls=True), "")

    def test_an_unrenewed_lease(self) -> None:
        self.observed.blackouts = [Span(1, 10)]  # a period without a quorum
        for lease, message in ((unrenewed(4, (1.1, 2), (1.2, 3)), "was reset"),
                               (unrenewed(4, (0.5, 3), (3.5, 3)), "more than its TTL"),
                               (unrenewed(4, (3.5, None)), "had expired after"),
                               (unrenewed(20, (0.5, 19), (10.5, 9)), "an outage took")):
            self.observed.unrenewed = [lease]
            self.assertIn(message, self.violations())

    def test_workloads_that_did_nothing(self) -> None:
        self.set_history(HISTORY[:2])
        self.observed.unrenewed = []
        self.observed.holds = []
        for what in ("transfer", "fenced write", "unrenewed lease", "impatient client held"):
            self.assertIn(f"no progress: no {what}", self.violations())


def fake_daemon(has_exited: bool) -> mock.Mock:
    return mock.Mock(has_exited=mock.Mock(return_value=has_exited))


@contextlib.contextmanager
def no_output() -> Iterator[None]:
    with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
        yield


class DuringTheRun(unittest.TestCase):
    def setUp(self) -> None:
        self.nemesis = Run(mock.Mock(seed=1, nodes=3, keep=False))
        self.nemesis.observed.events = {"http": []}
        with mock.patch("clients.Sidecar"):
            self.clients = Clients(self.nemesis.observed, seed=1, plant=None, is_slice=False)
        self.nemesis.clients = self.clients
        self.clients.sidecar.process = fake_daemon(has_exited=False)

    def await_progress(self, count: int) -> None:
        """Checks for progress of a watcher whose counter was 1, and has become `count`."""
        with mock.patch.object(self.clients, "progress", return_value={"watcher": count}):
            self.nemesis.await_progress({"watcher": 1}, 0, "a fault")

    def test_a_client_that_stalls(self) -> None:
        self.await_progress(2)
        self.assertRaisesRegex(Failure, "no progress .* watcher", self.await_progress, 1)

    def test_a_node_that_exits(self) -> None:
        self.nemesis.cluster.processes["n1"] = fake_daemon(has_exited=True)
        self.assertRaisesRegex(Failure, "exited unexpectedly: n1", self.await_progress, 2)
        self.assertRaisesRegex(Failure, "n1 exited", faults.kill, self.nemesis.cluster.processes)

    def test_a_client_that_exits(self) -> None:
        with mock.patch.dict(self.clients._processes, watch=mock.Mock(poll=lambda: 0)):
            self.assertRaisesRegex(Failure, "exited unexpectedly: watch", self.await_progress, 2)

    def test_a_sidecar_that_ends_a_watch(self) -> None:
        for was_killed, expected in ((True, []), (False, ["the sidecar ended a watch"])):
            self.clients.sidecar.process = fake_daemon(was_killed)
            with mock.patch.object(self.clients.sidecar, "request") as request:
                request.return_value.__enter__.return_value.status = 200
                self.clients.read_http_watch()
            self.assertEqual(self.nemesis.observed.wrong, expected)

    def test_the_exit_status(self) -> None:
        # The run: passes, raises Failure, raises another error, records a violation, loses a
        # thread.
        for perform, status in ((lambda: None, PASSED), (Failure("stalled"), FAILED),
                                (OSError("broken"), FAILED),
                                (lambda: self.nemesis.observed.wrong.append("found"), FAILED),
                                (lambda: start_thread(lambda: 1 / 0).join(), FAILED)):
            self.nemesis.observed.wrong.clear()
            with mock.patch.object(self.nemesis, "perform", side_effect=perform), no_output():
                self.assertEqual(perform_and_report(self.nemesis), status, perform)
