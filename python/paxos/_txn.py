"""Builders for the conditions and operations of a transaction, as JSON-style dicts."""

from __future__ import annotations

import math
from typing import Sequence

from ._values import Fields, LeaseOrId, Text, lease_id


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
