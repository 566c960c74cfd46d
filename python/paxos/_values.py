"""The client's argument and result types, and their command-line and JSON encodings."""

from __future__ import annotations

import binascii
import json
import re
from typing import Any, Dict, Iterator, List, NamedTuple, Optional, Sequence, Union

from ._errors import failure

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
