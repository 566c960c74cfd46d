"""Delays every IP packet between hosts, so that scripts/sites can simulate distant sites.

The hosts are network namespaces, and a router process delays their packets; see router.py in
scripts/nemesis.d. Traffic between a host and the script itself is not delayed.
"""

from __future__ import annotations

import contextlib
import itertools
import multiprocessing
import os
from typing import Callable, Sequence

from processes import now
from router import Link, add_tunnel, forward_packets, route_through_tunnel

# Returns the round-trip time between two hosts, in seconds. It is called for each packet.
RoundTrip = Callable[[str, str], float]


def begin(hosts: Sequence[str], round_trip: RoundTrip) -> None:
    """Starts to delay the packets between these hosts, including those of open connections."""
    devices = {host: add_tunnel(host) for host in hosts}
    forking = multiprocessing.get_context("fork")
    forking.Process(target=forward, args=(devices, round_trip), daemon=True).start()
    for host, other in itertools.permutations(hosts, 2):
        route_through_tunnel(host, other)


def forward(devices: dict[str, int], round_trip: RoundTrip) -> None:
    """Runs the router process. `devices` has the file descriptor of each host's tun device."""
    def arrival_time(link: Link, _size: int) -> float:
        # A packet never overtakes an earlier one, even if the delay varies.
        last_arrival[link] = max(last_arrival.get(link, 0), now() + round_trip(*link) / 2)
        return last_arrival[link]

    last_arrival: dict[Link, float] = {}
    # A high priority keeps the delays accurate on a busy machine.
    with contextlib.suppress(PermissionError):
        os.nice(-15)
    forward_packets(devices, arrival_time)
