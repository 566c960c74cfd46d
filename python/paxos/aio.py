"""The asyncio client. It has the same methods and exceptions as `paxos.Client`.

    async with paxos.aio.Client("keys/local/ssh_config") as client:
        await client.put("greeting", "hello")
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import socket
import weakref
from typing import (Any, AsyncContextManager, AsyncIterator, Callable, Coroutine, Generator, List,
                    Literal, Sequence, TypeVar, overload)

from ._calls import Calls
from ._cluster import BaseClient
from ._lease import BaseLease, acquire_lock, close_client
from ._messages import (cas_request, compact_request, delete_prefix_request, delete_request,
                        expiring_put_request, put_request)
from ._register import BaseRegistration
from ._values import Entry, Event, Fields, History, LeaseOrId, LockInfo, Text, TxnResult
from ._view import BaseView, Snapshot, ViewReader
from ._waiting import Flag, T, Waiting, Wakeup, wait_until_ready
from ._watch import BaseWatch, EventCursor, LeaderCursor

__all__ = ["Client", "Lease", "Opening", "Registration", "View", "Watch"]

Resource = TypeVar("Resource", bound=AsyncContextManager[Any])

# Keeps callback tasks alive, because the event loop holds only weak references to tasks.
_CALLBACKS: set[asyncio.Future[Any]] = set()


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    with contextlib.suppress(RuntimeError):  # The loop is closed.
        loop.call_soon_threadsafe(callback)


def _for_thread(check: Callable[[], object], seconds: float) -> Callable[[], object]:
    """Wraps `check` so that another thread can run it in the current event loop."""
    async def in_loop() -> bool | BaseException:
        try:
            result = check()
            return bool(await result if inspect.isawaitable(result) else result)
        except (SystemExit, KeyboardInterrupt) as error:
            return error  # A task that raises one of these stops the whole event loop.

    def in_thread() -> bool:
        if loop.is_closed():
            return False
        limited = asyncio.wait_for(in_loop(), seconds)
        outcome = asyncio.run_coroutine_threadsafe(limited, loop).result()
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    loop = asyncio.get_running_loop()
    return in_thread


class _LoopWakeup(Wakeup):
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._future: asyncio.Future[None] = self._loop.create_future()

    def set(self) -> None:
        _call_soon(self._loop, self.set_in_loop)

    def set_in_loop(self) -> None:
        if not self._future.done():
            self._future.set_result(None)

    async def wait(self, seconds: float) -> None:
        timer = self._loop.call_later(seconds, self.set_in_loop)
        try:
            await self._future
        finally:
            timer.cancel()


class _LoopWaiting(Waiting):
    def wakeup(self) -> Wakeup:
        return _LoopWakeup()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def let_others_run(self) -> None:
        await asyncio.sleep(0)

    async def ready(self, stream: socket.socket, seconds: float, to_write: bool = False) -> None:
        # In a busy loop, the socket is often ready after the other tasks have run. Checking that is
        # much cheaper than registering the socket with the loop.
        await asyncio.sleep(0)
        if wait_until_ready(stream, 0, to_write):
            return
        loop, wakeup, descriptor = asyncio.get_running_loop(), _LoopWakeup(), stream.fileno()
        (loop.add_writer if to_write else loop.add_reader)(descriptor, wakeup.set_in_loop)
        try:
            await wakeup.wait(seconds)
        finally:
            (loop.remove_writer if to_write else loop.remove_reader)(descriptor)


_IN_LOOP = _LoopWaiting()


class Opening(Coroutine[Any, Any, Resource]):
    """A pending lease, watch, view or registration. Use it with `await` or `async with`."""

    def __init__(self, call: Coroutine[Any, Any, Resource]) -> None:
        self._call = call

    def send(self, value: Any) -> Any:
        return self._call.send(value)

    def throw(self, *error: Any) -> Any:
        return self._call.throw(*error)

    def close(self) -> None:
        self._call.close()

    def __await__(self) -> Generator[Any, None, Resource]:
        return self._call.__await__()

    async def __aenter__(self) -> Resource:
        self._resource = await self._call
        await self._resource.__aenter__()
        return self._resource

    async def __aexit__(self, *_error: Any) -> None:
        await self._resource.__aexit__(*_error)


class Client(BaseClient):
    """An asyncio client that connects to a cluster over SSH or through a sidecar's Unix socket.

    Any number of tasks may share a client. A write whose task is cancelled may still be applied.
    """

    @property
    def _calls(self) -> Calls:
        return Calls(self, _IN_LOOP)

    @overload
    async def get(self, key: Text) -> Entry: ...

    @overload
    async def get(self, key: Text, default: T) -> Entry | T: ...

    async def get(self, key: Text, default: Any = ...) -> Any:
        """Reads a key. If it is missing, returns `default`, or raises `NotFound` without one."""
        return await self._calls.get(key, default)

    async def get_at(self, key: Text, revision: int) -> Entry:
        """Reads a key as it was at a revision."""
        return await self._calls.get_at(key, revision)

    async def list(self, prefix: Text = "", limit: int | None = None) -> List[Entry]:
        """Returns the entries under `prefix`, at most `limit`, in key order and at one revision."""
        return await self._calls.list(prefix, limit)

    async def count(self, prefix: Text = "") -> int:
        """Returns the number of keys that start with `prefix`."""
        return await self._calls.count(prefix)

    async def put(self, key: Text, value: Text, request_id: str | None = None) -> int:
        """Writes a key unconditionally, and returns the revision of the write."""
        return await self._calls.change(put_request(key, value), request_id)

    async def cas(self, key: Text, revision: int, value: Text,
                  request_id: str | None = None) -> int:
        """Writes a key only if its current revision is `revision`, and returns the new revision.

        Pass 0 to require that the key does not exist. Raises `ConditionFailed` on a mismatch.
        """
        return await self._calls.change(cas_request(key, revision, value), request_id)

    async def put_with(self, key: Text, value: Text, lease: LeaseOrId | None = None,
                       ttl: float | None = None, request_id: str | None = None) -> int:
        """Writes a key that expires with `lease` or after `ttl` seconds. Returns the revision."""
        request = expiring_put_request(key, value, lease, ttl)
        return await self._calls.change(request, request_id)

    async def delete(self, key: Text, request_id: str | None = None) -> int:
        """Deletes a key and returns the new revision. Raises `NotFound` if the key is missing."""
        return await self._calls.change(delete_request(key), request_id)

    async def delete_prefix(self, prefix: Text, request_id: str | None = None) -> int:
        """Atomically deletes all keys that start with `prefix`, and returns the revision."""
        return await self._calls.change(delete_prefix_request(prefix), request_id)

    async def compact(self, revision: int) -> None:
        """Discards the change history before `revision`."""
        await self._calls.write(compact_request(revision), None)

    async def txn(self, compares: Sequence[Fields] = (), then: Sequence[Fields] = (),
                  otherwise: Sequence[Fields] = (), request_id: str | None = None) -> TxnResult:
        """Atomically runs `then` if all `compares` hold, and `otherwise` if they do not.

        Build the arguments with `Compare` and `Op`. Returns the JSON response as a dict. The dict,
        like its field "succeeded", is true only if all comparisons held.
        """
        return await self._calls.txn(compares, then, otherwise, request_id)

    async def status(self) -> Fields:
        """Returns the cluster's status as one node sees it, like `paxos status -o json`."""
        return await self._calls.status()

    async def export(self, prefix: Text = "") -> bytes:
        """Returns the keys and values under `prefix` as JSON Lines, all read at one revision."""
        return await self._calls.export(prefix)

    async def history(self, key: Text, prefix: bool = False, *, since: float | None = None,
                      from_revision: int | None = None, user: str | None = None,
                      values: bool = False, limit: int | None = None) -> History:
        """Returns the past changes to a key, with the user and age of each change.

        If `prefix` is true, `key` is treated as a prefix. `since` is the maximum age in seconds.
        """
        asking = self._calls.history(key, prefix, since, from_revision, user, values, limit)
        return await asking

    async def import_lines(self, lines: bytes) -> int:
        """Imports the output of `export`, and returns the number of keys. It is safe to retry."""
        return await self._calls.import_lines(lines)

    def watch(self, key: Text, prefix: bool = False, from_revision: int | None = None,
              initial: bool = False, previous: bool = False) -> Opening[Watch[Event]]:
        """Watches a key or prefix for changes, starting when awaited or at `from_revision`."""
        async def begin() -> Watch[Event]:
            start = from_revision or await self._calls.revision() + 1
            return Watch(self, EventCursor(key, prefix, start, initial, previous))
        return Opening(begin())

    def view(self, prefix: Text) -> Opening[View]:
        """Returns a local copy of the keys under `prefix`, which stays up to date.

        A background thread loads the keys and then applies each revision atomically.
        """
        async def begin() -> View:
            return View(self, prefix)
        return Opening(begin())

    @overload
    def observe(self, name: Text) -> Opening[Watch[Entry]]: ...

    @overload
    def observe(self, name: Text, *, vacancies: bool) -> Opening[Watch[Entry | None]]: ...

    def observe(self, name: Text, *, vacancies: bool = False) -> Opening[Watch[Any]]:
        """Returns a watch that yields each successive leader of an election.

        An entry's `revision` is the leader's fencing token. If `vacancies` is true, the watch also
        yields None when there is no leader.
        """
        async def begin() -> Watch[Entry | None]:
            return Watch(self, LeaderCursor(name, vacancies))
        return Opening(begin())

    def lease(self, ttl: float, *,
              on_lost: Callable[[Lease], object] | None = None) -> Opening[Lease]:
        """Grants a lease, and renews it until it is released."""
        return Opening(self._hold(None, [], None, ttl, None, on_lost))

    def register(self, key: Text, value: Text, ttl: float = 15, *,
                 check: Callable[[], object] | None = None,
                 check_interval: float = 5, check_failures: int = 1) -> Opening[Registration]:
        """Registers a service by writing a key under a lease, and recreates the key if deleted.

        If `check` is given, it is called every `check_interval` seconds. The key is removed after
        `check_failures` failures in a row, until the check succeeds again.
        """
        async def begin() -> Registration:
            registration = Registration(self, key, value, ttl)
            await registration._start(_IN_LOOP, check and _for_thread(check, ttl), check_interval,
                                      check_failures)
            return registration
        return Opening(begin())

    def lock(self, name: Text, ttl: float = 15, wait: float | None = None, holders: int = 1, *,
             on_lost: Callable[[Lease], object] | None = None,
             cancel: Flag | None = None) -> Opening[Lease]:
        """Acquires a lock, and returns a lease whose `token` is the fencing token.

        Raises `NotAcquired` if the lock is still taken after `wait` seconds. Cancelling the task
        removes it from the lock's queue.
        """
        return Opening(self._hold("lock", [name], holders, ttl, wait, on_lost, cancel))

    def elect(self, name: Text, value: Text, ttl: float = 15, wait: float | None = None, *,
              on_lost: Callable[[Lease], object] | None = None,
              cancel: Flag | None = None) -> Opening[Lease]:
        """Waits to become the leader of an election, and returns the leader's lease.

        This works like `lock`, but also publishes `value` to clients that call `observe`.
        """
        return Opening(self._hold("elect", [name, value], None, ttl, wait, on_lost, cancel))

    async def lock_info(self, name: Text) -> LockInfo:
        """Returns the holders and waiters of a lock or an election."""
        return await self._calls.lock_info(name)

    async def close(self) -> None:
        """Releases the client's leases and locks, and closes its watches and connections."""
        await close_client(self._calls)

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.close()

    async def _hold(self, verb: str | None, operands: Sequence[Text], holders: int | None,
                    ttl: float, wait: float | None,
                    on_lost: Callable[[Lease], object] | None, cancel: Flag | None = None) -> Lease:
        if verb:
            lease = await acquire_lock(lambda: Lease(self), self._calls, verb, operands, holders,
                                       ttl, wait, cancel)
        else:
            lease = Lease(self)
            await lease._grant(self._calls, ttl)
        if on_lost:
            lease.on_lost(on_lost)
        return lease


class Watch(BaseWatch[T], AsyncIterator[T]):
    """An async iterator over key changes or election leaders. Cancelling a wait loses no items."""

    async def poll(self, timeout: float | None = None) -> T | None:
        """Returns the next item, or None if `timeout` seconds pass or the watch is closed.

        For a watch from `observe(vacancies=True)`, None means that there is no leader. Such a watch
        raises `TimeoutError` on a timeout, and `Closed` if it is closed.
        """
        return await self._poll(_IN_LOOP, timeout)

    async def aclose(self) -> None:
        """The same as `close`."""
        self.close()

    async def __anext__(self) -> T:
        found = await self._next(_IN_LOOP, None)
        if found is None:
            raise StopAsyncIteration
        return found[0]

    async def __aenter__(self) -> Watch[T]:
        return self

    async def __aexit__(self, *_error: object) -> None:
        self.close()


class View(BaseView, AsyncIterator[Snapshot]):
    """A live copy of the keys under a prefix. Iterating yields the latest state after changes."""

    def __init__(self, client: BaseClient, prefix: Text) -> None:
        self._readers: weakref.WeakKeyDictionary[asyncio.Task[Any], ViewReader]
        self._readers = weakref.WeakKeyDictionary()
        # The task that received a snapshot most recently.
        self._last_task: asyncio.Task[Any] | None = None
        super().__init__(client, prefix)

    def _reader(self, start: Snapshot | None) -> ViewReader:
        """Returns the current task's position, which is `start` if the task is new."""
        task = asyncio.current_task()
        assert task
        if task not in self._readers:
            reader = self._readers[task] = ViewReader()
            reader.given = start
        return self._readers[task]

    def __aiter__(self) -> View:
        self._reader(None)
        return self

    async def changed(self, timeout: float | None = None) -> Snapshot | None:
        """Waits for a change since this task's last call, and returns the latest snapshot.

        Returns None if `timeout` seconds pass or the view is closed.
        """
        # A new task continues where a finished task stopped, because `asyncio.wait_for` may run
        # each call of a loop in a task of its own.
        last = self._last_task
        reader = self._reader(self._readers[last].given if last and last.done() else None)
        if found := await self._changed(_IN_LOOP, reader, timeout):
            self._last_task = asyncio.current_task()
        return found

    async def __anext__(self) -> Snapshot:
        found = await self.changed()
        if found is None:
            raise StopAsyncIteration
        return found

    async def __aenter__(self) -> View:
        return self

    async def __aexit__(self, *_error: object) -> None:
        self.close()


class Registration(BaseRegistration):
    """A service's key, which is maintained in the background until `release` is called.

    `error` holds the most recent failure. It is reset once the key is confirmed to exist.
    """

    async def release(self) -> None:
        """Deletes the key by revoking its lease. A key that another instance took over is kept."""
        await self._release(Calls(self._client, _IN_LOOP))

    async def __aenter__(self) -> Registration:
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.release()


class _LostEvent(asyncio.Event):
    """An event that records whether the program has found it set."""

    was_seen = False

    def is_set(self) -> bool:
        is_set = super().is_set()
        if is_set:
            self.was_seen = True
        return is_set

    async def wait(self) -> Literal[True]:
        await super().wait()
        self.was_seen = True
        return True


class Lease(BaseLease):
    """A lease returned by `Client.lease`, `lock` or `elect`.

    A background thread renews the lease, even while the event loop is busy. If the lease holds a
    lock, `token` is the fencing token and `key` is the lock's key. `lost_event` is set when the
    lease is lost or released.

    A lock serves one `async with` block. Leaving the block raises `Lost` if the lock was lost
    without the program having seen it.
    """

    def __init__(self, client: Client) -> None:
        super().__init__(client)
        self.client = client
        self.lost_event = _LostEvent()
        self._loop = asyncio.get_running_loop()

    async def lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or released. Returns False after `timeout` seconds."""
        try:
            return self.is_lost() or await asyncio.wait_for(self.lost_event.wait(), timeout)
        except asyncio.TimeoutError:
            return False

    def on_lost(self, callback: Callable[[Lease], object]) -> None:
        """Registers `callback(lease)` to run in the event loop when the lease is lost.

        The callback may be async. `release` does not trigger it.
        """
        def notify() -> None:
            result = callback(self)
            if inspect.isawaitable(result):
                task = asyncio.ensure_future(result)
                _CALLBACKS.add(task)
                task.add_done_callback(_CALLBACKS.discard)
        self._listen(lambda: _call_soon(self._loop, notify))

    async def release(self) -> None:
        """Revokes the lease. If no node responds, the lease expires after its TTL instead.

        In a forked child process, this does not revoke a lease inherited from the parent.
        """
        await self._release(self.client._calls)

    async def __aenter__(self) -> Lease:
        await self._enter(self.client._calls)
        return self

    async def __aexit__(self, *_error: object) -> None:
        may_raise = not any(_error) and not self.lost_event.was_seen
        await self._leave(self.client._calls, may_raise)

    def _show_lost(self, is_lost: bool) -> None:
        if self._is_ours:
            _call_soon(self._loop, self.lost_event.set if is_lost else self.lost_event.clear)
