"""Generates the request ids with which the cluster deduplicates retried writes.

The cluster must remember each random id for minutes. A client that writes often therefore opens a
session and numbers its writes sequentially. The cluster then only needs to remember the outcomes
of the writes that are still in flight.
"""

from __future__ import annotations

import os
import threading
import time

# The number of writes that use random ids first, so that short-lived clients never open a session.
WRITES_BEFORE_SESSION = 16

# The maximum gap between the sequence numbers of the oldest and newest writes in flight. It is half
# of the cluster's limit.
SPAN_MAX = 4096

# A session is abandoned after this idle time, which is half of the cluster's session timeout.
IDLE_SECONDS_MAX = 300


def random_id() -> str:
    return os.urandom(16).hex()


class Session:
    """A write session, opened by write number 0. The client replaces it once `is_over` is set."""

    def __init__(self) -> None:
        self.is_over = False
        self.in_flight: set[int] = set()
        self._name = f"session-{random_id()}"
        self._next, self._oldest = -WRITES_BEFORE_SESSION, 0
        self._used = time.monotonic()
        self._numbering = threading.Lock()

    def begin(self) -> tuple[int, str] | None:
        """Returns the next sequence number and request id, or None if a random id must be used."""
        # Never block on the lock: a signal handler may start a write while its own thread holds the
        # lock.
        if not self._numbering.acquire(False):
            return None
        try:
            now, number = time.monotonic(), self._next
            while self._oldest < number and self._oldest not in self.in_flight:
                self._oldest += 1
            if now - self._used > IDLE_SECONDS_MAX:
                self.is_over = True
            if self.is_over or self._oldest == 0 < number or number - self._oldest >= SPAN_MAX:
                return None
            self._next, self._used = number + 1, now
            if number < 0:
                return None
            self.in_flight.add(number)
            return number, f"{self._name}-{number}-{self._oldest}"
        finally:
            self._numbering.release()
