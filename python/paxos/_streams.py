"""The sources of a watch's events: a series of polls on a link, or the output of a command."""

from __future__ import annotations

import collections
import itertools
import os
import time
from typing import Any, Iterable, Iterator, NamedTuple, Optional, Sequence

from ._channel import Channel
from ._errors import Error, NoQuorum, failure
from ._frames import FRAME_IDS, Frame, any_request
from ._link import Link
from ._messages import Request, read_frame
from ._txn_frames import INVALID, integer, not_empty, range_read
from ._values import (Entry, Fields, Text, as_bytes, entries_of, lease_text, parse_response,
                      parse_responses)
from ._waiting import Waiting, Wakeup

# The number of keys in a page of a listing.
PAGE_KEYS = 4096
# How long a node holds a poll if there are no events.
POLL_SECONDS = 10
# A watch stops polling while this much is unread. Each page also counts with an overhead.
UNREAD_BYTES_MAX, PAGE_OVERHEAD = 1 << 20, 256


class WatchPlan(NamedTuple):
    """What to watch. Without `start`, the watch starts with a listing at the latest revision."""

    key: Text
    is_prefix: bool
    start: Optional[int]
    initial: bool
    previous: bool

    def request(self) -> Request:
        options = {"--progress": True, "--prefix": self.is_prefix, "--initial": self.initial,
                   "--prev": self.previous, f"--from-revision={self.start}": self.start}
        return Request("watch", [self.key], [flag for flag, is_on in options.items() if is_on])

    def key_range(self) -> Fields | None:
        """Returns the keys as a frame has them, or None if the node must explain a mistake."""
        try:
            integer(self.start or 1, 1, (1 << 63) - 1)
            if self.is_prefix:
                return {"Prefix": as_bytes(self.key)}
            return {"Key": not_empty(self.key)}
        except INVALID:
            return None


class Page(NamedTuple):
    """Entries of the initial listing, followed by lines such as the `watch` command prints."""

    cluster_id: Optional[str]
    entries: Sequence[Entry]
    lines: Iterable[Fields]


class CommandStream:
    def __init__(self, channel: Channel) -> None:
        self.channel, self.node, self.started = channel, channel.node, channel.started
        self.stop, self.close = channel.stop, channel.close

    @property
    def heard(self) -> float:
        return self.channel.heard

    async def read(self, waiting: Waiting, deadline: float) -> Page | None:
        """Returns what has arrived, or None at the deadline. Raises the stream's error."""
        channel = self.channel
        if (line := await channel.next_line(waiting, deadline)) is not None:
            first, rest = parse_response(line), parse_responses(channel.received_lines())
            return Page(None, (), itertools.chain([first], rest))
        if channel.ended:
            await channel.succeeded(waiting)
            raise channel.failure(NoQuorum)
        return None

    def abandon(self) -> None:
        """Records that the node has been silent for too long."""


class PollStream:
    """A watch on a link. The link's thread sends each next request, so an unread watch keeps up.

    It first checks that the start is not in the future, or lists the keys. Then it polls.
    """

    def __init__(self, link: Link, plan: WatchPlan, keys: Fields, timeout: float) -> None:
        self.node, self._link = link.node, link
        self.started = self.heard = time.monotonic()
        self._plan, self._keys, self._timeout = plan, keys, timeout
        self._watcher = int.from_bytes(os.urandom(8), "big")
        self._pages: collections.deque[tuple[int, str | None, Fields]] = collections.deque()
        # Each total has one writer: the link's thread for the first, the reader for the second.
        self._bytes_received = self._bytes_read = 0
        self._error: Error | None = None
        self._wakeup = Wakeup()
        self._is_closed = False
        # The request in flight, and the next request while it waits to be sent.
        self._frame = read_frame((), self._checked) if plan.start else self._listing(None, None)
        self._due = [self._frame]
        link.followers.add(self)
        self._send_next()

    async def read(self, waiting: Waiting, deadline: float) -> Page | None:
        """Returns the next page, or None if there is none yet. Raises the stream's error."""
        await waiting.let_others_run()
        self._wakeup = wakeup = waiting.wakeup()
        error, has_ended = self._error, self._link.has_ended or self._is_closed
        if not self._pages:
            if error or has_ended:
                raise error or self._link.failure(NoQuorum)
            await wakeup.wait(min(max(deadline - time.monotonic(), 0), 3600))
        if not self._pages:
            return None
        size, cluster_id, page = self._pages.popleft()
        self._bytes_read += size
        self._send_next()
        return Page(cluster_id, entries_of(page.get("items", ())), lines_of(page))

    def respond(self, body: bytes) -> None:
        self.heard = time.monotonic()
        try:
            page = self._frame.read(body)
        except Error as error:
            self._error = error
        except ValueError as error:
            self._error = NoQuorum(f"invalid response from {self.node}: {error}")
        else:
            following = page.pop("next")
            if page:
                self._pages.append((size := len(body) + PAGE_OVERHEAD, self._link.cluster_id, page))
                self._bytes_received += size
            self._due.append(following)
            self._send_next()
        self.wake()

    def wake(self) -> None:
        self._wakeup.set()

    def close(self) -> None:
        """Any thread may call this. It takes no lock, so finalizers may call it too."""
        self._is_closed = True
        self._link.followers.discard(self)
        self._link.leave()
        self.wake()

    stop = close

    def abandon(self) -> None:
        self._link.is_usable = False

    def _send_next(self) -> None:
        if self._is_closed or self._bytes_received - self._bytes_read >= UNREAD_BYTES_MAX:
            return
        try:
            self._frame = self._due.pop()
        except IndexError:
            return  # A request is in flight.
        frame_id, self.heard = next(FRAME_IDS), time.monotonic()
        seconds = self._timeout + (POLL_SECONDS if self._frame.convert == self._polled else 0)
        self._link.follow(self, frame_id, self._frame.pack(frame_id, seconds, None))

    def _checked(self, fields: Any) -> Fields:
        start, newest = self._plan.start or 0, fields[1]
        if start > newest + 1:
            raise failure("future_revision", "the revision is in the future: the cluster is at "
                          f"revision {newest}, but {start} was requested",
                          f"start at revision {newest + 1} or earlier")
        if self._plan.initial:
            return {"next": self._listing(None, start - 1)}
        # The first poll does not wait, so that the watch soon knows that it is served.
        return {"next": self._poll((start, 0), 0)}

    def _listing(self, after: bytes | None, revision: int | None) -> Frame:
        def convert(fields: Any) -> Fields:
            items, _count, more = fields[2][0]["Get"]
            listed = fields[1] if revision is None else revision
            if more:
                return {"items": items, "next": self._listing(items[-1][0], listed)}
            return {"items": items, "reached": listed, "next": self._poll((listed + 1, 0))}
        return read_frame([range_read(self._keys, after, revision, PAGE_KEYS)], convert)

    def _poll(self, position: Sequence[int], seconds: int = POLL_SECONDS) -> Frame:
        poll = self._watcher, self._keys, position, bool(self._plan.previous), 1000 * seconds
        return any_request("Watch", poll, self._polled)

    def _polled(self, fields: Any) -> Fields:
        revision, offset, events = fields
        return {"events": events, "reached": revision - 1, "next": self._poll((revision, offset))}


def lines_of(page: Fields) -> Iterator[Fields]:
    for key, revision, _user, state, previous in page.get("events", ()):
        line = {"type": "put" if state else "delete", "key": key, "revision": revision}
        if state:
            line["value"], _, line["create_revision"], line["version"], lease = state
            line["lease"] = None if lease is None else lease_text(lease)
        if previous:
            line["previous"] = {"value": previous[0]}
        yield line
    if "reached" in page:
        yield {"type": "progress", "revision": page["reached"]}
