"""The key-value operations, shared by the blocking client and the asyncio client."""

from __future__ import annotations

from typing import Any, List, Sequence

from ._errors import Compacted, NotFound, cluster_replaced
from ._messages import (Request, count_request, get_at_request, get_request, list_request,
                        revision_request, txn_request)
from ._requests import Requests
from ._session import random_id
from ._streams import PAGE_KEYS
from ._txn import only_reads
from ._values import (Entry, Fields, History, LockInfo, Text, TxnResult, change, claim,
                      parse_response, parse_responses)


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
