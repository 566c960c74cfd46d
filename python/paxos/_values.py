"""What calls take and return, and its form in commands and in JSON."""

from __future__ import annotations

import base64
import json
import shlex
from typing import Any, Dict, List, NamedTuple, Optional, Union

from ._errors import failure, python_hint

Text = Union[str, bytes]
Fields = Dict[str, Any]


class HasLeaseId:
    """A lease object. It is accepted wherever the id of a lease is."""

    id: str


LeaseOrId = Union[str, HasLeaseId]


class Entry(NamedTuple):
    """A key, its value, and the revision of its last change."""

    key: bytes
    value: bytes
    revision: int


class Event(NamedTuple):
    """A change. `type` is "put" or "delete"; `value` and `previous` may be None."""

    type: str
    key: bytes
    value: Optional[bytes]
    revision: int
    previous: Optional[bytes]


class Change(NamedTuple):
    """A past change. `login` is what a program on a node's host has claimed, and is unverified.

    `value` and `previous` are None unless values were asked for.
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
    """Changes, the oldest first. Nothing is known of those before `first_revision`."""

    changes: List[Change]
    first_revision: int
    revision: int
    more: bool


class Claim(NamedTuple):
    """A holder of a lock, or a waiter. What the cluster does not know or show is None.

    `foreign` marks another key under `NAME/`: it blocks the lock although it does not ask for it.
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
    """The holders of a lock, and its waiters in their order. A free lock has neither.

    The lists have the first 100 of them, and `total` counts all.
    """

    holders: List[Claim]
    waiters: List[Claim]
    total: int


def field(item: Fields, name: str) -> bytes | None:
    """A key or a value in an answer. What is not UTF-8 comes as base64."""
    if name in item:
        text: str = item[name]
        return text.encode()
    encoded = item.get(f"{name}_base64")
    return None if encoded is None else base64.b64decode(encoded)


def entry(item: Fields) -> Entry:
    """A key in an answer."""
    return Entry(field(item, "key") or b"", field(item, "value") or b"", item["revision"])


def change(item: Fields) -> Change:
    return Change(item["type"], field(item, "key") or b"", item["revision"], item["age_seconds"],
                  item["user"], item.get("login"), field(item, "value"),
                  field(item.get("previous", {}), "value"))


def claim(item: Fields) -> Claim:
    return Claim(field(item, "key") or b"", item["token"], item.get("lease"), item.get("user"),
                 item.get("note"), item.get("age_seconds"), field(item, "value"),
                 item.get("foreign", False))


def parse_answer(line: bytes) -> Fields:
    """The object in a line of a node. Raises the error that it reports."""
    answer: Fields = json.loads(line.decode())
    if "error" in answer:
        error = answer["error"]
        hint = python_hint(error["hint"])
        raise failure(error["code"], error["message"], hint, error.get("revision"))
    return answer


def lease_id(lease: LeaseOrId) -> str:
    return lease.id if isinstance(lease, HasLeaseId) else lease


def with_base64(value: Any) -> Any:
    """The same objects, with bytes in base64 under the name that says so, and leases as ids."""
    if isinstance(value, (list, tuple)):
        return [with_base64(one) for one in value]
    if not isinstance(value, dict):
        return lease_id(value)
    return dict((f"{name}_base64", base64.b64encode(one).decode()) if isinstance(one, bytes)
                else (name, with_base64(one)) for name, one in value.items())


def as_bytes(text: Text) -> bytes:
    """Text as UTF-8, and bytes as they are."""
    if not isinstance(text, (str, bytes, bytearray)):
        raise TypeError(f"a key, value or name is str or bytes, not {type(text).__name__}")
    return text.encode() if isinstance(text, str) else text


def quoted(word: Text) -> bytes:
    """A word of a command line. Its bytes need not be text."""
    text = as_bytes(word).decode(errors="surrogateescape")
    return shlex.quote(text).encode(errors="surrogateescape")


def enclosed(word: Text) -> bytes:
    """A word in one pair of quotes. A node refuses a line that was cut off inside of it."""
    data = word.encode() if isinstance(word, str) else word
    if b"'" not in data:
        return b"'%b'" % data
    return b'"%b"' % data.replace(b"\\", b"\\\\").replace(b'"', b'\\"')
