"""The faults of `scripts/nemesis --health`, which leave a node running but working badly.

Each function injects a fault on one node, and returns the list of functions (`Undo`) that repair
it. `System` is our cluster or an etcd cluster.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import signal
import subprocess
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from threading import Event
from typing import Callable

from cluster import port_of
from faults import kill, limit_bandwidth, slow_disk
from health_systems import CALL_ERRORS, DISK_BYTES, Paxos, System, mount
from name_servers import NAME_SERVERS
from network import HUB, Undo, drop, enter_host, on_host
from processes import start_thread

LOW_BYTES_PER_SECOND = 100_000
# Matches the local port, the bytes sent and the packets sent in a line from `ss`.
SOCKET_STATISTICS = re.compile(r":(\d+) +\S+:\d+ .*bytes_sent:(\d+) .*data_segs_out:(\d+)")


def peers(system: System, node: str) -> list[str]:
    return [peer for peer in system.members if peer != node]


def drop_large_packets(system: System, node: str) -> list[Undo]:
    large = "meta length gt 1400"
    return [drop(node, peers(system, node), large),
            *(drop(peer, [node], large) for peer in peers(system, node))]


def block_bulk_lane(system: System, node: str) -> list[Undo]:
    """Blocks the node's connections for large messages, but not those for heartbeats.

    A node has separate connections (*lanes*) to each peer for small and for large messages. The
    connection with the smallest average packet is taken to carry the heartbeats, and stays open.
    """
    # The node `dials_out` is behind a firewall, so it also opens the two lanes on which its peer
    # sends. Those must stay open too, which makes three.
    kept_count = 3 if isinstance(system, Paxos) and node == system.dials_out else 1
    undo = []
    for peer in peers(system, node):
        port = port_of(peer)
        output = subprocess.check_output(on_host(node, "ss", "-tinHO", f"dport = :{port}")).decode()
        connections = [(local_port, int(sent_bytes) / int(packets))
                       for local_port, sent_bytes, packets in SOCKET_STATISTICS.findall(output)]
        connections.sort(key=lambda connection: connection[1])
        kept = ", ".join(local_port for local_port, _packet_size in connections[:kept_count])
        undo.append(drop(peer, [node], f"tcp dport {port} tcp sport != {{ {kept} }}"))
    return undo


def low_bandwidth(_: System, node: str, rate: int = LOW_BYTES_PER_SECOND) -> list[Undo]:
    return limit_bandwidth(node, rate)


def delay_syncs(system: System, node: str, millis: int) -> list[Undo]:
    return slow_disk(system.processes[node].pid, millis)


def full_disk(system: System, node: str) -> list[Undo]:
    """Fills the node's disk, and then uses up its preallocated log file with large writes."""
    def fill_log() -> None:
        writer = next(peer for peer in system.data_nodes() if peer != node)
        enter_host(writer)
        for _ in range(40):
            with contextlib.suppress(*CALL_ERRORS):
                system.write(writer, "filler", size=1_000_000, timeout=1)

    def restart_if_exited() -> None:
        if system.processes[node].has_exited():
            system.start(node)

    path = system.directory(node)
    filler = path / "filler"
    # Shrink the tmpfs to 8 MiB of free space, so that filling it needs little memory.
    mount("-o", f"remount,size={shutil.disk_usage(path).used + (8 << 20)}", path)
    with contextlib.suppress(OSError), filler.open("wb", 0) as file:
        while file.write(bytes(1 << 16)):
            pass
    start_thread(fill_log).join()
    return [filler.unlink, partial(mount, "-o", f"remount,size={DISK_BYTES}", path),
            restart_if_exited]


def throttle_cpu(system: System, node: str) -> list[Undo]:
    """Lets the node run for only 10 ms in every 100 ms, as a cgroup's CPU limit would."""
    def throttle() -> None:
        while not stop.wait(0.01):
            process.send_signal(signal.SIGSTOP)
            time.sleep(0.09)
            process.send_signal(signal.SIGCONT)

    process, stop = system.processes[node], Event()
    return [stop.set, start_thread(throttle).join]


def block_dns(hosts: list[str], servers: list[str]) -> Undo:
    return drop(HUB, hosts, f"ip daddr {{ {', '.join(servers)} }}")


def restart_without_dns(servers: list[str], system: System, node: str) -> list[Undo]:
    """Blocks these DNS servers for all nodes, and restarts one node to force new lookups."""
    undo = block_dns(system.members, servers)
    kill({node: system.processes[node]})
    system.start(node)
    return [undo]


def expired_certificate(system: System, node: str) -> list[Undo]:
    """Gives the node a host certificate that expires in three seconds."""
    def install(text: str) -> None:
        certificate.write_text(text)
        system.processes[node].send_signal(signal.SIGHUP)

    certificate = system.directory(node) / "keys/host-cert.pub"
    original, name = certificate.read_text(), f"{node}.nemesis.paxos"
    shutil.copy(certificate.with_name("node_key.pub"), "short.pub")
    subprocess.run(["ssh-keygen", "-q", "-s", "keys/nemesis/host-authority", "-h", "-n", name,
                    "-I", f"{name}/999", "-z", "999", "-V", "-5m:+3s", "short.pub"], check=True)
    install(Path("short-cert.pub").read_text())
    return [partial(install, original)]


@dataclass(frozen=True)
class Fault:
    begin: Callable[[System, str], list[Undo]]  # injects the fault on the given node
    # A pattern for the problem that `paxos status` must report, or None if it must stay healthy.
    cause: str | None
    applies_to_etcd: bool = True


FAULTS = {
    "large-packets": Fault(drop_large_packets, "large packets are lost"),
    "lane-cut": Fault(block_bulk_lane, "connection is blocked", applies_to_etcd=False),
    "thin-line": Fault(low_bandwidth, r"receives \d+ KB/s"),
    "slow-disk": Fault(partial(delay_syncs, millis=900), r"takes \d+ ms to sync"),
    "hung-disk": Fault(partial(delay_syncs, millis=600_000), "(not finished|stalled on) a write"),
    "full-disk": Fault(full_disk, "is full"),
    "tenth-of-processor": Fault(throttle_cpu, "short of CPU time"),
    # With only the first DNS server blocked, lookups are slow. With both, they fail.
    "slow-names": Fault(partial(restart_without_dns, NAME_SERVERS[:1]), None,
                        applies_to_etcd=False),
    "dead-names": Fault(partial(restart_without_dns, NAME_SERVERS), None, applies_to_etcd=False),
    "expired-certificate": Fault(expired_certificate, r"has expired|expired \d+ hours ago",
                                 applies_to_etcd=False),
}
