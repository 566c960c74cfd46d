"""Routes packets between hosts through a user-space process, which can delay or drop them.

The kernel's netem can do the same, but not every kernel has it. Each host (see network.py) gets a
tun device, and the router process copies packets from the sender's device to the receiver's.
"""

from __future__ import annotations

import fcntl
import heapq
import itertools
import os
import select
import socket
import struct
from typing import Callable, Optional, Tuple

from network import address, ip
from processes import now

# From linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
PACKET_BYTES_MAX = 1 << 16
# The position of the destination address in an IPv4 header.
DESTINATION = slice(16, 20)

# A sending host and a receiving host.
Link = Tuple[str, str]
# Given a packet's link and size, returns the time at which it arrives, or None to drop it.
ArrivalTime = Callable[[Link, int], Optional[float]]


def add_tunnel(host: str) -> int:
    """Gives a host the tun device `far`, and returns the file descriptor for its packets."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far", IFF_TUN | IFF_NO_PI))
    ip(f"link set far netns {host}")
    ip(f"-n {host} link set far up")
    return device


def route_through_tunnel(sender: str, receiver: str) -> None:
    # Use Linux's default congestion control, so that a result does not depend on the machine's.
    ip(f"-n {sender} route add {address(receiver)} dev far src {address(sender)} congctl cubic")


def forward_packets(devices: dict[str, int], arrival_time: ArrivalTime) -> None:
    """Runs the router forever. `devices` has the result of `add_tunnel` for each host."""
    senders = {device: host for host, device in devices.items()}
    receivers = {socket.inet_aton(address(host)): host for host in devices}
    # A heap of (arrival time, sequence number, receiver, packet). The number keeps ties in order.
    in_flight: list[tuple[float, int, str, bytes]] = []
    numbers = itertools.count()
    while True:
        timeout = max(in_flight[0][0] - now(), 0) if in_flight else None
        readable, _, _ = select.select(list(senders), [], [], timeout)
        for device in readable:
            packet = os.read(device, PACKET_BYTES_MAX)
            is_ipv4 = packet[0] >> 4 == 4
            if is_ipv4 and (receiver := receivers.get(packet[DESTINATION])):
                arrival = arrival_time((senders[device], receiver), len(packet))
                if arrival is not None:
                    heapq.heappush(in_flight, (arrival, next(numbers), receiver, packet))
        while in_flight and in_flight[0][0] <= now():
            _, _, receiver, packet = heapq.heappop(in_flight)
            os.write(devices[receiver], packet)
