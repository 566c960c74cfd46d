"""A Python client that needs only the package msgpack and OpenSSH's ssh.

Copy this file into your project. See docs/use/python.md for the manual.

python/bundle.py generates it from the modules in python/paxos: make changes there. The client
for asyncio is only in that package.
"""

from __future__ import annotations

import atexit
import base64
import binascii
import bisect
import codecs
import collections
import contextlib
import errno
import fcntl
import fnmatch
import glob
import io
import itertools
import json
import logging
import math
import os
import re
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import types
import weakref
from typing import (Any, Awaitable, Callable, Coroutine, Dict, Generic, IO, ItemsView, Iterable,
                    Iterator, KeysView, List, Mapping, NamedTuple, Optional, Protocol, Sequence,
                    TypeVar, Union, ValuesView, cast, overload)

# ---- _errors.py ----
# The client's exceptions, and the mapping from a node's error codes to them.

# The hints in a node's errors refer to the command line. These substitutions rewrite them for the
# Python API.
HINT_REWRITES = [
    (r'["`]paxos list --keys-only["`]', "list(prefix)"),
    (r'["`]paxos watch --initial["`]', "watch(key, initial=True), or view(prefix)"),
    (r'["`]paxos lease grant (\d+)s["`]', r"lease(\1)"),
    (r'["`]?paxos (lock|elect) --show .*', "lock_info(name)"),
    (r"; --consistency local reads without it|, or read with --consistency local", ""),
    (r", or in parts: --limit N --after KEY", ", or by longer prefixes"),
    (r"--timeout\b", "client.timeout"),
    (r"--request-id\b", "request_id"),
    (r"--from-revision\b", "from_revision"),
    (r"--(wait|ttl|holders|lease)\b", r"\1="),
]


class Error(Exception):
    """The base class of the client's exceptions.

    `code` is an error code from docs/reference/cli.md, or one of the client-side codes "local",
    "closed" and "cancelled".
    """

    code = "internal"
    # A special case of the code, such as "rate_limited", if the node has named one.
    reason: str | None = None
    # Whether the call made several attempts, so that an earlier one may have caused the error.
    _follows_attempt = False

    def __init__(self, message: str, hint: str = "see docs/use/python.md",
                 revision: int | None = None) -> None:
        super().__init__(f"{message}; {hint}")
        self.revision = revision


class NotFound(Error):
    """The key does not exist."""
    code = "not_found"


class ConditionFailed(Error):
    """The condition of a write did not hold.

    `revision` is the key's current revision, or None if the key does not exist.
    """
    code = "condition_failed"


class NoQuorum(Error):
    """No node could serve the call in time. Nothing was written."""
    code = "no_quorum"


class Busy(Error):
    """The cluster is overloaded. Nothing was written."""
    code = "busy"


class NoSpace(Error):
    """There is no space for more data. Nothing was written. Deletes still work."""
    code = "no_space"


class Denied(Error):
    """The SSH key was rejected or lacks permission for the request. Nothing was written."""
    code = "denied"


class UnknownOutcome(Error):
    """The write may have been applied, or may be applied later.

    To retry safely, repeat the call with this exception's `request_id`.
    """
    code = "unknown_outcome"
    request_id: str


class Compacted(Error):
    """The requested revision has been compacted. `revision` is the oldest available revision."""
    code = "compacted"


class NotAcquired(Error):
    """The wait for a lock timed out while another client held the lock."""
    code = "not_acquired"


class Cancelled(NotAcquired):
    """The wait for a lock was aborted because its `cancel` event was set."""
    code = "cancelled"


class Lost(Error):
    """A lock was lost or released before or during its `with` block, or during the wait for it."""
    code = "lost"


class Closed(Error):
    """The client was closed. Nothing was written."""
    code = "closed"


class LocalError(Error, OSError):
    """A failure on the local machine. The cluster may be healthy. Nothing was written."""
    code = "local"


class NoProgram(LocalError, FileNotFoundError):
    """The `ssh` executable was not found."""


class SshError(LocalError):
    """ssh failed before it reached the node. Connecting to another node may still work."""


class NoListener(LocalError):
    """Nothing listens at the socket. The sidecar may be restarting."""


class NoHost(LocalError):
    """The node is missing from the ssh_config, possibly because the file is being rewritten."""


class SessionExpired(NoQuorum):
    """The client's write session has expired. Nothing was written."""


class Incomplete(UnknownOutcome):
    """A frame has only part of a transaction's results. The `txn` command can fetch the rest."""
    may_have_written = True


class CertificateLapsed(Denied):
    """A login was refused because of the certificate's dates, so a renewal will fix it."""


def cluster_replaced(oldest: int | None = None) -> Compacted:
    """Returns the error for a revision of a previous cluster."""
    return Compacted("the cluster was replaced by a restore or a new deployment, so the history of "
                     "the previous cluster is gone",
                     "read the keys again: watch(key, initial=True), or view(prefix)", oldest or 1)


def python_hint(hint: str) -> str:
    for pattern, words in HINT_REWRITES:
        hint = re.sub(pattern, words, hint)
    return hint


def failure(code: str, message: str, hint: str, revision: int | None = None, *,
            reason: str | None = None) -> Error:
    """Returns the exception for an error code, or a plain `Error` if the code has no subclass."""
    details = message, python_hint(hint), revision
    if code == "session_expired":
        return SessionExpired(*details)
    kinds = {kind.code: kind for kind in Error.__subclasses__()}
    error = kinds.get(code, Error)(*details)
    error.reason = reason
    error.code = code
    return error


def local_error(action: str, cause: Exception) -> LocalError:
    error = LocalError(f"cannot {action}: {cause}", "check this process's limits and open files")
    error.errno = getattr(cause, "errno", None)
    return error


# ---- _values.py ----
# The client's argument and result types, and their command-line and JSON encodings.

Text = Union[str, bytes]
Fields = Dict[str, Any]

# How many lines are parsed at once. The objects of many more would not fit in the CPU's cache.
PARSED_LINES_MAX = 256


class HasLeaseId:
    """The base class of lease objects, which can be passed wherever a lease id is expected."""

    id: str


LeaseOrId = Union[str, HasLeaseId]


class EntryFields(NamedTuple):
    key: bytes
    value: bytes
    revision: int


class Entry(EntryFields):
    """A key, its value, and the revision of its last change.

    Like `os.stat_result`, it has further attributes that are not part of the tuple. They are None
    in an entry that was not read from the store.
    """

    # All fields of the item, as in a frame: the three of the tuple, and then the other attributes.
    _details: Sequence[Optional[int]] = (None,) * 6

    @property
    def create_revision(self) -> int | None:
        """The revision at which the key was created."""
        return self._details[3]

    @property
    def version(self) -> int | None:
        """The number of writes since the key was created."""
        return self._details[4]

    @property
    def lease(self) -> str | None:
        """The id of the key's lease, or None if it has none."""
        return None if self._details[5] is None else lease_text(self._details[5])


class TxnResult(Dict[str, Any]):
    """The response to a transaction. It is true only if all comparisons held."""

    def __bool__(self) -> bool:
        return bool(self.get("succeeded"))

    def __repr__(self) -> str:
        # Without this method, `pprint` would show a false dictionary as empty.
        return repr(dict(self))


class Event(NamedTuple):
    """A watch event. `type` is "put" or "delete". `value` and `previous` may be None."""

    type: str
    key: bytes
    value: Optional[bytes]
    revision: int
    previous: Optional[bytes]


class Change(NamedTuple):
    """A past change to a key, as returned by `history`.

    `login` is the unverified login name reported by a client on a node's host. `value` and
    `previous` are None unless `history` was called with `values=True`.
    """

    type: str
    key: bytes
    revision: int
    age_seconds: int
    user: str
    login: Optional[str]
    value: Optional[bytes]
    previous: Optional[bytes]


class History(NamedTuple):
    """A list of changes, oldest first. Changes before `first_revision` are not available."""

    changes: List[Change]
    first_revision: int
    revision: int
    more: bool


class Claim(NamedTuple):
    """A holder of a lock, or a waiter. A field is None if it is unknown or hidden from the client.

    `foreign` is always false, because nodes ignore unrelated keys under the lock's `NAME/` prefix.
    """

    key: bytes
    token: int
    lease: Optional[str]
    user: Optional[str]
    note: Optional[str]
    age_seconds: Optional[int]
    value: Optional[bytes]
    foreign: bool


class LockInfo(NamedTuple):
    """The holders of a lock, and its waiters in queue order. Both are empty if the lock is free.

    Only the first 100 holders and waiters are listed. `total` counts all of them.
    """

    holders: List[Claim]
    waiters: List[Claim]
    total: int


def field(item: Fields, name: str) -> bytes | None:
    """Returns a key or value from a response. Data that is not UTF-8 arrives as `NAME_base64`."""
    if name in item:
        return as_bytes(item[name])
    encoded = item.get(f"{name}_base64")
    return None if encoded is None else binascii.a2b_base64(encoded)


def entry(item: Fields) -> Entry:
    """Converts an item of a response to an `Entry`."""
    found = Entry(field(item, "key") or b"", field(item, "value") or b"", item["revision"])
    lease = int(item["lease"], 16) if item.get("lease") else None
    found._details = None, None, None, item.get("create_revision"), item.get("version"), lease
    return found


def entries_of(items: Sequence[Sequence[Any]]) -> list[Entry]:
    """Converts the items of a frame. Lists and views spend most of their time here."""
    new = tuple.__new__  # This is faster than the constructor.
    entries = [new(Entry, item[:3]) for item in items]
    for one, item in zip(entries, items):
        one._details = item
    return entries


def change(item: Fields) -> Change:
    previous = field(item["previous"], "value") if "previous" in item else None
    fields = (item["type"], field(item, "key") or b"", item["revision"], item["age_seconds"],
              item["user"], item.get("login"), field(item, "value"), previous)
    return tuple.__new__(Change, fields)  # This is faster than the constructor.


def claim(item: Fields) -> Claim:
    return Claim(field(item, "key") or b"", item["token"], item.get("lease"), item.get("user"),
                 item.get("note"), item.get("age_seconds"), field(item, "value"), False)


def parse_response(line: bytes) -> Fields:
    """Parses a JSON response line. Raises the matching exception if the line reports an error."""
    return check_response(json.loads(line.decode()))


def parse_responses(lines: list[bytes]) -> Iterator[Fields]:
    """Like `parse_response` for each line, but faster. Raises when it reaches an error's line."""
    for start in range(0, len(lines), PARSED_LINES_MAX):
        text = b",".join(lines[start:start + PARSED_LINES_MAX]).decode()
        yield from map(check_response, json.loads(f"[{text}]"))


def check_response(response: Fields) -> Fields:
    if "error" in response:
        error = response["error"]
        raise failure(error["code"], error["message"], error["hint"], error.get("revision"),
                      reason=error.get("reason"))
    return response


def lease_id(lease: LeaseOrId) -> str:
    return lease.id if isinstance(lease, HasLeaseId) else lease


def lease_text(number: int) -> str:
    return f"{number % (1 << 64):016x}"


def single_comparisons(condition: Any) -> list[Any]:
    """Splits the condition of `Lease.is_held`, because a node compares one field at a time."""
    if not (isinstance(condition, dict) and "create_revision" in condition and "lease" in condition
            and condition.get("is") == "="):
        return [condition]
    return [{name: one for name, one in condition.items() if name != other}
            for other in ("lease", "create_revision")]


def with_base64(value: Any) -> Any:
    """Prepares a value for JSON: bytes become `NAME_base64` fields, and leases become their ids."""
    if isinstance(value, (list, tuple)):
        return [with_base64(part) for one in value for part in single_comparisons(one)]
    if not isinstance(value, dict):
        return lease_id(value)
    prepared: Fields = {}
    for name, one in value.items():
        if isinstance(one, str):
            prepared[name] = one
        elif isinstance(one, (bytes, bytearray)):
            prepared[f"{name}_base64"] = binascii.b2a_base64(one, newline=False).decode()
        else:
            prepared[name] = with_base64(one)
    return prepared


def as_bytes(text: Text) -> bytes:
    """Encodes a str as UTF-8, and returns bytes unchanged."""
    if not isinstance(text, (str, bytes, bytearray)):
        raise TypeError(f"a key, value or name must be str or bytes, not {type(text).__name__}")
    return text.encode() if isinstance(text, str) else text


def quoted(word: Text) -> bytes:
    """Quotes a word of a command, so that a node and any login shell read the same bytes.

    Backslashes are escaped outside the quotes because of fish, and `!` because of csh.
    """
    return b"'%b'" % re.sub(rb"(['\\!])", rb"'\\\1'", as_bytes(word))


# ---- _frames.py ----
# The frames of the binary client protocol, which src/interface/wire/rpc.rs defines.
#
# A frame has a length, a format version and a kind. The body of a request or a response has another
# version and kind, and then a MessagePack array. An enum's variant is encoded as its name, or as a
# map from its name to its fields.

try:
    import msgpack  # type: ignore[import-untyped, import-not-found, unused-ignore]
except ImportError as missing:
    raise ImportError("the paxos client needs the package msgpack; run: pip install msgpack",
                      name="msgpack") from missing

# The name of the protocol as an SSH subsystem, and as a command on a local socket.
RPC_SUBSYSTEM = b"paxos-rpc-2"
# The command that serves the protocol where ssh may reach a host's sshd instead of a node.
RPC_COMMAND = b"paxos rpc"

FRAME_HEADER = struct.Struct(">IBB")
FRAME_BYTES_MAX = 16 << 20
FORMAT_VERSION = 1
GREETING, REQUEST, RESPONSE = 1, 3, 4
# The kinds of requests, and those of responses.
PUT, DELETE, ANY_REQUEST = 1, 2, 5
WRITTEN, ANY_RESPONSE, EVENTS, FAILED = 1, 5, 6, 7

# Each of these numbers takes eight bytes, so a response has it at a fixed offset.
FRAME_IDS = itertools.count(1 << 32)
FRAME_ID = struct.Struct(">4xQ")

# A frame has no field for the reason of a failure. These words of the message stand for it, and
# are part of the protocol.
REASON_WORDS = {
    ("compacted", "replaced"): "the cluster was replaced by a restore or a new deployment",
    ("busy", "rate_limited"): "this user writes more than its rate allows (paxos_limits)",
    ("no_quorum", "behind"): "this node has fallen behind the cluster",
}


class Frame(NamedTuple):
    """A request. `convert` turns the fields of its response into a dictionary."""

    kind: int
    fields: Sequence[object]
    convert: Callable[[Any], Fields]

    def pack(self, frame_id: int, timeout: float, request_id: str | None) -> bytes:
        head = frame_id, int(timeout * 1000)
        if self.kind == ANY_REQUEST:
            body: bytes = msgpack.packb((*head, request_id, *self.fields), use_bin_type=True)
        else:
            body = msgpack.packb((*head, *self.fields, request_id), use_bin_type=True)
        kinds = FORMAT_VERSION, REQUEST, FORMAT_VERSION, self.kind
        return struct.pack(">IBBBB", len(body) + 4, *kinds) + body

    def read(self, body: bytes) -> Fields:
        """Decodes the response. Raises the node's error, or ValueError for an invalid response."""
        try:
            fields = msgpack.unpackb(memoryview(body)[2:], use_list=False, raw=False)[1:]
            if body[1] == FAILED:
                code, message, hint, revision = fields
                reason = next((name for (its_code, name), words in REASON_WORDS.items()
                               if its_code == code and words in message), None)
                code = "not_found" if code == "no_lease" else code
                raise failure(code, message, hint, revision, reason=reason)
            if body[1] == ANY_RESPONSE:
                (fields,) = fields[0].values()
            return self.convert(fields)
        except (TypeError, LookupError, AttributeError, msgpack.UnpackException) as error:
            raise ValueError("the response does not match the request") from error


def any_request(name: str, fields: object, convert: Callable[[Any], Fields]) -> Frame:
    return Frame(ANY_REQUEST, ({name: fields},), convert)


def take_frame(unread: bytearray) -> tuple[int, bytes] | None:
    """Removes the first frame if it is complete, and returns its kind and its body."""
    if len(unread) < FRAME_HEADER.size:
        return None
    length, version, kind = FRAME_HEADER.unpack_from(unread)
    if version != FORMAT_VERSION or not 2 <= length <= FRAME_BYTES_MAX:
        raise ValueError("the frame is invalid")
    if len(unread) < 4 + length:
        return None
    with memoryview(unread) as view:
        body = bytes(view[FRAME_HEADER.size:4 + length])
    del unread[:4 + length]
    return kind, body


def response_id(body: bytes | bytearray) -> int | None:
    """Returns the id of a response, given the start of its body."""
    return FRAME_ID.unpack_from(body)[0] if len(body) >= FRAME_ID.size else None


def greeted_cluster(body: bytes) -> str | None:
    """Returns the cluster's ID, which follows the version in a greeting if the server knows it."""
    return body[2:18].hex() if len(body) >= 18 else None


# ---- _txn.py ----
# Builders for the conditions and operations of a transaction, as JSON-style dicts.


def given_fields(**fields: object) -> Fields:
    return {name: one for name, one in fields.items() if one is not None and one is not False}


def only_reads(operations: object) -> bool:
    """Returns False for malformed operations too, and leaves it to the node to explain them."""
    return isinstance(operations, (list, tuple)) and all(
        isinstance(it, dict) and it.get("op") in ("get", "txn")
        and only_reads(it.get("then", ())) and only_reads(it.get("else", ()))
        for it in operations)


class Compare:
    """The conditions of a transaction. A relation is "=", "!=", "<" or ">"."""

    @staticmethod
    def absent(key: Text) -> Fields:
        """Requires that the key does not exist."""
        return {"key": key, "absent": True}

    @staticmethod
    def exists(key: Text) -> Fields:
        """Requires that the key exists."""
        return {"key": key, "absent": False}

    @staticmethod
    def value(key: Text, relation: str, value: Text) -> Fields:
        """Compares the key's value."""
        return {"key": key, "is": relation, "value": value}

    @staticmethod
    def revision(key: Text, relation: str, revision: int) -> Fields:
        """Compares the revision of the key's last change, which is 0 if it does not exist."""
        return {"key": key, "is": relation, "revision": revision}

    @staticmethod
    def create_revision(key: Text, relation: str, revision: int) -> Fields:
        """Compares the revision at which the key was created."""
        return {"key": key, "is": relation, "create_revision": revision}

    @staticmethod
    def version(key: Text, relation: str, version: int) -> Fields:
        """Compares the number of writes since the key was created."""
        return {"key": key, "is": relation, "version": version}

    @staticmethod
    def lease(key: Text, relation: str, lease: LeaseOrId) -> Fields:
        """Compares the key's lease id. The id "0" means that the key has no lease."""
        return {"key": key, "is": relation, "lease": lease_id(lease)}


class Op:
    """The operations of a transaction. With `previous=True`, a result includes the old values."""

    @staticmethod
    def put(key: Text, value: Text, *, lease: LeaseOrId | None = None, ttl: float | None = None,
            previous: bool = False) -> Fields:
        """Writes a key, which optionally expires with `lease` or after `ttl` seconds."""
        return given_fields(op="put", key=key, value=value, prev=previous,
                            lease=None if lease is None else lease_id(lease),
                            ttl_seconds=None if ttl is None else math.ceil(ttl))

    @staticmethod
    def get(key: Text) -> Fields:
        """Reads a key. If the key does not exist, the result's `items` list is empty."""
        return {"op": "get", "key": key}

    @staticmethod
    def list(prefix: Text, *, limit: int | None = None, keys_only: bool = False) -> Fields:
        """Reads the keys that start with the prefix."""
        return given_fields(op="get", prefix=prefix, limit=limit, keys_only=keys_only)

    @staticmethod
    def count(prefix: Text) -> Fields:
        """Counts the keys that start with the prefix."""
        return {"op": "get", "prefix": prefix, "count": True}

    @staticmethod
    def delete(key: Text, *, previous: bool = False) -> Fields:
        """Removes a key, if it exists."""
        return given_fields(op="delete", key=key, prev=previous)

    @staticmethod
    def delete_prefix(prefix: Text, *, previous: bool = False) -> Fields:
        """Removes the keys that start with the prefix, which must not be empty."""
        return given_fields(op="delete", prefix=prefix, prev=previous)

    @staticmethod
    def txn(compares: Sequence[Fields] = (), then: Sequence[Fields] = (),
            otherwise: Sequence[Fields] = ()) -> Fields:
        """Runs a nested transaction."""
        return {"op": "txn", "if": compares, "then": then, "else": otherwise}


# ---- _txn_frames.py ----
# Converts the dictionaries of a transaction to the fields of a frame, and its results back.
#
# The dictionaries are those of the `txn` command's JSON. Anything that this module does not accept
# raises one of `INVALID`. The client then sends the JSON, and the node explains the mistake.

INVALID = (ValueError, TypeError, LookupError, OverflowError)

U64_MAX = (1 << 64) - 1
LEASE_DIGITS = re.compile("[0-9a-fA-F]{1,16}")
RELATIONS = {"=": "Equal", "==": "Equal", "!=": "NotEqual", "<": "Less", ">": "Greater"}
COMPARED_NUMBERS = {"revision": "Revision", "create_revision": "CreateRevision",
                    "version": "Version"}

# The node's limit for nested transactions. A much deeper frame would make it close the link.
TXN_DEPTH_MAX = 16

# A node cuts results off at this size. It counts these overheads for each result and each item.
RESULTS_BYTES_MAX, RESULT_OVERHEAD, ITEM_OVERHEAD = 4 << 20, 16, 48


def integer(number: object, least: int = 0, most: int = U64_MAX) -> int:
    if type(number) is not int or not least <= number <= most:
        raise ValueError("not a number in range")
    return number


def not_empty(text: Any) -> bytes:
    if not (data := as_bytes(text)):
        raise ValueError("empty")
    return data


def lease_number(lease: Any) -> int:
    """Returns a lease's id as the signed number that frames contain."""
    if not LEASE_DIGITS.fullmatch(text := lease_id(lease)):
        raise ValueError("not a lease id")
    number = integer(int(text, 16), 1)
    return number - (number >> 63 << 64)


def range_read(keys: Fields, after: bytes | None = None, revision: int | None = None,
               limit: int | None = None, detail: str = "Values") -> Fields:
    return {"Get": (keys, after, revision, limit, detail, "Key", False, (0, U64_MAX), (0, U64_MAX))}


def encode_txn(compares: Any, then: Any, otherwise: Any, depth: int = 0) -> Sequence[Any]:
    def operation(fields: Fields) -> object:
        return encode_operation(fields, depth)

    integer(depth, 0, TXN_DEPTH_MAX)
    if not all(isinstance(part, (list, tuple)) for part in (compares, then, otherwise)):
        raise TypeError("not a list")
    return ([encode_all(one, encode_compare) for it in compares for one in single_comparisons(it)],
            [encode_all(one, operation) for one in then],
            [encode_all(one, operation) for one in otherwise])


def encode_all(given: object, encode: Callable[[Fields], object]) -> object:
    """Encodes a dictionary. `encode` removes the fields that it knows, and none may remain."""
    if not isinstance(given, dict):
        raise TypeError("not a dictionary")
    encoded = encode(rest := dict(given))
    if rest:
        raise ValueError("an unexpected field")
    return encoded


def pop_bytes(fields: Fields, name: str) -> bytes | None:
    if name in fields:
        return as_bytes(fields.pop(name))
    if f"{name}_base64" in fields:
        return base64.b64decode(fields.pop(f"{name}_base64"), validate=True)
    return None


def pop_flag(fields: Fields, name: str) -> bool:
    if not isinstance(flag := fields.pop(name, False), bool):
        raise TypeError("not a flag")
    return flag


def pop_number(fields: Fields, name: str) -> int | None:
    return integer(fields.pop(name)) if name in fields else None


def pop_keys(fields: Fields) -> Fields:
    if (prefix := pop_bytes(fields, "prefix")) is not None:
        return {"Prefix": prefix}
    key, end = not_empty(pop_bytes(fields, "key")), pop_bytes(fields, "before")
    return {"Key": key} if end is None else {"Between": (key, not_empty(end))}


def encode_compare(fields: Fields) -> object:
    keys = pop_keys(fields)
    if "absent" in fields:
        return keys, "Equal" if pop_flag(fields, "absent") else "Greater", {"CreateRevision": 0}
    relation = RELATIONS[fields.pop("is", "=")]
    for name, target in COMPARED_NUMBERS.items():
        if name in fields:
            return keys, relation, {target: pop_number(fields, name)}
    if (value := pop_bytes(fields, "value")) is not None:
        return keys, relation, {"Value": value}
    lease = fields.pop("lease")
    return keys, relation, {"Lease": 0 if lease == "0" else lease_number(lease)}


def encode_operation(fields: Fields, depth: int) -> object:
    name = fields.pop("op")
    if name == "txn":
        compares, then, otherwise = (fields.pop(part, ()) for part in ("if", "then", "else"))
        return {"Txn": encode_txn(compares, then, otherwise, depth + 1)}
    keys = pop_keys(fields)
    if name == "put":
        if (value := pop_bytes(fields, "value")) is None:
            raise ValueError("no value")
        lease: object = "None"
        if "lease" in fields:
            lease = {"Lease": lease_number(fields.pop("lease"))}
        elif "ttl_seconds" in fields:
            lease = {"Ttl": integer(fields.pop("ttl_seconds"), 1)}
        return {"Put": (keys["Key"], value, lease, pop_flag(fields, "prev"))}
    if name == "delete" and (keys.get("Prefix") != b"" or pop_flag(fields, "all")):
        return {"Delete": (keys, pop_flag(fields, "prev"))}
    if name != "get":
        raise ValueError("not an operation")
    after = pop_bytes(fields, "after")
    detail = "Keys" if pop_flag(fields, "keys_only") else "Values"
    return range_read(keys, None if after is None else not_empty(after),
                      pop_number(fields, "revision"), pop_number(fields, "limit"),
                      "Count" if pop_flag(fields, "count") else detail)


class ResultDecoder:
    """Converts the response to an encoded transaction. Raises `Incomplete` if it was cut off."""

    def __init__(self, txn: Sequence[Any]) -> None:
        self._txn, self._bytes = txn, 0

    def decode(self, fields: Any) -> Fields:
        succeeded, revision, results = fields
        self._bytes = 0
        if results is not None:
            decoded = self._results(self._txn, succeeded, results)
            if self._bytes < RESULTS_BYTES_MAX:
                return {"ok": True, "succeeded": succeeded, "revision": revision,
                        "results": decoded}
        error = Incomplete(f"the transaction ran at revision {revision}, but not all of its "
                           "results have arrived", "repeat the call with its request_id")
        error.may_have_written = results is None or has_written(decoded)
        raise error

    def _results(self, txn: Sequence[Any], succeeded: bool, results: Any) -> list[Fields]:
        self._bytes += RESULT_OVERHEAD * len(results)
        return [*map(self._result, txn[1 if succeeded else 2], results)]

    def _result(self, operation: Fields, result: Fields) -> Fields:
        if "Put" in result:
            (previous,) = result["Put"]
            return {"op": "put", **({"previous": self._item(previous)} if previous else {})}
        if "Delete" in result:
            count, previous = result["Delete"]
            wanted = {"previous": [*map(self._item, previous)]} if operation["Delete"][1] else {}
            return {"op": "delete", "deleted": count, **wanted}
        if "Get" in result:
            items, count, more = result["Get"]
            items = [self._item(item, operation["Get"][4] == "Values") for item in items]
            return {"op": "get", "count": count, "items": items, "more": more}
        succeeded, results = result["Txn"]
        return {"op": "txn", "succeeded": succeeded,
                "results": self._results(operation["Txn"], succeeded, results)}

    def _item(self, item: Any, has_value: bool = True) -> Fields:
        key, value, revision, create_revision, version, lease = item
        self._bytes += len(key) + len(value) + ITEM_OVERHEAD
        return {**text_field("key", key), **(text_field("value", value) if has_value else {}),
                "revision": revision, "create_revision": create_revision, "version": version,
                **({} if lease is None else {"lease": lease_text(lease)})}


def has_written(results: Sequence[Fields]) -> bool:
    return any(it["op"] == "put" or it.get("deleted") or has_written(it.get("results", ()))
               for it in results)


def text_field(name: str, data: bytes) -> Fields:
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode()}


# ---- _messages.py ----
# The requests that the client sends. Most are a frame, and all can be written as a command.
#
# A request is sent as a command only where its frame cannot serve:
#
# * The node runs a recipe of several steps, such as a wait for a lock, or the completion of a
#   large transaction's results.
# * An argument is unusual or invalid, so the node must interpret it or explain the mistake.
# * There is no link: no thread can be started, a sidecar has no capacity for another long-lived
#   connection, or a host's `paxos` command is of release 0.7.0.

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


# ---- _waiting.py ----
# Waiting primitives, which are the only difference between the blocking and asyncio clients.
#
# Every operation is written once, as a coroutine that waits through a `Waiting` object. The
# implementation in this module blocks the thread and never suspends the coroutine, so
# `run_blocking` needs no event loop.

T = TypeVar("T")

# The polling interval for cancellation events, which cannot be waited on together with a socket.
FLAG_SECONDS = 0.1


class Flag(Protocol):
    """An `Event` from the threading, asyncio or multiprocessing module."""

    def is_set(self) -> bool: ...


def check_cancel(cancel: Flag | None) -> None:
    if cancel is not None and cancel.is_set():
        raise Cancelled("the wait was cancelled", "the lock is not held")


class Wakeup:
    """A one-shot notification for a single waiter. Any thread may set it."""

    def __init__(self) -> None:
        self._unset = threading.Lock()
        self._unset.acquire()

    def set(self) -> None:
        try:
            self._unset.release()
        except RuntimeError:
            pass  # Already set.

    async def wait(self, seconds: float) -> None:
        self._unset.acquire(True, seconds)


class Waiting:
    def wakeup(self) -> Wakeup:
        return Wakeup()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def let_others_run(self) -> None:
        pass

    async def ready(self, stream: socket.socket, seconds: float, to_write: bool = False) -> None:
        wait_until_ready(stream, seconds, to_write)


BLOCKING = Waiting()


class Waiters:
    """A set of threads and tasks that wait for another thread to change some state."""

    def __init__(self) -> None:
        self._wakeups: set[Wakeup] = set()

    def wake(self) -> None:
        for wakeup in self._wakeups.copy():
            wakeup.set()

    async def until(self, waiting: Waiting, holds: Callable[[], bool],
                    timeout: float | None) -> bool:
        """Waits until `holds()` is true. Returns False if `timeout` seconds pass first."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while True:
            self._wakeups.add(wakeup := waiting.wakeup())
            try:
                if holds():
                    return True
                if (left := deadline - time.monotonic()) <= 0:
                    return False
                await wakeup.wait(min(left, 3600))
            finally:
                self._wakeups.discard(wakeup)


class FairSemaphore:
    """A fair semaphore for threads and tasks. It takes no lock, so signal handlers may use it."""

    def __init__(self, permits: int) -> None:
        self._free = [None] * permits
        self._queue: collections.OrderedDict[Wakeup, bool] = collections.OrderedDict()

    async def acquire(self, waiting: Waiting, seconds: float) -> bool:
        """Acquires a permit. Returns False if no permit becomes free within `seconds`."""
        if not self._queue:
            try:
                self._free.pop()
                return True
            except IndexError:
                pass
        wakeup = waiting.wakeup()
        self._queue[wakeup] = True
        try:
            self._admit()
            if wakeup in self._queue:
                await wakeup.wait(seconds)
        except BaseException:
            if not self._queue.pop(wakeup, False):
                self.release()
            raise
        return not self._queue.pop(wakeup, False)

    def release(self) -> None:
        self._free.append(None)
        self._admit()

    def _admit(self) -> None:
        while self._queue and self._free:
            try:
                self._free.pop()
                self._queue.popitem(last=False)[0].set()
            except IndexError:
                pass  # Another thread took the permit.
            except KeyError:
                self._free.append(None)


def wait_until_ready(stream: socket.socket, seconds: float, to_write: bool = False) -> bool:
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(stream, select.POLLOUT if to_write else select.POLLIN)
        return bool(poll.poll(seconds * 1000))
    # eventlet removes `poll`. Unlike the system's `select`, eventlet's version supports file
    # descriptors above 1023.
    readers, writers = ([], [stream]) if to_write else ([stream], [])
    return any(select.select(readers, writers, [], seconds))


def run_blocking(call: Coroutine[Any, Any, T]) -> T:
    try:
        call.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    raise AssertionError("a blocking call was suspended")


def run_callback(callback: Callable[[], object], seconds: float | None = None) -> object:
    """Calls a user's callback. An async one runs in a new event loop, for up to `seconds`."""
    result = callback()
    if not isinstance(result, Awaitable):
        return result
    import asyncio  # Imported here because it is slow to load, and few programs need it.

    async def limited() -> object:
        # `wait_for` would start a second task, and log a traceback if that raises `SystemExit`.
        if seconds is not None and (task := asyncio.current_task()):
            asyncio.get_running_loop().call_later(seconds, task.cancel)
        return await result
    return asyncio.run(limited())


def start_thread(name: str, target: Callable[..., object], *args: object) -> None:
    def run() -> None:
        try:
            target(*args)
        finally:
            # A green thread survives a fork, and would print a traceback if it exited in the child.
            # Block it forever instead.
            if os.getpid() != parent and thread not in threading.enumerate():
                threading.Event().wait()

    parent, thread = os.getpid(), threading.Thread(target=run, name=f"paxos-{name}", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        raise local_error("start a thread", error) from error


# ---- _session.py ----
# Generates the request ids with which the cluster deduplicates retried writes.
#
# The cluster must remember each random id for minutes. A client that writes often therefore opens a
# session and numbers its writes sequentially. The cluster then only needs to remember the outcomes
# of the writes that are still in flight.

# The number of writes that use random ids first, so that short-lived clients never open a session.
WRITES_BEFORE_SESSION = 16

# The maximum gap between the sequence numbers of the oldest and newest writes in flight. It is half
# of the cluster's limit.
SPAN_MAX = 4096

# A session is abandoned after this idle time, which is half of the cluster's session timeout.
IDLE_SECONDS_MAX = 300


def random_id() -> str:
    return os.urandom(16).hex()


class Session:
    """A write session, opened by write number 0. The client replaces it once `is_over` is set."""

    def __init__(self) -> None:
        self.is_over = False
        self.in_flight: set[int] = set()
        self._name = f"session-{random_id()}"
        self._next, self._oldest = -WRITES_BEFORE_SESSION, 0
        self._used = time.monotonic()
        self._numbering = threading.Lock()

    def begin(self) -> tuple[int, str] | None:
        """Returns the next sequence number and request id, or None if a random id must be used."""
        # Never block on the lock: a signal handler may start a write while its own thread holds the
        # lock.
        if not self._numbering.acquire(False):
            return None
        try:
            now, number = time.monotonic(), self._next
            while self._oldest < number and self._oldest not in self.in_flight:
                self._oldest += 1
            if now - self._used > IDLE_SECONDS_MAX:
                self.is_over = True
            if self.is_over or self._oldest == 0 < number or number - self._oldest >= SPAN_MAX:
                return None
            self._next, self._used = number + 1, now
            if number < 0:
                return None
            self.in_flight.add(number)
            return number, f"{self._name}-{number}-{self._oldest}"
        finally:
            self._numbering.release()


# ---- _process.py ----
# Cleans up the client's connections and threads after a fork and at interpreter exit.

# Blocks forks while file descriptors are being opened and registered, so that a forked child can
# close all the descriptors that it inherits.
FORK_LOCK = threading.RLock()
EXITING = threading.Event()


class ProcessBound:
    """The base class for objects whose connections or threads belong to the creating process."""

    def _bind(self) -> None:
        with FORK_LOCK:
            BOUND.add(self)

    def _after_fork(self) -> None:
        """Runs in the child after a fork. It must not disturb resources that the parent uses."""

    def _at_exit(self) -> None:
        pass


BOUND: weakref.WeakSet[ProcessBound] = weakref.WeakSet()


def after_fork() -> None:
    FORK_LOCK.release()
    for bound in list(BOUND):
        bound._after_fork()


def at_exit() -> None:
    EXITING.set()
    with FORK_LOCK:
        remaining = list(BOUND)
    for bound in remaining:
        bound._at_exit()


os.register_at_fork(before=FORK_LOCK.acquire, after_in_parent=FORK_LOCK.release,
                    after_in_child=after_fork)
atexit.register(at_exit)


# ---- _config.py ----
# Finds the cluster's nodes in an ssh_config(5) file. ssh itself handles connecting to them.

INCLUDE_DEPTH_MAX = 16  # The same limit as in ssh, which reports deeper nesting as an error.
CONFIG_LINE = re.compile(r'\s*"?(\w+)"?(?:\s*=\s*|\s+)(.*)')
CONFIG_WORD = re.compile(r"""#.*|((?:"[^"]*"|'[^']*'|\\.|\S)+)""")
CONFIG_QUOTES = re.compile(r""""([^"]*)"|'([^']*)'|\\(["'\\ ])""")
# The name on a node's host certificate: NODE.CLUSTER.paxos.
NODE_ALIAS = re.compile(r".+\.([^.]+)\.paxos")

# The patterns of a `Host` line, or None for a `Match` line, which only ssh can evaluate.
Condition = Optional[Sequence[str]]


class Setting(NamedTuple):
    keyword: str
    value: str
    # The conditions of the setting's own block, and of the blocks that include its file.
    conditions: Sequence[Condition]


class SshConfig:
    """The parsed contents of an ssh_config and of the files that it includes."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._stamps: dict[str, object] = {}
        self._settings: list[Setting] = []
        self._own: list[str] = []
        self._included: list[str] = []
        self._plain: set[str] = set()
        self._read(path, [], [])
        self.nodes = self._find_nodes()
        self.indirect = {node for node in self.nodes if self._hops(node)}
        # The nodes that ssh may reach through the `paxos` command on their host.
        self.on_hosts = {node for node in self.nodes if not self._cluster(node)}
        # The nodes for which ssh may log in to an sshd: a bastion's, or that of the node's host.
        self.behind_sshd = self.indirect | self.on_hosts

    def is_stale(self) -> bool:
        return any(file_stamp(path) != stamp for path, stamp in self._stamps.items())

    def is_of_cluster(self, cluster: str) -> bool:
        return all(self._cluster(node) == cluster for node in self.nodes)

    def certificates(self, node: str) -> list[str]:
        keys = [f"{one.value}-cert.pub" for one in self._of(node, "identityfile")]
        paths = [one.value for one in self._of(node, "certificatefile")] or keys
        return [os.path.expanduser(path.replace("%d", "~").replace("%%", "%")) for path in paths]

    def credentials_stamp(self, node: str) -> object:
        """Returns a value that changes when the configuration or the node's certificate does."""
        return self._stamps, [file_stamp(path) for path in self.certificates(node)]

    def address(self, node: str) -> tuple[str, int] | None:
        """Returns the host and port to probe, if both are given literally.

        An sshd is never probed, because it penalises connections that do not log in.
        """
        host, port = self._first(node, "hostname"), self._first(node, "port")
        if node in self.behind_sshd or not host or "%" in host.value:
            return None
        return (host.value, int(port.value)) if port and port.value.isdecimal() else None

    def _read(self, path: str, outer: Sequence[Condition], parents: Sequence[str]) -> None:
        self._stamps[path] = file_stamp(path)
        with open(path, encoding="utf-8-sig", errors="surrogateescape") as file:
            lines = [found for found in map(CONFIG_LINE.match, file) if found]
        conditions = outer
        for line in lines:
            keyword, words = line[1].lower(), config_words(line[2])
            if keyword == "host":
                conditions = [*outer, words]
                (self._included if parents else self._own).extend(
                    name for name in words
                    if re.fullmatch(r"[^-!*?][^*?]*", name) and may_apply(conditions, name))
                if line[0].startswith("Host ") and not parents:
                    self._plain.update(words[:1])
            elif keyword == "match":
                conditions = outer if words == ["all"] else [*outer, None]
            elif keyword == "include":
                for pattern in words:
                    self._include(pattern, conditions, [*parents, path])
            else:
                self._settings.append(Setting(keyword, " ".join(words), conditions))

    def _include(self, pattern: str, outer: Sequence[Condition], parents: Sequence[str]) -> None:
        pattern = os.path.join(os.path.expanduser("~/.ssh"), os.path.expanduser(pattern))
        folder = os.path.dirname(pattern)
        self._stamps[folder] = file_stamp(folder)  # Detects files added to the directory.
        for path in sorted(glob.glob(pattern)):
            if path not in parents and len(parents) <= INCLUDE_DEPTH_MAX:
                with contextlib.suppress(OSError):
                    self._read(path, outer, parents)

    def _of(self, name: str, *keywords: str) -> list[Setting]:
        return [one for one in self._settings
                if one.keyword in keywords and may_apply(one.conditions, name)]

    def _first(self, name: str, keyword: str) -> Setting | None:
        return next((one for one in self._of(name, keyword) if None not in one.conditions), None)

    def _cluster(self, name: str) -> str | None:
        alias = self._first(name, "hostkeyalias")
        found = NODE_ALIAS.fullmatch(alias.value) if alias else None
        return found[1] if found else None

    def _hops(self, name: str) -> set[str]:
        """Returns the possible jump host names in a host's ProxyJump or ProxyCommand."""
        words: set[str] = set()
        for proxy in self._of(name, "proxyjump", "proxycommand"):
            if proxy.value.lower() != "none":
                text = re.sub(r"[^\s,]*@|\s-J", " ", proxy.value.replace("%n", name))
                words.update(re.findall(r"[\w.+-]+", text), re.findall(r"\[(.*?)\]", text))
            if None not in proxy.conditions:
                break
        return words

    def _jumps(self, names: Sequence[str]) -> set[str]:
        jumps = {hop for name in names for hop in self._hops(name) if hop != name} & set(names)
        # Also count the aliases of a jump host: if `Host bastion gate` sets a fixed HostName, both
        # names refer to the same machine.
        addresses = [self._first(jump, "hostname") for jump in jumps]
        fixed = [one for one in addresses if one and "%" not in one.value
                 and one.conditions and "*" not in "".join(one.conditions[-1] or "")]
        return jumps | {name for name in names if self._first(name, "hostname") in fixed}

    def _find_nodes(self) -> list[str]:
        cluster = {name: self._cluster(name) for name in self._own + self._included}
        jumps = self._jumps(list(cluster))
        names = [name for name in cluster if cluster[name] or name not in jumps]
        # Prefer the hosts of the main file. An included file may be a user's personal
        # configuration, with unrelated hosts and clusters.
        chosen = [name for name in names if name in self._own] or names
        plain = [name for name in chosen if name in self._plain]
        ours = next(filter(None, map(cluster.get, plain + chosen)), None)
        if not ours:
            return chosen
        # Also keep each `Host NAME` of the main file. Even without the cluster's HostKeyAlias, it
        # may be a node that is reached through the system's sshd. It may also be an unrelated
        # host, so it comes last.
        others = [name for name in names if cluster[name] != ours and name in self._plain]
        return ([name for name in names if cluster[name] == ours]
                + [name for name in others if not self._is_git_server(name)])

    def _is_git_server(self, name: str) -> bool:
        user = self._first(name, "user")
        return user is not None and user.value == "git"


def config_words(text: str) -> list[str]:
    return [CONFIG_QUOTES.sub(r"\1\2\3", word) for word in CONFIG_WORD.findall(text) if word]


def may_apply(conditions: Sequence[Condition], name: str) -> bool:
    for patterns in filter(None, conditions):
        hits = [one for one in patterns
                if fnmatch.fnmatchcase(name, one.lstrip("!").replace("[", "[[]"))]
        if not hits or any(one.startswith("!") for one in hits):
            return False
    return True


def file_stamp(path: str) -> object:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


# ---- _target.py ----
# Selects the ssh_config or socket of a client, from its arguments or from the environment.

FilePath = Union[str, "os.PathLike[str]"]


class Target(NamedTuple):
    """How a client reaches its cluster. Exactly one of the paths is set."""

    ssh_config: Optional[str]
    socket: Optional[str]


def find_target(ssh_config: FilePath | None, socket: FilePath | None) -> Target:
    if ssh_config is None and socket is None:
        return target_from_environment()
    if ssh_config is not None and socket is not None:
        raise TypeError("a client takes either an ssh_config or a socket")
    return Target(expanded_path(ssh_config), expanded_path(socket))


def target_from_environment() -> Target:
    """As for the `paxos` command, an empty variable counts as unset, and the others must agree."""
    ssh_config = expanded_path(os.environ.get("PAXOS_SSH_CONFIG") or None)
    socket = expanded_path(os.environ.get("PAXOS_SOCKET") or None)
    cluster = os.environ.get("PAXOS_CLUSTER")
    if not ssh_config and not socket:
        raise TypeError("a client needs an ssh_config or a socket; pass one of them, or set "
                        "PAXOS_SSH_CONFIG or PAXOS_SOCKET")
    if ssh_config and socket:
        raise conflicting_variables("PAXOS_SSH_CONFIG", "PAXOS_SOCKET")
    if cluster and ssh_config and not SshConfig(ssh_config).is_of_cluster(cluster):
        raise conflicting_variables("PAXOS_SSH_CONFIG", "PAXOS_CLUSTER")
    # Only a directory with the cluster's name shows which cluster a socket belongs to.
    if cluster and socket and os.path.realpath(socket).split(os.sep)[-2] != cluster:
        raise conflicting_variables("PAXOS_SOCKET", "PAXOS_CLUSTER")
    return Target(ssh_config, socket)


def conflicting_variables(one: str, other: str) -> Error:
    return failure("usage", f"{one} and {other} may name different targets",
                   "unset one of them, or pass ssh_config= or socket= to the client")


def expanded_path(path: FilePath | None) -> str | None:
    if path is None:
        return None
    if not os.fspath(path):
        raise failure("usage", "the path of the ssh_config or socket is empty",
                      "pass a path, or omit the argument to use PAXOS_SSH_CONFIG or PAXOS_SOCKET")
    return os.path.expanduser(os.fsdecode(path))


# ---- _dials.py ----
# Limits how often a client connects during an outage, however many requests are waiting.

# The interval between two attempts of a lane during an outage. It equals the pause of a single
# call, so it limits many requests without slowing down one.
DIAL_SECONDS = 0.1
# How often a waiting request checks whether it may make an attempt.
DIAL_POLL_SECONDS = 0.05
# An outage is over if nothing has failed for this long. A stream can succeed without any output.
OUTAGE_SECONDS = 3


class DialLimit:
    """Tracks outages. An outage begins when every node has failed, and ends with any response.

    It takes no lock, because signal handlers may make calls. A race only permits an extra attempt.
    """

    def __init__(self) -> None:
        self._failed_nodes: set[str] = set()
        self._failed_at = 0.0
        self._error: tuple[type[Error], str] = (NoQuorum, "")
        self._next_dials: dict[str | None, float] = {}

    def responded(self) -> None:
        self._failed_nodes.clear()

    def record(self, node: str, error: Error) -> None:
        """Records a failed attempt. Errors that waiting cannot fix must reach every caller soon."""
        is_outage = isinstance(error, (NoQuorum, UnknownOutcome, NoListener))
        if not is_outage or isinstance(error, SessionExpired):
            self.responded()
            return
        now = time.monotonic()
        if now > self._failed_at + OUTAGE_SECONDS:
            self._failed_nodes.clear()
        self._failed_nodes.add(node)
        self._failed_at = now
        self._error = NoListener if isinstance(error, NoListener) else NoQuorum, str(error)

    def try_dial(self, lane: str | None, nodes: Iterable[str]) -> bool:
        """Returns whether a request may make an attempt now. Streams have the lane None."""
        now = time.monotonic()
        if now > self._failed_at + OUTAGE_SECONDS or not self._failed_nodes.issuperset(list(nodes)):
            return True
        if now < self._next_dials.get(lane, 0):
            return False
        self._next_dials[lane] = now + DIAL_SECONDS
        return True

    def error(self) -> Error:
        """Returns the exception for a call that has timed out before its first attempt."""
        kind, cause = self._error
        return kind(f"every node has failed: {cause}", "this call was not sent")


# ---- _certificate.py ----
# Checks a certificate's validity period after a failed login, because ssh does not report it.

# The number of length-prefixed fields in each type of public key. See OpenSSH's PROTOCOL.certkeys
# and PROTOCOL.u2f.
KEY_STRINGS = {b"ssh-ed25519": 1, b"ssh-rsa": 2, b"ecdsa-sha2": 2, b"sk-ssh": 2, b"sk-ecdsa": 3}


def certificate_dates(text: bytes) -> tuple[int, ...]:
    data = io.BytesIO(base64.b64decode(text.split()[1]))

    def strings(count: int) -> list[bytes]:
        return [data.read(*struct.unpack(">I", data.read(4))) for _ in range(count)]

    kind, _nonce = strings(2)
    strings(KEY_STRINGS[b"-".join(kind.split(b"-")[:2])])
    data.read(12)  # Skip the serial number and the type.
    strings(2)  # Skip the key id and the principals.
    return struct.unpack(">QQ", data.read(16))


def certificate_fault(path: str) -> str | None:
    """Returns an explanation if the certificate has expired or is not valid yet.

    Returns None if the certificate is currently valid or cannot be read.
    """
    try:
        with open(path, "rb") as file:
            begins, ends = certificate_dates(file.readline())
    except (OSError, ValueError, LookupError, struct.error):
        return None
    if ends <= time.time():
        date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(ends))
        return f"the certificate {path} expired at {date}: renew it"
    if time.time() < begins:
        return f"the certificate {path} is not valid yet: check the clocks"
    return None


# ---- _channel.py ----
# Runs one command on a node, through ssh or a local socket, and reads its output.

# Matches the ssh errors that occur before the command is sent.
NOT_SENT = "connect to host|resolve hostname|banner exchange|verification failed"
# SSH_DISCONNECTED matches the ssh errors for a broken connection. SSH_LOCAL matches the errors
# caused by a problem on the local machine.
SSH_DISCONNECTED = ("(?i)connection (closed|reset|timed out|refused)|closed by remote host|"
                    "broken pipe|not responding|disconnect|kex_exchange|request failed|open failed")
SSH_LOCAL = ("Can't open user config|[Bb]ad configuration|Bad owner or permissions|"
             "No user exists|host key is known|Too many open files|error while loading shared")
# The exit statuses which mean that ssh crashed, or that a wrapper script could not start it.
SSH_BROKEN = (1, 126, 127, -signal.SIGABRT, -signal.SIGBUS, -signal.SIGILL, -signal.SIGSEGV)

# ssh uses the first value given for an option, so these override the ssh_config.
SSH_OPTIONS = ["-T", "-o", "ControlPath=none", "-o", "ServerAliveInterval=2",
               "-o", "LogLevel=INFO", "-o", "SendEnv=PAXOS_FAILOVER"]

# Since OpenSSH 9.8, sshd blocks addresses whose connections close before authentication, so a login
# that has become unnecessary is allowed to finish. Its command must not run, however. ssh runs this
# check after the login and before it sends the command. The check announces the login with an empty
# line, and kills the process group of ssh if the client has stopped reading.
AFTER_LOGIN = ["-o", "PermitLocalCommand=yes",
               "-o", "LocalCommand=exec /bin/sh -c 'trap : PIPE; echo || kill -9 0'"]
# How long after its start an unused login is killed. If this process exits earlier, ConnectTimeout
# and ServerAliveInterval limit the login.
LOGIN_SECONDS_MAX = 20
# The login shells that are trusted to run the check.
SHELLS = ("sh", "bash", "dash", "ksh", "zsh", "fish", "csh", "tcsh")

SEND_FLAGS = getattr(socket, "MSG_NOSIGNAL", 0)
READ_BYTES = 1 << 16
ERROR_BYTES = 4096

# A chunk on a local socket has a type, a length and a payload. See src/interface/wire/local.rs.
CHUNK_HEADER = struct.Struct(">BI")
CHUNK_BYTES_MAX = 1 << 20
COMMAND, STDIN, STDIN_END, STDOUT, STDERR, EXIT = 1, 2, 3, 17, 18, 19
SOCKET_PATH_MAX = 107


class Channel(ProcessBound):
    """A running command. Only the thread that reads it may call `close`; any thread may `stop`."""

    stream: socket.socket

    def __init__(self, node: str) -> None:
        self.node = node
        self.lines: collections.deque[bytes] = collections.deque()
        self.ended = False
        self.errors = b""
        # When output last arrived. Before any output, it is when the command was started.
        self.started = self.heard = time.monotonic()
        # The output that is not a whole line yet. For a binary channel, it is all unread output.
        self.partial = bytearray()
        self.is_binary = False

    @property
    def status(self) -> int | None:
        """The command's exit status, if it is known."""
        return None

    def as_input(self, data: bytes) -> bytes:
        """Returns what must be written to `stream`, so that the command reads `data`."""
        return data

    async def next_line(self, waiting: Waiting, deadline: float) -> bytes | None:
        """Returns the next output line, or None at the deadline or at the end of the output."""
        left = math.inf
        while not self.lines:
            if self.ended or left <= 0:
                return None
            left = deadline - time.monotonic()
            await self.receive_within(waiting, left)
        return self.lines.popleft()

    async def receive_within(self, waiting: Waiting, seconds: float) -> None:
        """Waits for output for at most `seconds`, and reads once."""
        if not self.ended:
            await self._wait(waiting, min(max(seconds, 0), 3600))
            self.receive()

    def received_lines(self) -> list[bytes]:
        """Takes all complete lines that have arrived, without waiting."""
        lines = list(self.lines)
        self.lines.clear()
        return lines

    def receive(self) -> None:
        try:
            data = self.stream.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self.heard = time.monotonic()
            self._take(data)
        else:
            self.ended = True

    def has_output(self) -> bool:
        """Returns whether there is output that has not been read yet."""
        try:
            return bool(self.stream.recv(1, socket.MSG_PEEK))
        except OSError:
            return False

    async def succeeded(self, waiting: Waiting) -> bool:
        """Returns whether the command exited with status 0. Call this after its output ends."""
        raise NotImplementedError

    def failure(self, lost: type[Error], unsent: bool = False) -> Error:
        """Returns the exception for a command that finished without a response.

        `lost` is the exception class to use if the node may have received the command.
        """
        reason = self.errors.decode(errors="replace").strip() or "the connection was closed"
        return lost(f"no response from {self.node}: {reason}")

    def stop(self) -> None:
        """Aborts the command and wakes the reader. It takes no lock, so finalizers may call it."""
        with contextlib.suppress(OSError):
            self.stream.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.stop()
        self._close_descriptors()

    async def _wait(self, waiting: Waiting, seconds: float) -> None:
        await waiting.ready(self.stream, seconds)

    def _take(self, data: bytes) -> None:
        if self.is_binary or b"\n" not in data:  # Searching is much faster than splitting.
            self.partial += data
            return
        *whole, rest = data.split(b"\n")
        if whole and self.partial:
            whole[0] = b"".join([self.partial, whole[0]])
            self.partial.clear()
        self.partial += rest
        self.lines.extend(whole)

    def _close_descriptors(self) -> None:
        self.ended = True
        self.stream.close()

    def _after_fork(self) -> None:
        self._close_descriptors()


class SshChannel(Channel):
    """A command run by an ssh subprocess. If `stdin` is None, write its input to `stream`."""

    def __init__(self, node: str, options: Sequence[str], folder: str | None, command: bytes,
                 stdin: bytes | None, certificates: Sequence[str], behind_sshd: bool) -> None:
        super().__init__(node)
        self._certificates = [os.path.join(folder or "", path) for path in certificates]
        self._stamps = [*map(file_stamp, self._certificates)]
        self._drained = 0.0
        self._is_logging_in, self._is_stopped = behind_sshd, False
        self._login_deadline = time.monotonic() + LOGIN_SECONDS_MAX
        options = [*AFTER_LOGIN, *options] if behind_sshd else options
        options = ["-s", *options] if command == RPC_SUBSYSTEM else options
        try:
            with FORK_LOCK, contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
                self.stream, output = socket_pair(ours, theirs)
                # During a login at an sshd, this process keeps both ends for `kill_at_hangup`.
                self._stderr, stderr = socket_pair(ours, ours if behind_sshd else theirs)
                self._their_stderr = stderr
                given: socket.socket | IO[bytes] = output
                if stdin is not None:
                    given = input_file(stdin)
                    theirs.callback(given.close)
                # A separate process session shields ssh from Ctrl-C, so that the application can
                # still release its locks.
                self._ssh = subprocess.Popen(
                    ["ssh", *SSH_OPTIONS, *options, node, command], stdin=given.fileno(),
                    stdout=output.fileno(), stderr=stderr.fileno(), start_new_session=True,
                    cwd=folder if folder and os.access(folder, os.X_OK) else None,
                    env=ssh_environment(behind_sshd))
                if not behind_sshd:
                    kill_at_hangup(stderr, self._ssh.pid)
                self._bind()
                ours.pop_all()
        except OSError as error:
            if error.errno == errno.ENOENT and error.filename == "ssh":
                raise NoProgram("ssh not found in PATH", "install the OpenSSH client") from error
            raise local_error("start ssh", error) from error

    @property
    def status(self) -> int | None:
        return self._ssh.returncode

    def receive(self) -> None:
        super().receive()
        now = time.monotonic()
        if self.ended or now > self._drained + 1:
            self._drained = now
            with contextlib.suppress(OSError):
                output = self._stderr.recv(1 << 18)
                self.errors = (self.errors + output)[-ERROR_BYTES:]

    async def succeeded(self, waiting: Waiting) -> bool:
        deadline = time.monotonic() + 2
        while self._ssh.poll() is None and time.monotonic() < deadline:
            await waiting.sleep(0.002)
        self.receive()
        # Also check stderr, because `returncode` is always 0 if the application reaps its child
        # processes itself.
        return self._ssh.returncode == 0 and not re.search(SSH_DISCONNECTED.encode(), self.errors)

    def failure(self, lost: type[Error], unsent: bool = False) -> Error:
        reason = self.errors.decode(errors="replace").strip()
        # An sshd would penalise each retry after a failed verification of its host key.
        is_local = re.search(SSH_LOCAL, reason) or (
            self._is_logging_in and "Host key verification failed" in reason)
        if not is_local and re.search(r"Permission denied \(|Too many authentication", reason):
            fault = next(filter(None, map(certificate_fault, self._certificates)), None)
            # ssh may have read the certificate just before it was renewed.
            has_lapsed = fault or self._stamps != [*map(file_stamp, self._certificates)]
            return (CertificateLapsed if has_lapsed else Denied)(
                f"the login for {self.node} was refused: {reason}",
                fault or "check the key and the certificate in the ssh_config")
        if not is_local and re.search(NOT_SENT, reason):
            return super().failure(NoQuorum)
        status = self._ssh.returncode
        if status in SSH_BROKEN and (unsent or lost is NoQuorum):
            return SshError(f"ssh exited with status {status}: {reason or 'no message'}",
                            "check the ssh binary in PATH")
        if is_local or (unsent and reason and not re.search(SSH_DISCONNECTED, reason)):
            return SshError(f"ssh to {self.node} failed: {reason}", "check the ssh_config")
        return super().failure(lost)

    def stop(self) -> None:
        was_stopped, self._is_stopped = self._is_stopped, True
        if self._is_logging_in and (was_stopped or not self.ended) and not self.has_output():
            super().stop()
            # The check after the login fails from now on, but it may just have passed.
            if self._is_logging_in and not self.has_output():
                if not was_stopped and not EXITING.is_set():
                    with contextlib.suppress(LocalError):
                        start_thread("login", self._finish_login)
                return
        self._kill()
        super().stop()

    def _take(self, data: bytes) -> None:
        if self._is_logging_in:
            self._is_logging_in = False
            kill_at_hangup(self._their_stderr, self._ssh.pid)
            self._their_stderr.close()
            data = data[1:] if data.startswith(b"\n") else data
        super()._take(data)

    def _finish_login(self) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._ssh.wait(max(self._login_deadline - time.monotonic(), 0))
        self._kill()

    def _kill(self) -> None:
        if self._ssh.poll() is None:
            with contextlib.suppress(OSError):
                os.killpg(self._ssh.pid, signal.SIGKILL)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._ssh.wait(1)

    def _close_descriptors(self) -> None:
        super()._close_descriptors()
        self._stderr.close()
        self._their_stderr.close()

    def _after_fork(self) -> None:
        super()._after_fork()
        self._ssh.returncode = 255  # The ssh process belongs to the parent, so treat it as exited.

    def _at_exit(self) -> None:
        self.stop()


class SocketChannel(Channel):
    """A command sent over a Unix socket.

    An explicit frame marks the end of the input, so the server cannot mistake a broken connection
    for complete input. If `stdin` is None, the input stays open.
    """

    def __init__(self, path: str, command: bytes, stdin: bytes | None) -> None:
        super().__init__(path)
        if len(command) > CHUNK_BYTES_MAX:
            error = Error("the command is longer than 1 MiB", "see docs/reference/limits.md")
            error.code = "too_large"
            raise error
        chunks = [CHUNK_HEADER.pack(COMMAND, len(command)), command]
        if stdin is not None:
            chunks += self.as_input(stdin), CHUNK_HEADER.pack(STDIN_END, 0)
        self._unsent = memoryview(b"".join(chunks))
        self._unread = bytearray()
        self._status: int | None = None
        try:
            with FORK_LOCK, contextlib.ExitStack() as ours:
                self.stream = socket.socket(socket.AF_UNIX)
                ours.callback(self.stream.close)
                self.stream.setblocking(False)
                connect_unix(self.stream, path)
                self._bind()
                ours.pop_all()
        except PermissionError as error:
            raise Denied(f"permission denied for {path}", "check the sidecar's `access`") from error
        except (FileNotFoundError, ConnectionRefusedError) as error:
            raise NoListener(f"nothing is listening on {path}", "start the sidecar") from error
        except BlockingIOError as error:
            raise Busy(f"too many pending connections to {path}", "try again") from error
        except OSError as error:
            raise local_error(f"connect to {path}", error) from error
        self._send()

    def as_input(self, data: bytes) -> bytes:
        chunks = [data[at:at + READ_BYTES] for at in range(0, len(data), READ_BYTES)]
        return b"".join([CHUNK_HEADER.pack(STDIN, len(chunk)) + chunk for chunk in chunks])

    async def succeeded(self, waiting: Waiting) -> bool:
        return self._status == 0

    async def _wait(self, waiting: Waiting, seconds: float) -> None:
        self._send()
        await waiting.ready(self.stream, seconds, to_write=bool(self._unsent))

    def _send(self) -> None:
        if self._unsent:
            try:
                self._unsent = self._unsent[self.stream.send(self._unsent, SEND_FLAGS):]
            except BlockingIOError:
                pass
            except OSError:
                # Stop sending, but keep reading: the server may have sent an error.
                self._unsent = memoryview(b"")

    def _take(self, data: bytes) -> None:
        self._unread += data
        while len(self._unread) >= CHUNK_HEADER.size:
            kind, length = CHUNK_HEADER.unpack_from(self._unread)
            end = CHUNK_HEADER.size + length
            if len(self._unread) < end:
                return
            chunk = bytes(self._unread[CHUNK_HEADER.size:end])
            del self._unread[:end]
            if kind == STDOUT:
                super()._take(chunk)
            elif kind == STDERR:
                self.errors = (self.errors + chunk)[-ERROR_BYTES:]
            else:
                self._status, self.ended = chunk[0] if kind == EXIT and chunk else None, True


def socket_pair(ours: contextlib.ExitStack,
                theirs: contextlib.ExitStack) -> Sequence[socket.socket]:
    """Returns a socket pair: a non-blocking end for this process and a blocking end for ssh.

    MSG_DONTWAIT is not sufficient, because gevent and eventlet block even with that flag.
    """
    near, far = socket.socketpair()
    # In Python 3.15, `enter_context` imports modules, which can fail after a fork or a `setuid`.
    ours.callback(near.close)
    theirs.callback(far.close)
    near.setblocking(False)
    os.set_blocking(far.fileno(), True)
    return near, far


def ssh_environment(runs_commands: bool) -> dict[str, str]:
    """Returns the environment of ssh.

    PAXOS_FAILOVER tells a node that has fallen behind to end a stream, so that it can move.
    ssh runs local commands with $SHELL, and the shell of a service account often refuses them all.
    """
    environment = {**os.environ, "PAXOS_FAILOVER": "1"}
    shell = environment.get("SHELL", "/bin/sh")
    if runs_commands and not (os.path.basename(shell) in SHELLS and os.access(shell, os.X_OK)):
        environment["SHELL"] = "/bin/sh"
    return environment


def input_file(data: bytes) -> IO[bytes]:
    """Returns a file that contains `data`, for use as the standard input of ssh.

    A pipe would be unsafe: if this process died while writing, the node would treat the truncated
    input as complete.
    """
    if not data:
        return open(os.devnull, "rb")
    file: IO[bytes]
    try:
        file = open(os.memfd_create("paxos"), "w+b")
    except (AttributeError, OSError):
        file = tempfile.TemporaryFile()
    file.write(data)
    file.seek(0)
    return file


def kill_at_hangup(end: socket.socket, group: int) -> None:
    """Makes Linux kill process group `group` when the peer of the socket `end` is closed.

    This process holds the peer, so the group is killed however this process exits. No data is ever
    sent to `end`, so only the hangup can trigger the signal.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            fcntl.fcntl(end, fcntl.F_SETOWN, -group)
            fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(end, fcntl.F_SETFL, fcntl.fcntl(end, fcntl.F_GETFL) | os.O_ASYNC)


def connect_unix(stream: socket.socket, path: str) -> None:
    if len(os.fsencode(path)) <= SOCKET_PATH_MAX or sys.platform != "linux":
        stream.connect(path)
        return
    folder = os.open(os.path.dirname(path), os.O_PATH)
    try:
        stream.connect(f"/proc/self/fd/{folder}/{os.path.basename(path)}")
    finally:
        os.close(folder)


# ---- _attempt.py ----
# One attempt of a request: a frame on a shared connection, or a standalone command.

# The extra time to wait for a response after the request's timeout has expired on the node.
GRACE_SECONDS = 0.5


class Attempt:
    """A request in flight. `lost` is the exception to raise if it gets no response."""

    def __init__(self, node: str, timeout: float, lost: type[Error]) -> None:
        self.node, self.lost = node, lost
        self.started = time.monotonic()
        self._deadline = self.started + timeout + GRACE_SECONDS
        # False as long as it is certain that the node has not received the request.
        self.is_sent = True

    async def wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        """Returns the response, or None after at most `seconds`. Raises the attempt's error."""
        left = self._deadline - time.monotonic()
        response = await self._wait(waiting, max(min(seconds, left), 0))
        if response is None and left <= 0:
            raise self.abandon()
        return response

    def abandon(self) -> Error:
        """Returns the exception for an attempt that is given up."""
        seconds = time.monotonic() - self.started
        return self.lost(f"{self.node} did not respond within {seconds:.1f} s")

    def is_delayed_by_link(self) -> bool:
        """Returns whether this request's bytes, or bytes ahead of them, are being transferred."""
        raise NotImplementedError

    def has_recent_sibling(self) -> bool:
        """Returns whether the node has just responded to another request."""
        return False

    def close(self) -> None:
        raise NotImplementedError

    async def _wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        raise NotImplementedError


class CommandAttempt(Attempt):
    """A standalone command. It returns its permit, if it has one, when it is closed."""

    def __init__(self, channel: Channel, timeout: float, lost: type[Error],
                 convert: Callable[[Fields], Fields], permits: FairSemaphore | None) -> None:
        super().__init__(channel.node, timeout, lost)
        self._channel, self._convert, self._permits = channel, convert, permits

    def is_delayed_by_link(self) -> bool:
        return time.monotonic() < self._channel.heard + GRACE_SECONDS

    def close(self) -> None:
        try:
            self._channel.close()
        finally:
            if self._permits:
                self._permits.release()

    async def _wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        channel = self._channel
        await channel.receive_within(waiting, seconds)
        try:
            if channel.lines:
                return self._convert(parse_response(channel.lines.popleft()))
        except ValueError:
            raise self.lost(f"incomplete response from {self.node}") from None
        if channel.ended:
            await channel.succeeded(waiting)
            raise channel.failure(self.lost)
        return None


# ---- _link.py ----
# A long-lived connection for frames, on which the requests of all threads are pipelined.

# The exit status of a `paxos` command that does not know the subcommand `rpc`.
USAGE_STATUS = 64


class Follower(Protocol):
    """A series of requests on a link. The link's thread calls these methods."""

    def respond(self, body: bytes) -> None: ...

    def wake(self) -> None: ...


class Link:
    """A shared connection. Each caller writes its own request, and one thread reads all responses.

    Callers never block on a mutex, so a call from a signal handler or a finalizer cannot deadlock.
    """

    def __init__(self, channel: Channel, idle_seconds: float = math.inf) -> None:
        """The link closes itself once it has been unused for `idle_seconds`."""
        self.channel, self._idle_seconds = channel, idle_seconds
        self.node = channel.node
        self.is_usable = True
        channel.is_binary = True
        # Calls are held back until the server's greeting opens the link. If connecting fails, it is
        # therefore certain that no write was applied.
        self.is_open = self.was_asked = self.has_ended = False
        self.started = self.used = time.monotonic()
        self.cluster_id: str | None = None
        self.followers: set[Follower] = set()
        # The unanswered requests of followers, including those of followers that have left.
        self._followed: dict[int, Follower] = {}
        # When a large upload last advanced, and when the last response to a call arrived.
        self._uploaded = self._responded = 0.0
        self._callers: dict[int, Wakeup] = {}
        self._responses: dict[int, tuple[bytes, str | None]] = {}
        self._unsent: collections.deque[bytes] = collections.deque()
        self._writing = threading.Lock()
        try:
            start_thread("answers", self._read)
        except BaseException:
            channel.close()
            raise

    def retire(self) -> None:
        """Stops accepting requests, and closes the connection once pending requests finish."""
        self.is_usable = False
        if not self._is_in_use():
            self.channel.stop()

    def lacks_frames(self) -> bool:
        """Returns whether the link has failed because the server has no command for frames."""
        channel = self.channel
        # The status is always 0 if the application reaps its child processes itself. Output then
        # shows that at least the login has succeeded.
        may_be_usage = channel.status == 0 and channel.heard > channel.started
        is_refused = channel.status == USAGE_STATUS or may_be_usage
        return self.has_ended and not self.is_open and is_refused

    def failure(self, lost: type[Error]) -> Error:
        """Returns the exception for a request that got no response before the link ended."""
        if self.lacks_frames():
            return NoQuorum(f"the paxos command at {self.node} does not serve frames")
        return self.channel.failure(lost, not self.is_open)

    def follow(self, follower: Follower, frame_id: int, frame: bytes) -> None:
        """Sends a follower's next request. It must not write, because the link may not be open."""
        self._followed[frame_id] = follower
        self._send(frame)

    def follower_count(self) -> int:
        """Returns how many requests the followers may have in flight at once."""
        return len(self.followers.union(self._followed.copy().values()))

    def leave(self) -> None:
        """Records that a caller or a follower no longer uses the link."""
        self.used = time.monotonic()
        if not self.is_usable:
            self.retire()

    def _is_in_use(self) -> bool:
        return bool(self._callers or self.followers)

    def _send(self, frame: bytes) -> None:
        self._unsent.append(self.channel.as_input(frame))
        try:
            self._flush()
        except BaseException as error:
            # A partial frame may have been sent, so the connection must not be used again.
            self.is_usable = False
            self.channel.stop()
            if not isinstance(error, (OSError, Error)):
                raise

    def _flush(self) -> None:
        while self._unsent and self._writing.acquire(False):
            data = b"".join([self._unsent.popleft() for _ in range(len(self._unsent))])
            try:
                sent = self.channel.stream.send(data, SEND_FLAGS)
            except BlockingIOError:
                sent = 0
            if sent < len(data):
                start_thread("sender", self._send_rest, memoryview(data)[sent:])
                return
            self._writing.release()

    def _send_rest(self, rest: memoryview) -> None:
        try:
            while rest:
                wait_until_ready(self.channel.stream, 1, to_write=True)
                try:
                    rest = rest[self.channel.stream.send(rest, SEND_FLAGS):]
                    self._uploaded = time.monotonic()
                except BlockingIOError:
                    pass
        except (OSError, ValueError):
            self.channel.stop()
            return
        self._writing.release()
        self._send(b"")

    def _read(self) -> None:
        channel = self.channel
        try:
            while not channel.ended:
                with contextlib.suppress(OSError):  # eventlet raises this in a forked child.
                    wait_until_ready(channel.stream, min(self._idle_seconds, 60))
                if time.monotonic() > self.used + self._idle_seconds and not self._is_in_use():
                    self.retire()
                channel.receive()
                if not self.is_open:
                    # Skip any text of a login shell. The greeting's length starts with a zero.
                    text, _, _ = channel.partial.partition(b"\0")
                    del channel.partial[:len(text)]
                while frame := take_frame(channel.partial):
                    self._deliver(*frame)
            if not self.is_open:
                run_blocking(channel.succeeded(BLOCKING))  # Waits for the exit status.
        except ValueError as error:
            channel.errors = str(error).encode()
        finally:
            self.is_usable = False
            channel.stop()
            # Wait for any active sender, so that it cannot write to a reused file descriptor.
            self._writing.acquire(True, 0.1)
            channel.close()
            self.has_ended = True
            self._followed.clear()
            self._wake_all()

    def _deliver(self, kind: int, body: bytes) -> None:
        if kind == GREETING:
            self.cluster_id = greeted_cluster(body)
            if not self.is_open:
                self.is_open = True
                self._wake_all()
        elif kind != RESPONSE or (frame_id := response_id(body)) is None:
            raise ValueError("the frame is not a response")
        elif frame_id in self._callers:
            self._responses[frame_id], self._responded = (body, self.cluster_id), self.channel.heard
            if wakeup := self._callers.get(frame_id):
                wakeup.set()
            else:
                self._responses.pop(frame_id, None)
        elif follower := self._followed.pop(frame_id, None):
            follower.respond(body)

    def _wake_all(self) -> None:
        for wakeup in self._callers.copy().values():
            wakeup.set()
        for follower in self.followers.copy():
            follower.wake()


class LinkAttempt(Attempt):
    """A request on a link. It is sent as soon as the link is open."""

    def __init__(self, link: Link, frame: Frame, frame_id: int, packed: bytes, timeout: float,
                 lost: type[Error]) -> None:
        super().__init__(link.node, timeout, NoQuorum)
        self._link, self._frame, self._id, self._packed = link, frame, frame_id, packed
        self._lost_if_sent, self.is_sent = lost, False

    def abandon(self) -> Error:
        self._link.is_usable = False
        return super().abandon()

    def is_delayed_by_link(self) -> bool:
        link, recent = self._link, time.monotonic() - GRACE_SECONDS
        start = FRAME_HEADER.size
        arriving = response_id(link.channel.partial[start:start + FRAME_ID.size])
        is_ahead = arriving is not None and arriving <= self._id
        return link._uploaded > recent or (is_ahead and link.channel.heard > recent)

    def has_recent_sibling(self) -> bool:
        return self._link._responded > time.monotonic() - 2 * GRACE_SECONDS

    def close(self) -> None:
        self._link._callers.pop(self._id, None)
        self._link._responses.pop(self._id, None)
        self._link.leave()

    async def _wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        link = self._link
        wakeup = link._callers[self._id] = waiting.wakeup()
        has_ended = link.has_ended
        if self._id not in link._responses:
            if has_ended:
                raise link.failure(self.lost)
            if link.is_open and not self.is_sent:
                self.is_sent, link.was_asked, self.lost = True, True, self._lost_if_sent
                link._send(self._packed)
            if seconds > 0:
                await wakeup.wait(seconds)
        if not (response := link._responses.get(self._id)):
            return None
        try:
            fields = self._frame.read(response[0])
        except ValueError as error:
            raise self.lost(f"invalid response from {self.node}: {error}") from None
        fields["cluster_id"] = response[1]
        return fields


# ---- _master.py ----
# Runs commands as sessions of one ssh connection, so that each does not have to log in.
#
# The connection is an `ssh` process in `ControlMaster` mode. The client requests sessions on its
# control socket, as OpenSSH's PROTOCOL.mux describes. Frames never use it.

# A node allows 32 sessions at once, and 10,000 in total. It may still count closed sessions when it
# receives new ones, so the client uses less than half.
SESSIONS_MAX, SESSIONS_TOTAL_MAX = 15, 9000
# The sshd of a host allows 10 sessions by default, and the connection's own channel is one.
HOST_SESSIONS_MAX = 4
MASTER_IDLE_SECONDS = 60

# ssh expands some characters in a path, and adds a suffix that must still fit a socket address.
PLAIN_FOLDER = re.compile(r"/[\w/.-]{1,80}", re.ASCII)

MUX_VERSION, MUX_HELLO, MUX_NEW_SESSION = 4, 0x00000001, 0x10000002
MUX_DENIED, MUX_FAILURE, MUX_EXIT = 0x80000002, 0x80000003, 0x80000004
MUX_OPENED = 0x80000006
MUX_NO_ESCAPE = 0xFFFFFFFF
MUX_REPLY_SECONDS = 2


class MuxMessage(NamedTuple):
    kind: int
    body: bytes


class PrivateDirectory(ProcessBound):
    """A temporary directory. If this process is killed before `remove`, a shell removes it."""

    def __init__(self) -> None:
        with FORK_LOCK, contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            self._alive, hangup = socket_pair(ours, theirs)
            self.path = tempfile.mkdtemp(prefix="paxos-")
            ours.callback(os.rmdir, self.path)
            self._shell = subprocess.Popen(
                ["/bin/sh", "-c", 'read -r _; exec rm -rf -- "$0"', self.path],
                stdin=hangup.fileno(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
                start_new_session=True)
            self._is_ours = True
            self._bind()
            ours.pop_all()

    def remove(self) -> None:
        if not self._is_ours:
            return
        with contextlib.suppress(OSError):
            for name in os.listdir(self.path):
                os.unlink(f"{self.path}/{name}")
            os.rmdir(self.path)
        self._is_ours = False
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            self._shell.kill()
            self._shell.wait(1)
        self._alive.close()

    def _after_fork(self) -> None:
        self._is_ours = False
        self._alive.close()
        self._shell.returncode = 255  # The shell belongs to the parent, so treat it as exited.


class MasterChannel(SshChannel):
    """The ssh process of a shared connection.

    Its control socket is created in a private directory, and both are removed as soon as the login
    has finished. From then on, the socket can be reached only through a file descriptor.
    """

    def __init__(self, node: str, options: list[str], folder: str | None, command: bytes,
                 behind_sshd: bool) -> None:
        self._control: int | None = None
        self._private = PrivateDirectory()
        path = self._socket_path = f"{self._private.path}/s"
        try:
            if not PLAIN_FOLDER.fullmatch(self._private.path):
                raise LocalError(f"ssh cannot create the socket {path}", "change TMPDIR")
            sharing = ["-o", "ControlMaster=yes", "-o", "ControlPersist=no", "-S", path]
            super().__init__(node, [*sharing, *options], folder, command, None, [], behind_sshd)
        except BaseException:
            self._private.remove()
            raise

    def connect(self) -> socket.socket:
        """Connects to the control socket. The caller must hold FORK_LOCK."""
        if self._control is None:
            raise LocalError("the shared connection has no control socket")
        with contextlib.ExitStack() as ours:
            control = socket.socket(socket.AF_UNIX)
            ours.callback(control.close)
            control.setblocking(False)
            control.connect(f"/proc/self/fd/{self._control}")
            ours.pop_all()
        return control

    def stop(self) -> None:
        super().stop()
        self._private.remove()

    def _take(self, data: bytes) -> None:
        if self._control is None:
            with FORK_LOCK, contextlib.suppress(OSError):
                self._control = os.open(self._socket_path, os.O_PATH)
            self._private.remove()
        super()._take(data)

    def _close_descriptors(self) -> None:
        super()._close_descriptors()
        # `connect` must not use the number once another connection may have taken it.
        with FORK_LOCK:
            control, self._control = self._control, None
        if control is not None:
            os.close(control)


class Master(Link):
    """A shared connection. Its own channel only reports when the login has finished."""

    channel: MasterChannel

    def __init__(self, channel: MasterChannel, credentials: object, is_on_host: bool) -> None:
        # Identifies the versions of the files with which the connection has logged in.
        self.credentials = credentials
        self.has_refused = False
        self._is_on_host = is_on_host
        self._sessions: set[object] = set()
        self._opened = 0
        super().__init__(channel, MASTER_IDLE_SECONDS)

    def session(self, command: bytes, stdin: bytes, connect_seconds: float) -> Channel | None:
        """Starts a command. Returns None if it needs a connection of its own."""
        sessions_max = HOST_SESSIONS_MAX if self._is_on_host else SESSIONS_MAX
        if not (self.is_open and self.is_usable) or len(self._sessions) >= sessions_max:
            return None
        self._sessions.add(ticket := object())
        self._opened += 1
        if self._opened >= SESSIONS_TOTAL_MAX:
            self.is_usable = False
        try:
            return SessionChannel(self, ticket, command, stdin, connect_seconds)
        except BaseException as error:
            self.is_usable = False
            self.release(ticket)
            if isinstance(error, OSError):
                return None
            raise

    def refused(self) -> None:
        self.has_refused = True
        self.retire()

    def release(self, ticket: object) -> None:
        self._sessions.discard(ticket)
        self.leave()

    def _is_in_use(self) -> bool:
        return bool(self._sessions)


class SessionChannel(Channel):
    """A command on a shared connection. ssh closes the session when its control socket closes.

    The node gets `connect_seconds` to open the session, as it would to accept a new connection.
    """

    def __init__(self, master: Master, ticket: object, command: bytes, stdin: bytes,
                 connect_seconds: float) -> None:
        super().__init__(master.node)
        self._master, self._ticket = master, ticket
        self._open_deadline = self.started + connect_seconds
        with FORK_LOCK, contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            self.stream, output = socket_pair(ours, theirs)
            self._stderr, stderr = socket_pair(ours, theirs)
            given = input_file(stdin)
            theirs.callback(given.close)
            self._control = master.channel.connect()
            ours.callback(self._control.close)
            self._control.sendall(session_request(command), SEND_FLAGS)
            for descriptor in given.fileno(), output.fileno(), stderr.fileno():
                rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", descriptor)
                self._control.sendmsg([b"\0"], [rights], SEND_FLAGS)
            self._bind()
            ours.pop_all()

    async def _wait(self, waiting: Waiting, seconds: float) -> None:
        left = self._open_deadline - time.monotonic()
        if left > 0:
            await super()._wait(waiting, min(seconds, left))
        elif self._has_opened():
            self._open_deadline = math.inf
        else:
            self.errors = b"timed out opening a session"
            self._master.is_usable = False
            self.stop()

    def _has_opened(self) -> bool:
        try:
            return struct.pack(">I", MUX_OPENED) in self._control.recv(READ_BYTES, socket.MSG_PEEK)
        except OSError:
            return False

    async def succeeded(self, waiting: Waiting) -> bool:
        reply = await mux_reply(self._control, waiting, [MUX_EXIT, MUX_DENIED, MUX_FAILURE])
        with contextlib.suppress(OSError):
            self.errors = (self.errors + self._stderr.recv(1 << 18))[-ERROR_BYTES:]
        self.errors = self.errors or self._master.channel.errors
        if not reply:
            return False
        if reply.kind != MUX_EXIT:
            self._master.refused()
            return False
        status = int.from_bytes(reply.body[-4:], "big")
        # ssh passes the status on before it has written all output. The output is therefore
        # complete only if ssh is still running.
        return status == 0 and await self._is_master_running(waiting)

    async def _is_master_running(self, waiting: Waiting) -> bool:
        try:
            with FORK_LOCK:
                self._control.close()
                self._control = self._master.channel.connect()
        except OSError:
            return False
        return await mux_reply(self._control, waiting, [MUX_HELLO]) is not None

    def stop(self) -> None:
        super().stop()
        with contextlib.suppress(OSError):
            self._control.shutdown(socket.SHUT_RDWR)
        self._master.release(self._ticket)

    def _close_descriptors(self) -> None:
        super()._close_descriptors()
        self._stderr.close()
        self._control.close()


async def mux_reply(control: socket.socket, waiting: Waiting,
                    kinds: Sequence[int]) -> MuxMessage | None:
    """Returns the first message of one of these kinds, or None if ssh sends none in time."""
    deadline = time.monotonic() + MUX_REPLY_SECONDS
    unread = b""
    while (left := deadline - time.monotonic()) > 0:
        try:
            data = control.recv(READ_BYTES)
        except BlockingIOError:
            with contextlib.suppress(OSError):  # eventlet raises this in a forked child.
                await waiting.ready(control, left)
            continue
        except OSError:
            return None
        if not data:
            return None
        unread += data
        while len(unread) >= (end := 4 + int.from_bytes(unread[:4], "big")):
            message = MuxMessage(int.from_bytes(unread[4:8], "big"), unread[8:end])
            if message.kind in kinds:
                return message
            unread = unread[end:]
    return None


def session_request(command: bytes) -> bytes:
    def sized(data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + data

    hello = struct.pack(">II", MUX_HELLO, MUX_VERSION)
    request = b"".join([
        struct.pack(">II", MUX_NEW_SESSION, 0),  # The request id.
        sized(b""),  # Reserved.
        struct.pack(">IIII", False, False, False, False),  # Terminal, X11, agent and subsystem.
        struct.pack(">I", MUX_NO_ESCAPE),
        sized(b""),  # The terminal's type.
        sized(command),
        sized(b"PAXOS_FAILOVER=1"),
    ])
    return sized(hello) + sized(request)


# ---- _probe.py ----
# TCP probes that quickly detect unreachable hosts, for which ssh would wait several seconds.

# If a host does not respond within this time, the next node is preferred. A busy node still passes
# the probe, because the kernel accepts the connection.
SILENT_SECONDS = 0.2
# The delay before the next node is probed. It is shorter than SILENT_SECONDS, so that the result is
# ready when it is needed.
NEXT_PROBE_SECONDS = 0.04
# Replaces SILENT_SECONDS if the responding node has failed before. The silent nodes get more time,
# because they may only have high latency.
DISTANT_SECONDS = 0.6
# A node is silent if it has sent no banner after this time.
BANNER_SECONDS = 0.5
PROBE_SECONDS_MAX = 2
PROBE_POLL_SECONDS = 0.005

# Import this codec now. If the process forked while a probe thread was importing it, the child
# could not resolve host names.
codecs.lookup("idna")


class Probe:
    """One TCP connection attempt.

    Any result except a timeout counts as a response. Reporting connection errors is left to ssh.
    With `awaits_banner`, the probe also waits for the server's first line, which a frozen process
    does not send.
    """

    def __init__(self, address: tuple[str, int] | None, awaits_banner: bool = False) -> None:
        self.has_answer = address is None
        self._started = time.monotonic()
        try:
            if address:
                start_thread("probe", self._connect, address, awaits_banner)
        except LocalError:
            self.has_answer = True

    def age(self) -> float:
        return time.monotonic() - self._started

    def _connect(self, address: tuple[str, int], awaits_banner: bool) -> None:
        try:
            with socket.create_connection(address, PROBE_SECONDS_MAX) as stream:
                if awaits_banner:
                    stream.recv(256)
        except socket.timeout:
            return
        except (OSError, ValueError, OverflowError):
            pass
        self.has_answer = True


# ---- _cluster.py ----
# The state of a client: its list of nodes, its connections and its leases.
#
# A "link" is a long-lived connection that many requests share. A "lane" is a class of requests that
# has its own link. A node is "indirect" if ssh reaches it through ProxyJump or ProxyCommand.

# The two lanes. Lease renewals have their own link, so that they never queue behind other calls.
CALLS, RENEWALS = "calls", "renewals"

# A sidecar stops reading a link that has 64 requests in flight, even if they are idle polls. Unless
# a link is known to lead to a node, watches therefore have lanes of their own, with this many each.
WATCHES_PER_LANE_MAX = 60
# A link of such a lane closes after this idle time.
WATCHES_IDLE_SECONDS = 10
# A socket admits few connections, and they are cheap to open. So a link to a socket closes after a
# short idle time, and a busy link for calls is replaced at this age to let waiting clients in.
SOCKET_IDLE_SECONDS, SOCKET_AGE_SECONDS = 0.1, 1
# How long the client uses commands after a host has refused frames, before it tries them again.
COMMANDS_SECONDS = 300

# The minimum time between two attempts to open the connection that commands to a node share.
MASTER_RETRY_SECONDS = 10

# The maximum number of concurrent calls with a dedicated connection. It keeps the process from
# running out of file descriptors.
OWN_CONNECTIONS_MAX = 64

# The minimum time before a request is also sent to the next node.
NODE_SECONDS_MIN = 2
# The minimum connect timeout for an indirect node. It includes logging in to the jump host.
INDIRECT_SECONDS_MIN = 10


class BaseClient(ProcessBound):
    """The base class of the blocking client and the asyncio client."""

    def __init__(self, ssh_config: FilePath | None = None, timeout: float = 5, *,
                 socket: FilePath | None = None) -> None:
        """Creates a client from an ssh_config or a sidecar's socket. It connects on first use.

        Without either, it uses the variable PAXOS_SSH_CONFIG or PAXOS_SOCKET.
        """
        self._closing = self._closed = False
        self._forget_all()
        try:
            self._folder: str | None = os.getcwd()
        except OSError:
            self._folder = None
        target = find_target(ssh_config, socket)
        self._is_local = target.socket is not None
        self.options: list[str] = []
        self._config: SshConfig | None = None
        if target.socket:
            self.nodes = collections.deque([self._absolute(target.socket)])
        elif target.ssh_config:
            self._config = SshConfig(self._absolute(target.ssh_config))
            self.nodes = collections.deque(self._config.nodes)
            self._listed = self._config.nodes
            self.options = ["-F", self._config.path, "-o", "BatchMode=yes"]
        # Retries must finish within the two minutes for which the cluster remembers request ids.
        self.timeout = min(timeout, 60)
        self._bind()

    def __del__(self) -> None:
        for links in getattr(self, "_links", {}), getattr(self, "_masters", {}):
            for link in links.values():
                link.retire()

    def _absolute(self, path: str) -> str:
        return os.path.join(self._folder or "", path)

    def _forget_all(self) -> None:
        self._mutex = threading.RLock()
        self._permits = FairSemaphore(OWN_CONNECTIONS_MAX)
        self._session = Session()
        self._failed: set[str] = set()
        self._dials = DialLimit()
        self._probes: dict[str, Probe] = {}
        self._banners: dict[str, Probe] = {}
        self._chosen: str | None = None
        # The number of responses that are owed for hedges, and the node that responded last.
        self._hedge_debt, self._responding = 0, ""
        self._links: dict[tuple[str, str], Link] = {}
        self._masters: dict[str, Master] = {}
        # When a shared connection may next be opened, for each node that has run a command.
        self._masters_due: dict[str, float] = {}
        self._channels: weakref.WeakSet[Channel] = weakref.WeakSet()
        self._leases: set[HasLeaseId] = set()
        self._commands_until = 0.0

    def _after_fork(self) -> None:
        self._forget_all()

    def _first_node(self) -> str:
        if self._closed:
            raise Closed("the client is closed", "create a new client")
        self._follow_config()
        if not self.nodes:
            raise LocalError("the ssh_config has no Host entry", "use the file from paxos-ctl")
        return self.nodes[0]

    def _reachable_node(self) -> str | None:
        """Returns the first node whose host responds to a TCP probe.

        Returns None while probes are pending. If no host responds, returns the first node.
        """
        first = self._first_node()
        if first == self._chosen or not self._config or len(self.nodes) == 1:
            return first
        with self._mutex:
            nodes, probes = list(self.nodes), self._probes
            for place, node in enumerate(nodes):
                if node not in probes:
                    probes[node] = Probe(self._config.address(node))
                if probes[node].has_answer:
                    wait = DISTANT_SECONDS if node in self._failed else SILENT_SECONDS
                    if place and probes[nodes[place - 1]].age() < wait:
                        return None
                    self.nodes.rotate(-place)
                    break
                # Wait longer for the last node, because all nodes may have high latency.
                patience = 2 * SILENT_SECONDS if node == nodes[-1] else NEXT_PROBE_SECONDS
                if probes[node].age() < patience:
                    return None
            self._chosen, self._probes = self.nodes[0], {}
            return self._chosen

    def _is_silent(self, node: str) -> bool:
        """Returns whether a node may be dead or frozen, as any node may that cannot be probed.

        Call this repeatedly, to await a probe.
        """
        address = self._config.address(node) if self._config else None
        probe = self._banners.get(node)
        if not probe or probe.age() > (BANNER_SECONDS if probe.has_answer else PROBE_SECONDS_MAX):
            probe = self._banners[node] = Probe(address, awaits_banner=True)
        return not address or (not probe.has_answer and probe.age() > BANNER_SECONDS)

    def _follow_config(self) -> None:
        """Reloads the ssh_config if it has changed, preserving the current order of `nodes`."""
        if not self._config or not self._config.is_stale():
            return
        with self._mutex, contextlib.suppress(OSError):  # ssh reports an unreadable file.
            self._config = SshConfig(self._config.path)
            before, self._listed = self._listed, self._config.nodes or self._listed
            self.nodes.extend([node for node in self._listed if node not in before])
            for node in set(before).difference(self._listed).intersection(self.nodes):
                self.nodes.remove(node)

    def _is_indirect(self, node: str) -> bool:
        return self._config is not None and node in self._config.indirect

    def _is_behind_sshd(self, node: str) -> bool:
        return self._config is not None and node in self._config.behind_sshd

    def _is_on_host(self, node: str) -> bool:
        return self._config is not None and node in self._config.on_hosts

    def _lacks_frames(self, node: str) -> bool:
        return self._is_on_host(node) and time.monotonic() < self._commands_until

    def _rpc_command(self, node: str) -> bytes:
        return RPC_COMMAND if self._is_on_host(node) else RPC_SUBSYSTEM

    def _seconds_per_node(self) -> float:
        return max(self.timeout / len(self.nodes), NODE_SECONDS_MIN)

    def _seconds_to_connect(self, node: str) -> int:
        if self._is_indirect(node):
            return math.ceil(max(self.timeout, INDIRECT_SECONDS_MIN))
        # Use a short timeout at first, to fail over quickly from a dead node. Allow more time when
        # retrying a node, because the network may just be slow.
        return math.ceil(self._seconds_per_node()) if node in self._failed else NODE_SECONDS_MIN

    def _fail_over(self, node: str) -> None:
        """Fails over from `node` to the next node, only once even if many threads saw it fail."""
        with self._mutex:
            if self.nodes and self.nodes[0] == node:
                self.nodes.rotate(-1)
                self._failed.add(node)

    def _open(self, node: str, command: bytes, stdin: bytes | None,
              may_share: bool = False) -> Channel:
        with self._mutex:
            self._first_node()
            channel: Channel
            if not self._config:
                channel = SocketChannel(node, command, stdin)
            elif node in self.nodes and (self._config.nodes or not self._listed):
                seconds = self._seconds_to_connect(node)
                options = [*self.options, "-o", f"ConnectTimeout={seconds}"]
                master = self._master(self._config, node, options) if may_share else None
                channel = (master and master.session(command, stdin or b"", seconds)) or SshChannel(
                    node, options, self._folder, command, stdin, self._config.certificates(node),
                    self._is_behind_sshd(node))
            else:
                # Do not run ssh, which would try to resolve the unknown alias through DNS.
                raise NoHost(f"the ssh_config no longer has {node}", "regenerate the file")
            self._channels.add(channel)
            return channel

    def _master(self, config: SshConfig, node: str, options: list[str]) -> Master | None:
        """Returns the connection that commands on `node` share. The second command starts it.

        No command waits for this connection, so its failures need no reporting.
        """
        if sys.platform != "linux" or self._lacks_frames(node) or EXITING.is_set():
            return None
        credentials, now = config.credentials_stamp(node), time.monotonic()
        if master := self._masters.get(node):
            if master.has_refused:
                return None  # The node allows fewer sessions than it does by default.
            if master.is_usable and master.credentials == credentials:
                return master
            self._masters.pop(node).retire()
        if node not in self._masters_due:
            self._masters_due[node] = now
        elif now >= self._masters_due[node]:
            self._masters_due[node] = now + MASTER_RETRY_SECONDS
            with contextlib.suppress(OSError):
                channel = MasterChannel(node, options, self._folder, self._rpc_command(node),
                                        self._is_behind_sshd(node))
                self._channels.add(channel)
                self._masters[node] = Master(channel, credentials, self._is_on_host(node))
        return None

    def _link(self, lane: str, node: str) -> Link | None:
        """Returns the lane's link to `node`, or None if each request must run as a command.

        Renewals on a socket have no link, because a sidecar always admits short connections.
        """
        if (self._is_local and lane == RENEWALS) or EXITING.is_set():
            return None
        link = self._links.get((lane, node))
        if link and link.is_usable and link.is_open:
            link.used = time.monotonic()
            if not (self._is_local and lane == CALLS
                    and link.used > link.started + SOCKET_AGE_SECONDS):
                return link
            link.is_usable = False
        with self._mutex:
            if any(old.lacks_frames() for old in self._links.copy().values()):
                self._commands_until = time.monotonic() + COMMANDS_SECONDS
                for its_lane, _ in self._links.copy():
                    self._retire(its_lane, Link.lacks_frames)
            self._retire(lane, lambda old: not old.is_usable or not self._should_keep(old, node))
            if (lane, node) not in self._links:
                if self._lacks_frames(node):
                    return None
                channel = self._open(node, self._rpc_command(node), None)
                idle = math.inf if lane in (CALLS, RENEWALS) else WATCHES_IDLE_SECONDS
                try:
                    link = Link(channel, SOCKET_IDLE_SECONDS if self._is_local else idle)
                except LocalError:
                    return None
                self._links[lane, node] = link
            return self._links.get((lane, node))

    def _watch_link(self, node: str) -> Link | None:
        """Returns a link with capacity for a watch. Hold `_mutex` until the watch is on it."""
        if not (self._is_local or self._is_on_host(node)):
            return self._link(CALLS, node)
        links = (self._link(f"watches {number}", node) for number in itertools.count())
        return next(it for it in links if not it or it.follower_count() < WATCHES_PER_LANE_MAX)

    def _should_keep(self, link: Link, node: str) -> bool:
        """Returns whether to keep `link` while the client tries `node`.

        An unused link through an sshd may be slow to open. It is allowed to keep connecting in
        the background, so that this call or a later call can use it.
        """
        if link.was_asked or not self._is_behind_sshd(link.node):
            return link.node == node
        # ConnectTimeout covers the time until the node first responds. Allow the same time again
        # for authentication.
        limit = max(2 * self._seconds_to_connect(link.node), LOGIN_SECONDS_MAX)
        return link.is_open or time.monotonic() < link.started + limit

    def _first_open(self, lane: str) -> Link | None:
        """Returns the lane's first link that has finished connecting, and closes the others."""
        with self._mutex:
            for (its_lane, node), link in self._links.copy().items():
                if its_lane == lane and link.is_open and link.is_usable and node in self.nodes:
                    self.nodes.rotate(-self.nodes.index(node))
                    self._retire(lane, lambda other: other is not link)
                    return link
        return None

    def _retire(self, lane: str, is_over: Callable[[Link], bool]) -> None:
        for place, link in self._links.copy().items():
            if place[0] == lane and is_over(link):
                self._links.pop(place, link).retire()

    def _disconnect(self) -> None:
        with self._mutex:
            self._closed = True
            self._links.clear()
            self._masters.clear()
            channels = list(self._channels)
        for channel in channels:
            channel.stop()


# ---- _requests.py ----
# Sends requests, failing over from node to node until a node responds or the timeout expires.
#
# A request is sent either as a frame on a shared connection (a "link"), or as a standalone command.
# The `lane` argument selects the link: ordinary calls and lease renewals each have their own.
#
# Every attempt may use all of the remaining time. If it is late, the request is also sent to the
# next node, and the first definite result wins. This is known as hedging.

LOG = logging.getLogger("paxos")

# The errors after which another node or a later attempt may succeed.
RETRIED = (NoQuorum, Busy, UnknownOutcome, SshError, NoListener, NoHost)

# The pause after a failed attempt, which is also the shortest timeout of an attempt.
RETRY_PAUSE_SECONDS = 0.1
# How often late attempts are checked. A call can wait for only one connection at a time.
LATE_POLL_SECONDS = 0.02

# The number of responses that pay for one hedge, so that hedges add at most a fifth to the requests
# of an overloaded cluster. A client may make HEDGES_OWED_MAX hedges before it has paid for them.
RESPONSES_PER_HEDGE, HEDGES_OWED_MAX = 6, 6

# A larger request exceeds the node's limits. As a frame, it might make the node close the link.
REQUEST_BYTES_MAX = 2 << 20

# ssh reads a file of at most this size with one system call.
SINGLE_READ_BYTES = 8192
EXPORT_START = b'{"export":"begin"'

# A stream pauses this long before it tries the next node. After each round through all nodes it
# pauses twice as long as after the previous round, up to the maximum.
RECONNECT_SECONDS, RECONNECT_SECONDS_MAX = 0.2, 3
# The pauses start short again if the previous attempt was due this long ago.
STABLE_SECONDS = 10
# The pause after a `Denied` error. A bastion may ban an address whose logins fail more often.
DENIED_SECONDS = 10


def open_command(client: BaseClient, node: str, request: Request, timeout: float,
                 stdin: bytes = b"") -> Channel:
    """Starts a request as a standalone command. Recipes may share an ssh connection."""
    command, data = request.command(timeout)
    # On a shared connection, a node could mistake interrupted input for complete input. That cannot
    # happen to input that ssh reads at once, or to an export, which marks its own end.
    is_input_safe = len(stdin) <= SINGLE_READ_BYTES or stdin.startswith(EXPORT_START)
    is_recipe = not (request.frame or request.data)
    may_share = is_recipe and is_input_safe and len(command) <= OPERAND_BYTES_MAX
    return client._open(node, command, stdin or data, may_share)


class Failover:
    """Counts the failed attempts of one call."""

    def __init__(self, client: BaseClient) -> None:
        self._client = client
        self._ssh_errors = 0

    def leave(self, node: str, error: Error) -> bool:
        """Fails over to the next node. Returns False once ssh has failed locally for all nodes."""
        self._client._fail_over(node)
        self._ssh_errors = self._ssh_errors + 1 if isinstance(error, SshError) else 0
        return self._ssh_errors < len(self._client.nodes)


class StreamFailover(Failover):
    """Also spaces out the attempts of a stream, which retries for as long as an outage lasts."""

    def __init__(self, client: BaseClient) -> None:
        super().__init__(client)
        self._failures, self._pause, self._retry_at = 0, RECONNECT_SECONDS, 0.0
        self._was_served = self._has_warned = self._was_denied = False
        self._may_dial = True
        # When the stream began to fail, if it has not been served since.
        self._failing_since: float | None = None

    def served(self) -> None:
        self._was_served, self._was_denied, self._failing_since = True, False, None
        self._client._dials.responded()

    def lasted(self, started: float) -> None:
        """A stream without output counts as served if it lasted longer than any failing attempt."""
        if time.monotonic() > started + self._client.timeout + GRACE_SECONDS:
            self._was_served, self._failing_since = True, None

    def leave(self, node: str, error: Error) -> bool:
        """Also returns False if the stream has been refused as busy or denied from its start."""
        self._client._dials.record(node, error)
        self._may_dial = False
        now, pause = time.monotonic(), RECONNECT_SECONDS
        if now > self._retry_at + STABLE_SECONDS:
            self._failures, self._pause, self._has_warned = 0, RECONNECT_SECONDS, False
        self._failing_since = self._failing_since or now
        is_lasting = now >= self._failing_since + self._client.timeout
        is_denied = isinstance(error, CertificateLapsed)
        if (is_denied or (is_lasting and isinstance(error, Busy))) and not self._was_served:
            return False
        if is_denied and not self._was_denied:
            LOG.warning("a stream is denied, and waits for a valid certificate: %s", error)
            self._has_warned = True
        self._was_denied = is_denied
        cannot_move = error.reason == "behind" and len(self._client.nodes) == 1
        if (is_lasting or cannot_move) and not self._has_warned and not self._client._closed:
            self._has_warned = True
            LOG.warning("a stream is interrupted, and retries: %s", error)
        self._failures += 1
        if self._failures >= len(self._client.nodes):
            self._failures, self._pause = 0, min(2 * self._pause, RECONNECT_SECONDS_MAX)
            # The jitter keeps the streams of many clients from returning at the same moment.
            pause = self._pause * (1 - os.urandom(1)[0] / 512)
        self._retry_at = now + (DENIED_SECONDS if is_denied else pause)
        return super().leave(node, error)

    async def pauses(self, waiting: Waiting, deadline: float) -> bool:
        """Sleeps briefly and returns True, unless the next attempt or `deadline` is due."""
        client, now = self._client, time.monotonic()
        if now >= deadline or client._closed:
            return False
        pause = self._retry_at - now
        if pause <= 0:
            self._may_dial = self._may_dial or client._dials.try_dial(None, client.nodes)
            if self._may_dial:
                return False
            pause = DIAL_POLL_SECONDS
        await waiting.sleep(min(pause, deadline - now, FLAG_SECONDS))
        return True


class Requests:
    def __init__(self, client: BaseClient, waiting: Waiting) -> None:
        self.client = client
        self.waiting = waiting

    async def node(self, lane: str | None = None) -> str:
        """Selects the node to use. Starts opening the lane's link while the hosts are probed."""
        if node := self.client._reachable_node():
            return node
        if lane:
            self.client._link(lane, self.client._first_node())
        while not (node := self.client._reachable_node()):
            await self.waiting.sleep(PROBE_POLL_SECONDS)
        return node

    async def write(self, request: Request, request_id: str | None) -> Fields:
        """Sends a write with a request id, so that it is applied only once even if retried."""
        session = self.client._session
        if session.is_over:
            session = self.client._session = Session()
        if numbered := None if request_id else session.begin():
            number, goes_on = numbered[0], False
            try:
                response = await self._write(request, numbered[1])
                goes_on = True
                return response
            except SessionExpired:
                pass
            except (ConditionFailed, NotFound):
                goes_on = True  # The store processed the request, so the session is open.
                raise
            except Error as error:
                # Abandon the session after an unknown outcome. A later write in the session would
                # let the cluster discard the stored outcome that a retry needs.
                goes_on = number > 0 and not isinstance(error, UnknownOutcome)
                raise
            finally:
                if goes_on:
                    session.in_flight.discard(number)
                else:
                    session.is_over = True
        return await self._write(request, request_id or random_id())

    async def _write(self, request: Request, request_id: str) -> Fields:
        request.request_id = text = str(request_id)
        if " " in text or not text.isprintable():
            request.frame = None  # Only a command checks the id, and any retry may be a command.
        try:
            return await self.call(request, UnknownOutcome)
        except UnknownOutcome as error:
            error.request_id = request_id
            raise

    async def call(self, request: Request, lost: type[Error] = NoQuorum,
                   lane: str | None = CALLS) -> Fields:
        """Sends a request with retries. Raises `lost` if it was sent but got no response."""
        return await Call(self, request, lost, lane).run()

    async def start(self, node: str, request: Request, deadline: float, lost: type[Error],
                    lane: str | None) -> Attempt:
        """Starts an attempt, on the lane's link if possible, or else as a standalone command."""
        def left() -> float:
            return max(deadline - time.monotonic(), RETRY_PAUSE_SECONDS)

        client, frame = self.client, request.frame
        if lane and frame and (link := client._link(lane, node)):
            if not link.was_asked and client._is_behind_sshd(node):
                limit = left() if lane == RENEWALS else min(left(), client._seconds_per_node())
                link = await self._connected(lane, link, limit)
            frame_id, timeout = next(FRAME_IDS), left()
            packed = frame.pack(frame_id, timeout, request.request_id)
            if len(packed) <= REQUEST_BYTES_MAX:
                return LinkAttempt(link, frame, frame_id, packed, timeout, lost)
        permits = None if lane == RENEWALS else client._permits
        if permits and not await permits.acquire(self.waiting, left()):
            raise Busy("this client has too many requests in flight", "send fewer at a time")
        try:
            channel = open_command(client, node, request, left())
            return CommandAttempt(channel, left(), lost, request.convert, permits)
        except BaseException:
            if permits:
                permits.release()
            raise

    async def ask(self, node: str, request: Request, timeout: float, lane: str) -> Fields:
        """Makes a single attempt of a request that may be repeated."""
        attempt = await self.start(node, request, time.monotonic() + timeout, NoQuorum, lane)
        with contextlib.closing(attempt):
            while (response := await attempt.wait(self.waiting, math.inf)) is None:
                pass
            return response

    async def _connected(self, lane: str, link: Link, limit: float) -> Link:
        """Waits for `link` to open or fail, and returns it, unless another link opens first."""
        deadline = time.monotonic() + limit
        while not (first := self.client._first_open(lane)) and link.is_usable:
            if time.monotonic() > deadline:
                raise NoQuorum(f"there is no connection to {link.node} yet",
                               "if the network is slow, increase the client's timeout")
            await self.waiting.sleep(0.01)
        return first or link

    async def all_lines(self, node: str, request: Request, stdin: bytes = b"",
                        cancel: Flag | None = None) -> list[bytes]:
        """Runs a command to completion, with no time limit, and returns its lines of output."""
        channel = open_command(self.client, node, request, self.client.timeout, stdin)
        try:
            lines, step = [], math.inf if cancel is None else FLAG_SECONDS
            while channel.lines or not channel.ended:
                check_cancel(cancel)
                line = await channel.next_line(self.waiting, time.monotonic() + step)
                if line is not None:
                    lines += [line, *channel.received_lines()]
                    parse_response(lines[-1])  # Raises an error, which is always the last line.
            if not await channel.succeeded(self.waiting):
                raise channel.failure(UnknownOutcome if stdin else NoQuorum)
            return lines
        finally:
            channel.close()

    async def at_any_node(self, request: Request, stdin: bytes = b"") -> list[bytes]:
        """Runs an idempotent command and returns its lines of output. Each node is tried once.

        A single node is tried twice, because it closes a connection whose certificate expires.
        """
        unknown, tries = None, max(len(self.client.nodes), 2)
        while True:
            node, tries = "", tries - 1
            try:
                node = await self.node()
                return await self.all_lines(node, request, stdin)
            except RETRIED as error:
                if isinstance(error, UnknownOutcome):
                    unknown = error
                self.client._fail_over(node)
                if tries <= 0 and not self.client._closed:
                    raise unknown or error
            except Error as error:
                raise unknown or error


class Call:
    """The attempts of one request."""

    def __init__(self, requests: Requests, request: Request, lost: type[Error],
                 lane: str | None) -> None:
        self._requests, self._client = requests, requests.client
        self._request, self._lost, self._lane = request, lost, lane if request.frame else None
        self._deadline = time.monotonic() + self._client.timeout
        self._failover = Failover(self._client)
        self._alive: list[Attempt] = []
        # The attempt that is not late yet, if there is one, and when the next attempt is due.
        self._current: Attempt | None = None
        self._due = 0.0
        self._error: Error | None = None
        self._unknown: UnknownOutcome | None = None

    async def run(self) -> Fields:
        try:
            while True:
                if time.monotonic() >= self._due:
                    await self._advance()
                if not self._alive and self._error and self._due == math.inf:
                    raise self._unknown or self._error
                if (response := await self._wait()) is not None:
                    return response
        finally:
            for attempt in self._alive:
                attempt.close()

    async def _advance(self) -> None:
        """Starts the next attempt, unless the current one deserves more time."""
        client, late, now = self._client, self._current, time.monotonic()
        if late and not late.is_sent:
            self._fail(late, late.abandon())
            return
        if late and now + RETRY_PAUSE_SECONDS >= self._deadline:
            self._due = math.inf
            return
        if late and not self._may_hedge(late):
            self._due = now + RETRY_PAUSE_SECONDS
            return
        if not self._alive and not self._may_dial(now):
            return
        if late:
            client._fail_over(late.node)
        node, self._current = "", None
        try:
            node = await self._requests.node(self._lane)
            attempt = await self._requests.start(node, self._request, self._deadline, self._lost,
                                                 self._lane)
        except Error as error:
            self._record(node, error, is_latest=True)
            return
        self._alive.append(attempt)
        self._current, self._due = attempt, attempt.started + client._seconds_per_node()
        if isinstance(attempt, CommandAttempt) and client._is_indirect(node):
            self._due += INDIRECT_SECONDS_MIN

    def _may_dial(self, now: float) -> bool:
        """During an outage, the calls take turns. If it is not this call's turn, postpones it."""
        client = self._client
        if client._closed or client._dials.try_dial(self._lane, client.nodes):
            return True
        self._due = now + DIAL_POLL_SECONDS
        if self._due >= self._deadline:
            self._due = math.inf
            self._error = self._error or client._dials.error()
        return False

    def _may_hedge(self, late: Attempt) -> bool:
        """Hedges are limited, unless the node is silent, or serves nothing while another does."""
        client = self._client
        if late.is_delayed_by_link():
            return False
        if client._hedge_debt <= (HEDGES_OWED_MAX - 1) * RESPONSES_PER_HEDGE:
            client._hedge_debt += RESPONSES_PER_HEDGE
            return True
        has_moved = client._responding != late.node and client._responding in list(client.nodes)[:1]
        return not late.has_recent_sibling() and (has_moved or client._is_silent(late.node))

    async def _wait(self) -> Fields | None:
        """Waits for a response, but not beyond the time of the next attempt."""
        client, waiting = self._client, self._requests.waiting
        seconds = max(self._due - time.monotonic(), 0)
        if not self._alive:
            await waiting.sleep(seconds)
        elif len(self._alive) > 1:
            seconds = min(seconds, LATE_POLL_SECONDS)
        for attempt in self._alive:
            try:
                response = await attempt.wait(waiting, seconds if attempt is self._alive[-1] else 0)
            except Error as error:
                self._fail(attempt, error)
                return None
            if response is not None:
                client._hedge_debt = max(client._hedge_debt - 1, 0)
                client._responding = attempt.node
                client._dials.responded()
                return response
        return None

    def _fail(self, attempt: Attempt, error: Error) -> None:
        self._alive.remove(attempt)
        attempt.close()
        if isinstance(error, (Busy, ConditionFailed, NotFound)):
            self._client._hedge_debt = max(self._client._hedge_debt - 1, 0)
        if isinstance(error, Incomplete):
            # Repeat the request as a command. Its request id keeps it from being applied again.
            self._lane, self._current, self._due = None, None, 0.0
            self._unknown = error if error.may_have_written else None
            self._deadline = time.monotonic() + self._client.timeout
            return
        if self._client._is_local:
            self._lane = None  # A sidecar that refuses links may still serve short connections.
        self._record(attempt.node, error, is_latest=attempt is self._current)

    def _record(self, node: str, error: Error, is_latest: bool) -> None:
        """Raises `error` if it is definite. Otherwise, decides whether to make another attempt."""
        self._client._dials.record(node, error)
        is_refusal = isinstance(error, (SessionExpired, Denied, NoSpace, LocalError, Closed))
        # A command has other limits than a frame, so its refusal does not prove that an earlier
        # frame was refused too.
        if self._unknown and self._request.frame and not self._lane:
            is_refusal |= error.code in ("usage", "too_large")
        if not (isinstance(error, RETRIED) or is_refusal):
            error._follows_attempt = bool(self._alive or self._error)
            raise error
        self._error = error
        if isinstance(error, UnknownOutcome):
            self._unknown = error
        if is_latest:
            self._current, self._due = None, time.monotonic() + RETRY_PAUSE_SECONDS
            # An expired session is a kind of `NoQuorum`, but every node would repeat the refusal.
            may_retry = isinstance(error, RETRIED) and not isinstance(error, SessionExpired)
            if not (may_retry and self._retries(node, error)):
                self._due = math.inf

    def _retries(self, node: str, error: Error) -> bool:
        has_chance = self._failover.leave(node, error) and self._due < self._deadline
        return has_chance or self._client._closed  # The next attempt then raises `Closed`.


# ---- _streams.py ----
# The sources of a watch's events: a series of polls on a link, or the output of a command.

# The number of keys in a page of a listing.
PAGE_KEYS = 4096
# How long a node holds a poll if there are no events.
POLL_SECONDS = 10
# A watch stops polling while this much is unread. Each page also counts with an overhead.
UNREAD_BYTES_MAX, PAGE_OVERHEAD = 1 << 20, 256


class WatchPlan(NamedTuple):
    """What to watch. Without `start`, the watch starts with a listing at the latest revision."""

    key: Text
    is_prefix: bool
    start: Optional[int]
    initial: bool
    previous: bool

    def request(self) -> Request:
        options = {"--progress": True, "--prefix": self.is_prefix, "--initial": self.initial,
                   "--prev": self.previous, f"--from-revision={self.start}": self.start}
        return Request("watch", [self.key], [flag for flag, is_on in options.items() if is_on])

    def key_range(self) -> Fields | None:
        """Returns the keys as a frame has them, or None if the node must explain a mistake."""
        try:
            integer(self.start or 1, 1, (1 << 63) - 1)
            if self.is_prefix:
                return {"Prefix": as_bytes(self.key)}
            return {"Key": not_empty(self.key)}
        except INVALID:
            return None


class Page(NamedTuple):
    """Entries of the initial listing, followed by lines such as the `watch` command prints."""

    cluster_id: Optional[str]
    entries: Sequence[Entry]
    lines: Iterable[Fields]


class CommandStream:
    def __init__(self, channel: Channel) -> None:
        self.channel, self.node, self.started = channel, channel.node, channel.started
        self.stop, self.close = channel.stop, channel.close

    @property
    def heard(self) -> float:
        return self.channel.heard

    async def read(self, waiting: Waiting, deadline: float) -> Page | None:
        """Returns what has arrived, or None at the deadline. Raises the stream's error."""
        channel = self.channel
        if (line := await channel.next_line(waiting, deadline)) is not None:
            first, rest = parse_response(line), parse_responses(channel.received_lines())
            return Page(None, (), itertools.chain([first], rest))
        if channel.ended:
            await channel.succeeded(waiting)
            raise channel.failure(NoQuorum)
        return None

    def abandon(self) -> None:
        """Records that the node has been silent for too long."""


class PollStream:
    """A watch on a link. The link's thread sends each next request, so an unread watch keeps up.

    It first checks that the start is not in the future, or lists the keys. Then it polls.
    """

    def __init__(self, link: Link, plan: WatchPlan, keys: Fields, timeout: float) -> None:
        self.node, self._link = link.node, link
        self.started = self.heard = time.monotonic()
        self._plan, self._keys, self._timeout = plan, keys, timeout
        self._watcher = int.from_bytes(os.urandom(8), "big")
        self._pages: collections.deque[tuple[int, str | None, Fields]] = collections.deque()
        # Each total has one writer: the link's thread for the first, the reader for the second.
        self._bytes_received = self._bytes_read = 0
        self._error: Error | None = None
        self._wakeup = Wakeup()
        self._is_closed = False
        # The request in flight, and the next request while it waits to be sent.
        self._frame = read_frame((), self._checked) if plan.start else self._listing(None, None)
        self._due = [self._frame]
        link.followers.add(self)
        self._send_next()

    async def read(self, waiting: Waiting, deadline: float) -> Page | None:
        """Returns the next page, or None if there is none yet. Raises the stream's error."""
        await waiting.let_others_run()
        self._wakeup = wakeup = waiting.wakeup()
        error, has_ended = self._error, self._link.has_ended or self._is_closed
        if not self._pages:
            if error or has_ended:
                raise error or self._link.failure(NoQuorum)
            await wakeup.wait(min(max(deadline - time.monotonic(), 0), 3600))
        if not self._pages:
            return None
        size, cluster_id, page = self._pages.popleft()
        self._bytes_read += size
        self._send_next()
        return Page(cluster_id, entries_of(page.get("items", ())), lines_of(page))

    def respond(self, body: bytes) -> None:
        self.heard = time.monotonic()
        try:
            page = self._frame.read(body)
        except Error as error:
            self._error = error
        except ValueError as error:
            self._error = NoQuorum(f"invalid response from {self.node}: {error}")
        else:
            following = page.pop("next")
            if page:
                self._pages.append((size := len(body) + PAGE_OVERHEAD, self._link.cluster_id, page))
                self._bytes_received += size
            self._due.append(following)
            self._send_next()
        self.wake()

    def wake(self) -> None:
        self._wakeup.set()

    def close(self) -> None:
        """Any thread may call this. It takes no lock, so finalizers may call it too."""
        self._is_closed = True
        self._link.followers.discard(self)
        self._link.leave()
        self.wake()

    stop = close

    def abandon(self) -> None:
        self._link.is_usable = False

    def _send_next(self) -> None:
        if self._is_closed or self._bytes_received - self._bytes_read >= UNREAD_BYTES_MAX:
            return
        try:
            self._frame = self._due.pop()
        except IndexError:
            return  # A request is in flight.
        frame_id, self.heard = next(FRAME_IDS), time.monotonic()
        seconds = self._timeout + (POLL_SECONDS if self._frame.convert == self._polled else 0)
        self._link.follow(self, frame_id, self._frame.pack(frame_id, seconds, None))

    def _checked(self, fields: Any) -> Fields:
        start, newest = self._plan.start or 0, fields[1]
        if start > newest + 1:
            raise failure("future_revision", "the revision is in the future: the cluster is at "
                          f"revision {newest}, but {start} was requested",
                          f"start at revision {newest + 1} or earlier")
        if self._plan.initial:
            return {"next": self._listing(None, start - 1)}
        # The first poll does not wait, so that the watch soon knows that it is served.
        return {"next": self._poll((start, 0), 0)}

    def _listing(self, after: bytes | None, revision: int | None) -> Frame:
        def convert(fields: Any) -> Fields:
            items, _count, more = fields[2][0]["Get"]
            listed = fields[1] if revision is None else revision
            if more:
                return {"items": items, "next": self._listing(items[-1][0], listed)}
            return {"items": items, "reached": listed, "next": self._poll((listed + 1, 0))}
        return read_frame([range_read(self._keys, after, revision, PAGE_KEYS)], convert)

    def _poll(self, position: Sequence[int], seconds: int = POLL_SECONDS) -> Frame:
        poll = self._watcher, self._keys, position, bool(self._plan.previous), 1000 * seconds
        return any_request("Watch", poll, self._polled)

    def _polled(self, fields: Any) -> Fields:
        revision, offset, events = fields
        return {"events": events, "reached": revision - 1, "next": self._poll((revision, offset))}


def lines_of(page: Fields) -> Iterator[Fields]:
    for key, revision, _user, state, previous in page.get("events", ()):
        line = {"type": "put" if state else "delete", "key": key, "revision": revision}
        if state:
            line["value"], _, line["create_revision"], line["version"], lease = state
            line["lease"] = None if lease is None else lease_text(lease)
        if previous:
            line["previous"] = {"value": previous[0]}
        yield line
    if "reached" in page:
        yield {"type": "progress", "revision": page["reached"]}


# ---- _calls.py ----
# The key-value operations, shared by the blocking client and the asyncio client.


class Calls(Requests):
    async def get(self, key: Text, default: Any = ...) -> Any:
        try:
            return await self._entry(get_request(key))
        except NotFound:
            if default is ...:
                raise
            return default

    async def get_at(self, key: Text, revision: int) -> Entry:
        return await self._entry(get_at_request(key, revision))

    async def _entry(self, request: Request) -> Entry:
        found: List[Entry] = (await self.call(request))["items"]
        if not found:
            raise NotFound(f"there is no key {request.operands[0]!r}",
                           "list(prefix) lists the existing keys")
        return found[0]

    async def list(self, prefix: Text, limit: int | None) -> List[Entry]:
        entries: List[Entry]
        try:
            entries = await self._pages(prefix, limit)
        except Compacted:
            # A command reads all keys without depending on the history.
            entries = (await self.call(list_request(prefix, limit), lane=None))["items"]
        return entries

    async def _pages(self, prefix: Text, limit: int | None) -> List[Entry]:
        def size(count: int) -> int:
            return PAGE_KEYS if limit is None else min(limit - count, PAGE_KEYS)

        page = first = await self.call(list_request(prefix, size(0)))
        entries: List[Entry] = page["items"]
        while page["more"] and size(len(entries)):
            page = await self.call(
                list_request(prefix, size(len(entries)), entries[-1].key, first["revision"]))
            if page.get("cluster_id") != first.get("cluster_id"):
                raise cluster_replaced()
            entries += page["items"]
        return entries

    async def count(self, prefix: Text) -> int:
        return int((await self.call(count_request(prefix)))["count"])

    async def change(self, request: Request, request_id: str | None) -> int:
        """Sends a plain write, and returns its revision."""
        return int((await self.write(request, request_id))["revision"])

    async def txn(self, compares: Sequence[Fields], then: Sequence[Fields],
                  otherwise: Sequence[Fields], request_id: str | None) -> TxnResult:
        if not request_id and only_reads(then) and only_reads(otherwise):
            request_id = random_id()  # A read bypasses the log, so it could not open a session.
        response = await self.write(txn_request(compares, then, otherwise), request_id)
        response.pop("cluster_id", None)
        return TxnResult(response)

    async def revision(self) -> int:
        """Returns the revision after which a new watch starts."""
        return int((await self.call(revision_request()))["revision"])

    async def status(self) -> Fields:
        return await self.call(Request("status", []))

    async def export(self, prefix: Text) -> bytes:
        lines = await self.at_any_node(Request("export", [prefix]))
        return b"\n".join([*lines, b""])

    async def history(self, key: Text, prefix: bool, since: float | None,
                      from_revision: int | None, user: str | None, values: bool,
                      limit: int | None) -> History:
        options = {"since": since, "from-revision": from_revision, "user": user, "limit": limit}
        flags = [f"--{name}={value}" for name, value in options.items() if value is not None]
        flags += [*["--prefix"] * prefix, *["--values"] * values]
        lines = await self.at_any_node(Request("history", [key], flags))
        end = parse_response(lines.pop())
        changes = [*map(change, parse_responses(lines))]
        return History(changes, end["first_revision"], end["revision"], end["more"])

    async def import_lines(self, lines: bytes) -> int:
        output = await self.at_any_node(Request("import", []), lines)
        return int(parse_response(output[0])["imported"])

    async def lock_info(self, name: Text) -> LockInfo:
        response = await self.call(Request("lock", [name], ["--show"]))
        return LockInfo([*map(claim, response["holders"])], [*map(claim, response["waiters"])],
                        response["count"])


# ---- _watch.py ----
# Watches for key changes and election leaders, which resume on another node after a failure.

# A watch with progress messages reconnects after this much silence. A node sends one every 10 s.
SILENCE_SECONDS_MAX = 14

# The errors after which a watch may resume.
RESUMED = (*RETRIED, CertificateLapsed)


class Cursor(Generic[T]):
    """Tracks the position in a stream, so that the stream can resume on a new connection."""

    gives_none = False
    has_progress = True
    # The cluster that the position belongs to, once a node has reported its ID.
    cluster_id: str | None = None

    def check_cluster(self, reported: str | None, oldest: int | None = None) -> None:
        """Raises `Compacted` if a response is from another cluster than the earlier ones."""
        if reported:
            if self.cluster_id not in (None, reported):
                raise cluster_replaced(oldest) from None
            self.cluster_id = reported

    def plan(self) -> WatchPlan | Request:
        """Returns how to resume. A request is a command that streams its output."""
        raise NotImplementedError

    def disconnected(self) -> None:
        """Called after the connection has failed, before reconnecting."""

    def listed(self, entries: Sequence[Entry]) -> Iterable[Fields]:
        """Takes entries of the initial listing, and returns the lines that `advance` must see."""
        return ({"type": "put", "key": key, "value": value, "revision": revision}
                for key, value, revision in entries)

    def advance(self, line: Fields) -> tuple[T] | None:
        """Processes a response line. Returns its item in a 1-tuple, or None if nothing is new."""
        raise NotImplementedError


class EventCursor(Cursor[Event]):
    def __init__(self, key: Text, prefix: bool, start: int, initial: bool, previous: bool) -> None:
        self._key, self._start, self._initial = key, start, initial
        self._prefix, self._previous = prefix, previous
        # The keys already delivered from the initial listing or from revision `_start`. They are
        # skipped if the node sends them again after a reconnect.
        self._given: set[bytes] = set()

    def plan(self) -> WatchPlan:
        return WatchPlan(self._key, self._prefix, self._start, self._initial, self._previous)

    def advance(self, line: Fields) -> tuple[Event] | None:
        revision = line["revision"]
        if line["type"] == "progress":
            if self._initial or revision >= self._start:
                self._start, self._given, self._initial = revision + 1, set(), False
            return None
        if not self._initial and revision > self._start:
            self._start, self._given = revision, set()
        key = field(line, "key") or b""
        if key in self._given:
            return None
        self._given.add(key)
        before = field(line["previous"], "value") if "previous" in line else None
        fields = line["type"], key, field(line, "value"), revision, before
        return (tuple.__new__(Event, fields),)  # This is faster than the constructor.


class LeaderCursor(Cursor[Optional[Entry]]):
    has_progress = False

    def __init__(self, name: Text, vacancies: bool) -> None:
        self._name, self.gives_none = name, vacancies
        self._last: tuple[Entry | None] | None = None

    def plan(self) -> Request:
        return Request("elect", [self._name], ["--observe", *["--vacancies"] * self.gives_none])

    def advance(self, line: Fields) -> tuple[Entry | None] | None:
        leader = None if line.get("vacant") else Entry(
            field(line, "key") or b"", field(line, "value") or b"", line["token"])
        last, self._last = self._last, (leader,)
        return None if self._last == last else self._last


class BaseWatch(ProcessBound, Generic[T]):
    """The base class of the blocking watch and the asyncio watch."""

    def __init__(self, client: BaseClient, cursor: Cursor[T],
                 failover: StreamFailover | None = None) -> None:
        self._client, self._cursor = client, cursor
        self._failover = failover or StreamFailover(client)
        self._has_started = False
        self._channel: CommandStream | PollStream | None = None
        # The lines from the channel that have been parsed, but that the cursor has not seen yet.
        self._parsed: Iterator[Fields] = iter(())
        self._reading = threading.Lock()
        self._cancelled = False
        self._silence_max = math.inf
        self._bind()
        if cursor.has_progress and not failover:
            # Connect now, because the first line names the cluster that the position belongs to.
            with contextlib.suppress(Error):  # The first read tries again.
                if node := client._reachable_node():
                    self._connect(node)

    @property
    def closed(self) -> bool:
        """True if the watch or its client has been closed, or if the watch has failed."""
        return self._cancelled or self._client._closed

    def close(self) -> None:
        """Closes the watch and stops any loop that iterates over it. Any thread may call this."""
        self._cancelled = True
        channel = self._channel
        if channel:
            channel.stop()
        if (reading := self._reading).acquire(False):
            self._hang_up()
            reading.release()

    cancel = close

    def __del__(self) -> None:
        self._hang_up()

    def _after_fork(self) -> None:
        self._channel, self._reading = None, threading.Lock()
        self._parsed = iter(())

    def _hang_up(self) -> None:
        self._parsed = iter(())
        channel, self._channel = self._channel, None
        if channel:
            channel.close()

    def _connect(self, node: str) -> None:
        client = self._client
        plan = self._cursor.plan()
        if isinstance(plan, WatchPlan):
            with client._mutex:
                if (keys := plan.key_range()) and (link := client._watch_link(node)):
                    self._channel = PollStream(link, plan, keys, max(client.timeout, 0.1))
        if not self._channel:
            request = plan.request() if isinstance(plan, WatchPlan) else plan
            self._channel = CommandStream(open_command(client, node, request, client.timeout))
        if self._cursor.has_progress:
            start_seconds = client.timeout + client._seconds_to_connect(node)
            self._silence_max = SILENCE_SECONDS_MAX + start_seconds

    async def _poll(self, waiting: Waiting, timeout: float | None) -> T | None:
        if found := await self._next(waiting, timeout):
            return found[0]
        if not self._cursor.gives_none:
            return None
        if self.closed:
            raise Closed("the watch is closed", "start a new watch")
        raise TimeoutError("the leader has not changed")

    async def _next(self, waiting: Waiting, timeout: float | None) -> tuple[T] | None:
        deadline = math.inf if timeout is None else time.monotonic() + max(timeout, 0.001)
        reading = self._reading  # A fork replaces the lock, but a green thread continues here.
        if not reading.acquire(False):
            if self.closed:
                return None
            raise ValueError("another thread or task is already waiting on this watch")
        try:
            while not self.closed and time.monotonic() < deadline:
                found = await self._read(waiting, deadline)
                if found is not None:
                    return found
        except Error:
            if not self.closed:
                self._cancelled = True
                raise
        except KeyboardInterrupt:
            self._hang_up()  # The interrupt may have discarded received data, so force a reconnect.
            raise
        finally:
            if self.closed:
                self._hang_up()
            reading.release()
        return None

    async def _read(self, waiting: Waiting, deadline: float) -> tuple[T] | None:
        client, channel = self._client, self._channel
        if not channel and await self._failover.pauses(waiting, deadline):
            return None
        node = channel.node if channel else client._reachable_node()
        if not node:
            await waiting.sleep(PROBE_POLL_SECONDS)
            return None
        try:
            if not channel:
                self._connect(node)
                return None
            if found := self._next_parsed():
                return found
            until = min(deadline, channel.heard + self._silence_max)
            if page := await channel.read(waiting, until):
                self._cursor.check_cluster(page.cluster_id)
                self._failover.served()
                self._has_started = True
                if self._cursor.has_progress:
                    self._silence_max = SILENCE_SECONDS_MAX
                self._parsed = itertools.chain(self._cursor.listed(page.entries), page.lines)
                return self._next_parsed()
            if time.monotonic() >= channel.heard + self._silence_max:
                channel.abandon()
                raise NoQuorum(f"{node} has sent nothing for {self._silence_max:.0f} s")
        except RESUMED as error:
            if self.closed:
                return None
            if channel and not self._cursor.has_progress:
                self._failover.lasted(channel.started)
            self._hang_up()
            self._cursor.disconnected()
            if not self._failover.leave(node, error):
                raise
        except Error as error:
            await self._check_replacement(waiting, error)
            raise
        return None

    def _next_parsed(self) -> tuple[T] | None:
        for fields in self._parsed:
            if "cluster_id" in fields:
                self._cursor.check_cluster(fields["cluster_id"])
            if found := self._cursor.advance(fields):
                return found
        return None

    async def _check_replacement(self, waiting: Waiting, error: Error) -> None:
        """Raises a more specific error if a replacement of the cluster has caused `error`."""
        if error.code == "future_revision" and self._has_started:
            raise cluster_replaced() from None
        if isinstance(error, Compacted) and self._cursor.cluster_id:
            status: Fields = {}
            # Close the stream first, so that no later line is delivered if this wait is cancelled.
            self._hang_up()
            with contextlib.suppress(Error):
                requests = Requests(self._client, waiting)
                status = await requests.call(Request("status", []))
            self._cursor.check_cluster(status.get("cluster_id"), error.revision)


# ---- _sorted.py ----
# An immutable mapping in key order. A changed copy shares most of its memory with the original.

# A change copies one chunk and the list of all chunks. With this size, both take microseconds for
# up to a million keys.
CHUNK_KEYS_MAX = 512


class SortedEntries(Mapping[bytes, Entry]):
    """Besides the methods of a mapping, it has those of a dict that a mapping proxy passes on."""

    def __init__(self) -> None:
        self._chunks: list[dict[bytes, Entry]] = [{}]
        # The lowest key that belongs to each chunk.
        self._bounds = [b""]
        self._size = 0
        self._merged: dict[bytes, Entry] | None = None

    @staticmethod
    def of(entries: Mapping[bytes, Entry | None]) -> SortedEntries:
        """Returns a mapping of these entries. It omits the keys that have None."""
        new = SortedEntries()
        if not all(entries.values()) or list(entries) != sorted(entries):
            return new.changed(entries)
        # A listing is already in key order, so it needs no sorted copy.
        new._replace(0, cast(Mapping[bytes, Entry], entries))
        return new

    def changed(self, changes: Mapping[bytes, Entry | None]) -> SortedEntries:
        """Returns a copy with these entries. None deletes a key."""
        copy = SortedEntries()
        copy._chunks, copy._bounds, copy._size = self._chunks[:], self._bounds[:], self._size
        # Start at the end, so that splitting a chunk does not move those that are still to come.
        for index, keys in itertools.groupby(sorted(changes, reverse=True), self._chunk_index):
            merged = {**self._chunks[index], **{key: changes[key] for key in keys}}
            copy._replace(index, {key: item for key in sorted(merged) if (item := merged[key])})
        return copy

    def _replace(self, index: int, items: Mapping[bytes, Entry]) -> None:
        """Replaces a chunk with as many chunks as `items` needs. `items` must be in key order."""
        self._size += len(items) - len(self._chunks[index])
        step = CHUNK_KEYS_MAX if len(items) <= CHUNK_KEYS_MAX else CHUNK_KEYS_MAX // 2
        # An empty chunk is removed, unless it is the first.
        starts = range(0, len(items) or int(index == 0), step)
        keys, remaining = list(items), iter(items.items())
        self._chunks[index:index + 1] = [dict(itertools.islice(remaining, step)) for _ in starts]
        self._bounds[index:index + 1] = [keys[at] if at else self._bounds[index] for at in starts]

    def _chunk_index(self, key: bytes) -> int:
        return bisect.bisect(self._bounds, key) - 1

    def __getitem__(self, key: Text) -> Entry:
        key = key.encode() if isinstance(key, str) else key
        entries = self._chunks[self._chunk_index(key)] if isinstance(key, bytes) else self._whole
        return entries[key]

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[bytes]:
        return itertools.chain.from_iterable(self._chunks)

    def __reversed__(self) -> Iterator[bytes]:
        return itertools.chain.from_iterable(map(reversed, reversed(self._chunks)))

    @property
    def _whole(self) -> dict[bytes, Entry]:
        """All entries in one dict. It is built only for callers that ask for all of them."""
        # Before Python 3.12, `cached_property` takes a lock that a forked child may never get.
        if self._merged is None:
            merged: dict[bytes, Entry] = {}
            for chunk in self._chunks:
                merged.update(chunk)
            self._merged = merged
        return self._merged

    def copy(self) -> dict[bytes, Entry]:
        return self._whole.copy()

    def keys(self) -> KeysView[bytes]:
        return SortedKeys(self)

    def items(self) -> ItemsView[bytes, Entry]:
        return self._whole.items()

    def values(self) -> ValuesView[Entry]:
        return self._whole.values()

    def __or__(self, other: Mapping[bytes, Entry]) -> dict[bytes, Entry]:
        return {**self._whole, **other}

    def __ror__(self, other: Mapping[bytes, Entry]) -> dict[bytes, Entry]:
        return {**other, **self._whole}

    def __repr__(self) -> str:
        return repr(self._whole)


class SortedKeys(KeysView[bytes]):
    """Unlike the keys of a dict, these also contain the str form of each key."""

    _mapping: SortedEntries

    def __reversed__(self) -> Iterator[bytes]:
        return reversed(self._mapping)


# ---- _view.py ----
# Views: local copies of the keys under a prefix, updated by a background thread.
#
# All changes of one revision become visible together.


class Snapshot(NamedTuple):
    """The entries of a view at one revision, in key order.

    The keys of `items` are bytes, and can also be looked up as str. If `is_cut_off` is true, the
    view is disconnected and the entries may be stale.
    """

    items: Mapping[Any, Entry]
    revision: int
    is_cut_off: bool


class ViewState:
    """The contents of a view.

    Updates hold FORK_LOCK, so that a forked child never inherits a partially applied revision.
    """

    def __init__(self) -> None:
        self.revision: int | None = None
        self.is_cut_off = False
        # The error that keeps the view from following the store, until it follows it again.
        self.error: Exception | None = None
        # Whether the entries are those of the parent process, as of the fork.
        self.is_inherited = False
        self.waiters = Waiters()
        self._items = SortedEntries()
        self._snapshot: Snapshot | None = None

    def snapshot(self) -> Snapshot | None:
        if known := self._snapshot:
            return known
        with FORK_LOCK:
            if not self._snapshot and self.revision is not None:
                items = types.MappingProxyType(self._items)
                self._snapshot = Snapshot(items, self.revision, self.is_cut_off)
            return self._snapshot

    def apply(self, changes: Mapping[bytes, Entry | None], revision: int, is_all: bool) -> None:
        with FORK_LOCK:
            if changes or is_all or self.is_cut_off:
                self._snapshot = None
                self._items = SortedEntries.of(changes) if is_all else self._items.changed(changes)
            self.revision, self.error = revision, None
            self.is_cut_off = self.is_inherited = False
        self.waiters.wake()

    def cut_off(self) -> None:
        with FORK_LOCK:
            if not self.is_cut_off:
                self.is_cut_off, self._snapshot = True, None
        self.waiters.wake()


class ViewCursor(Cursor[None]):
    """Buffers watch events until their revision is complete, and then applies them to the view."""

    def __init__(self, prefix: bytes, state: ViewState) -> None:
        self._prefix, self._state = prefix, state
        # None while a full load is in progress. A child loads again, because the states on the way
        # from the fork to the present would look current.
        self.reached = None if state.is_inherited else state.revision
        self._held: dict[bytes, Entry | None] = {}
        self._held_revision = 0

    def plan(self) -> WatchPlan:
        self._held = {}
        start = None if self.reached is None else self.reached + 1
        return WatchPlan(self._prefix, True, start, start is None, False)

    def disconnected(self) -> None:
        self._held = {}
        self._state.cut_off()

    def listed(self, entries: Sequence[Entry]) -> Iterable[Fields]:
        self._held.update({item[0]: item for item in entries})
        return ()

    def advance(self, line: Fields) -> None:
        revision = line["revision"]
        if line["type"] == "progress":
            if self.reached is None or revision >= (self._held_revision if self._held
                                                    else self.reached):
                self._complete(revision)
        elif self.reached is None or revision > self.reached:
            if self.reached is not None and self._held and revision > self._held_revision:
                self._complete(self._held_revision)
            item, self._held_revision = entry(line), revision
            self._held[item.key] = item if line["type"] == "put" else None
            if self.reached is not None and line.get("whole"):
                self._complete(revision)

    def _complete(self, revision: int) -> None:
        self._state.apply(self._held, revision, is_all=self.reached is None)
        self._held, self.reached = {}, revision


class ViewReader:
    """The position of one thread or task in a view: the last snapshot that it has received."""

    given: Snapshot | None = None


class ThreadViewReader(ViewReader, threading.local):
    """A position that has a separate value in each thread."""


class BaseView(ProcessBound):
    """The base class of the blocking view and the asyncio view."""

    def __init__(self, client: BaseClient, prefix: Text) -> None:
        client._first_node()
        self._client, self._prefix, self._state = client, as_bytes(prefix), ViewState()
        # Until when reads in a forked child wait for the view to load again.
        self._reload_deadline = 0.0
        self._cursor: ViewCursor | None = None
        self._watch: BaseWatch[None] | None = None
        self._ended = self._has_failed = False
        self._bind()
        self._start()

    @property
    def closed(self) -> bool:
        """True if the view or its client has been closed, or if the view has failed."""
        return self._ended or self._client._closed

    def snapshot(self) -> Snapshot | None:
        """Returns the latest state, or None before the initial load finishes.

        Raises the view's error if the view has failed for good, or has not been able to load. It
        waits only for the first state in a forked child, for at most the client's timeout.
        """
        self._start()
        state = self._state
        if state.is_inherited:
            run_blocking(self._reloaded(BLOCKING, None))
        if (error := state.error) and (self._has_failed or state.revision is None):
            raise error.with_traceback(None)
        return state.snapshot()

    def is_loaded(self) -> bool:
        """Returns whether the initial load has finished, even if it found no keys."""
        self._start()
        return self._state.revision is not None

    def is_cut_off(self) -> bool:
        """Returns whether the view is disconnected or closed. Its last state remains readable."""
        self._start()
        return self._state.is_cut_off

    def close(self) -> None:
        """Closes the view and stops any loop that iterates over it. Any thread may call this."""
        self._ended = True
        if self._watch:
            self._watch.close()
        self._state.cut_off()

    async def _changed(self, waiting: Waiting, reader: ViewReader,
                       timeout: float | None) -> Snapshot | None:
        def is_due() -> bool:
            self._start()
            return self.closed or bool(state.error) or state.snapshot() is not reader.given

        state, started = self._state, time.monotonic()
        self._start()
        if state.is_inherited and not await self._reloaded(waiting, timeout):
            return None
        left = None if timeout is None else started + timeout - time.monotonic()
        is_new = await state.waiters.until(waiting, is_due, left)
        if error := state.error:
            raise error.with_traceback(None)
        if self.closed or not is_new:
            return None
        given = reader.given = state.snapshot()
        return given

    async def _reloaded(self, waiting: Waiting, timeout: float | None) -> bool:
        """Waits until a forked child may read. Returns False if `timeout` seconds pass first."""
        state, left = self._state, self._reload_deadline - time.monotonic()
        has_ended = await state.waiters.until(
            waiting, lambda: not state.is_inherited or self.closed or bool(state.error),
            left if timeout is None else min(left, timeout))
        return has_ended or timeout is None or timeout >= left

    def _after_fork(self) -> None:
        if self._watch:
            self._watch._cancelled = True  # Green threads survive a fork, so stop the watch.
        self._cursor = self._watch = None
        self._state.waiters = Waiters()
        self._state.is_inherited = self._state.revision is not None
        self._state.cut_off()

    def _at_exit(self) -> None:
        self._ended = True

    def _start(self) -> None:
        """Starts the background thread if needed. A forked child restarts it on first use."""
        if self._cursor or self.closed:
            return
        with FORK_LOCK:
            if self._cursor:
                return
            self._reload_deadline = time.monotonic() + self._client.timeout
            self._cursor = ViewCursor(self._prefix, self._state)
        try:
            start_thread("view", self._keep, self._cursor)
        except LocalError:
            self._cursor = None
            raise

    def _keep(self, cursor: ViewCursor) -> None:
        failover, logged = StreamFailover(self._client), None
        while not self.closed and cursor is self._cursor:
            try:
                self._follow(cursor, failover)
            except Exception as error:
                if self.closed or cursor is not self._cursor:
                    break
                code = error.code if isinstance(error, Error) else None
                pause: float = DENIED_SECONDS if code == "denied" else RECONNECT_SECONDS_MAX
                if code in ("compacted", "future_revision"):
                    cursor.reached = cursor.cluster_id = None
                    pause = RECONNECT_SECONDS
                else:
                    is_final = code in (None, "usage", "too_large")
                    if is_final or logged != code or not self._state.is_cut_off:
                        LOG.warning("the view of %r %s: %s", self._prefix,
                                    "has ended" if is_final else "is cut off, and retries", error)
                    logged = code
                    if not (isinstance(error, LocalError) and self._state.revision is not None):
                        self._state.error = error
                    if is_final:
                        self._ended = self._has_failed = True
                cursor.disconnected()
                run_blocking(self._state.waiters.until(BLOCKING, lambda: self.closed, pause))
        if self.closed:
            self._state.cut_off()

    def _follow(self, cursor: ViewCursor, failover: StreamFailover) -> None:
        client = self._client
        self._watch = watch = BaseWatch(client, cursor, failover)
        with contextlib.closing(watch):
            while not self.closed and not watch.closed:
                run_blocking(watch._next(BLOCKING, 1))


# ---- _lease.py ----
# Acquires and renews leases and locks, and detects when they are lost.

AnyLease = TypeVar("AnyLease", bound="BaseLease")

NOTE_BYTES_MAX = 200
# The client picks a random id for each lease. These ids start far above the ids that the
# cluster assigns.
OWN_IDS_FROM = 1 << 62
RETRY_SECONDS = 0.2
# The maximum interval between expiry checks. One long sleep would be unsafe, because timers stop
# while the machine is suspended.
CHECK_SECONDS = 0.5


def clocks() -> Sequence[float]:
    """Reads two clocks: one that NTP cannot slow down, and one that keeps running in suspend."""
    names = "CLOCK_MONOTONIC_RAW", "CLOCK_BOOTTIME"
    return [time.clock_gettime(getattr(time, name, time.CLOCK_MONOTONIC)) for name in names]


def holder_note() -> str:
    """Returns the description of this process that other clients see in `lock_info`."""
    program = os.path.basename((getattr(sys, "argv", None) or [""])[0]) or "python"
    place = f", pid {os.getpid()} on {socket.gethostname()}"
    room = max(NOTE_BYTES_MAX - len(place.encode(errors="replace")), 0)
    name = "".join(letter if letter.isprintable() else "?" for letter in program)
    note = name.encode()[:room] + place.encode(errors="replace")
    return note[:NOTE_BYTES_MAX].decode(errors="ignore")


def random_lease_id() -> str:
    """Chooses the id of a new lease.

    A cluster that is deployed again assigns the same ids as its predecessor, so the holder of an
    assigned id could renew or revoke another client's lease.
    """
    return f"{int.from_bytes(os.urandom(8), 'big') >> 2 | OWN_IDS_FROM:016x}"


def closed_in_wait() -> Closed:
    return Closed("the client was closed while waiting", "create a new client")


class BaseLease(HasLeaseId, ProcessBound):
    """The base class of the blocking lease and the asyncio lease.

    A timer thread tracks expiry and never waits for the network. Each renewal runs on its own
    thread, so a slow renewal can still succeed while the next node is being tried.
    """

    ttl: int

    def __init__(self, client: BaseClient) -> None:
        self.token: int | None = None
        self.key: bytes | None = None
        self._client, self._sent = client, clocks()
        self._is_ours = True
        self._ended = self._released = self._is_reported = False
        # Whether the program has been told of the loss, and whether a `with` block is running.
        self._is_loss_seen = self._is_entered = False
        # Whether the release found that the lease was gone, which no renewal may have noticed yet.
        self._was_already_revoked = False
        self._listeners: list[Callable[[], object]] = []
        self._mutex = threading.RLock()
        self._changed = threading.Event()
        self._retry_at = 0.0
        self._renewal_node: str | None = None

    def is_lost(self) -> bool:
        """Returns whether the holder must stop relying on the lease.

        As a safety margin, this becomes true before the lease can expire in the cluster. The margin
        is a fifth of the TTL (at most 5 seconds), plus 1% of the TTL.
        """
        is_lost = self._has_lapsed()
        if is_lost:
            self._is_loss_seen = True
        return is_lost

    def is_held(self) -> Fields:
        """Returns a transaction condition that is true only while this lock is held."""
        if self.key is None or self.token is None:
            raise ValueError("this lease holds no lock")
        # A key that is written without its lease keeps its create revision, but has lost the lock.
        return {**Compare.create_revision(self.key, "=", self.token), "lease": self.id}

    def _has_lapsed(self) -> bool:
        """Like `is_lost`, but the program does not learn the result."""
        with self._mutex:
            return self._ended or self._seconds_left() < 0

    def _age(self) -> float:
        return max(now - then for now, then in zip(clocks(), self._sent))

    def _seconds_left(self) -> float:
        return 0.99 * self.ttl - min(self.ttl / 5, 5) - self._age()

    def _after_fork(self) -> None:
        self._is_ours, self._listeners = False, []
        self._mutex, self._changed = threading.RLock(), threading.Event()

    def _show_lost(self, is_lost: bool) -> None:
        """Sets or clears `lost_event`. Subclasses override this method."""

    def _listen(self, listener: Callable[[], object]) -> None:
        with self._mutex:
            self._listeners.append(listener)
            is_late = self._is_reported and not self._released
        if is_late:
            self._is_loss_seen = True
            listener()

    def _report(self) -> None:
        with self._mutex:
            is_lost = self._has_lapsed()
            if is_lost == self._is_reported:
                return
            self._is_reported = is_lost
            self._show_lost(is_lost)
            listeners = list(self._listeners) if is_lost and not self._released else []
            self._is_loss_seen |= bool(listeners)
        for listener in listeners:
            listener()

    def _end(self) -> None:
        self._ended = True
        self._changed.set()

    async def _enter(self, calls: Calls) -> None:
        """Begins a `with` block, or raises if the block would run without the lock."""
        with self._mutex:
            if self._released:
                raise Lost("this lock or lease has been released",
                           "call lock(), elect() or lease() again for each `with` block")
            # Leaving either block would release the lock while the other block is still running.
            if self.key and self._is_entered:
                raise failure("usage", "another `with` block is using this lock",
                              "call lock() or elect() for each `with` block")
            self._is_entered = True
            is_lost = self.key and self._has_lapsed()
        if is_lost:
            await self._release(calls)
            raise Lost("the lock was lost before the `with` block", "acquire the lock again")

    async def _leave(self, calls: Calls, may_raise: bool) -> None:
        """Ends a `with` block. Raises `Lost` if the program is unaware that it lost the lock."""
        is_unaware = self.key and self._is_ours and not (self._released or self._is_loss_seen)
        try:
            # The key may have been deleted since the last renewal.
            if may_raise and is_unaware and not self._has_lapsed():
                await self._check_key(calls)
            has_lapsed = self._has_lapsed()
        except GeneratorExit:
            raise
        except BaseException:
            await self._release(calls)
            raise
        await self._release(calls)
        if may_raise and is_unaware and (has_lapsed or self._was_already_revoked):
            raise Lost("the lock was lost during the `with` block",
                       "another client may have held it meanwhile, so check the block's work")

    async def _grant(self, calls: Calls, ttl: float) -> None:
        self._start(await calls.write(grant_request(random_lease_id(), ttl, holder_note()), None))

    async def _contend(self, calls: Calls, ttl: float, operands: Sequence[Text],
                       holders: int | None) -> Fields:
        """Grants the lease and joins the lock's queue in a single write."""
        self.id = random_lease_id()
        request = contend_request(self.id, ttl, holder_note(), operands, holders)
        # Register the lease now, so that `close` revokes it even if the response is still pending.
        self._client._leases.add(self)
        try:
            joined = await calls.write(request, None)
            self._start(joined)
            return joined
        except GeneratorExit:
            raise
        except BaseException as error:
            self._client._leases.discard(self)
            if self._released and isinstance(error, Error):
                raise closed_in_wait() from None
            if not isinstance(error, Error) or isinstance(error, (UnknownOutcome, LocalError)):
                await self._release(calls)  # The write may have added us to the lock's queue.
            raise

    def _start(self, granted: Fields) -> None:
        client = self._client
        self.id, self.ttl = granted["lease"], granted["ttl_seconds"]
        self._bind()
        client._link(RENEWALS, client._first_node())
        client._leases.add(self)
        try:
            start_thread("lease", self._keep)
        except LocalError:
            client._leases.discard(self)
            raise

    async def _release(self, calls: Calls | None) -> bool:
        """Stops renewing the lease, and also revokes it if `calls` is given.

        Returns False if the revocation failed, for example because no node responded.
        """
        self._released = True
        self._end()
        self._report()
        self._client._leases.discard(self)
        try:
            if calls and self._is_ours:
                await calls.call(revoke_request(self.id))
        except Error as error:
            self._was_already_revoked = isinstance(error, NotFound) and not error._follows_attempt
            return isinstance(error, (NotFound, Denied))
        except GeneratorExit:
            raise
        except BaseException:
            self._revoke_in_background()
            raise
        return True

    def _revoke_in_background(self) -> None:
        """Finishes a revocation that was interrupted, for example because its task was cancelled.

        Until then the lease stays in the client's list, so that `close` revokes it too.
        """
        def revoke() -> None:
            with contextlib.suppress(Error):
                run_blocking(Calls(client, BLOCKING).call(revoke_request(self.id)))
            client._leases.discard(self)

        client = self._client
        client._leases.add(self)
        with contextlib.suppress(LocalError):
            start_thread("revocation", revoke)

    async def _hold(self, calls: Calls, verb: str, operands: Sequence[Text], holders: int | None,
                    ttl: float, deadline: float | None, cancel: Flag | None) -> None:
        """Grants this lease and acquires a lock with it. Releases the lease on failure."""
        check_cancel(cancel)
        joined = await self._contend(calls, ttl, operands, holders)
        flags = [f"--lease={self.id}", *([] if holders is None else [f"--holders={holders}"])]
        try:
            check_cancel(cancel)
            # After a slow response, the lease may already count as lost. Querying the lock again
            # then gives the first renewal time to complete.
            held = joined if "token" in joined and not self._has_lapsed() else None
            held = held or await wait_for_lock(calls, verb, operands, flags, deadline, cancel)
            with self._mutex:
                self.token, self.key = held["token"], field(held, "key")
                if self._has_lapsed():
                    raise Lost("the lease was not renewed in time", "acquire the lock again")
        except GeneratorExit:
            self._end()
            raise
        except BaseException as error:
            was_closed = self._released
            await self._release(calls)
            if was_closed and isinstance(error, Error):
                raise closed_in_wait() from None
            raise

    def _keep(self) -> None:
        while True:
            if not self._is_ours:
                return  # Green threads survive a fork, but the child must not renew the lease.
            self._changed.clear()
            with self._mutex:
                # A lost lock stays lost, because its holder may already have stopped. A plain lease
                # can recover if a later renewal succeeds.
                if self._ended or (self.key and self._has_lapsed()):
                    break
            self._report()
            due = max(self.ttl / 3 - self._age(), self._retry_at - time.monotonic())
            if due <= 0:
                self._start_renewal()
                continue
            left = self._seconds_left()
            self._changed.wait(min(due, CHECK_SECONDS, left if left >= 0 else due))
        self._ended = True
        if not self._released:
            self._client._leases.discard(self)
        self._report()

    def _start_renewal(self) -> None:
        if not self._client._dials.try_dial(RENEWALS, self._client.nodes):
            self._retry_at = time.monotonic() + DIAL_POLL_SECONDS
            return
        self._retry_at = time.monotonic() + min(max(self.ttl / 8, 0.4), 2)
        if self._renewal_node:
            self._client._fail_over(self._renewal_node)
        try:
            self._renewal_node = self._client._first_node()
            start_thread("renewal", self._renew, self._renewal_node)
        except Closed:
            self._end()
        except LocalError:
            # Renew on this thread. Python 3.12 cannot start threads after the main thread has
            # exited.
            if self._renewal_node:
                self._renew(self._renewal_node)

    def _renew(self, node: str) -> None:
        calls, sent = Calls(self._client, BLOCKING), clocks()
        request, limit = renew_request(self.id), max(self._client.timeout, 0.1)
        try:
            first, node = node, run_blocking(calls.node())
            if self._renewal_node == first:
                self._renewal_node = node
            run_blocking(calls.ask(node, request, limit, RENEWALS))
        except (NotFound, Denied, Closed):
            self._end()
            return
        except Error as error:
            self._client._dials.record(node, error)
            if self._renewal_node == node:
                if not isinstance(error, RETRIED):
                    self._renewal_node = None
                # A waiter keeps renewing throughout an outage, so hurry only until the TTL is over.
                if self._age() < self.ttl:
                    self._retry_at = min(self._retry_at, time.monotonic() + RETRY_SECONDS)
                self._changed.set()
            return
        self._client._dials.responded()
        with self._mutex:
            # Count the TTL from when the renewal was sent, not from when the response arrived.
            if not (self.key and self._has_lapsed()):
                self._sent = max(sent, self._sent, key=lambda times: times[0])
            self._renewal_node, self._retry_at = None, 0.0
        self._changed.set()
        run_blocking(self._check_key(calls))

    async def _check_key(self, calls: Calls) -> None:
        if not self.key or self._ended:
            return
        try:
            if not (await calls.txn([self.is_held()], [], [], None))["succeeded"]:
                self._end()
        except Denied:
            self._end()
        except Error:
            pass


async def acquire_lock(new_lease: Callable[[], AnyLease], calls: Calls, verb: str,
                       operands: Sequence[Text], holders: int | None, ttl: float,
                       wait: float | None, cancel: Flag | None) -> AnyLease:
    """Waits for a lock. If the waiter loses its lease or key, it queues again with a new lease."""
    deadline = None if wait is None else time.monotonic() + wait
    was_queued = False

    def is_late() -> bool:
        return deadline is not None and time.monotonic() >= deadline

    while True:
        lease = new_lease()
        try:
            await lease._hold(calls, verb, operands, holders, ttl, deadline, cancel)
            return lease
        except (NotFound, Lost) as error:
            if is_late() and isinstance(error, Lost):
                raise
            if is_late():
                raise NotAcquired("the lock was not acquired: the lease expired during the wait",
                                  "wait longer with wait=") from None
            was_queued = True
        except RETRIED as error:
            if is_late() or not was_queued or isinstance(error, SshError):
                raise
        await calls.waiting.sleep(RETRY_SECONDS)
        if calls.client._closing:
            raise closed_in_wait()


async def wait_for_lock(calls: Calls, verb: str, operands: Sequence[Text], flags: Sequence[str],
                        deadline: float | None, cancel: Flag | None) -> Fields:
    failover = StreamFailover(calls.client)
    while True:
        check_cancel(cancel)
        left = None if deadline is None else max(deadline - time.monotonic(), 0)
        wait = [] if left is None else [f"--wait={left:.3f}"]
        node, started = await calls.node(), time.monotonic()
        try:
            request = Request(verb, operands, [*flags, *wait])
            for line in await calls.all_lines(node, request, cancel=cancel):
                return parse_response(line)
        except RETRIED as error:
            failover.lasted(started)
            if not failover.leave(node, error) or (left == 0 and isinstance(error, LocalError)):
                raise
        if left == 0:
            raise NoQuorum("timed out waiting for a node to respond")
        while await failover.pauses(calls.waiting, deadline or math.inf):
            check_cancel(cancel)


async def close_client(calls: Calls) -> None:
    calls.client._closing = True  # Prevents registrations from acquiring new leases.
    leases = {lease for lease in calls.client._leases.copy() if isinstance(lease, BaseLease)}
    await revoke_and_disconnect(calls, leases)


async def revoke_and_disconnect(calls: Calls, leases: set[BaseLease]) -> None:
    """If the task is cancelled meanwhile, a thread finishes the work."""
    client, is_handed_over = calls.client, False
    try:
        for lease in leases:
            await lease._release(None)
        for lease in leases:
            if not await lease._release(calls):
                break  # The cluster is unavailable, so let the remaining leases expire.
    except GeneratorExit:
        raise
    except BaseException:
        if calls.waiting is not BLOCKING:
            with contextlib.suppress(LocalError):
                start_thread("closing", lambda: run_blocking(
                    revoke_and_disconnect(Calls(client, BLOCKING), leases)))
                is_handed_over = True
        raise
    finally:
        if not is_handed_over:
            client._disconnect()


# ---- _register.py ----
# Service registration: maintains a key in the cluster while a service instance is running.
#
# The first write takes the key over by overwriting it. After that, the key is only recreated if it
# is missing, so that an old instance never overwrites the key of its successor.

# The maximum delay between retries, and thus roughly the time to restore the key after an outage.
BACKOFF_SECONDS_MAX = 2

# Transient errors. `register` does not raise them, so that a service can start during an outage.
TRANSIENT_ERRORS = (NoQuorum, Busy, UnknownOutcome, NoListener, NotFound)


class BaseRegistration(ProcessBound):
    """The base class of the blocking registration and the asyncio registration.

    One thread maintains the key. The health check runs on a second thread, so that the first thread
    can remove the key if the check hangs.
    """

    def __init__(self, client: BaseClient, key: Text, value: Text, ttl: float) -> None:
        client._first_node()
        self.error: BaseException | None = None
        self._client, self._ttl = client, ttl
        self._key, self._value = as_bytes(key), as_bytes(value)
        self._lease: BaseLease | None = None
        self._watch: BaseWatch[Event] | None = None
        self._waiters = Waiters()
        self._healthy_until = math.inf
        self._takes_over = True
        # The request id of the first write, if its outcome is unknown.
        self._pending_request_id: str | None = None
        self._has_key = self._has_tried = self._released = False
        self._bind()

    def is_registered(self) -> bool:
        """Returns whether this registration owned the key when last checked, with a live lease."""
        lease = self._lease
        return self._has_key and lease is not None and not lease.is_lost()

    async def _start(self, waiting: Waiting, check: Callable[[], object] | None,
                     interval: float, failures_max: int) -> None:
        """Starts the background threads.

        Without a health check, also waits for the first write, and raises any permanent error.
        """
        if not interval > 0:
            raise ValueError("the check interval must be greater than 0")
        if not failures_max >= 1:
            raise ValueError("the number of check failures must be at least 1")
        try:
            if check:
                self._healthy_until = -math.inf
                start_thread("check", self._run_checks, check, interval, failures_max)
            start_thread("registration", self._keep, not check)
            if not check:
                await self._waiters.until(waiting, lambda: self._has_tried, None)
                if (error := self.error) and not isinstance(error, TRANSIENT_ERRORS):
                    raise error
        except BaseException:
            self._released = True
            raise

    async def _release(self, calls: Calls) -> None:
        lease, self._released = self._lease, True
        self._waiters.wake()
        if lease:
            await lease._release(calls)

    def _after_fork(self) -> None:
        self._released, self._waiters = True, Waiters()

    def _should_stop(self) -> bool:
        return self._released or self._client._closing

    def _pause(self, seconds: float) -> None:
        run_blocking(self._waiters.until(BLOCKING, self._should_stop, seconds))

    def _run_checks(self, check: Callable[[], object], interval: float, failures_max: int) -> None:
        has_raised = False
        # The service is unhealthy until its first check has passed.
        failures = failures_max
        while not self._should_stop():
            try:
                passed, has_raised = bool(run_callback(check, self._ttl)), False
            except BaseException as error:
                if not has_raised and not self._should_stop():
                    LOG.warning("the check of the registration %r has failed: %r", self._key, error)
                passed, has_raised, self.error = False, True, error
            failures = 0 if passed else failures + 1
            deadline = time.monotonic() + interval + self._ttl
            self._healthy_until = deadline if failures < failures_max else -math.inf
            self._pause(interval)

    def _keep(self, is_awaited: bool) -> None:
        calls, backoff, logged = Calls(self._client, BLOCKING), RETRY_SECONDS, None
        try:
            while not self._should_stop():
                try:
                    run_blocking(self._step(calls))
                    backoff = RETRY_SECONDS
                    logged = logged if self.error else None
                    self._report_attempt()
                except Error as error:
                    self.error = error
                    is_raised = (is_awaited and not self._has_tried
                                 and not isinstance(error, TRANSIENT_ERRORS))
                    # The next step overcomes these, with a new watch or a new lease.
                    is_routine = isinstance(error, (Compacted, NotFound))
                    is_new = logged != error.code and not self._should_stop()
                    if is_new and not (is_raised or is_routine):
                        LOG.warning("the registration of %r fails, and retries: %s", self._key,
                                    error)
                        logged = error.code
                    self._stop_watching()
                    self._report_attempt()
                    self._pause(DENIED_SECONDS if isinstance(error, Denied) else backoff)
                    backoff = min(2 * backoff, BACKOFF_SECONDS_MAX)
        finally:
            self._report_attempt()
            run_blocking(self._withdraw(calls))

    def _report_attempt(self) -> None:
        if not self._has_tried:
            self._has_tried = True
            self._waiters.wake()

    async def _step(self, calls: Calls) -> None:
        if time.monotonic() > self._healthy_until or (self._lease and self._lease._ended):
            await self._withdraw(calls)
            self._pause(FLAG_SECONDS)
        elif not self._watch:
            cursor = EventCursor(self._key, False, await self._put(calls) + 1, False, False)
            self._watch = BaseWatch(self._client, cursor)
        elif await self._watch._next(BLOCKING, FLAG_SECONDS):
            await self._put(calls)

    async def _put(self, calls: Calls) -> int:
        """Ensures that the key exists, and returns a revision at which it does.

        The key may belong to this registration or to a successor.
        """
        if not (lease := self._lease):
            lease = BaseLease(self._client)
            await lease._grant(calls, self._ttl)
            self._lease = lease
        if self._should_stop():
            raise Closed("the registration is no longer active")
        put = Op.put(self._key, self._value, lease=lease)
        try:
            if self._takes_over:
                response = await calls.txn([], [put], [], self._pending_request_id)
            else:
                response = await calls.txn([Compare.absent(self._key)], [put],
                                           [{**Op.get(self._key), "keys_only": True}], None)
        except UnknownOutcome as error:
            self._pending_request_id = error.request_id
            raise
        except NotFound:
            lease._end()
            raise
        self._has_key = response["succeeded"] or any(
            item.get("lease") == lease.id for got in response.get("results", ())
            for item in got["items"])
        self._takes_over, self.error = False, None
        return int(response["revision"])

    async def _withdraw(self, calls: Calls) -> None:
        self._stop_watching()
        self._has_key = False
        if self._pending_request_id:
            # Do not overwrite the key again. The first write may have been applied, and a successor
            # may have taken over since.
            self._takes_over = False
        if self._lease:
            await self._lease._release(calls)
            self._lease = None

    def _stop_watching(self) -> None:
        if self._watch:
            self._watch.close()
        self._watch = None


# ---- _client.py ----
# The blocking, thread-safe client.


class Client(BaseClient):
    """A blocking client for a cluster.

    It connects either over SSH, using the ssh_config that `paxos-ctl deploy` writes, or through a
    sidecar's Unix socket. Any number of threads may share a client, and after a fork it works in
    both the parent and the child. Each call tries the nodes in order, starting with `nodes[0]`, for
    up to `timeout` seconds.
    """

    @property
    def _calls(self) -> Calls:
        return Calls(self, BLOCKING)

    @overload
    def get(self, key: Text) -> Entry: ...

    @overload
    def get(self, key: Text, default: T) -> Entry | T: ...

    def get(self, key: Text, default: Any = ...) -> Any:
        """Reads a key. If it is missing, returns `default`, or raises `NotFound` without one."""
        return run_blocking(self._calls.get(key, default))

    def get_at(self, key: Text, revision: int) -> Entry:
        """Reads a key as it was at a revision."""
        return run_blocking(self._calls.get_at(key, revision))

    def list(self, prefix: Text = "", limit: int | None = None) -> List[Entry]:
        """Returns the entries under `prefix`, at most `limit`, in key order and at one revision."""
        return run_blocking(self._calls.list(prefix, limit))

    def count(self, prefix: Text = "") -> int:
        """Returns the number of keys that start with `prefix`."""
        return run_blocking(self._calls.count(prefix))

    def put(self, key: Text, value: Text, request_id: str | None = None) -> int:
        """Writes a key unconditionally, and returns the revision of the write."""
        return run_blocking(self._calls.change(put_request(key, value), request_id))

    def cas(self, key: Text, revision: int, value: Text, request_id: str | None = None) -> int:
        """Writes a key only if its current revision is `revision`, and returns the new revision.

        Pass 0 to require that the key does not exist. Raises `ConditionFailed` on a mismatch.
        """
        return run_blocking(self._calls.change(cas_request(key, revision, value), request_id))

    def put_with(self, key: Text, value: Text, lease: LeaseOrId | None = None,
                 ttl: float | None = None, request_id: str | None = None) -> int:
        """Writes a key that expires with `lease` or after `ttl` seconds. Returns the revision."""
        request = expiring_put_request(key, value, lease, ttl)
        return run_blocking(self._calls.change(request, request_id))

    def delete(self, key: Text, request_id: str | None = None) -> int:
        """Deletes a key and returns the new revision. Raises `NotFound` if the key is missing."""
        return run_blocking(self._calls.change(delete_request(key), request_id))

    def delete_prefix(self, prefix: Text, request_id: str | None = None) -> int:
        """Atomically deletes all keys that start with `prefix`, and returns the revision."""
        return run_blocking(self._calls.change(delete_prefix_request(prefix), request_id))

    def compact(self, revision: int) -> None:
        """Discards the change history before `revision`."""
        run_blocking(self._calls.write(compact_request(revision), None))

    def txn(self, compares: Sequence[Fields] = (), then: Sequence[Fields] = (),
            otherwise: Sequence[Fields] = (), request_id: str | None = None) -> TxnResult:
        """Atomically runs `then` if all `compares` hold, and `otherwise` if they do not.

        Build the arguments with `Compare` and `Op`. Returns the JSON response as a dict. The dict,
        like its field "succeeded", is true only if all comparisons held.
        """
        return run_blocking(self._calls.txn(compares, then, otherwise, request_id))

    def status(self) -> Fields:
        """Returns the cluster's status as one node sees it, like `paxos status -o json`."""
        return run_blocking(self._calls.status())

    def export(self, prefix: Text = "") -> bytes:
        """Returns the keys and values under `prefix` as JSON Lines, all read at one revision."""
        return run_blocking(self._calls.export(prefix))

    def history(self, key: Text, prefix: bool = False, *, since: float | None = None,
                from_revision: int | None = None, user: str | None = None,
                values: bool = False, limit: int | None = None) -> History:
        """Returns the past changes to a key, with the user and age of each change.

        If `prefix` is true, `key` is treated as a prefix. `since` is the maximum age in seconds.
        """
        asking = self._calls.history(key, prefix, since, from_revision, user, values, limit)
        return run_blocking(asking)

    def import_lines(self, lines: bytes) -> int:
        """Imports the output of `export`, and returns the number of keys. It is safe to retry."""
        return run_blocking(self._calls.import_lines(lines))

    def watch(self, key: Text, prefix: bool = False, from_revision: int | None = None,
              initial: bool = False, previous: bool = False) -> Watch[Event]:
        """Watches a key or prefix for changes, starting now or at `from_revision`.

        During an outage, the watch waits and then resumes without missing a change.
        """
        start = from_revision or run_blocking(self._calls.revision()) + 1
        return Watch(self, EventCursor(key, prefix, start, initial, previous))

    def view(self, prefix: Text) -> View:
        """Returns a local copy of the keys under `prefix`, which stays up to date.

        A background thread loads the keys and then applies each revision atomically.
        """
        return View(self, prefix)

    @overload
    def observe(self, name: Text) -> Watch[Entry]: ...

    @overload
    def observe(self, name: Text, *, vacancies: bool) -> Watch[Entry | None]: ...

    def observe(self, name: Text, *, vacancies: bool = False) -> Watch[Any]:
        """Returns a watch that yields each successive leader of an election.

        An entry's `revision` is the leader's fencing token. If `vacancies` is true, the watch also
        yields None when there is no leader.
        """
        return Watch(self, LeaderCursor(name, vacancies))

    def lease(self, ttl: float, *, on_lost: Callable[[Lease], object] | None = None) -> Lease:
        """Grants a lease, and renews it until it is released."""
        return Lease(self, ttl)._notifying(on_lost)

    def register(self, key: Text, value: Text, ttl: float = 15, *,
                 check: Callable[[], object] | None = None,
                 check_interval: float = 5, check_failures: int = 1) -> Registration:
        """Registers a service by writing a key under a lease, and recreates the key if deleted.

        If `check` is given, it is called every `check_interval` seconds. The key is removed after
        `check_failures` failures in a row, until the check succeeds again.
        """
        registration = Registration(self, key, value, ttl)
        run_blocking(registration._start(BLOCKING, check, check_interval, check_failures))
        return registration

    def lock(self, name: Text, ttl: float = 15, wait: float | None = None, holders: int = 1, *,
             on_lost: Callable[[Lease], object] | None = None,
             cancel: Flag | None = None) -> Lease:
        """Acquires a lock, and returns a lease whose `token` is the fencing token.

        Raises `NotAcquired` if the lock is still taken after `wait` seconds. By default there is no
        time limit.
        """
        return self._hold("lock", [name], holders, ttl, wait, cancel)._notifying(on_lost)

    def elect(self, name: Text, value: Text, ttl: float = 15, wait: float | None = None, *,
              on_lost: Callable[[Lease], object] | None = None,
              cancel: Flag | None = None) -> Lease:
        """Waits to become the leader of an election, and returns the leader's lease.

        This works like `lock`, but also publishes `value` to clients that call `observe`.
        """
        return self._hold("elect", [name, value], None, ttl, wait, cancel)._notifying(on_lost)

    def lock_info(self, name: Text) -> LockInfo:
        """Returns the holders and waiters of a lock or an election."""
        return run_blocking(self._calls.lock_info(name))

    def close(self) -> None:
        """Releases the client's leases and locks, and closes its watches and connections."""
        run_blocking(close_client(self._calls))

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def _hold(self, verb: str, operands: Sequence[Text], holders: int | None, ttl: float,
              wait: float | None, cancel: Flag | None) -> Lease:
        def new_lease() -> Lease:
            # Bypass the constructor, which would grant a plain lease in a separate request.
            lease = Lease.__new__(Lease)
            lease._prepare(self)
            return lease
        return run_blocking(
            acquire_lock(new_lease, self._calls, verb, operands, holders, ttl, wait, cancel))


class Watch(BaseWatch[T], Iterator[T]):
    """An iterator over key changes or election leaders. Closing the watch stops the iteration."""

    def poll(self, timeout: float | None = None) -> T | None:
        """Returns the next item, or None if `timeout` seconds pass or the watch is closed.

        For a watch from `observe(vacancies=True)`, None means that there is no leader. Such a watch
        raises `TimeoutError` on a timeout, and `Closed` if it is closed.
        """
        return run_blocking(self._poll(BLOCKING, timeout))

    def __next__(self) -> T:
        found = run_blocking(self._next(BLOCKING, None))
        if found is None:
            raise StopIteration
        return found[0]

    def __enter__(self) -> Watch[T]:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class View(BaseView, Iterator[Snapshot]):
    """A live copy of the keys under a prefix. Iterating yields the latest state after changes."""

    def __init__(self, client: BaseClient, prefix: Text) -> None:
        self._reader = ThreadViewReader()
        super().__init__(client, prefix)

    def changed(self, timeout: float | None = None) -> Snapshot | None:
        """Waits for a change since this thread's last call, and returns the latest snapshot.

        Returns None if `timeout` seconds pass or the view is closed.
        """
        return run_blocking(self._changed(BLOCKING, self._reader, timeout))

    def __next__(self) -> Snapshot:
        found = self.changed()
        if found is None:
            raise StopIteration
        return found

    def __enter__(self) -> View:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class Registration(BaseRegistration):
    """A service's key, which is maintained in the background until `release` is called.

    `error` holds the most recent failure. It is reset once the key is confirmed to exist.
    """

    def release(self) -> None:
        """Deletes the key by revoking its lease. A key that another instance took over is kept."""
        run_blocking(self._release(Calls(self._client, BLOCKING)))

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()


class _LostEvent(threading.Event):
    """An event that records whether the program has found it set."""

    was_seen = False

    def is_set(self) -> bool:
        is_set = super().is_set()
        if is_set:
            self.was_seen = True
        return is_set

    def wait(self, timeout: float | None = None) -> bool:
        is_set = super().wait(timeout)
        if is_set:
            self.was_seen = True
        return is_set


class Lease(BaseLease):
    """A lease that a background thread renews until `release` is called or its `with` block exits.

    If the lease holds a lock, `token` is the fencing token and `key` is the lock's key.
    `lost_event` is set when the lease is lost or released.

    A lock serves one `with` block. Leaving the block raises `Lost` if the lock was lost without the
    program having seen it.
    """

    def __init__(self, client: Client, ttl: float) -> None:
        self._prepare(client)
        run_blocking(self._grant(client._calls, ttl))

    def _prepare(self, client: Client) -> None:
        super().__init__(client)
        self.client = client
        self.lost_event = _LostEvent()

    def lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or released. Returns False after `timeout` seconds."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self.is_lost():
            if deadline is not None and time.monotonic() >= deadline:
                return False
            self.lost_event.wait(0.05)
        return True

    def on_lost(self, callback: Callable[[Lease], object]) -> None:
        """Registers `callback(lease)` to run on a new thread when the lease is lost.

        If the lease is already lost, the callback runs immediately. `release` does not trigger it.
        """
        def notify() -> None:
            try:
                start_thread("lost", run_callback, lambda: callback(self))
            except LocalError:
                # This may be the thread that renews the lease, which must survive the callback.
                try:
                    run_callback(lambda: callback(self))
                except BaseException:
                    with contextlib.suppress(OSError, ValueError):
                        traceback.print_exc()
        self._listen(notify)

    def release(self) -> None:
        """Revokes the lease. If no node responds, the lease expires after its TTL instead.

        In a forked child process, this does not revoke a lease inherited from the parent.
        """
        run_blocking(self._release(self.client._calls))

    def __enter__(self) -> Lease:
        run_blocking(self._enter(self.client._calls))
        return self

    def __exit__(self, *_error: object) -> None:
        may_raise = not any(_error) and not self.lost_event.was_seen
        run_blocking(self._leave(self.client._calls, may_raise))

    def _notifying(self, callback: Callable[[Lease], object] | None) -> Lease:
        if callback:
            self.on_lost(callback)
        return self

    def _show_lost(self, is_lost: bool) -> None:
        (self.lost_event.set if is_lost else self.lost_event.clear)()

    def _after_fork(self) -> None:
        super()._after_fork()
        # The child has no renewal thread and cannot see the parent's renewals, so nothing would
        # update the inherited event.
        self.lost_event = _LostEvent()


# ---- __init__.py ----
# The public names.

__version__ = "0.8.0"

__all__ = [
    "Busy", "Cancelled", "Change", "Claim", "Client", "Closed", "Compacted", "Compare",
    "ConditionFailed", "Denied", "Entry", "Error", "Event", "Fields", "History", "Lease",
    "LocalError", "LockInfo", "Lost", "NoQuorum", "NoSpace", "NotAcquired", "NotFound", "Op",
    "Registration", "Snapshot", "Text", "TxnResult", "UnknownOutcome", "View", "Watch", "entry",
]
