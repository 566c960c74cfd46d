"""What happens at a fork, and at the end of the interpreter."""

from __future__ import annotations

import atexit
import os
import threading
import weakref

# Held while descriptors are opened, so that a child of a fork knows all that it inherits.
FORK_LOCK = threading.RLock()
EXITING = threading.Event()


class ProcessBound:
    """Has connections or threads, which belong to the process that made them."""

    def _bind(self) -> None:
        with FORK_LOCK:
            BOUND.add(self)

    def _after_fork(self) -> None:
        """Runs in the child. It must leave alone what the parent goes on using."""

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
