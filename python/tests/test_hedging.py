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

FAKE_SSH = r'''
import json, os, sys, time
node, command = sys.argv[-2:]
def respond(**fields):
    print(json.dumps(fields, separators=(",", ":")), flush=True)
def refuse(code, **fields):
    respond(**fields, ok=False, error={"code": code, "message": "refused", "hint": "none"})
print(flush=True)  # The login has succeeded.
if " watch " in command:
    if node == "busy":
        refuse("busy")
    else:
        respond(type="progress", revision=1, cluster_id="a")
    if node == "well":
        respond(type="put", key="key", value=os.environ["PAXOS_FAILOVER"], revision=2)
    time.sleep(0 if node in ("busy", "breaks") else 60)
for line in sys.stdin if " batch " in command else []:
    name, verb = line[1:].split()[:2]
    if verb == "version" or node == "well":
        respond(id=name, ok=True, revision=1)
    elif node.startswith("slow"):
        time.sleep(1.5)
        respond(id=name, ok=True, revision=1)
    elif node != "hung":
        refuse(node, id=name)
'''

Connect = Callable[..., paxos.Client]


@pytest.fixture
def connect(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Connect:
    (tmp_path / "ssh").write_text(f"#!{sys.executable} -S{FAKE_SSH}")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(_cluster.BaseClient, "_seconds_per_node", lambda _: 0.7)

    def to(*nodes: str, timeout: float = 20) -> paxos.Client:
        (tmp_path / "config").write_text("".join(f"Host {node}\n" for node in nodes))
        return paxos.Client(tmp_path / "config", timeout)
    return to


@pytest.mark.parametrize("other", ["slow2", "hung", "busy", "no_quorum", "denied", "no_space"])
def test_a_late_response_counts(connect: Connect, other: str) -> None:
    with connect("slow", other) as client:
        assert client.put("key", "value") == 1


def test_a_hung_node_is_left(connect: Connect) -> None:
    with connect("hung", "well") as client:
        assert client.put("key", "value") == 1
        assert client.nodes[0] == "well"


@pytest.mark.parametrize("other", ["busy", "denied", "no_space", "session_expired"])
def test_a_refusal_is_not_definite_beside_a_hung_attempt(connect: Connect, other: str) -> None:
    with connect("hung", other, timeout=2) as client, pytest.raises(paxos.UnknownOutcome):
        client.put("key", "value")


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
