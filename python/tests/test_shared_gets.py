"""Tests the connection that concurrent gets share on a local socket."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Iterator

import pytest
from harness import PATIENCE, Cluster, until

import paxos
from paxos import Client, aio
from paxos._cluster import BaseClient
from paxos._link import BATCH_COMMAND, Link

THREADS = 24


def open_link(client: BaseClient) -> Link | None:
    link = client._shared_gets._link
    return link if link and link.was_asked and link.is_usable else None


@pytest.fixture
def commands(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The commands for which any client has opened a connection."""
    def record(self: BaseClient, node: str, command: bytes, *rest: Any) -> Any:
        seen.append(command)
        return original(self, node, command, *rest)

    seen: list[bytes] = []
    original = BaseClient._open
    monkeypatch.setattr(BaseClient, "_open", record)
    return seen


@contextlib.contextmanager
def reading(client: Client, key: str) -> Iterator[None]:
    """Keeps gets in flight on a shared connection. Each thread must receive its own key."""
    def read(name: str) -> None:
        while not done.is_set():
            assert client.get(name).value == name.encode()

    done, names = threading.Event(), [f"{key}/{number}" for number in range(THREADS)]
    client.txn(then=[paxos.Op.put(name, name) for name in names])
    with ThreadPoolExecutor(THREADS) as pool:
        readers = pool.map(read, names)
        try:
            until(lambda: open_link(client))
            yield
        finally:
            done.set()
        list(readers)


def test_only_gets_share_and_only_while_many_run(sidecar: Path, key: str,
                                                 commands: list[bytes]) -> None:
    with Client(socket=sidecar, timeout=20) as client:
        client.put(key, "v")
        assert all(client.get(key) for _ in range(20)) and BATCH_COMMAND not in commands
        with reading(client, key):
            link = until(lambda: open_link(client))
            commands.clear()
            for _ in range(20):
                revision = client.put(key, b"\xff")
                assert client.get(key)[1:] == (b"\xff", revision)
            assert sum(command.startswith(b"paxos put") for command in commands) == 20
            with pytest.raises(paxos.NotFound):
                client.get(f"{key}\nmissing")
        until(lambda: client.get(key) and link.channel.ended)


def test_large_values_do_not_share(sidecar: Path, key: str, commands: list[bytes]) -> None:
    with Client(socket=sidecar, timeout=20) as client, ThreadPoolExecutor(THREADS) as pool:
        client.put(key, b"x" * 100_000)
        assert all(pool.map(client.get, [key] * 200)) and BATCH_COMMAND not in commands


def test_gets_survive_a_restart_of_the_sidecar(cluster: Cluster, key: str) -> None:
    path = cluster.folder / "restarted.sock"
    with Client(socket=path, timeout=30) as client, contextlib.ExitStack() as sidecars:
        sidecars.enter_context(cluster.sidecar(path))
        with reading(client, key):
            first = until(lambda: open_link(client))
            sidecars.close()
            sidecars.enter_context(cluster.sidecar(path))
            until(lambda: open_link(client) not in (None, first))


def test_gets_leave_a_hung_node(cluster: Cluster, sidecar: Path, key: str) -> None:
    with Client(socket=sidecar, timeout=30) as client, reading(client, key):
        # The connection leads to one of the nodes, and stays open until that node hangs.
        link = until(lambda: open_link(client))
        for node in itertools.takewhile(lambda _: link.is_usable, cluster.nodes):
            with cluster.hung(node):
                time.sleep(1)
                started = time.monotonic()
                assert client.get(f"{key}/0") and time.monotonic() < started + 15
        assert not link.is_usable


def test_cancelled_gets_return_their_permits(sidecar: Path, key: str,
                                             commands: list[bytes]) -> None:
    async def main() -> None:
        async def read() -> None:
            while True:
                await client.get(key)
                results.append(None)

        results: list[None] = []
        async with aio.Client(socket=sidecar, timeout=20) as client:
            await client.put(key, "v")
            tasks = [asyncio.ensure_future(read()) for _ in range(100)]
            while len(results) < len(commands) + 1000:
                await asyncio.sleep(0.01)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            assert all(task.cancelled() for task in tasks) and client._permits.taken() == 0
    asyncio.run(asyncio.wait_for(main(), PATIENCE))


@pytest.mark.parametrize("library, patch", [("os", "getpid"), ("gevent.monkey", "patch_all"),
                                            ("eventlet", "monkey_patch")])
def test_a_child_has_its_own_connection(cluster: Cluster, sidecar: Path, key: str, library: str,
                                        patch: str) -> None:
    if not importlib.util.find_spec(library.split(".")[0]):
        pytest.skip(f"{library} is not installed")
    cluster.run(f"""
        from concurrent.futures import ThreadPoolExecutor
        client = paxos.Client(socket="{sidecar}", timeout=20)

        def read_until_shared(name):
            revision = client.put(name, "v")
            with ThreadPoolExecutor({THREADS}) as pool:
                while not (client._shared_gets._link and client._shared_gets._link.was_asked):
                    assert set(pool.map(client.get, [name] * 200)) == {{(name, b"v", revision)}}

        read_until_shared(b"{key}")
        if (child := os.fork()) == 0:
            assert not client._shared_gets._link
            read_until_shared(b"{key}-child")
            client.close()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0 and client.get("{key}")
    """, first=f"import {library}; {library}.{patch}()", PYTHONWARNINGS="ignore")
