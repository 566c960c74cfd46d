"""The state of a sequence of scripts/operations: the cluster, its keys directories and the model.

The terms are those of docs/run/keys.md:

- The *keys directory* holds the cluster's CAs. Each operator may have a separate *copy* of it, and
  the copies can diverge.
- A *trust bundle* lists the trusted CAs and the revocations. Each copy and each node has one.
- A *run* is one execution of a command. Its *journal* lets `paxos-ctl resume` finish it.

The model's facts have the values YES, NO and MAYBE. `fact &= MAYBE` makes a YES uncertain, and
`fact &= NO` makes the fact false.
"""

from __future__ import annotations

import copy
import json
import shutil
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from applications import Application
from cluster import Cluster, key_file, sidecar_directory
from credentials import Bundle, fingerprint_of, parse_certificate
from model import MAYBE, NO, YES, Bounds, Certificate, Model
from sequence import APPLICATIONS

if TYPE_CHECKING:
    from operation import Operation

ROOT_KEY = "root"


def sidecar_has_key(host: str) -> bool:
    return (sidecar_directory(host) / "key").exists()


@dataclass(eq=False)
class KeysDirectory:
    """One copy of the keys directory."""

    path: Path
    # The operations by the names of their journals. The names sort by age.
    runs: dict[str, Operation] = field(default_factory=dict)
    # The last run that began a step, unless it succeeded. A refused command does not count.
    interrupted_run: Operation | None = None
    has_interrupted_rotation: bool = False

    def copy_to(self, path: Path) -> KeysDirectory:
        print(f"$ cp -a {self.path} {path}")
        shutil.copytree(self.path, path)
        keys = KeysDirectory(path)
        for name, operation in self.runs.items():
            keys.runs[name] = copy.copy(operation)
            keys.runs[name].keys = keys
        return keys

    def exists(self) -> bool:
        return (self.path / "bundle").exists()

    def sidecars(self) -> set[str]:
        return {path.stem for path in self.path.glob("sidecars/*.yaml")}

    def bundle(self) -> Bundle:
        return Bundle.read(self.path / "bundle")

    def certificate_text(self, name: str) -> str | None:
        path = self.path / f"people/{name}-cert.pub"
        return path.read_text() if path.exists() else None

    def has_private_key(self, certificate: Certificate) -> bool:
        """Returns whether this copy has generated the key of a certificate."""
        path = self.path / "people" / certificate.name
        return path.exists() and path.read_bytes() == key_file(certificate.key).read_bytes()

    def own_keys(self) -> set[str]:
        """Returns the fingerprints of the CAs whose private keys this copy has."""
        paths = [*self.path.glob("*-authority*.pub"), *self.path.glob("root*.pub")]
        private = {path.with_suffix(""): fingerprint_of(path.read_text()) for path in paths}
        return {key for path, key in private.items() if path.exists()}

    def is_rotating(self) -> bool:
        return any(self.path.glob("*.new.pub"))

    def record_journal(self, operation: Operation) -> None:
        """Attributes any new journal in this copy to the operation."""
        for path in self.path.glob("runs/*.jsonl"):
            self.runs.setdefault(path.stem, operation)

    def journaled_command(self, run: str) -> list[str]:
        """Returns the verb and the arguments that a run has recorded."""
        first, _, _ = (self.path / f"runs/{run}.jsonl").read_text().partition("\n")
        begin = json.loads(first)
        return [begin["verb"], *begin["words"]]


@dataclass(eq=False)
class Revocation:
    """The credentials that one command withdraws."""

    keys: KeysDirectory  # the copy that signs the revocation
    # How the revocation's line in a bundle begins, such as "name alice " or "key SHA256:abc".
    line_start: str
    name: str | None = None  # set if every certificate of this name is revoked
    certificates: list[Certificate] = field(default_factory=list)
    key_files: list[str] = field(default_factory=list)
    # The lines that the bundles had before. A name gets a new line with each revocation.
    older_lines: frozenset[str] = frozenset()
    line: str | None = None  # set once the revocation is signed

    def apply(self, model: Model, state: Bounds) -> None:
        """Updates the model. `state` is whether the credentials are still valid: NO or MAYBE."""
        for certificate in self.certificates:
            if self.name:
                certificate.unrevoked &= state
            else:
                certificate.serial_unrevoked &= state
        for key in self.key_files:
            model.unrevoked_keys[key] = model.key_is_valid(key) & state

    def is_signed(self) -> bool:
        for line in sorted(self.keys.bundle().revocations - self.older_lines):
            # A stamp that begins with "0-" comes from a merge of two bundles.
            if not self.line and line.startswith(self.line_start) and " 0-" not in line:
                self.line = line
        return self.line is not None


class Renewal(NamedTuple):
    old: Certificate
    new: Certificate


@dataclass
class World:
    """The real cluster, the model, and what else the checks must remember between commands."""

    cluster: Cluster
    model: Model = field(default_factory=Model)
    violations: list[tuple[str, str]] = field(default_factory=list)  # each kind and message
    applications: dict[str, Application] = field(
        default_factory=lambda: {name: Application(name) for name in APPLICATIONS})
    # The certificate that decides each user's next one, whichever copy signs it. After an outage
    # or an interruption, there may be several candidates.
    newest: dict[str, list[Certificate]] = field(default_factory=dict)
    # The revocations that are signed in some copy, but have not reached all nodes.
    undelivered: list[Revocation] = field(default_factory=list)
    # The CAs that all nodes have stopped trusting.
    dropped_cas: set[str] = field(default_factory=set)
    # The bundles from which a node cannot follow the cluster to its new root key.
    stranded: set[Bundle] = field(default_factory=set)
    # Whether a rotation has stopped so that the operator can send new files to the applications.
    is_rotation_paused: bool = False
    revoked_nodes: set[str] = field(default_factory=set)
    # The sidecars that must be removed before any copy may install them again.
    revoked_sidecars: set[str] = field(default_factory=set)
    # The nodes and sidecars that an upgrade has given the new binary.
    upgraded: set[str] = field(default_factory=set)
    keys_made: int = 0

    def report(self, kind: str, text: str) -> None:
        self.violations.append((kind, text))

    def forget_cluster(self) -> None:
        """Records that the cluster and all copies of its keys directory have been destroyed."""
        self.model.serving.clear()
        self.newest.clear()
        self.undelivered.clear()
        self.revoked_sidecars.clear()
        self.upgraded.clear()
        self.is_rotation_paused = False
        for application in self.applications.values():
            application.is_protected = False

    def new_key(self) -> str:
        self.keys_made += 1
        return f"key{self.keys_made}"

    def bundles(self) -> list[Bundle]:
        """Returns the trust bundles that the nodes are using."""
        return list(self.cluster.active_bundles().values())

    def revoked_keys(self, *others: Bundle) -> set[str]:
        """Returns the fingerprints that a node's bundle or one of the `others` revokes."""
        return {key for bundle in (*self.bundles(), *others) for key in bundle.revoked_keys()}

    def known_revocations(self, keys: KeysDirectory) -> frozenset[str]:
        return keys.bundle().revocations.union(*(bundle.revocations for bundle in self.bundles()))

    def lacks_revocations(self, keys: KeysDirectory) -> bool:
        """Returns whether a node knows of a revocation that this copy does not."""
        return self.known_revocations(keys) != keys.bundle().revocations

    def needs_merge(self, keys: KeysDirectory) -> bool:
        """Returns whether paxos-ctl may have to merge the bundles of this copy and the nodes."""
        own, of_nodes = keys.bundle(), self.bundles()
        bundles = [own, *of_nodes]
        all_revocations = self.known_revocations(keys)
        # If no single bundle has all revocations, only a merged one can replace them all.
        if all(bundle.revocations != all_revocations for bundle in bundles):
            return True
        # Otherwise, different CAs need a merge too, unless this copy merely lags behind the nodes:
        # they all agree, and know of more revocations than it does.
        cas_differ = len({bundle.cas for bundle in bundles}) > 1
        nodes_differ = len(set(of_nodes)) > 1
        return cas_differ and (nodes_differ or own.revocations == all_revocations)

    def has_root_key(self, keys: KeysDirectory) -> bool:
        """Returns whether this copy has a root key that the nodes trust and nothing revokes."""
        roots = {key for bundle in self.bundles() for key in bundle.keys_of("root")}
        return bool((roots & keys.own_keys()) - self.revoked_keys(keys.bundle()))

    def missing_keys(self, keys: KeysDirectory) -> set[str]:
        """Returns the roles in which the nodes trust a CA whose private key this copy lacks."""
        unneeded = self.revoked_keys(keys.bundle()) | self.dropped_cas | keys.own_keys()
        return {ca.role for bundle in self.bundles() for ca in bundle.cas
                if ca.fingerprint not in unneeded}

    def has_no_ca(self, keys: KeysDirectory) -> bool:
        """Returns whether some role has no CA left, because two copies revoked each other's."""
        revoked = self.revoked_keys(keys.bundle())
        cas = {ca for bundle in (keys.bundle(), *self.bundles()) for ca in bundle.cas}
        return {ca.role for ca in cas} != {ca.role for ca in cas if ca.fingerprint not in revoked}

    def has_stranded_node(self) -> bool:
        """Returns whether a node has a retired root key, and revocations that the others lack.

        The others may get the same revocations later. That does not help the node, because the
        bundles that lead to the new root key still lack them.
        """
        retired = self.revoked_keys()
        current = [bundle for bundle in self.bundles() if bundle.keys_of("root") - retired]
        shared = frozenset[str]().union(*(bundle.revocations for bundle in current))
        self.stranded |= {bundle for bundle in self.bundles() if bundle.revocations - shared}
        return not self.stranded.isdisjoint(self.bundles())

    def certificates_of(self, name: str) -> list[Certificate]:
        return [certificate for certificate in self.model.certificates if certificate.name == name]

    def add_certificate(self, certificate: Certificate) -> None:
        certificate.expires = parse_certificate(certificate.text).expires
        self.model.certificates.append(certificate)

    def generated_key(self, keys: KeysDirectory, name: str, text: str) -> str:
        """Returns the key file for a certificate whose key some copy has generated."""
        for older in self.certificates_of(name):
            if parse_certificate(older.text).key == parse_certificate(text).key:
                return older.key
        key = self.new_key()
        for suffix in ("", ".pub"):
            shutil.copy(keys.path / "people" / f"{name}{suffix}", Path("users", key + suffix))
        return key

    def unseen_text(self, keys: KeysDirectory, name: str) -> str | None:
        """Returns the certificate of a name in this copy, unless the model already has it."""
        text = keys.certificate_text(name)
        return None if any(known.text == text for known in self.certificates_of(name)) else text

    def collect_renewals(self, keys: KeysDirectory, allowed: list[Certificate]) -> list[Renewal]:
        """Adds re-signed certificates to the model. Each inherits the old one's revocations.

        Only the `allowed` certificates may have been renewed.
        """
        renewals = []
        for name, newest in self.newest.items():
            text = self.unseen_text(keys, name)
            if not text:
                continue
            same = [old for old in self.certificates_of(name)
                    if parse_certificate(old.text).terms() == parse_certificate(text).terms()]
            originals = [old for old in same if old in newest or old in allowed]
            if not originals:
                self.report("renewal", f"{name} was renewed with terms that are not its newest")
            if not same:
                continue
            old = (originals or same)[-1]
            new = replace(old, text=text, is_recorded=False)
            if len(originals) > 1 or not old.is_recorded or self.undelivered:
                # The command may not have known that the old serial number was revoked.
                new.serial_unrevoked |= MAYBE
            self.add_certificate(new)
            newest.append(new)
            renewals.append(Renewal(old, new))
        return renewals

    def observe_bundles(self) -> None:
        """Updates the model with the CAs and the delayed revocations that the nodes have now."""
        bundles = self.bundles()
        for certificate in self.model.certificates:
            signer = parse_certificate(certificate.text).signer
            trusting = [signer in bundle.keys_of("operator") for bundle in bundles]
            certificate.trusted = YES if all(trusting) else MAYBE if any(trusting) else NO
        for revocation in self.undelivered[:]:
            if all(revocation.line in bundle.revocations for bundle in bundles):
                self.complete(revocation)

    def begin(self, revocation: Revocation) -> None:
        """Records a revocation that may be signed, and may have reached any of the nodes."""
        revocation.apply(self.model, MAYBE)
        # A resumed revocation of a name also covers certificates that were issued in the meantime.
        if revocation.name and not revocation.line:
            for certificate in self.certificates_of(revocation.name):
                certificate.unrevoked &= MAYBE
        if revocation.is_signed() and revocation not in self.undelivered:
            self.undelivered.append(revocation)

    def complete(self, revocation: Revocation) -> None:
        """Records that every node must enforce a revocation."""
        revocation.apply(self.model, NO)
        if revocation in self.undelivered:
            self.undelivered.remove(revocation)
