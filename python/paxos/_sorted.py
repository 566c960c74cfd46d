"""An immutable mapping in key order. A changed copy shares most of its memory with the original."""

from __future__ import annotations

import bisect
import itertools
from typing import ItemsView, Iterator, KeysView, Mapping, ValuesView, cast

from ._values import Entry, Text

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
