"""Defines a row of the benchmark, its test data, and the checks that several groups share."""

from __future__ import annotations

import base64
import json
import re
from typing import Any, Callable, Dict, Mapping, NamedTuple

from fixtures.cluster import Failure
from systems import System, chunks

# The interface that all others in a row are compared with. Only this one uses the etcd cluster.
BASELINE = "etcd"

Calls = Dict[str, Callable[[], Any]]


class Run(NamedTuple):
    """What a check gets: the cluster, and the results of the preparation and of the timed call."""

    system: System
    prepared: Any
    output: Any


class Row(NamedTuple):
    name: str
    # The timed call of each interface.
    calls: Calls
    # Raises an exception if the result is wrong.
    check: Callable[[Run], None]
    # Runs before each call, and is not timed.
    prepare: Callable[[Any], object] = System.revision


class Data:
    """Keys under one prefix. Each has a different value, which `values_in` can find in a text."""

    def __init__(self, prefix: str, count: int, size: int, padding: bytes = b"x") -> None:
        self.prefix = prefix
        self.keys = [f"{prefix}{number:09}" for number in range(count)]
        self.values = [(b"v%09d" % number).ljust(size, padding) for number in range(count)]
        self.items = list(zip(self.keys, self.values))

    def load(self, system: System) -> int:
        """Writes the keys if they are absent, and returns the revision of the first write."""
        if self.prefix not in system.first_revisions or not system.client.count(self.prefix):
            system.first_revisions[self.prefix] = system.revision() + 1
            system.load(self.items)
        return system.first_revisions[self.prefix]

    def clear(self, system: System) -> None:
        system.client.delete_prefix(self.prefix)

    def export(self) -> str:
        """Returns the keys in the format of `paxos export`."""
        lines = [{"key": key, "value": value.decode()} for key, value in self.items]
        return "".join(json.dumps(line) + "\n"
                       for line in [{"export": "begin"}, *lines, {"export": "end"}])

    def transactions(self) -> list[str]:
        """Returns JSON transactions that together write the keys."""
        return [json.dumps({"then": [{"op": "put", "key": key, "value": value.decode()}
                                     for key, value in chunk]}) for chunk in chunks(self.items)]


def values_in(output: Any) -> list[bytes]:
    """Returns the values in a command's output, or in the entries or events from a client."""
    if isinstance(output, bytes):
        return re.findall(rb"v\d{9}x*", output)
    if isinstance(output, str):
        if output.startswith('{"header"'):  # etcd's JSON API
            return [base64.b64decode(text) for text in re.findall(r'"value":"(.*?)"', output)]
        return values_in(output.encode())
    if isinstance(output, list):
        return [value for part in output for value in values_in(part)]
    return [output.value]


def expect(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Failure(f"wrong {what}: expected {expected!r:.80}, but got {actual!r:.80}")


def expect_values(actual: list[bytes], expected: list[bytes]) -> None:
    expect("number of values", len(actual), len(expected))
    # Concurrent requests finish in any order.
    for pair in zip(sorted(actual), sorted(expected)):
        expect("value", *pair)


def expect_stored(system: System, data: Data) -> None:
    stored = [(item.key.decode(), item.value) for item in system.read(data.prefix)]
    expect("number of stored keys", len(stored), len(data.items))
    for pair in zip(stored, data.items):
        expect("stored key or value", *pair)


def reads(name: str, data: Data, calls: Calls, times: int = 1) -> Row:
    """A row whose calls must return each value of `data` that many times."""
    return Row(name, calls, lambda run: expect_values(values_in(run.output), data.values * times),
               data.load)


def writes(name: str, data: Data, calls: Calls) -> Row:
    """A row whose calls must store `data`, which is deleted before each call."""
    return Row(name, calls, lambda run: expect_stored(run.system, data), data.clear)


def deletes(name: str, data: Data, calls: Calls) -> Row:
    """A row whose calls must delete `data`, which is written before each call."""
    return Row(name, calls,
               lambda run: expect("number of keys", run.system.client.count(data.prefix), 0),
               data.load)


def prints(name: str, pattern: str, calls: Calls,
           prepare: Callable[[Any], object] = System.revision) -> Row:
    """A row whose calls must return a text that matches a regular expression."""
    def check(run: Run) -> None:
        if not re.search(pattern, str(run.output)):
            raise Failure(f"the output does not match {pattern!r}: {run.output!r:.200}")

    return Row(name, calls, check, prepare)


def for_each(targets: Mapping[str, Any], call: Callable[[Any], object]) -> Calls:
    """Returns the same call for the client or command of each interface."""
    def bind(target: Any) -> Callable[[], object]:
        return lambda: call(target)

    return {interface: bind(target) for interface, target in targets.items()}
