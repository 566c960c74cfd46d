"""Parses the response to a list, which is one long line, while the rest of it is still arriving."""

from __future__ import annotations

import json
import time

from ._channel import READ_BYTES
from ._values import Entry, Fields, entry, parse_response, plain_entries

ITEMS_START = b'"items":['
# The items start within this many bytes, after the fields "id", "ok" and "revision".
HEAD_BYTES_MAX = 100
# This cannot occur within a key or a value, because JSON escapes their quotes.
ITEM_SEPARATOR = b'},{"key'


class Listing:
    """The entries of one response."""

    def __init__(self) -> None:
        self._entries: list[Entry] = []
        # The time spent on parsing, during which the client did not wait for the node.
        self.seconds = 0.0

    def take(self, partial: bytearray) -> None:
        """Converts the complete items in an incomplete line, and removes them from the line."""
        head = partial.find(ITEMS_START, 0, HEAD_BYTES_MAX)
        # Search only the latest bytes, so that a large value is not searched many times.
        separator = partial.rfind(ITEM_SEPARATOR, -READ_BYTES)
        if head < 0 or separator < 0:
            return
        started = time.monotonic()
        first, comma = head + len(ITEMS_START), separator + 1
        items = bytes(partial[first:comma])
        entries = plain_entries(items, ITEM_SEPARATOR)
        self._entries += entries or map(entry, json.loads(f"[{items.decode()}]"))
        del partial[first:comma + 1]
        self.seconds += time.monotonic() - started

    def complete(self, line: bytes) -> Fields:
        """Parses what `take` has left of a line. The items of the result are all the entries."""
        rest = bytearray(line)
        self.take(rest)
        response = parse_response(bytes(rest))
        self._entries += map(entry, response["items"])
        return {**response, "items": self._entries}
