"""Converts the dictionaries of a transaction to the fields of a frame, and its results back.

The dictionaries are those of the `txn` command's JSON. Anything that this module does not accept
raises one of `INVALID`. The client then sends the JSON, and the node explains the mistake.
"""

from __future__ import annotations

import base64
import re
from typing import Any, Callable, Sequence

from ._errors import Incomplete
from ._values import Fields, as_bytes, lease_id, lease_text, single_comparisons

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
