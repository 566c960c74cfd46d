"""Builds the virtual network of scripts/nemesis and scripts/sites, and drops packets in it.

Each *host* is a network namespace, named cN for a client and nN for a node. The hosts are connected
by a bridge in the script's own namespace, which is called the *hub*. No fault cuts the hub off, and
no route leads from it to the real network.
"""

from __future__ import annotations

import ctypes
import ipaddress
import subprocess
from typing import Callable, Sequence

from fixtures.cluster import Failure

HUB = "hub"
CLIENT_HOSTS = ["c1", "c2", "c3"]
NETWORK = ipaddress.ip_network("10.81.0.0/16")

CLONE_NEWNET = 0x40000000  # from linux/sched.h

# A function that repairs a fault.
Undo = Callable[[], object]


def number_of(host: str) -> int:
    return int(host[1:])


def address(host: str) -> str:
    """Returns a host's IP address: 10.81.0.N for client cN, and 10.81.1.N for node nN."""
    if host == HUB:
        return str(NETWORK[254])
    return str(NETWORK[number_of(host) + (0 if host in CLIENT_HOSTS else 256)])


def on_host(host: str, *command: str) -> list[str]:
    """Returns a command line that runs `command` on a host."""
    return list(command) if host == HUB else ["ip", "netns", "exec", host, *command]


def enter_host(host: str) -> None:
    """Moves the calling thread into a host's network namespace."""
    with open(f"/run/netns/{host}") as namespace:
        if ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise Failure(f"cannot enter the network of {host}")


def ip(command: str) -> None:
    subprocess.run(["ip", *command.split()], check=True)


def make_hub() -> None:
    ip("link set lo up")
    # Fix the bridge's MAC address. Otherwise it changes whenever a port with a lower address joins.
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


def nft(host: str, rules: str) -> None:
    subprocess.run(on_host(host, "nft", "-f", "-"), input=rules + "\n", text=True, check=True)


def drop(host: str, senders: Sequence[str], match: str = "") -> Undo:
    """Makes a host drop the packets from `senders`, or only those that `match` (nft syntax)."""
    return drop_matching(host, f"ip saddr {{ {', '.join(map(address, senders))} }} {match}")


def drop_matching(host: str, match: str, table: str = "faults") -> Undo:
    """Makes a host drop the matching packets. The undo removes all rules of the table."""
    chain = f"chain input {{ type filter hook input priority 0; {match} drop; }}"
    nft(host, f"table ip {table} {{ {chain}; }}")
    return lambda: nft(host, f"flush table ip {table}")


def cut(these: Sequence[str], those: Sequence[str]) -> list[Undo]:
    """Drops all packets between two groups of hosts, in both directions."""
    return [drop(host, those) for host in these] + [drop(host, these) for host in those]
