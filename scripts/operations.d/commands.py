"""Describes each paxos-ctl command: its command line, and its effect on the model."""

from __future__ import annotations

import base64
import re
import shutil
import struct
import time
from dataclasses import dataclass, field, replace
from pathlib import Path

from cluster import Bundle, Cluster, key_file, print_of, sidecar_directory
from model import (ABSENT, MAYBE, NO, NOTHING, YES, Bounds, Certificate, Model, Plan, narrows,
                   steps_begun)
from sequence import CERTIFIED_PEOPLE, FIRST_NODE, REMOTE_NODES, SIDECARS, Command

# How long a certificate certainly stays valid, with a margin for the duration of a check.
VALID_SECONDS = {"2m": 90.0, "30d": float("inf")}
FAILED, PENDING, NOT_FOUND, NO_QUORUM, BUSY, BAD_SETTINGS = 1, 2, 3, 69, 75, 78
# How long the log may take to carry a revocation to a running node.
PUBLISH_SECONDS = 20
RUN_NAME = r"\d{8}T\d{6}\.\d+Z"
RESUMED_RUN = re.compile(f"^resuming .*?({RUN_NAME})", re.M)
UNFINISHED_RUN = re.compile(f"warning: run ({RUN_NAME}) .* is unfinished")


def decode(key_or_certificate: str) -> bytes:
    return base64.b64decode(key_or_certificate.split()[1])


def signer(certificate: Certificate) -> str:
    """Returns the fingerprint of the CA. Its Ed25519 key is the last field but the signature."""
    key_bytes, signature_bytes = 51, 4 + 83
    key = decode(certificate.text)[-key_bytes - signature_bytes:-signature_bytes]
    return print_of(f"ssh-ed25519 {base64.b64encode(key).decode()}")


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

    def bundle(self) -> Bundle:
        return Bundle.read(self.path / "bundle")

    def own_keys(self) -> set[str]:
        """Returns the fingerprints of the CAs whose private keys this copy has."""
        paths = [*self.path.glob("*-authority*.pub"), *self.path.glob("root*.pub")]
        private = {path.with_suffix(""): print_of(path.read_text()) for path in paths}
        return {key for path, key in private.items() if path.exists()}

    def is_rotating(self) -> bool:
        return any(self.path.glob("*.new.pub"))

    def members(self) -> set[str]:
        return {path.parent.name for path in self.path.glob("nodes/*/host-cert.pub")}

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
    # The revocations that are signed in some copy, but may not have reached all nodes.
    undelivered: list[Revoke] = field(default_factory=list)
    # The CAs that all nodes have stopped trusting.
    dropped_cas: set[str] = field(default_factory=set)
    revoked_nodes: set[str] = field(default_factory=set)
    revoked_sidecars: set[str] = field(default_factory=set)
    keys_made: int = 0

    def new_key(self) -> str:
        self.keys_made += 1
        return f"key{self.keys_made}"

    def bundles(self) -> list[Bundle]:
        return list(self.cluster.active_bundles(self.cluster.members()).values())

    def lacks_revocations(self, keys: KeysDirectory) -> bool:
        return any(it.revocations - keys.bundle().revocations for it in self.bundles())

    def needs_merge(self, keys: KeysDirectory) -> bool:
        """Returns whether no single bundle has all revocations, or two have different CAs."""
        bundles = [keys.bundle(), *self.bundles()]
        everything = frozenset().union(*(it.revocations for it in bundles))
        is_mixed = len({it.cas for it in bundles}) > 1 and len(set(self.bundles())) > 1
        return is_mixed or all(it.revocations != everything for it in bundles) or (
            keys.bundle().revocations == everything and len({it.cas for it in bundles}) > 1)

    def lacks_private_keys(self, keys: KeysDirectory) -> bool:
        """Returns whether a node lists an unrevoked CA whose private key is in another copy."""
        bundles = self.bundles()
        revoked = {line.removeprefix("key ") for it in [keys.bundle(), *bundles]
                   for line in it.revocations}
        return any(it.keys() - revoked - self.dropped_cas - keys.own_keys() for it in bundles)

    def refused_sidecars(self, keys: KeysDirectory) -> set[str]:
        """Returns the sidecars that this copy must remove before it may install them again.

        A copy cannot tell a sidecar that a colleague has removed from one that was revoked, and
        whose host has then deleted its key in order to get a new certificate.
        """
        recorded = {path.stem for path in keys.path.glob("sidecars/*.yaml")}
        return self.revoked_sidecars | {host for host in recorded
                                        if not (sidecar_directory(host) / "key").exists()}

    def lacks_members(self, keys: KeysDirectory) -> bool:
        """Returns whether another copy has added or removed a member."""
        members, state = set(self.cluster.members()), keys.path / "state.yaml"
        recorded = re.findall(r"name: (n\d+)", state.read_text() if state.exists() else "")
        return not keys.members().issuperset(members) or not members.issuperset(recorded)

    def has_no_ca(self, keys: KeysDirectory) -> bool:
        """Returns whether two copies have revoked each other's CA."""
        bundles = [keys.bundle(), *self.bundles()]
        revoked = {line.removeprefix("key ") for it in bundles for line in it.revocations}
        cas = {ca for it in bundles for ca in it.cas}
        return {role for role, _, _ in cas} != {role for role, _, key in cas if key not in revoked}

    def update_trust(self) -> None:
        """Bounds each certificate by the operator CAs that the nodes list now."""
        listed = [{key for role, _, key in it.cas if role == "operator"} for it in self.bundles()]
        for certificate in self.model.certificates:
            trusting = [signer(certificate) in cas for cas in listed]
            certificate.trusted = YES if all(trusting) else MAYBE if any(trusting) else NO

    def certificates_of(self, name: str) -> list[Certificate]:
        return [it for it in self.model.certificates if it.name == name]

    def collect_renewals(self, keys: KeysDirectory) -> None:
        """Hands out re-signed certificates. Re-signing must not undo a revocation."""
        for name, old in keys.people.items():
            path = keys.path / f"people/{name}-cert.pub"
            if path.exists() and path.read_text() != old.text:
                new = keys.people[name] = replace(old, text=path.read_text())
                if self.lacks_revocations(keys) or self.undelivered:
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

    def expected_failures(self) -> set[int]:
        """Returns the exit codes of the refusals that the manual allows. Runs before start()."""
        world, keys, command = self.world, self.keys, self.command
        if not (keys.path / "bundle").exists():
            return set()
        lacks_key = world.lacks_private_keys(keys) or (
            command.lacks_root_key and self.needs_root_key())
        is_refused = lacks_key or world.lacks_members(keys) or world.has_no_ca(keys)
        is_incomplete = command.unreachable or world.revoked_nodes
        return {*[BAD_SETTINGS, FAILED] * is_refused,
                *[FAILED, NO_QUORUM, BAD_SETTINGS] * bool(is_incomplete)}

    def needs_root_key(self) -> bool:
        return self.world.needs_merge(self.keys)

    def failed(self, output: str) -> None:
        """Requires what a command promises even if it fails."""

    def confirmed_late(self, output: str) -> None:
        """Is called when another command has run since this one printed its plan."""

    def ran_partly(self, output: str) -> None:
        """Allows every state that the command passes through."""

    def succeeded(self, output: str) -> None:
        """Requires the state that exit code 0 promises."""

    def report(self, kind: str, text: str) -> None:
        self.world.violations.append((kind, text))


class Deploy(Operation):
    def expected_failures(self) -> set[int]:
        refused = self.world.refused_sidecars(self.keys)
        lists_revoked = refused & set(self.command.inventory.section("sidecar"))
        is_refused = bool(lists_revoked) or self.command.lacks_root_key
        return super().expected_failures() | {*[BAD_SETTINGS] * is_refused}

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
        self.world.revoked_sidecars -= {host for host in SIDECARS if host not in self.hosts
                                        and not (sidecar_directory(host) / "key").exists()}
        self.model.serving -= self.world.revoked_sidecars
        for host in self.model.serving.intersection(SIDECARS) - self.hosts:
            is_running = self.model.granted(host, f"sidecar {host}").must
            if is_running and f"keys revoke person:sidecar@{host}" not in output:
                self.report("plan", f"no warning says that sidecar {host} keeps its access")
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

    def needs_root_key(self) -> bool:
        return False

    def start(self) -> list[str]:
        name, permissions, lifetime = self.command.arguments
        self.key = self.world.new_key()
        self.valid_until = time.monotonic() + VALID_SECONDS[lifetime]
        return ["keys", "issue", name, "--role", permissions, "--valid", lifetime,
                "--public-key", f"{key_file(self.key)}.pub"]

    def succeeded(self, output: str) -> None:
        name, permissions, _ = self.command.arguments
        older = self.keys.people.get(name)
        if (older and self.model.certified(older, time.monotonic()).must
                and narrows(older.permissions, permissions) and "keys revoke" not in output):
            self.report("warning", f"no warning says that an older certificate allows {name} more")
        text = (self.keys.path / f"people/{name}-cert.pub").read_text()
        is_doubtful = name in self.world.pending_revocations or (
            bool(self.command.unreachable) and self.world.lacks_revocations(self.keys))
        self.keys.people[name] = Certificate(name, permissions, self.key, text,
                                             MAYBE if is_doubtful else YES, YES, self.valid_until)
        self.model.certificates.append(self.keys.people[name])


class Revoke(Operation):
    def needs_root_key(self) -> bool:
        return True

    def expected_failures(self) -> set[int]:
        by, name = self.command.arguments
        is_unknown = by == "serial" and name not in self.keys.people
        # If no node tells the cluster version, a name must be known to this copy.
        is_unknown |= by != "key" and len(self.command.unreachable) == len(REMOTE_NODES)
        return super().expected_failures() | {*[NOT_FOUND] * is_unknown}

    def start(self) -> list[str]:
        self.by, self.name = self.command.arguments
        if self.by == "sidecar":
            self.by, self.name = "name", f"sidecar@{self.name}"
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
        host = self.name.removeprefix("sidecar@")
        if host in SIDECARS and (sidecar_directory(host) / "key").exists():
            self.world.revoked_sidecars.add(host)
            self.model.serving.discard(host)
            # A plan need not show that a revoked sidecar loses its permissions.
            entry = host, f"sidecar {host}"
            self.model.entries[entry] = self.model.possible(entry) | {ABSENT}
        if self.by == "key":
            self.model.unrevoked_keys[self.key] = self.model.key_is_valid(self.key) & state

    def ran_partly(self, output: str) -> None:
        self.revoke(MAYBE)
        if self.by == "name":
            self.world.pending_revocations.add(self.name)
            for certificate in self.world.certificates_of(self.name):
                certificate.unrevoked &= MAYBE

    def failed(self, output: str) -> None:
        """A signed revocation takes effect once its copy has delivered everything."""
        if "is signed, but not active" in output:
            if len(self.command.unreachable) == len(REMOTE_NODES):
                # Without the cluster version, only the recorded certificates are revoked.
                self.covered = [it for it in self.covered if it is self.keys.people.get(self.name)]
            self.world.undelivered.append(self)

    def succeeded(self, output: str) -> None:
        self.revoke(NO)
        if self.by == "name" and all(it.name != self.name for it in self.world.undelivered):
            self.world.pending_revocations.discard(self.name)


class RevokeNode(Operation):
    def needs_root_key(self) -> bool:
        return True

    def start(self) -> list[str]:
        self.node, = self.command.arguments
        key = (self.world.cluster.directory(self.node) / "keys/node_key.pub").read_text()
        self.line = f"key {print_of(key)}"
        self.can_publish = not self.world.needs_merge(self.keys) and not (
            self.world.lacks_private_keys(self.keys) or self.world.revoked_nodes)
        if self.command.unreachable:
            self.world.cluster.try_to_make_leader(self.node)
        return ["keys", "revoke", self.node]

    def ran_partly(self, output: str) -> None:
        if any(self.line in it.revocations for it in self.world.bundles()):
            self.world.revoked_nodes.add(self.node)

    def failed(self, output: str) -> None:
        """The log carries the revocation to the nodes whose hosts are unreachable."""
        if self.can_publish and "is signed, but not active" in output:
            self.succeeded(output)

    def succeeded(self, output: str) -> None:
        deadline = time.monotonic() + PUBLISH_SECONDS
        while any(self.line not in it.revocations for it in self.world.bundles()):
            if time.monotonic() > deadline:
                self.report("revocation", f"a running node still accepts {self.node}")
                return
            time.sleep(0.2)


class Rotate(Operation):
    """`keys rotate`, and `keys resume` and `keys rollback`, which finish a rotation."""

    def needs_root_key(self) -> bool:
        return self.replaces_a_key() or self.keys.is_rotating() or super().needs_root_key()

    def replaces_a_key(self) -> bool:
        return self.command.arguments[:1] in (("--ca",), ("--node",))

    def expected_failures(self) -> set[int]:
        verb = self.command.verb
        is_rotating = self.keys.is_rotating() or any(len(it.cas) > 4 for it in self.world.bundles())
        must_wait = is_rotating and (verb == "keys rollback" or self.replaces_a_key())
        return super().expected_failures() | {*[BAD_SETTINGS] * must_wait,
                                              *[NOT_FOUND] * (verb == "keys rollback")}

    def start(self) -> list[str]:
        verb, arguments = self.command.verb, self.command.arguments
        self.concerns_a_ca = not arguments or "--ca" in arguments
        self.signers = {ca for it in self.world.bundles() for ca in it.cas if ca[1] == "current"}
        self.was_rotating = self.keys.is_rotating()
        return ["keys", "rotate", *arguments] if arguments else verb.split()

    def ran_partly(self, output: str) -> None:
        if self.concerns_a_ca:
            self.keys.has_interrupted_rotation = 1 < steps_begun(output) < Plan.parse(output).steps

    def succeeded(self, output: str) -> None:
        arguments = self.command.arguments
        if self.concerns_a_ca:
            self.keys.has_interrupted_rotation = False
        if arguments[:1] == ("--node",):
            self.world.revoked_nodes.discard(arguments[1])
        if len(arguments) == 2 and arguments[0] == "--ca" and not self.was_rotating:
            self.world.dropped_cas |= {key for role, _, key in self.signers if role == arguments[1]}
        if self.command.verb == "keys resume":
            for revocation in self.world.undelivered[:]:
                if revocation.keys is self.keys:
                    self.world.undelivered.remove(revocation)
                    revocation.revoke(NO)


class Renew(Operation):
    def expected_failures(self) -> set[int]:
        now = time.monotonic()
        is_refused = any(self.model.certified(replace(it, permissions="read"), now).must == NOTHING
                         for it in self.keys.people.values())
        return super().expected_failures() | {*[BAD_SETTINGS] * is_refused}

    def start(self) -> list[str]:
        people = ",".join(self.keys.people)
        return ["keys", "renew", *(["--person", people] if people else [])]


class Restart(Operation):
    def start(self) -> list[str]:
        return ["restart", FIRST_NODE]


class ShowPlan(Deploy):
    has_journal = False

    def expected_failures(self) -> set[int]:
        return super().expected_failures() | {PENDING}

    def start(self) -> list[str]:
        return ["plan"]

    def ran_partly(self, output: str) -> None:
        """A plan changes nothing."""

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

    def expected_failures(self) -> set[int]:
        """The run that is resumed may be any earlier one of this copy."""
        runs = [OPERATIONS[run.command.verb](self.world, self.keys, replace(
                    run.command, unreachable=(), lacks_root_key=self.command.lacks_root_key))
                for run in self.keys.runs.values() if run.has_journal]
        return {NOT_FOUND}.union(*(run.expected_failures() for run in runs))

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
    "keys rollback": Rotate, "revoke node": RevokeNode, "renew": Renew, "restart": Restart,
    "plan": ShowPlan, "resume": Resume}
