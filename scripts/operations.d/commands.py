"""Defines, for scripts/operations, how to run each paxos-ctl command and what it must achieve.

Each `Operation` builds a command line, lists the failures that are allowed, and updates the model
of who may do what (model.py). The terms are those of docs/run/keys.md:

- The *keys directory* holds the cluster's CAs. Each of the two operators may have a separate *copy*
  of it, and the copies can diverge.
- A *trust bundle* lists the trusted CAs and the revocations. Each copy and each node has one.
- A *run* is one execution of a command. Its *journal* lets `paxos-ctl resume` finish it.
- A command prints a *plan* of *steps*, which change *entries*: one user's permissions on one host.

The model's facts have the values YES, NO and MAYBE. `fact &= MAYBE` makes a YES uncertain, and
`fact &= NO` makes the fact false. In a prediction, `.must` has the actions that must succeed.
"""

from __future__ import annotations

import base64
import re
import shutil
import struct
import time
from dataclasses import dataclass, field, replace
from pathlib import Path

from cluster import Bundle, Cluster, fingerprint_of, key_file, sidecar_directory
from model import (ABSENT, MAYBE, NO, NOTHING, YES, Bounds, Certificate, Model, Plan, narrows,
                   steps_begun)
from sequence import CERTIFIED_PEOPLE, FIRST_NODE, SIDECARS, Command

# How long a certificate certainly stays valid, with a margin for the duration of a check.
VALID_SECONDS = {"2m": 90.0, "30d": float("inf")}
# The exit codes of paxos-ctl.
FAILED, PENDING, NOT_FOUND, NO_QUORUM, BUSY, BAD_SETTINGS = 1, 2, 3, 69, 75, 78
# How long a revocation may take to reach a running node through the replicated log.
PUBLISH_SECONDS = 20
# Outside a rotation, a bundle lists one CA for each role: root, host, peer and operator.
CA_ROLES = 4
# The sizes of the last two fields of an Ed25519 certificate: the CA's key, and the signature.
CA_KEY_BYTES, SIGNATURE_FIELD_BYTES = 51, 4 + 83
# A run is named after the time at which it started, so names sort by age.
RUN_NAME = r"\d{8}T\d{6}\.\d+Z"
RESUMED_RUN = re.compile(f"^resuming .*?({RUN_NAME})", re.M)
UNFINISHED_RUN = re.compile(f"warning: run ({RUN_NAME}) .* is unfinished")


def decode(key_or_certificate: str) -> bytes:
    return base64.b64decode(key_or_certificate.split()[1])


def signer(certificate: Certificate) -> str:
    """Returns the fingerprint of the CA that signed a certificate."""
    key = decode(certificate.text)[-CA_KEY_BYTES - SIGNATURE_FIELD_BYTES:-SIGNATURE_FIELD_BYTES]
    return fingerprint_of(f"ssh-ed25519 {base64.b64encode(key).decode()}")


def serial(certificate: Certificate) -> int:
    """Returns an Ed25519 certificate's serial number, which follows its type, nonce and key."""
    data, offset = decode(certificate.text), 0
    for _ in range(3):
        offset += 4 + struct.unpack_from(">I", data, offset)[0]
    return int(struct.unpack_from(">Q", data, offset)[0])


def revoked_keys(bundles: list[Bundle]) -> set[str]:
    return {line.removeprefix("key ") for bundle in bundles for line in bundle.revocations}


def sidecar_has_key(host: str) -> bool:
    return (sidecar_directory(host) / "key").exists()


@dataclass
class KeysDirectory:
    """One copy of the keys directory."""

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
        private = {path.with_suffix(""): fingerprint_of(path.read_text()) for path in paths}
        return {key for path, key in private.items() if path.exists()}

    def is_rotating(self) -> bool:
        return any(self.path.glob("*.new.pub"))

    def members(self) -> set[str]:
        return {path.parent.name for path in self.path.glob("nodes/*/host-cert.pub")}

    def record_journal(self, operation: Operation) -> None:
        """Attributes any new journal in this copy to the operation."""
        for path in self.path.glob("runs/*.jsonl"):
            self.runs.setdefault(path.stem, operation)


@dataclass
class World:
    """The real cluster, the model, and what else the checks must remember between commands."""

    cluster: Cluster
    model: Model = field(default_factory=Model)
    violations: list[tuple[str, str]] = field(default_factory=list)  # each kind and message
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
        """Returns the trust bundles that the nodes are using."""
        return list(self.cluster.active_bundles(self.cluster.members()).values())

    def lacks_revocations(self, keys: KeysDirectory) -> bool:
        """Returns whether a node knows of a revocation that this copy does not."""
        return any(bundle.revocations - keys.bundle().revocations for bundle in self.bundles())

    def needs_merge(self, keys: KeysDirectory) -> bool:
        """Returns whether paxos-ctl may have to merge the bundles of this copy and the nodes."""
        own, of_nodes = keys.bundle(), self.bundles()
        bundles = [own, *of_nodes]
        all_revocations = frozenset().union(*(bundle.revocations for bundle in bundles))
        # If no single bundle has all revocations, only a merged one can replace them all.
        if all(bundle.revocations != all_revocations for bundle in bundles):
            return True
        # Otherwise, different CAs need a merge too, unless this copy merely lags behind the nodes:
        # they all agree, and know of more revocations than it does.
        cas_differ = len({bundle.cas for bundle in bundles}) > 1
        nodes_differ = len(set(of_nodes)) > 1
        return cas_differ and (nodes_differ or own.revocations == all_revocations)

    def lacks_private_keys(self, keys: KeysDirectory) -> bool:
        """Returns whether the nodes trust a valid CA whose private key this copy lacks."""
        bundles = self.bundles()
        unneeded = revoked_keys([keys.bundle(), *bundles]) | self.dropped_cas
        return any(bundle.keys() - unneeded - keys.own_keys() for bundle in bundles)

    def refused_sidecars(self, keys: KeysDirectory) -> set[str]:
        """Returns the sidecars that this copy must remove before it may install them again.

        A copy cannot tell a sidecar that a colleague has removed from one that was revoked, and
        whose host has then deleted its key in order to get a new certificate.
        """
        without_key = {host for host in keys.sidecars() if not sidecar_has_key(host)}
        return self.revoked_sidecars | without_key

    def lacks_members(self, keys: KeysDirectory) -> bool:
        """Returns whether another copy has added or removed a member."""
        members, state = set(self.cluster.members()), keys.path / "state.yaml"
        recorded = re.findall(r"name: (n\d+)", state.read_text() if state.exists() else "")
        return not keys.members().issuperset(members) or not members.issuperset(recorded)

    def has_no_ca(self, keys: KeysDirectory) -> bool:
        """Returns whether some role has no CA left, because two copies revoked each other's."""
        bundles = [keys.bundle(), *self.bundles()]
        revoked = revoked_keys(bundles)
        cas = {ca for bundle in bundles for ca in bundle.cas}
        return {ca.role for ca in cas} != {ca.role for ca in cas if ca.fingerprint not in revoked}

    def update_trust(self) -> None:
        """Records for each certificate whether all, some or none of the nodes trust its CA."""
        cas_by_node = [{ca.fingerprint for ca in bundle.cas if ca.role == "operator"}
                       for bundle in self.bundles()]
        for certificate in self.model.certificates:
            trusting = [signer(certificate) in cas for cas in cas_by_node]
            certificate.trusted = YES if all(trusting) else MAYBE if any(trusting) else NO

    def certificates_of(self, name: str) -> list[Certificate]:
        return [certificate for certificate in self.model.certificates if certificate.name == name]

    def collect_renewals(self, keys: KeysDirectory) -> None:
        """Adds re-signed certificates to the model. Each inherits the old one's revocations."""
        for name, old in keys.people.items():
            path = keys.path / f"people/{name}-cert.pub"
            if path.exists() and path.read_text() != old.text:
                new = keys.people[name] = replace(old, text=path.read_text())
                if self.lacks_revocations(keys) or self.undelivered:
                    # This copy cannot know whether the old serial number was revoked.
                    new.serial_unrevoked |= MAYBE
                self.model.certificates.append(new)


class Operation:
    """One execution of a command. This base class describes a command that changes no access.

    run.py calls `expected_failures` and `start` before the command, and the other methods as the
    command proceeds. They update the model, and report any violation.
    """

    has_journal = True  # whether `resume` can finish the command
    has_begun = False  # whether the command has started a step

    def __init__(self, world: World, keys: KeysDirectory, command: Command) -> None:
        self.world, self.model, self.keys, self.command = world, world.model, keys, command

    def start(self) -> list[str]:
        """Records the state before the command, and returns the command line."""
        return self.command.verb.split()

    def expected_failures(self) -> set[int]:
        """Returns the exit codes with which the manual allows the command to fail."""
        world, keys, command = self.world, self.keys, self.command
        if not (keys.path / "bundle").exists():
            return set()
        lacks_key = world.lacks_private_keys(keys) or (
            command.lacks_root_key and self.needs_root_key())
        is_refused = lacks_key or world.lacks_members(keys) or world.has_no_ca(keys)
        # With a host unreachable or a node revoked, the cluster may also lack a quorum.
        if command.unreachable or world.revoked_nodes:
            return {BAD_SETTINGS, FAILED, NO_QUORUM}
        return {BAD_SETTINGS, FAILED} if is_refused else set()

    def needs_root_key(self) -> bool:
        """Returns whether the command must sign a new trust bundle, which takes the root key."""
        return self.world.needs_merge(self.keys)

    def failed(self, output: str) -> None:
        """Called after an allowed failure."""

    def confirmed_late(self, output: str) -> None:
        """Called if another command has run while this one was waiting at its prompt."""

    def ran_partly(self, output: str) -> None:
        """Called once a step has begun. The model must then allow any intermediate state."""

    def succeeded(self, output: str) -> None:
        """Called after exit code 0. The model must then require the command's full effect."""

    def report(self, kind: str, text: str) -> None:
        self.world.violations.append((kind, text))


class Deploy(Operation):
    def expected_failures(self) -> set[int]:
        refused = self.world.refused_sidecars(self.keys)
        refused_in_inventory = refused & set(self.command.inventory.section("sidecar"))
        is_refused = bool(refused_in_inventory) or self.command.lacks_root_key
        return super().expected_failures() | ({BAD_SETTINGS} if is_refused else set())

    def start(self) -> list[str]:
        inventory = self.command.inventory
        self.goal = self.model.goal(inventory, self.keys.sidecars())
        # The entries as they were when the command made its plan.
        self.at_start = Model()
        self.at_start.entries = dict(self.model.entries)
        self.hosts = {*inventory.section("member"), *inventory.section("sidecar")}
        self.serving_at_start = set(self.model.serving)
        self.outdated: list[tuple[str, str]] = []  # planned entries that a colleague has changed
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
                     if self.model.possible(entry) == self.at_start.possible(entry)}
        self.hosts -= self.serving_at_start - self.model.serving

    def ran_partly(self, output: str) -> None:
        plan = Plan.parse(output)
        self.model.apply_partly(plan)
        self.revoke_sidecar_certificates(plan, MAYBE)

    def succeeded(self, output: str) -> None:
        plan = Plan.parse(output)
        for host, who in self.at_start.omissions(plan, self.goal):
            self.report("plan", f"the plan does not set {who} on {host} to {self.goal[host, who]}")
        for host, who in self.outdated:
            self.report("late confirmation", f"{who} on {host} changed after the plan was shown")
        self.model.apply({**self.goal, **plan.after})
        self.model.serving |= self.hosts
        uninstalled = {host for host in SIDECARS
                       if host not in self.hosts and not sidecar_has_key(host)}
        self.world.revoked_sidecars -= uninstalled
        self.model.serving -= self.world.revoked_sidecars
        # If a sidecar has left the inventory but is still running, the command must warn of that.
        for host in self.model.serving.intersection(SIDECARS) - self.hosts:
            is_running = self.model.granted(host, f"sidecar {host}").must
            if is_running and f"keys revoke person:sidecar@{host}" not in output:
                self.report("plan", f"no warning says that sidecar {host} keeps its access")
        # If the deployment cannot revoke a certificate, it must print the command that does.
        self.revoke_sidecar_certificates(plan, MAYBE if "keys revoke" in output else NO)
        for host in self.command.inventory.section("sidecar"):
            self.copy_sidecar_credentials(host)

    def revoke_sidecar_certificates(self, plan: Plan, state: Bounds) -> None:
        """Records a deployment's revocations. `state` is the validity that remains: NO or MAYBE.

        Removing a sidecar revokes all its certificates. Reducing its permissions revokes the
        installed certificate, and possibly older ones.
        """
        for host in SIDECARS:
            entry = host, f"sidecar {host}"
            wanted = plan.after.get(entry, self.goal.get(entry))
            for certificate in self.world.certificates_of(f"sidecar@{host}"):
                if wanted and narrows(certificate.permissions, wanted):
                    is_promised = wanted == ABSENT or certificate.text == self.installed[host]
                    certificate.unrevoked &= state if is_promised else MAYBE

    def copy_sidecar_credentials(self, host: str) -> None:
        """Copies a sidecar's key and certificate, to test later whether the copy still works."""
        text = self.installed_certificate(host)
        permissions, *alternatives = self.model.possible((host, f"sidecar {host}"))
        is_new = all(known.text != text for known in self.model.certificates)
        # Copy only if the model is sure of the sidecar's permissions, and that it is running.
        if text and is_new and not alternatives and host in self.model.serving:
            key = self.world.new_key()
            shutil.copy(sidecar_directory(host) / "key", Path("users", key))
            self.model.certificates.append(Certificate(f"sidecar@{host}", permissions, key, text))


class Issue(Operation):
    """`keys issue`. The arguments are a person's name, permissions and a lifetime."""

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
        # A revocation that this copy has not completed or seen may also cover the new certificate.
        is_doubtful = name in self.world.pending_revocations or (
            bool(self.command.unreachable) and self.world.lacks_revocations(self.keys))
        self.keys.people[name] = Certificate(
            name, permissions, self.key, text, unrevoked=MAYBE if is_doubtful else YES,
            valid_until=self.valid_until)
        self.model.certificates.append(self.keys.people[name])


class Revoke(Operation):
    """`keys revoke`. The arguments are what to revoke by, and the person or sidecar concerned.

    The first argument is "name", "serial", "key" or "sidecar".
    """

    def needs_root_key(self) -> bool:
        return True

    def expected_failures(self) -> set[int]:
        by, name = self.command.arguments
        is_unknown = by == "serial" and name not in self.keys.people
        return super().expected_failures() | ({NOT_FOUND} if is_unknown else set())

    def start(self) -> list[str]:
        self.by, self.name = self.command.arguments
        if self.by == "sidecar":
            self.by, self.name = "name", f"sidecar@{self.name}"
        # The certificates that the command revokes by name or by serial number.
        self.covered = self.world.certificates_of(self.name)
        # A person who has no certificate yet has no serial number or key to revoke.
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
        """Updates the model. `state` is whether the credentials are still valid: NO or MAYBE."""
        for certificate in self.covered:
            if self.by == "serial":
                certificate.serial_unrevoked &= state
            else:
                certificate.unrevoked &= state
        host = self.name.removeprefix("sidecar@")
        if host in SIDECARS and sidecar_has_key(host):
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
        """Remembers a revocation that was signed but not delivered, for a later `keys resume`."""
        if "is signed, but not active" in output:
            self.world.undelivered.append(self)

    def succeeded(self, output: str) -> None:
        self.revoke(NO)
        if self.by == "name" and all(other.name != self.name for other in self.world.undelivered):
            self.world.pending_revocations.discard(self.name)


class RevokeNode(Operation):
    """`keys revoke NODE`, which revokes a node's own key."""

    def needs_root_key(self) -> bool:
        return True

    def start(self) -> list[str]:
        self.node, = self.command.arguments
        key = (self.world.cluster.directory(self.node) / "keys/node_key.pub").read_text()
        self.revocation = f"key {fingerprint_of(key)}"
        # Whether paxos-ctl can also write the revocation to the replicated log.
        self.can_publish = not self.world.needs_merge(self.keys) and not (
            self.world.lacks_private_keys(self.keys) or self.world.revoked_nodes)
        if self.command.unreachable:
            # Test that the log spreads the revocation even if the revoked node is the leader.
            self.world.cluster.try_to_make_leader(self.node)
        return ["keys", "revoke", self.node]

    def ran_partly(self, output: str) -> None:
        if any(self.revocation in bundle.revocations for bundle in self.world.bundles()):
            self.world.revoked_nodes.add(self.node)

    def failed(self, output: str) -> None:
        """The replicated log must deliver the revocation to nodes whose hosts are unreachable."""
        if self.can_publish and "is signed, but not active" in output:
            self.succeeded(output)

    def succeeded(self, output: str) -> None:
        deadline = time.monotonic() + PUBLISH_SECONDS
        while any(self.revocation not in bundle.revocations for bundle in self.world.bundles()):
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
        nodes_are_rotating = any(len(bundle.cas) > CA_ROLES for bundle in self.world.bundles())
        is_rotating = self.keys.is_rotating() or nodes_are_rotating
        failures = super().expected_failures()
        if is_rotating and (verb == "keys rollback" or self.replaces_a_key()):
            failures.add(BAD_SETTINGS)
        if verb == "keys rollback":
            failures.add(NOT_FOUND)
        return failures

    def start(self) -> list[str]:
        verb, arguments = self.command.verb, self.command.arguments
        # `keys resume` and `keys rollback` have no arguments, and continue a CA's rotation.
        self.concerns_a_ca = not arguments or "--ca" in arguments
        self.old_cas = {ca for bundle in self.world.bundles() for ca in bundle.cas
                        if ca.stage == "current"}
        self.was_rotating = self.keys.is_rotating()
        return ["keys", "rotate", *arguments] if arguments else verb.split()

    def ran_partly(self, output: str) -> None:
        if self.concerns_a_ca:
            # The rotation is certainly unfinished only between its first and its last step.
            self.keys.has_interrupted_rotation = 1 < steps_begun(output) < Plan.parse(output).steps

    def succeeded(self, output: str) -> None:
        arguments = self.command.arguments
        if self.concerns_a_ca:
            self.keys.has_interrupted_rotation = False
        if arguments[:1] == ("--node",):
            self.world.revoked_nodes.discard(arguments[1])
        if len(arguments) == 2 and arguments[0] == "--ca" and not self.was_rotating:
            # A complete rotation, without --until, must drop the old CA.
            role = arguments[1]
            self.world.dropped_cas |= {ca.fingerprint for ca in self.old_cas if ca.role == role}
        # `keys resume` also delivers the revocations that this copy has signed but not sent.
        if self.command.verb == "keys resume":
            for revocation in self.world.undelivered[:]:
                if revocation.keys is self.keys:
                    self.world.undelivered.remove(revocation)
                    revocation.revoke(NO)


class Renew(Operation):
    def expected_failures(self) -> set[int]:
        """paxos-ctl may refuse to renew a certificate that may be revoked, expired or untrusted."""
        def may_be_invalid(certificate: Certificate) -> bool:
            # Use "read", so that only invalidity can make the prediction empty.
            reader = replace(certificate, permissions="read")
            return self.model.certified(reader, now).must == NOTHING

        now = time.monotonic()
        is_refused = any(map(may_be_invalid, self.keys.people.values()))
        return super().expected_failures() | ({BAD_SETTINGS} if is_refused else set())

    def start(self) -> list[str]:
        people = ",".join(self.keys.people)
        return ["keys", "renew", *(["--person", people] if people else [])]


class Restart(Operation):
    def start(self) -> list[str]:
        return ["restart", FIRST_NODE]


class ShowPlan(Deploy):
    """`paxos-ctl plan`, which shows what a deployment would do."""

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
    """`paxos-ctl resume`, which must finish the newest unfinished run, and name that run.

    It must also finish the run that was just interrupted, or warn about it if a newer run has
    begun.
    """

    has_journal = False

    def expected_failures(self) -> set[int]:
        """Allows the failures of any earlier run of this copy, since any may be resumed."""
        failures = {NOT_FOUND}
        for run in self.keys.runs.values():
            if run.has_journal:
                command = replace(run.command, unreachable=(),
                                  lacks_root_key=self.command.lacks_root_key)
                repeated = OPERATIONS[command.verb](self.world, self.keys, command)
                failures |= repeated.expected_failures()
        return failures

    def start(self) -> list[str]:
        # A resumed deployment plans again, with the inventory that it is given now.
        self.deployment = Deploy(self.world, self.keys, self.command)
        self.deployment.start()
        if isinstance(self.keys.interrupted_run, Deploy):
            self.deployment.installed = self.keys.interrupted_run.installed
        self.resumed = [self.keys.interrupted_run]
        return ["resume"]

    def operations(self, output: str) -> list[Operation]:
        """Returns the operations that this command has to finish, without duplicates."""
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
                    # The command has warned about the interrupted run, which may stay unfinished.
                    self.resumed = [run for run in self.resumed if run is not interrupted]
                    self.keys.interrupted_run = interrupted
        for operation in self.operations(output):
            operation.succeeded(output)


OPERATIONS: dict[str, type[Operation]] = {
    "deploy": Deploy, "issue": Issue, "revoke": Revoke, "rotate": Rotate, "keys resume": Rotate,
    "keys rollback": Rotate, "revoke node": RevokeNode, "renew": Renew, "restart": Restart,
    "plan": ShowPlan, "resume": Resume}
