"""Draws a sequence of operations from a seed.

The generator combines commands, operators and disturbances independently of each other. Each seed
also draws its own weights, so that some sequences concentrate on a few kinds of operation and make
them collide.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace
from typing import Iterator

# A sequence ends when the drawn commands have cost this much. A deployment takes more CPU time than
# the other commands, which cost 1 each.
BUDGET, DEPLOYMENT_COST = 12, 3
NODES_MAX = 3
# Only a node that was installed over sshd serves Unix accounts. Commands cost much more CPU there.
SSHD_SHARE = 0.125

OPERATORS = ("A", "B")
FIRST_NODE = "n1"
SIDECARS = ("s1", "s2")
CERTIFIED_PEOPLE = ("alice", "bob")
PLAIN_PEOPLE = ("app", "job")
COMPANY_CAS = ("acme", "globex")
PRINCIPALS = ("dev", "sre")
ETCD_USERS = ("web", "db")
UID, GID = 4001, 4100
ACCOUNTS = (f"account {UID}", f"group {GID}")
PERMISSIONS = ("write", "read", "write:a/", "write:b/", "read:a/", "write:a/,read:b/")

COMMAND_WEIGHTS = {"deploy": 12, "issue": 7, "revoke": 6, "rotate": 5, "renew": 2, "copy": 1,
                   "keys resume": 1, "restart": 0.3}
EDIT_WEIGHTS = {"member": 1, "person": 2, "account": 6, "ca": 2, "sidecar": 3, "user": 4,
                "setting": 1}
ROTATIONS = ("--ca operator", "--ca operator", "--ca operator --until switched", "--ca host",
             "--ca host --until learned", "--ca peer", "--ca root", f"--node {FIRST_NODE}",
             "--operators", "--operators", "--hosts", "--peers")
# These commands print a plan. If one does not ask for confirmation, the colleague runs after it.
PROMPTING = ("deploy", "rotate")
INTERRUPTIBLE = ("deploy", "rotate", "revoke", "renew", "keys resume")


@dataclass(frozen=True)
class Inventory:
    """Maps (kind, scope, name) to a value. The scope is a sidecar, a CA, or empty."""

    values: dict[tuple[str, str, str], str] = field(default_factory=dict)

    def section(self, kind: str, scope: str = "") -> dict[str, str]:
        return {key[2]: value for key, value in self.values.items() if key[:2] == (kind, scope)}

    def changes_since(self, old: Inventory) -> str:
        return "; ".join(f"{' '.join(filter(None, key))} = {self.values.get(key, 'removed')}"
                         for key in sorted({*self.values, *old.values})
                         if self.values.get(key) != old.values.get(key))


@dataclass(frozen=True)
class Command:
    operator: str
    verb: str
    arguments: tuple[str, ...]
    inventory: Inventory
    edits: str = ""

    def __str__(self) -> str:
        edits = f" [{self.edits}]" if self.edits else ""
        return " ".join((f"{self.operator}:", self.verb, *self.arguments)) + edits


@dataclass(frozen=True)
class Step:
    command: Command
    confirms_late: bool = False
    signal: str | None = None
    # The share of the command's steps that begin before the signal is sent.
    progress: float = 0
    # The other operator runs this while `command` waits at its prompt, or just before the signal.
    meanwhile: Command | None = None

    def __str__(self) -> str:
        late = ", confirmed late" if self.confirms_late else ""
        signal = f", {self.signal} at {self.progress:.0%}" if self.signal else ""
        meanwhile = f", meanwhile {self.meanwhile}" if self.meanwhile else ""
        return f"{self.command}{late}{signal}{meanwhile}"


@dataclass(frozen=True)
class Sequence:
    uses_sshd: bool
    steps: list[Step]

    def __str__(self) -> str:
        first = f"{FIRST_NODE} is " + ("installed over sshd" if self.uses_sshd else "local")
        return "\n".join([first, *(f"  {n}. {step}" for n, step in enumerate(self.steps, 1))])


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.uses_sshd = self.chance(SSHD_SHARE)
        self.commands = {verb: weight * self.random.uniform(0.1, 1)
                         for verb, weight in COMMAND_WEIGHTS.items()}
        self.edits = {kind: weight * self.random.expovariate(1)
                      for kind, weight in EDIT_WEIGHTS.items()
                      if kind != "account" or self.uses_sshd}
        self.cost = 0
        self.last_node_id = 1
        self.issued: list[str] = []
        self.latest = Inventory({("member", "", FIRST_NODE): "present",
                                 ("sidecar", "", SIDECARS[0]): self.random.choice(PERMISSIONS)})
        for kind in ("person", "ca", "user", "account"):
            if kind in self.edits:
                self.latest = self.edit(self.latest, kind)
        self.checkouts = dict.fromkeys(OPERATORS, self.latest)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def weighted(self, weights: dict[str, float]) -> str:
        return self.random.choices(list(weights), list(weights.values()))[0]

    def edit(self, inventory: Inventory, kind: str) -> Inventory:
        """Adds, changes or removes one entry."""
        values = dict(inventory.values)
        if kind == "member":
            others = [node for node in inventory.section(kind) if node != FIRST_NODE]
            if others and (len(others) + 1 == NODES_MAX or self.chance(0.7)):
                del values[kind, "", self.random.choice(others)]
            else:
                self.last_node_id += 1
                values[kind, "", f"n{self.last_node_id}"] = "present"
            return Inventory(values)
        sidecars = tuple(inventory.section("sidecar")) or SIDECARS
        scopes = {"ca": COMPANY_CAS, "user": sidecars, "setting": sidecars}.get(kind, ("",))
        names = {"person": PLAIN_PEOPLE, "account": ACCOUNTS, "ca": PRINCIPALS,
                 "sidecar": SIDECARS, "user": ETCD_USERS, "setting": ("timeout",)}[kind]
        keys = [(kind, scope, name) for scope in scopes for name in names]
        key = self.random.choices(keys, [3 if key in values else 1 for key in keys])[0]
        if key in values and self.chance(0.3):
            del values[key]
        else:
            choices = ("6s", "7s") if kind == "setting" else PERMISSIONS
            values[key] = self.random.choice([it for it in choices if it != values.get(key)])
        return Inventory(values)

    def arguments(self, verb: str) -> tuple[str, ...]:
        choose = self.random.choice
        if verb == "issue":
            self.issued.append(choose(CERTIFIED_PEOPLE))
            # Certificates are backdated, so a short one is due for renewal at once.
            return self.issued[-1], choose(PERMISSIONS), choose(("30d", "30d", "2m"))
        if verb == "revoke":
            if self.chance(0.15):
                return "key", choose(PLAIN_PEOPLE + COMPANY_CAS)
            return choose(("name", "name", "name", "serial", "key")), choose(self.issued)
        return tuple(choose(ROTATIONS).split()) if verb == "rotate" else ()

    def command(self, operator: str, verb: str) -> Command:
        self.cost += DEPLOYMENT_COST if verb == "deploy" else 1
        before = inventory = self.checkouts[operator]
        # An operator sometimes works with an outdated inventory, but knows the current members.
        if before.section("member") != self.latest.section("member") or self.chance(0.75):
            inventory = self.latest
        edits = "" if inventory is self.latest else "outdated inventory"
        if verb == "deploy":
            for _ in range(self.random.randint(1, 3)):
                inventory = self.edit(inventory, self.weighted(self.edits))
            edits, self.latest = inventory.changes_since(self.latest), inventory
        self.checkouts[operator] = inventory
        return Command(operator, verb, self.arguments(verb), inventory, edits)

    def episode(self) -> Iterator[Step]:
        """Yields a command, and the commands with which its operator reacts to an interruption."""
        operator, colleague = self.random.sample(OPERATORS, 2)
        command = self.command(operator, self.weighted(self.commands))
        others = {verb: weight for verb, weight in self.commands.items() if verb != "copy"}
        if command.verb in PROMPTING and self.chance(0.3):
            verb = command.verb if self.chance(0.5) else self.weighted(others)
            yield Step(command, confirms_late=True, meanwhile=self.command(colleague, verb))
        elif command.verb in INTERRUPTIBLE and self.chance(0.45):
            meanwhile = self.command(colleague, self.weighted(others)) if self.chance(0.6) else None
            yield Step(command, signal=self.random.choice(("SIGKILL", "SIGKILL", "SIGINT")),
                       progress=self.random.random(), meanwhile=meanwhile)
            for verb, probability in (("plan", 0.35), ("resume", 0.8)):
                if self.chance(probability):
                    yield Step(replace(command, verb=verb, arguments=(), edits=""))
        else:
            yield Step(command)


def draw(seed: int) -> Sequence:
    generator = Generator(seed)
    first = generator.latest
    steps = [Step(Command(OPERATORS[0], "deploy", (), first, first.changes_since(Inventory())))]
    steps.append(Step(generator.command(OPERATORS[0], "issue")))
    if generator.chance(0.5):
        steps.append(Step(generator.command(OPERATORS[1], "copy")))
    while generator.cost < BUDGET:
        steps.extend(generator.episode())
    return Sequence(generator.uses_sshd, steps)
