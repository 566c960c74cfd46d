"""Executes the paxos-ctl commands of one sequence of scripts/operations, and checks the results.

Two operators run commands, and each is the other's *colleague*. After each command, this module
compares every user's access with the prediction of a model (model.py).

A `Step` is one command of the sequence. That command in turn reports its own steps, which `Output`
collects. A `Controller` is a running paxos-ctl process, and an `Operation` updates the model for
its command. `World` holds the cluster and the model.
"""

from __future__ import annotations

import contextlib
import signal
from collections import Counter
from dataclasses import replace
from pathlib import Path
from typing import Iterator

import paxos
from cluster import Cluster
from controller import BAD_SETTINGS, PENDING, Controller, Output
from deployments import Deploy, Restart, Restore, ShowPlan, Upgrade
from key_commands import Issue, Renew, Repair, Revoke, RevokeNode, Rotate
from model import NO
from operation import Operation, Refusal
from resume import Resume
from sequence import JOB, OPERATORS, Command, Step
from users import Users
from world import ROOT_KEY, KeysDirectory, World

OPERATIONS: dict[str, type[Operation]] = {
    "deploy": Deploy, "upgrade": Upgrade, "restore": Restore, "plan": ShowPlan, "restart": Restart,
    "issue": Issue, "revoke": Revoke, "revoke node": RevokeNode, "rotate": Rotate,
    "keys resume": Rotate, "keys rollback": Rotate, "renew": Renew, "repair": Repair,
    "resume": Resume}
# These commands may continue a paused rotation, so the operator first sends out the new files.
CONTINUING = ("rotate", "keys resume", "resume")
# A refusal for one of these reasons must advise `keys repair`.
REPAIRABLE = {Refusal.MISSING_KEY, Refusal.CONFLICT}


class Runner:
    def __init__(self, layout: str) -> None:
        self.world = World(Cluster(layout))
        self.users = Users(self.world)
        # The copy of the keys directory that each operator uses. They share one at first.
        self.keys = dict.fromkeys(OPERATORS, KeysDirectory(Path("keys/0").absolute()))
        # The copies that the operators have replaced with newer ones, but not deleted.
        self.old_copies: list[KeysDirectory] = []
        # Statistics for the summary: counts of events, and the rare situations that occurred.
        self.counts: Counter[str] = Counter()
        self.features: set[str] = set()
        self.output = Output()  # of the last command
        self.has_paused = False  # whether a rotation has stopped, and is being continued

    def new_copy(self, source: KeysDirectory) -> KeysDirectory:
        self.counts["disturbances: copy of the keys"] += 1
        number = self.counts["disturbances: copy of the keys"]
        return source.copy_to(source.path.with_name(f"copy{number}"))

    def copy_keys(self, operator: str) -> None:
        """Gives the operator a fresh copy of the colleague's keys directory.

        If the colleague's directory lacks a private key, the colleague gets a copy of the
        operator's instead. If both lack one, nothing is copied, because that could lose a key.
        """
        colleague, = set(OPERATORS) - {operator}
        if self.world.missing_keys(self.keys[colleague]):
            operator, colleague = colleague, operator
        if self.world.missing_keys(self.keys[colleague]):
            return
        if self.keys[operator] is not self.keys[colleague]:
            self.old_copies.append(self.keys[operator])
        self.keys[operator] = self.new_copy(self.keys[colleague])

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
        print(f"{self.output}\nexit {status}")
        return status

    def set_outage(self, command: Command) -> None:
        """Ends the previous command's outage, and starts that of this command."""
        cluster = self.world.cluster
        if cluster.down and not command.down:
            cluster.set_outage((), ())
            # Give the cluster time to recover, by waiting for one write. A failure is left for the
            # later checks to report. With a revoked node, there may be no quorum to wait for.
            if not self.world.revoked_nodes:
                with contextlib.suppress(paxos.Error):
                    self.users.write_marker()
        cluster.set_outage(command.unreachable, command.down)

    def disturb(self, step: Step, operation: Operation, controller: Controller) -> bool:
        """Delays the command's confirmation or sends it a signal, if the step asks for that.

        The colleague may run a command in the meantime. Returns whether the command was disturbed,
        which is impossible if it ends too early.
        """
        def is_far_enough() -> bool:
            return len(controller.output.steps()) >= step.signal_step

        if step.confirms_late and controller.read_until(controller.is_prompting):
            operation.keys.record_journal(operation)
            if step.meanwhile:
                self.execute(Step(step.meanwhile), is_overlapping=True)
            operation.confirmed_late()
            controller.confirm()
        elif step.signal and controller.read_until(is_far_enough):
            controller.process.send_signal(signal.SIGSTOP)
            self.record_progress(operation, controller.output)
            if step.meanwhile:
                self.execute(Step(step.meanwhile), is_overlapping=True, may_be_busy=True)
            controller.process.send_signal(signal.Signals[step.signal])
            controller.process.send_signal(signal.SIGCONT)
        else:
            return False
        self.counts[f"disturbances: {step.signal or 'late confirmation'}"] += 1
        return True

    def record_progress(self, operation: Operation, output: Output) -> None:
        """Updates the model with what a suspended or finished command may have done."""
        operation.keys.record_journal(operation)
        operation.collect_certificates()
        if output.steps():
            if isinstance(operation, (Deploy, Resume)):
                self.world.cluster.refresh_members()
            operation.has_begun = True
            operation.ran_partly(output)
            if operation.has_journal:
                operation.keys.interrupted_run = operation

    def execute(self, step: Step, is_overlapping: bool = False, may_be_busy: bool = False) -> int:
        """Runs a step, checks its outcome, and returns its exit code.

        `is_overlapping` means that a command of the colleague has started and is waiting, and
        `may_be_busy` that it may hold locks.
        """
        command = step.command
        self.set_outage(command)
        self.world.is_rotation_paused &= any(it.is_rotating() for it in self.world.bundles())
        if self.world.is_rotation_paused and command.verb in CONTINUING:
            self.send_new_files(command, is_overlapping, may_be_busy)
        keys = self.keys[command.operator]
        operation = OPERATIONS[command.verb](self.world, keys, command)
        refusals = operation.refusals()
        if keys.exists() and self.world.needs_merge(keys):
            self.features.add("copies that need a merge")
        # The root key stays in place if two commands overlap, because they may share it.
        hides_root_key = command.lacks_root_key and not step.meanwhile and not is_overlapping
        flags = [] if step.confirms_late else ["--yes"]
        with without_root_key(keys) if hides_root_key else contextlib.nullcontext():
            controller = self.start_ctl(command, *operation.start(), *flags)
            was_disturbed = self.disturb(step, operation, controller)
            status = self.finish(controller)
        output = controller.output
        self.record_progress(operation, output)
        if was_disturbed or may_be_busy:
            # The colleague's command may have been in the way, or have changed what may fail.
            refusals |= {Refusal.CONCURRENT, *operation.refusals()}
        was_killed = was_disturbed and step.signal is not None
        self.judge(operation, status, refusals, was_killed)
        if status in (0, PENDING) and not (was_disturbed or is_overlapping or command.unreachable):
            operation.recorded()
        has_new_files = self.reload_applications(command)
        # Check access if the command succeeded, or failed by itself after it began to change
        # things. After a signal, the next successful command triggers the check.
        if status == 0 or ((output.steps() or has_new_files) and not was_killed):
            self.check()
        if step.meanwhile and not was_disturbed:
            self.execute(Step(step.meanwhile))
        if not is_overlapping and not command.unreachable:
            status = self.react(command, status, refusals)
        self.counts[f"tried: {command.verb}"] += 1
        self.counts[f"succeeded: {command.verb}"] += status == 0
        return status

    def judge(self, operation: Operation, status: int, refusals: set[Refusal],
              was_killed: bool) -> None:
        """Checks that the exit code is allowed, and tells the operation about its outcome."""
        world, output = self.world, self.output
        reasons = {refusal for refusal in refusals if status in refusal.exit_codes}
        if status == 0:
            if operation.needs_all_members and Refusal.UNLISTED_MEMBER in refusals:
                world.report("members", "the command succeeds although the inventory lacks one")
            operation.succeeded(output)
            if operation.has_journal:
                operation.keys.interrupted_run = None
        elif reasons or was_killed:
            descriptions = sorted(reason.description for reason in reasons)
            print(f"allowed, because {' or '.join(descriptions) or 'it got a signal'}")
            operation.failed(reasons | ({Refusal.CONCURRENT} if was_killed else set()))
            is_repairable = (status == BAD_SETTINGS and reasons and reasons <= REPAIRABLE
                             and world.has_root_key(operation.keys))
            if is_repairable and not output.advises("keys repair"):
                world.report("advice", f"the refusal does not name keys repair: {output.hint()!r}")
        else:
            world.report("failed command", f"exit code {status}: {str(output)[-500:]!r}")

    def react(self, command: Command, status: int, refusals: set[Refusal]) -> int:
        """Does what an operator would do after a refusal. Returns the resulting exit code."""
        is_paused = status == PENDING and Refusal.HOLDERS in refusals
        if is_paused and "--until" not in command.arguments and not self.has_paused:
            self.features.add("a rotation that stops for users")
            self.has_paused = True
            status = self.execute(Step(replace(command, verb="keys resume", arguments=())))
            self.has_paused = False
        elif status != 0 and command.operator != JOB:
            keys = self.keys[command.operator]
            if keys.exists() and self.world.missing_keys(keys):
                # The operator fetches the newer keys, so that later commands can succeed.
                self.copy_keys(command.operator)
        return status

    def send_new_files(self, command: Command, is_overlapping: bool, may_be_busy: bool) -> None:
        """Writes the applications' files, as a paused rotation has asked the operator to do."""
        applications = self.world.applications.values()
        is_needed = any(application.is_protected for application in applications)
        if is_needed and self.keys[command.operator].is_rotating():
            renewal = replace(command, verb="renew", arguments=(), edits="")
            if self.execute(Step(renewal), is_overlapping, may_be_busy) != 0:
                for application in applications:
                    application.is_protected = False

    def reload_applications(self, command: Command) -> bool:
        """Looks for new certificates in the applications' folders. Returns whether there is one."""
        world, is_changed = self.world, False
        for name, application in world.applications.items():
            text = application.load()
            if text is None or (application.certificate and application.certificate.text == text):
                continue
            is_changed = True
            world.observe_bundles()
            known = [it for it in world.certificates_of(name) if it.text == text]
            application.certificate = known[0]
            # Without the hosts, a copy of the keys directory cannot know that it is outdated.
            application.is_protected = not command.unreachable
            if application.is_protected and world.model.unrevoked(known[0]) == NO:
                world.report("delivery", f"{name} was given a revoked certificate")
                application.is_protected = False
        return is_changed

    def check(self, repeats_probes: bool = False) -> None:
        """Checks the nodes' CAs and binaries, and that all users have the expected access."""
        world, cluster = self.world, self.world.cluster
        world.observe_bundles()
        for node, bundle in cluster.active_bundles().items():
            if bundle.keys() & world.dropped_cas:
                world.report("trust", f"{node} trusts a CA that was dropped")
                world.dropped_cas -= bundle.keys()
        if world.upgraded:
            is_upgraded = cluster.running_binaries()
            for host in sorted(world.upgraded):
                if is_upgraded.get(host) is False:
                    world.report("binary", f"{host} runs the old binary after an upgrade")
            # A sidecar that is removed and installed again may get either binary.
            world.upgraded = {host for host in world.upgraded if is_upgraded.get(host)}
        # Probing users needs every node to serve, so skip it while one is down or revoked.
        if not cluster.down and not world.revoked_nodes:
            world.violations += [("access", text) for text in self.users.check(repeats_probes)]


@contextlib.contextmanager
def without_root_key(keys: KeysDirectory) -> Iterator[None]:
    """Moves the root key away during a `with` block, unless a rotation is in progress."""
    offline = Path("offline root key")
    is_moved = (keys.path / ROOT_KEY).exists() and not keys.is_rotating()
    if is_moved:
        (keys.path / ROOT_KEY).rename(offline)
    yield
    if is_moved:
        offline.rename(keys.path / ROOT_KEY)
