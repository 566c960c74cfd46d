"""Processes, threads and the log of a run. The current directory is the run's folder."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import subprocess
import threading
import time
from typing import Callable

from network import inside


def now() -> float:
    """The clock of the nodes, which time daemons do not adjust. All processes share it."""
    return time.clock_gettime(time.CLOCK_MONOTONIC_RAW)


STARTED = now()
# The exceptions that ended threads.
crashes: list[str] = []


def note(text: str) -> None:
    print(f"{now() - STARTED:6.1f} {text}", flush=True)


def in_thread(work: Callable[[], object]) -> threading.Thread:
    def guarded() -> None:
        try:
            work()
        except Exception as error:
            crashes.append(f"a client's thread failed: {error!r}")
            raise

    thread = threading.Thread(target=guarded, daemon=True)
    thread.start()
    return thread


def spawn(name: str, host: str, *words: str, piped: bool = False) -> subprocess.Popen[str]:
    """Starts a program on a host. Its output goes to NAME.log, unless it is piped."""
    with open(f"{name}.log", "a") as log:
        return subprocess.Popen(inside(host, *words), stdin=subprocess.DEVNULL,
                                stdout=subprocess.PIPE if piped else log, stderr=log,
                                text=True, start_new_session=True)


class Daemon:
    """A node or a sidecar. It need not be our child, because paxos-ctl starts new nodes."""

    def __init__(self, pid: int, child: subprocess.Popen[str] | None = None) -> None:
        self.pid, self._pidfd, self._child = pid, os.pidfd_open(pid), child

    @classmethod
    def start(cls, name: str, host: str, *words: str) -> Daemon:
        child = spawn(name, host, *words)
        return cls(child.pid, child)

    def send_signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(self._pidfd, number)

    def has_ended(self, within: float = 0) -> bool:
        ended = bool(select.select([self._pidfd], [], [], within)[0])
        if ended and self._child:
            self._child.wait()
        return ended
