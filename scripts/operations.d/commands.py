"""Describes each paxos-ctl command: its command line, and its effect on the model."""

from __future__ import annotations

import base64
import re
import shutil
import struct
import time
from dataclasses import dataclass, field, replace
from pathlib import Path

from cluster import Cluster, bundle_epoch, key_file, sidecar_directory
from model import ABSENT, MAYBE, NO, YES, Bounds, Certificate, Model, Plan, narrows, steps_begun
from sequence import CERTIFIED_PEOPLE, FIRST_NODE, SIDECARS, Command

# How long a certificate certainly stays valid, with a margin for the duration of a check.
VALID_SECONDS = {"2m": 90.0, "30d": float("inf")}
RUN_NAME = r"\d{8}T\d{6}\.\d+Z"
RESUMED_RUN = re.compile(f"^resuming .*?({RUN_NAME})", re.M)
UNFINISHED_RUN = re.compile(f"warning: run ({RUN_NAME}) .* is unfinished")


def decode(key_or_certificate: str) -> bytes:
    return base64.b64decode(key_or_certificate.split()[1])


def serial(certificate: Certificate) -> int:
    """In an Ed25519 certificate, the serial number follows the type, the nonce and the key."""
    data, offset = decode(certificate.text), 0
    for _ in range(3):
        offset += 4 + struct.unpack_from(">I", data, offset)[0]
    return int(struct.unpack_from(">Q", data, offset)[0])


@dataclass
class KeysDirectory:
    path: Path
    # The newest certificate of each person in this copy.
    people: dict[str, Certificate] = field(default_factory=dict)
    # The operations by the names of their journals.
    runs: dict[str, Operation] = field(default_factory=dict)
    # The last run that began a step, unless it succeeded. A refused command does not count.
    interrupted_run: Operation | None = None
    has_interrupted_rotation: bool = False

    def sidecars(self) -> set[str]:
        return {path.stem for path in self.path.glob("sidecars/*.yaml")}

    def operator_ca(self) -> bytes:
        return decode((self.path / "operator-authority.pub").read_text())

    def record_journal(self, operation: Operation) -> None:
        for path in self.path.glob("runs/*.jsonl"):
            self.runs.setdefault(path.stem, operation)


@dataclass
class World:
    cluster: Cluster
    model: Model = field(default_factory=Model)
    violations: list[tuple[str, str]] = field(default_factory=list)
    # The names whose revocation was interrupted, and may still reach the nodes.
    pending_revocations: set[str] = field(default_factory=set)
    may_be_rotating: bool = False
    keys_made: int = 0

    def new_key(self) -> str:
        self.keys_made += 1
        return f"key{self.keys_made}"

    def is_outdated(self, keys: KeysDirectory) -> bool:
        return bundle_epoch(keys.path) < bundle_epoch(self.cluster.node_directory / "keys")

    def certificates_of(self, name: str) -> list[Certificate]:
        return [it for it in self.model.certificates if it.name == name]

    def collect_renewals(self, keys: KeysDirectory) -> None:
        """Hands out re-signed certificates. Re-signing must not undo a revocation."""
        for name, old in keys.people.items():
            path = keys.path / f"people/{name}-cert.pub"
            if path.exists() and path.read_text() != old.text:
                new = keys.people[name] = replace(old, text=path.read_text())
                if self.is_outdated(keys):
                    # This copy cannot know that the single old certificate was revoked.
                    new.serial_unrevoked |= MAYBE
                self.model.certificates.append(new)


class Operation:
    """One execution of a command. By default, a command does not change any access."""

    has_journal = True
    has_begun = False

    def __init__(self, world: World, keys: KeysDirectory, command: Command) -> None:
        self.world, self.model, self.keys, self.command = world, world.model, keys, command

    def start(self) -> list[str]:
        """Records the state before the command, and returns the command line."""
        return self.command.verb.split()

    def confirmed_late(self, output: str) -> None:
        """Is called when another command has run since this one printed its plan."""

    def ran_partly(self, output: str) -> None:
        """Allows every state that the command passes through."""

    def succeeded(self, output: str) -> None:
        """Requires the state that exit code 0 promises."""

    def report(self, kind: str, text: str) -> None:
        self.world.violations.append((kind, text))


class Deploy(Operation):
    def start(self) -> list[str]:
        inventory = self.command.inventory
        self.goal = self.model.goal(inventory, self.keys.sidecars())
        self.seen = Model()
        self.seen.entries = dict(self.model.entries)
        self.hosts = {*inventory.section("member"), *inventory.section("sidecar")}
        self.served = set(self.model.serving)
        self.outdated: list[tuple[str, str]] = []
        self.installed = {host: self.installed_certificate(host) for host in SIDECARS}
        removed = sorted(set(self.world.cluster.members()) - self.hosts)
        return ["deploy", *(["--remove", ",".join(removed), "--purge"] if removed else [])]

    def installed_certificate(self, host: str) -> str | None:
        path = sidecar_directory(host) / "key-cert.pub"
        return path.read_text() if path.exists() else None

    def confirmed_late(self, output: str) -> None:
        self.outdated = self.model.outdated(Plan.parse(output))
        # What the colleague changed must stay, unless this plan shows a change of the same entry.
        self.goal = {entry: value for entry, value in self.goal.items()
                     if self.model.possible(entry) == self.seen.possible(entry)}
        self.hosts -= self.served - self.model.serving

    def ran_partly(self, output: str) -> None:
        plan = Plan.parse(output)
        self.model.apply_partly(plan)
        self.revoke_sidecar_certificates(plan, MAYBE)

    def succeeded(self, output: str) -> None:
        plan = Plan.parse(output)
        for host, who in self.seen.omissions(plan, self.goal):
            self.report("plan", f"the plan does not set {who} on {host} to {self.goal[host, who]}")
        for host, who in self.outdated:
            self.report("late confirmation", f"{who} on {host} changed after the plan was shown")
        self.model.apply({**self.goal, **plan.after})
        self.model.serving |= self.hosts
        # If the deployment cannot revoke a certificate, it must print the command that does.
        self.revoke_sidecar_certificates(plan, MAYBE if "keys revoke" in output else NO)
        for host in self.command.inventory.section("sidecar"):
            self.copy_sidecar_credentials(host)

    def revoke_sidecar_certificates(self, plan: Plan, state: Bounds) -> None:
        """Removing a sidecar revokes all its certificates. Narrowing revokes the installed one."""
        for host in SIDECARS:
            entry = host, f"sidecar {host}"
            wanted = plan.after.get(entry, self.goal.get(entry))
            for certificate in self.world.certificates_of(f"sidecar@{host}"):
                if wanted and narrows(certificate.permissions, wanted):
                    is_promised = wanted == ABSENT or certificate.text == self.installed[host]
                    certificate.unrevoked &= state if is_promised else MAYBE

    def copy_sidecar_credentials(self, host: str) -> None:
        """Keeps a sidecar's key and certificate, to see whether they work after a later change."""
        text = self.installed_certificate(host)
        permissions, *others = self.model.possible((host, f"sidecar {host}"))
        is_new = all(it.text != text for it in self.model.certificates)
        if text and is_new and not others and host in self.model.serving:
            key = self.world.new_key()
            shutil.copy(sidecar_directory(host) / "key", Path("users", key))
            self.model.certificates.append(Certificate(f"sidecar@{host}", permissions, key, text))


class Issue(Operation):
    has_journal = False

    def start(self) -> list[str]:
        name, permissions, lifetime = self.command.arguments
        self.key = self.world.new_key()
        self.valid_until = time.monotonic() + VALID_SECONDS[lifetime]
        self.was_outdated = self.world.is_outdated(self.keys)
        return ["keys", "issue", name, "--role", permissions, "--valid", lifetime,
                "--public-key", f"{key_file(self.key)}.pub"]

    def succeeded(self, output: str) -> None:
        name, permissions, _ = self.command.arguments
        if self.was_outdated:
            self.report("outdated keys", "a certificate was issued although a newer bundle exists")
        older = self.keys.people.get(name)
        if (older and self.model.certified(older, time.monotonic()).must
                and narrows(older.permissions, permissions) and "keys revoke" not in output):
            self.report("warning", f"no warning says that an older certificate allows {name} more")
        text = (self.keys.path / f"people/{name}-cert.pub").read_text()
        is_doubtful = self.was_outdated or name in self.world.pending_revocations
        self.keys.people[name] = Certificate(name, permissions, self.key, text,
                                             MAYBE if is_doubtful else YES, YES, self.valid_until)
        self.model.certificates.append(self.keys.people[name])


class Revoke(Operation):
    def start(self) -> list[str]:
        self.by, self.name = self.command.arguments
        self.covered = self.world.certificates_of(self.name)
        if self.name in CERTIFIED_PEOPLE and not self.covered:
            self.by = "name"
        target = self.name if self.name in self.keys.people else f"person:{self.name}"
        if self.by == "serial":
            self.covered = [self.keys.people.get(self.name, self.covered[0])]
            target = str(serial(self.covered[0]))
        elif self.by == "key":
            self.key = self.covered[0].key if self.covered else self.name
            self.covered, target = [], f"{key_file(self.key)}.pub"
        return ["keys", "revoke", target]

    def revoke(self, state: Bounds) -> None:
        for certificate in self.covered:
            if self.by == "serial":
                certificate.serial_unrevoked &= state
            else:
                certificate.unrevoked &= state
        if self.by == "key":
            self.model.unrevoked_keys[self.key] = self.model.key_is_valid(self.key) & state

    def ran_partly(self, output: str) -> None:
        self.revoke(MAYBE)
        if self.by == "name":
            self.world.pending_revocations.add(self.name)
            for certificate in self.world.certificates_of(self.name):
                certificate.unrevoked &= MAYBE

    def succeeded(self, output: str) -> None:
        self.revoke(NO)
        if self.by == "name":
            self.world.pending_revocations.discard(self.name)


class Rotate(Operation):
    """`keys rotate`, and `keys resume`, which finishes a rotation."""

    def start(self) -> list[str]:
        arguments = self.command.arguments
        self.drops_operator_ca = arguments in ((), ("--ca", "operator"))
        self.replaced_ca = None
        if arguments and self.drops_operator_ca and not self.world.may_be_rotating:
            self.replaced_ca = self.keys.operator_ca()
        self.concerns_a_ca = not arguments or "--ca" in arguments
        return ["keys", "rotate" if arguments else "resume", *arguments]

    def ran_partly(self, output: str) -> None:
        if "--ca" in self.command.arguments:
            self.world.may_be_rotating = True
        if self.concerns_a_ca:
            self.keys.has_interrupted_rotation = 1 < steps_begun(output) < Plan.parse(output).steps
        if self.world.may_be_rotating:
            # A rotation cannot deliver credentials to a sidecar that this copy has no record of.
            self.model.serving -= set(SIDECARS) - self.keys.sidecars()
            if self.drops_operator_ca:
                for certificate in self.model.certificates:
                    certificate.trusted &= MAYBE

    def succeeded(self, output: str) -> None:
        if self.concerns_a_ca:
            self.keys.has_interrupted_rotation = False
        if self.drops_operator_ca:
            self.world.may_be_rotating = False
            ca = self.keys.operator_ca()
            for certificate in self.model.certificates:
                is_trusted = ca != self.replaced_ca and ca in decode(certificate.text)
                certificate.trusted = YES if is_trusted else NO


class Renew(Operation):
    def start(self) -> list[str]:
        people = ",".join(self.keys.people)
        return ["keys", "renew", *(["--person", people] if people else [])]


class Restart(Operation):
    def start(self) -> list[str]:
        return ["restart", FIRST_NODE]


class ShowPlan(Operation):
    has_journal = False

    def succeeded(self, output: str) -> None:
        """Exit code 0 means that there is nothing to do."""
        if self.keys.has_interrupted_rotation and "resume" not in output:
            self.report("plan", "the plan does not mention the interrupted rotation")
        goal = self.model.goal(self.command.inventory, self.keys.sidecars())
        for host, who in self.model.omissions(Plan(), goal):
            self.report("plan", f"the plan does not set {who} on {host} to {goal[host, who]}")


class Resume(Operation):
    """Must finish the run that it says it resumes, which is the newest unfinished run.

    It must also finish the run that was just interrupted, or warn about it if a newer run began.
    """

    has_journal = False

    def start(self) -> list[str]:
        # A resumed deployment plans again, with the inventory that it is given now.
        self.deployment = Deploy(self.world, self.keys, self.command)
        self.deployment.start()
        if isinstance(self.keys.interrupted_run, Deploy):
            self.deployment.installed = self.keys.interrupted_run.installed
        self.resumed = [self.keys.interrupted_run]
        return ["resume"]

    def operations(self, output: str) -> list[Operation]:
        for name in RESUMED_RUN.findall(output):
            run = self.keys.runs[name]
            self.resumed += run.resumed if isinstance(run, Resume) else [run]
        return list(dict.fromkeys(self.deployment if isinstance(run, Deploy) else run
                                  for run in self.resumed if run))

    def ran_partly(self, output: str) -> None:
        for operation in self.operations(output):
            operation.ran_partly(output)

    def succeeded(self, output: str) -> None:
        interrupted, self.keys.interrupted_run = self.keys.interrupted_run, None
        for chosen in RESUMED_RUN.findall(output):
            for other in UNFINISHED_RUN.findall(output):
                if other > chosen:
                    self.report("resume", f"run {chosen} was resumed before the newer run {other}")
                elif self.keys.runs[other] is interrupted and self.keys.runs[chosen].has_begun:
                    self.resumed = [run for run in self.resumed if run is not interrupted]
                    self.keys.interrupted_run = interrupted
        for operation in self.operations(output):
            operation.succeeded(output)


OPERATIONS: dict[str, type[Operation]] = {
    "deploy": Deploy, "issue": Issue, "revoke": Revoke, "rotate": Rotate, "keys resume": Rotate,
    "renew": Renew, "restart": Restart, "plan": ShowPlan, "resume": Resume}
