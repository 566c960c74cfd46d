"""Tests the asyncio client."""

from __future__ import annotations

import asyncio
import inspect
from pathlib import Path
from typing import Callable

import pytest
from harness import PATIENCE, ROOT, Cluster, until

import paxos
from paxos import aio

Connect = Callable[[], aio.Client]


@pytest.fixture(params=["ssh", "socket"])
def connect(request: pytest.FixtureRequest, cluster: Cluster, sidecar: Path) -> Connect:
    if request.param == "ssh":
        return lambda: aio.Client(cluster.config, 20)
    return lambda: aio.Client(socket=sidecar, timeout=20)


@pytest.mark.parametrize("name", ["Client", "Lease", "Registration", "View", "Watch"])
def test_it_has_the_same_calls(name: str) -> None:
    for call, blocking in inspect.getmembers(getattr(paxos, name), inspect.isfunction):
        if not call.startswith("_"):
            same = getattr(getattr(aio, name), call)
            assert inspect.signature(same).parameters == inspect.signature(blocking).parameters
            assert same.__doc__ and blocking.__doc__


def test_tasks_call_at_once(connect: Connect, key: str) -> None:
    async def main() -> None:
        async with connect() as client:
            names = [f"{key}/{number:02}" for number in range(50)]
            revisions = await asyncio.gather(*(client.put(name, name) for name in names))
            assert [entry.revision for entry in await client.list(key)] == revisions
            revision = await client.cas(key, 0, b"\n" * 600_000)
            assert await client.get(key) == await client.get_at(key, revision)
            await client.delete(key)
            saved = await client.export(key)
            await client.delete_prefix(key)
            assert await client.import_lines(saved) == await client.count(key) == 50
            with pytest.raises(paxos.NotFound):
                await client.get(key)
    asyncio.run(main())


def test_more_tasks_than_descriptors(cluster: Cluster, sidecar: Path, key: str) -> None:
    cluster.run(f"""
        import asyncio, resource, paxos.aio
        resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))

        async def main():
            async with paxos.aio.Client(socket="{sidecar}", timeout=60) as client:
                cancelled = [asyncio.create_task(client.count("{key}")) for _ in range(300)]
                await asyncio.sleep(0)
                [task.cancel() for task in cancelled]
                assert not any(await asyncio.gather(*(client.count("{key}") for _ in range(300))))
        asyncio.run(main())
    """, PYTHONPATH=str(ROOT / "python"))


def test_a_watch_survives_a_timeout_and_ends_by_close(connect: Connect, key: str) -> None:
    async def main() -> None:
        async with connect() as client, client.watch(key) as events:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(events.__anext__(), 0.2)
            revision = await client.put(key, "v")
            async for event in events:
                assert event.revision == revision
                asyncio.get_running_loop().call_later(0.05, events.close)
            assert event
    asyncio.run(main())


def test_a_cancelled_waiter_leaves_and_a_loss_is_reported(connect: Connect, key: str) -> None:
    async def main() -> None:
        lost: asyncio.Queue[aio.Lease] = asyncio.Queue()
        async with connect() as client, client.elect(key, "me", 9, on_lost=lost.put) as leader:
            waiter = asyncio.create_task(client.lock(key))
            while await client.count(key) < 2:
                await asyncio.sleep(0.02)
            waiter.cancel()
            await asyncio.wait([waiter])
            assert waiter.cancelled() and await client.count(key) == 1
            async with client.observe(key) as leaders:
                assert await leaders.poll(PATIENCE) == (leader.key, b"me", leader.token)
            assert leader.key and not await leader.lost(0.01)
            await client.delete(leader.key)
            assert await leader.lost(PATIENCE)
            assert await asyncio.wait_for(lost.get(), PATIENCE) is leader
    asyncio.run(main())


def test_a_hung_node_does_not_block_the_loop(cluster: Cluster, key: str) -> None:
    async def main() -> None:
        async with aio.Client(cluster.config, 30) as client:
            await client.put(key, "v")
            with cluster.hung(client.nodes[0]):
                read = asyncio.create_task(client.get(key))
                await asyncio.sleep(0.1)
                assert not read.done()
            assert (await read).value == b"v"
    asyncio.run(main())


async def cancel_repeatedly(task: asyncio.Future[None]) -> None:
    """anyio cancels a task again at every await, until the task has ended."""
    while not task.done():
        task.cancel()
        await asyncio.sleep(0)


@pytest.mark.parametrize("closes_inside", [False, True])
def test_closing_does_not_abandon_a_cancelled_revocation(connect: Connect, client: paxos.Client,
                                                         key: str, closes_inside: bool) -> None:
    async def main(name: str) -> None:
        async def work() -> None:
            try:
                await own.lock(f"{name}/other", ttl=10 * PATIENCE)
                async with own.lock(f"{name}/inner", ttl=10 * PATIENCE):
                    is_held.set()
                    await asyncio.sleep(PATIENCE)
            finally:
                if closes_inside:
                    await own.close()

        own, is_held = connect(), asyncio.Event()
        task = asyncio.ensure_future(work())
        await asyncio.wait_for(is_held.wait(), PATIENCE)
        await cancel_repeatedly(task)
        if not closes_inside:
            await own.close()

    for number in range(5):
        asyncio.run(main(f"{key}/{number}"))
    until(lambda: client.count(key) == 0)


@pytest.mark.parametrize("is_waiter", [False, True])
def test_a_task_that_is_cancelled_repeatedly_leaves_the_lock(connect: Connect, key: str,
                                                             is_waiter: bool) -> None:
    async def cancel_one(client: aio.Client, name: str) -> None:
        async def work() -> None:
            async with client.lock(name, ttl=10 * PATIENCE):
                await asyncio.sleep(PATIENCE)

        holder = await client.lock(name) if is_waiter else None
        task = asyncio.ensure_future(work())
        while (await client.lock_info(name)).total < 1 + is_waiter:
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.05)
        await cancel_repeatedly(task)
        if holder:
            await holder.release()

    async def wait_until_empty(client: aio.Client) -> None:
        while await client.count(key):
            await asyncio.sleep(0.05)

    async def main() -> None:
        async with connect() as client:
            for number in range(15):
                await cancel_one(client, f"{key}/{number}")
            await asyncio.wait_for(wait_until_empty(client), PATIENCE)
    asyncio.run(main())
