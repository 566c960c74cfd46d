"""A long-lived `paxos batch` connection, on which the requests of all threads are pipelined."""

from __future__ import annotations

import collections
import contextlib
import itertools
import math
import threading
import time

from ._attempt import GRACE_SECONDS, Attempt
from ._channel import SEND_FLAGS, Channel
from ._errors import Error, NoQuorum
from ._listing import Listing
from ._values import Fields
from ._waiting import Waiting, Wakeup, start_thread, wait_until_ready

BATCH_COMMAND = b"paxos batch --raw --window=1024"
BATCH_LINE_MAX = (2 << 20) + (60 << 10)
ID_PREFIX = b'{"id":"'
ID_BYTES_MAX = 32


class Link:
    """A shared connection. Each caller writes its own request, and one thread reads all responses.

    Callers never block on a mutex, so a call from a signal handler or a finalizer cannot deadlock.
    """

    def __init__(self, channel: Channel, idle_seconds: float = math.inf) -> None:
        """The link closes itself once it has been unused for `idle_seconds`."""
        self.channel, self._idle_seconds = channel, idle_seconds
        self.node = channel.node
        self.is_usable = True
        self.is_open = self.was_asked = self._has_ended = False
        self.started = self._used = time.monotonic()
        # When a large upload last advanced, and when the last response arrived.
        self._uploaded = self._responded = 0.0
        self._ids = itertools.count(1)
        self._callers: dict[bytes, Wakeup] = {}
        self._responses: dict[bytes, bytes] = {}
        self._listings: dict[bytes, Listing] = {}
        self._unsent: collections.deque[bytes] = collections.deque()
        self._writing = threading.Lock()
        try:
            # Requests are held back until the node responds to this handshake. If connecting fails,
            # it is therefore certain that no write was applied.
            self._send(b"@0 version\n")
            start_thread("answers", self._read)
        except BaseException:
            channel.close()
            raise

    def retire(self) -> None:
        """Stops accepting requests, and closes the connection once pending requests finish."""
        self.is_usable = False
        if not self._is_in_use():
            self.channel.stop()

    def _is_in_use(self) -> bool:
        return bool(self._callers)

    def _send(self, line: bytes) -> None:
        self._unsent.append(line)
        try:
            self._flush()
        except BaseException as error:
            # A partial line may have been sent, so the connection must not be used again.
            self.is_usable = False
            self.channel.stop()
            if not isinstance(error, (OSError, Error)):
                raise

    def _flush(self) -> None:
        while self._unsent and self._writing.acquire(False):
            data = b"".join([self._unsent.popleft() for _ in range(len(self._unsent))])
            try:
                sent = self.channel.stream.send(data, SEND_FLAGS)
            except BlockingIOError:
                sent = 0
            if sent < len(data):
                start_thread("sender", self._send_rest, memoryview(data)[sent:])
                return
            self._writing.release()

    def _send_rest(self, rest: memoryview) -> None:
        try:
            while rest:
                wait_until_ready(self.channel.stream, 1, to_write=True)
                try:
                    rest = rest[self.channel.stream.send(rest, SEND_FLAGS):]
                    self._uploaded = time.monotonic()
                except BlockingIOError:
                    pass
        except (OSError, ValueError):
            self.channel.stop()
            return
        self._writing.release()
        self._send(b"")

    def _read(self) -> None:
        channel, start = self.channel, len(ID_PREFIX)
        try:
            while not channel.ended:
                with contextlib.suppress(OSError):  # eventlet raises this in a forked child.
                    wait_until_ready(channel.stream, min(self._idle_seconds, 60))
                if time.monotonic() > self._used + self._idle_seconds and not self._is_in_use():
                    self.retire()
                channel.receive()
                while channel.lines:
                    line = channel.lines.popleft()
                    if not line.startswith(ID_PREFIX):
                        continue
                    name = line[start:line.find(b'"', start)]
                    if name in self._callers:
                        self._deliver(name, line)
                    elif not self.is_open:
                        self.is_open = True
                        self._wake_all()
                # Parsing a list here would delay the responses to other callers.
                while channel.partial and len(self._callers) == 1:
                    listing = self._listings.get(self._arriving())
                    if not (listing and listing.take(channel.partial)):
                        break
                    channel.heard = time.monotonic()
        finally:
            self.is_usable = False
            channel.stop()
            # Wait for any active sender, so that it cannot write to a reused file descriptor.
            self._writing.acquire(True, 0.1)
            channel.close()
            self._has_ended = True
            self._wake_all()

    def _arriving(self) -> bytes:
        """Returns the ID of the response that has partly arrived."""
        return bytes(self.channel.partial[len(ID_PREFIX):ID_BYTES_MAX]).partition(b'"')[0]

    def _deliver(self, name: bytes, line: bytes) -> None:
        self._responses[name], self._responded = line, self.channel.heard
        wakeup = self._callers.get(name)
        if wakeup:
            wakeup.set()
        else:
            self._responses.pop(name, None)

    def _wake_all(self) -> None:
        for wakeup in self._callers.copy().values():
            wakeup.set()


class LinkAttempt(Attempt):
    """A request on a link. It is sent as soon as the link is open."""

    def __init__(self, link: Link, line: bytes, timeout: float, lost: type[Error],
                 is_list: bool) -> None:
        super().__init__(link.node, timeout, NoQuorum, is_list)
        self._link, self._line, self._lost_if_sent = link, line, lost
        self._name, self.is_sent = b"%d" % next(link._ids), False
        if self._listing:
            link._listings[self._name] = self._listing

    def abandon(self) -> Error:
        self._link.is_usable = False
        return super().abandon()

    def is_delayed_by_link(self) -> bool:
        link, recent = self._link, time.monotonic() - GRACE_SECONDS
        arriving = link._arriving()
        is_ahead = arriving.isdigit() and int(arriving) <= int(self._name)
        return link._uploaded > recent or (is_ahead and link.channel.heard > recent)

    def has_recent_sibling(self) -> bool:
        return self._link._responded > time.monotonic() - 2 * GRACE_SECONDS

    def close(self) -> None:
        link = self._link
        link._callers.pop(self._name, None)
        link._responses.pop(self._name, None)
        link._listings.pop(self._name, None)
        if not link.is_usable:
            link.retire()

    async def _wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        link, name = self._link, self._name
        wakeup = link._callers[name] = waiting.wakeup()
        has_ended = link._has_ended
        if name not in link._responses:
            if has_ended:
                raise link.channel.failure(self.lost, not link.is_open)
            if link.is_open and not self.is_sent:
                self.is_sent, link.was_asked, self.lost = True, True, self._lost_if_sent
                link._send(b"@%b %b\n" % (name, self._line))
            if seconds > 0:
                await wakeup.wait(seconds)
        line = link._responses.get(name)
        return None if line is None else self._parse(line)
