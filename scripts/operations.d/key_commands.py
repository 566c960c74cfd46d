"""The `paxos-ctl keys` commands of scripts/operations, and what each must achieve.

See operation.py for the base class, and world.py for the terms.
"""

from __future__ import annotations

import time

from cluster import key_file, public_key
from controller import Output
from credentials import fingerprint_of, parse_certificate
from fixtures.cluster import poll_until
from model import ABSENT, MAYBE, NO, YES, Certificate, narrows
from operation import Operation, Refusal
from sequence import (ALL_NAMES, AS_BEFORE, CERTIFIED_PEOPLE, EXPIRING_SECONDS, FOLDER_APPLICATION,
                      RESTRICTED, SECRET_APPLICATION, SIDECARS)
from world import Revocation, sidecar_has_key

# How long a revocation may take to reach a running node through the replicated log.
PUBLISH_SECONDS = 20
# Replacing one of these CAs requires new files for people and applications.
USERS_CAS = {"host", "operator"}


class KeyOperation(Operation):
    def revocation_of_name(self, name: str) -> Revocation:
        return Revocation(self.keys, f"name {name} ", name, self.world.certificates_of(name),
                          older_lines=self.world.known_revocations(self.keys))

    def is_known(self, name: str) -> bool:
        """Returns whether every command that reaches the hosts must find the name's certificate."""
        newest = self.world.newest.get(name, [])
        return (any(certificate.is_recorded for certificate in newest)
                and all(self.model.unrevoked(certificate) == YES for certificate in newest)
                and len(self.command.unreachable) < 2)

    def is_valid(self, name: str) -> bool:
        """Returns whether the command can write credentials for the name that will stay valid."""
        soon = time.time() + EXPIRING_SECONDS
        return self.is_known(name) and all(
            self.model.validity(certificate, soon) == YES
            and (name != SECRET_APPLICATION or self.keys.has_private_key(certificate))
            for certificate in self.world.newest[name])

    def complete_own_revocations(self) -> None:
        """Records that the command has delivered the revocations that this copy signed earlier."""
        for revocation in self.world.undelivered[:]:
            if revocation.keys is self.keys:
                self.world.complete(revocation)


class Issue(KeyOperation):
    """`keys issue`. The arguments are a name, permissions and a lifetime.

    If any of the name's certificates allows anything that the new one does not, the command
    *narrows* the name, and must revoke them.
    """

    has_journal = False

    def is_wider(self, certificate: Certificate, is_restricted: bool) -> bool:
        return (narrows(certificate.permissions, self.command.arguments[1])
                or (is_restricted and not parse_certificate(certificate.text).is_restricted))

    def needs_root_key(self) -> bool:
        name, _permissions, lifetime = self.command.arguments
        unrevoked = [old for old in self.world.certificates_of(name) if old.unrevoked != NO]
        may_restrict = lifetime == RESTRICTED or any(parse_certificate(old.text).is_restricted
                                                     for old in unrevoked)
        return any(self.is_wider(old, may_restrict) for old in unrevoked)

    def start(self) -> list[str]:
        self.name, self.permissions, lifetime = self.command.arguments
        self.certificate: Certificate | None = None
        self.revocation = self.revocation_of_name(self.name) if self.needs_root_key() else None
        is_offline = len(self.command.unreachable) > 1
        self.must_revoke = not is_offline and any(
            old.is_recorded and self.model.unrevoked(old) == YES
            and self.is_wider(old, lifetime == RESTRICTED)
            for old in self.world.certificates_of(self.name))
        # A revocation that this copy has not delivered or seen may also cover the new certificate.
        self.is_doubtful = any(other.name == self.name for other in self.world.undelivered) or (
            bool(self.command.unreachable) and self.world.lacks_revocations(self.keys))
        # The certificates whose terms the new one must keep, if the model is sure of them.
        is_sure = self.is_known(self.name) and not self.is_doubtful
        self.before = list(self.world.newest[self.name]) if is_sure else []

        args = ["keys", "issue", self.name, "--role", self.permissions]
        if lifetime == RESTRICTED:
            args += ["--valid", "30d", "--source-address", "127.0.0.0/8"]
        elif lifetime != AS_BEFORE:
            args += ["--valid", lifetime]
        has_own_key = self.name in CERTIFIED_PEOPLE and lifetime != AS_BEFORE
        self.own_key = self.world.new_key() if has_own_key else None
        if self.own_key:
            args += ["--public-key", f"{key_file(self.own_key)}.pub"]
        if self.name == FOLDER_APPLICATION:
            args += ["--write-to", str(self.world.applications[self.name].folder)]
        return [*args, "--offline"] if is_offline else args

    def collect_certificates(self) -> None:
        if self.revocation and self.revocation.is_signed():
            # The delivery of the revocation is a run that can be resumed.
            self.has_journal = True
            self.world.begin(self.revocation)
        text = self.world.unseen_text(self.keys, self.name)
        if text and not self.certificate:
            key = self.own_key or self.world.generated_key(self.keys, self.name, text)
            self.certificate = Certificate(self.name, self.permissions, key, text,
                                           unrevoked=MAYBE if self.is_doubtful else YES)
            self.world.add_certificate(self.certificate)
            self.world.newest.setdefault(self.name, []).append(self.certificate)
        super().collect_certificates()

    def failed(self, refusals: set[Refusal]) -> None:
        if self.certificate:
            self.certificate.unrevoked &= MAYBE

    def succeeded(self, output: Output) -> None:
        if not self.certificate:
            self.world.report("issue", f"{self.name} has no new certificate")
        elif self.before and not any(map(self.keeps_terms_of, self.before)):
            self.world.report("issue", f"{self.name} has lost terms that were not mentioned")
        if self.revocation and (self.must_revoke or self.revocation.is_signed()):
            self.world.complete(self.revocation)

    def keeps_terms_of(self, certificate: Certificate) -> bool:
        assert self.certificate
        old, new = parse_certificate(certificate.text), parse_certificate(self.certificate.text)
        keeps_lifetime = self.command.arguments[2] != AS_BEFORE or new.lifetime == old.lifetime
        keeps_key = bool(self.own_key) or new.key == old.key
        return keeps_lifetime and keeps_key and new.is_restricted >= old.is_restricted

    def recorded(self) -> None:
        super().recorded()
        if self.certificate and not self.is_doubtful:
            self.certificate.is_recorded = True
            self.world.newest[self.name] = [self.certificate]


class Revoke(KeyOperation):
    """`keys revoke`. The arguments are what to revoke by, and the name or the sidecar concerned.

    The first argument is "name", "person" (for `person:NAME`), "serial", "key" or "sidecar".
    """

    needs_all_members = True

    def needs_root_key(self) -> bool:
        return True

    def refusals(self) -> set[Refusal]:
        by, name = self.command.arguments
        is_unknown = by == "serial" and not (self.is_known(name)
                                             and self.world.newest[name][-1].is_recorded)
        return super().refusals() | ({Refusal.NOTHING_TO_DO} if is_unknown else set())

    def start(self) -> list[str]:
        by, self.name = self.command.arguments
        if by == "sidecar":
            by, self.name = "person", f"sidecar@{self.name}"
        certificates = self.world.certificates_of(self.name)
        # A person who has no certificate yet has no serial number or key to revoke.
        if self.name in CERTIFIED_PEOPLE and not certificates:
            by = "name"
        # During a rotation of the root key, a revocation needs every key that has signed.
        signers = {ca.fingerprint for bundle in self.world.bundles() for ca in bundle.cas
                   if ca.role == "root" and ca.stage != "next"}
        self.has_root_key = self.world.has_root_key(self.keys) and signers <= self.keys.own_keys()
        self.doubtful_key: str | None = None
        if by == "serial":
            certificate = self.world.newest.get(self.name, certificates)[-1]
            target = str(parse_certificate(certificate.text).serial)
            self.revocation = Revocation(self.keys, f"serial operator {target}",
                                         certificates=[certificate])
        elif by == "key":
            key = certificates[0].key if certificates else self.name
            target = f"{key_file(key)}.pub"
            self.revocation = Revocation(self.keys, f"key {fingerprint_of(public_key(key))}",
                                         key_files=[key])
        else:
            is_listed = self.name in self.command.inventory.section("person")
            is_known = is_listed or self.is_known(self.name)
            target = self.name if is_known and by == "name" else f"person:{self.name}"
            self.revocation = self.revocation_of_name(self.name)
            self.add_keys_of_name(is_listed)
        return ["keys", "revoke", target]

    def add_keys_of_name(self, is_listed: bool) -> None:
        """Revoking a name also revokes its plain key, and the key that this copy has generated."""
        installed = {value for node in self.world.cluster.members
                     for value in self.model.possible((node, f"person {self.name}"))}
        reaches_hosts = not (self.command.unreachable or self.unlisted_members())
        if is_listed or (ABSENT not in installed and reaches_hosts):
            self.revocation.key_files.append(self.name)
        elif installed != {ABSENT}:
            # Only a colleague's inventory lists the key, and the command may not see it.
            self.doubtful_key = self.name
        self.revocation.key_files += [old.key for old in self.world.certificates_of(self.name)
                                      if self.keys.has_private_key(old)]

    def ran_partly(self, output: Output) -> None:
        self.world.begin(self.revocation)
        if self.doubtful_key:
            validity = self.model.key_is_valid(self.doubtful_key)
            self.model.unrevoked_keys[self.doubtful_key] = validity & MAYBE
        host = self.name.removeprefix("sidecar@")
        if host in SIDECARS and sidecar_has_key(host):
            self.world.revoked_sidecars.add(host)
            self.model.serving.discard(host)
            # A plan need not show that a revoked sidecar loses its permissions.
            entry = host, f"sidecar {host}"
            self.model.entries[entry] = self.model.possible(entry) | {ABSENT}

    def failed(self, refusals: set[Refusal]) -> None:
        """The root key is enough for a revocation, and the log takes it to an unlisted member."""
        harmless = {Refusal.UNLISTED_MEMBER, Refusal.MISSING_KEY}
        if self.has_root_key and len(refusals) == 1 and refusals <= harmless:
            self.world.complete(self.revocation)

    def succeeded(self, output: Output) -> None:
        self.world.complete(self.revocation)


class RevokeNode(KeyOperation):
    """`keys revoke NODE`, which revokes a node's own key."""

    def needs_root_key(self) -> bool:
        return True

    def refusals(self) -> set[Refusal]:
        is_member = self.command.arguments[0] in self.world.cluster.members
        return super().refusals() | (set() if is_member else {Refusal.NOTHING_TO_DO})

    def start(self) -> list[str]:
        world = self.world
        self.node, = self.command.arguments
        path = world.cluster.directory(self.node) / "keys/node_key.pub"
        self.key = fingerprint_of(path.read_text()) if path.exists() else None
        # Whether paxos-ctl can also write the revocation to the replicated log.
        self.can_publish = not (world.needs_merge(self.keys) or world.missing_keys(self.keys)
                                or world.revoked_nodes or world.has_stranded_node())
        if self.command.unreachable:
            # Test that the log spreads the revocation even if the revoked node is the leader.
            world.cluster.try_to_make_leader(self.node)
        return ["keys", "revoke", self.node]

    def ran_partly(self, output: Output) -> None:
        if self.key in self.world.revoked_keys():
            self.world.revoked_nodes.add(self.node)

    def failed(self, refusals: set[Refusal]) -> None:
        """The replicated log must deliver the revocation to nodes whose hosts are unreachable."""
        if self.can_publish and self.key in self.keys.bundle().revoked_keys():
            self.succeeded(Output())

    def succeeded(self, output: Output) -> None:
        def is_revoked_everywhere() -> bool:
            return all(self.key in bundle.revoked_keys() for bundle in self.world.bundles())

        if self.key and not poll_until(PUBLISH_SECONDS, is_revoked_everywhere):
            self.world.report("revocation", f"a running node still accepts {self.node}")


class Rotate(KeyOperation):
    """`keys rotate`, and `keys resume` and `keys rollback`, which finish a rotation."""

    def needs_root_key(self) -> bool:
        return self.replaces_a_key() or self.keys.is_rotating() or super().needs_root_key()

    def replaces_a_key(self) -> bool:
        return self.command.arguments[:1] in (("--ca",), ("--node",))

    def concerns_a_ca(self) -> bool:
        # `keys resume` and `keys rollback` have no arguments, and continue a CA's rotation.
        return self.command.arguments[:1] in ((), ("--ca",))

    def rotated_roles(self) -> set[str]:
        """Returns the roles whose CA this command may replace."""
        if self.command.arguments:
            return {self.command.arguments[1]} if self.concerns_a_ca() else set()
        return {ca.role for bundle in (self.keys.bundle(), *self.world.bundles())
                for ca in bundle.cas if ca.stage != "current"}

    def refusals(self) -> set[Refusal]:
        refusals = super().refusals()
        is_rollback = self.command.verb == "keys rollback"
        is_rotating = self.keys.is_rotating() or any(
            bundle.is_rotating() for bundle in self.world.bundles())
        if is_rotating and (is_rollback or self.replaces_a_key()):
            refusals.add(Refusal.ROTATING)
        is_unknown_node = ("--node" in self.command.arguments
                           and self.command.arguments[1] not in self.world.cluster.members)
        if is_rollback or is_unknown_node:
            refusals.add(Refusal.NOTHING_TO_DO)
        if self.keys.exists() and self.rotated_roles() & USERS_CAS:
            refusals.add(Refusal.HOLDERS)
        return refusals

    def start(self) -> list[str]:
        verb, arguments = self.command.verb, self.command.arguments
        self.node_key = None
        if arguments[:1] == ("--node",):
            path = self.world.cluster.directory(arguments[1]) / "keys/node_key.pub"
            self.node_key = path.read_text().split()[1] if path.exists() else None
        self.old_cas = {ca for bundle in self.world.bundles() for ca in bundle.cas
                        if ca.stage == "current"}
        self.was_rotating = self.keys.is_rotating()
        self.is_complete = self.concerns_a_ca() and "--until" not in arguments
        self.needs_all_members = self.is_complete and bool(arguments)
        if self.rotated_roles() & USERS_CAS:
            for name, application in self.world.applications.items():
                application.is_protected &= self.is_valid(name)
        return ["keys", "rotate", *arguments] if arguments else verb.split()

    def ran_partly(self, output: Output) -> None:
        if self.concerns_a_ca():
            self.keys.has_interrupted_rotation = self.keys.is_rotating()

    def failed(self, refusals: set[Refusal]) -> None:
        if Refusal.HOLDERS in refusals:
            self.world.is_rotation_paused = True

    def succeeded(self, output: Output) -> None:
        arguments = self.command.arguments
        if self.concerns_a_ca():
            self.keys.has_interrupted_rotation = False
        if "--until" in arguments:
            self.world.is_rotation_paused = True
        if arguments[:1] == ("--node",):
            self.world.revoked_nodes.discard(arguments[1])
            if self.node_key and self.node_key not in (self.keys.path / "known_hosts").read_text():
                self.world.report("trust", f"clients still accept the old key of {arguments[1]}")
        # A complete rotation must drop the old CA, except on a node that `--force` has left out.
        if len(arguments) == 2 and self.is_complete and not self.was_rotating:
            self.world.dropped_cas |= {ca.fingerprint for ca in self.old_cas
                                       if ca.role == arguments[1]}
        if self.command.verb == "keys resume":
            self.complete_own_revocations()
            if self.keys.is_rotating() and not self.world.missing_keys(self.keys):
                self.world.report("trust", "`keys resume` has left its rotation unfinished")
            # The result names the CA's role if the command has finished a rotation.
            role = output.result().get("authority")
            if role and all(not bundle.is_rotating() for bundle in self.world.bundles()):
                self.world.dropped_cas |= self.keys.bundle().revoked_keys()


class Renew(KeyOperation):
    """`keys renew`, which also writes the files of the applications."""

    needs_all_members = True

    def names(self) -> list[str]:
        lists_all = ALL_NAMES in self.command.arguments
        return [name for name in self.world.newest if lists_all or self.is_valid(name)]

    def refusals(self) -> set[Refusal]:
        is_refused = not all(map(self.is_valid, self.names()))
        # A name that was issued offline, or revoked long ago, may also be unknown.
        invalid = {Refusal.REVOKED, Refusal.NOTHING_TO_DO}
        return super().refusals() | (invalid if is_refused else set())

    def start(self) -> list[str]:
        args = ["keys", "renew"]
        for name in self.names():
            application = self.world.applications.get(name)
            args += application.renewal_flags() if application else ["--person", name]
        return args


class Repair(KeyOperation):
    """`keys repair`, which needs nothing but the hosts and a valid root key."""

    is_finished = False

    def needs_root_key(self) -> bool:
        return True

    def lacks_private_key(self) -> bool:
        return not self.world.has_root_key(self.keys)

    def refusals(self) -> set[Refusal]:
        return super().refusals() - {Refusal.CONFLICT}

    def start(self) -> list[str]:
        world = self.world
        bundles = [self.keys.bundle(), *world.bundles()]
        is_settled = not any(bundle.is_rotating() for bundle in bundles)
        # The CAs that need no repair.
        self.intact = set.intersection(*(bundle.keys() for bundle in bundles))
        self.intact &= self.keys.own_keys() if is_settled else set()
        self.intact -= world.revoked_keys(self.keys.bundle())
        users_cas = {key for bundle in world.bundles() for role in USERS_CAS
                     for key in bundle.keys_of(role)}
        if not users_cas <= self.intact:
            for application in world.applications.values():
                application.is_protected = False
        return ["keys", "repair"]

    def confirmed_late(self) -> None:
        self.intact.clear()
        for application in self.world.applications.values():
            application.is_protected = False

    def succeeded(self, output: Output) -> None:
        world = self.world
        self.is_finished = True
        self.complete_own_revocations()
        self.keys.has_interrupted_rotation = False
        world.is_rotation_paused = False
        for role in sorted(world.missing_keys(self.keys)):
            world.report("repair", f"the copy still lacks the key of the {role} CA")
        for node, bundle in world.cluster.active_bundles().items():
            if bundle != self.keys.bundle():
                world.report("repair", f"{node} does not use the repaired trust bundle")
            if bundle.is_rotating():
                world.report("repair", f"a rotation is still unfinished on {node}")
            if self.intact - bundle.keys():
                world.report("repair", f"{node} has dropped a CA whose key was not lost")
