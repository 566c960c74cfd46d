"""Watches for key changes and election leaders, which resume on another node after a failure."""

from __future__ import annotations

import contextlib
import itertools
import math
import threading
import time
from typing import Generic, Iterable, Iterator, Optional, Sequence

from ._cluster import BaseClient
from ._errors import CertificateLapsed, Closed, Compacted, Error, NoQuorum, cluster_replaced
from ._messages import Request
from ._probe import PROBE_POLL_SECONDS
from ._process import ProcessBound
from ._requests import RETRIED, Requests, StreamFailover, open_command
from ._streams import CommandStream, PollStream, WatchPlan
from ._values import Entry, Event, Fields, Text, field
from ._waiting import T, Waiting

# A watch with progress messages reconnects after this much silence. A node sends one every 10 s.
SILENCE_SECONDS_MAX = 14

# The errors after which a watch may resume.
RESUMED = (*RETRIED, CertificateLapsed)


class Cursor(Generic[T]):
    """Tracks the position in a stream, so that the stream can resume on a new connection."""

    gives_none = False
    has_progress = True
    # The cluster that the position belongs to, once a node has reported its ID.
    cluster_id: str | None = None

    def check_cluster(self, reported: str | None, oldest: int | None = None) -> None:
        """Raises `Compacted` if a response is from another cluster than the earlier ones."""
        if reported:
            if self.cluster_id not in (None, reported):
                raise cluster_replaced(oldest) from None
            self.cluster_id = reported

    def plan(self) -> WatchPlan | Request:
        """Returns how to resume. A request is a command that streams its output."""
        raise NotImplementedError

    def disconnected(self) -> None:
        """Called after the connection has failed, before reconnecting."""

    def listed(self, entries: Sequence[Entry]) -> Iterable[Fields]:
        """Takes entries of the initial listing, and returns the lines that `advance` must see."""
        return ({"type": "put", "key": key, "value": value, "revision": revision}
                for key, value, revision in entries)

    def advance(self, line: Fields) -> tuple[T] | None:
        """Processes a response line. Returns its item in a 1-tuple, or None if nothing is new."""
        raise NotImplementedError


class EventCursor(Cursor[Event]):
    def __init__(self, key: Text, prefix: bool, start: int, initial: bool, previous: bool) -> None:
        self._key, self._start, self._initial = key, start, initial
        self._prefix, self._previous = prefix, previous
        # The keys already delivered from the initial listing or from revision `_start`. They are
        # skipped if the node sends them again after a reconnect.
        self._given: set[bytes] = set()

    def plan(self) -> WatchPlan:
        return WatchPlan(self._key, self._prefix, self._start, self._initial, self._previous)

    def advance(self, line: Fields) -> tuple[Event] | None:
        revision = line["revision"]
        if line["type"] == "progress":
            if self._initial or revision >= self._start:
                self._start, self._given, self._initial = revision + 1, set(), False
            return None
        if not self._initial and revision > self._start:
            self._start, self._given = revision, set()
        key = field(line, "key") or b""
        if key in self._given:
            return None
        self._given.add(key)
        before = field(line["previous"], "value") if "previous" in line else None
        fields = line["type"], key, field(line, "value"), revision, before
        return (tuple.__new__(Event, fields),)  # This is faster than the constructor.


class LeaderCursor(Cursor[Optional[Entry]]):
    has_progress = False

    def __init__(self, name: Text, vacancies: bool) -> None:
        self._name, self.gives_none = name, vacancies
        self._last: tuple[Entry | None] | None = None

    def plan(self) -> Request:
        return Request("elect", [self._name], ["--observe", *["--vacancies"] * self.gives_none])

    def advance(self, line: Fields) -> tuple[Entry | None] | None:
        leader = None if line.get("vacant") else Entry(
            field(line, "key") or b"", field(line, "value") or b"", line["token"])
        last, self._last = self._last, (leader,)
        return None if self._last == last else self._last


class BaseWatch(ProcessBound, Generic[T]):
    """The base class of the blocking watch and the asyncio watch."""

    def __init__(self, client: BaseClient, cursor: Cursor[T],
                 failover: StreamFailover | None = None) -> None:
        self._client, self._cursor = client, cursor
        self._failover = failover or StreamFailover(client)
        self._has_started = False
        self._channel: CommandStream | PollStream | None = None
        # The lines from the channel that have been parsed, but that the cursor has not seen yet.
        self._parsed: Iterator[Fields] = iter(())
        self._reading = threading.Lock()
        self._cancelled = False
        self._silence_max = math.inf
        self._bind()
        if cursor.has_progress and not failover:
            # Connect now, because the first line names the cluster that the position belongs to.
            with contextlib.suppress(Error):  # The first read tries again.
                if node := client._reachable_node():
                    self._connect(node)

    @property
    def closed(self) -> bool:
        """True if the watch or its client has been closed, or if the watch has failed."""
        return self._cancelled or self._client._closed

    def close(self) -> None:
        """Closes the watch and stops any loop that iterates over it. Any thread may call this."""
        self._cancelled = True
        channel = self._channel
        if channel:
            channel.stop()
        if (reading := self._reading).acquire(False):
            self._hang_up()
            reading.release()

    cancel = close

    def __del__(self) -> None:
        self._hang_up()

    def _after_fork(self) -> None:
        self._channel, self._reading = None, threading.Lock()
        self._parsed = iter(())

    def _hang_up(self) -> None:
        self._parsed = iter(())
        channel, self._channel = self._channel, None
        if channel:
            channel.close()

    def _connect(self, node: str) -> None:
        client = self._client
        plan = self._cursor.plan()
        if isinstance(plan, WatchPlan):
            with client._mutex:
                if (keys := plan.key_range()) and (link := client._watch_link(node)):
                    self._channel = PollStream(link, plan, keys, max(client.timeout, 0.1))
        if not self._channel:
            request = plan.request() if isinstance(plan, WatchPlan) else plan
            self._channel = CommandStream(open_command(client, node, request, client.timeout))
        if self._cursor.has_progress:
            start_seconds = client.timeout + client._seconds_to_connect(node)
            self._silence_max = SILENCE_SECONDS_MAX + start_seconds

    async def _poll(self, waiting: Waiting, timeout: float | None) -> T | None:
        if found := await self._next(waiting, timeout):
            return found[0]
        if not self._cursor.gives_none:
            return None
        if self.closed:
            raise Closed("the watch is closed", "start a new watch")
        raise TimeoutError("the leader has not changed")

    async def _next(self, waiting: Waiting, timeout: float | None) -> tuple[T] | None:
        deadline = math.inf if timeout is None else time.monotonic() + max(timeout, 0.001)
        reading = self._reading  # A fork replaces the lock, but a green thread continues here.
        if not reading.acquire(False):
            if self.closed:
                return None
            raise ValueError("another thread or task is already waiting on this watch")
        try:
            while not self.closed and time.monotonic() < deadline:
                found = await self._read(waiting, deadline)
                if found is not None:
                    return found
        except Error:
            if not self.closed:
                self._cancelled = True
                raise
        except KeyboardInterrupt:
            self._hang_up()  # The interrupt may have discarded received data, so force a reconnect.
            raise
        finally:
            if self.closed:
                self._hang_up()
            reading.release()
        return None

    async def _read(self, waiting: Waiting, deadline: float) -> tuple[T] | None:
        client, channel = self._client, self._channel
        if not channel and await self._failover.pauses(waiting, deadline):
            return None
        node = channel.node if channel else client._reachable_node()
        if not node:
            await waiting.sleep(PROBE_POLL_SECONDS)
            return None
        try:
            if not channel:
                self._connect(node)
                return None
            if found := self._next_parsed():
                return found
            until = min(deadline, channel.heard + self._silence_max)
            if page := await channel.read(waiting, until):
                self._cursor.check_cluster(page.cluster_id)
                self._failover.served()
                self._has_started = True
                if self._cursor.has_progress:
                    self._silence_max = SILENCE_SECONDS_MAX
                self._parsed = itertools.chain(self._cursor.listed(page.entries), page.lines)
                return self._next_parsed()
            if time.monotonic() >= channel.heard + self._silence_max:
                channel.abandon()
                raise NoQuorum(f"{node} has sent nothing for {self._silence_max:.0f} s")
        except RESUMED as error:
            if self.closed:
                return None
            if channel and not self._cursor.has_progress:
                self._failover.lasted(channel.started)
            self._hang_up()
            self._cursor.disconnected()
            if not self._failover.leave(node, error):
                raise
        except Error as error:
            await self._check_replacement(waiting, error)
            raise
        return None

    def _next_parsed(self) -> tuple[T] | None:
        for fields in self._parsed:
            if "cluster_id" in fields:
                self._cursor.check_cluster(fields["cluster_id"])
            if found := self._cursor.advance(fields):
                return found
        return None

    async def _check_replacement(self, waiting: Waiting, error: Error) -> None:
        """Raises a more specific error if a replacement of the cluster has caused `error`."""
        if error.code == "future_revision" and self._has_started:
            raise cluster_replaced() from None
        if isinstance(error, Compacted) and self._cursor.cluster_id:
            status: Fields = {}
            # Close the stream first, so that no later line is delivered if this wait is cancelled.
            self._hang_up()
            with contextlib.suppress(Error):
                requests = Requests(self._client, waiting)
                status = await requests.call(Request("status", []))
            self._cursor.check_cluster(status.get("cluster_id"), error.revision)
