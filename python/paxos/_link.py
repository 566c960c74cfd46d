"""A long-lived connection for frames, on which the requests of all threads are pipelined."""

from __future__ import annotations

import collections
import contextlib
import math
import threading
import time
from typing import Protocol

from ._attempt import GRACE_SECONDS, Attempt
from ._channel import SEND_FLAGS, Channel
from ._errors import Error, NoQuorum
from ._frames import (FRAME_HEADER, FRAME_ID, GREETING, RESPONSE, Frame, greeted_cluster,
                      response_id, take_frame)
from ._values import Fields
from ._waiting import BLOCKING, Waiting, Wakeup, run_blocking, start_thread, wait_until_ready

# The exit status of a `paxos` command that does not know the subcommand `rpc`.
USAGE_STATUS = 64


class Follower(Protocol):
    """A series of requests on a link. The link's thread calls these methods."""

    def respond(self, body: bytes) -> None: ...

    def wake(self) -> None: ...


class Link:
    """A shared connection. Each caller writes its own request, and one thread reads all responses.

    Callers never block on a mutex, so a call from a signal handler or a finalizer cannot deadlock.
    """

    def __init__(self, channel: Channel, idle_seconds: float = math.inf) -> None:
        """The link closes itself once it has been unused for `idle_seconds`."""
        self.channel, self._idle_seconds = channel, idle_seconds
        self.node = channel.node
        self.is_usable = True
        channel.is_binary = True
        # Calls are held back until the server's greeting opens the link. If connecting fails, it is
        # therefore certain that no write was applied.
        self.is_open = self.was_asked = self.has_ended = False
        self.started = self.used = time.monotonic()
        self.cluster_id: str | None = None
        self.followers: set[Follower] = set()
        # The unanswered requests of followers, including those of followers that have left.
        self._followed: dict[int, Follower] = {}
        # When a large upload last advanced, and when the last response to a call arrived.
        self._uploaded = self._responded = 0.0
        self._callers: dict[int, Wakeup] = {}
        self._responses: dict[int, tuple[bytes, str | None]] = {}
        self._unsent: collections.deque[bytes] = collections.deque()
        self._writing = threading.Lock()
        try:
            start_thread("answers", self._read)
        except BaseException:
            channel.close()
            raise

    def retire(self) -> None:
        """Stops accepting requests, and closes the connection once pending requests finish."""
        self.is_usable = False
        if not self._is_in_use():
            self.channel.stop()

    def lacks_frames(self) -> bool:
        """Returns whether the link has failed because the server has no command for frames."""
        channel = self.channel
        # The status is always 0 if the application reaps its child processes itself. Output then
        # shows that at least the login has succeeded.
        may_be_usage = channel.status == 0 and channel.heard > channel.started
        is_refused = channel.status == USAGE_STATUS or may_be_usage
        return self.has_ended and not self.is_open and is_refused

    def failure(self, lost: type[Error]) -> Error:
        """Returns the exception for a request that got no response before the link ended."""
        if self.lacks_frames():
            return NoQuorum(f"the paxos command at {self.node} does not serve frames")
        return self.channel.failure(lost, not self.is_open)

    def follow(self, follower: Follower, frame_id: int, frame: bytes) -> None:
        """Sends a follower's next request. It must not write, because the link may not be open."""
        self._followed[frame_id] = follower
        self._send(frame)

    def follower_count(self) -> int:
        """Returns how many requests the followers may have in flight at once."""
        return len(self.followers.union(self._followed.copy().values()))

    def leave(self) -> None:
        """Records that a caller or a follower no longer uses the link."""
        self.used = time.monotonic()
        if not self.is_usable:
            self.retire()

    def _is_in_use(self) -> bool:
        return bool(self._callers or self.followers)

    def _send(self, frame: bytes) -> None:
        self._unsent.append(self.channel.as_input(frame))
        try:
            self._flush()
        except BaseException as error:
            # A partial frame may have been sent, so the connection must not be used again.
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
        channel = self.channel
        try:
            while not channel.ended:
                with contextlib.suppress(OSError):  # eventlet raises this in a forked child.
                    wait_until_ready(channel.stream, min(self._idle_seconds, 60))
                if time.monotonic() > self.used + self._idle_seconds and not self._is_in_use():
                    self.retire()
                channel.receive()
                if not self.is_open:
                    # Skip any text of a login shell. The greeting's length starts with a zero.
                    text, _, _ = channel.partial.partition(b"\0")
                    del channel.partial[:len(text)]
                while frame := take_frame(channel.partial):
                    self._deliver(*frame)
            if not self.is_open:
                run_blocking(channel.succeeded(BLOCKING))  # Waits for the exit status.
        except ValueError as error:
            channel.errors = str(error).encode()
        finally:
            self.is_usable = False
            channel.stop()
            # Wait for any active sender, so that it cannot write to a reused file descriptor.
            self._writing.acquire(True, 0.1)
            channel.close()
            self.has_ended = True
            self._followed.clear()
            self._wake_all()

    def _deliver(self, kind: int, body: bytes) -> None:
        if kind == GREETING:
            self.cluster_id = greeted_cluster(body)
            if not self.is_open:
                self.is_open = True
                self._wake_all()
        elif kind != RESPONSE or (frame_id := response_id(body)) is None:
            raise ValueError("the frame is not a response")
        elif frame_id in self._callers:
            self._responses[frame_id], self._responded = (body, self.cluster_id), self.channel.heard
            if wakeup := self._callers.get(frame_id):
                wakeup.set()
            else:
                self._responses.pop(frame_id, None)
        elif follower := self._followed.pop(frame_id, None):
            follower.respond(body)

    def _wake_all(self) -> None:
        for wakeup in self._callers.copy().values():
            wakeup.set()
        for follower in self.followers.copy():
            follower.wake()


class LinkAttempt(Attempt):
    """A request on a link. It is sent as soon as the link is open."""

    def __init__(self, link: Link, frame: Frame, frame_id: int, packed: bytes, timeout: float,
                 lost: type[Error]) -> None:
        super().__init__(link.node, timeout, NoQuorum)
        self._link, self._frame, self._id, self._packed = link, frame, frame_id, packed
        self._lost_if_sent, self.is_sent = lost, False

    def abandon(self) -> Error:
        self._link.is_usable = False
        return super().abandon()

    def is_delayed_by_link(self) -> bool:
        link, recent = self._link, time.monotonic() - GRACE_SECONDS
        start = FRAME_HEADER.size
        arriving = response_id(link.channel.partial[start:start + FRAME_ID.size])
        is_ahead = arriving is not None and arriving <= self._id
        return link._uploaded > recent or (is_ahead and link.channel.heard > recent)

    def has_recent_sibling(self) -> bool:
        return self._link._responded > time.monotonic() - 2 * GRACE_SECONDS

    def close(self) -> None:
        self._link._callers.pop(self._id, None)
        self._link._responses.pop(self._id, None)
        self._link.leave()

    async def _wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        link = self._link
        wakeup = link._callers[self._id] = waiting.wakeup()
        has_ended = link.has_ended
        if self._id not in link._responses:
            if has_ended:
                raise link.failure(self.lost)
            if link.is_open and not self.is_sent:
                self.is_sent, link.was_asked, self.lost = True, True, self._lost_if_sent
                link._send(self._packed)
            if seconds > 0:
                await wakeup.wait(seconds)
        if not (response := link._responses.get(self._id)):
            return None
        try:
            fields = self._frame.read(response[0])
        except ValueError as error:
            raise self.lost(f"invalid response from {self.node}: {error}") from None
        fields["cluster_id"] = response[1]
        return fields
