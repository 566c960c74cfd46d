"""One client that uses examples/paxos.py: python_client.py watch|bank|lock|lease SEED STEPS_MAX

It prints its observations as lines of JSON, and works until the file `stop` exists.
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

LOCK_TTL = 4


def report(observation: object) -> None:
    print(json.dumps(observation), flush=True)


def nodes_in(ssh_config: str) -> set[str]:
    return set(re.findall(r"(?m)^Host (\S+)", ssh_config))


class Connection:
    """A client that keeps its first ssh_config for as long as it can, removed nodes included."""

    def __init__(self) -> None:
        self._open()

    def _open(self) -> None:
        text = Path("ssh_config").read_text()
        own = Path(f"ssh_config.{os.getpid()}.{time.monotonic_ns()}").absolute()
        own.write_text(text)
        self._known = nodes_in(text)
        self.client = paxos.Client(str(own))

    def refresh(self) -> bool:
        """The client learns no members, so take the new file before its last node is removed."""
        if len(self._known & nodes_in(Path("ssh_config").read_text())) > 1:
            return False
        self.client.close()
        self._open()
        return True


def watch(connection: Connection) -> None:
    revision, reported = 1, 0  # the last revision, and how many of its events were reported
    while True:
        repeated = reported
        for event in connection.client.watch("w/", prefix=True, from_revision=revision):
            if repeated:
                repeated -= 1
                continue
            reported = reported + 1 if event.revision == revision else 1
            revision = event.revision
            report({"type": event.type, "key": event.key.decode(), "revision": revision,
                    "value": None if event.value is None else event.value.decode()})
            if connection.refresh():
                break
        else:
            sys.exit("the watch ended")


def move_money(client: Any, chance: random.Random) -> None:
    report(transfer(lambda compares, then, name: client.txn(compares, then, request_id=name),
                    (paxos.Error,), chance, "python"))


def must_stay() -> bool:
    if not os.path.exists("stay"):
        return False
    Path("staying").touch()
    return True


def hold_lock(steps_max: int, client: Any, chance: random.Random) -> None:
    """The same as holder.sh, without the fenced write."""
    steps = min(chance.choice([5, 30]), steps_max)
    with client.lock("lock", ttl=LOCK_TTL, wait=20) as lock, open("ledger", "a", 1) as ledger:
        while (steps > 0 or must_stay()) and not lock.is_lost():
            steps -= 1
            ledger.write(f"{lock.token} python\n")
            time.sleep(0.1)


def hold_lease(client: Any, chance: random.Random) -> None:
    """The key must exist for as long as the client reports that the lease is not lost."""
    ttl, safe_until = chance.choice([3, 5]), 0.0
    with client.lease(ttl) as lease:
        key = f"w/lease/{lease.id}"
        client.put_with(key, "x", lease=lease.id)
        for _ in range(chance.choice([10, 60])):
            asked = now()
            if lease.is_lost() or os.path.exists("stop"):
                break
            safe_until = asked
            time.sleep(0.1)
    report({"key": key, "ttl": ttl, "safe_until": safe_until, "last_call": now()})


def main(role: str, seed: str, steps_max: str) -> None:
    connection, chance = Connection(), random.Random(seed + role)
    if role == "watch":
        watch(connection)
    roles: dict[str, Callable[[Any, random.Random], None]] = {
        "bank": move_money, "lock": partial(hold_lock, int(steps_max)), "lease": hold_lease}
    while not os.path.exists("stop"):
        connection.refresh()
        try:
            roles[role](connection.client, chance)
        except paxos.Error as error:
            print(repr(error), file=sys.stderr)
        time.sleep(0.6)


if __name__ == "__main__":
    main(*sys.argv[1:])
