"""A long-lived `paxos batch` connection, on which the requests of all threads are pipelined."""

from __future__ import annotations

import collections
import contextlib
import itertools
import threading
import time

from ._channel import SEND_FLAGS, Channel
from ._errors import Error, NoQuorum
from ._values import Fields, parse_response
from ._waiting import Waiting, Wakeup, start_thread, wait_until_ready

BATCH_COMMAND = b"paxos batch --raw --window=1024"
BATCH_LINE_MAX = (2 << 20) + (60 << 10)
ID_PREFIX = b'{"id":"'

# The extra time to wait for a response after the request's timeout has expired on the node.
GRACE_SECONDS = 0.5


class Link:
    """A shared connection. Each caller writes its own request, and one thread reads all responses.

    Callers never block on a mutex, so a call from a signal handler or a finalizer cannot deadlock.
    """

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self.node = channel.node
        self.is_usable = True
        self.is_open = self.was_asked = self._has_ended = False
        self.started = self._active = time.monotonic()
        self._ids = itertools.count(1)
        self._callers: dict[bytes, Wakeup] = {}
        self._responses: dict[bytes, bytes] = {}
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

    async def ask(self, waiting: Waiting, line: bytes, limit: float, deadline: float,
                  lost: type[Error]) -> Fields:
        """Sends a request and waits for its response.

        Times out once the connection has been idle for `limit` seconds. Other traffic on the
        connection extends the wait, but not beyond `deadline`.
        """
        name, started, is_sent = b"%d" % next(self._ids), time.monotonic(), False
        try:
            while True:
                wakeup = self._callers[name] = waiting.wakeup()
                has_ended = self._has_ended
                if name in self._responses:
                    return parse_response(self._responses[name])
                if has_ended:
                    raise self.channel.failure(lost if is_sent else NoQuorum, not self.is_open)
                if self.is_open and not is_sent:
                    is_sent = self.was_asked = True
                    self._send(b"@%b %b\n" % (name, line))
                end = min(max(started, self._active) + limit, max(deadline, started + limit))
                left = end + GRACE_SECONDS - time.monotonic()
                if left <= 0:
                    self.is_usable = False
                    kind = lost if is_sent else NoQuorum
                    raise kind(f"{self.node} did not respond within {limit:.1f} s")
                await wakeup.wait(left)
        finally:
            self._callers.pop(name, None)
            self._responses.pop(name, None)
            if not self.is_usable:
                self.retire()

    def retire(self) -> None:
        """Stops accepting requests, and closes the connection once pending requests finish."""
        self.is_usable = False
        if not self._callers:
            self.channel.stop()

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
                    self._active = time.monotonic()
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
                    wait_until_ready(channel.stream, 60)
                channel.receive()
                self._active = time.monotonic()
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
        finally:
            self.is_usable = False
            channel.stop()
            # Wait for any active sender, so that it cannot write to a reused file descriptor.
            self._writing.acquire(True, 0.1)
            channel.close()
            self._has_ended = True
            self._wake_all()

    def _deliver(self, name: bytes, line: bytes) -> None:
        self._responses[name] = line
        wakeup = self._callers.get(name)
        if wakeup:
            wakeup.set()
        else:
            self._responses.pop(name, None)

    def _wake_all(self) -> None:
        for wakeup in self._callers.copy().values():
            wakeup.set()
