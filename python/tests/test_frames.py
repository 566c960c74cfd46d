"""Tests the frames against samples from the Rust code, and against the equivalent commands."""

from __future__ import annotations

import contextlib
import json
import random
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from harness import PATIENCE, ROOT, Cluster, ssh_children, until

import paxos
from paxos import Client, Compare, Fields, Op, _messages
from paxos._frames import GREETING, RESPONSE, greeted_cluster, response_id, take_frame
from paxos._streams import PollStream, WatchPlan, lines_of
from paxos._values import check_response, field
from paxos._waiting import run_blocking

# tests/library/docs/frame_samples.rs generates this file.
SAMPLES = [*map(json.loads, (ROOT / "python/tests/frames.jsonl").read_text().splitlines())]
SAMPLE_ID, LEASE = 1 << 32, "000000000000002a"


def samples(name: str) -> list[Fields]:
    return [sample for sample in SAMPLES if sample["name"] == name]


# The requests of the samples that have a request id, and those that have none.
WRITES = {
    "put": _messages.put_request("k", "v"),
    "create": _messages.cas_request("k", 0, "v"),
    "cas": _messages.cas_request("k", 3, "v"),
    "put with lease": _messages.expiring_put_request("k", "v", LEASE, None),
    "put with ttl": _messages.expiring_put_request("k", "v", None, 8.5),
    "delete": _messages.delete_request("k"),
    "delete prefix": _messages.delete_prefix_request("p"),
    "compact": _messages.compact_request(3),
    "grant": _messages.grant_request(LEASE, 9, "x"),
    "lock": _messages.contend_request(LEASE, 9, "x", ["n"], 1),
    "semaphore": _messages.contend_request(LEASE, 9, "x", ["n"], 3),
    "elect": _messages.contend_request(LEASE, 9, "x", ["n", "v"], None),
    "txn": _messages.txn_request(*(samples("txn")[0]["txn"][it] for it in ("if", "then", "else"))),
}
OTHERS = {
    "count": _messages.count_request("p"),
    "revision": _messages.revision_request(),
    "renew": _messages.renew_request(LEASE),
    "revoke": _messages.revoke_request(LEASE),
    "get": _messages.get_request("k"),
    "get at": _messages.get_at_request("k", 3),
    "list": _messages.list_request("p", 2, b"p1", 3),
}


def body_of(sample: Fields, kind: int = RESPONSE) -> bytes:
    """Feeds the sample's response to the decoder byte by byte."""
    unread = bytearray()
    for byte in bytes.fromhex(sample["response"]):
        assert take_frame(unread) is None
        unread.append(byte)
    frame = take_frame(unread)
    assert frame and frame[0] == kind and not unread
    assert kind == GREETING or response_id(frame[1]) == SAMPLE_ID
    return frame[1]


def test_every_sample_is_tested() -> None:
    assert {it["name"] for it in SAMPLES} == {*WRITES, *OTHERS, "poll", "failure", "greeting"}


@pytest.mark.parametrize("name", [*WRITES, *OTHERS])
def test_a_request_and_its_response(name: str) -> None:
    (sample,), frame = samples(name), {**WRITES, **OTHERS}[name].frame
    assert frame
    assert frame.pack(SAMPLE_ID, 5, "r" if name in WRITES else None).hex() == sample["request"]
    decoded, printed = frame.read(body_of(sample)), sample["json"]
    if "items" in decoded:
        (result,) = printed["results"]
        (got,), (expected,) = decoded["items"], map(paxos.entry, result["items"])
        assert (got, got.lease, got.version) == (expected, expected.lease, expected.version)
        assert (got.create_revision, decoded["more"]) == (expected.create_revision, result["more"])
    elif "token" in printed:
        assert decoded.pop("key") == field(printed, "key") and "token" in decoded
        assert decoded.items() <= printed.items()
    elif name == "txn":
        assert decoded == printed
    else:
        assert decoded and decoded.items() <= printed.items()


def test_a_poll_and_its_events() -> None:
    (sample,), stream = samples("poll"), PollStream.__new__(PollStream)
    stream._watcher, stream._keys = 1, {"Prefix": b"p"}
    stream._plan = WatchPlan("p", True, 6, False, True)
    frame = stream._poll((6, 1))
    assert frame.pack(SAMPLE_ID, 5, None).hex() == sample["request"]
    assert list(lines_of(frame.read(body_of(sample)))) == [
        {"type": "put", "key": b"p", "value": b"\xff", "revision": 7, "create_revision": 5,
         "version": 2, "lease": LEASE},
        {"type": "delete", "key": b"p", "revision": 7, "previous": {"value": b"\xff"}},
        {"type": "progress", "revision": 7}]


def test_a_failure_raises_what_its_json_raises() -> None:
    frame = WRITES["put"].frame
    assert frame
    for sample in samples("failure"):
        with pytest.raises(paxos.Error) as decoded:
            frame.read(body_of(sample))
        with pytest.raises(paxos.Error) as printed:
            check_response(sample["json"])
        assert repr(decoded.value) == repr(printed.value)
        assert vars(decoded.value) == vars(printed.value)


def test_greetings() -> None:
    for sample in samples("greeting"):
        assert greeted_cluster(body_of(sample, GREETING)) == sample["cluster_id"]


def test_a_damaged_response_is_a_value_error() -> None:
    dice = random.Random(1)
    for name, request in {**WRITES, **OTHERS}.items():
        assert request.frame
        for _ in range(300):
            body = bytearray(body_of(samples(name)[0]))
            body[dice.randrange(len(body))] = dice.randrange(256)
            try:
                request.frame.read(bytes(body))
            except (ValueError, paxos.Error):
                pass


def random_txn(dice: random.Random, key: str, depth: int = 0) -> list[list[Any]]:
    """Builds a transaction that is usually valid, and sometimes has a mistake in one field."""
    def name() -> bytes:
        return key.encode() + dice.choice([b"a", b"b", b"c", b"d", b"\xff", b"\n", b"e", b"f"])

    def mistaken(fields: Fields) -> Fields:
        if dice.random() < 0.93:
            return fields
        changed = dice.choice([*fields, "unknown", "limit", "ttl_seconds", "lease", "before"])
        return {**fields, changed: dice.choice([None, -1, 0, 1.5, True, "0x1", [], 1 << 64])}

    def compare() -> Fields:
        relation, number = dice.choice(["=", "!=", "<", ">"]), dice.randrange(3)
        return dice.choice([Compare.absent(name()), Compare.exists(name()),
                            Compare.version(name(), relation, number),
                            Compare.value(name(), relation, "é"), Compare.lease(name(), "=", "0")])

    def operation() -> Fields:
        if depth == 0 and dice.random() < 0.1:
            compares, then, otherwise = random_txn(dice, key, 1)
            return Op.txn(compares, then, otherwise)
        flag, value = dice.random() < 0.5, dice.choice([b"", b"\xff", "é".encode()])
        return dice.choice([Op.put(name(), value, previous=flag), Op.put(name(), value),
                            Op.delete(name(), previous=flag), Op.get(name()), Op.count(key),
                            Op.list(key, limit=dice.choice([None, 1]), keys_only=flag)])
    return [[mistaken(part()) for _ in range(dice.randrange(3))]
            for part in (compare, operation, operation)]


def test_a_transaction_has_the_same_result_as_a_frame_and_as_a_command(sidecar: Path,
                                                                      key: str) -> None:
    dice, frames = random.Random(1), 0
    with Client(socket=sidecar, timeout=PATIENCE) as client:
        for number in range(300):
            request = _messages.txn_request(*random_txn(dice, key))
            # With the same request id, a node refuses the command unless it means the same.
            request.request_id = f"{key}-{number}"
            results: list[object] = []
            for lane in "calls", None:
                try:
                    response = run_blocking(client._calls.call(request, lane=lane))
                    results.append({**response, "cluster_id": None})
                except paxos.Error as error:
                    results.append(error.code)
            assert results[0] == results[1], request.command(5)
            frames += bool(request.frame)
    assert 200 < frames < 300


def test_results_that_exceed_a_frame_are_complete(either: Client, key: str) -> None:
    value = b"v" * (1 << 20)
    for number in range(7):
        either.put(f"{key}/{number}", value)
    assert len(either.txn(then=[Op.list(key)])["results"][0]["items"]) == 7
    result = either.txn(then=[Op.delete_prefix(key, previous=True)])
    assert [paxos.entry(it).value == value for it in result["results"][0]["previous"]] == [True] * 7
    either.compact(result["revision"])


def test_a_refused_command_does_not_hide_that_the_frame_was_applied(either: Client,
                                                                   key: str) -> None:
    for number in range(5):
        either.put(f"{key}/{number}", b"v" * (1 << 20))
    # The results do not fit in a frame, and the escaped text does not fit in a command.
    text = "é" * 600_000
    with pytest.raises(paxos.UnknownOutcome, match="ran at revision"):
        either.txn(then=[Op.put(key, text), Op.list(f"{key}/")])
    assert either.get(key).value == text.encode()
    # If the transaction has written nothing, the command's error is the truth.
    with pytest.raises(paxos.Error) as caught:
        either.txn(then=[Op.list(f"{key}/")], otherwise=[Op.put(key, text)])
    assert caught.value.code == "too_large"
    either.compact(either.delete_prefix(key))


def test_a_transaction_far_too_deep_does_not_close_the_link(client: Client, key: str) -> None:
    client.count(key)
    links, operations = dict(client._links), [Op.put(key, "v")]
    for _ in range(40):
        operations = [Op.txn(then=operations)]
    with pytest.raises(paxos.Error) as caught:
        client.txn(then=operations)
    assert caught.value.code in ("usage", "too_large")
    assert client.count(key) == 0 and client._links == links


@pytest.mark.parametrize("request_id", ["order 17", "order\n17", "order\xa017"])
def test_a_request_id_with_whitespace_is_refused(client: Client, key: str, request_id: str) -> None:
    with pytest.raises(paxos.Error) as caught:
        client.put(key, "v", request_id)
    assert caught.value.code == "usage" and client.count(key) == 0


def test_many_watches_need_one_process(client: Client, key: str) -> None:
    before = ssh_children()
    watches = [client.watch(key) for _ in range(100)]
    revision = client.put(key, "v")
    assert {next(events).revision for events in watches} == {revision}
    assert len(ssh_children() - before) == 1


def test_idle_watches_delay_nothing_at_a_sidecar(sidecar: Path, key: str) -> None:
    with Client(socket=sidecar, timeout=PATIENCE) as client:
        for _ in range(100):
            with client.watch(f"{key}-closed") as closed:
                until(lambda: closed.poll(0.002) or closed._has_started)
        watches = [client.watch(f"{key}/{number}") for number in range(150)]
        for number in 149, 75, 0:
            revision = client.put(f"{key}/{number}", "v")
            # A poll that had to wait for an idle poll would take up to ten seconds.
            event = watches[number].poll(5)
            assert event and event.revision == revision
        assert len(client._links) <= 6


def test_calls_work_while_a_sidecar_refuses_links(cluster: Cluster, tmp_path: Path,
                                                  key: str) -> None:
    with cluster.sidecar(tmp_path / "s", "--connections-max", "3") as path:
        with Client(socket=path, timeout=PATIENCE) as first, Client(socket=path) as second:
            events = first.watch(key, from_revision=1 + int(first.status()["revision"]))
            until(lambda: events.poll(0.01) or events._has_started)
            with second.lock(f"{key}-lock"):
                assert second.put(key, "v") == next(events).revision
            second.timeout = 0.5
            with pytest.raises(paxos.Busy):
                second.watch(key).poll(PATIENCE)


def test_more_clients_than_a_socket_has_connections(cluster: Cluster, key: str) -> None:
    path = next(cluster.folder.rglob("n1/paxos.sock"))
    with contextlib.ExitStack() as stack:
        for _ in range(100):
            assert stack.enter_context(Client(socket=path, timeout=PATIENCE)).count(key) == 0


def test_an_unread_watch_keeps_up_with_compaction(either: Client, key: str,
                                                  monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(PollStream._poll, "__defaults__", (0,))
    with either.watch(key) as events:
        stream, first = events._channel, either.put(key, "1")
        last = [either.put(f"{key}-other", "") for _ in range(3)][-1]
        assert isinstance(stream, PollStream)
        until(lambda: any(page["reached"] >= last for _, _, page in stream._pages.copy()))
        stream.stop()
        either.compact(last)
        later = either.put(key, "2")
        assert [next(events).revision, next(events).revision] == [first, later]


def test_the_import_error_names_the_missing_package() -> None:
    source = "import sys; sys.modules['msgpack'] = None; import paxos"
    ran = subprocess.run([sys.executable, "-Bc", source], cwd=ROOT / "examples", text=True,
                         capture_output=True, check=False)
    assert ran.stderr.endswith("pip install msgpack\n")
