"""Tests the calls that process many lines of output at once."""

from __future__ import annotations

import asyncio
import random
import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from harness import PATIENCE, Cluster

import paxos
from paxos import aio
from paxos._requests import Requests
from paxos._values import parse_responses

# More keys than one read from a connection returns, and than one chunk of a view holds.
KEYS = 1500
VALUE_BYTES_MAX = 1536 << 10


def test_many_keys_arrive_whole(cluster: Cluster, either: paxos.Client, key: str) -> None:
    dice = random.Random(1)
    pieces = [b"\n", b"\xff", "é\u2028".encode(), b'{"error":1}', b"],[", b"x" * 200]
    values = {f"{key}/{number:04}".encode(): b"".join(dice.choices(pieces, k=number % 4))
              for number in range(KEYS)}
    puts = [paxos.Op.put(name, value) for name, value in values.items()]
    for start in range(0, KEYS, 100):
        either.txn(then=puts[start:start + 100])
    entries = either.list(key)
    assert [entry[:2] for entry in entries] == list(values.items())
    with either.view(key) as view:
        assert list(next(view).items.values()) == entries
    assert either.export(key).decode() == cluster.paxos("export", key)
    changes = either.history(key, prefix=True, values=True, limit=KEYS).changes
    assert {change.key: change.value for change in changes} == values


def test_an_error_is_raised_after_the_lines_before_it() -> None:
    error = b'{"ok":false,"error":{"code":"compacted","message":"m","hint":"h"}}'
    responses = parse_responses([b'{"revision":1}', error])
    assert next(responses) == {"revision": 1}
    with pytest.raises(paxos.Compacted):
        next(responses)


def put_plain_keys(client: paxos.Client, prefix: str) -> list[tuple[bytes, bytes]]:
    """Writes keys with text values, and returns them with their values."""
    items = [(f"{prefix}/{number:04}".encode(), "é},{".encode() * (number % 100))
             for number in range(KEYS)]
    for start in range(0, KEYS, 100):
        client.txn(then=[paxos.Op.put(*item) for item in items[start:start + 100]])
    return items


def test_many_plain_keys_arrive_whole(either: paxos.Client, key: str) -> None:
    items = put_plain_keys(either, key)
    with either.lease(600) as lease:
        either.put_with(*items[700], lease=lease)
        entries = either.list(key)
        assert [item[:2] for item in entries] == items
        assert entries[700] == either.get(items[700][0])
        with either.view(key) as view:
            assert list(next(view).items.values()) == entries


@pytest.mark.parametrize("is_compacted", [False, True])
def test_the_pages_of_a_list_have_one_revision(
        either: paxos.Client, client: paxos.Client, key: str, is_compacted: bool,
        monkeypatch: pytest.MonkeyPatch) -> None:
    names = [f"{key}/{number}".encode() for number in range(7)]
    either.txn(then=[paxos.Op.put(name, "old") for name in names])
    call, pending = Requests.call, [True]

    async def write_between_pages(self: Requests, *arguments: Any, **named: Any) -> Any:
        response = await call(self, *arguments, **named)
        if pending and pending.pop():
            revision = client.txn(then=[paxos.Op.put(name, "new") for name in names])["revision"]
            if is_compacted:
                client.compact(revision)
        return response

    monkeypatch.setattr("paxos._calls.PAGE_KEYS", 2)
    monkeypatch.setattr("paxos._streams.PAGE_KEYS", 2)
    monkeypatch.setattr(Requests, "call", write_between_pages)
    value = b"new" if is_compacted else b"old"
    assert [item[:2] for item in either.list(key)] == [(name, value) for name in names]
    for limit in range(1, 9):
        assert [item.key for item in either.list(key, limit=limit)] == names[:limit]
    with either.view(key) as view, either.watch(key, prefix=True, initial=True) as events:
        assert list(next(view).items) == [next(events).key for _ in names] == names


def test_concurrent_lists_and_gets_get_their_own_results(either: paxos.Client, key: str) -> None:
    items = put_plain_keys(either, key)

    def read(number: int) -> None:
        prefix = f"{key}/{number % 2}".encode()
        expected = [item for item in items if item[0].startswith(prefix)]
        assert [item[:2] for item in either.list(prefix)] == expected
        assert either.get(items[number][0]).value == items[number][1]

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(read, range(30)))


def test_a_watch_that_reconnects_repeats_no_parsed_event(either: paxos.Client, key: str) -> None:
    first = either.put(key, "")
    items = put_plain_keys(either, key)
    with either.watch(f"{key}/", prefix=True, from_revision=first) as events:
        received = []
        for number in range(KEYS):
            event = events.poll(PATIENCE)
            assert event
            received.append((event.key, event.value))
            if number % 500 == 150:
                events._hang_up()
        assert received == items and events.poll(0.1) is None


@pytest.mark.parametrize("pattern", [b"x", b"\xff\0\r", b"'\\", b"\n"])
def test_a_large_value_needs_no_new_login(
        client: paxos.Client, key: str, pattern: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    value = (pattern * (1 << 20))[:1 << 20]
    client.put(key, "")
    with monkeypatch.context() as patch:
        patch.setattr("paxos._cluster.SshChannel", None)
        revision = client.put(key, value)
        assert client.get(key) == (key.encode(), value, revision)
    largest = (value * 2)[:VALUE_BYTES_MAX]
    client.cas(key, revision, largest)
    assert client.get(key).value == largest
    with pytest.raises(paxos.Error) as caught:
        client.put(key, largest + b"x")
    assert caught.value.code == "too_large"
    client.delete(key)


def test_a_value_far_above_the_limit_does_not_close_the_link(client: paxos.Client) -> None:
    client.count("none")
    links = dict(client._links)
    with pytest.raises(paxos.Error) as caught:
        client.put("k", b"x" * (17 << 20))
    assert caught.value.code == "too_large"
    assert client.count("none") == 0 and client._links == links


@pytest.mark.parametrize(("name", "start"), [("k", b"\r"), ("k\rk", b"")])
def test_a_value_above_the_limit_gets_no_hint_about_line_endings(
        client: paxos.Client, name: str, start: bytes) -> None:
    with pytest.raises(paxos.Error) as caught:
        client.put(name, start + b"x" * 1_600_000)
    assert caught.value.code == "too_large"
    assert "line endings" not in str(caught.value)


@pytest.mark.parametrize("value", [b"ab", b"a\nb"])
def test_a_bytearray_is_stored_like_bytes(either: paxos.Client, key: str, value: bytes) -> None:
    either.put(key, bytearray(value))  # type: ignore[arg-type]
    assert either.get(key).value == value


def test_a_ready_socket_lets_other_tasks_run() -> None:
    async def main() -> None:
        near, far = socket.socketpair()
        with near, far:
            far.send(b"x")
            other = asyncio.ensure_future(asyncio.sleep(0))
            for _ in range(3):
                await aio._IN_LOOP.ready(near, PATIENCE)
            assert other.done()
    asyncio.run(main())
