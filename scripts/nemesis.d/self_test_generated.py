"""Tests the router of --generated. The simulator has the tests of the planner and the checker."""

from __future__ import annotations

import unittest

from health_injector import HEADER_BYTES, Links
from health_plan import Schedule
from records import Json


def link(sender: int, receiver: int, **conditions: object) -> Json:
    return {"sender": sender, "receiver": receiver, "delay_micros": 0, "bottleneck": "uplink",
            "bytes_per_second": float("inf"), "queue_micros": 100_000, "loss_per_mille": 0,
            "packet_bytes_max": 1448, **conditions}


def during_the_second_second(*links: Json) -> Links:
    entries: list[Json] = [{"at": at, "nodes": [], "links": []} for at in (0, 1000, 2000)]
    entries[1]["links"] = list(links)
    return Links(Schedule(entries))


class LinksTest(unittest.TestCase):
    def test_a_fault_applies_to_its_direction_sizes_and_times(self) -> None:
        links, size = during_the_second_second(link(2, 1, packet_bytes_max=999)), HEADER_BYTES + 999
        lost = [at for at in range(-500, 3000, 500)
                if links.arrival(("n2", "n1"), size + 1, 0, at) is None]
        self.assertEqual(lost, [1000, 1500])
        self.assertEqual(links.arrival(("n2", "n1"), size, 50, 1000), 50)
        self.assertEqual(links.arrival(("n1", "n2"), size + 1, 50, 1000), 50)
        self.assertEqual(links.affected(), {("n1", "n2"), ("n2", "n1")})

    def test_a_cut_also_drops_packets_without_a_payload(self) -> None:
        links = during_the_second_second(link(1, 2, packet_bytes_max=0))
        self.assertIsNone(links.arrival(("n1", "n2"), HEADER_BYTES, 0, 1000))

    def test_a_node_shares_its_bandwidth_between_its_peers(self) -> None:
        links = during_the_second_second(*(link(1, peer, bytes_per_second=1e5) for peer in (2, 3)))
        arrivals = [links.arrival(("n1", peer), 1000, 0, 1000) or 0 for peer in ["n2", "n3"] * 20]
        self.assertAlmostEqual(arrivals[9], 0.1)
        self.assertEqual(arrivals[-1], 0)
