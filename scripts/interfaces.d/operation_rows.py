"""The rows of paxos-ctl. Their baselines take the same steps with etcd and etcdctl."""

from __future__ import annotations

import json
import tempfile
from argparse import Namespace
from pathlib import Path
from typing import Any, Callable, Iterator

from fixtures.cluster import wait_until
from rows import BASELINE, Calls, Data, Row, Run, expect, expect_stored, for_each, prints
from systems import Etcd, Paxos, System

FILLER = b"x" * (1 << 20)


def truncate_log(ours: Paxos, beyond_slot: int) -> None:
    """Overwrites a key until the leader has dropped this slot from its log. A node that lacks the
    slot then needs a snapshot, which contains none of these writes.
    """
    def write_more() -> bool:
        for _ in range(16):
            ours.client.put("filler/key", FILLER)
            ours.client.delete_prefix("filler/")
            ours.cluster.paxos("compact", str(ours.revision()))
        return bool(ours.status()["log_first_slot"] > beyond_slot)

    wait_until("the log is truncated", write_more)


def operation_rows(ours: Paxos, etcd: Etcd, sizes: Namespace) -> Iterator[Row]:
    data = Data("keys/", sizes.keys, sizes.value_bytes)
    keys = f"{sizes.keys:,} keys"
    last = sizes.nodes - 1

    def both(call: Callable[[System], object]) -> Calls:
        return for_each({BASELINE: etcd, "paxos-ctl": ours}, call)

    def ctl(*words: str) -> Calls:
        return {"paxos-ctl": lambda: ours.cluster.ctl(*words)}

    def has_all_keys(run: Run) -> None:
        expect("number of keys", run.output, sizes.keys)

    yield prints("deploy without changes", "nothing to do", ctl("deploy"))

    def stop_last(system: System) -> None:
        data.load(system)
        system.stop_node(last)

    def fall_behind(system: System) -> None:
        data.clear(system)
        system.stop_node(last)
        data.load(system)

    def start_last(system: System) -> int:
        system.start_node(last)
        return system.count_at(last, data.prefix)

    yield Row(f"start a node with {keys}", both(start_last), has_all_keys, stop_last)
    yield Row(f"start a node that is {keys} behind", both(start_last), has_all_keys, fall_behind)

    def load_and_list_pids(system: System) -> set[int]:
        data.load(system)
        return system.pids()

    def has_restarted(run: Run) -> None:
        expect("old processes", run.system.pids() & run.prepared, set())
        expect("number of keys", run.system.count_at(0, data.prefix), sizes.keys)

    yield Row(f"rolling restart with {keys}", both(lambda system: system.restart()), has_restarted,
              load_and_list_pids)

    def bundle_epoch(system: Paxos) -> Any:
        return system.status()["bundle"]["epoch"]

    for target in ("--node", "n2"), ("--ca", "host"):
        yield Row(f"keys rotate {' '.join(target)}", ctl("keys", "rotate", *target),
                  lambda run: expect("newer bundle", bundle_epoch(ours) > run.prepared, True),
                  bundle_epoch)

    def can_log_in(run: Run) -> None:
        config = run.output.split("\nssh_config ")[1].splitlines()[0]
        count = ours.cluster.output(ours.programs.paxos, "-F", config, "list", "absent/", "--count")
        expect("count", count, "0\n")

    # This follows the rotations, because a CA rotation pauses if it would lock out a user.
    yield Row("issue a certificate", ctl("keys", "issue", "reader", "--role", "read"), can_log_in)

    # The remaining rows replace the clusters.
    def rebuild(system: System) -> None:
        system.close()
        system.start()
        data.load(system)

    def miss_a_snapshot(system: System) -> None:
        rebuild(system)
        fall_behind(system)
        if system is ours:
            truncate_log(ours, beyond_slot=ours.status()["chosen_slot"])

    yield Row(f"start a node that is {keys} behind, our log truncated", both(start_last),
              has_all_keys, miss_a_snapshot)
    overwritten: set[System] = set()

    def overwrite_and_stop(system: System) -> None:
        if system not in overwritten:
            overwritten.add(system)
            rebuild(system)
            for _ in range(sizes.overwrites):
                system.load(data.items)
        system.stop_node(last)

    yield Row(f"start a node after {sizes.overwrites * sizes.keys:,} writes to {keys}",
              both(start_last), has_all_keys, overwrite_and_stop)

    with tempfile.TemporaryDirectory(prefix="backups-") as folder:
        backups = {ours: Path(folder, "paxos"), etcd: Path(folder, "etcd")}

        def remove_backup(system: System) -> None:
            # etcd's backup would include the history of earlier rows.
            if not backups[system].exists():
                rebuild(system)
            backups[system].unlink(missing_ok=True)

        def is_complete(run: Run) -> None:
            path = str(backups[run.system])
            if run.system is ours:
                count = json.loads(ours.cluster.paxos("snapshot", "info", path, "--json"))["keys"]
            else:
                count = json.loads(etcd.etcdctl("snapshot", "status", path, "-w=json"))["totalKey"]
            # etcd also counts its internal keys.
            expect("completeness of the backup", count >= sizes.keys, True)

        yield Row(f"backup of {keys}", {
            **both(lambda system: system.save_backup(backups[system])),
            "paxos -F": lambda: ours.cluster.paxos("snapshot", "save", str(backups[ours])),
        }, is_complete, remove_backup)

        def keep_only_backup(system: System) -> None:
            if not backups[system].exists():
                rebuild(system)
                system.save_backup(backups[system])
            system.close()

        def is_restored(run: Run) -> None:
            run.system.connect()
            expect_stored(run.system, data)

        yield Row(f"restore {keys}", both(lambda system: system.deploy(backups[system])),
                  is_restored, keep_only_backup)

    yield Row(f"deploy {sizes.nodes} nodes", both(lambda system: system.deploy()),
              lambda run: expect("number of keys", run.system.count_at(last, data.prefix), 0),
              System.close)

    def add_node(system: System) -> int:
        system.add_node()
        return system.count_at(last + 1, data.prefix)

    def rebuild_and_truncate(system: System) -> None:
        rebuild(system)
        if system is ours:
            truncate_log(ours, beyond_slot=1)

    yield Row(f"add a node to {keys}", both(add_node), has_all_keys, rebuild)
    yield Row(f"add a node to {keys}, our log truncated", both(add_node), has_all_keys,
              rebuild_and_truncate)
