"""TCP probes that quickly detect unreachable hosts, for which ssh would wait several seconds."""

from __future__ import annotations

import codecs
import socket
import time

from ._errors import LocalError
from ._waiting import start_thread

# If a host does not respond within this time, the next node is preferred. A busy node still passes
# the probe, because the kernel accepts the connection.
SILENT_SECONDS = 0.2
# The delay before the next node is probed. It is shorter than SILENT_SECONDS, so that the result is
# ready when it is needed.
NEXT_PROBE_SECONDS = 0.04
# Replaces SILENT_SECONDS if the responding node has failed before. The silent nodes get more time,
# because they may only have high latency.
DISTANT_SECONDS = 0.6
# A node is silent if it has sent no banner after this time.
BANNER_SECONDS = 0.5
PROBE_SECONDS_MAX = 2
PROBE_POLL_SECONDS = 0.005

# Import this codec now. If the process forked while a probe thread was importing it, the child
# could not resolve host names.
codecs.lookup("idna")


class Probe:
    """One TCP connection attempt.

    Any result except a timeout counts as a response. Reporting connection errors is left to ssh.
    With `awaits_banner`, the probe also waits for the server's first line, which a frozen process
    does not send.
    """

    def __init__(self, address: tuple[str, int] | None, awaits_banner: bool = False) -> None:
        self.has_answer = address is None
        self._started = time.monotonic()
        try:
            if address:
                start_thread("probe", self._connect, address, awaits_banner)
        except LocalError:
            self.has_answer = True

    def age(self) -> float:
        return time.monotonic() - self._started

    def _connect(self, address: tuple[str, int], awaits_banner: bool) -> None:
        try:
            with socket.create_connection(address, PROBE_SECONDS_MAX) as stream:
                if awaits_banner:
                    stream.recv(256)
        except socket.timeout:
            return
        except (OSError, ValueError, OverflowError):
            pass
        self.has_answer = True
