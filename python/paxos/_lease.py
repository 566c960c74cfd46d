"""Acquires and renews leases and locks, and detects when they are lost."""

from __future__ import annotations

import contextlib
import math
import os
import socket
import sys
import threading
import time
from typing import Callable, Sequence, TypeVar

from ._calls import Calls
from ._cluster import RENEWALS, BaseClient
from ._dials import DIAL_POLL_SECONDS
from ._errors import (Closed, Denied, Error, LocalError, Lost, NoQuorum, NotAcquired, NotFound,
                      SshError, UnknownOutcome, failure)
from ._messages import Request, contend_request, grant_request, renew_request, revoke_request
from ._process import ProcessBound
from ._requests import RETRIED, StreamFailover
from ._txn import Compare
from ._values import Fields, HasLeaseId, Text, field, parse_response
from ._waiting import BLOCKING, Flag, check_cancel, run_blocking, start_thread

AnyLease = TypeVar("AnyLease", bound="BaseLease")

NOTE_BYTES_MAX = 200
# The client picks a random id for each lease. These ids start far above the ids that the
# cluster assigns.
OWN_IDS_FROM = 1 << 62
RETRY_SECONDS = 0.2
# The maximum interval between expiry checks. One long sleep would be unsafe, because timers stop
# while the machine is suspended.
CHECK_SECONDS = 0.5


def clocks() -> Sequence[float]:
    """Reads two clocks: one that NTP cannot slow down, and one that keeps running in suspend."""
    names = "CLOCK_MONOTONIC_RAW", "CLOCK_BOOTTIME"
    return [time.clock_gettime(getattr(time, name, time.CLOCK_MONOTONIC)) for name in names]


def holder_note() -> str:
    """Returns the description of this process that other clients see in `lock_info`."""
    program = os.path.basename((getattr(sys, "argv", None) or [""])[0]) or "python"
    place = f", pid {os.getpid()} on {socket.gethostname()}"
    room = max(NOTE_BYTES_MAX - len(place.encode(errors="replace")), 0)
    name = "".join(letter if letter.isprintable() else "?" for letter in program)
    note = name.encode()[:room] + place.encode(errors="replace")
    return note[:NOTE_BYTES_MAX].decode(errors="ignore")


def random_lease_id() -> str:
    """Chooses the id of a new lease.

    A cluster that is deployed again assigns the same ids as its predecessor, so the holder of an
    assigned id could renew or revoke another client's lease.
    """
    return f"{int.from_bytes(os.urandom(8), 'big') >> 2 | OWN_IDS_FROM:016x}"


def closed_in_wait() -> Closed:
    return Closed("the client was closed while waiting", "create a new client")


class BaseLease(HasLeaseId, ProcessBound):
    """The base class of the blocking lease and the asyncio lease.

    A timer thread tracks expiry and never waits for the network. Each renewal runs on its own
    thread, so a slow renewal can still succeed while the next node is being tried.
    """

    ttl: int

    def __init__(self, client: BaseClient) -> None:
        self.token: int | None = None
        self.key: bytes | None = None
        self._client, self._sent = client, clocks()
        self._is_ours = True
        self._ended = self._released = self._is_reported = False
        # Whether the program has been told of the loss, and whether a `with` block is running.
        self._is_loss_seen = self._is_entered = False
        # Whether the release found that the lease was gone, which no renewal may have noticed yet.
        self._was_already_revoked = False
        self._listeners: list[Callable[[], object]] = []
        self._mutex = threading.RLock()
        self._changed = threading.Event()
        self._retry_at = 0.0
        self._renewal_node: str | None = None

    def is_lost(self) -> bool:
        """Returns whether the holder must stop relying on the lease.

        As a safety margin, this becomes true before the lease can expire in the cluster. The margin
        is a fifth of the TTL (at most 5 seconds), plus 1% of the TTL.
        """
        is_lost = self._has_lapsed()
        if is_lost:
            self._is_loss_seen = True
        return is_lost

    def is_held(self) -> Fields:
        """Returns a transaction condition that is true only while this lock is held."""
        if self.key is None or self.token is None:
            raise ValueError("this lease holds no lock")
        # A key that is written without its lease keeps its create revision, but has lost the lock.
        return {**Compare.create_revision(self.key, "=", self.token), "lease": self.id}

    def _has_lapsed(self) -> bool:
        """Like `is_lost`, but the program does not learn the result."""
        with self._mutex:
            return self._ended or self._seconds_left() < 0

    def _age(self) -> float:
        return max(now - then for now, then in zip(clocks(), self._sent))

    def _seconds_left(self) -> float:
        return 0.99 * self.ttl - min(self.ttl / 5, 5) - self._age()

    def _after_fork(self) -> None:
        self._is_ours, self._listeners = False, []
        self._mutex, self._changed = threading.RLock(), threading.Event()

    def _show_lost(self, is_lost: bool) -> None:
        """Sets or clears `lost_event`. Subclasses override this method."""

    def _listen(self, listener: Callable[[], object]) -> None:
        with self._mutex:
            self._listeners.append(listener)
            is_late = self._is_reported and not self._released
        if is_late:
            self._is_loss_seen = True
            listener()

    def _report(self) -> None:
        with self._mutex:
            is_lost = self._has_lapsed()
            if is_lost == self._is_reported:
                return
            self._is_reported = is_lost
            self._show_lost(is_lost)
            listeners = list(self._listeners) if is_lost and not self._released else []
            self._is_loss_seen |= bool(listeners)
        for listener in listeners:
            listener()

    def _end(self) -> None:
        self._ended = True
        self._changed.set()

    async def _enter(self, calls: Calls) -> None:
        """Begins a `with` block, or raises if the block would run without the lock."""
        with self._mutex:
            if self._released:
                raise Lost("this lock or lease has been released",
                           "call lock(), elect() or lease() again for each `with` block")
            # Leaving either block would release the lock while the other block is still running.
            if self.key and self._is_entered:
                raise failure("usage", "another `with` block is using this lock",
                              "call lock() or elect() for each `with` block")
            self._is_entered = True
            is_lost = self.key and self._has_lapsed()
        if is_lost:
            await self._release(calls)
            raise Lost("the lock was lost before the `with` block", "acquire the lock again")

    async def _leave(self, calls: Calls, may_raise: bool) -> None:
        """Ends a `with` block. Raises `Lost` if the program is unaware that it lost the lock."""
        is_unaware = self.key and self._is_ours and not (self._released or self._is_loss_seen)
        try:
            # The key may have been deleted since the last renewal.
            if may_raise and is_unaware and not self._has_lapsed():
                await self._check_key(calls)
            has_lapsed = self._has_lapsed()
        except GeneratorExit:
            raise
        except BaseException:
            await self._release(calls)
            raise
        await self._release(calls)
        if may_raise and is_unaware and (has_lapsed or self._was_already_revoked):
            raise Lost("the lock was lost during the `with` block",
                       "another client may have held it meanwhile, so check the block's work")

    async def _grant(self, calls: Calls, ttl: float) -> None:
        self._start(await calls.write(grant_request(random_lease_id(), ttl, holder_note()), None))

    async def _contend(self, calls: Calls, ttl: float, operands: Sequence[Text],
                       holders: int | None) -> Fields:
        """Grants the lease and joins the lock's queue in a single write."""
        self.id = random_lease_id()
        request = contend_request(self.id, ttl, holder_note(), operands, holders)
        # Register the lease now, so that `close` revokes it even if the response is still pending.
        self._client._leases.add(self)
        try:
            joined = await calls.write(request, None)
            self._start(joined)
            return joined
        except GeneratorExit:
            raise
        except BaseException as error:
            self._client._leases.discard(self)
            if self._released and isinstance(error, Error):
                raise closed_in_wait() from None
            if not isinstance(error, Error) or isinstance(error, (UnknownOutcome, LocalError)):
                await self._release(calls)  # The write may have added us to the lock's queue.
            raise

    def _start(self, granted: Fields) -> None:
        client = self._client
        self.id, self.ttl = granted["lease"], granted["ttl_seconds"]
        self._bind()
        client._link(RENEWALS, client._first_node())
        client._leases.add(self)
        try:
            start_thread("lease", self._keep)
        except LocalError:
            client._leases.discard(self)
            raise

    async def _release(self, calls: Calls | None) -> bool:
        """Stops renewing the lease, and also revokes it if `calls` is given.

        Returns False if the revocation failed, for example because no node responded.
        """
        self._released = True
        self._end()
        self._report()
        self._client._leases.discard(self)
        try:
            if calls and self._is_ours:
                await calls.call(revoke_request(self.id))
        except Error as error:
            self._was_already_revoked = isinstance(error, NotFound) and not error._follows_attempt
            return isinstance(error, (NotFound, Denied))
        except GeneratorExit:
            raise
        except BaseException:
            self._revoke_in_background()
            raise
        return True

    def _revoke_in_background(self) -> None:
        """Finishes a revocation that was interrupted, for example because its task was cancelled.

        Until then the lease stays in the client's list, so that `close` revokes it too.
        """
        def revoke() -> None:
            with contextlib.suppress(Error):
                run_blocking(Calls(client, BLOCKING).call(revoke_request(self.id)))
            client._leases.discard(self)

        client = self._client
        client._leases.add(self)
        with contextlib.suppress(LocalError):
            start_thread("revocation", revoke)

    async def _hold(self, calls: Calls, verb: str, operands: Sequence[Text], holders: int | None,
                    ttl: float, deadline: float | None, cancel: Flag | None) -> None:
        """Grants this lease and acquires a lock with it. Releases the lease on failure."""
        check_cancel(cancel)
        joined = await self._contend(calls, ttl, operands, holders)
        flags = [f"--lease={self.id}", *([] if holders is None else [f"--holders={holders}"])]
        try:
            check_cancel(cancel)
            # After a slow response, the lease may already count as lost. Querying the lock again
            # then gives the first renewal time to complete.
            held = joined if "token" in joined and not self._has_lapsed() else None
            held = held or await wait_for_lock(calls, verb, operands, flags, deadline, cancel)
            with self._mutex:
                self.token, self.key = held["token"], field(held, "key")
                if self._has_lapsed():
                    raise Lost("the lease was not renewed in time", "acquire the lock again")
        except GeneratorExit:
            self._end()
            raise
        except BaseException as error:
            was_closed = self._released
            await self._release(calls)
            if was_closed and isinstance(error, Error):
                raise closed_in_wait() from None
            raise

    def _keep(self) -> None:
        while True:
            if not self._is_ours:
                return  # Green threads survive a fork, but the child must not renew the lease.
            self._changed.clear()
            with self._mutex:
                # A lost lock stays lost, because its holder may already have stopped. A plain lease
                # can recover if a later renewal succeeds.
                if self._ended or (self.key and self._has_lapsed()):
                    break
            self._report()
            due = max(self.ttl / 3 - self._age(), self._retry_at - time.monotonic())
            if due <= 0:
                self._start_renewal()
                continue
            left = self._seconds_left()
            self._changed.wait(min(due, CHECK_SECONDS, left if left >= 0 else due))
        self._ended = True
        if not self._released:
            self._client._leases.discard(self)
        self._report()

    def _start_renewal(self) -> None:
        if not self._client._dials.try_dial(RENEWALS, self._client.nodes):
            self._retry_at = time.monotonic() + DIAL_POLL_SECONDS
            return
        self._retry_at = time.monotonic() + min(max(self.ttl / 8, 0.4), 2)
        if self._renewal_node:
            self._client._fail_over(self._renewal_node)
        try:
            self._renewal_node = self._client._first_node()
            start_thread("renewal", self._renew, self._renewal_node)
        except Closed:
            self._end()
        except LocalError:
            # Renew on this thread. Python 3.12 cannot start threads after the main thread has
            # exited.
            if self._renewal_node:
                self._renew(self._renewal_node)

    def _renew(self, node: str) -> None:
        calls, sent = Calls(self._client, BLOCKING), clocks()
        request, limit = renew_request(self.id), max(self._client.timeout, 0.1)
        try:
            first, node = node, run_blocking(calls.node())
            if self._renewal_node == first:
                self._renewal_node = node
            run_blocking(calls.ask(node, request, limit, RENEWALS))
        except (NotFound, Denied, Closed):
            self._end()
            return
        except Error as error:
            self._client._dials.record(node, error)
            if self._renewal_node == node:
                if not isinstance(error, RETRIED):
                    self._renewal_node = None
                # A waiter keeps renewing throughout an outage, so hurry only until the TTL is over.
                if self._age() < self.ttl:
                    self._retry_at = min(self._retry_at, time.monotonic() + RETRY_SECONDS)
                self._changed.set()
            return
        self._client._dials.responded()
        with self._mutex:
            # Count the TTL from when the renewal was sent, not from when the response arrived.
            if not (self.key and self._has_lapsed()):
                self._sent = max(sent, self._sent, key=lambda times: times[0])
            self._renewal_node, self._retry_at = None, 0.0
        self._changed.set()
        run_blocking(self._check_key(calls))

    async def _check_key(self, calls: Calls) -> None:
        if not self.key or self._ended:
            return
        try:
            if not (await calls.txn([self.is_held()], [], [], None))["succeeded"]:
                self._end()
        except Denied:
            self._end()
        except Error:
            pass


async def acquire_lock(new_lease: Callable[[], AnyLease], calls: Calls, verb: str,
                       operands: Sequence[Text], holders: int | None, ttl: float,
                       wait: float | None, cancel: Flag | None) -> AnyLease:
    """Waits for a lock. If the waiter loses its lease or key, it queues again with a new lease."""
    deadline = None if wait is None else time.monotonic() + wait
    was_queued = False

    def is_late() -> bool:
        return deadline is not None and time.monotonic() >= deadline

    while True:
        lease = new_lease()
        try:
            await lease._hold(calls, verb, operands, holders, ttl, deadline, cancel)
            return lease
        except (NotFound, Lost) as error:
            if is_late() and isinstance(error, Lost):
                raise
            if is_late():
                raise NotAcquired("the lock was not acquired: the lease expired during the wait",
                                  "wait longer with wait=") from None
            was_queued = True
        except RETRIED as error:
            if is_late() or not was_queued or isinstance(error, SshError):
                raise
        await calls.waiting.sleep(RETRY_SECONDS)
        if calls.client._closing:
            raise closed_in_wait()


async def wait_for_lock(calls: Calls, verb: str, operands: Sequence[Text], flags: Sequence[str],
                        deadline: float | None, cancel: Flag | None) -> Fields:
    failover = StreamFailover(calls.client)
    while True:
        check_cancel(cancel)
        left = None if deadline is None else max(deadline - time.monotonic(), 0)
        wait = [] if left is None else [f"--wait={left:.3f}"]
        node, started = await calls.node(), time.monotonic()
        try:
            request = Request(verb, operands, [*flags, *wait])
            for line in await calls.all_lines(node, request, cancel=cancel):
                return parse_response(line)
        except RETRIED as error:
            failover.lasted(started)
            if not failover.leave(node, error) or (left == 0 and isinstance(error, LocalError)):
                raise
        if left == 0:
            raise NoQuorum("timed out waiting for a node to respond")
        while await failover.pauses(calls.waiting, deadline or math.inf):
            check_cancel(cancel)


async def close_client(calls: Calls) -> None:
    calls.client._closing = True  # Prevents registrations from acquiring new leases.
    leases = {lease for lease in calls.client._leases.copy() if isinstance(lease, BaseLease)}
    await revoke_and_disconnect(calls, leases)


async def revoke_and_disconnect(calls: Calls, leases: set[BaseLease]) -> None:
    """If the task is cancelled meanwhile, a thread finishes the work."""
    client, is_handed_over = calls.client, False
    try:
        for lease in leases:
            await lease._release(None)
        for lease in leases:
            if not await lease._release(calls):
                break  # The cluster is unavailable, so let the remaining leases expire.
    except GeneratorExit:
        raise
    except BaseException:
        if calls.waiting is not BLOCKING:
            with contextlib.suppress(LocalError):
                start_thread("closing", lambda: run_blocking(
                    revoke_and_disconnect(Calls(client, BLOCKING), leases)))
                is_handed_over = True
        raise
    finally:
        if not is_handed_over:
            client._disconnect()
