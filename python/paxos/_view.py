"""Views: local copies of the keys under a prefix, updated by a background thread.

All changes of one revision become visible together.
"""

from __future__ import annotations

import contextlib
import threading
import time
import types
from typing import Any, Iterable, Mapping, NamedTuple, Sequence

from ._cluster import BaseClient
from ._errors import Error, LocalError
from ._process import FORK_LOCK, ProcessBound
from ._requests import (DENIED_SECONDS, LOG, RECONNECT_SECONDS, RECONNECT_SECONDS_MAX,
                        StreamFailover)
from ._sorted import SortedEntries
from ._streams import WatchPlan
from ._values import Entry, Fields, Text, as_bytes, entry
from ._waiting import BLOCKING, Waiters, Waiting, run_blocking, start_thread
from ._watch import BaseWatch, Cursor


class Snapshot(NamedTuple):
    """The entries of a view at one revision, in key order.

    The keys of `items` are bytes, and can also be looked up as str. If `is_cut_off` is true, the
    view is disconnected and the entries may be stale.
    """

    items: Mapping[Any, Entry]
    revision: int
    is_cut_off: bool


class ViewState:
    """The contents of a view.

    Updates hold FORK_LOCK, so that a forked child never inherits a partially applied revision.
    """

    def __init__(self) -> None:
        self.revision: int | None = None
        self.is_cut_off = False
        # The error that keeps the view from following the store, until it follows it again.
        self.error: Exception | None = None
        # Whether the entries are those of the parent process, as of the fork.
        self.is_inherited = False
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
            self.revision, self.error = revision, None
            self.is_cut_off = self.is_inherited = False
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
        # None while a full load is in progress. A child loads again, because the states on the way
        # from the fork to the present would look current.
        self.reached = None if state.is_inherited else state.revision
        self._held: dict[bytes, Entry | None] = {}
        self._held_revision = 0

    def plan(self) -> WatchPlan:
        self._held = {}
        start = None if self.reached is None else self.reached + 1
        return WatchPlan(self._prefix, True, start, start is None, False)

    def disconnected(self) -> None:
        self._held = {}
        self._state.cut_off()

    def listed(self, entries: Sequence[Entry]) -> Iterable[Fields]:
        self._held.update({item[0]: item for item in entries})
        return ()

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
        # Until when reads in a forked child wait for the view to load again.
        self._reload_deadline = 0.0
        self._cursor: ViewCursor | None = None
        self._watch: BaseWatch[None] | None = None
        self._ended = self._has_failed = False
        self._bind()
        self._start()

    @property
    def closed(self) -> bool:
        """True if the view or its client has been closed, or if the view has failed."""
        return self._ended or self._client._closed

    def snapshot(self) -> Snapshot | None:
        """Returns the latest state, or None before the initial load finishes.

        Raises the view's error if the view has failed for good, or has not been able to load. It
        waits only for the first state in a forked child, for at most the client's timeout.
        """
        self._start()
        state = self._state
        if state.is_inherited:
            run_blocking(self._reloaded(BLOCKING, None))
        if (error := state.error) and (self._has_failed or state.revision is None):
            raise error.with_traceback(None)
        return state.snapshot()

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
        def is_due() -> bool:
            self._start()
            return self.closed or bool(state.error) or state.snapshot() is not reader.given

        state, started = self._state, time.monotonic()
        self._start()
        if state.is_inherited and not await self._reloaded(waiting, timeout):
            return None
        left = None if timeout is None else started + timeout - time.monotonic()
        is_new = await state.waiters.until(waiting, is_due, left)
        if error := state.error:
            raise error.with_traceback(None)
        if self.closed or not is_new:
            return None
        given = reader.given = state.snapshot()
        return given

    async def _reloaded(self, waiting: Waiting, timeout: float | None) -> bool:
        """Waits until a forked child may read. Returns False if `timeout` seconds pass first."""
        state, left = self._state, self._reload_deadline - time.monotonic()
        has_ended = await state.waiters.until(
            waiting, lambda: not state.is_inherited or self.closed or bool(state.error),
            left if timeout is None else min(left, timeout))
        return has_ended or timeout is None or timeout >= left

    def _after_fork(self) -> None:
        if self._watch:
            self._watch._cancelled = True  # Green threads survive a fork, so stop the watch.
        self._cursor = self._watch = None
        self._state.waiters = Waiters()
        self._state.is_inherited = self._state.revision is not None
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
            self._reload_deadline = time.monotonic() + self._client.timeout
            self._cursor = ViewCursor(self._prefix, self._state)
        try:
            start_thread("view", self._keep, self._cursor)
        except LocalError:
            self._cursor = None
            raise

    def _keep(self, cursor: ViewCursor) -> None:
        failover, logged = StreamFailover(self._client), None
        while not self.closed and cursor is self._cursor:
            try:
                self._follow(cursor, failover)
            except Exception as error:
                if self.closed or cursor is not self._cursor:
                    break
                code = error.code if isinstance(error, Error) else None
                pause: float = DENIED_SECONDS if code == "denied" else RECONNECT_SECONDS_MAX
                if code in ("compacted", "future_revision"):
                    cursor.reached = cursor.cluster_id = None
                    pause = RECONNECT_SECONDS
                else:
                    is_final = code in (None, "usage", "too_large")
                    if is_final or logged != code or not self._state.is_cut_off:
                        LOG.warning("the view of %r %s: %s", self._prefix,
                                    "has ended" if is_final else "is cut off, and retries", error)
                    logged = code
                    if not (isinstance(error, LocalError) and self._state.revision is not None):
                        self._state.error = error
                    if is_final:
                        self._ended = self._has_failed = True
                cursor.disconnected()
                run_blocking(self._state.waiters.until(BLOCKING, lambda: self.closed, pause))
        if self.closed:
            self._state.cut_off()

    def _follow(self, cursor: ViewCursor, failover: StreamFailover) -> None:
        client = self._client
        self._watch = watch = BaseWatch(client, cursor, failover)
        with contextlib.closing(watch):
            while not self.closed and not watch.closed:
                run_blocking(watch._next(BLOCKING, 1))
