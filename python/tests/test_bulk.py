"""Tests the calls that process many lines of output at once."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import socket
import time
import tracemalloc
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import PATIENCE, Cluster, until

import paxos
from paxos import aio
from paxos._attempt import Attempt, CommandAttempt
from paxos._channel import Channel
from paxos._link import BATCH_LINE_MAX, Link, LinkAttempt
from paxos._listing import Listing
from paxos._values import entry, parse_responses, plain_entries
from paxos._waiting import BLOCKING, run_blocking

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
    """Writes keys whose JSON has no escape sequences, and returns them with their values."""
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


@pytest.mark.parametrize("odd", [{}, {"value": 'a"},{"key":"b'}, {"value": "\\"},
                                 {"value_base64": "/w=="}, {"value": "x" * 200_000}])
@pytest.mark.parametrize("step", [1, 7, 1000, 1 << 20])
def test_a_list_may_arrive_in_chunks_of_any_size(odd: dict[str, str], step: int) -> None:
    items: list[paxos.Fields] = [{"key": f"{number}}},{{", "value": "},{", "revision": number}
                                 for number in range(20)]
    if odd:
        items[10] = {"key": "odd", **odd, "revision": 10}
    items[15] = {"key_base64": "/w==", "value": "", "revision": 15, "lease": "1"}
    response = {"id": "1", "ok": True, "revision": 20, "items": items, "more": False}
    line = json.dumps(response, separators=(",", ":")).encode()
    step = max(step, len(line) // 5000)
    listing, partial = Listing(), bytearray()
    for start in range(0, len(line), step):
        partial += line[start:start + step]
        listing.take(partial)
    assert listing.complete(bytes(partial)) == {**response, "items": [*map(entry, items)]}


def test_only_plain_entries_bypass_the_json_parser() -> None:
    plain = b'{"type":"put","key":"k","value":"v","revision":12,"version":1}'
    assert plain_entries(plain + b"\n" + plain, b"\n") == [paxos.Entry(b"k", b"v", 12)] * 2
    assert plain_entries(plain + b'\n{"type":"progress","revision":12}', b"\n") is None
    assert plain_entries(plain.replace(b'"v"', b'"\\n"'), b"\n") is None
    binary = plain.replace(b'"value"', b'"value_base64"')
    assert plain_entries(b"\n".join([plain] * 100 + [binary]), b"\n") is None


def test_parsing_a_list_does_not_count_towards_the_timeout(
        either: paxos.Client, key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    put_plain_keys(either, key)

    def slow(text: bytes, separator: bytes) -> None:
        time.sleep(len(text) / 200_000)  # More than two seconds in total.

    monkeypatch.setattr("paxos._listing.plain_entries", slow)
    monkeypatch.setattr("paxos._channel.Channel.has_output", lambda _: False)
    monkeypatch.setattr("paxos._channel.READ_BYTES", 10_000)
    either.timeout = 1
    assert len(either.list(key)) == KEYS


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


@pytest.mark.parametrize("key_quotes", [0, 400])
def test_a_value_that_is_too_long_when_quoted_is_written(
        client: paxos.Client, key: str, key_quotes: int) -> None:
    name = key.encode() + b"\0'" + b'"' * key_quotes
    for quotes in (1_100_000, BATCH_LINE_MAX // 2 - 20, BATCH_LINE_MAX // 2 - 400):
        value = b"'" + b'"' * quotes
        revision = client.put(name, value)
        assert client.get(name) == (name, value, revision)
    client.delete(name)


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


def list_response(values: list[str]) -> bytes:
    items = [{"key": "k", "value": value, "revision": 1} for value in values]
    response = {"id": "1", "ok": True, "revision": 1, "items": items, "more": False}
    return json.dumps(response, separators=(",", ":")).encode()


@pytest.mark.parametrize("last", ["", "x" * 100_000], ids=["short", "long"])
@pytest.mark.parametrize("start", ["", '"'])
def test_a_list_that_arrives_unparsed_is_not_copied(start: str, last: str) -> None:
    values = [start + "x" * 10_000] * 500 + [last]
    line = list_response(values)
    tracemalloc.start()
    try:
        entries = Listing().complete(line)["items"]
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert [item.value.decode() for item in entries] == values
    assert peak < 1.5 * len(line)


@pytest.mark.parametrize("is_on_link", [False, True])
def test_parsing_a_list_does_not_count_as_silence(
        is_on_link: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    def slow(text: bytes, separator: bytes) -> None:
        time.sleep(len(text) / 2_000_000)  # One second in total.

    monkeypatch.setattr("paxos._listing.plain_entries", slow)
    line = list_response(["x" * 1000] * 2000)
    channel = Channel("n1")
    channel.stream, node = socket.socketpair()
    channel.stream.setblocking(False)
    channel.partial += line[:-100]
    attempt: Attempt
    if is_on_link:
        attempt = LinkAttempt(Link(channel), b"list", PATIENCE, paxos.NoQuorum, True)
        run_blocking(attempt.wait(BLOCKING, 0))  # This registers the caller with the link.
    else:
        attempt = CommandAttempt(channel, PATIENCE, paxos.NoQuorum, True, None)
    with node, contextlib.closing(attempt):
        node.sendall(line[-100:-50])
        while len(channel.partial) > 2000:
            assert run_blocking(attempt.wait(BLOCKING, 0.05)) is None
            assert attempt.is_delayed_by_link()
        until(lambda: not attempt.is_delayed_by_link())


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
