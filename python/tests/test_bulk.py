"""Tests the calls that process many lines of output at once."""

from __future__ import annotations

import random

import pytest
from harness import Cluster

import paxos
from paxos._values import parse_responses

# More keys than one read from a connection returns, and than one chunk of a view holds.
KEYS = 1500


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
