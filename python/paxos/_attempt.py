"""One attempt of a request: a frame on a shared connection, or a standalone command."""

from __future__ import annotations

import time
from typing import Callable

from ._channel import Channel
from ._errors import Error
from ._values import Fields, parse_response
from ._waiting import FairSemaphore, Waiting

# The extra time to wait for a response after the request's timeout has expired on the node.
GRACE_SECONDS = 0.5


class Attempt:
    """A request in flight. `lost` is the exception to raise if it gets no response."""

    def __init__(self, node: str, timeout: float, lost: type[Error]) -> None:
        self.node, self.lost = node, lost
        self.started = time.monotonic()
        self._deadline = self.started + timeout + GRACE_SECONDS
        # False as long as it is certain that the node has not received the request.
        self.is_sent = True

    async def wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        """Returns the response, or None after at most `seconds`. Raises the attempt's error."""
        left = self._deadline - time.monotonic()
        response = await self._wait(waiting, max(min(seconds, left), 0))
        if response is None and left <= 0:
            raise self.abandon()
        return response

    def abandon(self) -> Error:
        """Returns the exception for an attempt that is given up."""
        seconds = time.monotonic() - self.started
        return self.lost(f"{self.node} did not respond within {seconds:.1f} s")

    def is_delayed_by_link(self) -> bool:
        """Returns whether this request's bytes, or bytes ahead of them, are being transferred."""
        raise NotImplementedError

    def has_recent_sibling(self) -> bool:
        """Returns whether the node has just responded to another request."""
        return False

    def close(self) -> None:
        raise NotImplementedError

    async def _wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        raise NotImplementedError


class CommandAttempt(Attempt):
    """A standalone command. It returns its permit, if it has one, when it is closed."""

    def __init__(self, channel: Channel, timeout: float, lost: type[Error],
                 convert: Callable[[Fields], Fields], permits: FairSemaphore | None) -> None:
        super().__init__(channel.node, timeout, lost)
        self._channel, self._convert, self._permits = channel, convert, permits

    def is_delayed_by_link(self) -> bool:
        return time.monotonic() < self._channel.heard + GRACE_SECONDS

    def close(self) -> None:
        try:
            self._channel.close()
        finally:
            if self._permits:
                self._permits.release()

    async def _wait(self, waiting: Waiting, seconds: float) -> Fields | None:
        channel = self._channel
        await channel.receive_within(waiting, seconds)
        try:
            if channel.lines:
                return self._convert(parse_response(channel.lines.popleft()))
        except ValueError:
            raise self.lost(f"incomplete response from {self.node}") from None
        if channel.ended:
            await channel.succeeded(waiting)
            raise channel.failure(self.lost)
        return None
