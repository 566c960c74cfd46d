"""Tests that a client that writes often switches from random request ids to a session."""
# mypy: allow-untyped-defs, allow-untyped-calls, no-check-untyped-defs

import os

import pytest

import paxos
from paxos._requests import Requests
from paxos._session import SPAN_MAX, WRITES_BEFORE_SESSION, Session


@pytest.fixture
def ids(monkeypatch):
    """Records the request ids that the client sends."""
    sent, write = [], Requests._write

    def noting(self, request, request_id):
        sent.append(request_id)
        return write(self, request, request_id)

    monkeypatch.setattr(Requests, "_write", noting)
    return sent


def open_session(client, key):
    return [client.put(key, "v") for _ in range(WRITES_BEFORE_SESSION + 2)][-1]


def test_a_write_in_a_session_can_be_repeated(either, key, ids):
    revision = open_session(either, key)
    assert [it[-4:] for it in ids if it.startswith("session-")] == ["-0-0", "-1-1"]
    assert either.put(key, "v", ids[-1]) == revision
    with pytest.raises(paxos.ConditionFailed):
        either.cas(key, 0, "v")
    either.put(key, "v")
    assert ids[-1].endswith("-3-3")


def test_writes_whose_condition_fails_share_one_session(client, key, ids):
    for _ in range(WRITES_BEFORE_SESSION + 3):
        with pytest.raises(paxos.ConditionFailed):
            client.cas(key, 1, "v")
    assert ids[-1].endswith("-2-2")


def test_a_write_outlasts_a_session_that_the_cluster_has_dropped(client, key, monkeypatch):
    revision, attempts, start = open_session(client, key), [], Requests.start

    def noting(self, node, request, *more):
        attempts.append(request.request_id.startswith("session-"))
        return start(self, node, request, *more)

    monkeypatch.setattr(Requests, "start", noting)
    client._session._name = "session-" + "7" * 32
    assert client.put(key, "later") == revision + 1
    assert attempts == [True, False]


def test_a_transaction_that_only_reads_takes_no_part_in_the_session(client, key, ids):
    for _ in range(WRITES_BEFORE_SESSION + 1):
        client.txn([paxos.Compare.absent(key)], [paxos.Op.txn(then=[paxos.Op.get(key)])])
    assert not any(it.startswith("session-") for it in ids)
    for _ in range(WRITES_BEFORE_SESSION + 2):
        client.txn([], [], [paxos.Op.txn(then=[paxos.Op.put(key, "v")])])
    assert ids[-1].endswith("-1-1")


def test_a_session_is_left_after_an_unknown_outcome(client, key, ids, monkeypatch):
    revision, call = open_session(client, key), Requests.call

    async def unanswered(*arguments):
        await call(*arguments)
        raise paxos.UnknownOutcome("the answer was lost")

    with monkeypatch.context() as patch, pytest.raises(paxos.UnknownOutcome) as unknown:
        patch.setattr(Requests, "call", unanswered)
        client.put(key, "once")
    open_session(client, key)
    assert client.put(key, "once", unknown.value.request_id) == revision + 1


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_the_child_of_a_fork_leaves_the_session_to_its_parent(client, key):
    revision = open_session(client, key)
    child = os.fork()
    if child == 0:
        try:
            client.put(key, "v")
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert client.put(key, "v") == revision + 2


def test_no_write_under_way_is_acknowledged():
    session = Session()
    assert [session.begin() for _ in range(WRITES_BEFORE_SESSION + 2)].count(None) == 17
    session.in_flight.discard(0)
    assert all(session.begin()[1].endswith("-1") for _ in range(SPAN_MAX))
    assert session.begin() is None
    session.in_flight.discard(1)
    assert session.begin()[1].endswith(f"-{SPAN_MAX + 1}-2")
