"""The faults that leave a node half alive. Each function begins one, and returns its end."""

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

from cluster import PORT_BASE
from faults import kill, limit_bandwidth, slow_disk
from health_systems import CALL_ERRORS, DISK_BYTES, NAME_SERVERS, Paxos, System, enter, mount
from network import HUB, Undo, drop, inside
from processes import in_thread

THIN_BYTES_PER_SECOND = 100_000


def peers(system: System, node: str) -> list[str]:
    return [peer for peer in system.members if peer != node]


def large_packets(system: System, node: str) -> list[Undo]:
    large = "meta length gt 1400"
    return [drop(node, peers(system, node), large),
            *(drop(peer, [node], large) for peer in peers(system, node))]


def lane_cut(system: System, node: str) -> list[Undo]:
    """Of the node's connections to each peer, only that with the smallest packets goes on."""
    # So do its two call-backs, which are the peer's lanes.
    undo, count = [], 3 if isinstance(system, Paxos) and node == system.dials_out else 1
    for peer in peers(system, node):
        port = PORT_BASE + int(peer[1:])
        listed = subprocess.check_output(inside(node, "ss", "-tinHO", f"dport = :{port}")).decode()
        found = re.findall(r":(\d+) +\S+:\d+ .*bytes_sent:(\d+) .*data_segs_out:(\d+)", listed)
        found.sort(key=lambda it: int(it[1]) / int(it[2]))
        kept = ", ".join(it[0] for it in found[:count])
        undo.append(drop(peer, [node], f"tcp dport {port} tcp sport != {{ {kept} }}"))
    return undo


def thin_line(_: System, node: str, rate: int = THIN_BYTES_PER_SECOND) -> list[Undo]:
    return limit_bandwidth(node, rate)


def delay_syncs(system: System, node: str, millis: int) -> list[Undo]:
    return slow_disk(system.processes[node].pid, millis)


def full_disk(system: System, node: str) -> list[Undo]:
    """Both systems write into files that they have made before, so those are filled too."""
    def fill() -> None:
        writer = next(peer for peer in system.stores() if peer != node)
        enter(writer)
        for _ in range(40):
            with contextlib.suppress(*CALL_ERRORS):
                system.write(writer, "filler", 1_000_000, 1)

    def restart_if_ended() -> None:
        if system.processes[node].has_ended():
            system.start(node)

    path = system.directory(node)
    filler = path / "filler"
    mount("-o", f"remount,size={shutil.disk_usage(path).used + (8 << 20)}", path)
    with contextlib.suppress(OSError), filler.open("wb", 0) as file:
        while file.write(bytes(1 << 16)):
            pass
    in_thread(fill).join()
    return [filler.unlink, partial(mount, "-o", f"remount,size={DISK_BYTES}", path),
            restart_if_ended]


def tenth_of_processor(system: System, node: str) -> list[Undo]:
    """As a limit of a control group does: 10 ms in each 100 ms."""
    def throttle() -> None:
        while not stop.wait(0.01):
            process.send_signal(signal.SIGSTOP)
            time.sleep(0.09)
            process.send_signal(signal.SIGCONT)

    process, stop = system.processes[node], Event()
    return [stop.set, in_thread(throttle).join]


def silence_names(hosts: list[str], servers: list[str]) -> Undo:
    return drop(HUB, hosts, f"ip daddr {{ {', '.join(servers)} }}")


def restart_without(servers: list[str], system: System, node: str) -> list[Undo]:
    """No node reaches these name servers, and a restart makes all of them look names up."""
    undo = silence_names(system.members, servers)
    kill({node: system.processes[node]})
    system.start(node)
    return [undo]


def expired_certificate(system: System, node: str) -> list[Undo]:
    """The node takes a host certificate that is valid for three more seconds."""
    def install(text: str) -> None:
        certificate.write_text(text)
        system.processes[node].send_signal(signal.SIGHUP)

    certificate = system.directory(node) / "keys/host-cert.pub"
    before, name = certificate.read_text(), f"{node}.nemesis.paxos"
    shutil.copy(certificate.with_name("node_key.pub"), "short.pub")
    subprocess.run(["ssh-keygen", "-q", "-s", "keys/nemesis/host-authority", "-h", "-n", name,
                    "-I", f"{name}/999", "-z", "999", "-V", "-5m:+3s", "short.pub"], check=True)
    install(Path("short-cert.pub").read_text())
    return [partial(install, before)]


@dataclass(frozen=True)
class Fault:
    begin: Callable[[System, str], list[Undo]]
    # What a status must say, as a regular expression; none for a fault that must cost nothing.
    cause: str | None
    applies_to_etcd: bool = True


FAULTS = {
    "large-packets": Fault(large_packets, "large packets are lost"),
    "lane-cut": Fault(lane_cut, "connection is blocked", applies_to_etcd=False),
    "thin-line": Fault(thin_line, r"receives \d+ KB/s"),
    "slow-disk": Fault(partial(delay_syncs, millis=900), r"takes \d+ ms to sync"),
    "hung-disk": Fault(partial(delay_syncs, millis=600_000), "(not finished|stalled on) a write"),
    "full-disk": Fault(full_disk, "is full"),
    "tenth-of-processor": Fault(tenth_of_processor, "short of CPU time"),
    "slow-names": Fault(partial(restart_without, NAME_SERVERS[:1]), None, applies_to_etcd=False),
    "dead-names": Fault(partial(restart_without, NAME_SERVERS), None, applies_to_etcd=False),
    "expired-certificate": Fault(expired_certificate, r"has expired|expired \d+ hours ago",
                                 applies_to_etcd=False),
}
