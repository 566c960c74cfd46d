"""Shows that a run applies each check, and that what a check finds makes the run fail."""

from __future__ import annotations

import contextlib
import io
import unittest
from typing import Iterator, Sequence
from unittest import mock

import faults
from clients import Clients
from fixtures.cluster import Failure
from options import RIGHT, WRONG
from processes import in_thread
from records import (Arrival, Event, Json, LedgerLine, Observations, Reading, RenewedLease, Span,
                     Transfer, UnrenewedLease)
from run import Run, perform_and_report
from self_test import HISTORY, put
from verdict import Verdict

LEASE_END = Event(5, "w/lease/1", "delete", None)


def at(time: float) -> Span:
    return Span(time, time + 0.01)


def unrenewed(ttl: int, *readings: tuple[float, int | None]) -> UnrenewedLease:
    return UnrenewedLease("2", ttl, at(0), [Reading(at(time), left) for time, left in readings])


class Verdicts(unittest.TestCase):
    """Each test spoils the observations of a right run."""

    def setUp(self) -> None:
        self.ledger = [LedgerLine(7, "c1"), LedgerLine(9, "python")]
        self.seen = Observations(
            transfers={"python": [Transfer("a", "yes", 3, 500)]},
            renewed={"python": [RenewedLease(LEASE_END.key, 3, safe_until=13, last_call=10)]},
            unrenewed=[unrenewed(4, (0.5, 3), (2.5, 1), (4.5, None))],
            heartbeats=[at(tenth / 10) for tenth in range(400)])
        self.show([*HISTORY, LEASE_END])

    def show(self, history: Sequence[Event], time: float = 13.5) -> None:
        """The watchers receive this history at that time, and the node has it too."""
        self.seen.events = {name: [Arrival(event, time) for event in history]
                            for name in ("hub", "python")}
        self.node: list[Json] = [{**event._asdict(), "type": event.kind} for event in history]

    def reasons(self, excuses_stalls: bool = False) -> str:
        with mock.patch("verdict.paxos", return_value=self.node):
            return "\n".join(Verdict(self.seen, self.ledger, 9, excuses_stalls).wrong(["n1"]))

    def test_a_right_run(self) -> None:
        self.assertEqual(self.reasons(), "")

    def test_a_watcher_that_misses_an_event(self) -> None:
        del self.seen.events["python"][2]
        self.assertIn("watcher python: event 3", self.reasons())

    def test_a_node_with_another_history(self) -> None:
        self.node[2]["value"] = "8"
        self.assertIn("history of n1: event 3", self.reasons())

    def test_a_node_without_a_history(self) -> None:
        for code in ("compacted", "no_quorum"):
            self.node = [{"error": {"code": code}}]
            self.assertIn("the history of n1 cannot be read", self.reasons())

    def test_a_wrong_history(self) -> None:
        for event, reason in ((put(2, "x", 0), "revision 2 came after 5"),
                              (put(6, "bank/0", 0), "the total at revision 6"),
                              (put(6, "last", "a"), "applied twice"),
                              (put(6, "fence", 7), "token 7 wrote after token 9")):
            self.show([*HISTORY, LEASE_END, event])
            self.assertIn(reason, self.reasons())

    def test_a_lost_transfer(self) -> None:
        self.seen.transfers["python"].append(Transfer("b", "yes", 4, 500))
        self.assertIn("transfer b was answered yes", self.reasons())

    def test_holders_that_overlap(self) -> None:
        self.ledger.append(self.ledger[0])
        self.assertIn("holders overlap", self.reasons())

    def test_a_renewed_lease(self) -> None:
        for time, reason in ((12, "ended 1.00 s early"), (19, "ended 6.0 s late")):
            self.show([*HISTORY, LEASE_END], time)
            self.assertIn(reason, self.reasons())
            self.assertIn(reason, self.reasons(excuses_stalls=True))

    def test_only_the_slice_excuses_a_stalled_machine(self) -> None:
        self.show([*HISTORY, LEASE_END], 19)
        self.seen.heartbeats = [it for it in self.seen.heartbeats if not 12 < it.start < 18]
        self.assertIn("late", self.reasons())
        self.assertEqual(self.reasons(excuses_stalls=True), "")

    def test_an_unrenewed_lease(self) -> None:
        self.seen.blackouts = [Span(1, 10)]
        for lease, reason in ((unrenewed(4, (1.1, 2), (1.2, 3)), "was reset"),
                              (unrenewed(4, (0.5, 3), (3.5, 3)), "more than its TTL"),
                              (unrenewed(4, (3.5, None)), "had ended after"),
                              (unrenewed(20, (0.5, 19), (10.5, 9)), "an outage took")):
            self.seen.unrenewed = [lease]
            self.assertIn(reason, self.reasons())

    def test_checks_that_had_nothing_to_judge(self) -> None:
        self.show(HISTORY[:2])
        self.seen.unrenewed = []
        for what in ("transfer", "fenced write", "unrenewed lease"):
            self.assertIn(f"no progress: no {what}", self.reasons())


def daemon(has_ended: bool) -> mock.Mock:
    return mock.Mock(has_ended=mock.Mock(return_value=has_ended))


@contextlib.contextmanager
def silence() -> Iterator[None]:
    with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
        yield


class DuringTheRun(unittest.TestCase):
    def setUp(self) -> None:
        self.subject = Run(mock.Mock(seed=1, nodes=3, keep=False))
        self.subject.seen.events = {"http": []}
        with mock.patch("clients.Sidecar"):
            self.clients = self.subject.clients = Clients(self.subject.seen, 1, None, False)
        self.clients.sidecar.process = daemon(has_ended=False)

    def await_progress(self, count: int) -> None:
        with mock.patch.object(self.clients, "progress", return_value={"watcher": count}):
            self.subject.await_progress({"watcher": 1}, 0, "a fault")

    def test_a_client_that_stalls(self) -> None:
        self.await_progress(2)
        self.assertRaisesRegex(Failure, "no progress .* watcher", self.await_progress, 1)

    def test_a_node_that_ends(self) -> None:
        self.subject.cluster.processes["n1"] = daemon(has_ended=True)
        self.assertRaisesRegex(Failure, "ended by itself: n1", self.await_progress, 2)
        self.assertRaisesRegex(Failure, "n1 ended", faults.kill, self.subject.cluster.processes)

    def test_a_client_that_ends(self) -> None:
        with mock.patch.dict(self.clients._processes, watch=mock.Mock(poll=lambda: 0)):
            self.assertRaisesRegex(Failure, "ended by itself: watch", self.await_progress, 2)

    def test_a_sidecar_that_ends_a_watch(self) -> None:
        for was_killed, wrong in ((True, []), (False, ["the sidecar ended a watch"])):
            self.clients.sidecar.process = daemon(was_killed)
            with mock.patch.object(self.clients.sidecar, "request") as request:
                request.return_value.__enter__.return_value.status = 200
                self.clients.read_http_watch()
            self.assertEqual(self.subject.seen.wrong, wrong)

    def test_the_exit_status(self) -> None:
        for perform, status in ((lambda: None, RIGHT), (Failure("stalled"), WRONG),
                                (OSError("broken"), WRONG),
                                (lambda: self.subject.seen.wrong.append("found"), WRONG),
                                (lambda: in_thread(lambda: 1 / 0).join(), WRONG)):
            self.subject.seen.wrong.clear()
            with mock.patch.object(self.subject, "perform", side_effect=perform), silence():
                self.assertEqual(perform_and_report(self.subject), status, perform)
