"""Tests key-value operations and transactions, over ssh and through a sidecar."""

from __future__ import annotations

import json
import pickle
import pprint
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import ROOT, Cluster, ssh_children, until

import paxos
from paxos import Client, Compare, Op
from paxos._messages import put_request

VALUES = [b"", b"-", b"--json", b"it's", b"'\"\\ $x `y`", b"a\nb\n", b"\r", b" a ", b"\0",
          b"\xef\xbb\xbf", bytes(range(256)), b"'\"" * 300_000]


def test_any_bytes_come_back(either: Client, key: str) -> None:
    revision = 0
    for value in VALUES:
        revision = either.cas(key, revision, value)
        assert either.get(key) == (key.encode(), value, revision)
    for name in [b"\n", b"'", b"\"'\\", b"\xff", b" #"]:
        odd = key.encode() + name
        revision = either.put(odd, "é")
        assert either.list(odd) == [either.get(odd)] == [(odd, "é".encode(), revision)]
        either.delete(odd)


def test_the_largest_values_and_a_list_of_several_pages(either: Client, key: str) -> None:
    either.timeout = 60
    value = b"v" * (3 << 19)
    for number in range(4):
        either.put(f"{key}/{number}", value)
    assert [entry.value == value for entry in either.list(key)] == [True] * 4
    with pytest.raises(paxos.Error) as refused:
        either.put(key, value + b"v")
    assert refused.value.code == "too_large"
    either.compact(either.delete_prefix(key))


@pytest.mark.parametrize("value", ["plain", "two\nlines"])
def test_conditions_and_request_ids(either: Client, key: str, value: str) -> None:
    with pytest.raises(paxos.ConditionFailed) as failed:
        either.cas(key, 7, value)
    assert failed.value.revision is None
    first = either.put(key, value, key)
    with pytest.raises(paxos.ConditionFailed) as failed:
        either.cas(key, 0, value)
    assert failed.value.revision == first
    with pytest.raises(paxos.Error):
        either.cas(key, None, value)  # type: ignore[arg-type]
    either.put(key, "later")
    assert either.put(key, value, request_id=key) == first
    assert either.get(key).value == b"later"
    assert either.get_at(key, first).value == value.encode()
    with pytest.raises(paxos.Error) as refused:
        either.put(key, value + "other", request_id=key)
    assert refused.value.code == "usage"


def test_a_write_of_another_program_can_be_repeated(cluster: Cluster, client: Client,
                                                    key: str) -> None:
    cluster.paxos("put", key, "a\nb", "--request-id", key)
    first = client.get(key).revision
    assert client.put(key, "a\nb", request_id=key) == first


def test_transactions_are_built_by_helpers(either: Client, key: str) -> None:
    lease = either.lease(60)
    done = either.txn([Compare.absent(key)], [Op.put(key, b"\xff", lease=lease),
                                              Op.put(f"{key}/t", "", ttl=59.5)])
    assert set(done) == {"ok", "succeeded", "revision", "results"}
    revision = done["revision"]
    holding = [Compare.exists(key), Compare.value(key, "=", b"\xff"), Compare.version(key, "<", 2),
               Compare.revision(key, "=", revision), Compare.create_revision(key, ">", 0),
               Compare.lease(key, "=", lease), {"key": key, "lease": lease}]
    read = either.txn(holding, [Op.get(key), Op.count(key), Op.list(key, limit=1, keys_only=True)])
    got, counted, listed = read["results"]
    assert paxos.entry(got["items"][0]) == (key.encode(), b"\xff", revision)
    assert counted["count"] == 2 and listed["more"]
    nested = Op.txn(then=[Op.delete(key, previous=True), Op.delete_prefix(f"{key}/")])
    assert not either.txn([Compare.absent(key)], otherwise=[nested])["succeeded"]
    assert either.count(key) == 0


def test_export_and_import(either: Client, key: str) -> None:
    either.put(f"{key}/a", b"\xff\n")
    saved = either.export(key)
    either.delete_prefix(key)
    assert either.import_lines(saved) == 1 and either.get(f"{key}/a").value == b"\xff\n"


@pytest.mark.parametrize("later", [paxos.NoSpace, paxos.Denied, paxos.NoQuorum, paxos.NotFound,
                                   paxos.LocalError, paxos.Closed, paxos.Error])
def test_a_later_attempt_does_not_hide_that_an_import_may_have_written(
        client: Client, later: type[paxos.Error], monkeypatch: pytest.MonkeyPatch) -> None:
    attempts: list[None] = []

    async def fail(*_arguments: object) -> None:
        attempts.append(None)
        raise later("refused") if attempts[1:] else paxos.UnknownOutcome("partly written")

    monkeypatch.setattr("paxos._requests.Requests.all_lines", fail)
    with pytest.raises(paxos.UnknownOutcome, match="partly written"):
        client.import_lines(b'{"key":"k","value":"v"}\n')


def test_history(either: Client, key: str) -> None:
    first = either.put(f"{key}/a", b"\xff")
    either.delete_prefix(key)
    found = either.history(key, prefix=True, since=600, values=True)
    assert [(it.type, it.value, it.previous) for it in found.changes] == [
        ("put", b"\xff", None), ("delete", None, b"\xff")]
    assert found.first_revision <= first == found.changes[0].revision and not found.more
    assert either.history(f"{key}/a", user=found.changes[0].user, limit=1).more
    assert either.history(f"{key}/a", user="nobody").changes == []


def test_threads_share_one_ssh(client: Client, key: str) -> None:
    def work(number: int) -> set[int]:
        for turn in range(5):
            name, value = f"{key}/{number}", f"{number}\n{turn}" * (1 + 20_000 * (turn == 3))
            client.put(name, value)
            assert client.get(name).value == value.encode()
            client.txn(then=[Op.count(key)])
        return ssh_children()
    before = ssh_children()
    with ThreadPoolExecutor(40) as pool:
        assert len(set().union(*pool.map(work, range(40))) - before) == 1


def test_no_part_of_a_frame_writes(cluster: Cluster, client: Client, key: str) -> None:
    frame = put_request(key, "value").frame
    assert frame
    packed = frame.pack(1, 20, "r" + key)

    def send(part: bytes) -> None:
        command = ["ssh", "-F", str(cluster.config), "-s", "n1", "paxos-rpc-2"]
        subprocess.run(command, input=part, capture_output=True, check=False)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(send, [packed[:end] for end in range(1, len(packed))]))
    assert client.count(key) == 0
    send(packed)
    assert client.count(key) == 1


def test_get_has_a_default(either: Client, key: str) -> None:
    assert either.get(key, None) is None and either.get(key, default=7) == 7
    either.put(key, "v")
    assert either.get(key, None) == either.get(key)
    with pytest.raises(paxos.Error):
        either.get("", None)


def test_entries_have_their_metadata(either: Client, key: str) -> None:
    with either.lease(60) as lease, either.view(key) as followed:
        next(followed)
        created = either.put(key, "1")
        revision = either.put_with(key, "2", lease)
        item = either.txn(then=[Op.get(key)])["results"][0]["items"][0]
        with either.view(key) as loaded:
            changed = next(it for it in followed if it.revision >= revision)
            entries = [either.get(key), *either.list(key), paxos.entry(item),
                       next(loaded).items[key], changed.items[key]]
    for one in [*entries, pickle.loads(pickle.dumps(entries[0]))]:
        assert one == (key.encode(), b"2", revision)
        assert (one.create_revision, one.version, one.lease) == (created, 2, lease.id)
    assert either.get_at(key, created).lease is None


def test_a_failed_transaction_is_false(either: Client, key: str) -> None:
    assert either.txn([Compare.absent(key)])
    failed = either.txn([Compare.exists(key)])
    assert not failed and isinstance(failed, dict) and failed["succeeded"] is False
    assert json.loads(json.dumps(failed)) == failed and "revision" in pprint.pformat(failed)


def test_status(either: Client, cluster: Cluster) -> None:
    status = either.status()
    assert status["cluster"] == "test" and len(status["members"]) == len(cluster.nodes)


def test_close_ends_everything(cluster: Cluster, client: Client, key: str) -> None:
    before = client.count(key) or ssh_children()
    with Client(cluster.config, 20) as other:
        lock, events = other.lock(key), other.watch(key, prefix=True, initial=True)
        assert next(events).key == lock.key
    assert lock.is_lost() and list(events) == [] and client.count(key) == 0
    assert ssh_children() == before
    with pytest.raises(paxos.Closed):
        other.get(key)
    other.close()
    lock.release()


def test_a_dropped_client_ends_its_ssh(cluster: Cluster, key: str) -> None:
    before = ssh_children()
    Client(cluster.config, 20).put(key, "v")
    assert next(Client(cluster.config, 20).watch(key, initial=True)).value == b"v"
    until(lambda: ssh_children() <= before)


def test_released_names_are_kept(cluster: Cluster) -> None:
    cluster.run("""
        assert paxos.Entry._fields == ("key", "value", "revision")
        assert paxos.Event._fields == ("type", "key", "value", "revision", "previous")
        client.nodes.rotate(-1)
        assert list(client.nodes) == ["n2", "n3", "n1"] and client.options[0] == "-F"
        with paxos.Lease(client, 5) as lease:
            assert lease.client is client and (lease.ttl, lease.token, lease.key) == (5, None, None)
            assert isinstance(lease.id, str)
        assert lease.is_lost()
        lease.lost()
    """)


def test_the_single_file_is_up_to_date() -> None:
    subprocess.run([sys.executable, str(ROOT / "python/bundle.py"), "--check"], check=True)


def test_hints_name_no_flags(either: Client, key: str) -> None:
    either.lock(f"{key}-lock")
    (ended := either.lease(30)).release()
    first = either.put(key, "1")
    either.put(key, "2")
    either.compact(either.put(key, "3"))
    for call in (lambda: either.get(f"{key}-none"), lambda: either.cas(key, first, "v"),
                 lambda: either.lock(f"{key}-lock", wait=0), lambda: either.get_at(key, first),
                 lambda: either.put_with(key, "v", ended),
                 lambda: next(either.watch(key, from_revision=first))):
        with pytest.raises(paxos.Error) as error:
            call()
        assert "--" not in str(error.value)


def test_a_sidecar_counts_concurrent_gets(sidecar: Path, key: str) -> None:
    def counted() -> int:
        with socket.socket(socket.AF_UNIX) as http:
            http.connect(f"{sidecar}.http")
            http.sendall(b"GET /metrics HTTP/1.0\r\nHost: paxos\r\n\r\n")
            with http.makefile() as response:
                series = 'paxos_sidecar_requests_total{interface="socket",code="ok"} '
                return int(response.read().split(series)[1].split()[0])

    with Client(socket=sidecar, timeout=20) as client, ThreadPoolExecutor(24) as pool:
        client.put(key, "v")
        before = counted()
        assert all(pool.map(client.get, [key] * 2000))
    # The sidecar counts a request just after it has responded.
    until(lambda: counted() >= before + 2000)
