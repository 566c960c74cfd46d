"""Tests that streams reconnect less and less often during an outage."""

from __future__ import annotations

import socket
import threading
import time
from pathlib import Path
from typing import Callable

import pytest

import paxos
from paxos._calls import Calls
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


@pytest.mark.parametrize("stream", [watch, wait_in_queue])
def test_a_stream_backs_off(stream: Callable[[paxos.Client], None], tmp_path: Path) -> None:
    def hang_up() -> None:
        try:
            while True:
                server.accept()[0].close()
                attempts.append(time.monotonic())
        except OSError:
            pass

    attempts: list[float] = []
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(tmp_path / "s"))
        server.listen()
        threading.Thread(target=hang_up, daemon=True).start()
        with paxos.Client(socket=tmp_path / "s") as client:
            stream(client)
        server.shutdown(socket.SHUT_RDWR)
    # Without backoff there are 30. A busy machine only lowers the number.
    assert 2 <= len(attempts) <= 10
