"""Tests how `scripts/nemesis --generated` drops and delays packets (health_injector.Links).

`Links.arrival` returns when a packet that was `sent` arrives, in seconds, or None if it is dropped.
`plan_time`, in milliseconds, selects the faults that apply. Node 1 in a plan is the host "n1".
"""

from __future__ import annotations

import unittest

from health_injector import HEADER_BYTES, Links
from health_plan import Schedule
from records import Json


def link(sender: int, receiver: int, **conditions: object) -> Json:
    """Returns a plan's entry for a link. The link is perfect except for the given conditions."""
    return {"sender": sender, "receiver": receiver, "delay_micros": 0, "bottleneck": "uplink",
            "bytes_per_second": float("inf"), "queue_micros": 100_000, "loss_per_mille": 0,
            "packet_bytes_max": 1448, **conditions}


def faulty_from_1000_to_2000_ms(*links: Json) -> Links:
    return Links(Schedule([{"at": 0, "nodes": [], "links": []},
                           {"at": 1000, "nodes": [], "links": list(links)},
                           {"at": 2000, "nodes": [], "links": []}]))


class LinksTest(unittest.TestCase):
    def test_a_fault_applies_to_its_direction_sizes_and_times(self) -> None:
        links = faulty_from_1000_to_2000_ms(link(2, 1, packet_bytes_max=999))
        fitting, too_large = HEADER_BYTES + 999, HEADER_BYTES + 1000
        lost = [time for time in range(-500, 3000, 500)
                if links.arrival(("n2", "n1"), too_large, sent=0, plan_time=time) is None]
        self.assertEqual(lost, [1000, 1500])
        self.assertEqual(links.arrival(("n2", "n1"), fitting, sent=50, plan_time=1000), 50)
        self.assertEqual(links.arrival(("n1", "n2"), too_large, sent=50, plan_time=1000), 50)
        # Both directions pass through the router, although only one has a fault.
        self.assertEqual(links.affected(), {("n1", "n2"), ("n2", "n1")})

    def test_a_cut_also_drops_packets_without_a_payload(self) -> None:
        links = faulty_from_1000_to_2000_ms(link(1, 2, packet_bytes_max=0))
        self.assertIsNone(links.arrival(("n1", "n2"), HEADER_BYTES, sent=0, plan_time=1000))

    def test_a_node_shares_its_bandwidth_between_its_peers(self) -> None:
        # Both links have the same bottleneck, "uplink".
        links = faulty_from_1000_to_2000_ms(link(1, 2, bytes_per_second=100_000),
                                            link(1, 3, bytes_per_second=100_000))
        arrivals = [links.arrival(("n1", peer), size=1000, sent=0, plan_time=1000)
                    for peer in ["n2", "n3"] * 20]
        # Ten packets take 0.1 s, and the 40th no longer fits into the queue.
        self.assertAlmostEqual(arrivals[9] or 0, 0.1)
        self.assertIsNone(arrivals[-1])
