"""Tests watches, leases and locks on a healthy cluster."""

from __future__ import annotations

import os
import queue
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import PATIENCE, Cluster, until

import paxos
from paxos import Client, Op
from paxos._lease import holder_note


def test_a_watch_has_every_change_from_its_call_on(either: Client, key: str) -> None:
    first = either.put(f"{key}/a", "1")
    with either.watch(f"{key}/", True, None, True, True) as events:
        second, third = either.put(f"{key}/a", "2"), either.delete(f"{key}/a")
        name = f"{key}/a".encode()
        assert [next(events) for _ in range(3)] == [
            ("put", name, b"1", first, None), ("put", name, b"2", second, b"1"),
            ("delete", name, None, third, b"2")]
        assert events.poll(0.05) is None and not events.closed
    assert list(events) == []
    either.compact(third)
    late = either.watch(name, from_revision=first)
    with pytest.raises(paxos.Compacted):
        next(late)
    assert list(late) == []


def test_another_thread_cancels_a_watch(either: Client, key: str) -> None:
    seen: list[paxos.Event] = []
    with ThreadPoolExecutor() as pool, either.watch(key) as events:
        loop = pool.submit(seen.extend, events)
        either.put(key, "v")
        until(lambda: seen)
        events.cancel()
        loop.result(PATIENCE)
    assert len(seen) == 1


def test_a_lease_is_taken_where_an_id_is(either: Client, key: str) -> None:
    with either.lease(60) as lease:
        either.put_with(f"{key}/a", "v", lease)
        either.put_with(f"{key}/b", "v\n", lease=lease)
        either.put_with(f"{key}/c", "v", lease=lease.id)
        assert either.count(key) == 3
    assert either.count(key) == 0
    for value in "v", "v\n":
        with pytest.raises(paxos.NotFound):
            either.put_with(key, value, lease)


def test_a_lock_outlives_its_ttl_and_passes_on(either: Client, key: str) -> None:
    lost: list[paxos.Lease] = []
    with ThreadPoolExecutor() as pool:
        with either.lock(key, ttl=7, on_lost=lost.append) as first:
            with pytest.raises(paxos.NotAcquired):
                either.lock(key, wait=0)
            waiter = pool.submit(either.lock, key)
            assert not first.lost(7.5) and not waiter.done()
            assert either.txn([first.is_held()], [Op.put(f"{key}-data", "v")])["succeeded"]
        assert (waiter.result(PATIENCE).token or 0) > (first.token or 0)
    assert not either.txn([first.is_held()])["succeeded"]
    assert first.lost_event.is_set() and not lost


@pytest.mark.parametrize("how", ["revoke", "delete"])
def test_a_loss_is_reported(cluster: Cluster, client: Client, key: str, how: str) -> None:
    lost: queue.Queue[paxos.Lease] = queue.Queue()
    leader = client.elect(key, "me", ttl=9, on_lost=lost.put)
    assert leader.key and next(client.observe(key)) == (leader.key, b"me", leader.token)
    if how == "revoke":
        cluster.paxos("lease", "revoke", leader.id)
    else:
        client.delete(leader.key)
    assert lost.get(timeout=PATIENCE) is leader and leader.lost_event.is_set()
    leader.on_lost(lost.put)
    assert lost.get(timeout=PATIENCE) is leader


def test_a_semaphore_has_several_holders(client: Client, key: str) -> None:
    with client.lock(key, holders=2), client.lock(key.encode(), holders=2, wait=0):
        with pytest.raises(paxos.NotAcquired):
            client.lock(key, holders=2, wait=0)


def test_close_ends_a_wait_for_a_lock(cluster: Cluster, client: Client, key: str) -> None:
    with ThreadPoolExecutor() as pool, client.lock(key):
        with Client(cluster.config, 20) as other:
            waiter = pool.submit(other.lock, key)
            until(lambda: client.count(key) == 2)
        assert isinstance(waiter.exception(PATIENCE), paxos.Closed)
        assert client.count(key) == 1


def test_lock_info_names_holder_and_waiters(cluster: Cluster, either: Client, key: str) -> None:
    if "--show" not in cluster.paxos("help", "lock"):
        pytest.skip("these programs have no lock --show")
    assert either.lock_info(key) == ([], [], 0)
    with ThreadPoolExecutor() as pool, either.lock(key) as lock:
        pool.submit(either.lock, key)
        assert len(until(lambda: either.lock_info(key).waiters)) == 1
        [holder] = either.lock_info(key).holders
        assert holder[:5] == (lock.key, lock.token, lock.id, "operator", holder_note())
        assert holder.age_seconds is not None and not holder.foreign
    with either.elect(f"{key}-leader", b"\xff"):
        assert either.lock_info(f"{key}-leader").holders[0].value == b"\xff"


def test_only_a_leased_key_holds_a_lock(either: Client, key: str) -> None:
    either.put(f"{key}/plain", "v")
    assert either.lock_info(key) == ([], [], 0)
    lock = either.lock(key, ttl=6, wait=0)
    assert lock.key
    either.put(lock.key, "")
    until(lock.is_lost)
    lock.release()
    either.lock(key, wait=0).release()


@pytest.mark.parametrize("program", ["/opt/app/serve.py", "", "é" * 300, "a\nb\udcff"])
def test_the_note_fits(monkeypatch: pytest.MonkeyPatch, client: Client, program: str) -> None:
    monkeypatch.setattr(sys, "argv", [program, "--password=secret"])
    note = holder_note()
    assert note.endswith(f", pid {os.getpid()} on {socket.gethostname()}")
    assert len(note.encode()) <= 200 and "/opt" not in note and "secret" not in note
    client.lease(5).release()


def test_renewals_do_not_wait_behind_large_values(client: Client, key: str) -> None:
    client.timeout = 60
    with client.lock(f"{key}-lock", ttl=9) as lock, ThreadPoolExecutor(8) as pool:
        end = time.monotonic() + 7.5

        def flood(_number: int) -> None:
            while time.monotonic() < end:
                client.get(key)
        client.put(key, b"v" * (1 << 20))
        list(pool.map(flood, range(8)))
        assert not lock.is_lost()


def test_another_thread_cancels_a_wait(either: Client, key: str) -> None:
    cancel = threading.Event()
    with ThreadPoolExecutor() as pool, either.lock(key, cancel=cancel) as held:
        waiters = [pool.submit(either.lock, key, cancel=cancel),
                   pool.submit(either.elect, key, "v", cancel=cancel)]
        until(lambda: either.count(key) == 3)
        cancel.set()
        assert all(isinstance(one.exception(PATIENCE), paxos.Cancelled) for one in waiters)
        assert either.count(key) == 1 and not held.is_lost()
    with pytest.raises(paxos.Cancelled):
        either.lock(key, cancel=cancel)


def test_an_observer_sees_vacancies(either: Client, key: str) -> None:
    with either.observe(key, vacancies=True) as leaders:
        assert next(leaders) is None
        with either.elect(key, "me") as lead:
            assert next(leaders) == (lead.key, b"me", lead.token)
            with pytest.raises(TimeoutError):
                leaders.poll(0.1)
        assert leaders.poll(PATIENCE) is None
    assert not list(leaders)


@pytest.mark.parametrize("loss", ["no lease", "another lease", "created again"])
def test_the_fence_closes_when_the_key_loses_the_lock(either: Client, key: str, loss: str) -> None:
    def passes() -> list[bool]:
        nested = either.txn([], [paxos.Op.txn([lock.is_held()])])["results"][0]
        return [either.txn([lock.is_held()])["succeeded"], nested["succeeded"]]

    lock = either.lock(key, ttl=600)
    assert lock.key and passes() == [True, True]
    if loss == "no lease":
        either.put(lock.key, "")
    elif loss == "another lease":
        either.put_with(lock.key, "", ttl=600)
    else:
        either.delete(lock.key)
        either.put_with(lock.key, "", lock)
    assert passes() == [False, False]


def test_the_key_of_a_lock_has_the_form_of_a_candidate(either: Client, key: str) -> None:
    """Nodes accept a name that is not the key's lease only if it has this form."""
    for _ in range(20):
        with either.lock(key) as lock:
            assert lock.key == f"{key}/{lock.id}".encode()
            assert len(lock.id) == 16 and lock.id[0] in "4567"
