"""Tests that the client's background threads survive whatever a user's callback does."""

from __future__ import annotations

import asyncio
import threading
from unittest import mock

import pytest
from harness import PATIENCE, Cluster, until

from paxos import Client, LocalError, aio

RAISED = [ValueError, BaseException, SystemExit, KeyboardInterrupt, GeneratorExit,
          asyncio.CancelledError]


class Check:
    """A health check that returns or raises `outcome`."""

    outcome: bool | type[BaseException] = True

    def plain(self) -> bool:
        if isinstance(outcome := self.outcome, bool):
            return outcome
        raise outcome()

    async def awaited(self) -> bool:
        await asyncio.sleep(0)
        return self.plain()

    def fail_in_every_way(self, client: Client, key: str) -> None:
        until(lambda: client.count(key))
        failures: list[bool | type[BaseException]] = [False, *RAISED]
        for failure in failures:
            self.outcome = failure
            until(lambda: not client.count(key))
            self.outcome = True
            until(lambda: client.count(key))


@pytest.mark.parametrize("style", ["plain", "awaited"])
def test_a_check_recovers_from_any_failure(client: Client, key: str, style: str) -> None:
    check = Check()
    with client.register(key, "me", 600, check=getattr(check, style), check_interval=0.02):
        check.fail_in_every_way(client, key)


@pytest.mark.parametrize("style", ["plain", "awaited"])
def test_a_check_recovers_in_asyncio(cluster: Cluster, client: Client, key: str,
                                     style: str) -> None:
    async def main() -> None:
        check, loop = Check(), asyncio.get_running_loop()
        async with aio.Client(cluster.config, 20) as own:
            await own.register(key, "me", 600, check=getattr(check, style), check_interval=0.02)
            await loop.run_in_executor(None, check.fail_in_every_way, client, key)
    asyncio.run(main())


def test_on_lost_cannot_stop_the_renewal_thread(client: Client) -> None:
    lease, called = client.lease(600), threading.Event()

    async def last(_lease: object) -> None:
        called.set()

    for raised in RAISED:
        lease.on_lost(mock.Mock(side_effect=raised))
    lease.on_lost(last)
    # Callbacks run on the renewal thread if the process cannot start another thread.
    with lease, mock.patch("paxos._client.start_thread", side_effect=LocalError("no threads")):
        lease._end()
        assert called.wait(PATIENCE)
