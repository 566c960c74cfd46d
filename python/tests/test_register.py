"""Tests that a registration maintains its key, but not after another instance takes it over."""

from __future__ import annotations

import asyncio
import queue
import threading
from typing import Callable

import pytest
from harness import PATIENCE, Cluster, until

import paxos
from paxos import Client, Op, aio


def lease_of(client: Client, key: str) -> str:
    return str(client.txn([], [Op.get(key)])["results"][0]["items"][0]["lease"])


def test_the_key_comes_back(cluster: Cluster, either: Client, client: Client, key: str) -> None:
    registration = either.register(key, "me")
    assert registration.is_registered()
    client.delete(key)
    until(lambda: client.count(key))
    cluster.paxos("lease", "revoke", lease_of(client, key))
    until(lambda: client.count(key) and registration.is_registered())
    either.close()
    assert not client.count(key) and not registration.is_registered()


def test_a_successor_keeps_the_key(cluster: Cluster, either: Client, key: str) -> None:
    events, old = either.watch(key), either.register(key, "old", ttl=6)
    with either.register(key, "new"):
        until(lambda: not old.is_registered())
    until(old.is_registered)
    ended = lease_of(either, key)
    with either.register(key, "newer") as newer:
        cluster.paxos("lease", "revoke", ended)
        until(lambda: (lease := old._lease) and lease.id != ended and old._watch)
        old.release()
        assert either.get(key).value == b"newer" and newer.is_registered()
    assert [next(events).value for _ in range(6)] == [b"old", b"new", None, b"old", b"newer", None]


def test_the_key_follows_the_check(client: Client, key: str) -> None:
    goes_on = threading.Event()
    checks: list[Callable[[], object]] = [lambda: False, lambda: 1 / 0,
                                          lambda: goes_on.wait(2 * PATIENCE)]
    check = checks[0]
    with client.register(key, "me", 5, check=lambda: check(), check_interval=0.05):
        assert not client.count(key)
        for failing in checks:
            check = object
            until(lambda: client.count(key))
            check = failing
            until(lambda: not client.count(key))
        goes_on.set()
        until(lambda: client.count(key))


def test_only_enough_failures_in_a_row_remove_the_key(client: Client, key: str) -> None:
    results: queue.Queue[bool] = queue.Queue()

    def report(*passed: int) -> None:
        for result in passed:
            results.put(bool(result))
        until(results.empty)

    with client.watch(key) as events, client.register(
            key, "me", 60, check=results.get, check_interval=0.05, check_failures=3):
        report(0, 0)
        assert not client.count(key)
        report(1)
        assert next(events).type == "put"
        report(0, 0, 1, 0, 0, 1, 0, 0)
        assert events.poll(0.5) is None
        report(0)
        assert next(events).type == "delete"
    results.put(False)


def test_it_starts_in_an_outage_and_not_with_bad_input(cluster: Cluster, client: Client,
                                                       key: str) -> None:
    with pytest.raises(paxos.Error, match="4096"):
        client.register("k" * 5000, "me")
    with cluster.hung(*cluster.nodes):
        client.timeout = 0.3
        registration = client.register(key, "me")
        assert registration.error and not registration.is_registered()
    client.timeout = 20
    until(registration.is_registered)


def test_in_asyncio(cluster: Cluster, key: str) -> None:
    async def main() -> None:
        async with aio.Client(cluster.config, 20) as client, client.watch(key) as events:
            await client.put(f"{key}-up", "")
            async with client.register(key, "me", check=lambda: client.count(f"{key}-up"),
                                       check_interval=0.05):
                assert (await events.__anext__()).value == b"me"
                await client.delete(f"{key}-up")
                assert (await events.__anext__()).type == "delete"
            async with client.register(key, "me"):
                assert await client.count(key)
            assert not await client.count(key)
    asyncio.run(main())
