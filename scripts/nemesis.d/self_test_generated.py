"""Tests the generator, the oracle, the router and the checker of --generated."""

from __future__ import annotations

import unittest
from dataclasses import replace

from health_checker import (FALSE_ALARM, MARGIN, NO_RESUMPTION, READYZ, STATUS, Checker, History,
                            NodeHistory, Result, Sample, summary)
from health_injector import Links
from health_oracle import Oracle, State, margin_falls_at
from health_plan import (LINK_KINDS, LOAD_BYTES_MAX, NEWEST_CLUSTER_VERSION, SEVERITIES, Fault,
                         Kind, Layout, Plan, draw)

PLANS = [draw(seed) for seed in range(2000)]
THREE, FIVE = Layout((0,) * 3, 0, 2, 2), Layout((0,) * 5, 0, 3, 3)


def fault(kind: Kind, nodes: str, severity: float = 0, direction: str = "both") -> Fault:
    names = tuple(nodes.split())
    return Fault(kind, ["node", "pair", "all"][len(names) - 1], names, direction, severity)


def plan_with(*faults: Fault, layout: Layout = THREE) -> Plan:
    return Plan(layout, faults, ("n1",), 20_000)


class GeneratorTest(unittest.TestCase):
    def test_one_seed_is_one_plan(self) -> None:
        self.assertEqual(PLANS[:100], [draw(seed) for seed in range(100)])
        self.assertEqual(len({plan.describe() for plan in PLANS[:100]}), 100)

    def test_every_dimension_of_the_cluster_and_the_load_is_drawn(self) -> None:
        layouts = [plan.layout for plan in PLANS]
        self.assertEqual({len(it.nodes) for it in layouts}, {1, 2, 3, 4, 5})
        self.assertEqual({it.witnesses for it in layouts}, {0, 1, 2})
        self.assertEqual({it.phase2 for it in layouts if len(it.nodes) == 5}, {1, 2, 3, 4, 5})
        self.assertEqual({it.version - 1 for it in layouts}, set(range(NEWEST_CLUSTER_VERSION)))
        self.assertTrue(0.39 < max(it.round_trip for it in layouts) <= 0.4)
        self.assertEqual({len(it.faults) for it in PLANS}, {0, 1, 2})
        self.assertEqual({len(it.writers) for it in PLANS}, set(range(1, 17)))
        self.assertEqual({len(str(it.value_bytes)) for it in PLANS}, {3, 4, 5, 6, 7})

    def test_every_form_of_every_fault_is_drawn(self) -> None:
        for kind in Kind:
            faults = [it for plan in PLANS for it in plan.faults if it.kind is kind]
            forms = {(it.target, it.direction, bool(it.cycle)) for it in faults}
            expected = {Kind.DELETED_LOG: 2, Kind.PAUSE: 5}.get(kind, 6)
            self.assertEqual(len(forms), 18 if kind in LINK_KINDS else expected, kind)
            low, high = SEVERITIES.get(kind, (0, 0))
            self.assertTrue(low <= min(it.severity for it in faults) <= 1.2 * low, kind)
            self.assertTrue(0.8 * high <= max(it.severity for it in faults) <= high, kind)

    def test_permanent_damage_and_the_load_are_bearable(self) -> None:
        for plan in PLANS:
            permanent = tuple(it for it in plan.faults if it.kind is Kind.DELETED_LOG)
            self.assertTrue(Oracle(replace(plan, faults=permanent)).electable(State.WORKING), plan)
            self.assertGreater(plan.layout.phase1 + plan.layout.phase2, len(plan.layout.nodes))
            self.assertLessEqual(round(plan.bytes_per_second * plan.end), LOAD_BYTES_MAX)


class OracleTest(unittest.TestCase):
    def test_the_margin_without_faults_follows_from_the_layout(self) -> None:
        for layout in (plan.layout for plan in PLANS[:200]):
            votes = len(layout.nodes) - max(layout.phase1, layout.phase2)
            self.assertEqual(Oracle(plan_with(layout=layout)).margin(),
                             min(votes, len(layout.stores) - 1))

    def test_margin_and_required_service(self) -> None:
        for layout, drawn, margin, served in [
            (THREE, fault(Kind.HUNG_SYNCS, "n1"), 0, "n2 n3"),
            (THREE, fault(Kind.PAUSE, "n2 n3"), -1, ""),
            (THREE, replace(fault(Kind.PAUSE, "n2"), cycle=(1, 1)), 1, "n1 n3"),
            (THREE, fault(Kind.CUT, "n2 n3", direction="out"), 0, "n1 n2 n3"),
            (FIVE, fault(Kind.CUT, "n2 n3"), 2, "n1 n2 n3 n4 n5"),
            (FIVE, fault(Kind.DELETED_LOG, "n2 n3"), 0, "n1 n4 n5"),
            # A relay is required around a dead link, but not around a slow one.
            (THREE, fault(Kind.CUT, "n1 n2"), 0, "n1 n2 n3"),
            (THREE, fault(Kind.BANDWIDTH, "n1 n2", 1e5), 1, "n1 n3"),
            (THREE, fault(Kind.BANDWIDTH, "n1", 1e5), 1, "n2 n3"),
            (THREE, fault(Kind.SLOW_SYNCS, "n1 n2 n3", 2), 1, ""),
            (THREE, fault(Kind.SLOW_SYNCS, "n1 n2 n3", 0.1), 1, "n1 n2 n3"),
            # The leader needs only phase 2, and a successor needs both phases.
            (replace(THREE, phase1=3), fault(Kind.CUT, "n3"), -1, "n1 n2"),
            (replace(THREE, phase1=3), fault(Kind.CUT, "n1"), -1, ""),
            (replace(THREE, phase2=3), fault(Kind.LOSS, "n1 n2", 0.3), 0, ""),
            (replace(THREE, witnesses=1), fault(Kind.CUT, "n1"), 0, "n2"),
        ]:
            oracle = Oracle(plan_with(drawn, layout=layout))
            self.assertEqual((oracle.margin(), oracle.must_serve({"n1"})),
                             (margin, served.split()), oracle.plan.describe())

    def test_the_margin_falls_with_the_first_fault_that_certainly_costs_a_vote(self) -> None:
        cut = replace(fault(Kind.CUT, "n3"), start=5)
        self.assertEqual(margin_falls_at(plan_with(fault(Kind.LOSS, "n2", 0.4), cut)), 5)


class LinksTest(unittest.TestCase):
    def test_direction_size_and_cycle(self) -> None:
        links = Links(plan_with(replace(fault(Kind.LOSS_BY_SIZE, "n1", 999, "in"), cycle=(1, 2))))
        lost = [at for at in range(30) if links.arrival(("n2", "n1"), 1000, at, at) is None]
        self.assertEqual(lost, list(range(2, 24, 3)))
        for link, size in [(("n2", "n1"), 999), (("n1", "n2"), 1000), (("n2", "n3"), 1000)]:
            self.assertEqual(links.arrival(link, size, 50, 2), 50)

    def test_a_node_shares_its_bandwidth_between_its_peers(self) -> None:
        links = Links(plan_with(fault(Kind.BANDWIDTH, "n1", 1e5)))
        arrivals = [links.arrival(("n1", peer), 1000, 0, 3) or 0 for peer in ["n2", "n3"] * 20]
        self.assertAlmostEqual(arrivals[9], 0.1)
        self.assertEqual(arrivals[-1], 0)


def change(samples: list[Sample], start: float = 2, end: float = 24, seconds: float = 0.01,
           is_good: bool = False, why: str = "") -> None:
    samples[:] = [replace(it, ended=it.began + seconds, is_good=is_good, why=why)
                  if start < it.began < end else it for it in samples]


class CheckerTest(unittest.TestCase):
    """Each test starts with a history in which all is well, and n1 leads."""

    def setUp(self) -> None:
        good = [Sample(half / 2, half / 2 + 0.01, True) for half in range(60)]
        nodes = {node: NodeHistory(good[:], good[:], [], good[:], good[:]) for node in THREE.nodes}
        self.history, self.n1, self.n2 = History(nodes, good[:]), nodes["n1"], nodes["n2"]
        self.n1.statuses = [replace(it, ballot="1") for it in good]

    def result(self, *faults: Fault) -> Result:
        return Checker(plan_with(*faults), self.history).result()

    def kinds(self, *faults: Fault) -> set[str]:
        return {kind for kind, _ in self.result(*faults).violations}

    def test_an_outage_must_be_reported_everywhere(self) -> None:
        loss = fault(Kind.LOSS, "n2", 0.5)
        change(self.n2.reads)
        change(self.n2.writes)
        self.assertEqual(self.kinds(loss), {STATUS, READYZ})
        # If all links are slow, the reads may be waiting for bytes that still move.
        self.assertEqual(self.kinds(fault(Kind.BANDWIDTH, "n1 n2 n3", 3e4)), {STATUS})
        self.assertEqual(self.kinds(fault(Kind.SLOW_SYNCS, "n1 n2 n3", 5)), {STATUS, READYZ})
        change(self.n2.readiness, 9)
        change(self.n2.statuses, 7.9)
        self.assertEqual(self.kinds(loss), {STATUS})
        change(self.history.controller, 9)
        self.assertEqual(self.kinds(loss), set())
        lines = list(summary({1: self.result(loss), 2: Result([(MARGIN, "")])}))
        self.assertIn("margin: 1 (seeds 2)", lines)
        self.assertIn("6.0 s in the median", lines[-3])
        self.assertEqual(lines[-1], "1 passed, 1 failed")
        change(self.n2.statuses, 15, 16, is_good=True)
        self.assertAlmostEqual(self.result(loss).node_delays[0], 14)
        self.assertEqual(self.kinds(loss), {STATUS})

    def test_slow_writes_must_be_reported_if_no_probe_can_be_fast(self) -> None:
        change(self.n2.writes, seconds=3, is_good=True)
        self.assertEqual(self.kinds(fault(Kind.SLOW_SYNCS, "n1 n2 n3", 1.2)), set())
        self.assertEqual(self.kinds(fault(Kind.SLOW_SYNCS, "n1 n2 n3", 1.8)), {STATUS})

    def test_the_leader_must_report_a_lower_margin(self) -> None:
        change(self.n1.statuses, 18)
        self.assertEqual(self.kinds(fault(Kind.DELETED_LOG, "n3")), {MARGIN})
        change(self.n1.statuses, 16)
        self.assertEqual(self.kinds(fault(Kind.DELETED_LOG, "n3")), set())

    def test_an_alarm_without_a_fault_needs_a_reason(self) -> None:
        self.assertEqual(self.kinds(), set())
        change(self.n2.statuses, 5, 7, why="n2 is short of CPU")
        self.assertEqual(self.kinds(), {FALSE_ALARM})
        self.history.busy_share = 1
        self.assertEqual(self.kinds(), set())
        change(self.n2.readiness, 5, 7)
        self.assertEqual(self.kinds(), {FALSE_ALARM})
        change(self.n1.writes, 3, 4, seconds=2, is_good=True)
        self.assertEqual(self.kinds(), set())

    def test_the_leader_must_not_change_without_a_fault(self) -> None:
        self.n2.statuses[9] = replace(self.n2.statuses[9], ballot="2")
        self.assertEqual(self.kinds(), {FALSE_ALARM})

    def test_service_must_resume_where_quorums_work(self) -> None:
        change(self.n2.writes, end=8)
        self.assertEqual(self.kinds(fault(Kind.LOSS, "n1", 0.5)), set())
        change(self.n2.writes, end=9)
        self.assertEqual(self.kinds(fault(Kind.LOSS, "n1", 0.5)), {NO_RESUMPTION})
        self.assertEqual(self.kinds(fault(Kind.LOSS, "n2", 0.5)), set())

    def test_all_must_recover_after_the_faults(self) -> None:
        change(self.n2.writes, 20, 99)
        change(self.n2.statuses, 20, 99)
        self.assertEqual(self.kinds(fault(Kind.LOSS, "n2", 0.5)), {NO_RESUMPTION, FALSE_ALARM})
