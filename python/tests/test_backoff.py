"""Tests that the client limits how often it connects during an outage."""

from __future__ import annotations

import contextlib
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable

import pytest

import paxos
from paxos._calls import Calls
from paxos._dials import DIAL_SECONDS
from paxos._lease import wait_for_lock
from paxos._waiting import BLOCKING, run_blocking

SECONDS = 6


def watch(client: paxos.Client) -> None:
    with client.watch("key", from_revision=1) as events:
        deadline = time.monotonic() + SECONDS
        while time.monotonic() < deadline:
            assert events.poll(0.05) is None


def wait_in_queue(client: paxos.Client) -> None:
    deadline = time.monotonic() + SECONDS
    with pytest.raises(paxos.NoQuorum):
        run_blocking(wait_for_lock(Calls(client, BLOCKING), "lock", ["name"], [], deadline, None))


def call(client: paxos.Client) -> None:
    with pytest.raises(paxos.NoQuorum):
        client.get("key")


def count_dials(request: Callable[[paxos.Client], None], threads: int, folder: Path) -> int:
    """Makes concurrent requests to a server that hangs up, and counts their connections."""
    def hang_up() -> None:
        with contextlib.suppress(OSError):
            while True:
                server.accept()[0].close()
                attempts.append(time.monotonic())

    attempts: list[float] = []
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(folder / "s"))
        server.listen()
        threading.Thread(target=hang_up, daemon=True).start()
        client = paxos.Client(socket=folder / "s", timeout=SECONDS)
        with client, ThreadPoolExecutor(threads) as pool:
            list(pool.map(request, [client] * threads))
        server.shutdown(socket.SHUT_RDWR)
    return len(attempts)


@pytest.mark.parametrize("stream", [watch, wait_in_queue])
def test_a_stream_backs_off(stream: Callable[[paxos.Client], None], tmp_path: Path) -> None:
    # Without backoff there are 30. A busy machine only lowers the number.
    assert 2 <= count_dials(stream, 1, tmp_path) <= 10


@pytest.mark.parametrize("waiting", [watch, call])
def test_waiting_requests_share_their_dials(waiting: Callable[[paxos.Client], None],
                                            tmp_path: Path) -> None:
    threads, started = 60, time.monotonic()
    dials = count_dials(waiting, threads, tmp_path)
    # Each request may dial once before the client knows of the outage. Twice the rate allows for
    # threads that take the same turn.
    assert dials <= threads + 2 * (time.monotonic() - started) / DIAL_SECONDS
