"""Tests that a `with` block never runs without its lock, in both clients."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import threading
from typing import Any, AsyncIterator, Awaitable, Callable

import pytest
from harness import PATIENCE, Cluster, until

import paxos
from paxos import aio

# Short, so that a renewal soon finds that the key is gone.
TTL = 3


async def result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


@contextlib.asynccontextmanager
async def block(lock: Any) -> AsyncIterator[Any]:
    """Runs a `with` block or an `async with` block, whichever `lock` supports."""
    if hasattr(lock, "__aenter__"):
        async with lock as held:
            yield held
    else:
        with lock as held:
            yield held


def wait_until_noticed(locks: list[Any]) -> None:
    """Waits until the client has noticed the losses, without the program seeing them."""
    until(lambda: all(lock._is_reported for lock in locks))


Acquire = Callable[..., Any]
Run = Callable[[Callable[[Acquire], Awaitable[None]]], None]


@pytest.fixture(params=["blocking-lock", "blocking-elect", "aio-lock", "aio-elect"])
def run(request: pytest.FixtureRequest, cluster: Cluster, key: str) -> Run:
    """Runs a scenario, and passes it a function that acquires the lock `key`."""
    kind, verb = request.param.split("-")
    operands = [key] if verb == "lock" else [key, "me"]

    async def main(scenario: Callable[[Acquire], Awaitable[None]]) -> None:
        connect = aio.Client if kind == "aio" else paxos.Client
        async with block(connect(cluster.config, 20)) as own:
            await scenario(lambda **options: getattr(own, verb)(*operands, **options))

    return lambda scenario: asyncio.run(main(scenario))


def test_a_lock_serves_one_block(run: Run, client: paxos.Client, key: str) -> None:
    async def scenario(acquire: Acquire) -> None:
        async with block(acquire()) as lock:
            with pytest.raises(paxos.Error, match="another `with` block"):
                async with block(lock):
                    pytest.fail("leaving this block would release the outer block's lock")
            assert client.count(key) == 1
        released = await result(acquire())
        await result(released.release())
        for used in lock, released:
            with pytest.raises(paxos.Lost):
                async with block(used):
                    pytest.fail("the block runs without the lock")
    run(scenario)


def test_an_unseen_loss_raises(run: Run, cluster: Cluster, client: paxos.Client) -> None:
    async def scenario(acquire: Acquire) -> None:
        for loss in "revoked", "deleted", "deleted and noticed":
            is_noticed = loss == "deleted and noticed"
            with pytest.raises(paxos.Lost):
                async with block(acquire(ttl=TTL if is_noticed else 600)) as lock:
                    assert not lock.is_lost() and not lock.lost_event.is_set()
                    if loss == "revoked":
                        cluster.paxos("lease", "revoke", lock.id)
                    else:
                        client.delete(lock.key)
                    if is_noticed:
                        wait_until_noticed([lock])
            assert lock.id not in cluster.paxos("lease", "list")
    run(scenario)


def test_a_release_or_another_exception_hides_the_loss(run: Run, cluster: Cluster) -> None:
    async def scenario(acquire: Acquire) -> None:
        async with block(acquire()) as lock:
            cluster.paxos("lease", "revoke", lock.id)
            await result(lock.release())
        with pytest.raises(KeyError):
            async with block(acquire()) as lock:
                cluster.paxos("lease", "revoke", lock.id)
                raise KeyError
    run(scenario)


def test_a_loss_raises_only_until_the_program_has_seen_it(run: Run, client: paxos.Client) -> None:
    called = threading.Event()
    ways_to_see: list[Callable[[Any], object]] = [
        lambda lock: lock.is_lost(),
        lambda lock: lock.lost(PATIENCE),
        lambda lock: lock.lost_event.is_set(),
        lambda lock: lock.lost_event.wait(),
        lambda lock: lock.on_lost(lambda _: called.set()),
    ]

    async def scenario(acquire: Acquire) -> None:
        async with contextlib.AsyncExitStack() as blocks:
            # Each lock is lost at once, so that all of them notice it during the same wait.
            locks = []
            for _ in ways_to_see:
                locks.append(await blocks.enter_async_context(block(acquire(ttl=TTL))))
                client.delete(locks[-1].key)
            unentered = await result(acquire(ttl=TTL))
            client.delete(unentered.key)
            wait_until_noticed([*locks, unentered])
            await asyncio.sleep(0.05)
            for see, lock in zip(ways_to_see, locks):
                await result(see(lock))
        with pytest.raises(paxos.Lost):
            async with block(unentered):
                pytest.fail("the block runs without the lock")
    run(scenario)
    assert called.wait(PATIENCE)
