"""Runs one sequence of scripts/operations, inside the namespaces that launch.py has made.

Usage: run.py SEED|DEFECT

SEED selects a random sequence. DEFECT names a simulated bug in paxos-ctl (see defects.py), and
selects a fixed sequence that must detect it. The transcript goes to standard output, and the result
to result.json.

Two operators run paxos-ctl commands, and each is the other's *colleague*. Each may have a separate
*copy* of the keys directory, which holds the cluster's CAs. After each command, this module
compares every user's access with the prediction of a model (model.py).

A `Step` is one command of the sequence. That command in turn prints a plan and executes it as *plan
steps*, which `steps_begun` counts. A `Controller` is a running paxos-ctl process, and an
`Operation` updates the model for its command. `World` holds the cluster and the model. Most
commands write a *journal*, from which `paxos-ctl resume` can finish them after an interruption.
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
from cluster import NAME, Cluster, Controller, fingerprint_of, node_port
from commands import BAD_SETTINGS, BUSY, OPERATIONS, Deploy, KeysDirectory, Operation, World
from defects import DEFECTS, sequence_for_defects
from model import ABSENT, Plan, steps_begun
from sequence import (CERTIFIED_PEOPLE, COMPOUND_COMMANDS, FIRST_NODE, NODES_MAX, OPERATORS,
                      Command, Inventory, Step, draw)
from users import Users

# The assumed number of plan steps of a command that prints no plan.
STEPS_WITHOUT_PLAN = 2
# A sidecar rereads its files every second, so the last command may have a delayed effect.
FINAL_PAUSE_SECONDS = 1.5
# The commands that paxos-ctl may suggest in a hint, and how many hints an operator will follow.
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
        # Statistics for the summary: counts of events, and the rare situations that occurred.
        self.counts: Counter[str] = Counter()
        self.features: set[str] = set()
        self.output = ""  # of the last command

    def report(self, kind: str, text: str) -> None:
        self.world.violations.append((kind, text))

    def is_incomplete(self, keys: KeysDirectory) -> bool:
        """Returns whether `keys` lacks a private key or membership change of the other copy."""
        return self.world.lacks_private_keys(keys) or self.world.lacks_members(keys)

    def copy_signing_keys(self, source: KeysDirectory, target: KeysDirectory) -> None:
        """Copies each private CA key that `target` needs to sign certificates."""
        missing = target.bundle().keys() - target.own_keys()
        for public in source.path.glob("*-authority.pub"):
            if fingerprint_of(public.read_text()) in missing & source.own_keys():
                for file in (public, public.with_suffix("")):
                    print(f"$ cp -p {file} {target.path}")
                    shutil.copy(file, target.path)

    def copy_keys(self, operator: str) -> None:
        """Gives the operator a fresh copy of the colleague's keys directory.

        If the colleague's directory is incomplete, copying it would lose keys or members. The
        colleague then gets a copy of the operator's directory instead.
        """
        colleague, = set(OPERATORS) - {operator}
        if all(map(self.world.lacks_private_keys, self.keys.values())):
            # Each copy has a private key that the other lacks, so exchange those keys first.
            self.copy_signing_keys(self.keys[colleague], self.keys[operator])
            self.copy_signing_keys(self.keys[operator], self.keys[colleague])
            if not self.is_incomplete(self.keys[operator]):
                return
        if self.is_incomplete(self.keys[colleague]):
            operator, colleague = colleague, operator
        if self.keys[operator] is not self.keys[colleague]:
            # Revocations that were signed but never sent to the nodes exist only in the directory
            # that is being replaced, so stop expecting them.
            self.world.undelivered = [revocation for revocation in self.world.undelivered
                                      if revocation.keys is not self.keys[operator]]
        self.counts["disturbances: copy of the keys"] += 1
        source = self.keys[colleague]
        path = source.path.with_name(f"copy{self.counts['disturbances: copy of the keys']}")
        print(f"{operator}$ cp -a {source.path} {path}")
        shutil.copytree(source.path, path)
        runs = {name: copy.copy(operation) for name, operation in source.runs.items()}
        self.keys[operator] = KeysDirectory(path, dict(source.people), runs)
        for operation in self.keys[operator].runs.values():
            operation.keys = self.keys[operator]

    def disturb(self, step: Step, operation: Operation, controller: Controller) -> bool:
        """Delays the command's confirmation or sends it a signal, if the step asks for that.

        The colleague may run a command in the meantime. Returns whether the command was disturbed,
        which is impossible if it ends too early.
        """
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
        """Records that a command has begun its plan, so that any part of it may have happened."""
        self.world.collect_renewals(operation.keys)  # adds re-signed certificates to the model
        operation.has_begun = True
        operation.ran_partly(output)
        if operation.has_journal:
            operation.keys.interrupted_run = operation

    def start_ctl(self, command: Command, *args: str, keys: Path | None = None) -> Controller:
        """Starts paxos-ctl with the command's inventory, and by default its operator's keys."""
        inventory = self.world.cluster.write_inventory(command.operator, command.inventory)
        args = (*args, "-i", str(inventory),
                "--keys-dir", str(keys or self.keys[command.operator].path))
        print(f"{command.operator}$ paxos-ctl {' '.join(args)}")
        return Controller(list(args))

    def finish(self, controller: Controller) -> int:
        """Waits for paxos-ctl, prints its output, and returns its exit code."""
        status, self.output = controller.wait(), controller.output
        print(f"{controller.output}exit {status}")
        if re.search(r"trust bundle \d+ merges", controller.output):
            self.features.add("a merge")
        return status

    def execute(self, step: Step, is_concurrent: bool = False) -> int:
        """Runs a step, checks its outcome, and returns its exit code.

        `is_concurrent` means that a command of the colleague is suspended while this one runs.
        """
        command, keys = step.command, self.keys[step.command.operator]
        if self.world.cluster.down and not command.down:
            # The outage is over: make all hosts reachable, and resume the suspended nodes.
            self.world.cluster.set_outage((), ())
            self.wait_for_quorum()
        self.world.cluster.set_outage(command.unreachable, command.down)
        # These verbs have no `Operation`. Each is implemented by a method of this class.
        if command.verb in COMPOUND_COMMANDS:
            methods = {"copy": self.copy, "status": self.status, "restore": self.restore,
                       "second cluster": self.second_cluster}
            methods[command.verb](command)
            return 0
        operation = OPERATIONS[command.verb](self.world, keys, command)
        expected = operation.expected_failures()  # the nonzero exit codes that are allowed
        # The root key stays in place if two commands overlap, because they may share it.
        hides_root_key = command.lacks_root_key and not step.meanwhile and not is_concurrent
        flags = [] if step.confirms_late else ["--yes"]
        with without_root_key(keys) if hides_root_key else contextlib.nullcontext():
            controller = self.start_ctl(command, *operation.start(), *flags)
            was_disturbed = self.disturb(step, operation, controller)
            status = self.finish(controller)
        # Remember which journal file this command wrote, because `resume` refers to it by name.
        keys.record_journal(operation)
        self.counts[f"{'succeeded' if status == 0 else 'other exit code'}: {command.verb}"] += 1
        if steps_begun(controller.output):
            self.record_progress(operation, controller.output)
        if was_disturbed or is_concurrent:
            # The colleague's command may have been in the way, or have changed what may fail.
            expected |= {BUSY, *operation.expected_failures()}
        if status == 0:
            operation.succeeded(controller.output)
            if operation.has_journal:
                keys.interrupted_run = None
        elif status in expected or (step.signal and was_disturbed):
            operation.failed(controller.output)
        else:
            self.report("failed command", f"exit code {status}: {controller.output[-400:]!r}")
        # Check access if the command succeeded, or failed by itself after it began to change
        # things. After a signal, the next successful command triggers the check.
        if status == 0 or (steps_begun(controller.output) and not step.signal):
            self.check()
        keys_may_be_the_cause = status != 0 and not is_concurrent and not command.unreachable
        if keys_may_be_the_cause and self.is_incomplete(keys):
            # The operator fetches the newer keys, so that later commands can succeed.
            self.copy_keys(command.operator)
        if step.meanwhile and not was_disturbed:
            self.execute(Step(step.meanwhile))
        return status

    def wait_for_quorum(self) -> None:
        """Gives the cluster time to recover from an outage, by waiting for one write.

        A failed write is left for the later checks to report. With a revoked node, there may be no
        quorum to wait for.
        """
        if not self.world.revoked_nodes:
            with contextlib.suppress(paxos.Error):
                self.users.write_marker()

    def check(self) -> None:
        """Checks that no node trusts a dropped CA, and that all users have the expected access."""
        for node, bundle in self.world.cluster.active_bundles(self.world.cluster.members()).items():
            if bundle.keys() & self.world.dropped_cas:
                self.report("trust", f"{node} trusts a CA that was dropped")
                self.world.dropped_cas -= bundle.keys()
        # Probing users needs every node to serve, so skip it while one is down or revoked.
        if not self.world.cluster.down and not self.world.revoked_nodes:
            self.world.update_trust()
            self.world.violations += [("access", text) for text in self.users.check()]

    def copy(self, command: Command) -> None:
        """Implements the verb "copy", with which an operator takes the colleague's keys."""
        self.copy_keys(command.operator)

    def status(self, command: Command) -> None:
        """Checks that the status is not healthy while two nodes give a user different access."""
        self.check()
        names = self.users.disagreements()
        if names and self.finish(self.start_ctl(command, "status")) == 0:
            self.check()
            for name in set(names).intersection(self.users.disagreements()):
                self.report("status", f"it is healthy, although the nodes disagree about {name}")

    def restore(self, command: Command) -> None:
        """Backs up, destroys and restores the cluster. Revoked keys must stay revoked."""
        self.settle(command)
        keys = self.keys[command.operator]
        for args in (("backup", "saved.snapshot"), ("destroy", "--confirm", NAME)):
            if self.finish(self.start_ctl(command, *args)) != 0:
                raise RuntimeError(f"{args[0]} failed")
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
        if self.finish(self.start_ctl(command, "restore", "saved.snapshot", "--yes")) != 0:
            raise RuntimeError("restore failed")
        Path("saved.snapshot").unlink()
        deployment.succeeded(self.output)
        self.features.add("a restore")
        self.check()

    def second_cluster(self, command: Command) -> None:
        """Checks that paxos-ctl rejects the keys of another cluster that has the same names."""
        other, keys = Path("inventory/other.yaml"), Path("other/keys").absolute()
        other.write_text(json.dumps({"all": {"hosts": {FIRST_NODE: {
            "paxos_cluster": NAME, "ansible_connection": "local", "paxos_address": "127.0.0.1",
            "paxos_http": "off", "paxos_id": 1, "paxos_port": node_port("n99"),
            "paxos_data_dir": str(keys.with_name("data"))}}}}))
        flags = ["-i", str(other), "--keys-dir", str(keys), "--yes"]
        if self.finish(Controller(["deploy", *flags])) != 0:
            raise RuntimeError("the second cluster was not deployed")
        for verb in ("status", "restart"):
            if self.finish(self.start_ctl(command, verb, "--yes", keys=keys)) != BAD_SETTINGS:
                self.report("identity", f"{verb} accepts the keys of another cluster")
        self.finish(Controller(["destroy", "--confirm", NAME, *flags]))

    def settle(self, last: Command) -> None:
        """Finishes all interrupted work, using the inventory of the command `last`.

        Each operator replaces the keys of revoked nodes, and then follows the hints that paxos-ctl
        prints until `keys resume` succeeds.
        """
        def step(operator: str, verb: str, *arguments: str) -> Step:
            return Step(Command(operator, verb, arguments, last.inventory))

        # A copy that lacks keys goes last, because it is then replaced by the other one.
        for operator in sorted(OPERATORS, key=lambda name: self.is_incomplete(self.keys[name])):
            for node in sorted(self.world.revoked_nodes):
                self.execute(step(operator, "keys resume"))
                self.execute(step(operator, "rotate", "--node", node))
            for _ in range(ADVICE_MAX):
                if self.execute(step(operator, "keys resume")) == 0:
                    break
                last_hint = self.output.rpartition("hint: ")[2]
                advice = ADVICE.search(last_hint)
                if advice and advice[1] != "resume":
                    self.execute(step(operator, *advice[1].split()))
            else:
                self.report("progress", f"the advice does not help {operator}")
        for operator in OPERATORS:
            if self.is_incomplete(self.keys[operator]):
                self.copy_keys(operator)

    def check_progress(self, last: Command) -> None:
        """The final liveness check: with all hosts back, each copy can still revoke and deploy."""
        # Leave out the sidecars that a deployment would rightly refuse to install. The keys of an
        # inventory are (kind, scope, name), and a sidecar has no scope.
        refused = {("sidecar", "", host) for keys in self.keys.values()
                   for host in self.world.refused_sidecars(keys)}
        values = {key: value for key, value in last.inventory.values.items() if key not in refused}
        last = Command(last.operator, "status", (), Inventory(values))
        self.settle(last)
        operator_by_copy = {id(keys): operator for operator, keys in self.keys.items()}
        for operator in operator_by_copy.values():
            for verb, arguments in (("revoke", ("name", CERTIFIED_PEOPLE[0])), ("deploy", ())):
                if self.execute(Step(Command(operator, verb, arguments, last.inventory))) != 0:
                    self.report("progress", f"{operator} cannot {verb}")
        deadline = time.monotonic() + RECOVERY_SECONDS
        while self.finish(self.start_ctl(last, "status")) != 0:
            if time.monotonic() > deadline:
                self.report("progress", f"the status is not healthy: {self.output[:300]!r}")
                break
            time.sleep(1)
        time.sleep(FINAL_PAUSE_SECONDS)
        self.check()


@contextlib.contextmanager
def without_root_key(keys: KeysDirectory) -> Iterator[None]:
    """Moves the root key away during a `with` block, unless a rotation is in progress."""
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
            fields_after_name = path.read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields_after_name[11:15]))  # utime, stime, cutime and cstime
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
    # None stands for the final check.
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
