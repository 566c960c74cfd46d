"""Predicts what each user may do, from the confirmed plans and the unrevoked certificates.

The rules come from the manual. A command that fails or is killed may have applied any part of its
plan, so the model keeps a set of possible values for each entry until a later command succeeds.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Dict, FrozenSet, Iterable, Tuple

from sequence import COMPANY_CAS, FIRST_NODE, Inventory

# An action is "read" or "write", and a prefix.
Action = Tuple[str, str]
Actions = FrozenSet[Action]
# An entry is a host, and a user as the plan names it.
Entry = Tuple[str, str]
Entries = Dict[Entry, str]

PREFIXES = ("a/", "b/")
EVERYTHING: Actions = frozenset((verb, prefix) for verb in ("read", "write") for prefix in PREFIXES)
NOTHING: Actions = frozenset()
ABSENT = "none"
EXCESS = "without permission"
TOKEN_HOLDERS, SIDECAR_PERMISSIONS = "clients with the token", "the sidecar's rights"


def actions(permissions: str, among: Actions = EVERYTHING) -> Actions:
    if permissions == SIDECAR_PERMISSIONS:
        return among
    granted = [permission.partition(":") for permission in permissions.split(",")]
    return frozenset((verb, prefix) for verb, prefix in among for level, _, scope in granted
                     if level in (verb, "write") and scope in (prefix, ""))


def narrows(old: str, new: str) -> bool:
    """Returns whether a change removes any permission, even for keys that are never probed."""
    among = EVERYTHING | {("read", "other/"), ("write", "other/")}
    return not actions(old, among) <= actions(new, among)


def describe(these: Actions) -> str:
    return ", ".join(" ".join(action) for action in sorted(these))


@dataclass(frozen=True)
class Bounds:
    """The actions that must succeed, and those that may succeed."""

    must: Actions
    may: Actions

    def __and__(self, other: Bounds) -> Bounds:
        return Bounds(self.must & other.must, self.may & other.may)

    def __or__(self, other: Bounds) -> Bounds:
        return Bounds(self.must | other.must, self.may | other.may)

    def mismatch(self, tried: Actions, succeeded: Actions) -> str | None:
        if succeeded - self.may:
            return f"can {describe(succeeded - self.may)} {EXCESS}"
        if (self.must & tried) - succeeded:
            return f"cannot {describe((self.must & tried) - succeeded)} despite permission"
        return None


# A condition such as "not revoked" is also a bound, so that `&` applies it to permissions.
YES, MAYBE, NO = (Bounds(EVERYTHING, EVERYTHING), Bounds(NOTHING, EVERYTHING),
                  Bounds(NOTHING, NOTHING))


@dataclass(eq=False)
class Certificate:
    """A certificate from the cluster's operator CA."""

    name: str
    permissions: str
    key: str
    text: str
    unrevoked: Bounds = YES
    trusted: Bounds = YES
    # The time on the monotonic clock after which the certificate may have expired.
    valid_until: float = float("inf")
    serial_unrevoked: Bounds = YES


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


def steps_begun(output: str) -> int:
    return len(re.findall(r"^- ", output, re.M))


@dataclass
class Plan:
    """The plan that a command printed."""

    steps: int = 0
    hosts: set[str] = field(default_factory=set)
    before: Entries = field(default_factory=dict)
    after: Entries = field(default_factory=dict)

    @staticmethod
    def parse(output: str) -> Plan:
        plan = Plan()
        hosts: list[str] = []
        for line in "".join(re.findall(r"^to do for .*\n((?:  .*\n)*)", output, re.M)).splitlines():
            line = re.sub(r" \(SHA256:\S+\)| at 127\.0\.0\.1:\d+", "", line)
            change = re.fullmatch(r"    ([-+~]) ((?:person|principal|account|group|sidecar|user"
                                  r"|clients) .*?): (.*)", line)
            if change:
                mark, who, text = change.groups()
                values = {"+": [ABSENT, text], "-": [text, ABSENT], "~": text.split(" -> ")}[mark]
                for host in hosts:
                    plan.before.setdefault((host, who), values[0])
                    plan.after[host, who] = values[-1]
            elif not line.startswith("   "):
                hosts = re.findall(r"\b[ns]\d+\b", line.partition(":")[0])
                plan.hosts.update(hosts)
                summary = re.match(r"  (\d+) (?:other )?steps?\b", line)
                plan.steps += int(summary[1]) if summary else 1
        return plan


class Model:
    def __init__(self) -> None:
        self.entries: dict[Entry, frozenset[str]] = {}
        self.certificates: list[Certificate] = []
        self.unrevoked_keys: dict[str, Bounds] = {}
        # The hosts that must serve requests. An unfinished deployment may leave a host stopped.
        self.serving: set[str] = set()

    def possible(self, entry: Entry) -> frozenset[str]:
        return self.entries.get(entry, frozenset([ABSENT]))

    def granted(self, host: str, *names: str) -> Bounds:
        """Returns the combined permissions of some entries on one host."""
        bounds = NO
        for who in names:
            options = [actions(value) for value in self.possible((host, who))]
            bounds |= Bounds(EVERYTHING.intersection(*options), NOTHING.union(*options))
        return bounds

    def key_is_valid(self, key: str) -> Bounds:
        return self.unrevoked_keys.get(key, YES)

    def certified(self, certificate: Certificate, now: float) -> Bounds:
        allowed = actions(certificate.permissions)
        return (Bounds(allowed, allowed) & certificate.unrevoked & certificate.trusted
                & certificate.serial_unrevoked & self.key_is_valid(certificate.key)
                & (YES if now < certificate.valid_until else MAYBE))

    def goal(self, inventory: Inventory, known_sidecars: Iterable[str]) -> Entries:
        """Returns the entries that a deployment should leave on the hosts that it knows."""
        hosts = {*inventory.section("member"), *inventory.section("sidecar"), *known_sidecars}
        removed = {entry: ABSENT for entry in self.entries if entry[0] in hosts}
        return {**removed, **entries_of(inventory)}

    def omissions(self, plan: Plan, goal: Entries) -> list[Entry]:
        """Returns the entries that the plan should bring to the goal, but does not."""
        return [entry for entry, value in goal.items() if value not in
                ({plan.after[entry]} if entry in plan.after else self.possible(entry))]

    def outdated(self, plan: Plan) -> list[Entry]:
        """Returns the entries that the plan changes, but which no longer are as it saw them."""
        return [entry for entry, value in plan.after.items()
                if not {plan.before[entry], value} & self.possible(entry)]

    def apply_partly(self, plan: Plan) -> None:
        for entry, value in plan.after.items():
            self.entries[entry] = self.possible(entry) | {value}
        self.serving -= plan.hosts - {FIRST_NODE}

    def apply(self, entries: Entries) -> None:
        self.entries.update({entry: frozenset([value]) for entry, value in entries.items()})
