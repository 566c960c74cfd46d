"""Runs one sequence inside its namespaces: run.py SEED

The transcript goes to standard output, and the result to result.json.
"""

from __future__ import annotations

import contextlib
import copy
import json
import os
import re
import shutil
import signal
import sys
import time
import traceback
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Iterator

import paxos
from cluster import NAME, Cluster, Controller, node_port, print_of
from commands import BAD_SETTINGS, BUSY, OPERATIONS, Deploy, KeysDirectory, Operation, World
from defects import DEFECTS, sequence_for_defects
from model import ABSENT, Plan, steps_begun
from sequence import (CERTIFIED_PEOPLE, COMPOUND_COMMANDS, FIRST_NODE, NODES_MAX, OPERATORS,
                      Command, Inventory, Step, draw)
from users import Users

# The assumed number of steps of a command that prints no plan.
STEPS_WITHOUT_PLAN = 2
# A sidecar rereads its files every second, so the last command may have a delayed effect.
FINAL_PAUSE_SECONDS = 1.5
# The commands that a hint may advise at the end, and how many of them a copy may need.
ADVICE = re.compile(r"paxos-ctl keys (resume|rotate --(?:ca|node) \w+)")
ADVICE_MAX = 4
# How long the nodes may take to become healthy after an outage or a change of keys.
RECOVERY_SECONDS = 30


class Run:
    def __init__(self, layout: str) -> None:
        self.world = World(Cluster(layout))
        self.users = Users(self.world.cluster, self.world.model)
        # The operators share one keys directory until one of them copies it.
        self.keys = dict.fromkeys(OPERATORS, KeysDirectory(Path("keys/0").absolute()))
        self.counts: Counter[str] = Counter()
        self.features: set[str] = set()
        self.output = ""

    def report(self, kind: str, text: str) -> None:
        self.world.violations.append((kind, text))

    def is_incomplete(self, keys: KeysDirectory) -> bool:
        return self.world.lacks_private_keys(keys) or self.world.lacks_members(keys)

    def copy_signing_keys(self, source: KeysDirectory, target: KeysDirectory) -> None:
        """Copies each private CA key that `target` needs to sign certificates."""
        missing = target.bundle().keys() - target.own_keys()
        for public in source.path.glob("*-authority.pub"):
            if print_of(public.read_text()) in missing & source.own_keys():
                for file in (public, public.with_suffix("")):
                    print(f"$ cp -p {file} {target.path}")
                    shutil.copy(file, target.path)

    def copy_keys(self, operator: str) -> None:
        """Gives the operator a copy of the colleague's keys, or the reverse if those are old."""
        colleague, = set(OPERATORS) - {operator}
        if all(map(self.world.lacks_private_keys, self.keys.values())):
            # An offline rotation has split the private keys, so neither copy may be discarded.
            self.copy_signing_keys(self.keys[colleague], self.keys[operator])
            self.copy_signing_keys(self.keys[operator], self.keys[colleague])
            if not self.is_incomplete(self.keys[operator]):
                return
        if self.is_incomplete(self.keys[colleague]):
            operator, colleague = colleague, operator
        if self.keys[operator] is not self.keys[colleague]:
            # What only the replaced copy has signed is lost with it.
            self.world.undelivered = [it for it in self.world.undelivered
                                      if it.keys is not self.keys[operator]]
        self.counts["disturbances: copy of the keys"] += 1
        source = self.keys[colleague]
        path = source.path.with_name(f"copy{self.counts['disturbances: copy of the keys']}")
        print(f"{operator}$ cp -a {source.path} {path}")
        shutil.copytree(source.path, path)
        self.keys[operator] = KeysDirectory(path, dict(source.people), {
            name: copy.copy(operation) for name, operation in source.runs.items()})
        for operation in self.keys[operator].runs.values():
            operation.keys = self.keys[operator]

    def disturb(self, step: Step, operation: Operation, controller: Controller) -> bool:
        """Returns False if the command ended before it could be disturbed."""
        def is_far_enough() -> bool:
            steps = Plan.parse(controller.output).steps or STEPS_WITHOUT_PLAN
            return steps_begun(controller.output) > step.progress * steps

        if step.confirms_late and controller.read_until(controller.is_prompting):
            operation.keys.record_journal(operation)
            if step.meanwhile:
                self.execute(Step(step.meanwhile))
            operation.confirmed_late(controller.output)
            controller.confirm()
        elif step.signal and controller.read_until(is_far_enough):
            controller.process.send_signal(signal.SIGSTOP)
            operation.keys.record_journal(operation)
            self.record_progress(operation, controller.output)
            if step.meanwhile:
                self.execute(Step(step.meanwhile), is_concurrent=True)
            controller.process.send_signal(signal.Signals[step.signal])
            controller.process.send_signal(signal.SIGCONT)
        else:
            return False
        self.counts[f"disturbances: {step.signal or 'late confirmation'}"] += 1
        return True

    def record_progress(self, operation: Operation, output: str) -> None:
        self.world.collect_renewals(operation.keys)
        operation.has_begun = True
        operation.ran_partly(output)
        if operation.has_journal:
            operation.keys.interrupted_run = operation

    def control(self, command: Command, *words: str, keys: Path | None = None) -> Controller:
        inventory = self.world.cluster.write_inventory(command.operator, command.inventory)
        words = (*words, "-i", str(inventory),
                 "--keys-dir", str(keys or self.keys[command.operator].path))
        print(f"{command.operator}$ paxos-ctl {' '.join(words)}")
        return Controller(list(words))

    def finish(self, controller: Controller) -> int:
        status, self.output = controller.wait(), controller.output
        print(f"{controller.output}exit {status}")
        if re.search(r"trust bundle \d+ merges", controller.output):
            self.features.add("a merge")
        return status

    def execute(self, step: Step, is_concurrent: bool = False) -> int:
        """Returns the command's exit code."""
        command, keys = step.command, self.keys[step.command.operator]
        if self.world.cluster.down and not command.down:
            self.world.cluster.set_outage((), ())
            self.wait_for_quorum()
        self.world.cluster.set_outage(command.unreachable, command.down)
        if command.verb in COMPOUND_COMMANDS:
            getattr(self, command.verb.replace(" ", "_"))(command)
            return 0
        operation = OPERATIONS[command.verb](self.world, keys, command)
        expected = operation.expected_failures()
        with without_root_key(keys) if command.lacks_root_key and not step.meanwhile \
                and not is_concurrent else contextlib.nullcontext():
            controller = self.control(command, *operation.start(),
                                      *([] if step.confirms_late else ["--yes"]))
            was_disturbed = self.disturb(step, operation, controller)
            status = self.finish(controller)
        keys.record_journal(operation)
        self.counts[f"{'succeeded' if status == 0 else 'other exit code'}: {command.verb}"] += 1
        if steps_begun(controller.output):
            self.record_progress(operation, controller.output)
        if was_disturbed or is_concurrent:
            expected |= {BUSY, *operation.expected_failures()}
        if status == 0:
            operation.succeeded(controller.output)
            if operation.has_journal:
                keys.interrupted_run = None
        elif status in expected or (step.signal and was_disturbed):
            operation.failed(controller.output)
        else:
            self.report("failed command", f"exit code {status}: {controller.output[-400:]!r}")
        if status == 0 or (steps_begun(controller.output) and not step.signal):
            self.check()
        if status != 0 and not is_concurrent and not command.unreachable \
                and self.is_incomplete(keys):
            # The operator follows the advice of the error, so that later commands can succeed.
            self.copy_keys(command.operator)
        if step.meanwhile and not was_disturbed:
            self.execute(Step(step.meanwhile))
        return status

    def wait_for_quorum(self) -> None:
        if not self.world.revoked_nodes:
            with contextlib.suppress(paxos.Error):
                self.users.write_marker()

    def check(self) -> None:
        for node, bundle in self.world.cluster.active_bundles(self.world.cluster.members()).items():
            if bundle.keys() & self.world.dropped_cas:
                self.report("trust", f"{node} trusts a CA that was dropped")
                self.world.dropped_cas -= bundle.keys()
        # Users are not probed while a node is down or revoked.
        if not self.world.cluster.down and not self.world.revoked_nodes:
            self.world.update_trust()
            self.world.violations += [("access", text) for text in self.users.check()]

    def copy(self, command: Command) -> None:
        self.copy_keys(command.operator)

    def status(self, command: Command) -> None:
        """The status must not be healthy while a user's access depends on the node."""
        self.check()
        names = self.users.disagreements()
        if names and self.finish(self.control(command, "status")) == 0:
            self.check()
            for name in set(names).intersection(self.users.disagreements()):
                self.report("status", f"it is healthy, although the nodes disagree about {name}")

    def restore(self, command: Command) -> None:
        """Forms a new cluster in place. Only the revocations of keys outlive the old one."""
        self.settle(command)
        keys = self.keys[command.operator]
        for words in (("backup", "saved.snapshot"), ("destroy", "--confirm", NAME)):
            if self.finish(self.control(command, *words)):
                raise RuntimeError(f"{words[0]} failed")
        # The colleague's copy is deleted too, so that the backup is the only record.
        for other in Path("keys").iterdir():
            shutil.rmtree(other)
        keys = KeysDirectory(keys.path.with_name(f"restored{self.users.rounds}"))
        self.keys = dict.fromkeys(OPERATORS, keys)
        self.world.model.entries = dict.fromkeys(self.world.model.entries, frozenset([ABSENT]))
        self.world.model.serving.clear()
        self.world.revoked_sidecars.clear()
        deployment = Deploy(self.world, keys, command)
        deployment.start()
        if self.finish(self.control(command, "restore", "saved.snapshot", "--yes")):
            raise RuntimeError("restore failed")
        Path("saved.snapshot").unlink()
        deployment.succeeded(self.output)
        self.features.add("a restore")
        self.check()

    def second_cluster(self, command: Command) -> None:
        """Another cluster with the same names must never be shown as this one."""
        other, keys = Path("inventory/other.yaml"), Path("other/keys").absolute()
        other.write_text(json.dumps({"all": {"hosts": {FIRST_NODE: {
            "paxos_cluster": NAME, "ansible_connection": "local", "paxos_address": "127.0.0.1",
            "paxos_http": "off", "paxos_id": 1, "paxos_port": node_port("n99"),
            "paxos_data_dir": str(keys.with_name("data"))}}}}))
        flags = ["-i", str(other), "--keys-dir", str(keys), "--yes"]
        if self.finish(Controller(["deploy", *flags])):
            raise RuntimeError("the second cluster was not deployed")
        for verb in ("status", "restart"):
            if self.finish(self.control(command, verb, "--yes", keys=keys)) != BAD_SETTINGS:
                self.report("identity", f"{verb} accepts the keys of another cluster")
        self.finish(Controller(["destroy", "--confirm", NAME, *flags]))

    def settle(self, last: Command) -> None:
        """Follows the advice of the messages in each copy, until `keys resume` succeeds."""
        def command(operator: str, verb: str, *arguments: str) -> Step:
            return Step(Command(operator, verb, arguments, last.inventory))

        # A copy that lacks keys goes last, because it is then replaced by the other one.
        for operator in sorted(OPERATORS, key=lambda it: self.is_incomplete(self.keys[it])):
            for node in sorted(self.world.revoked_nodes):
                self.execute(command(operator, "keys resume"))
                self.execute(command(operator, "rotate", "--node", node))
            for _ in range(ADVICE_MAX):
                if self.execute(command(operator, "keys resume")) == 0:
                    break
                for advice in ADVICE.findall(self.output.rpartition("hint: ")[2])[:1]:
                    if advice != "resume":
                        self.execute(command(operator, *advice.split()))
            else:
                self.report("progress", f"the advice does not help {operator}")
        for operator in OPERATORS:
            if self.is_incomplete(self.keys[operator]):
                self.copy_keys(operator)

    def check_progress(self, last: Command) -> None:
        """With all hosts back, each copy must be able to revoke and to deploy."""
        refused = {host for it in self.keys.values() for host in self.world.refused_sidecars(it)}
        values = {key: value for key, value in last.inventory.values.items()
                  if key[::2] not in [("sidecar", it) for it in refused]}
        last = Command(last.operator, "status", (), Inventory(values))
        self.settle(last)
        for operator in {id(keys): it for it, keys in self.keys.items()}.values():
            for verb, arguments in (("revoke", ("name", CERTIFIED_PEOPLE[0])), ("deploy", ())):
                if self.execute(Step(Command(operator, verb, arguments, last.inventory))):
                    self.report("progress", f"{operator} cannot {verb}")
        deadline = time.monotonic() + RECOVERY_SECONDS
        while self.finish(self.control(last, "status")) != 0:
            if time.monotonic() > deadline:
                self.report("progress", f"the status is not healthy: {self.output[:300]!r}")
                break
            time.sleep(1)
        time.sleep(FINAL_PAUSE_SECONDS)
        self.check()


@contextlib.contextmanager
def without_root_key(keys: KeysDirectory) -> Iterator[None]:
    offline = Path("offline root key")
    is_moved = (keys.path / "root").exists() and not keys.is_rotating()
    if is_moved:
        (keys.path / "root").rename(offline)
    yield
    if is_moved:
        offline.rename(keys.path / "root")


def cpu_seconds() -> float:
    """Returns the CPU time of all processes in the namespace, and of their finished children."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            ticks += sum(map(int, path.read_text().rpartition(")")[2].split()[11:15]))
        except OSError:
            continue
    return ticks / os.sysconf("SC_CLK_TCK")


def main(name: str) -> None:
    """`name` is a seed, or the name of a defect."""
    Controller.defect = name if name in DEFECTS else ""
    sequence = sequence_for_defects() if name in DEFECTS else draw(int(name))
    run = Run(sequence.layout)
    violations = []
    last = replace(sequence.steps[-1].command, inventory=sequence.last_inventory)
    for number, step in enumerate([*sequence.steps, None], 1):
        print(f"\n== {number}. {step or 'all hosts are back'}")
        try:
            if step:
                run.execute(step)
            else:
                run.check_progress(last)
            if len(run.world.cluster.members()) == NODES_MAX:
                run.features.add("three nodes")
        except Exception as error:
            traceback.print_exc()
            run.world.violations.append(("broken run", repr(error)))
            break
        finally:
            for kind, text in run.world.violations:
                print(f"VIOLATION {kind}: {text}")
                violations.append(f"step {number}: {kind}: {text}")
            run.world.violations.clear()
    run.counts.update(f"sequences with: {feature}" for feature in run.features)
    counts = sum((user.probes for user in run.users.users.values()), run.counts)
    Path("result.json").write_text(json.dumps(
        {"violations": violations, "counts": counts, "cpu_seconds": cpu_seconds()}))


if __name__ == "__main__":
    main(sys.argv[1])
    # The kernel stops the nodes and clients when the namespace ends.
    os._exit(0)
