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

    def take(self, partial: bytearray) -> bool:
        """Converts a chunk of items and removes it from an incomplete line. Returns True if so."""
        head = partial.find(ITEMS_START, 0, HEAD_BYTES_MAX)
        # Search only the latest bytes, so that a large value is not searched many times.
        if head < 0 or partial.rfind(ITEM_SEPARATOR, -READ_BYTES) < 0:
            return False
        first = head + len(ITEMS_START)
        rest = self._convert_chunk(partial, first)
        # A bytearray shrinks at its start without moving the bytes that follow, unlike with `del`.
        partial[:rest] = partial[:first]
        return True

    def complete(self, line: bytes) -> Fields:
        """Parses what `take` has left of a line. The items of the result are all the entries."""
        head = line.find(ITEMS_START, 0, HEAD_BYTES_MAX)
        if head >= 0:
            first = rest = head + len(ITEMS_START)
            last_separator = line.rfind(ITEM_SEPARATOR)
            while rest < last_separator:
                rest = self._convert_chunk(line, rest)
            line = line[:first] + line[rest:]
        response = parse_response(line)
        self._entries += map(entry, response["items"])
        return {**response, "items": self._entries}

    def _convert_chunk(self, line: bytes | bytearray, start: int) -> int:
        """Converts some items from `start`, which a separator must follow. Returns the next start.

        Parsing copies the text several times, so a chunk is only about as long as one read.
        """
        started = time.monotonic()
        separator = line.find(ITEM_SEPARATOR, start + READ_BYTES)
        if separator < 0:
            separator = line.rfind(ITEM_SEPARATOR, start)
        comma = separator + 1
        items = bytes(line[start:comma])
        entries = plain_entries(items, ITEM_SEPARATOR)
        self._entries += entries or map(entry, json.loads(f"[{items.decode()}]"))
        self.seconds += time.monotonic() - started
        return comma + 1
