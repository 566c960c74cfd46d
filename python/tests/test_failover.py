"""Tests failover when nodes hang or die, connections break, or a sidecar restarts."""

from __future__ import annotations

import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import PATIENCE, Cluster, ssh_children, until

import paxos
from paxos import Client


@pytest.mark.parametrize("leader", ["n1", "n2"])
def test_threads_leave_a_hung_node(cluster: Cluster, key: str, leader: str) -> None:
    cluster.paxos("leader", "transfer", leader, "--timeout=30")
    with Client(cluster.config, 30) as client, ThreadPoolExecutor(9) as pool:
        locks = [client.lock(f"{key}/{number}", ttl=15) for number in range(6)]
        with cluster.hung("n1"):
            lost_without_renewals = time.monotonic() + 12
            revisions = list(pool.map(lambda _: client.put(key, "v"), range(9)))
            time.sleep(max(lost_without_renewals - time.monotonic(), 0))
            assert not any(lock.is_lost() for lock in locks)
            assert client.nodes[0] != "n1"
        assert len(set(revisions)) == 9
        assert client.txn([paxos.Compare.version(key, "=", 9)])["succeeded"]


def test_an_outage_is_reported_and_survived(cluster: Cluster, client: Client, key: str) -> None:
    lost = threading.Event()
    lock = client.lock(f"{key}-lock", ttl=6, on_lost=lambda _: lost.set())
    events = client.watch(key)
    with cluster.hung(*cluster.nodes):
        client.timeout = 0.3
        with pytest.raises(paxos.UnknownOutcome) as unknown:
            client.put(key, "once")
        with pytest.raises(paxos.NoQuorum):
            client.get(key)
        with Client(cluster.config, 0.3) as fresh, pytest.raises(paxos.NoQuorum):
            fresh.put(key, "never sent")
        assert lost.wait(PATIENCE) and lock.is_lost() and events.poll(0.1) is None
    client.timeout = 30
    revision = client.put(key, "once", unknown.value.request_id)
    client.put(key, "last")
    assert next(events)[2:4] == (b"once", revision) and next(events).value == b"last"
    assert lock.is_lost()


def test_writes_and_events_come_once_while_ssh_is_killed(client: Client, key: str) -> None:
    client.timeout = 60
    before = ssh_children()
    events, done = client.watch(key), threading.Event()

    def write() -> list[int]:
        revisions = [client.put(key, "v")]
        while not done.is_set():
            revisions.append(client.put(key, "v"))
        return revisions
    with ThreadPoolExecutor() as pool:
        writers, seen = [pool.submit(write) for _ in range(3)], []
        try:
            for _ in range(3):
                seen += [next(events).revision for _ in range(20)]
                for pid in ssh_children() - before:
                    os.kill(pid, signal.SIGKILL)
                client.get(key)
        finally:
            done.set()
        written = sorted(sum((writer.result() for writer in writers), []))
    last = client.delete(key)
    while seen[-1] != last:
        seen.append(next(events).revision)
    assert seen == [*written, last]


def test_a_watch_and_a_waiter_leave_a_dead_node(cluster: Cluster, client: Client, key: str) -> None:
    events, first = client.watch(key), client.lock(f"{key}-lock")
    client.put(key, "1")
    assert next(events).value == b"1"
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(client.lock, f"{key}-lock")
        until(lambda: client.count(f"{key}-lock") == 2)
        cluster.signal(client.nodes[0], signal.SIGKILL)
        try:
            client.put(key, "2")
            first.release()
            assert next(events).value == b"2" and not waiter.result(PATIENCE).is_lost()
        finally:
            cluster.ctl("start")


def test_a_sidecar_may_restart(cluster: Cluster, key: str) -> None:
    path = cluster.folder / ("deep" * 30) / "paxos.sock"
    path.parent.mkdir()
    with Client(socket=path, timeout=30) as client, ThreadPoolExecutor() as pool:
        with cluster.sidecar(path):
            events, lock = client.watch(key), client.lock(f"{key}-lock")
            client.put(key, "1")
            assert next(events).value == b"1"
        write = pool.submit(client.put, key, "2")
        assert events.poll(0.3) is None
        with cluster.sidecar(path):
            assert next(events).revision == write.result(PATIENCE) and not lock.is_lost()
            lock.release()
