"""Tests slow and failing nodes with a fake `ssh`, which behaves as the node's name says."""

from __future__ import annotations

import logging
import os
import sys
import time
from pathlib import Path
from typing import Callable

import pytest

import paxos
from paxos import _cluster, _watch

CASES = (Path(__file__).parents[2] / "tests/library/client/failover_cases.txt").read_text()

FAKE_SSH = r'''
import struct, sys, time, msgpack
node = sys.argv[-2].rstrip("0123456789")
def send(kind, body):
    sys.stdout.buffer.write(struct.pack(">IBB", len(body) + 2, 1, kind) + body)
    sys.stdout.buffer.flush()
def respond(kind, *fields):
    send(4, bytes([1, kind]) + msgpack.packb([frame_id, *fields]))
print("\nThe login has succeeded, and a shell prints this.", flush=True)
send(1, b"\0\x08")
polls = 0
while header := sys.stdin.buffer.read(4):
    frame_id, *_, request = msgpack.unpackb(sys.stdin.buffer.read(*struct.unpack(">I", header))[4:])
    if isinstance(request, dict) and "Txn" in request:
        respond(5, {"Txn": [True, 1, []]})
    elif isinstance(request, dict) and node != "busy":
        polls += 1
        if polls == 1:
            respond(6, 2, 0, [])
        elif node == "well" and polls == 2:
            respond(6, 3, 0, [[b"key", 2, "", [b"1", 2, 2, 1, None], None]])
        elif node == "breaks":
            break
    elif node in ("well", "slow"):
        time.sleep(1.5 if node == "slow" else 0)
        respond(1, 1)
    elif node == "breaks":
        break
    elif node != "hung":
        respond(7, node, "refused", "none", None)
'''

Connect = Callable[..., paxos.Client]


@pytest.fixture
def connect(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Connect:
    (tmp_path / "ssh").write_text(f"#!{sys.executable}{FAKE_SSH}")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(_cluster.BaseClient, "_seconds_per_node", lambda _: 0.7)

    def to(*nodes: str, timeout: float = 20) -> paxos.Client:
        (tmp_path / "config").write_text("".join(f"Host {node}\n" for node in nodes))
        return paxos.Client(tmp_path / "config", timeout)
    return to


@pytest.mark.parametrize("case", [it for it in CASES.splitlines() if it[:1].isalpha()])
def test_the_cases_that_both_clients_share(connect: Connect, case: str) -> None:
    *nodes, expected = case.split()
    names = [f"{node}{number}" for number, node in enumerate(nodes)]
    with connect(*names, timeout=20 if expected == "ok" else 2) as client:
        try:
            assert (client.put("key", "value"), expected) == (1, "ok")
        except paxos.Error as error:
            assert error.code == expected


def test_a_hung_node_is_left(connect: Connect) -> None:
    with connect("hung", "well") as client:
        assert client.put("key", "value") == 1
        assert client.nodes[0] == "well"


def test_a_watch_leaves_a_silent_node(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_watch, "SILENCE_SECONDS_MAX", 0.5)
    with connect("hung", "well") as client:
        event = client.watch("key", from_revision=1).poll(30)
        assert event and event.value == b"1"


def test_a_watch_that_was_never_served_fails(connect: Connect) -> None:
    with connect("busy", timeout=0.5) as client, pytest.raises(paxos.Busy):
        client.watch("key", from_revision=1).poll(30)


def test_a_served_watch_warns_once(connect: Connect, caplog: pytest.LogCaptureFixture) -> None:
    with connect("breaks", timeout=0.5) as client, caplog.at_level(logging.WARNING, "paxos"):
        watch = client.watch("key", from_revision=1)
        while not watch._has_started:
            assert watch.poll(0.05) is None
        connect("busy")  # The client reloads the file.
        deadline = time.monotonic() + 30
        while not caplog.records and time.monotonic() < deadline:
            assert watch.poll(0.1) is None
        assert watch.poll(2) is None
    assert len(caplog.records) == 1
