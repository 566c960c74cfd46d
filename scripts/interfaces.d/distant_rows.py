"""The rows of a client that is far from the port of etcd's API."""

from __future__ import annotations

import contextlib
import queue
import socket
import threading
import time
from argparse import Namespace
from typing import Iterator

from etcd_clients import EtcdClient
from rows import BASELINE, Data, Row, for_each, reads, writes
from systems import Etcd, Paxos

READ_BYTES = 1 << 20
# The number of reads that may be in transit in one direction.
READS_IN_TRANSIT_MAX = 1024


def copy_with_delay(source: socket.socket, target: socket.socket, seconds: float) -> None:
    """Starts threads that copy one direction of a connection, and deliver each read late."""
    in_transit: queue.Queue[tuple[float, bytes]] = queue.Queue(READS_IN_TRANSIT_MAX)

    def receive() -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(READ_BYTES):
                in_transit.put((time.monotonic() + seconds, data))
        in_transit.put((time.monotonic() + seconds, b""))

    def deliver() -> None:
        with contextlib.suppress(OSError):
            while True:
                due, data = in_transit.get()
                time.sleep(max(0, due - time.monotonic()))
                if not data:
                    target.shutdown(socket.SHUT_WR)
                    return
                target.sendall(data)

    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for work in receive, deliver:
        threading.Thread(target=work, daemon=True).start()


@contextlib.contextmanager
def distant_client(port: int, round_trip_seconds: float) -> Iterator[EtcdClient]:
    """Returns a client whose only connection goes through a relay with this round-trip time."""
    with socket.create_server(("127.0.0.1", 0)) as listener, \
            contextlib.closing(EtcdClient(listener.getsockname()[1])) as client:
        listener.settimeout(60)
        client.channel.subscribe(lambda _state: None, try_to_connect=True)
        near, _ = listener.accept()
        with near, socket.create_connection(("127.0.0.1", port)) as far:
            copy_with_delay(near, far, round_trip_seconds / 2)
            copy_with_delay(far, near, round_trip_seconds / 2)
            yield client


def distant_rows(ours: Paxos, etcd: Etcd, sizes: Namespace) -> Iterator[Row]:
    round_trip = sizes.round_trip_ms / 1000
    with distant_client(etcd.port, round_trip) as to_etcd, \
            distant_client(ours.port, round_trip) as to_ours:
        clients = {BASELINE: to_etcd, "etcd's API, distant": to_ours}

        def value_rows(data: Data) -> Iterator[Row]:
            key, value = data.items[0]
            what = f"{len(value):,} bytes at {sizes.round_trip_ms} ms"
            yield writes(f"put of {what}", data, for_each(clients, lambda it: it.put(key, value)))
            yield reads(f"get of {what}", data, for_each(clients, lambda it: it.get(key)))

        for size in sizes.value_bytes, sizes.large_bytes:
            yield from value_rows(Data(f"distant{size}/", 1, size))
