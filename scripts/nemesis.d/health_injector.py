"""Injects the faults of a generated plan. Unlike the catalogue's faults, these can be combined.

Packets pass through a router process, because not every kernel has netem. Syncs are held by a
seccomp filter, which leaves all other system calls at full speed.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import heapq
import itertools
import math
import multiprocessing
import os
import platform
import random
import select
import shutil
import signal
import socket
import struct
import time
from functools import partial
from typing import Callable

from cluster import Cluster, directory
from fixtures.cluster import Failure
from health_plan import Link, NodeConditions, Plan, Schedule
from network import DESTINATION, PACKET_BYTES_MAX, add_tunnel, address, ip, route_through_tunnel
from processes import in_thread, now

POLL_SECONDS = 0.02
# The queue in front of a link with low bandwidth holds these bytes on top of its planned length.
QUEUE_BYTES = 16_000
# The headers of IP and TCP, with the timestamp option.
HEADER_BYTES = 52
# Packets that may wait for the router process, so that a burst is not mistaken for loss.
TUNNEL_PACKETS_MAX = 10_000

# The numbers of seccomp, fsync and fdatasync.
SYSTEM_CALLS = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}
# From linux/seccomp.h and linux/bpf_common.h.
SET_MODE_FILTER, FLAG_NEW_LISTENER = 1, 8
RET_ALLOW, RET_USER_NOTIF = 0x7FFF0000, 0x7FC00000
NOTIF_RECV, NOTIF_SEND, NOTIF_BYTES = 0xC0502100, 0xC0182101, 80
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06


class Links:
    """Decides whether and when each packet arrives."""

    def __init__(self, schedule: Schedule) -> None:
        self._schedule, self._chance = schedule, random.Random(0)
        self._busy_until: dict[str, float] = {}
        self._last_arrival: dict[Link, float] = {}

    def affected(self) -> set[Link]:
        """The other links stay on the bridge, which is cheaper."""
        links = {link for conditions in self._schedule.conditions for link in conditions.links}
        return links | {(receiver, sender) for sender, receiver in links}

    def arrival(self, link: Link, size: int, sent: float, plan_time: float) -> float | None:
        """Returns None for a lost packet. No packet overtakes another on its link."""
        arrival = sent
        if path := self._schedule.at(plan_time).links.get(link):
            wait = max(self._busy_until.get(path.bottleneck, 0) - sent, 0)
            if (max(size - HEADER_BYTES, 1) > path.packet_bytes_max
                    or self._chance.randrange(1000) < path.loss_per_mille
                    or wait > path.queue_micros / 1e6 + QUEUE_BYTES / path.bytes_per_second):
                return None
            leaves = self._busy_until[path.bottleneck] = sent + wait + size / path.bytes_per_second
            arrival = leaves + path.delay_micros / 1e6
        self._last_arrival[link] = max(self._last_arrival.get(link, 0), arrival)
        return self._last_arrival[link]


def intercept_syncs() -> int:
    """Makes the syncs of this thread and its children wait for a reply on the returned file."""
    if platform.machine() not in SYSTEM_CALLS:
        raise Failure(f"the system call numbers of {platform.machine()} are unknown")
    seccomp, fsync, fdatasync = SYSTEM_CALLS[platform.machine()]
    steps = [(BPF_LOAD, 0, 0, 0), (BPF_JUMP_IF_EQUAL, 2, 0, fsync),
             (BPF_JUMP_IF_EQUAL, 1, 0, fdatasync), (BPF_RETURN, 0, 0, RET_ALLOW),
             (BPF_RETURN, 0, 0, RET_USER_NOTIF)]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    libc = ctypes.CDLL(None, use_errno=True)
    listener = int(libc.syscall(seccomp, SET_MODE_FILTER, FLAG_NEW_LISTENER, program))
    if listener < 0:
        raise Failure(f"cannot install a seccomp filter: {os.strerror(ctypes.get_errno())}")
    return listener


class Injector:
    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        # Shared with the router process.
        self._origin = multiprocessing.RawValue(ctypes.c_double, math.inf)

    def time(self) -> float:
        """The time of the plan in milliseconds, which is negative until `run` is called."""
        return 1000 * (now() - float(self._origin.value))

    def _conditions(self, node: str) -> NodeConditions:
        return self._plan.schedule.at(self.time()).nodes[node]

    def start_router(self) -> None:
        """This forks, so call it before any thread is started."""
        links = Links(self._plan.schedule)
        devices = {host: add_tunnel(host) for host in {sender for sender, _ in links.affected()}}
        for host in devices:
            ip(f"-n {host} link set far txqueuelen {TUNNEL_PACKETS_MAX}")
        for link in links.affected():
            route_through_tunnel(*link)
        self.router = multiprocessing.get_context("fork").Process(
            target=self._route, args=(devices, links), daemon=True)
        self.router.start()

    def _route(self, devices: dict[str, int], links: Links) -> None:
        senders = {device: host for host, device in devices.items()}
        receivers = {socket.inet_aton(address(host)): host for host in devices}
        in_flight: list[tuple[float, int, int, bytes]] = []
        numbers = itertools.count()
        while True:
            wait = max(in_flight[0][0] - now(), 0) if in_flight else None
            for device in select.select(list(senders), [], [], wait)[0]:
                packet = os.read(device, PACKET_BYTES_MAX)
                if packet[0] >> 4 == 4 and (to := receivers.get(packet[DESTINATION])):
                    arrival = links.arrival((senders[device], to), len(packet), now(), self.time())
                    if arrival is not None:
                        heapq.heappush(in_flight, (arrival, next(numbers), devices[to], packet))
            while in_flight and in_flight[0][0] <= now():
                os.write(*heapq.heappop(in_flight)[2:])

    def start_node(self, node: str, start: Callable[[], None]) -> None:
        """Calls `start`, so that the syncs of the new process follow the plan."""
        def start_filtered() -> None:
            in_thread(partial(self._receive_syncs, node, intercept_syncs()))
            start()

        planned = [conditions.nodes[node] for conditions in self._plan.schedule.conditions]
        if any(it.sync_millis or it.syncs_hang_until for it in planned):
            in_thread(start_filtered).join()
        else:
            start()

    def _receive_syncs(self, node: str, listener: int) -> None:
        readable = select.poll()
        readable.register(listener, select.POLLIN)
        # POLLHUP means that the node has exited.
        while not readable.poll()[0][1] & select.POLLHUP:
            notification = bytearray(NOTIF_BYTES)
            # A signal cancels a sync's notification, and the kernel then repeats the sync.
            with contextlib.suppress(FileNotFoundError, InterruptedError):
                fcntl.ioctl(listener, NOTIF_RECV, notification)
                in_thread(partial(self._finish_sync, node, listener, bytes(notification[:8])))

    def _finish_sync(self, node: str, listener: int, sync_id: bytes) -> None:
        """The disks are in memory, so the sync only has to return success."""
        time.sleep(self._conditions(node).sync_millis / 1000)
        while self._conditions(node).syncs_hang_until:
            time.sleep(POLL_SECONDS)
        with contextlib.suppress(FileNotFoundError):
            fcntl.ioctl(listener, NOTIF_SEND, sync_id + bytes(16))

    def run(self, cluster: Cluster, start_clients: Callable[[], None]) -> None:
        """Starts the time of the plan, and returns when all faults have ended."""
        self._origin.value = now()
        start_clients()
        for thread in [in_thread(partial(self._control, cluster, it)) for it in self._plan.nodes]:
            thread.join()

    def _control(self, cluster: Cluster, node: str) -> None:
        """Pauses, stops and starts one node, and deletes its log."""
        before, is_stopping = NodeConditions(), False
        while self.time() < self._plan.end or not before.is_running or is_stopping:
            if self.time() > self._plan.end + self._plan.healthy_within:
                raise Failure(f"{node} does not exit after SIGTERM")
            time.sleep(POLL_SECONDS)
            conditions, process = self._conditions(node), cluster.processes[node]
            if conditions.is_log_deleted and not before.is_log_deleted:
                # Renamed first, because the node may be adding a file.
                shutil.rmtree((directory(node) / "log").rename(directory(node) / "deleted"))
            if conditions.is_killed or (conditions.is_restarting and not before.is_restarting):
                process.send_signal(signal.SIGKILL if conditions.is_killed else signal.SIGTERM)
                is_stopping = True
            if conditions.is_paused != before.is_paused:
                process.send_signal(signal.SIGSTOP if conditions.is_paused else signal.SIGCONT)
            if is_stopping and conditions.is_running and process.has_ended():
                is_stopping = False
                if not conditions.is_log_deleted:
                    cluster.start(node)
            before = conditions
