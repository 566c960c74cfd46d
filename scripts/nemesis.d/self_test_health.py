"""Tests health_checks.py, the checker of `scripts/nemesis --health`.

Each test changes the record of a valid trial, in which the disk of n1 is full from second 100 to
second 120, and looks for the expected violation. A `NodeRecord` has the times at which a node
served reads and writes and was ready. A report is a time and a problem, which is "" if healthy.
"""

from __future__ import annotations

import unittest
from typing import Callable

from health_checks import NodeRecord, Trial, violations

EVERY_SECOND = [float(second) for second in range(100, 120)]
CORRECT_REPORT = "n3 is missing; the disk of n1 is full"


def valid_trial() -> Trial:
    nodes = {name: NodeRecord(reads=EVERY_SECOND[:], writes=EVERY_SECOND[:], ready=EVERY_SECOND[:])
             for name in ("n1", "n2")}
    reports = [(101.0, ""), (105.0, CORRECT_REPORT)]
    return Trial("n1", nodes, began=100, injected=100, ended=120, large_writes=EVERY_SECOND[:],
                 leader_reports=reports[:], ctl_reports=reports[:], healthy_again=125)


def violations_after(change: Callable[[Trial], object], cause: str | None = "is full") -> str:
    """Returns the violations of the changed trial. `cause` is the problem to report, or None."""
    trial = valid_trial()
    change(trial)
    return " / ".join(violations(trial, cause))


class HealthChecks(unittest.TestCase):
    def test_the_faulty_node_may_fail_if_it_is_unready(self) -> None:
        def fail_n1(trial: Trial) -> None:
            # n1 serves nothing, and stops reporting that it is ready within the allowed 10 s.
            trial.nodes["n1"] = NodeRecord(ready=EVERY_SECOND[:9], has_kept_lock=False)

        self.assertEqual(violations_after(fail_n1), "")

    def test_each_rule_reports_its_violation(self) -> None:
        late_report = [(116.0, CORRECT_REPORT)]  # the limit is 15 s after the injection
        wrong_node = [(101.0, "n1 is missing; the disk of n2 is full")]
        # Each key is a part of the message that its change must cause.
        changes: dict[str, Callable[[Trial], object]] = {
            "n1 was ready": lambda trial: trial.nodes["n1"].reads.clear(),
            "served nothing for 20.0 s": lambda trial: trial.large_writes.clear(),
            "lock at n2": lambda trial: setattr(trial.nodes["n2"], "has_kept_lock", False),
            "the leader did not": lambda trial: setattr(trial, "leader_reports", late_report),
            "last report: healthy": lambda trial: trial.ctl_reports.append((110.0, "")),
            "paxos-ctl did not": lambda trial: setattr(trial, "ctl_reports", wrong_node),
            "after the fault": lambda trial: setattr(trial, "healthy_again", 151),
        }
        for message, change in changes.items():
            self.assertIn(message, violations_after(change))

    def test_a_harmless_fault_must_leave_the_cluster_healthy(self) -> None:
        self.assertIn("should be harmless", violations_after(lambda _trial: None, cause=None))
