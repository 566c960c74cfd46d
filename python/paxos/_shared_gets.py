"""Pipelines concurrent gets on one connection to a local socket.

Other calls keep a connection each. A sidecar passes a batch to a single node, and cuts it off
when that node fails or the sidecar shuts down. A get can then simply be repeated, whereas the
outcome of a write would be unknown.
"""

from __future__ import annotations

import contextlib
import threading
import time
from typing import Callable

from ._channel import Channel
from ._errors import Busy, Error, NoQuorum
from ._link import Link, LinkAttempt
from ._values import Fields
from ._waiting import FairSemaphore, Waiting

# A batch takes one of the connections that a sidecar has for watches and waiting locks. A client
# therefore keeps it only while it saves many other connections.
SHARING_CALLS_MIN = 8
SHARING_IDLE_SECONDS = 1
# A sidecar has little memory for the unread output of batches.
SHARED_VALUE_BYTES_MAX = 16 << 10
# The minimum time between two attempts to open the connection. A connection that has closed
# because it was idle can be replaced at once.
SHARING_PAUSE_SECONDS = SHARING_IDLE_SECONDS


class SharedGets:
    """Decides when gets share a connection. No get waits for that connection to open."""

    def __init__(self, permits: FairSemaphore) -> None:
        self._permits = permits
        self._link: Link | None = None
        self._due = 0.0
        self._opening = threading.Lock()

    def attempt(self, line: bytes) -> SharedGetAttempt | None:
        """Starts a get that holds a permit. Returns None if it needs a connection of its own."""
        link = self._link
        if link and link.is_open and link.is_usable and self._is_busy():
            return SharedGetAttempt(link, line, self._permits)
        return None

    def record(self, value: bytes, connect: Callable[[], Channel]) -> None:
        """Opens or closes the connection, given the value that a get has just returned."""
        if len(value) > SHARED_VALUE_BYTES_MAX:
            self._due = time.monotonic() + SHARING_PAUSE_SECONDS
            self.retire()
        elif self._should_open() and self._opening.acquire(False):
            try:
                with contextlib.suppress(Error):
                    if self._should_open():
                        self._due = time.monotonic() + SHARING_PAUSE_SECONDS
                        self._link = Link(connect(), SHARING_IDLE_SECONDS)
            finally:
                self._opening.release()

    def retire(self) -> None:
        if link := self._link:
            link.retire()

    def _is_busy(self) -> bool:
        return self._permits.taken() >= SHARING_CALLS_MIN

    def _should_open(self) -> bool:
        is_open = self._link is not None and self._link.is_usable
        return not is_open and self._is_busy() and time.monotonic() >= self._due


class SharedGetAttempt(LinkAttempt):
    """A get on the shared connection.

    It gets only the grace period, so that the sidecar has time to try other nodes for the retry.
    """

    def __init__(self, link: Link, line: bytes, permits: FairSemaphore) -> None:
        super().__init__(link, line, 0, NoQuorum)
        self._permits = permits

    def close(self) -> None:
        try:
            super().close()
        finally:
            self._permits.release()

    async def _wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        try:
            return await super()._wait(waiting, seconds)
        except (NoQuorum, Busy):
            self._link.is_usable = False
            raise
