"""Cleans up the client's connections and threads after a fork and at interpreter exit."""

from __future__ import annotations

import atexit
import os
import threading
import weakref

# Blocks forks while file descriptors are being opened and registered, so that a forked child can
# close all the descriptors that it inherits.
FORK_LOCK = threading.RLock()
EXITING = threading.Event()


class ProcessBound:
    """The base class for objects whose connections or threads belong to the creating process."""

    def _bind(self) -> None:
        with FORK_LOCK:
            BOUND.add(self)

    def _after_fork(self) -> None:
        """Runs in the child after a fork. It must not disturb resources that the parent uses."""

    def _at_exit(self) -> None:
        pass


BOUND: weakref.WeakSet[ProcessBound] = weakref.WeakSet()


def after_fork() -> None:
    FORK_LOCK.release()
    for bound in list(BOUND):
        bound._after_fork()


def at_exit() -> None:
    EXITING.set()
    with FORK_LOCK:
        remaining = list(BOUND)
    for bound in remaining:
        bound._at_exit()


os.register_at_fork(before=FORK_LOCK.acquire, after_in_parent=FORK_LOCK.release,
                    after_in_child=after_fork)
atexit.register(at_exit)
