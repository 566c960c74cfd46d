"""Limits how often a client connects during an outage, however many requests are waiting."""

from __future__ import annotations

import time
from typing import Iterable

from ._errors import Error, NoListener, NoQuorum, SessionExpired, UnknownOutcome

# The interval between two attempts of a lane during an outage. It equals the pause of a single
# call, so it limits many requests without slowing down one.
DIAL_SECONDS = 0.1
# How often a waiting request checks whether it may make an attempt.
DIAL_POLL_SECONDS = 0.05
# An outage is over if nothing has failed for this long. A stream can succeed without any output.
OUTAGE_SECONDS = 3


class DialLimit:
    """Tracks outages. An outage begins when every node has failed, and ends with any response.

    It takes no lock, because signal handlers may make calls. A race only permits an extra attempt.
    """

    def __init__(self) -> None:
        self._failed_nodes: set[str] = set()
        self._failed_at = 0.0
        self._error: tuple[type[Error], str] = (NoQuorum, "")
        self._next_dials: dict[str | None, float] = {}

    def responded(self) -> None:
        self._failed_nodes.clear()

    def record(self, node: str, error: Error) -> None:
        """Records a failed attempt. Errors that waiting cannot fix must reach every caller soon."""
        is_outage = isinstance(error, (NoQuorum, UnknownOutcome, NoListener))
        if not is_outage or isinstance(error, SessionExpired):
            self.responded()
            return
        now = time.monotonic()
        if now > self._failed_at + OUTAGE_SECONDS:
            self._failed_nodes.clear()
        self._failed_nodes.add(node)
        self._failed_at = now
        self._error = NoListener if isinstance(error, NoListener) else NoQuorum, str(error)

    def try_dial(self, lane: str | None, nodes: Iterable[str]) -> bool:
        """Returns whether a request may make an attempt now. Streams have the lane None."""
        now = time.monotonic()
        if now > self._failed_at + OUTAGE_SECONDS or not self._failed_nodes.issuperset(list(nodes)):
            return True
        if now < self._next_dials.get(lane, 0):
            return False
        self._next_dials[lane] = now + DIAL_SECONDS
        return True

    def error(self) -> Error:
        """Returns the exception for a call that has timed out before its first attempt."""
        kind, cause = self._error
        return kind(f"every node has failed: {cause}", "this call was not sent")
