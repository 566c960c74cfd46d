"""Tests sources of latency: the number of round trips, and hosts that drop packets."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Any

import pytest
from harness import Cluster

import paxos
from paxos._messages import Request
from paxos._probe import Probe
from paxos._requests import Requests


def test_a_free_lock_is_one_request_and_so_is_its_release(
        either: paxos.Client, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    call, verbs = Requests.call, []

    def counted(self: Requests, request: Request, *rest: Any) -> Any:
        verbs.append(request.verb)
        return call(self, request, *rest)

    monkeypatch.setattr(Requests, "call", counted)
    lock = either.elect(key, b"a '\xff", ttl=600)
    assert lock.key
    entry = either.get(lock.key)
    lock.release()
    assert (entry.value, entry.revision) == (b"a '\xff", lock.token)
    assert verbs == ["lease", "get", "lease"]


def test_a_host_that_drops_packets_costs_no_attempt(cluster: Cluster, tmp_path: Path) -> None:
    # Linux drops incoming connection attempts when a listener's backlog is full.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full:
        config = tmp_path / "config"
        config.write_text(f"Host n1\nPort {full.getsockname()[1]}\n{cluster.config.read_text()}")
        with socket.create_connection(full.getsockname()), paxos.Client(config, 20) as client:
            client.count("k")
            assert client.nodes[0] != "n1" and "n1" not in client._failed


def test_close_revokes_a_lease_whose_answer_is_on_its_way(
        cluster: Cluster, client: paxos.Client, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    write, other = Requests.write, paxos.Client(cluster.config, 20)

    async def overtaken(self: Requests, *words: Any) -> Any:
        answer = await write(self, *words)
        other.close()
        return answer

    monkeypatch.setattr(Requests, "write", overtaken)
    with pytest.raises(paxos.Closed):
        other.lock(key, ttl=600)
    assert client.count(key) == 0


def test_a_distant_node_is_preferred_to_one_that_has_failed(
        cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Probe, "age", lambda _: 0.25)
    with paxos.Client(cluster.config) as client:
        failed, silent, distant = client.nodes
        client._fail_over(failed)
        probes = client._probes = {node: Probe(None) for node in client.nodes}
        probes[silent].has_answer = probes[distant].has_answer = False
        assert client._reachable_node() is None
        probes[distant].has_answer = True
        assert client._reachable_node() == distant
