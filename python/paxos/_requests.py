"""Sends requests, failing over from node to node until a node responds or the timeout expires.

A request is sent either as a frame on a shared connection (a "link"), or as a standalone command.
The `lane` argument selects the link: ordinary calls and lease renewals each have their own.

Every attempt may use all of the remaining time. If it is late, the request is also sent to the
next node, and the first definite result wins. This is known as hedging.
"""

from __future__ import annotations

import contextlib
import logging
import math
import os
import time

from ._attempt import GRACE_SECONDS, Attempt, CommandAttempt
from ._channel import Channel
from ._cluster import CALLS, INDIRECT_SECONDS_MIN, RENEWALS, BaseClient
from ._dials import DIAL_POLL_SECONDS
from ._errors import (Busy, CertificateLapsed, Closed, ConditionFailed, Denied, Error, Incomplete,
                      LocalError, NoHost, NoListener, NoQuorum, NoSpace, NotFound, SessionExpired,
                      SshError, UnknownOutcome)
from ._frames import FRAME_IDS
from ._link import Link, LinkAttempt
from ._messages import OPERAND_BYTES_MAX, Request
from ._probe import PROBE_POLL_SECONDS
from ._session import Session, random_id
from ._values import Fields, parse_response
from ._waiting import FLAG_SECONDS, Flag, Waiting, check_cancel

LOG = logging.getLogger("paxos")

# The errors after which another node or a later attempt may succeed.
RETRIED = (NoQuorum, Busy, UnknownOutcome, SshError, NoListener, NoHost)

# The pause after a failed attempt, which is also the shortest timeout of an attempt.
RETRY_PAUSE_SECONDS = 0.1
# How often late attempts are checked. A call can wait for only one connection at a time.
LATE_POLL_SECONDS = 0.02

# The number of responses that pay for one hedge, so that hedges add at most a fifth to the requests
# of an overloaded cluster. A client may make HEDGES_OWED_MAX hedges before it has paid for them.
RESPONSES_PER_HEDGE, HEDGES_OWED_MAX = 6, 6

# A larger request exceeds the node's limits. As a frame, it might make the node close the link.
REQUEST_BYTES_MAX = 2 << 20

# ssh reads a file of at most this size with one system call.
SINGLE_READ_BYTES = 8192
EXPORT_START = b'{"export":"begin"'

# A stream pauses this long before it tries the next node. After each round through all nodes it
# pauses twice as long as after the previous round, up to the maximum.
RECONNECT_SECONDS, RECONNECT_SECONDS_MAX = 0.2, 3
# The pauses start short again if the previous attempt was due this long ago.
STABLE_SECONDS = 10
# The pause after a `Denied` error. A bastion may ban an address whose logins fail more often.
DENIED_SECONDS = 10


def open_command(client: BaseClient, node: str, request: Request, timeout: float,
                 stdin: bytes = b"") -> Channel:
    """Starts a request as a standalone command. Recipes may share an ssh connection."""
    command, data = request.command(timeout)
    # On a shared connection, a node could mistake interrupted input for complete input. That cannot
    # happen to input that ssh reads at once, or to an export, which marks its own end.
    is_input_safe = len(stdin) <= SINGLE_READ_BYTES or stdin.startswith(EXPORT_START)
    is_recipe = not (request.frame or request.data)
    may_share = is_recipe and is_input_safe and len(command) <= OPERAND_BYTES_MAX
    return client._open(node, command, stdin or data, may_share)


class Failover:
    """Counts the failed attempts of one call."""

    def __init__(self, client: BaseClient) -> None:
        self._client = client
        self._ssh_errors = 0

    def leave(self, node: str, error: Error) -> bool:
        """Fails over to the next node. Returns False once ssh has failed locally for all nodes."""
        self._client._fail_over(node)
        self._ssh_errors = self._ssh_errors + 1 if isinstance(error, SshError) else 0
        return self._ssh_errors < len(self._client.nodes)


class StreamFailover(Failover):
    """Also spaces out the attempts of a stream, which retries for as long as an outage lasts."""

    def __init__(self, client: BaseClient) -> None:
        super().__init__(client)
        self._failures, self._pause, self._retry_at = 0, RECONNECT_SECONDS, 0.0
        self._was_served = self._has_warned = self._was_denied = False
        self._may_dial = True
        # When the stream began to fail, if it has not been served since.
        self._failing_since: float | None = None

    def served(self) -> None:
        self._was_served, self._was_denied, self._failing_since = True, False, None
        self._client._dials.responded()

    def lasted(self, started: float) -> None:
        """A stream without output counts as served if it lasted longer than any failing attempt."""
        if time.monotonic() > started + self._client.timeout + GRACE_SECONDS:
            self._was_served, self._failing_since = True, None

    def leave(self, node: str, error: Error) -> bool:
        """Also returns False if the stream has been refused as busy or denied from its start."""
        self._client._dials.record(node, error)
        self._may_dial = False
        now, pause = time.monotonic(), RECONNECT_SECONDS
        if now > self._retry_at + STABLE_SECONDS:
            self._failures, self._pause, self._has_warned = 0, RECONNECT_SECONDS, False
        self._failing_since = self._failing_since or now
        is_lasting = now >= self._failing_since + self._client.timeout
        is_denied = isinstance(error, CertificateLapsed)
        if (is_denied or (is_lasting and isinstance(error, Busy))) and not self._was_served:
            return False
        if is_denied and not self._was_denied:
            LOG.warning("a stream is denied, and waits for a valid certificate: %s", error)
            self._has_warned = True
        self._was_denied = is_denied
        cannot_move = error.reason == "behind" and len(self._client.nodes) == 1
        if (is_lasting or cannot_move) and not self._has_warned and not self._client._closed:
            self._has_warned = True
            LOG.warning("a stream is interrupted, and retries: %s", error)
        self._failures += 1
        if self._failures >= len(self._client.nodes):
            self._failures, self._pause = 0, min(2 * self._pause, RECONNECT_SECONDS_MAX)
            # The jitter keeps the streams of many clients from returning at the same moment.
            pause = self._pause * (1 - os.urandom(1)[0] / 512)
        self._retry_at = now + (DENIED_SECONDS if is_denied else pause)
        return super().leave(node, error)

    async def pauses(self, waiting: Waiting, deadline: float) -> bool:
        """Sleeps briefly and returns True, unless the next attempt or `deadline` is due."""
        client, now = self._client, time.monotonic()
        if now >= deadline or client._closed:
            return False
        pause = self._retry_at - now
        if pause <= 0:
            self._may_dial = self._may_dial or client._dials.try_dial(None, client.nodes)
            if self._may_dial:
                return False
            pause = DIAL_POLL_SECONDS
        await waiting.sleep(min(pause, deadline - now, FLAG_SECONDS))
        return True


class Requests:
    def __init__(self, client: BaseClient, waiting: Waiting) -> None:
        self.client = client
        self.waiting = waiting

    async def node(self, lane: str | None = None) -> str:
        """Selects the node to use. Starts opening the lane's link while the hosts are probed."""
        if node := self.client._reachable_node():
            return node
        if lane:
            self.client._link(lane, self.client._first_node())
        while not (node := self.client._reachable_node()):
            await self.waiting.sleep(PROBE_POLL_SECONDS)
        return node

    async def write(self, request: Request, request_id: str | None) -> Fields:
        """Sends a write with a request id, so that it is applied only once even if retried."""
        session = self.client._session
        if session.is_over:
            session = self.client._session = Session()
        if numbered := None if request_id else session.begin():
            number, goes_on = numbered[0], False
            try:
                response = await self._write(request, numbered[1])
                goes_on = True
                return response
            except SessionExpired:
                pass
            except (ConditionFailed, NotFound):
                goes_on = True  # The store processed the request, so the session is open.
                raise
            except Error as error:
                # Abandon the session after an unknown outcome. A later write in the session would
                # let the cluster discard the stored outcome that a retry needs.
                goes_on = number > 0 and not isinstance(error, UnknownOutcome)
                raise
            finally:
                if goes_on:
                    session.in_flight.discard(number)
                else:
                    session.is_over = True
        return await self._write(request, request_id or random_id())

    async def _write(self, request: Request, request_id: str) -> Fields:
        request.request_id = text = str(request_id)
        if " " in text or not text.isprintable():
            request.frame = None  # Only a command checks the id, and any retry may be a command.
        try:
            return await self.call(request, UnknownOutcome)
        except UnknownOutcome as error:
            error.request_id = request_id
            raise

    async def call(self, request: Request, lost: type[Error] = NoQuorum,
                   lane: str | None = CALLS) -> Fields:
        """Sends a request with retries. Raises `lost` if it was sent but got no response."""
        return await Call(self, request, lost, lane).run()

    async def start(self, node: str, request: Request, deadline: float, lost: type[Error],
                    lane: str | None) -> Attempt:
        """Starts an attempt, on the lane's link if possible, or else as a standalone command."""
        def left() -> float:
            return max(deadline - time.monotonic(), RETRY_PAUSE_SECONDS)

        client, frame = self.client, request.frame
        if lane and frame and (link := client._link(lane, node)):
            if not link.was_asked and client._is_behind_sshd(node):
                limit = left() if lane == RENEWALS else min(left(), client._seconds_per_node())
                link = await self._connected(lane, link, limit)
            frame_id, timeout = next(FRAME_IDS), left()
            packed = frame.pack(frame_id, timeout, request.request_id)
            if len(packed) <= REQUEST_BYTES_MAX:
                return LinkAttempt(link, frame, frame_id, packed, timeout, lost)
        permits = None if lane == RENEWALS else client._permits
        if permits and not await permits.acquire(self.waiting, left()):
            raise Busy("this client has too many requests in flight", "send fewer at a time")
        try:
            channel = open_command(client, node, request, left())
            return CommandAttempt(channel, left(), lost, request.convert, permits)
        except BaseException:
            if permits:
                permits.release()
            raise

    async def ask(self, node: str, request: Request, timeout: float, lane: str) -> Fields:
        """Makes a single attempt of a request that may be repeated."""
        attempt = await self.start(node, request, time.monotonic() + timeout, NoQuorum, lane)
        with contextlib.closing(attempt):
            while (response := await attempt.wait(self.waiting, math.inf)) is None:
                pass
            return response

    async def _connected(self, lane: str, link: Link, limit: float) -> Link:
        """Waits for `link` to open or fail, and returns it, unless another link opens first."""
        deadline = time.monotonic() + limit
        while not (first := self.client._first_open(lane)) and link.is_usable:
            if time.monotonic() > deadline:
                raise NoQuorum(f"there is no connection to {link.node} yet",
                               "if the network is slow, increase the client's timeout")
            await self.waiting.sleep(0.01)
        return first or link

    async def all_lines(self, node: str, request: Request, stdin: bytes = b"",
                        cancel: Flag | None = None) -> list[bytes]:
        """Runs a command to completion, with no time limit, and returns its lines of output."""
        channel = open_command(self.client, node, request, self.client.timeout, stdin)
        try:
            lines, step = [], math.inf if cancel is None else FLAG_SECONDS
            while channel.lines or not channel.ended:
                check_cancel(cancel)
                line = await channel.next_line(self.waiting, time.monotonic() + step)
                if line is not None:
                    lines += [line, *channel.received_lines()]
                    parse_response(lines[-1])  # Raises an error, which is always the last line.
            if not await channel.succeeded(self.waiting):
                raise channel.failure(UnknownOutcome if stdin else NoQuorum)
            return lines
        finally:
            channel.close()

    async def at_any_node(self, request: Request, stdin: bytes = b"") -> list[bytes]:
        """Runs an idempotent command and returns its lines of output. Each node is tried once.

        A single node is tried twice, because it closes a connection whose certificate expires.
        """
        unknown, tries = None, max(len(self.client.nodes), 2)
        while True:
            node, tries = "", tries - 1
            try:
                node = await self.node()
                return await self.all_lines(node, request, stdin)
            except RETRIED as error:
                if isinstance(error, UnknownOutcome):
                    unknown = error
                self.client._fail_over(node)
                if tries <= 0 and not self.client._closed:
                    raise unknown or error
            except Error as error:
                raise unknown or error


class Call:
    """The attempts of one request."""

    def __init__(self, requests: Requests, request: Request, lost: type[Error],
                 lane: str | None) -> None:
        self._requests, self._client = requests, requests.client
        self._request, self._lost, self._lane = request, lost, lane if request.frame else None
        self._deadline = time.monotonic() + self._client.timeout
        self._failover = Failover(self._client)
        self._alive: list[Attempt] = []
        # The attempt that is not late yet, if there is one, and when the next attempt is due.
        self._current: Attempt | None = None
        self._due = 0.0
        self._error: Error | None = None
        self._unknown: UnknownOutcome | None = None

    async def run(self) -> Fields:
        try:
            while True:
                if time.monotonic() >= self._due:
                    await self._advance()
                if not self._alive and self._error and self._due == math.inf:
                    raise self._unknown or self._error
                if (response := await self._wait()) is not None:
                    return response
        finally:
            for attempt in self._alive:
                attempt.close()

    async def _advance(self) -> None:
        """Starts the next attempt, unless the current one deserves more time."""
        client, late, now = self._client, self._current, time.monotonic()
        if late and not late.is_sent:
            self._fail(late, late.abandon())
            return
        if late and now + RETRY_PAUSE_SECONDS >= self._deadline:
            self._due = math.inf
            return
        if late and not self._may_hedge(late):
            self._due = now + RETRY_PAUSE_SECONDS
            return
        if not self._alive and not self._may_dial(now):
            return
        if late:
            client._fail_over(late.node)
        node, self._current = "", None
        try:
            node = await self._requests.node(self._lane)
            attempt = await self._requests.start(node, self._request, self._deadline, self._lost,
                                                 self._lane)
        except Error as error:
            self._record(node, error, is_latest=True)
            return
        self._alive.append(attempt)
        self._current, self._due = attempt, attempt.started + client._seconds_per_node()
        if isinstance(attempt, CommandAttempt) and client._is_indirect(node):
            self._due += INDIRECT_SECONDS_MIN

    def _may_dial(self, now: float) -> bool:
        """During an outage, the calls take turns. If it is not this call's turn, postpones it."""
        client = self._client
        if client._closed or client._dials.try_dial(self._lane, client.nodes):
            return True
        self._due = now + DIAL_POLL_SECONDS
        if self._due >= self._deadline:
            self._due = math.inf
            self._error = self._error or client._dials.error()
        return False

    def _may_hedge(self, late: Attempt) -> bool:
        """Hedges are limited, unless the node is silent, or serves nothing while another does."""
        client = self._client
        if late.is_delayed_by_link():
            return False
        if client._hedge_debt <= (HEDGES_OWED_MAX - 1) * RESPONSES_PER_HEDGE:
            client._hedge_debt += RESPONSES_PER_HEDGE
            return True
        has_moved = client._responding != late.node and client._responding in list(client.nodes)[:1]
        return not late.has_recent_sibling() and (has_moved or client._is_silent(late.node))

    async def _wait(self) -> Fields | None:
        """Waits for a response, but not beyond the time of the next attempt."""
        client, waiting = self._client, self._requests.waiting
        seconds = max(self._due - time.monotonic(), 0)
        if not self._alive:
            await waiting.sleep(seconds)
        elif len(self._alive) > 1:
            seconds = min(seconds, LATE_POLL_SECONDS)
        for attempt in self._alive:
            try:
                response = await attempt.wait(waiting, seconds if attempt is self._alive[-1] else 0)
            except Error as error:
                self._fail(attempt, error)
                return None
            if response is not None:
                client._hedge_debt = max(client._hedge_debt - 1, 0)
                client._responding = attempt.node
                client._dials.responded()
                return response
        return None

    def _fail(self, attempt: Attempt, error: Error) -> None:
        self._alive.remove(attempt)
        attempt.close()
        if isinstance(error, (Busy, ConditionFailed, NotFound)):
            self._client._hedge_debt = max(self._client._hedge_debt - 1, 0)
        if isinstance(error, Incomplete):
            # Repeat the request as a command. Its request id keeps it from being applied again.
            self._lane, self._current, self._due = None, None, 0.0
            self._unknown = error if error.may_have_written else None
            self._deadline = time.monotonic() + self._client.timeout
            return
        if self._client._is_local:
            self._lane = None  # A sidecar that refuses links may still serve short connections.
        self._record(attempt.node, error, is_latest=attempt is self._current)

    def _record(self, node: str, error: Error, is_latest: bool) -> None:
        """Raises `error` if it is definite. Otherwise, decides whether to make another attempt."""
        self._client._dials.record(node, error)
        is_refusal = isinstance(error, (SessionExpired, Denied, NoSpace, LocalError, Closed))
        # A command has other limits than a frame, so its refusal does not prove that an earlier
        # frame was refused too.
        if self._unknown and self._request.frame and not self._lane:
            is_refusal |= error.code in ("usage", "too_large")
        if not (isinstance(error, RETRIED) or is_refusal):
            error._follows_attempt = bool(self._alive or self._error)
            raise error
        self._error = error
        if isinstance(error, UnknownOutcome):
            self._unknown = error
        if is_latest:
            self._current, self._due = None, time.monotonic() + RETRY_PAUSE_SECONDS
            # An expired session is a kind of `NoQuorum`, but every node would repeat the refusal.
            may_retry = isinstance(error, RETRIED) and not isinstance(error, SessionExpired)
            if not (may_retry and self._retries(node, error)):
                self._due = math.inf

    def _retries(self, node: str, error: Error) -> bool:
        has_chance = self._failover.leave(node, error) and self._due < self._deadline
        return has_chance or self._client._closed  # The next attempt then raises `Closed`.
