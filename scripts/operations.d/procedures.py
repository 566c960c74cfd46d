"""The steps of scripts/operations that are more than one paxos-ctl command, and the final check."""

from __future__ import annotations

import json
import random
import re
import shutil
import time
from dataclasses import replace
from pathlib import Path
from typing import Callable

from cluster import NAME, key_file, node_port, public_key
from controller import BAD_SETTINGS, Controller
from credentials import fingerprint_of
from deployments import BACKUP
from fixtures.cluster import poll_until
from model import ABSENT, EXPIRY_SECONDS, MAYBE
from runner import Runner
from sequence import (CERTIFIED_PEOPLE, EXPIRING_SECONDS, FIRST_NODE, JOB, OPERATORS, Command,
                      Inventory, Step)
from world import ROOT_KEY, KeysDirectory

# A sidecar rereads its files every second, so the last command may have a delayed effect.
FINAL_PAUSE_SECONDS = 1.5
# What a hint may suggest besides `keys resume`, and how many hints an operator will follow.
ADVICE = re.compile(r"paxos-ctl keys (repair|rotate --(?:ca|node) \w+)")
ADVICE_MAX = 4
# How long the nodes may take to become healthy after an outage or a change of keys.
RECOVERY_SECONDS = 30
ELECTION_SECONDS_MAX = 6
SUPPLIED_CAS = ("host-authority", "peer-authority", "operator-authority")


class Procedures:
    def __init__(self, runner: Runner, supplies_cas: bool) -> None:
        self.runner, self.world = runner, runner.world
        self.supplied_cas: tuple[str, ...] = SUPPLIED_CAS if supplies_cas else ()
        self.backup_of_keys: KeysDirectory | None = None

    def execute(self, step: Step) -> None:
        procedure = PROCEDURES.get(step.command.verb)
        if procedure:
            self.runner.set_outage(step.command)
            procedure(self, step.command)
        else:
            self.runner.execute(step)

    def ctl(self, command: Command, *args: str, keys: Path | None = None) -> int:
        """Runs a paxos-ctl command that has no `Operation`, and returns its exit code."""
        return self.runner.finish(self.runner.start_ctl(command, *args, keys=keys))

    def run(self, command: Command, operator: str, verb: str, *arguments: str) -> int:
        """Runs and checks another command with the inventory of `command`."""
        return self.runner.execute(Step(Command(operator, verb, arguments, command.inventory)))

    def prepare_cluster(self) -> None:
        """Prepares the hosts and the keys directory for a first deployment or a restore."""
        self.world.cluster.preinstall_binary()
        path = self.runner.keys[OPERATORS[0]].path
        for name in self.supplied_cas:
            path.mkdir(mode=0o700, exist_ok=True)
            print(f"$ cp -p {key_file(name)} {path}")
            shutil.copy(key_file(name), path)
            shutil.copy(f"{key_file(name)}.pub", path)

    def copy(self, command: Command) -> None:
        """An operator takes the colleague's keys, or the job those of the operator it names."""
        if command.operator == JOB:
            keys = self.runner.new_copy(self.runner.keys[command.arguments[0]])
            for name in (ROOT_KEY, f"{ROOT_KEY}.new"):
                (keys.path / name).unlink(missing_ok=True)
            self.runner.keys[JOB] = keys
        else:
            self.runner.copy_keys(command.operator)

    def back_up_keys(self, command: Command) -> None:
        self.backup_of_keys = self.runner.new_copy(self.runner.keys[command.operator])

    def lose_keys(self, command: Command) -> None:
        """Replaces an operator's keys with their backup, unless that would lose the root key."""
        runner, backup = self.runner, self.backup_of_keys
        lost = runner.keys[command.operator]
        if backup and self.world.has_root_key(backup):
            print(f"$ rm -r {lost.path}")
            shutil.rmtree(lost.path)
            runner.keys = {name: backup if keys is lost else keys
                           for name, keys in runner.keys.items()}
            if self.world.missing_keys(backup):
                runner.features.add("a lost CA key")

    def isolate(self, command: Command) -> None:
        """Suspends all nodes but the one in the arguments, and waits until it knows no leader.

        Until then, it would send the others requests, which they receive when they are resumed.
        """
        cluster = self.world.cluster
        node, = command.arguments
        others = tuple(other for other in cluster.members if other != node)
        cluster.try_to_make_leader(others[0])
        cluster.set_outage(others, others)
        poll_until(ELECTION_SECONDS_MAX, lambda: not cluster.has_leader(node), interval=0.5)

    def status(self, command: Command) -> None:
        """Checks that the status is not healthy while two nodes give a user different access."""
        self.runner.check(repeats_probes=True)
        names = self.runner.users.disagreements()
        if names and self.ctl(command, "status") == 0:
            self.runner.check(repeats_probes=True)
            for name in set(names).intersection(self.runner.users.disagreements()):
                self.world.report("status", f"it is healthy, but the nodes disagree about {name}")

    def destroy(self, command: Command) -> None:
        """Backs up and destroys the cluster, so that the next step can restore it."""
        runner, world = self.runner, self.world
        self.settle(command)
        if set(world.cluster.members) != set(command.inventory.section("member")):
            self.run(self.without_refused_sidecars(command), command.operator, "deploy")
        # The operator supplies the same CA keys again, except those that a rotation has replaced.
        self.supplied_cas = tuple(name for name in self.supplied_cas
                                  if fingerprint_of(public_key(name)) not in world.revoked_keys())
        Path(BACKUP).unlink(missing_ok=True)
        for args in (("backup", BACKUP), ("destroy", "--confirm", NAME)):
            if self.ctl(command, *args) != 0:
                raise RuntimeError(f"{args[0]} failed")
        # All other copies are deleted too, so that the backup is the only record.
        for other in Path("keys").iterdir():
            shutil.rmtree(other)
        keys = KeysDirectory(Path(f"keys/restored{runner.users.rounds}").absolute())
        runner.keys = dict.fromkeys(OPERATORS, keys)
        runner.old_copies.clear()
        world.forget_cluster()
        for certificate in world.model.certificates:
            if certificate.name.startswith("sidecar@"):
                # The new cluster may trust this certificate's CA, but has no record of it.
                certificate.unrevoked &= MAYBE
        world.model.entries = dict.fromkeys(world.model.entries, frozenset([ABSENT]))
        self.prepare_cluster()
        runner.features.add("a restore with supplied CA keys" if self.supplied_cas else "a restore")

    def check_backup(self, command: Command) -> None:
        """Checks that a backup has the nodes' revocations, so that another restore keeps them."""
        path = Path("checked.snapshot")
        if self.ctl(command, "backup", str(path)) != 0:
            raise RuntimeError("backup failed")
        data = path.read_bytes()
        path.unlink()
        for line in sorted(self.world.bundles()[0].revocations):
            if line.encode() not in data:
                self.world.report("backup", f"a backup lacks the revocation of {line}")

    def second_cluster(self, command: Command) -> None:
        """Checks that paxos-ctl rejects the keys of another cluster that has the same names."""
        other, keys = Path("inventory/other.yaml"), Path("other/keys").absolute()
        other.write_text(json.dumps({"all": {"hosts": {FIRST_NODE: {
            "paxos_cluster": NAME, "ansible_connection": "local", "paxos_address": "127.0.0.1",
            "paxos_http": "off", "paxos_id": 1, "paxos_port": node_port("n99"),
            "paxos_data_dir": str(keys.with_name("data"))}}}}))
        flags = ["-i", str(other), "--keys-dir", str(keys), "--yes"]
        if self.runner.finish(Controller(["deploy", *flags])) != 0:
            raise RuntimeError("the second cluster was not deployed")
        for args in (("status",), ("restart",), ("keys", "repair")):
            if self.ctl(command, *args, "--yes", keys=keys) != BAD_SETTINGS:
                self.world.report("identity", f"{args[-1]} accepts the keys of another cluster")
        self.runner.finish(Controller(["destroy", "--confirm", NAME, *flags]))

    def without_refused_sidecars(self, command: Command) -> Command:
        """Leaves out the sidecars that a deployment would rightly refuse to install."""
        refused = {("sidecar", "", host) for host in self.world.revoked_sidecars}
        values = {key: value for key, value in command.inventory.values.items()
                  if key not in refused}
        return replace(command, inventory=Inventory(values))

    def follow_advice(self, command: Command, operator: str) -> None:
        """Follows the hints that paxos-ctl prints until `keys resume` succeeds."""
        for _ in range(ADVICE_MAX):
            keys = self.runner.keys[operator]
            if self.run(command, operator, "keys resume") == 0:
                return
            advice = ADVICE.search(self.runner.output.hint())
            # An operator who has reacted by fetching the colleague's copy tries that one first.
            if advice and self.runner.keys[operator] is keys:
                self.run(command, operator, *advice[1].split())
        self.world.report("progress", f"the advice does not help {operator}")

    def settle(self, command: Command) -> None:
        """Finishes all interrupted work, until each operator's copy has every private key."""
        runner, world = self.runner, self.world

        def rank(operator: str) -> tuple[bool, int]:
            keys = runner.keys[operator]
            return not world.has_root_key(keys), len(world.missing_keys(keys))

        if set(world.cluster.members) - set(command.inventory.section("member")):
            # The removal of a member is unfinished, so keep that member in the inventory for now.
            members = {("member", "", node): "present" for node in world.cluster.members}
            command = replace(command, inventory=Inventory({**command.inventory.values, **members}))
        # A copy that lacks keys goes last, because it is then replaced by the other one.
        first, second = sorted(OPERATORS, key=rank)
        for operator in (first,) if runner.keys[first] is runner.keys[second] else (first, second):
            for node in sorted(world.revoked_nodes):
                self.run(command, operator, "keys resume")
                self.run(command, operator, "rotate", "--node", node)
            self.follow_advice(command, operator)
            if all(world.missing_keys(runner.keys[name]) for name in OPERATORS):
                self.run(command, min(OPERATORS, key=rank), "repair")
        for operator in OPERATORS:
            if world.missing_keys(runner.keys[operator]):
                runner.copy_keys(operator)

    def check_health(self, command: Command) -> None:
        if not poll_until(RECOVERY_SECONDS, lambda: self.ctl(command, "status") == 0, interval=1):
            why = self.runner.output.result().get("why")
            self.world.report("progress", f"the status is not healthy: {why!r}")

    def check_progress(self, inventory: Inventory, choice: random.Random) -> None:
        """The final liveness check, with all hosts back.

        Each operator must be able to revoke and deploy. Then `keys repair` must succeed from any
        copy that has the root key, however outdated it is otherwise.
        """
        runner, world = self.runner, self.world
        last = self.without_refused_sidecars(Command(OPERATORS[0], "status", (), inventory))
        runner.set_outage(last)
        self.settle(last)
        operator_by_copy = {runner.keys[operator]: operator for operator in OPERATORS}
        for operator in operator_by_copy.values():
            for verb, arguments in (("deploy", ()), ("revoke", ("name", CERTIFIED_PEOPLE[0]))):
                if self.run(last, operator, verb, *arguments) != 0:
                    world.report("progress", f"{operator} cannot {verb}")
        self.check_health(last)
        copies = [*(runner.keys[operator] for operator in OPERATORS), *runner.old_copies]
        runner.keys[last.operator] = choice.choice(list(filter(world.has_root_key, copies)))
        if self.run(last, last.operator, "repair") != 0:
            world.report("progress", "the last repair has failed")
        self.check_health(last)
        # Wait for the certificates that expire within seconds.
        now = time.time()
        expiries = [certificate.expires + EXPIRY_SECONDS for certificate in world.model.certificates
                    if certificate.expires < now + EXPIRING_SECONDS]
        if expiries:
            runner.features.add("an expired certificate")
        time.sleep(max([FINAL_PAUSE_SECONDS, *(expiry - now for expiry in expiries)]))
        runner.check(repeats_probes=True)


PROCEDURES: dict[str, Callable[[Procedures, Command], None]] = {
    "copy": Procedures.copy, "back up keys": Procedures.back_up_keys,
    "lose keys": Procedures.lose_keys, "status": Procedures.status, "destroy": Procedures.destroy,
    "check backup": Procedures.check_backup, "second cluster": Procedures.second_cluster,
    "isolate": Procedures.isolate}
