"""The rows whose time must not grow with other keys, with the history, or with other watches."""

from __future__ import annotations

from argparse import Namespace
from typing import Iterator

from command_rows import Commands
from rows import BASELINE, Data, Row, expect, for_each, prints
from systems import Etcd, Paxos, System


def growth_rows(ours: Paxos, etcd: Etcd, sizes: Namespace) -> Iterator[Row]:
    run = Commands(ours, etcd)
    systems = {BASELINE: etcd, "etcd's API": ours}
    yield Row(f"open {sizes.watches:,} watches on one stream",
              for_each(systems, lambda system: system.client.open_watches(sizes.watches)),
              lambda result: expect("number of watches", result.output, sizes.watches))

    others = Data("crowded/other/", sizes.keys, sizes.value_bytes)
    old_revisions: dict[System, int] = {}

    def write_history(system: System) -> None:
        if system not in old_revisions:
            system.client.put("setting", b"old value")
            old_revisions[system] = system.revision()
            others.load(system)
            system.client.put("setting", b"new value")

    def get_old(system: System) -> bytes:
        found = system.client.range(key=b"setting", revision=old_revisions[system])
        return bytes(found.kvs[0].value)

    yield prints(f"get at a revision that is {sizes.keys:,} changes old", "old value",
                 for_each(systems, get_old), write_history)
    # etcd would wait for the other keys, so its lock has a name without any.
    job = ["--", "echo", "done"]
    yield prints(f"lock with {sizes.keys:,} other keys under its name", "done", {
        BASELINE: run.etcdctl("lock", "free", *job)[BASELINE],
        **run.local_paxos("lock", "crowded", *job)}, write_history)
