"""Views: local copies of the keys under a prefix, updated by a background thread.

All changes of one revision become visible together.
"""

from __future__ import annotations

import contextlib
import threading
import time
import types
from typing import Mapping, NamedTuple

from ._cluster import BaseClient
from ._errors import Error, LocalError
from ._process import FORK_LOCK, ProcessBound
from ._requests import RECONNECT_SECONDS, Request, StreamFailover
from ._sorted import SortedEntries
from ._values import Entry, Fields, Text, as_bytes, entry, plain_entries
from ._waiting import BLOCKING, Waiters, Waiting, run_blocking, start_thread
from ._watch import BaseWatch, Cursor


class Snapshot(NamedTuple):
    """The entries of a view at one revision, in key order.

    If `is_cut_off` is true, the view is disconnected and the entries may be stale.
    """

    items: Mapping[bytes, Entry]
    revision: int
    is_cut_off: bool


class ViewState:
    """The contents of a view.

    Updates hold FORK_LOCK, so that a forked child never inherits a partially applied revision.
    """

    def __init__(self) -> None:
        self.revision: int | None = None
        self.is_cut_off = False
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
            self.revision, self.is_cut_off = revision, False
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
        self.reached = state.revision  # None while a full load is in progress.
        self._held: dict[bytes, Entry | None] = {}
        self._held_revision = 0

    def request(self) -> Request:
        self._held = {}
        start = "--initial" if self.reached is None else f"--from-revision={self.reached + 1}"
        return Request("watch", [self._prefix], ["--prefix", "--progress", start])

    def disconnected(self) -> None:
        self._held = {}
        self._state.cut_off()

    def advance_at_once(self, lines: list[bytes]) -> bool:
        if self.reached is not None:
            return False
        entries = plain_entries(b"\n".join(lines), b"\n")
        if not entries:
            return False
        self._held.update({item.key: item for item in entries})
        return True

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
        self._error: Exception | None = None
        self._cursor: ViewCursor | None = None
        self._watch: BaseWatch[None] | None = None
        self._ended = False
        self._bind()
        self._start()

    @property
    def closed(self) -> bool:
        """True if the view or its client has been closed, or if the view has failed."""
        return self._ended or self._client._closed

    def snapshot(self) -> Snapshot | None:
        """Returns the latest state without waiting, or None before the initial load finishes."""
        self._start()
        return self._state.snapshot()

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
        is_new = await self._state.waiters.until(
            waiting, lambda: self.closed or self.snapshot() is not reader.given, timeout)
        if self._error:
            raise self._error
        if self.closed or not is_new:
            return None
        given = reader.given = self.snapshot()
        return given

    def _after_fork(self) -> None:
        if self._watch:
            self._watch._cancelled = True  # Green threads survive a fork, so stop the watch.
        self._cursor = self._watch = None
        self._state.waiters = Waiters()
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
            self._cursor = ViewCursor(self._prefix, self._state)
        try:
            start_thread("view", self._keep, self._cursor)
        except LocalError:
            self._cursor = None
            raise

    def _keep(self, cursor: ViewCursor) -> None:
        failover = StreamFailover(self._client)
        while not self.closed and cursor is self._cursor:
            try:
                self._follow(cursor, failover)
            except Exception as error:
                if self.closed or cursor is not self._cursor:
                    break
                if isinstance(error, Error) and error.code in ("compacted", "future_revision"):
                    cursor.reached = cursor.cluster_id = None
                elif not (isinstance(error, LocalError) and self.is_loaded()):
                    self._error, self._ended = error, True
                cursor.disconnected()
                time.sleep(RECONNECT_SECONDS)
        if self.closed:
            self._state.cut_off()

    def _follow(self, cursor: ViewCursor, failover: StreamFailover) -> None:
        client = self._client
        self._watch = watch = BaseWatch(client, cursor, failover)
        with contextlib.closing(watch):
            while not self.closed and not watch.closed:
                run_blocking(watch._next(BLOCKING, 1))
