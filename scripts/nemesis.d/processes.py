"""Starts the threads and processes of a scripts/nemesis run, and prints its progress.

The current directory is the run's temporary folder.
"""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import threading
import time
from typing import Callable

from network import on_host


def now() -> float:
    """Returns seconds on the clock that the nodes use for leases. All processes share it."""
    return time.clock_gettime(time.CLOCK_MONOTONIC_RAW)


STARTED = now()
# A message for each thread or process that has died unexpectedly. Any entry fails the run.
crashes: list[str] = []


def log_event(text: str) -> None:
    print(f"{now() - STARTED:6.1f} {text}", flush=True)


def start_thread(work: Callable[[], object]) -> threading.Thread:
    """Runs `work` in a background thread, and records in `crashes` if it raises an exception."""
    def guarded() -> None:
        try:
            work()
        except Exception as error:
            crashes.append(f"a client's thread failed: {error!r}")
            raise

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread


def spawn(name: str, host: str, *command: str, piped: bool = False) -> subprocess.Popen[str]:
    """Starts a program on a host. Its output goes to NAME.log; `piped` captures stdout instead."""
    with open(f"{name}.log", "a") as log:
        return subprocess.Popen(on_host(host, *command), stdin=subprocess.DEVNULL,
                                stdout=subprocess.PIPE if piped else log, stderr=log,
                                text=True, start_new_session=True)


class Daemon:
    """A running node or sidecar. A pidfd lets us wait even for a node that is not our child."""

    def __init__(self, pid: int, child: subprocess.Popen[str] | None = None) -> None:
        self.pid, self._pidfd, self._child = pid, os.pidfd_open(pid), child

    @classmethod
    def start(cls, name: str, host: str, *command: str) -> Daemon:
        child = spawn(name, host, *command)
        return cls(child.pid, child)

    def send_signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(self._pidfd, number)

    def has_exited(self, within: float = 0) -> bool:
        """Returns whether the process has exited, after waiting up to `within` seconds for that."""
        exited = bool(select.select([self._pidfd], [], [], within)[0])
        if exited and self._child:
            self._child.wait()
        return exited
