"""Service registration: maintains a key in the cluster while a service instance is running.

The first write takes the key over by overwriting it. After that, the key is only recreated if it
is missing, so that an old instance never overwrites the key of its successor.
"""

from __future__ import annotations

import math
import time
from typing import Callable

from ._calls import Calls
from ._cluster import BaseClient
from ._errors import (Busy, Closed, Compacted, Denied, Error, NoListener, NoQuorum, NotFound,
                      UnknownOutcome)
from ._lease import RETRY_SECONDS, BaseLease
from ._process import ProcessBound
from ._requests import DENIED_SECONDS, LOG
from ._txn import Compare, Op
from ._values import Event, Text, as_bytes
from ._waiting import (BLOCKING, FLAG_SECONDS, Waiters, Waiting, run_blocking, run_callback,
                       start_thread)
from ._watch import BaseWatch, EventCursor

# The maximum delay between retries, and thus roughly the time to restore the key after an outage.
BACKOFF_SECONDS_MAX = 2

# Transient errors. `register` does not raise them, so that a service can start during an outage.
TRANSIENT_ERRORS = (NoQuorum, Busy, UnknownOutcome, NoListener, NotFound)


class BaseRegistration(ProcessBound):
    """The base class of the blocking registration and the asyncio registration.

    One thread maintains the key. The health check runs on a second thread, so that the first thread
    can remove the key if the check hangs.
    """

    def __init__(self, client: BaseClient, key: Text, value: Text, ttl: float) -> None:
        client._first_node()
        self.error: BaseException | None = None
        self._client, self._ttl = client, ttl
        self._key, self._value = as_bytes(key), as_bytes(value)
        self._lease: BaseLease | None = None
        self._watch: BaseWatch[Event] | None = None
        self._waiters = Waiters()
        self._healthy_until = math.inf
        self._takes_over = True
        # The request id of the first write, if its outcome is unknown.
        self._pending_request_id: str | None = None
        self._has_key = self._has_tried = self._released = False
        self._bind()

    def is_registered(self) -> bool:
        """Returns whether this registration owned the key when last checked, with a live lease."""
        lease = self._lease
        return self._has_key and lease is not None and not lease.is_lost()

    async def _start(self, waiting: Waiting, check: Callable[[], object] | None,
                     interval: float, failures_max: int) -> None:
        """Starts the background threads.

        Without a health check, also waits for the first write, and raises any permanent error.
        """
        if not interval > 0:
            raise ValueError("the check interval must be greater than 0")
        if not failures_max >= 1:
            raise ValueError("the number of check failures must be at least 1")
        try:
            if check:
                self._healthy_until = -math.inf
                start_thread("check", self._run_checks, check, interval, failures_max)
            start_thread("registration", self._keep, not check)
            if not check:
                await self._waiters.until(waiting, lambda: self._has_tried, None)
                if (error := self.error) and not isinstance(error, TRANSIENT_ERRORS):
                    raise error
        except BaseException:
            self._released = True
            raise

    async def _release(self, calls: Calls) -> None:
        lease, self._released = self._lease, True
        self._waiters.wake()
        if lease:
            await lease._release(calls)

    def _after_fork(self) -> None:
        self._released, self._waiters = True, Waiters()

    def _should_stop(self) -> bool:
        return self._released or self._client._closing

    def _pause(self, seconds: float) -> None:
        run_blocking(self._waiters.until(BLOCKING, self._should_stop, seconds))

    def _run_checks(self, check: Callable[[], object], interval: float, failures_max: int) -> None:
        has_raised = False
        # The service is unhealthy until its first check has passed.
        failures = failures_max
        while not self._should_stop():
            try:
                passed, has_raised = bool(run_callback(check, self._ttl)), False
            except BaseException as error:
                if not has_raised and not self._should_stop():
                    LOG.warning("the check of the registration %r has failed: %r", self._key, error)
                passed, has_raised, self.error = False, True, error
            failures = 0 if passed else failures + 1
            deadline = time.monotonic() + interval + self._ttl
            self._healthy_until = deadline if failures < failures_max else -math.inf
            self._pause(interval)

    def _keep(self, is_awaited: bool) -> None:
        calls, backoff, logged = Calls(self._client, BLOCKING), RETRY_SECONDS, None
        try:
            while not self._should_stop():
                try:
                    run_blocking(self._step(calls))
                    backoff = RETRY_SECONDS
                    logged = logged if self.error else None
                    self._report_attempt()
                except Error as error:
                    self.error = error
                    is_raised = (is_awaited and not self._has_tried
                                 and not isinstance(error, TRANSIENT_ERRORS))
                    # The next step overcomes these, with a new watch or a new lease.
                    is_routine = isinstance(error, (Compacted, NotFound))
                    is_new = logged != error.code and not self._should_stop()
                    if is_new and not (is_raised or is_routine):
                        LOG.warning("the registration of %r fails, and retries: %s", self._key,
                                    error)
                        logged = error.code
                    self._stop_watching()
                    self._report_attempt()
                    self._pause(DENIED_SECONDS if isinstance(error, Denied) else backoff)
                    backoff = min(2 * backoff, BACKOFF_SECONDS_MAX)
        finally:
            self._report_attempt()
            run_blocking(self._withdraw(calls))

    def _report_attempt(self) -> None:
        if not self._has_tried:
            self._has_tried = True
            self._waiters.wake()

    async def _step(self, calls: Calls) -> None:
        if time.monotonic() > self._healthy_until or (self._lease and self._lease._ended):
            await self._withdraw(calls)
            self._pause(FLAG_SECONDS)
        elif not self._watch:
            cursor = EventCursor(self._key, False, await self._put(calls) + 1, False, False)
            self._watch = BaseWatch(self._client, cursor)
        elif await self._watch._next(BLOCKING, FLAG_SECONDS):
            await self._put(calls)

    async def _put(self, calls: Calls) -> int:
        """Ensures that the key exists, and returns a revision at which it does.

        The key may belong to this registration or to a successor.
        """
        if not (lease := self._lease):
            lease = BaseLease(self._client)
            await lease._grant(calls, self._ttl)
            self._lease = lease
        if self._should_stop():
            raise Closed("the registration is no longer active")
        put = Op.put(self._key, self._value, lease=lease)
        try:
            if self._takes_over:
                response = await calls.txn([], [put], [], self._pending_request_id)
            else:
                response = await calls.txn([Compare.absent(self._key)], [put],
                                           [{**Op.get(self._key), "keys_only": True}], None)
        except UnknownOutcome as error:
            self._pending_request_id = error.request_id
            raise
        except NotFound:
            lease._end()
            raise
        self._has_key = response["succeeded"] or any(
            item.get("lease") == lease.id for got in response.get("results", ())
            for item in got["items"])
        self._takes_over, self.error = False, None
        return int(response["revision"])

    async def _withdraw(self, calls: Calls) -> None:
        self._stop_watching()
        self._has_key = False
        if self._pending_request_id:
            # Do not overwrite the key again. The first write may have been applied, and a successor
            # may have taken over since.
            self._takes_over = False
        if self._lease:
            await self._lease._release(calls)
            self._lease = None

    def _stop_watching(self) -> None:
        if self._watch:
            self._watch.close()
        self._watch = None
