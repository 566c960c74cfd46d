"""Finds the hosts that drop this client's packets. ssh would wait for them for whole seconds."""

from __future__ import annotations

import codecs
import socket
import time

from ._errors import LocalError
from ._waiting import start_thread

# After this time without an answer the next node is preferred. A kernel accepts a connection
# however busy the node is.
SILENT_SECONDS = 0.2
# Its probe begins earlier, so that the answer is there by then.
NEXT_PROBE_SECONDS = 0.04
# A node that has failed before waits for the others this long: they may only be far away.
DISTANT_SECONDS = 0.6
PROBE_SECONDS_MAX = 2
PROBE_POLL_SECONDS = 0.005

# A probe's thread would import it, and the child of a fork at that moment could look up no name.
codecs.lookup("idna")


class Probe:
    """One attempt to connect. All but silence counts as an answer, which ssh can then report."""

    def __init__(self, address: tuple[str, int] | None) -> None:
        self.has_answer = address is None
        self._started = time.monotonic()
        try:
            if address:
                start_thread("probe", self._connect, address)
        except LocalError:
            self.has_answer = True

    def age(self) -> float:
        return time.monotonic() - self._started

    def _connect(self, address: tuple[str, int]) -> None:
        try:
            socket.create_connection(address, PROBE_SECONDS_MAX).close()
        except socket.timeout:
            return
        except (OSError, ValueError, OverflowError):
            pass
        self.has_answer = True
