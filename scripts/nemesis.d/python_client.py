"""Runs one workload of scripts/nemesis with the Python client (examples/paxos.py).

Usage: python_client.py watch|bank|lock|lease SEED STEPS_MAX

The program prints its observations as JSON lines. A watch runs forever, and the other workloads run
until the file `stop` exists. STEPS_MAX limits how long the lock is held, in steps of 0.1 s.
"""

from __future__ import annotations

import json
import os
import random
import re
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any, Callable

import paxos
from bank import transfer
from processes import now
from records import Json

LOCK_TTL = 4
STEP_SECONDS, PAUSE_SECONDS = 0.1, 0.6


def report(observation: object) -> None:
    print(json.dumps(observation), flush=True)


def nodes_in(ssh_config: str) -> set[str]:
    return set(re.findall(r"(?m)^Host (\S+)", ssh_config))


class Connection:
    """A client that keeps an outdated list of nodes for as long as possible.

    The Python client does not discover new members. Keeping its list tests that it copes with
    removed nodes. The script keeps the file `ssh_config` current, so the client gets a copy.
    """

    def __init__(self) -> None:
        self._open()

    def _open(self) -> None:
        text = Path("ssh_config").read_text()
        private_copy = Path(f"ssh_config.{os.getpid()}.{time.monotonic_ns()}").absolute()
        private_copy.write_text(text)
        self._known_nodes = nodes_in(text)
        self.client = paxos.Client(str(private_copy))

    def refresh(self) -> bool:
        """Reconnects if at most one known node is still a member. Returns whether it did."""
        if len(self._known_nodes & nodes_in(Path("ssh_config").read_text())) > 1:
            return False
        self.client.close()
        self._open()
        return True


def watch(connection: Connection) -> None:
    """Reports each event once, also when it has to resume the watch on a new connection."""
    revision, reported = 1, 0  # the last revision, and how many of its events were reported
    while True:
        to_skip = reported
        for event in connection.client.watch("w/", prefix=True, from_revision=revision):
            if to_skip:
                to_skip -= 1
                continue
            reported = reported + 1 if event.revision == revision else 1
            revision = event.revision
            report({"type": event.type, "key": event.key.decode(), "revision": revision,
                    "value": None if event.value is None else event.value.decode()})
            if connection.refresh():
                break
        else:
            sys.exit("the watch ended")


def move_money(client: Any, rng: random.Random) -> None:
    def txn(compares: list[Json], then: list[Json], request_id: str | None) -> Any:
        return client.txn(compares, then, request_id=request_id)

    report(transfer(txn, (paxos.Error,), rng, "python"))


def must_stay() -> bool:
    """Returns whether the holder must keep the lock, so that the fault `takeover` can cut it off.

    The fault asks for that with the file `stay`, and waits for the file `staying` as confirmation.
    """
    if not os.path.exists("stay"):
        return False
    Path("staying").touch()
    return True


def hold_lock(steps_max: int, client: Any, rng: random.Random) -> None:
    """Holds the lock, and keeps appending its fencing token to `ledger`, to expose overlaps."""
    steps = min(rng.choice([5, 30]), steps_max)
    with client.lock("lock", ttl=LOCK_TTL, wait=20) as lock, open("ledger", "a", 1) as ledger:
        while (steps > 0 or must_stay()) and not lock.is_lost():
            steps -= 1
            ledger.write(f"{lock.token} python\n")
            time.sleep(STEP_SECONDS)


def hold_lease(client: Any, rng: random.Random) -> None:
    """Holds a lease with a key, and reports the last time at which the client trusted it."""
    ttl, safe_until = rng.choice([3, 5]), 0.0
    with client.lease(ttl) as lease:
        key = f"w/lease/{lease.id}"
        client.put_with(key, "x", lease=lease.id)
        for _ in range(rng.choice([10, 60])):
            checked_at = now()
            if lease.is_lost() or os.path.exists("stop"):
                break
            safe_until = checked_at
            time.sleep(STEP_SECONDS)
    report({"key": key, "ttl": ttl, "safe_until": safe_until, "last_call": now()})


def main(workload: str, seed: str, steps_max: str) -> None:
    connection, rng = Connection(), random.Random(seed + workload)
    if workload == "watch":
        watch(connection)
    workloads: dict[str, Callable[[Any, random.Random], None]] = {
        "bank": move_money, "lock": partial(hold_lock, int(steps_max)), "lease": hold_lease}
    while not os.path.exists("stop"):
        connection.refresh()
        try:
            workloads[workload](connection.client, rng)
        except paxos.Error as error:
            print(repr(error), file=sys.stderr)
        time.sleep(PAUSE_SECONDS)


if __name__ == "__main__":
    main(*sys.argv[1:])
