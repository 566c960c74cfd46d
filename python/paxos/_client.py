"""The client for threads."""

from __future__ import annotations

import threading
import time
from typing import Any, Callable, Iterator, List, Sequence, overload

from ._calls import Calls
from ._cluster import BaseClient
from ._errors import LocalError
from ._lease import BaseLease, close_client
from ._register import BaseRegistration
from ._values import Entry, Event, Fields, History, LeaseOrId, LockInfo, Text, entry
from ._view import BaseView, Snapshot
from ._waiting import BLOCKING, Flag, T, run_blocking, start_thread
from ._watch import BaseWatch, EventCursor, LeaderCursor


class Client(BaseClient):
    """A cluster, reached by the ssh_config that `paxos-ctl deploy` writes, or by a sidecar.

    Any number of threads may share a client, and it goes on working on both sides of a fork.
    Each call tries the nodes for `timeout` seconds, beginning with `nodes[0]`.
    """

    @property
    def _calls(self) -> Calls:
        return Calls(self, BLOCKING)

    def get(self, key: Text) -> Entry:
        """Reads a key. Raises `NotFound` if it does not exist."""
        return run_blocking(self._calls.get(key))

    def get_at(self, key: Text, revision: int) -> Entry:
        """Reads a key as it was at a revision."""
        return run_blocking(self._calls.get(key, f"--revision={revision}"))

    def list(self, prefix: Text = "") -> List[Entry]:
        """All keys that start with the prefix, in order, at one revision."""
        return [entry(item) for item in run_blocking(self._calls.list(prefix))]

    def count(self, prefix: Text = "") -> int:
        """How many keys start with the prefix."""
        return run_blocking(self._calls.count(prefix))

    def put(self, key: Text, value: Text, request_id: str | None = None) -> int:
        """Writes a key, whatever it holds. Returns its new revision, as all writes do."""
        return run_blocking(self._calls.put(key, value, request_id))

    def cas(self, key: Text, revision: int, value: Text, request_id: str | None = None) -> int:
        """Writes a key only if it still has this revision; with 0, only if it does not exist."""
        return run_blocking(self._calls.cas(key, revision, value, request_id))

    def put_with(self, key: Text, value: Text, lease: LeaseOrId | None = None,
                 ttl: float | None = None, request_id: str | None = None) -> int:
        """Writes a key that ends with this lease, or after `ttl` seconds."""
        return run_blocking(self._calls.put_with(key, value, lease, ttl, request_id))

    def delete(self, key: Text, request_id: str | None = None) -> int:
        """Removes a key. Raises `NotFound` if it does not exist."""
        return run_blocking(self._calls.delete(key, request_id))

    def delete_prefix(self, prefix: Text, request_id: str | None = None) -> int:
        """Removes all keys that start with the prefix, in one revision."""
        return run_blocking(self._calls.delete(prefix, request_id, "--prefix"))

    def compact(self, revision: int) -> None:
        """Drops the history before a revision."""
        run_blocking(self._calls.compact(revision))

    def txn(self, compares: Sequence[Fields] = (), then: Sequence[Fields] = (),
            otherwise: Sequence[Fields] = (), request_id: str | None = None) -> Fields:
        """Takes and returns the objects of the JSON form, which `Compare` and `Op` build."""
        return run_blocking(self._calls.txn(compares, then, otherwise, request_id))

    def export(self, prefix: Text = "") -> bytes:
        """The keys under the prefix as lines of JSON, all at one revision."""
        return run_blocking(self._calls.export(prefix))

    def history(self, key: Text, prefix: bool = False, *, since: float | None = None,
                from_revision: int | None = None, user: str | None = None,
                values: bool = False, limit: int | None = None) -> History:
        """Who changed the key or the keys under it, and when. `since` is in seconds."""
        asking = self._calls.history(key, prefix, since, from_revision, user, values, limit)
        return run_blocking(asking)

    def import_lines(self, lines: bytes) -> int:
        """Writes the keys of an export, and returns how many. It does no harm twice."""
        return run_blocking(self._calls.import_lines(lines))

    def watch(self, key: Text, prefix: bool = False, from_revision: int | None = None,
              initial: bool = False, previous: bool = False) -> Watch[Event]:
        """Every change from this call on, or from a revision. Waits while the cluster is down."""
        start = from_revision or run_blocking(self._calls.revision()) + 1
        return Watch(self, EventCursor(key, prefix, start, initial, previous))

    def view(self, prefix: Text) -> View:
        """All keys under the prefix, kept current by whole revisions. It loads in a thread."""
        return View(self, prefix)

    @overload
    def observe(self, name: Text) -> Watch[Entry]: ...

    @overload
    def observe(self, name: Text, *, vacancies: bool) -> Watch[Entry | None]: ...

    def observe(self, name: Text, *, vacancies: bool = False) -> Watch[Any]:
        """Each leader of an election; `revision` is its token. A vacancy is None, if asked for."""
        return Watch(self, LeaderCursor(name, vacancies))

    def lease(self, ttl: float, *, on_lost: Callable[[Lease], object] | None = None) -> Lease:
        """Grants a lease, and renews it until it is released."""
        return Lease(self, ttl)._notifying(on_lost)

    def register(self, key: Text, value: Text, ttl: float = 15, *,
                 check: Callable[[], object] | None = None,
                 check_interval: float = 5) -> Registration:
        """Writes a key under a lease, and again whenever it is absent, while `check()` is true."""
        registration = Registration(self, key, value, ttl)
        run_blocking(registration._start(BLOCKING, check, check_interval))
        return registration

    def lock(self, name: Text, ttl: float = 15, wait: float | None = None, holders: int = 1, *,
             on_lost: Callable[[Lease], object] | None = None,
             cancel: Flag | None = None) -> Lease:
        """Waits for a lock, at most `wait` seconds. The lease that it returns has its `token`."""
        return self._hold("lock", [name], holders, ttl, wait, cancel)._notifying(on_lost)

    def elect(self, name: Text, value: Text, ttl: float = 15, wait: float | None = None, *,
              on_lost: Callable[[Lease], object] | None = None,
              cancel: Flag | None = None) -> Lease:
        """Waits to become the leader: a lock with a value that `observe` shows."""
        return self._hold("elect", [name, value], None, ttl, wait, cancel)._notifying(on_lost)

    def lock_info(self, name: Text) -> LockInfo:
        """Who holds a lock or leads an election, and who waits."""
        return run_blocking(self._calls.lock_info(name))

    def close(self) -> None:
        """Releases its leases and locks, and ends its watches and connections."""
        run_blocking(close_client(self._calls))

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def _hold(self, verb: str, operands: Sequence[Text], holders: int | None, ttl: float,
              wait: float | None, cancel: Flag | None) -> Lease:
        deadline = None if wait is None else time.monotonic() + wait
        lease = Lease.__new__(Lease)  # Its constructor would ask for a grant alone.
        lease._prepare(self)
        run_blocking(lease._hold(self._calls, verb, operands, holders, ttl, deadline, cancel))
        return lease


class Watch(BaseWatch[T], Iterator[T]):
    """An iterator of events or of leaders. It ends when it is closed."""

    def poll(self, timeout: float | None = None) -> T | None:
        """The next one; None after `timeout` seconds, or if the watch is closed.

        Where None is a vacancy, it raises `TimeoutError` or `Closed` instead.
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
    """The keys under a prefix, kept current. It yields the newest state after changes."""

    def changed(self, timeout: float | None = None) -> Snapshot | None:
        """Waits for a state that it has not returned yet. None at the timeout, or if closed."""
        return run_blocking(self._changed(BLOCKING, timeout))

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
    """A key that is kept until `release`. `error` is the last failure since the key was seen."""

    def release(self) -> None:
        """Revokes its own lease, so the key of a successor stays."""
        run_blocking(self._release(Calls(self._client, BLOCKING)))

    def __enter__(self) -> Registration:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()


class Lease(BaseLease):
    """A lease that a thread renews until `release`, or the end of its `with` block.

    That of a lock has the fencing `token`, and the lock's `key`. `lost_event` is set when it is
    lost or released.
    """

    def __init__(self, client: Client, ttl: float) -> None:
        self._prepare(client)
        run_blocking(self._grant(client._calls, ttl))

    def _prepare(self, client: Client) -> None:
        super().__init__(client)
        self.client = client
        self.lost_event = threading.Event()

    def lost(self, timeout: float | None = None) -> bool:
        """Waits until it is lost or released. False if `timeout` seconds passed first."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self.is_lost():
            if deadline is not None and time.monotonic() >= deadline:
                return False
            self.lost_event.wait(0.05)
        return True

    def on_lost(self, callback: Callable[[Lease], object]) -> None:
        """Has a thread call `callback(lease)` when it is lost, or now if it is; not at release."""
        def notify() -> None:
            try:
                start_thread("lost", callback, self)
            except LocalError:
                callback(self)
        self._listen(notify)

    def release(self) -> None:
        """Revokes it. If no node answers, it ends by its TTL. A child of a fork revokes nothing."""
        run_blocking(self._release(self.client._calls))

    def __enter__(self) -> Lease:
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()

    def _notifying(self, callback: Callable[[Lease], object] | None) -> Lease:
        if callback:
            self.on_lost(callback)
        return self

    def _show_lost(self, is_lost: bool) -> None:
        (self.lost_event.set if is_lost else self.lost_event.clear)()

    def _after_fork(self) -> None:
        super()._after_fork()
        # No thread is left to set it, and this process does not see the parent's renewals.
        self.lost_event = threading.Event()
