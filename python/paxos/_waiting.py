"""Waiting primitives, which are the only difference between the blocking and asyncio clients.

Every operation is written once, as a coroutine that waits through a `Waiting` object. The
implementation in this module blocks the thread and never suspends the coroutine, so
`run_blocking` needs no event loop.
"""

from __future__ import annotations

import collections
import math
import os
import select
import socket
import threading
import time
from typing import Any, Awaitable, Callable, Coroutine, Protocol, TypeVar

from ._errors import Cancelled, local_error

T = TypeVar("T")

# The polling interval for cancellation events, which cannot be waited on together with a socket.
FLAG_SECONDS = 0.1


class Flag(Protocol):
    """An `Event` from the threading, asyncio or multiprocessing module."""

    def is_set(self) -> bool: ...


def check_cancel(cancel: Flag | None) -> None:
    if cancel is not None and cancel.is_set():
        raise Cancelled("the wait was cancelled", "the lock is not held")


class Wakeup:
    """A one-shot notification for a single waiter. Any thread may set it."""

    def __init__(self) -> None:
        self._unset = threading.Lock()
        self._unset.acquire()

    def set(self) -> None:
        try:
            self._unset.release()
        except RuntimeError:
            pass  # Already set.

    async def wait(self, seconds: float) -> None:
        self._unset.acquire(True, seconds)


class Waiting:
    def wakeup(self) -> Wakeup:
        return Wakeup()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def let_others_run(self) -> None:
        pass

    async def ready(self, stream: socket.socket, seconds: float, to_write: bool = False) -> None:
        wait_until_ready(stream, seconds, to_write)


BLOCKING = Waiting()


class Waiters:
    """A set of threads and tasks that wait for another thread to change some state."""

    def __init__(self) -> None:
        self._wakeups: set[Wakeup] = set()

    def wake(self) -> None:
        for wakeup in self._wakeups.copy():
            wakeup.set()

    async def until(self, waiting: Waiting, holds: Callable[[], bool],
                    timeout: float | None) -> bool:
        """Waits until `holds()` is true. Returns False if `timeout` seconds pass first."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while True:
            self._wakeups.add(wakeup := waiting.wakeup())
            try:
                if holds():
                    return True
                if (left := deadline - time.monotonic()) <= 0:
                    return False
                await wakeup.wait(min(left, 3600))
            finally:
                self._wakeups.discard(wakeup)


class FairSemaphore:
    """A fair semaphore for threads and tasks. It takes no lock, so signal handlers may use it."""

    def __init__(self, permits: int) -> None:
        self._free = [None] * permits
        self._queue: collections.OrderedDict[Wakeup, bool] = collections.OrderedDict()

    async def acquire(self, waiting: Waiting, seconds: float) -> bool:
        """Acquires a permit. Returns False if no permit becomes free within `seconds`."""
        if not self._queue:
            try:
                self._free.pop()
                return True
            except IndexError:
                pass
        wakeup = waiting.wakeup()
        self._queue[wakeup] = True
        try:
            self._admit()
            if wakeup in self._queue:
                await wakeup.wait(seconds)
        except BaseException:
            if not self._queue.pop(wakeup, False):
                self.release()
            raise
        return not self._queue.pop(wakeup, False)

    def release(self) -> None:
        self._free.append(None)
        self._admit()

    def _admit(self) -> None:
        while self._queue and self._free:
            try:
                self._free.pop()
                self._queue.popitem(last=False)[0].set()
            except IndexError:
                pass  # Another thread took the permit.
            except KeyError:
                self._free.append(None)


def wait_until_ready(stream: socket.socket, seconds: float, to_write: bool = False) -> bool:
    if hasattr(select, "poll"):
        poll = select.poll()
        poll.register(stream, select.POLLOUT if to_write else select.POLLIN)
        return bool(poll.poll(seconds * 1000))
    # eventlet removes `poll`. Unlike the system's `select`, eventlet's version supports file
    # descriptors above 1023.
    readers, writers = ([], [stream]) if to_write else ([stream], [])
    return any(select.select(readers, writers, [], seconds))


def run_blocking(call: Coroutine[Any, Any, T]) -> T:
    try:
        call.send(None)
    except StopIteration as done:
        result: T = done.value
        return result
    raise AssertionError("a blocking call was suspended")


def run_callback(callback: Callable[[], object], seconds: float | None = None) -> object:
    """Calls a user's callback. An async one runs in a new event loop, for up to `seconds`."""
    result = callback()
    if not isinstance(result, Awaitable):
        return result
    import asyncio  # Imported here because it is slow to load, and few programs need it.

    async def limited() -> object:
        # `wait_for` would start a second task, and log a traceback if that raises `SystemExit`.
        if seconds is not None and (task := asyncio.current_task()):
            asyncio.get_running_loop().call_later(seconds, task.cancel)
        return await result
    return asyncio.run(limited())


def start_thread(name: str, target: Callable[..., object], *args: object) -> None:
    def run() -> None:
        try:
            target(*args)
        finally:
            # A green thread survives a fork, and would print a traceback if it exited in the child.
            # Block it forever instead.
            if os.getpid() != parent and thread not in threading.enumerate():
                threading.Event().wait()

    parent, thread = os.getpid(), threading.Thread(target=run, name=f"paxos-{name}", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:
        raise local_error("start a thread", error) from error
