"""The model of scripts/operations, which predicts what each user of the cluster may do.

Permissions come from certificates, and from the *entries* that a deployment installs. An entry
gives one user permissions such as "write:a/,read:b/" on one host, which is a node or a sidecar.
A deployment's JSON *plan* lists the entries that it changes, and the model applies that plan.

A command that fails or is killed may have made any part of its changes. The model therefore keeps
a set of possible values for each entry until a later command succeeds, and predicts `Bounds`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Any, Dict, FrozenSet, Iterable, Tuple

from sequence import COMPANY_CAS, FIRST_NODE, Inventory

# An action is a pair of "read" or "write", and a key prefix.
Action = Tuple[str, str]
Actions = FrozenSet[Action]
# An entry is identified by a host and a user as the plan names it, such as ("n1", "person app").
Entry = Tuple[str, str]
Entries = Dict[Entry, str]

PREFIXES = ("a/", "b/")
EVERYTHING: Actions = frozenset((verb, prefix) for verb in ("read", "write") for prefix in PREFIXES)
NOTHING: Actions = frozenset()
# The value of an entry that does not exist.
ABSENT = "none"
# Marks the messages about access that should have been denied.
EXCESS = "without permission"
# A sidecar that defines no users has one entry instead: whoever knows its bearer token may do all
# that the sidecar may do. These are the user and the value of that entry, as a plan prints them.
TOKEN_HOLDERS, SIDECAR_PERMISSIONS = "clients with the token", "the sidecar's rights"

FINGERPRINT_OR_ADDRESS = re.compile(r" \(SHA256:\S+\)| at 127\.0\.0\.1:\d+")
# A node may take this long to notice that a certificate has expired.
EXPIRY_SECONDS = 1.0


def actions(permissions: str, among: Actions = EVERYTHING) -> Actions:
    """Returns the actions that a text such as "write:a/,read" allows. Writing includes reading."""
    if permissions == SIDECAR_PERMISSIONS:
        return among
    allowed: set[Action] = set()
    for permission in permissions.split(","):
        level, _, scope = permission.partition(":")
        allowed.update((verb, prefix) for verb, prefix in among
                       if level in (verb, "write") and scope in (prefix, ""))
    return frozenset(allowed)


def narrows(old: str, new: str) -> bool:
    """Returns whether a change removes any permission, even for keys that are never probed."""
    among = EVERYTHING | {("read", "other/"), ("write", "other/")}
    return not actions(old, among) <= actions(new, among)


def describe(these: Actions) -> str:
    return ", ".join(" ".join(action) for action in sorted(these))


@dataclass(frozen=True)
class Bounds:
    """A prediction: the actions that must succeed, and the superset that is allowed to."""

    must: Actions
    may: Actions

    def __and__(self, other: Bounds) -> Bounds:
        return Bounds(self.must & other.must, self.may & other.may)

    def __or__(self, other: Bounds) -> Bounds:
        return Bounds(self.must | other.must, self.may | other.may)

    def mismatch(self, tried: Actions, succeeded: Actions) -> str | None:
        """Describes how a probe's result contradicts the prediction, if it does."""
        if succeeded - self.may:
            return f"can {describe(succeeded - self.may)} {EXCESS}"
        if (self.must & tried) - succeeded:
            return f"cannot {describe((self.must & tried) - succeeded)} despite permission"
        return None


# The three answers to a question such as "is this certificate still valid?". They are bounds, so
# `permissions & answer` keeps the permissions, makes them uncertain, or removes them.
YES = Bounds(must=EVERYTHING, may=EVERYTHING)
MAYBE = Bounds(must=NOTHING, may=EVERYTHING)
NO = Bounds(must=NOTHING, may=NOTHING)


@dataclass(eq=False)
class Certificate:
    """A certificate from the cluster's operator CA."""

    name: str
    permissions: str
    key: str  # the name of the key file
    text: str
    unrevoked: Bounds = YES  # NO once it is revoked by name
    trusted: Bounds = YES  # whether the nodes trust its CA
    expires: float = float("inf")  # in seconds since 1970
    serial_unrevoked: Bounds = YES  # NO once it is revoked by serial number
    is_recorded: bool = False  # whether every copy of the keys directory must know it


def entries_of(inventory: Inventory) -> Entries:
    entries = {(FIRST_NODE, who): value for who, value in inventory.section("account").items()}
    for node in inventory.section("member"):
        for name, value in inventory.section("person").items():
            entries[node, f"person {name}"] = value
        for ca in COMPANY_CAS:
            for name, value in inventory.section("ca", ca).items():
                entries[node, f"principal {name} of CA {ca}"] = value
    for host, permissions in inventory.section("sidecar").items():
        entries[host, f"sidecar {host}"] = permissions
        users = inventory.section("user", host)
        entries.update({(host, f"user {name}"): value for name, value in users.items()})
        if not users:
            entries[host, TOKEN_HOLDERS] = SIDECAR_PERMISSIONS
    return entries


@dataclass
class Plan:
    """The old and the new values of the entries that a deployment changes."""

    before: Entries = field(default_factory=dict)
    after: Entries = field(default_factory=dict)

    @staticmethod
    def of(result: dict[str, Any]) -> Plan:
        """Reads the JSON result of `plan`, or of a command that has executed a plan."""
        plan = Plan()
        for change in result.get("access", []):
            who = FINGERPRINT_OR_ADDRESS.sub("", change["who"])
            for host in change["hosts"]:
                plan.before.setdefault((host, who), change["before"] or ABSENT)
                plan.after[host, who] = change["after"] or ABSENT
        return plan


class Model:
    def __init__(self) -> None:
        self.entries: dict[Entry, frozenset[str]] = {}  # the possible values of each entry
        self.certificates: list[Certificate] = []
        self.unrevoked_keys: dict[str, Bounds] = {}
        # The hosts that must serve requests. An unfinished deployment may leave a host stopped.
        self.serving: set[str] = set()

    def possible(self, entry: Entry) -> frozenset[str]:
        return self.entries.get(entry, frozenset([ABSENT]))

    def granted(self, host: str, *names: str) -> Bounds:
        """Returns the combined permissions of the entries for these users on one host."""
        bounds = NO
        for who in names:
            options = [actions(value) for value in self.possible((host, who))]
            bounds |= Bounds(must=EVERYTHING.intersection(*options), may=NOTHING.union(*options))
        return bounds

    def key_is_valid(self, key: str) -> Bounds:
        return self.unrevoked_keys.get(key, YES)

    def unrevoked(self, certificate: Certificate) -> Bounds:
        """Returns whether a certificate has escaped every revocation, including that of its CA."""
        return (certificate.unrevoked & certificate.serial_unrevoked & certificate.trusted
                & self.key_is_valid(certificate.key))

    def validity(self, certificate: Certificate, now: float) -> Bounds:
        if now < certificate.expires:
            return self.unrevoked(certificate)
        is_noticed = now > certificate.expires + EXPIRY_SECONDS
        return self.unrevoked(certificate) & (NO if is_noticed else MAYBE)

    def certified(self, certificate: Certificate, now: float) -> Bounds:
        """Returns what a certificate allows at the time `now`."""
        allowed = actions(certificate.permissions)
        return Bounds(allowed, allowed) & self.validity(certificate, now)

    def snapshot(self) -> Model:
        """Returns a model with the entries as they are now."""
        model = Model()
        model.entries = dict(self.entries)
        return model

    def goal(self, inventory: Inventory, known_sidecars: Iterable[str]) -> Entries:
        """Returns the entries that a deployment should leave.

        A sidecar that the inventory lacks loses its permissions. Its users' entries are deleted
        only if the deployment knows the login on its host.
        """
        hosts = {*inventory.section("member"), *inventory.section("sidecar"), *known_sidecars}
        removed = {entry: ABSENT for entry in self.entries
                   if entry[0] in hosts or entry[1] == f"sidecar {entry[0]}"}
        return {**removed, **entries_of(inventory)}

    def omissions(self, plan: Plan, goal: Entries) -> list[Entry]:
        """Returns the entries that would still differ from the goal after the plan."""
        def values_after(entry: Entry) -> Iterable[str]:
            return {plan.after[entry]} if entry in plan.after else self.possible(entry)

        return [entry for entry, value in goal.items() if value not in values_after(entry)]

    def outdated(self, plan: Plan) -> list[Entry]:
        """Returns the planned entries that have neither the plan's old value nor its new one."""
        return [entry for entry, value in plan.after.items()
                if not {plan.before[entry], value} & self.possible(entry)]

    def apply_partly(self, goal: Entries, hosts: set[str]) -> None:
        """Records that `hosts` may have any part of the goal, and may be stopped."""
        for entry, value in goal.items():
            if entry[0] in hosts:
                self.entries[entry] = self.possible(entry) | {value}
        # The first node must serve regardless, because the checks write through it.
        self.serving -= hosts - {FIRST_NODE}

    def apply(self, entries: Entries) -> None:
        self.entries.update({entry: frozenset([value]) for entry, value in entries.items()})
