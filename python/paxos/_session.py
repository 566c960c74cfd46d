"""The request ids of a client's writes.

The cluster keeps a random id for minutes. So a client that writes often opens a session, and
numbers its writes in it: the cluster then keeps only the outcomes of those under way.
"""

from __future__ import annotations

import os
import threading
import time

# Writes with a random id before a session is opened. A short program needs none.
WRITES_BEFORE_SESSION = 16

# Numbers from the oldest write under way to the newest: half of what the cluster allows.
SPAN_MAX = 4096

# An idle session is not used again: half the time for which the cluster keeps it.
IDLE_SECONDS_MAX = 300


def random_id() -> str:
    return os.urandom(16).hex()


class Session:
    """Number 0 opens it. A client replaces one that is over."""

    def __init__(self) -> None:
        self.is_over = False
        self.under_way: set[int] = set()
        self._name = f"session-{random_id()}"
        self._next, self._oldest = -WRITES_BEFORE_SESSION, 0
        self._used = time.monotonic()
        self._numbering = threading.Lock()

    def begin(self) -> tuple[int, str] | None:
        """The number and the id of the next write; None if that needs a random id."""
        # It never waits, for a signal handler may write while its thread is here.
        if not self._numbering.acquire(False):
            return None
        try:
            now, number = time.monotonic(), self._next
            while self._oldest < number and self._oldest not in self.under_way:
                self._oldest += 1
            if now - self._used > IDLE_SECONDS_MAX:
                self.is_over = True
            if self.is_over or self._oldest == 0 < number or number - self._oldest >= SPAN_MAX:
                return None
            self._next, self._used = number + 1, now
            if number < 0:
                return None
            self.under_way.add(number)
            return number, f"{self._name}-{number}-{self._oldest}"
        finally:
            self._numbering.release()
