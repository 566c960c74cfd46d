"""The blocking, thread-safe client."""

from __future__ import annotations

import contextlib
import threading
import time
import traceback
from typing import Any, Callable, Iterator, List, Sequence, overload

from ._calls import Calls
from ._cluster import BaseClient
from ._errors import LocalError
from ._lease import BaseLease, acquire_lock, close_client
from ._messages import (cas_request, compact_request, delete_prefix_request, delete_request,
                        expiring_put_request, put_request)
from ._register import BaseRegistration
from ._values import Entry, Event, Fields, History, LeaseOrId, LockInfo, Text, TxnResult
from ._view import BaseView, Snapshot, ThreadViewReader
from ._waiting import BLOCKING, Flag, T, run_blocking, run_callback, start_thread
from ._watch import BaseWatch, EventCursor, LeaderCursor


class Client(BaseClient):
    """A blocking client for a cluster.

    It connects either over SSH, using the ssh_config that `paxos-ctl deploy` writes, or through a
    sidecar's Unix socket. Any number of threads may share a client, and after a fork it works in
    both the parent and the child. Each call tries the nodes in order, starting with `nodes[0]`, for
    up to `timeout` seconds.
    """

    @property
    def _calls(self) -> Calls:
        return Calls(self, BLOCKING)

    @overload
    def get(self, key: Text) -> Entry: ...

    @overload
    def get(self, key: Text, default: T) -> Entry | T: ...

    def get(self, key: Text, default: Any = ...) -> Any:
        """Reads a key. If it is missing, returns `default`, or raises `NotFound` without one."""
        return run_blocking(self._calls.get(key, default))

    def get_at(self, key: Text, revision: int) -> Entry:
        """Reads a key as it was at a revision."""
        return run_blocking(self._calls.get_at(key, revision))

    def list(self, prefix: Text = "", limit: int | None = None) -> List[Entry]:
        """Returns the entries under `prefix`, at most `limit`, in key order and at one revision."""
        return run_blocking(self._calls.list(prefix, limit))

    def count(self, prefix: Text = "") -> int:
        """Returns the number of keys that start with `prefix`."""
        return run_blocking(self._calls.count(prefix))

    def put(self, key: Text, value: Text, request_id: str | None = None) -> int:
        """Writes a key unconditionally, and returns the revision of the write."""
        return run_blocking(self._calls.change(put_request(key, value), request_id))

    def cas(self, key: Text, revision: int, value: Text, request_id: str | None = None) -> int:
        """Writes a key only if its current revision is `revision`, and returns the new revision.

        Pass 0 to require that the key does not exist. Raises `ConditionFailed` on a mismatch.
        """
        return run_blocking(self._calls.change(cas_request(key, revision, value), request_id))

    def put_with(self, key: Text, value: Text, lease: LeaseOrId | None = None,
                 ttl: float | None = None, request_id: str | None = None) -> int:
        """Writes a key that expires with `lease` or after `ttl` seconds. Returns the revision."""
        request = expiring_put_request(key, value, lease, ttl)
        return run_blocking(self._calls.change(request, request_id))

    def delete(self, key: Text, request_id: str | None = None) -> int:
        """Deletes a key and returns the new revision. Raises `NotFound` if the key is missing."""
        return run_blocking(self._calls.change(delete_request(key), request_id))

    def delete_prefix(self, prefix: Text, request_id: str | None = None) -> int:
        """Atomically deletes all keys that start with `prefix`, and returns the revision."""
        return run_blocking(self._calls.change(delete_prefix_request(prefix), request_id))

    def compact(self, revision: int) -> None:
        """Discards the change history before `revision`."""
        run_blocking(self._calls.write(compact_request(revision), None))

    def txn(self, compares: Sequence[Fields] = (), then: Sequence[Fields] = (),
            otherwise: Sequence[Fields] = (), request_id: str | None = None) -> TxnResult:
        """Atomically runs `then` if all `compares` hold, and `otherwise` if they do not.

        Build the arguments with `Compare` and `Op`. Returns the JSON response as a dict. The dict,
        like its field "succeeded", is true only if all comparisons held.
        """
        return run_blocking(self._calls.txn(compares, then, otherwise, request_id))

    def status(self) -> Fields:
        """Returns the cluster's status as one node sees it, like `paxos status -o json`."""
        return run_blocking(self._calls.status())

    def export(self, prefix: Text = "") -> bytes:
        """Returns the keys and values under `prefix` as JSON Lines, all read at one revision."""
        return run_blocking(self._calls.export(prefix))

    def history(self, key: Text, prefix: bool = False, *, since: float | None = None,
                from_revision: int | None = None, user: str | None = None,
                values: bool = False, limit: int | None = None) -> History:
        """Returns the past changes to a key, with the user and age of each change.

        If `prefix` is true, `key` is treated as a prefix. `since` is the maximum age in seconds.
        """
        asking = self._calls.history(key, prefix, since, from_revision, user, values, limit)
        return run_blocking(asking)

    def import_lines(self, lines: bytes) -> int:
        """Imports the output of `export`, and returns the number of keys. It is safe to retry."""
        return run_blocking(self._calls.import_lines(lines))

    def watch(self, key: Text, prefix: bool = False, from_revision: int | None = None,
              initial: bool = False, previous: bool = False) -> Watch[Event]:
        """Watches a key or prefix for changes, starting now or at `from_revision`.

        During an outage, the watch waits and then resumes without missing a change.
        """
        start = from_revision or run_blocking(self._calls.revision()) + 1
        return Watch(self, EventCursor(key, prefix, start, initial, previous))

    def view(self, prefix: Text) -> View:
        """Returns a local copy of the keys under `prefix`, which stays up to date.

        A background thread loads the keys and then applies each revision atomically.
        """
        return View(self, prefix)

    @overload
    def observe(self, name: Text) -> Watch[Entry]: ...

    @overload
    def observe(self, name: Text, *, vacancies: bool) -> Watch[Entry | None]: ...

    def observe(self, name: Text, *, vacancies: bool = False) -> Watch[Any]:
        """Returns a watch that yields each successive leader of an election.

        An entry's `revision` is the leader's fencing token. If `vacancies` is true, the watch also
        yields None when there is no leader.
        """
        return Watch(self, LeaderCursor(name, vacancies))

    def lease(self, ttl: float, *, on_lost: Callable[[Lease], object] | None = None) -> Lease:
        """Grants a lease, and renews it until it is released."""
        return Lease(self, ttl)._notifying(on_lost)

    def register(self, key: Text, value: Text, ttl: float = 15, *,
                 check: Callable[[], object] | None = None,
                 check_interval: float = 5, check_failures: int = 1) -> Registration:
        """Registers a service by writing a key under a lease, and recreates the key if deleted.

        If `check` is given, it is called every `check_interval` seconds. The key is removed after
        `check_failures` failures in a row, until the check succeeds again.
        """
        registration = Registration(self, key, value, ttl)
        run_blocking(registration._start(BLOCKING, check, check_interval, check_failures))
        return registration

    def lock(self, name: Text, ttl: float = 15, wait: float | None = None, holders: int = 1, *,
             on_lost: Callable[[Lease], object] | None = None,
             cancel: Flag | None = None) -> Lease:
        """Acquires a lock, and returns a lease whose `token` is the fencing token.

        Raises `NotAcquired` if the lock is still taken after `wait` seconds. By default there is no
        time limit.
        """
        return self._hold("lock", [name], holders, ttl, wait, cancel)._notifying(on_lost)

    def elect(self, name: Text, value: Text, ttl: float = 15, wait: float | None = None, *,
              on_lost: Callable[[Lease], object] | None = None,
              cancel: Flag | None = None) -> Lease:
        """Waits to become the leader of an election, and returns the leader's lease.

        This works like `lock`, but also publishes `value` to clients that call `observe`.
        """
        return self._hold("elect", [name, value], None, ttl, wait, cancel)._notifying(on_lost)

    def lock_info(self, name: Text) -> LockInfo:
        """Returns the holders and waiters of a lock or an election."""
        return run_blocking(self._calls.lock_info(name))

    def close(self) -> None:
        """Releases the client's leases and locks, and closes its watches and connections."""
        run_blocking(close_client(self._calls))

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def _hold(self, verb: str, operands: Sequence[Text], holders: int | None, ttl: float,
              wait: float | None, cancel: Flag | None) -> Lease:
        def new_lease() -> Lease:
            # Bypass the constructor, which would grant a plain lease in a separate request.
            lease = Lease.__new__(Lease)
            lease._prepare(self)
            return lease
        return run_blocking(
            acquire_lock(new_lease, self._calls, verb, operands, holders, ttl, wait, cancel))


class Watch(BaseWatch[T], Iterator[T]):
    """An iterator over key changes or election leaders. Closing the watch stops the iteration."""

    def poll(self, timeout: float | None = None) -> T | None:
        """Returns the next item, or None if `timeout` seconds pass or the watch is closed.

        For a watch from `observe(vacancies=True)`, None means that there is no leader. Such a watch
        raises `TimeoutError` on a timeout, and `Closed` if it is closed.
        """
        return run_blocking(self._poll(BLOCKING, timeout))

    def __next__(self) -> T:
        found = run_blocking(self._next(BLOCKING, None))
        if found is None:
            raise StopIteration
        return found[0]

    def __enter__(self) -> Watch[T]:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class View(BaseView, Iterator[Snapshot]):
    """A live copy of the keys under a prefix. Iterating yields the latest state after changes."""

    def __init__(self, client: BaseClient, prefix: Text) -> None:
        self._reader = ThreadViewReader()
        super().__init__(client, prefix)

    def changed(self, timeout: float | None = None) -> Snapshot | None:
        """Waits for a change since this thread's last call, and returns the latest snapshot.

        Returns None if `timeout` seconds pass or the view is closed.
        """
        return run_blocking(self._changed(BLOCKING, self._reader, timeout))

    def __next__(self) -> Snapshot:
        found = self.changed()
        if found is None:
            raise StopIteration
        return found

    def __enter__(self) -> View:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()


class Registration(BaseRegistration):
    """A service's key, which is maintained in the background until `release` is called.

    `error` holds the most recent failure. It is reset once the key is confirmed to exist.
    """

    def release(self) -> None:
        """Deletes the key by revoking its lease. A key that another instance took over is kept."""
        run_blocking(self._release(Calls(self._client, BLOCKING)))

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()


class _LostEvent(threading.Event):
    """An event that records whether the program has found it set."""

    was_seen = False

    def is_set(self) -> bool:
        is_set = super().is_set()
        if is_set:
            self.was_seen = True
        return is_set

    def wait(self, timeout: float | None = None) -> bool:
        is_set = super().wait(timeout)
        if is_set:
            self.was_seen = True
        return is_set


class Lease(BaseLease):
    """A lease that a background thread renews until `release` is called or its `with` block exits.

    If the lease holds a lock, `token` is the fencing token and `key` is the lock's key.
    `lost_event` is set when the lease is lost or released.

    A lock serves one `with` block. Leaving the block raises `Lost` if the lock was lost without the
    program having seen it.
    """

    def __init__(self, client: Client, ttl: float) -> None:
        self._prepare(client)
        run_blocking(self._grant(client._calls, ttl))

    def _prepare(self, client: Client) -> None:
        super().__init__(client)
        self.client = client
        self.lost_event = _LostEvent()

    def lost(self, timeout: float | None = None) -> bool:
        """Waits until the lease is lost or released. Returns False after `timeout` seconds."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self.is_lost():
            if deadline is not None and time.monotonic() >= deadline:
                return False
            self.lost_event.wait(0.05)
        return True

    def on_lost(self, callback: Callable[[Lease], object]) -> None:
        """Registers `callback(lease)` to run on a new thread when the lease is lost.

        If the lease is already lost, the callback runs immediately. `release` does not trigger it.
        """
        def notify() -> None:
            try:
                start_thread("lost", run_callback, lambda: callback(self))
            except LocalError:
                # This may be the thread that renews the lease, which must survive the callback.
                try:
                    run_callback(lambda: callback(self))
                except BaseException:
                    with contextlib.suppress(OSError, ValueError):
                        traceback.print_exc()
        self._listen(notify)

    def release(self) -> None:
        """Revokes the lease. If no node responds, the lease expires after its TTL instead.

        In a forked child process, this does not revoke a lease inherited from the parent.
        """
        run_blocking(self._release(self.client._calls))

    def __enter__(self) -> Lease:
        run_blocking(self._enter(self.client._calls))
        return self

    def __exit__(self, *_error: object) -> None:
        may_raise = not any(_error) and not self.lost_event.was_seen
        run_blocking(self._leave(self.client._calls, may_raise))

    def _notifying(self, callback: Callable[[Lease], object] | None) -> Lease:
        if callback:
            self.on_lost(callback)
        return self

    def _show_lost(self, is_lost: bool) -> None:
        (self.lost_event.set if is_lost else self.lost_event.clear)()

    def _after_fork(self) -> None:
        super()._after_fork()
        # The child has no renewal thread and cannot see the parent's renewals, so nothing would
        # update the inherited event.
        self.lost_event = _LostEvent()
