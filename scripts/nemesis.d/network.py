"""Hosts as network namespaces on one bridge, and packet filters between them.

The bridge is in the run's own namespace, the hub. No fault cuts the hub off, and no route leads
out of it.
"""

from __future__ import annotations

import fcntl
import ipaddress
import os
import struct
import subprocess
from typing import Callable, Sequence

HUB = "hub"
CLIENT_HOSTS = ["c1", "c2", "c3"]
NETWORK = ipaddress.ip_network("10.81.0.0/16")

# From linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
DESTINATION = slice(16, 20)
PACKET_BYTES_MAX = 1 << 16

Undo = Callable[[], object]


def address(host: str) -> str:
    """Client cN is 10.81.0.N, and nodes begin at 10.81.1.1."""
    if host == HUB:
        return str(NETWORK[254])
    return str(NETWORK[int(host[1:]) + (0 if host in CLIENT_HOSTS else 256)])


def inside(host: str, *words: str) -> list[str]:
    return list(words) if host == HUB else ["ip", "netns", "exec", host, *words]


def ip(command: str) -> None:
    subprocess.run(["ip", *command.split()], check=True)


def make_hub() -> None:
    ip("link set lo up")
    # Without an address of its own, a bridge changes it whenever a port with a lower one joins.
    ip("link add br0 address 02:00:00:00:00:01 type bridge")
    ip(f"address add {address(HUB)}/{NETWORK.prefixlen} dev br0")
    ip("link set br0 up")


def add_host(host: str) -> None:
    ip(f"netns add {host}")
    ip(f"link add to-{host} type veth peer name eth0 netns {host}")
    ip(f"link set to-{host} master br0 up")
    ip(f"-n {host} address add {address(host)}/{NETWORK.prefixlen} dev eth0")
    ip(f"-n {host} link set eth0 up")
    ip(f"-n {host} link set lo up")


def add_tunnel(host: str) -> int:
    """Gives a host the tun device `far`, and returns the file that carries its IP packets."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"far", IFF_TUN | IFF_NO_PI))
    ip(f"link set far netns {host}")
    ip(f"-n {host} link set far up")
    return device


def route_through_tunnel(host: str, other: str) -> None:
    ip(f"-n {host} route add {address(other)} dev far src {address(host)}")


def nft(host: str, rules: str) -> None:
    subprocess.run(inside(host, "nft", "-f", "-"), input=rules + "\n", text=True, check=True)


def drop(host: str, senders: Sequence[str], match: str = "") -> Undo:
    """Makes a host drop the packets of these senders: all, or those that match."""
    return drop_matching(host, f"ip saddr {{ {', '.join(map(address, senders))} }} {match}")


def drop_matching(host: str, match: str, table: str = "faults") -> Undo:
    """The undo ends all rules of that table."""
    chain = f"chain input {{ type filter hook input priority 0; {match} drop; }}"
    nft(host, f"table ip {table} {{ {chain}; }}")
    return lambda: nft(host, f"flush table ip {table}")


def cut(these: Sequence[str], those: Sequence[str]) -> list[Undo]:
    return [drop(host, those) for host in these] + [drop(host, these) for host in those]
