"""The key-value operations, shared by the blocking client and the asyncio client.

Requests normally travel as single lines over a shared `paxos batch` connection.
"""

from __future__ import annotations

import json
from typing import List, Sequence

from ._errors import ConditionFailed, Error
from ._link import BATCH_LINE_MAX
from ._requests import Request, Requests
from ._session import random_id
from ._txn import Compare, Op, only_reads
from ._values import (Entry, Fields, History, LeaseOrId, LockInfo, Text, as_bytes, change, claim,
                      enclosed, entry, lease_id, parse_response, parse_responses, with_base64)

# The space in a batch line that is reserved for the verb and the options of a put.
PUT_OPTIONS_BYTES = 4096


def fits_line(key: bytes, value: bytes) -> bool:
    """Returns whether a put can be sent as a batch line, without a transaction to encode it."""
    if b"\n" in key or b"\n" in value or value == b"-":
        return False
    if len(value) <= BATCH_LINE_MAX // 4:
        return True
    # If a node rejects a line with a carriage return, its hint blames the line endings of a file.
    if b"\r" in key or b"\r" in value:
        return False
    return len(enclosed(key)) + len(enclosed(value)) <= BATCH_LINE_MAX - PUT_OPTIONS_BYTES


class Calls(Requests):
    async def get(self, key: Text, *flags: str) -> Entry:
        return entry(await self.call(Request("get", [key], flags)))

    async def list(self, prefix: Text) -> List[Entry]:
        request = Request("list", [prefix], is_list=True)
        response = await self.call(request)
        # A long list on the batch connection stops early if its revision is compacted. A standalone
        # command does not depend on the history.
        if response["more"]:
            response = await self.call(request, lane=None)
        entries: List[Entry] = response["items"]
        return entries

    async def count(self, prefix: Text) -> int:
        return int((await self.call(Request("list", [prefix], ["--count"])))["count"])

    async def put(self, key: Text, value: Text, request_id: str | None, flags: Sequence[str] = (),
                  revision: int | None = None, lease: LeaseOrId | None = None,
                  ttl: float | None = None) -> int:
        """Writes a key. `revision`, `lease` and `ttl` must match the options in `flags`."""
        key, value = as_bytes(key), as_bytes(value)
        if not fits_line(key, value) and not self.client._is_local and not isinstance(ttl, str):
            try:
                put = Op.put(key, value, lease=lease, ttl=ttl)
                return await self._put_by_txn(put, revision, request_id)
            except Error as error:
                # A usage error means that another client used this request id for a plain put.
                if error.code != "usage":
                    raise
        return int((await self.write("put", [key], request_id, flags, value))["revision"])

    async def _put_by_txn(self, put: Fields, revision: int | None, request_id: str | None) -> int:
        """Writes a key with a transaction, whose JSON encodes any bytes in a single batch line."""
        key = put["key"]
        if revision is None:
            return int((await self.txn([], [put], [], request_id))["revision"])
        response = await self.txn([Compare.revision(key, "=", revision)], [put],
                                  [{**Op.get(key), "keys_only": True}], request_id)
        if response["succeeded"]:
            return int(response["revision"])
        found = [item["revision"] for got in response.get("results", ()) for item in got["items"]]
        raise ConditionFailed(f"{key!r} is not at revision {revision}; nothing was written",
                              "read the key again", found[0] if found else None)

    async def cas(self, key: Text, revision: int, value: Text, request_id: str | None) -> int:
        if revision is None:
            # Let the node reject the request. Passing None on would make the write unconditional.
            revision = -1
        return await self.put(key, value, request_id, [f"--if-revision={revision}"], revision)

    async def put_with(self, key: Text, value: Text, lease: LeaseOrId | None, ttl: float | None,
                       request_id: str | None) -> int:
        if lease:
            flags = [f"--lease={lease_id(lease)}"]
            return await self.put(key, value, request_id, flags, lease=lease)
        return await self.put(key, value, request_id, [f"--ttl={ttl}"], ttl=ttl or 0)

    async def delete(self, key: Text, request_id: str | None, *flags: str) -> int:
        return int((await self.write("delete", [key], request_id, flags))["revision"])

    async def compact(self, revision: int) -> None:
        await self.write("compact", [str(revision)], None)

    async def txn(self, compares: Sequence[Fields], then: Sequence[Fields],
                  otherwise: Sequence[Fields], request_id: str | None) -> Fields:
        text = json.dumps(with_base64({"if": compares, "then": then, "else": otherwise}))
        if not request_id and only_reads(then) and only_reads(otherwise):
            request_id = random_id()  # A read bypasses the log, so it could not open a session.
        response = await self.write("txn", [], request_id, data=text.encode())
        response.pop("id", None)
        return response

    async def revision(self) -> int:
        """Returns the revision after which a new watch starts."""
        return int((await self.call(Request("txn", ["{}"])))["revision"])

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
