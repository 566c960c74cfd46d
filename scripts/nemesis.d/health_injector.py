"""Injects the faults of a `scripts/nemesis --generated` run, at the times that its plan gives.

Network faults are applied by a router process; see router.py. Slow disks are simulated with a
seccomp filter, which suspends each fsync until this module replies, and leaves all other system
calls at full speed. Pauses, crashes and restarts use signals.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import math
import multiprocessing
import os
import platform
import random
import select
import shutil
import signal
import struct
import time
from functools import partial
from typing import Callable

from cluster import Cluster, directory
from fixtures.cluster import Failure
from health_plan import NodeConditions, Plan, Schedule
from network import ip
from processes import now, start_thread
from router import Link, add_tunnel, forward_packets, route_through_tunnel

POLL_SECONDS = 0.02
# The queue in front of a slow link holds this many bytes more than the plan specifies.
QUEUE_BYTES = 16_000
# The headers of IP and TCP, with the timestamp option.
HEADER_BYTES = 52
# Packets that may wait for the router process, so that a burst is not mistaken for loss.
TUNNEL_PACKETS_MAX = 10_000

# The system call numbers of seccomp, fsync and fdatasync.
SYSTEM_CALLS = {"x86_64": (317, 74, 75), "aarch64": (277, 82, 83)}
# From linux/seccomp.h and linux/bpf_common.h.
SET_MODE_FILTER, FLAG_NEW_LISTENER = 1, 8
RET_ALLOW, RET_USER_NOTIF = 0x7FFF0000, 0x7FC00000
NOTIF_RECV, NOTIF_SEND, NOTIF_BYTES = 0xC0502100, 0xC0182101, 80
NOTIF_ID_BYTES, SUCCESS_REPLY = 8, bytes(16)  # the reply's result, errno and flags are all zero
BPF_LOAD, BPF_JUMP_IF_EQUAL, BPF_RETURN = 0x20, 0x15, 0x06


class Links:
    """Decides whether and when each packet arrives."""

    def __init__(self, schedule: Schedule) -> None:
        self._schedule, self._rng = schedule, random.Random(0)
        self._busy_until: dict[str, float] = {}
        self._last_arrival: dict[Link, float] = {}

    def affected(self) -> set[Link]:
        """Returns the links that need the router: both directions of any link with a fault."""
        links = {link for conditions in self._schedule.conditions for link in conditions.links}
        return links | {(receiver, sender) for sender, receiver in links}

    def arrival(self, link: Link, size: int, sent: float, plan_time: float) -> float | None:
        """Returns when a packet arrives, or None if it is lost. Packets stay in order.

        `sent` and the result are in seconds. `plan_time` selects the link's conditions.
        """
        arrival = sent
        if conditions := self._schedule.at(plan_time).links.get(link):
            bandwidth, bottleneck = conditions.bytes_per_second, conditions.bottleneck
            # Links with the same bottleneck share a queue, which drops packets when it is full.
            wait = max(self._busy_until.get(bottleneck, 0) - sent, 0)
            wait_max = conditions.queue_micros / 1e6 + QUEUE_BYTES / bandwidth
            # At least one byte, so that a limit of 0 also drops packets without a payload.
            payload_bytes = max(size - HEADER_BYTES, 1)
            if (payload_bytes > conditions.packet_bytes_max
                or self._rng.randrange(1000) < conditions.loss_per_mille
                or wait > wait_max):
                return None
            self._busy_until[bottleneck] = sent + wait + size / bandwidth
            arrival = self._busy_until[bottleneck] + conditions.delay_micros / 1e6
        self._last_arrival[link] = max(self._last_arrival.get(link, 0), arrival)
        return self._last_arrival[link]


def intercept_syncs() -> int:
    """Makes the syncs of this thread and its children wait for a reply on the returned file."""
    if platform.machine() not in SYSTEM_CALLS:
        raise Failure(f"the system call numbers of {platform.machine()} are unknown")
    seccomp, fsync, fdatasync = SYSTEM_CALLS[platform.machine()]
    # A BPF program. Each step is (opcode, steps to skip if equal, steps to skip if not, operand).
    steps = [(BPF_LOAD, 0, 0, 0),  # the system call's number
             (BPF_JUMP_IF_EQUAL, 2, 0, fsync),
             (BPF_JUMP_IF_EQUAL, 1, 0, fdatasync),
             (BPF_RETURN, 0, 0, RET_ALLOW),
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
        # The moment at which the plan starts. It is in shared memory, for the router process.
        self._origin = multiprocessing.RawValue(ctypes.c_double, math.inf)

    def time(self) -> float:
        """Returns the milliseconds since the plan started, which are negative before `run`."""
        return 1000 * (now() - float(self._origin.value))

    def _conditions(self, node: str) -> NodeConditions:
        return self._plan.schedule.at(self.time()).nodes[node]

    def start_router(self) -> None:
        """Forks the process that delays and drops packets. Call it before starting a thread."""
        def arrival_time(link: Link, size: int) -> float | None:
            return links.arrival(link, size, now(), self.time())

        links = Links(self._plan.schedule)
        senders = {sender for sender, _receiver in links.affected()}
        devices = {host: add_tunnel(host) for host in senders}
        for host in devices:
            # `far` is the name of the tun device that `add_tunnel` has created.
            ip(f"-n {host} link set far txqueuelen {TUNNEL_PACKETS_MAX}")
        for link in links.affected():
            route_through_tunnel(*link)
        self.router = multiprocessing.get_context("fork").Process(
            target=forward_packets, args=(devices, arrival_time), daemon=True)
        self.router.start()

    def start_node(self, node: str, start: Callable[[], None]) -> None:
        """Calls `start`. If the plan slows the node's disk, the node gets the seccomp filter."""
        def start_filtered() -> None:
            start_thread(partial(self._receive_syncs, node, intercept_syncs()))
            start()

        planned = [conditions.nodes[node] for conditions in self._plan.schedule.conditions]
        if any(faults.sync_millis or faults.syncs_hang_until for faults in planned):
            # Use a temporary thread, because a seccomp filter cannot be removed.
            start_thread(start_filtered).join()
        else:
            start()

    def _receive_syncs(self, node: str, listener: int) -> None:
        """Receives each intercepted sync of a node, and answers it in a thread of its own."""
        readable = select.poll()
        readable.register(listener, select.POLLIN)
        # POLLHUP means that the node has exited.
        while not readable.poll()[0][1] & select.POLLHUP:
            notification = bytearray(NOTIF_BYTES)
            # A signal cancels a sync's notification, and the kernel then repeats the sync.
            with contextlib.suppress(FileNotFoundError, InterruptedError):
                fcntl.ioctl(listener, NOTIF_RECV, notification)
                sync_id = bytes(notification[:NOTIF_ID_BYTES])
                start_thread(partial(self._finish_sync, node, listener, sync_id))

    def _finish_sync(self, node: str, listener: int, sync_id: bytes) -> None:
        """Waits as planned, and reports success. The data is on a tmpfs, so no sync is needed."""
        time.sleep(self._conditions(node).sync_millis / 1000)
        while self._conditions(node).syncs_hang_until:
            time.sleep(POLL_SECONDS)
        with contextlib.suppress(FileNotFoundError):
            fcntl.ioctl(listener, NOTIF_SEND, sync_id + SUCCESS_REPLY)

    def run(self, cluster: Cluster, start_clients: Callable[[], None]) -> None:
        """Starts the time of the plan, and returns when all faults have ended."""
        self._origin.value = now()
        start_clients()
        threads = [start_thread(partial(self._control, cluster, node)) for node in self._plan.nodes]
        for thread in threads:
            thread.join()

    def _control(self, cluster: Cluster, node: str) -> None:
        """Pauses, kills and restarts one node, and deletes its log, as the plan says."""
        previous, is_stopping = NodeConditions(), False
        # Continue past the plan's end until the node is running again. `is_stopping` means that the
        # node has been told to exit, and has yet to be restarted.
        while self.time() < self._plan.end or not previous.is_running or is_stopping:
            if self.time() > self._plan.end + self._plan.healthy_within:
                raise Failure(f"{node} does not exit after SIGTERM")
            time.sleep(POLL_SECONDS)
            conditions, process = self._conditions(node), cluster.processes[node]
            if conditions.is_log_deleted and not previous.is_log_deleted:
                # Renamed first, because the node may be adding a file.
                shutil.rmtree((directory(node) / "log").rename(directory(node) / "deleted"))
            if conditions.is_killed or (conditions.is_restarting and not previous.is_restarting):
                process.send_signal(signal.SIGKILL if conditions.is_killed else signal.SIGTERM)
                is_stopping = True
            if conditions.is_paused != previous.is_paused:
                process.send_signal(signal.SIGSTOP if conditions.is_paused else signal.SIGCONT)
            if is_stopping and conditions.is_running and process.has_exited():
                is_stopping = False
                # A node that has lost its log stays down.
                if not conditions.is_log_deleted:
                    cluster.start(node)
            previous = conditions
