"""Generates the sequence of paxos-ctl commands that scripts/operations runs for a seed.

Two operators, A and B, share a cluster. A sequence consists of *episodes*, each a few related
commands, such as those during one outage. A command may be *disturbed*: it is killed, or it waits
at its prompt while the other operator (the *colleague*) runs a command.

Each seed also draws its own weights, so that some sequences concentrate on a few kinds of command.
Any change to the order of the random draws changes the sequence of every seed.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field, replace
from typing import Iterator

# Commands are added to a sequence until their total cost reaches BUDGET. A command costs 1, except
# for a deployment, which takes more CPU time.
BUDGET, DEPLOYMENT_COST = 12, 3
NODES_MAX = 3
# The layouts of a cluster. LOCAL has local nodes, which are added and removed. In SYSTEM, the first
# node is installed as root over SSH, and serves Unix accounts. REMOTE has three nodes on hosts that
# can fail.
LOCAL, SYSTEM, REMOTE = "local", "system", "remote"
LAYOUT_WEIGHTS = {LOCAL: 3.0, SYSTEM: 1.0, REMOTE: 6.0}
REMOTE_NODES = ("n1", "n2", "n3")

OPERATORS = ("A", "B")
FIRST_NODE = "n1"
SIDECARS = ("s1", "s2")
CERTIFIED_PEOPLE = ("alice", "bob")  # get certificates from `keys issue`
PLAIN_PEOPLE = ("app", "job")  # have their public keys in the inventory
COMPANY_CAS = ("acme", "globex")  # external CAs that the inventory trusts
PRINCIPALS = ("dev", "sre")  # the principals in those CAs' certificates
ETCD_USERS = ("web", "db")  # log in to a sidecar's etcd port
UID, GID = 4001, 4100  # a Unix account, which uses the first node's local socket
ACCOUNTS = (f"account {UID}", f"group {GID}")
PERMISSIONS = ("write", "read", "write:a/", "write:b/", "read:a/", "write:a/,read:b/")

# How often each choice is drawn. An item that is repeated in a tuple is also drawn more often.
COMMAND_WEIGHTS = {"deploy": 12, "issue": 7, "revoke": 6, "rotate": 5, "renew": 2, "copy": 1,
                   "keys resume": 1, "keys rollback": 1, "restart": 0.3}
EPISODE_WEIGHTS = {"command": 10.0, "outage": 16.0, "revoked node": 1.5, "revoked sidecar": 0.5,
                   "restore": 1.5, "second cluster": 0.5, "new sidecar": 1.5}
# The kinds of inventory entry that a deployment may change.
EDIT_WEIGHTS = {"member": 1, "person": 2, "account": 6, "ca": 2, "sidecar": 3, "user": 4,
                "setting": 1}
# The arguments of `keys rotate`. `--until STAGE` leaves a rotation unfinished.
ROTATIONS = ("--ca operator", "--ca operator", "--ca operator --until switched", "--ca host",
             "--ca host --until learned", "--ca peer --until learned", "--ca peer",
             "--ca root", f"--node {FIRST_NODE}",
             "--operators", "--operators", "--hosts", "--peers")
# These commands print a plan, and may ask for confirmation.
PROMPTING = ("deploy", "rotate")
# run.py implements these verbs itself, because each is more than one plain paxos-ctl call. For
# example, "copy" copies the colleague's keys directory, and "status" also probes the users.
COMPOUND_COMMANDS = ("copy", "status", "restore", "second cluster")
INTERRUPTIBLE = ("deploy", "rotate", "revoke", "renew", "keys resume")  # may get a signal


@dataclass(frozen=True)
class Inventory:
    """The contents of an inventory, as a map from (kind, scope, name) to a value.

    The kinds are those of EDIT_WEIGHTS. The scope is the sidecar or CA that the entry belongs to,
    if any. Most values are permissions, as in ("user", "s1", "web"): "read:a/".
    """

    values: dict[tuple[str, str, str], str] = field(default_factory=dict)

    def section(self, kind: str, scope: str = "") -> dict[str, str]:
        """Returns the values of one kind and scope, by name."""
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
    edits: str = ""  # describes the inventory's changes, for the transcript
    # The hosts whose sshd this operator cannot reach, and those among them whose nodes are down.
    unreachable: tuple[str, ...] = ()
    down: tuple[str, ...] = ()
    lacks_root_key: bool = False  # whether the operator keeps the root key offline

    def __str__(self) -> str:
        details = [self.edits, "without the root key" if self.lacks_root_key else "",
                   *(f"{node} is {'down' if node in self.down else 'unreachable'}"
                     for node in self.unreachable)]
        return " ".join((f"{self.operator}:", self.verb, *self.arguments,
                         *(f"[{detail}]" for detail in details if detail)))


@dataclass(frozen=True)
class Step:
    """A command, and how it is disturbed."""

    command: Command
    confirms_late: bool = False
    signal: str | None = None
    # When to send the signal: after this fraction of the steps in paxos-ctl's own plan has begun.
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
    layout: str
    steps: list[Step]
    last_inventory: Inventory

    def __str__(self) -> str:
        steps = (f"  {number}. {step}" for number, step in enumerate(self.steps, 1))
        return "\n".join([f"layout {self.layout}", *steps])


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.layout = self.weighted(LAYOUT_WEIGHTS)
        self.episodes = {kind: weight * self.random.uniform(0.1, 1)
                         for kind, weight in EPISODE_WEIGHTS.items()
                         if kind != "outage" or self.layout == REMOTE}
        self.commands = {verb: weight * self.random.uniform(0.1, 1)
                         for verb, weight in COMMAND_WEIGHTS.items()}
        self.edits = {kind: weight * self.random.expovariate(1)
                      for kind, weight in EDIT_WEIGHTS.items()
                      if (kind != "account" or self.layout == SYSTEM)
                      and (kind != "member" or self.layout != REMOTE)}
        self.cost = 0
        self.last_node_id = 1
        self.issued: list[str] = []  # the people who have been given certificates
        nodes = REMOTE_NODES if self.layout == REMOTE else (FIRST_NODE,)
        # The newest inventory. `checkouts` has each operator's copy, which may be older.
        self.latest = Inventory({**{("member", "", node): "present" for node in nodes},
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
        # Prefer to edit an existing entry.
        key = self.random.choices(keys, [3 if key in values else 1 for key in keys])[0]
        if key in values and self.chance(0.3):
            del values[key]
        else:
            choices = ("6s", "7s") if kind == "setting" else PERMISSIONS
            values[key] = self.random.choice([new for new in choices if new != values.get(key)])
        return Inventory(values)

    def arguments(self, verb: str) -> tuple[str, ...]:
        """Draws a command's arguments, in the form that commands.py expects for the verb."""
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
        """Draws the details of a command. For a deployment, it also edits the inventory."""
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
        lacks_root_key = self.chance(0.4 if verb == "renew" else 0.05)
        return Command(operator, verb, self.arguments(verb), inventory, edits,
                       lacks_root_key=lacks_root_key)

    def fixed(self, operator: str, verb: str, *arguments: str) -> Command:
        """Returns a command with fixed arguments and the newest inventory."""
        self.cost += 1
        self.checkouts[operator] = self.latest
        return Command(operator, verb, arguments, self.latest)

    def episode(self) -> Iterator[Step]:
        kind, operator = self.weighted(self.episodes), self.random.choice(OPERATORS)
        if kind == "command":
            yield from self.disturbed_command()
        elif kind == "outage":
            yield from self.outage()
        elif kind == "revoked node":
            members = sorted(self.latest.section("member"))
            node, *others = self.random.sample(members, len(members))
            unreachable = tuple(others[:1]) if self.layout == REMOTE else ()
            yield Step(replace(self.fixed(operator, "revoke node", node), unreachable=unreachable))
            yield Step(self.fixed(operator, "rotate", "--node", node))
        elif kind == "revoked sidecar":
            yield Step(self.fixed(operator, "revoke", "sidecar", self.random.choice(SIDECARS)))
        elif kind == "new sidecar":
            yield from self.new_sidecar()
        elif kind == "restore":
            if self.chance(0.7):
                owners = [*self.latest.section("person"), *COMPANY_CAS]
                yield Step(self.fixed(operator, "revoke", "key", self.random.choice(owners)))
            self.cost += DEPLOYMENT_COST
            yield Step(self.fixed(operator, "restore"))
        else:
            yield Step(self.fixed(operator, "second cluster"))

    def new_sidecar(self) -> Iterator[Step]:
        """One operator installs a sidecar, and the other then changes keys."""
        operator, colleague = self.random.sample(OPERATORS, 2)
        before = self.latest
        self.latest = Inventory({("sidecar", "", SIDECARS[-1]): "write", **before.values})
        self.cost += DEPLOYMENT_COST - 1  # `fixed` adds the rest.
        yield Step(replace(self.fixed(operator, "deploy"), edits=self.latest.changes_since(before)))
        yield Step(self.fixed(colleague, "rotate", *self.arguments("rotate")))

    def outage(self) -> Iterator[Step]:
        """Yields commands of both operators while each of them reaches only some hosts."""
        nodes = self.random.sample(REMOTE_NODES, len(REMOTE_NODES))
        one, others = tuple(nodes[:1]), tuple(sorted(nodes[1:]))
        # For each operator, the unreachable hosts and whether their nodes are down.
        outages = self.random.choice([
            [(others, True), (one, True)],  # A network split.
            [(others, True), (one, True)],
            [(one, True), (one, True)],  # A host is down.
            [(one, False), ((), False)],  # One operator cannot log in to a host.
            [((), False), (REMOTE_NODES, False)],  # One operator is offline.
            [((), False), (REMOTE_NODES, False)]])
        for operator, (unreachable, is_down) in zip(self.random.sample(OPERATORS, 2), outages):
            weights = {"revoke": 10.0, "issue": 1.0, "renew": 1.0, "rotate": 2.0, "deploy": 3.0}
            if not unreachable:
                weights["rotate"] = 12.0
            elif len(unreachable) > 1:
                del weights["deploy"]
            down = unreachable if is_down else ()
            for _ in range(self.random.randint(1, 2)):
                command = self.command(operator, self.weighted(weights))
                command = replace(command, unreachable=unreachable, down=down)
                is_repeated = command.verb == "revoke" and unreachable and self.chance(0.5)
                repetitions = self.random.randint(2, 4) if is_repeated else 1
                yield from [Step(command)] * repetitions
            if unreachable == REMOTE_NODES and self.chance(0.5):
                # Each revocation increments the version of this operator's trust bundle, which can
                # thus become higher than the version on the hosts.
                for owner in PLAIN_PEOPLE + COMPANY_CAS:
                    yield Step(Command(operator, "revoke", ("key", owner), self.checkouts[operator],
                                       unreachable=unreachable))
        yield Step(self.fixed(self.random.choice(OPERATORS), "status"))

    def disturbed_command(self) -> Iterator[Step]:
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
            if "--until" in command.arguments and self.chance(0.5):
                yield Step(self.fixed(operator, "keys rollback"))


def draw(seed: int) -> Sequence:
    """Returns a seed's sequence. A deploys and issues a certificate, and then episodes follow."""
    generator = Generator(seed)
    first = generator.latest
    steps = [Step(Command(OPERATORS[0], "deploy", (), first, first.changes_since(Inventory())))]
    steps.append(Step(generator.command(OPERATORS[0], "issue")))
    # B usually takes a copy of the keys directory. Otherwise the two operators share one.
    if generator.chance(0.85):
        steps.append(Step(generator.command(OPERATORS[1], "copy")))
    while generator.cost < BUDGET:
        steps.extend(generator.episode())
    return Sequence(generator.layout, steps, generator.latest)
