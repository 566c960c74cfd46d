"""Tests that views never show a partial revision, and that they converge to the store's state."""

from __future__ import annotations

import asyncio
import contextlib
import os
import random
import signal
import subprocess
import sys
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Iterator
from unittest import mock

import pytest
from harness import PATIENCE, ROOT, Cluster, ssh_children, until

import paxos
from paxos import Client, Fields, Op, Snapshot, View, aio
from paxos._view import ViewCursor, ViewState


def shows(view: View, entries: list[paxos.Entry]) -> bool:
    state = view.snapshot()
    return state is not None and not state.is_cut_off and list(state.items.values()) == entries


def test_an_empty_prefix_is_loaded(either: Client, key: str) -> None:
    with ThreadPoolExecutor(1) as pool, either.view(key) as view:
        empty = next(view)
        assert view.is_loaded() and not view.is_cut_off() and view.changed(0.1) is None
        answer = either.txn([], [Op.put(key.encode() + b"\xff", ""), Op.put(key, b"\xfe")])
        assert next(view).revision == answer["revision"] and shows(view, either.list(key))
        assert pool.submit(view.changed).result(PATIENCE) is view.snapshot()
        rest = pool.submit(lambda: list(view))
        either.close()
        assert rest.result(PATIENCE) == [] and not empty.items


def test_a_revision_is_shown_when_its_last_event_arrives(either: Client, key: str) -> None:
    with either.view(key) as view:
        next(view)
        either.txn([], [Op.put(key + name, "v") for name in "ab"])
        # A progress message would complete the revision too, but only after ten seconds.
        state = view.changed(8)
        assert state and len(state.items) == 2


def test_each_thread_gets_every_update(client: Client, key: str) -> None:
    with ThreadPoolExecutor(1) as one, ThreadPoolExecutor(1) as other, client.view(key) as view:
        for count in range(3):
            for thread in one, other:
                state = thread.submit(view.changed, PATIENCE).result()
                assert state and len(state.items) == count
            client.put(f"{key}/{count}", "")


def test_each_task_gets_every_update(cluster: Cluster, key: str) -> None:
    async def follow(view: aio.View, sizes: asyncio.Queue[int]) -> None:
        async for state in view:
            sizes.put_nowait(len(state.items))

    async def main() -> None:
        sizes: asyncio.Queue[int] = asyncio.Queue()
        async with aio.Client(cluster.config, 20) as client, client.view(key) as view:
            assert await asyncio.create_task(view.changed())
            assert not await asyncio.create_task(view.changed(0.01))
            tasks = [asyncio.create_task(follow(view, sizes)) for _ in range(2)]
            for count in range(3):
                for _ in tasks:
                    assert await asyncio.wait_for(sizes.get(), PATIENCE) == count
                await client.put(f"{key}/{count}", "")
        await asyncio.gather(*tasks)
    asyncio.run(main())


def test_a_refusal_ends_it(client: Client) -> None:
    view = client.view("k" * 5000)
    with pytest.raises(paxos.Error, match="4096"):
        view.changed(PATIENCE)
    assert view.closed and not view.is_loaded()
    with pytest.raises(paxos.Error, match="4096"):
        view.snapshot()


def test_a_key_is_found_as_text(client: Client, key: str) -> None:
    client.put(name := f"{key}/é", "v")
    with client.view(key) as view:
        items = next(view).items
    assert items[name] == items.get(name) == items[name.encode()] == client.get(name)
    assert name in items and name in items.keys() and key not in items.keys()
    assert list(items.keys()) == [name.encode()]


def test_it_loads_again_when_the_history_does_not_fit(either: Client, key: str) -> None:
    first = either.put(key, "1")
    either.put(key, "2")
    either.compact(last := either.put(key, "3"))
    # Try a compacted revision, and a future revision such as a client has after a backup is
    # restored.
    for revision in first - 1, last + 1000:
        stale = ViewState()
        stale.apply({b"gone": paxos.Entry(b"gone", b"", 1)}, revision, is_all=True)
        with mock.patch("paxos._view.ViewState", return_value=stale), either.view(key) as view:
            assert any(b"gone" not in state.items for state in view)
            assert shows(view, either.list(key))


def test_a_cut_amid_a_revision_shows_none_of_it() -> None:
    cursor = ViewCursor(b"", state := ViewState())
    cursor.advance({"type": "progress", "revision": 4})
    cursor.advance({"type": "put", "key": "a", "revision": 5})
    cursor.advance({"type": "progress", "revision": 4})
    cursor.disconnected()
    assert state.snapshot() == ({}, 4, True) and cursor.plan().start == 5


def test_a_child_resumes_it(cluster: Cluster, key: str) -> None:
    cluster.run(f"""
        view = client.view("{key}")
        next(view)
        if child := os.fork():
            client.put("{key}", "v")
        assert any(state.items for state in view) and (not child or os.wait()[1] == 0)
    """)


@pytest.mark.parametrize("read", ["view.snapshot()", "view.changed()"])
def test_the_first_read_of_a_child_is_current(cluster: Cluster, key: str, read: str) -> None:
    cluster.run(f"""
        view, (written, announce) = client.view("{key}"), os.pipe()
        next(view)
        if os.fork():
            for turn in range(30):
                client.put("{key}", str(turn))
            os.write(announce, b"x")
            assert os.wait()[1] == 0
        else:
            os.read(written, 1)
            state = {read}
            assert state.items["{key}"].value == b"29" and not state.is_cut_off
    """)


def test_in_asyncio(cluster: Cluster, key: str) -> None:
    async def main() -> None:
        async with aio.Client(cluster.config, 20) as client, client.view(key) as view:
            sizes = []
            async for state in view:
                sizes.append(len(state.items))
                if state.items:
                    view.close()
                await client.txn([], [Op.put(key + name, "v") for name in "ab"])
            assert sizes == [0, 2]
    asyncio.run(main())


@contextlib.contextmanager
def fault(name: str, cluster: Cluster, dice: random.Random, views: list[View]) -> Iterator[None]:
    if name == "outage":
        with cluster.hung(*dice.sample(cluster.nodes, 2)):
            until(lambda: all(view.is_cut_off() for view in views))
    elif name == "node":
        cluster.signal(dice.choice(cluster.nodes), signal.SIGKILL)
    try:
        yield
    finally:
        if name == "node":
            cluster.ctl("start")
    for pid in ssh_children() if name == "ssh" else ():
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("seed, has_marks", [(1, True), (2, False)])
def test_random_transactions_and_faults(cluster: Cluster, client: Client, sidecar: Path, key: str,
                                        monkeypatch: pytest.MonkeyPatch, seed: int,
                                        has_marks: bool) -> None:
    advance, dice, client.timeout = ViewCursor.advance, random.Random(seed), 60
    history: dict[int, dict[bytes, bytes]] = {0: {}}
    shown: dict[int, Snapshot] = {}

    def look_after_each_line(cursor: ViewCursor, line: Fields) -> None:
        advance(cursor, line if has_marks else {**line, "whole": False})
        if state := cursor._state.snapshot():
            shown[id(state)] = state

    def write() -> int:
        values = {f"{key}/{name}".encode(): b"%d" % len(history) * dice.choice([0, 1, 1, 20_000])
                  for name in dice.sample(range(12), dice.randint(1, 8))}
        values[key.encode()] = b"%d" % len(history)
        ops = [Op.put(name, value) if value else Op.delete(name) for name, value in values.items()]
        revision: int = client.txn([], ops)["revision"]
        history[revision] = {k: v for k, v in {**history[max(history)], **values}.items() if v}
        return revision

    monkeypatch.setattr(ViewCursor, "advance", look_after_each_line)
    faults = ["outage", "node", *["ssh", "none"] * 5]
    with Client(cluster.config) as remote, Client(socket=sidecar) as local:
        views = [remote.view(key), local.view(key)]
        for name in dice.sample(faults, len(faults)):
            with fault(name, cluster, dice, views):
                revisions = [write() for _ in range(dice.randint(2, 6))]
            if dice.random() < 0.5:
                client.compact(revisions[-1])
        stored = client.list(key)
        until(lambda: all(shows(view, stored) for view in views))
    assert any(state.items for state in shown.values())
    for state in list(shown.values()):
        expected = history[max(revision for revision in history if revision <= state.revision)]
        assert {item.key: item.value for item in state.items.values()} == expected


def test_the_work_queue_does_each_job_once(cluster: Cluster, client: Client,
                                           tmp_path: Path) -> None:
    def run(*words: str) -> list[str]:
        command = [sys.executable, "-B", str(ROOT / "examples/work_queue.py"), *words]
        return subprocess.check_output(command, cwd=tmp_path, text=True, timeout=PATIENCE).split()
    (tmp_path / "keys").mkdir()
    (tmp_path / "keys/local").symlink_to(cluster.config.parent)
    run(*"abcdefgh")
    client.put("queue/open/jobs/z", b"\xff")  # This job fails.
    with ThreadPoolExecutor() as pool, client.lease(30) as dying:
        first = client.list("queue/open/jobs/")[0]
        client.put_with(first.key.replace(b"jobs", b"claims"), "", dying)
        workers = [pool.submit(run) for _ in range(2)]
        until(lambda: client.list("queue/open/jobs/") == [first])
    assert sorted(workers[0].result() + workers[1].result()) == list("ABCDEFGH")
    failed, *results = client.list("queue/")
    assert failed[:2] == (b"queue/failed/z", b"\xff")
    assert b"".join(item.value for item in results) == b"ABCDEFGH"


@pytest.mark.parametrize("seed", range(20))
def test_snapshots_behave_like_sorted_copies(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos._sorted.CHUNK_KEYS_MAX", 4)
    chance, state, keys = random.Random(seed), ViewState(), [b"%d" % it for it in range(60)]
    model: dict[bytes, paxos.Entry | None] = {}
    taken = []
    for revision in range(1, 80):
        share_of_puts, is_all = chance.random() ** 2, chance.random() < 0.05
        changes = {key: paxos.Entry(key, b"", revision) if chance.random() < share_of_puts else None
                   for key in chance.sample(keys, chance.choice([0, 1, 3, 50]))}
        state.apply(changes, revision, is_all)
        model = {**({} if is_all else model), **changes}
        taken.append((state.snapshot(), {key: it for key, it in sorted(model.items()) if it}))
    for snapshot, expected in taken:
        assert snapshot
        items = snapshot.items
        assert items == expected == dict(items) and len(items) == len(expected)
        assert list(items) == list(expected) and list(items.items()) == list(expected.items())
        assert [items.get(key) for key in keys] == [expected.get(key) for key in keys]
        assert [items.get(key.decode()) for key in keys] == [expected.get(key) for key in keys]
        assert "text" not in items
        assert str(items) == str(expected)


def test_a_change_does_not_copy_all_keys() -> None:
    state, keys = ViewState(), [b"%06d" % number for number in range(50_000)]
    state.apply({key: paxos.Entry(key, b"", 1) for key in keys}, 1, is_all=True)
    before = state.snapshot()
    tracemalloc.start()
    try:
        state.apply({b"025000+": paxos.Entry(b"025000+", b"", 2)}, 2, is_all=False)
        after, allocated = state.snapshot(), tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert before and after and len(after.items) == len(before.items) + 1
    # A copy needs at least a pointer of 8 bytes for each key.
    assert allocated < 4 * len(keys)
