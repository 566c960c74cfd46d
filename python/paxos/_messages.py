"""The requests that the client sends. Most are a frame, and all can be written as a command.

A request is sent as a command only where its frame cannot serve:

* The node runs a recipe of several steps, such as a wait for a lock, or the completion of a
  large transaction's results.
* An argument is unusual or invalid, so the node must interpret it or explain the mistake.
* There is no link: no thread can be started, a sidecar has no capacity for another long-lived
  connection, or a host's `paxos` command is of release 0.7.0.
"""

from __future__ import annotations

import json
import math
from typing import Any, Callable, Sequence

from ._frames import DELETE, PUT, Frame, any_request
from ._txn_frames import (INVALID, ResultDecoder, encode_txn, integer, lease_number, not_empty,
                          range_read)
from ._values import (Fields, LeaseOrId, Text, as_bytes, entries_of, entry, lease_id, lease_text,
                      quoted, with_base64)

# A command receives data larger than this on standard input instead of as an argument.
OPERAND_BYTES_MAX = 8192

# The node's limits for locks and leases.
LOCK_NAME_BYTES_MAX, HOLDERS_MAX, TTL_SECONDS_MIN = 4078, 1024, 2


class Request:
    """A command, and a function that builds the equivalent frame.

    `data` returns a final operand that may be sent on stdin instead. `convert` makes the command's
    response look like that of the frame.
    """

    request_id: str | None = None

    def __init__(self, verb: str, operands: Sequence[Text], flags: Sequence[Text] = (),
                 frame: Callable[[], Frame] | None = None, data: Callable[[], bytes] | None = None,
                 convert: Callable[[Fields], Fields] = dict) -> None:
        self.verb, self.operands, self.flags = verb, operands, flags
        self.data, self.convert = data, convert
        try:
            self.frame = frame() if frame else None
        except INVALID:
            self.frame = None

    def command(self, timeout: float) -> tuple[bytes, bytes]:
        """Returns the command line and its standard input."""
        flags = [*self.flags, *([f"--request-id={self.request_id}"] if self.request_id else [])]
        words = [b"paxos %b -ojson --timeout=%.2f" % (self.verb.encode(), timeout),
                 *map(quoted, flags), b"--", *map(quoted, self.operands)]
        if not self.data:
            return b" ".join(words), b""
        data = self.data()
        if len(data) > OPERAND_BYTES_MAX or b"\0" in data or data == b"-":
            return b" ".join([*words, b"-"]), data
        return b" ".join([*words, quoted(data)]), b""


def revision_fields(fields: Any) -> Fields:
    """Converts the response to a plain write, whose last field is the revision."""
    return {"revision": fields[-1]}


def page_fields(fields: Any) -> Fields:
    items, _count, more = fields[2][0]["Get"]
    return {"revision": fields[1], "items": entries_of(items), "more": more}


def read_frame(reads: Sequence[Fields], convert: Callable[[Any], Fields]) -> Frame:
    """Keys are read by a transaction, because only its results include their leases."""
    return any_request("Txn", (((), reads, ()), "Linearizable"), convert)


def whole_seconds(seconds: Any) -> int:
    return integer(math.ceil(seconds), 1)


def revision_request() -> Request:
    return Request("txn", ["{}"], (), lambda: read_frame((), lambda it: {"revision": it[1]}))


def get_request(key: Text) -> Request:
    """The response has the entry in "items". A frame's response has none for a missing key."""
    return Request("get", [key], (),
                   lambda: read_frame([range_read({"Key": not_empty(key)})], page_fields),
                   convert=lambda item: {"items": [entry(item)]})


def get_at_request(key: Text, revision: int) -> Request:
    def frame() -> Frame:
        read = range_read({"Key": not_empty(key)}, None, integer(revision, 1))
        return read_frame([read], page_fields)
    return Request("get", [key], [f"--revision={revision}"], frame,
                   convert=lambda item: {"items": [entry(item)]})


def list_request(prefix: Text, limit: int | None, after: bytes | None = None,
                 revision: int | None = None) -> Request:
    def frame() -> Frame:
        read = range_read({"Prefix": as_bytes(prefix)}, after, revision, integer(limit, 1))
        return read_frame([read], page_fields)
    flags: list[Text] = [] if limit is None else [f"--limit={limit}"]
    flags += [b"--after=" + after, f"--revision={revision}"] if after else []
    return Request("list", [prefix], flags, frame,
                   convert=lambda page: {**page, "items": [*map(entry, page["items"])]})


def count_request(prefix: Text) -> Request:
    return Request("list", [prefix], ["--count"], lambda: any_request(
        "List", (as_bytes(prefix), None, None, "Count", "Linearizable", "Newest"),
        lambda fields: {"count": fields[0]}))


def put_request(key: Text, value: Text) -> Request:
    return Request("put", [key], (), lambda: Frame(
        PUT, (not_empty(key), as_bytes(value), (0, b"", 0)), revision_fields),
        lambda: as_bytes(value))


def cas_request(key: Text, revision: int, value: Text) -> Request:
    def frame() -> Frame:
        # The conditions "unchanged since this revision" and "absent".
        condition = (3, b"", revision) if integer(revision) else (1, b"", 0)
        return Frame(PUT, (not_empty(key), as_bytes(value), condition), revision_fields)
    return Request("put", [key], [f"--if-revision={revision}"], frame, lambda: as_bytes(value))


def expiring_put_request(key: Text, value: Text, lease: LeaseOrId | None,
                         ttl: float | None) -> Request:
    def frame() -> Frame:
        expiry = {"Lease": lease_number(lease)} if lease else {"Ttl": whole_seconds(ttl)}
        return any_request("Put", (not_empty(key), as_bytes(value), "Always", expiry),
                           revision_fields)
    flag = f"--lease={lease_id(lease)}" if lease else f"--ttl={ttl}"
    return Request("put", [key], [flag], frame, lambda: as_bytes(value))


def delete_request(key: Text) -> Request:
    return Request("delete", [key], (),
                   lambda: Frame(DELETE, (not_empty(key), (0, b"", 0)), revision_fields))


def delete_prefix_request(prefix: Text) -> Request:
    return Request("delete", [prefix], ["--prefix"], lambda: any_request(
        "DeleteRange", {"Prefix": not_empty(prefix)}, revision_fields))


def compact_request(revision: int) -> Request:
    return Request("compact", [str(revision)], (),
                   lambda: any_request("Compact", integer(revision, 1), revision_fields))


def txn_request(compares: Sequence[Fields], then: Sequence[Fields],
                otherwise: Sequence[Fields]) -> Request:
    def frame() -> Frame:
        txn = encode_txn(compares, then, otherwise)
        return any_request("Txn", (txn, "Linearizable"), ResultDecoder(txn).decode)

    def text() -> bytes:
        return json.dumps(with_base64({"if": compares, "then": then, "else": otherwise})).encode()
    return Request("txn", [], (), frame, text)


def lease_fields(fields: Any) -> Fields:
    return {"lease": lease_text(fields[0]), "ttl_seconds": fields[1]}


def grant_request(lease: str, ttl: float, note: str) -> Request:
    def frame() -> Frame:
        fields = lease_number(lease), whole_seconds(ttl), note
        return any_request("GrantLease", fields, lease_fields)
    return Request("lease", ["grant", str(ttl)], [f"--id={lease}", f"--note={note}"], frame)


def contend_request(lease: str, ttl: float, note: str, operands: Sequence[Text],
                    holders: int | None) -> Request:
    """Grants a lease and joins a lock's queue. `operands` are the name and an election's value.

    The response has a token if the lock is evidently held. Otherwise a command must ask the node.
    """
    def frame() -> Frame:
        name, count = not_empty(operands[0]), 1 if holders is None else holders
        integer(len(name), 1, LOCK_NAME_BYTES_MAX)
        value = b"%d" % count if integer(count, 1, HOLDERS_MAX) > 1 else b""
        value = as_bytes(operands[1]) if operands[1:] else value
        number, seconds = lease_number(lease), whole_seconds(ttl)

        def convert(fields: Any) -> Fields:
            joined = {"lease": lease, "ttl_seconds": max(seconds, TTL_SECONDS_MIN)}
            # The last result has the keys under the lock's name, starting with the newest.
            queue, _count, more = fields[2][-1]["Get"] if fields[2] else ([], 0, True)
            has_room = not more and 0 < len(queue) <= count and all(it[1] == value for it in queue)
            if has_room and queue[0][5] == number:
                joined.update(key=queue[0][0], token=queue[0][3])
            return joined
        return any_request("Contend", ((name, number, value, count), seconds, note), convert)
    flags: list[Text] = [f"--id={lease}", f"--note={note}"]
    flags += [flag + as_bytes(it) for flag, it in zip([b"--lock=", b"--value="], operands)]
    flags += [] if holders is None else [f"--holders={holders}"]
    return Request("lease", ["grant", str(ttl)], flags, frame)


def renew_request(lease: str) -> Request:
    return Request("lease", ["renew", lease], (),
                   lambda: any_request("RenewLease", lease_number(lease), lease_fields))


def revoke_request(lease: str) -> Request:
    return Request("lease", ["revoke", lease], (),
                   lambda: any_request("RevokeLease", lease_number(lease), revision_fields))
