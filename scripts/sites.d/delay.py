"""Delays each IP packet between hosts, those of TCP's handshake too. The hub has no delay.

Not every kernel has netem. So the hosts route to each other through tun devices, and one process
passes the packets on when their time has come.
"""

from __future__ import annotations

import contextlib
import heapq
import itertools
import multiprocessing
import os
import select
import socket
from typing import Callable, Sequence

from network import DESTINATION, PACKET_BYTES_MAX, add_tunnel, address, route_through_tunnel
from processes import now

# The seconds of a round trip between two hosts. It is asked for each packet.
RoundTrip = Callable[[str, str], float]


def begin(hosts: Sequence[str], round_trip: RoundTrip) -> None:
    """Connections that exist go on, with the delay."""
    devices = {host: add_tunnel(host) for host in hosts}
    forking = multiprocessing.get_context("fork")
    forking.Process(target=forward, args=(devices, round_trip), daemon=True).start()
    for host, other in itertools.permutations(hosts, 2):
        route_through_tunnel(host, other)


def forward(devices: dict[str, int], round_trip: RoundTrip) -> None:
    with contextlib.suppress(PermissionError):
        os.nice(-15)
    senders = {device: host for host, device in devices.items()}
    receivers = {socket.inet_aton(address(host)): host for host in devices}
    under_way: list[tuple[float, int, str, bytes]] = []
    last: dict[tuple[str, str], float] = {}
    numbers = itertools.count()
    while True:
        wait = max(under_way[0][0] - now(), 0) if under_way else None
        for device in select.select(list(senders), [], [], wait)[0]:
            packet = os.read(device, PACKET_BYTES_MAX)
            if packet[0] >> 4 == 4 and (receiver := receivers.get(packet[DESTINATION])):
                line = senders[device], receiver
                # With jitter too, no packet overtakes another.
                last[line] = max(last.get(line, 0), now() + round_trip(*line) / 2)
                heapq.heappush(under_way, (last[line], next(numbers), receiver, packet))
        while under_way and under_way[0][0] <= now():
            _, _, receiver, packet = heapq.heappop(under_way)
            os.write(devices[receiver], packet)
