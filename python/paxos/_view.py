"""A copy of the keys under a prefix, which a thread changes by whole revisions."""

from __future__ import annotations

import contextlib
import time
import types
from typing import Mapping, NamedTuple

from ._calls import Calls
from ._cluster import BaseClient
from ._errors import Error, LocalError
from ._process import FORK_LOCK, ProcessBound
from ._requests import RETRIED, Request
from ._values import Entry, Fields, Text, as_bytes, entry
from ._waiting import BLOCKING, Waiters, Waiting, run_blocking, start_thread
from ._watch import RECONNECT_SECONDS, BaseWatch, Cursor

# A node reports its progress every 10 s while nothing changes.
SILENCE_SECONDS_MAX = 15
# Older nodes do not mark the last event of a revision. After this pause the keys are listed.
UNMARKED_SECONDS = 0.05


class Snapshot(NamedTuple):
    """All keys of a view at one revision, in order. With `is_cut_off` they may be out of date."""

    items: Mapping[bytes, Entry]
    revision: int
    is_cut_off: bool


class ViewState:
    """It changes under the lock of forks, so a child inherits no part of a revision."""

    def __init__(self) -> None:
        self.revision: int | None = None
        self.is_cut_off = False
        self.waiters = Waiters()
        self._items: dict[bytes, Entry] = {}
        # Made on demand, so a change costs no copy of all keys.
        self._snapshot: Snapshot | None = None

    def snapshot(self) -> Snapshot | None:
        if known := self._snapshot:
            return known
        with FORK_LOCK:
            if not self._snapshot and self.revision is not None:
                items = types.MappingProxyType(dict(sorted(self._items.items())))
                self._snapshot = Snapshot(items, self.revision, self.is_cut_off)
            return self._snapshot

    def apply(self, changes: Mapping[bytes, Entry | None], revision: int, is_all: bool) -> None:
        with FORK_LOCK:
            if changes or is_all or self.is_cut_off:
                self._snapshot = None
            if is_all:
                self._items = {}
            for key, item in changes.items():
                if item:
                    self._items[key] = item
                else:
                    self._items.pop(key, None)
            self.revision, self.is_cut_off = revision, False
        self.waiters.wake()

    def cut_off(self) -> None:
        with FORK_LOCK:
            if not self.is_cut_off:
                self.is_cut_off, self._snapshot = True, None
        self.waiters.wake()


class ViewCursor(Cursor[None]):
    """Holds events back until their revision is complete."""

    def __init__(self, prefix: bytes, state: ViewState) -> None:
        self._prefix, self._state = prefix, state
        self.reached = state.revision  # None while all keys are loaded.
        self.heard = time.monotonic()
        self._held: dict[bytes, Entry | None] = {}
        self._held_revision = 0
        self._has_marks = False

    def request(self) -> Request:
        self._held, self._has_marks, self.heard = {}, False, time.monotonic()
        start = "--initial" if self.reached is None else f"--from-revision={self.reached + 1}"
        return Request("watch", [self._prefix], ["--prefix", "--progress", start])

    def disconnected(self) -> None:
        self._held = {}
        self._state.cut_off()

    def advance(self, line: Fields) -> tuple[None]:
        self.heard, revision = time.monotonic(), line["revision"]
        if line["type"] == "progress":
            if self.reached is None or revision >= (self._held_revision if self._held
                                                    else self.reached):
                self._complete(revision)
        elif self.reached is None or revision > self.reached:
            if self.reached is not None and self._held and revision > self._held_revision:
                self._complete(self._held_revision)
            item, self._held_revision = entry(line), revision
            self._held[item.key] = item if line["type"] == "put" else None
            if line.get("whole") and self.reached is not None:
                self._has_marks = True
                self._complete(revision)
        return (None,)

    def is_unsure(self) -> bool:
        return bool(self._held) and self.reached is not None and not self._has_marks

    def replace(self, listing: Fields) -> None:
        self._held = {item.key: item for item in map(entry, listing["items"])}
        self.reached = None
        self._complete(listing["revision"])

    def _complete(self, revision: int) -> None:
        self._state.apply(self._held, revision, is_all=self.reached is None)
        self._held, self.reached = {}, revision


class BaseView(ProcessBound):
    """What the views for threads and for asyncio share."""

    def __init__(self, client: BaseClient, prefix: Text) -> None:
        client._first_node()
        self._client, self._prefix, self._state = client, as_bytes(prefix), ViewState()
        self._given: Snapshot | None = None
        self._error: Exception | None = None
        self._cursor: ViewCursor | None = None
        self._watch: BaseWatch[None] | None = None
        self._ended = False
        self._bind()
        self._start()

    @property
    def closed(self) -> bool:
        """Whether it has ended: by `close`, by an error, or with its client."""
        return self._ended or self._client._closed

    def snapshot(self) -> Snapshot | None:
        """The newest state, without a wait. None until it is loaded."""
        self._start()
        return self._state.snapshot()

    def is_loaded(self) -> bool:
        """Whether it has had all keys once. An empty prefix is loaded too."""
        self._start()
        return self._state.revision is not None

    def is_cut_off(self) -> bool:
        """Whether it has lost the cluster, or has ended. It keeps its last state."""
        self._start()
        return self._state.is_cut_off

    def close(self) -> None:
        """Ends it. Any thread may call this, and a loop that waits for a change then ends."""
        self._ended = True
        if self._watch:
            self._watch.close()
        self._state.cut_off()

    async def _changed(self, waiting: Waiting, timeout: float | None) -> Snapshot | None:
        is_new = await self._state.waiters.until(
            waiting, lambda: self.closed or self.snapshot() is not self._given, timeout)
        if self._error:
            raise self._error
        if self.closed or not is_new:
            return None
        given = self._given = self.snapshot()
        return given

    def _after_fork(self) -> None:
        if self._watch:
            self._watch._cancelled = True  # A green thread lives on.
        self._cursor = self._watch = None
        self._state.waiters = Waiters()
        self._state.cut_off()

    def _at_exit(self) -> None:
        self._ended = True

    def _start(self) -> None:
        """Also in the child of a fork, at its first use."""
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
        while not self.closed and cursor is self._cursor:
            try:
                self._follow(cursor)
            except Exception as error:
                if self.closed or cursor is not self._cursor:
                    break
                if isinstance(error, Error) and error.code in ("compacted", "future_revision"):
                    cursor.reached = None
                elif not (isinstance(error, LocalError) and self.is_loaded()):
                    self._error, self._ended = error, True
                cursor.disconnected()
                time.sleep(RECONNECT_SECONDS)
        if self.closed:
            self._state.cut_off()

    def _follow(self, cursor: ViewCursor) -> None:
        client = self._client
        self._watch = watch = BaseWatch(client, cursor)
        with contextlib.closing(watch):
            while not self.closed and not watch.closed:
                pause = UNMARKED_SECONDS if cursor.is_unsure() else 1
                if run_blocking(watch._next(BLOCKING, pause)) or watch.closed:
                    continue
                overdue = time.monotonic() - cursor.heard - SILENCE_SECONDS_MAX
                if overdue > 0:
                    self._state.cut_off()
                    if overdue > client.timeout and (channel := watch._channel):
                        channel.stop()  # The watch goes on at the next node.
                elif cursor.is_unsure():
                    with contextlib.suppress(*RETRIED):
                        cursor.replace(run_blocking(Calls(client, BLOCKING).listing(self._prefix)))
