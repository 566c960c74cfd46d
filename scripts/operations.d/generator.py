"""Draws the sequence of paxos-ctl commands that scripts/operations runs for a seed.

A sequence consists of *episodes*, each a few related commands, such as those during one outage.
Each seed also draws its own weights, so that some sequences concentrate on a few kinds of command.
Any change to the order of the random draws changes the sequence of every seed.
"""

from __future__ import annotations

import random
from dataclasses import replace
from typing import Iterator

from sequence import (ACCOUNTS, ALL_NAMES, APPLICATIONS, AS_BEFORE, CERTIFIED_PEOPLE, COMPANY_CAS,
                      ETCD_USERS, EXPIRING_SECONDS, FIRST_NODE, JOB, LOCAL, NODES_MAX, OPERATORS,
                      PLAIN_PEOPLE, PRINCIPALS, REMOTE, REMOTE_NODES, RESTRICTED,
                      SECRET_APPLICATION, SIDECARS, SYSTEM, WITHOUT_REMOVE, Command, Inventory,
                      Sequence, Step)

# Episodes are added to a sequence until the total cost of its commands reaches BUDGET. The cost
# approximates CPU time, and is 1 for the verbs that COSTS does not list.
BUDGET = 12
COSTS = {"deploy": 3, "upgrade": 4, "restore": 4, "copy": 0, "back up keys": 0, "lose keys": 0,
         "isolate": 0}
LAYOUT_WEIGHTS = {LOCAL: 3.5, SYSTEM: 1.0, REMOTE: 5.5}
PERMISSIONS = ("write", "read", "write:a/", "write:b/", "read:a/", "write:a/,read:b/")
# Certificates are backdated, so one that lasts two minutes is due for renewal at once.
DUE, NOT_DUE = "2m", "30d"

# How often each choice is drawn. An item that is repeated in a tuple is also drawn more often.
COMMAND_WEIGHTS = {"deploy": 10, "issue": 5, "revoke": 7, "rotate": 7, "renew": 4, "repair": 2,
                   "copy": 1, "keys resume": 1, "keys rollback": 0.5, "restart": 0.3}
# Each episode is a method of `Generator`.
EPISODE_WEIGHTS = {"disturbed_command": 14, "outage": 9, "split_root_rotation": 1.5,
                   "revoked_node": 1, "revoked_sidecar": 0.7, "new_sidecar": 1, "new_member": 3.5,
                   "upgrade": 2.5, "narrowing": 2.5, "plain_key": 1, "application": 2.5,
                   "renewal_job": 2, "expiry": 1.5, "lost_copy": 2, "restore": 1.7,
                   "second_cluster": 0.4, "removed_sidecar": 1.5, "restriction": 1.5,
                   "undone_rotation": 1.5}
REMOTE_EPISODES = ("outage", "split_root_rotation")
# Uploads make an upgrade of three remote hosts expensive, so its weight is multiplied by this.
REMOTE_UPGRADE_FACTOR = 0.15
# The kinds of inventory entry that a deployment may change.
EDIT_WEIGHTS = {"member": 1, "person": 2, "account": 6, "ca": 2, "sidecar": 3, "user": 4,
                "setting": 1}
# The arguments of `keys rotate`. `--until STAGE` leaves a rotation unfinished.
ROTATIONS = ("--ca operator", "--ca operator", "--ca operator --until switched", "--ca host",
             "--ca host --until learned", "--ca peer --until learned", "--ca peer",
             "--ca root", f"--node {FIRST_NODE}",
             "--operators", "--operators", "--hosts", "--peers")
# These commands may ask for confirmation.
PROMPTING = ("deploy", "repair")
# The commands that may get a signal, and about how many steps each has.
INTERRUPTIBLE = {"deploy": 6, "rotate": 10, "revoke": 2, "renew": 2, "keys resume": 2, "repair": 3}
RESTORE_STEPS = 11


class Generator:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.layout = self.weighted(LAYOUT_WEIGHTS)
        self.supplies_cas = self.chance(0.5)
        self.episodes = {kind: weight * self.random.uniform(0.1, 1)
                         for kind, weight in EPISODE_WEIGHTS.items()
                         if kind not in REMOTE_EPISODES or self.layout == REMOTE}
        if self.layout == REMOTE:
            del self.episodes["new_member"]
            self.episodes["upgrade"] *= REMOTE_UPGRADE_FACTOR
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

    def operators(self) -> list[str]:
        """Returns an operator and the colleague."""
        return self.random.sample(OPERATORS, 2)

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
        """Draws a command's arguments, in the form that its `Operation` expects."""
        choose = self.random.choice
        if verb == "issue":
            self.issued.append(choose(CERTIFIED_PEOPLE))
            return self.issued[-1], choose(PERMISSIONS), choose((NOT_DUE, DUE, AS_BEFORE))
        if verb == "revoke":
            if self.chance(0.15):
                return "key", choose(PLAIN_PEOPLE + COMPANY_CAS)
            return choose(("name", "name", "name", "serial", "key")), choose(self.issued)
        if verb == "renew":
            return (ALL_NAMES,) if self.chance(0.3) else ()
        return tuple(choose(ROTATIONS).split()) if verb == "rotate" else ()

    def command(self, operator: str, verb: str) -> Command:
        """Draws the details of a command. For a deployment, it also edits the inventory."""
        self.cost += COSTS.get(verb, 1)
        before = inventory = self.checkouts[operator]
        # An operator sometimes works with an outdated inventory. Only in the episode `new_member`
        # does that inventory have other members.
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
        self.cost += COSTS.get(verb, 1)
        self.checkouts[operator] = self.latest
        return Command(operator, verb, arguments, self.latest)

    def step(self, operator: str, verb: str, *arguments: str) -> Step:
        return Step(self.fixed(operator, verb, *arguments))

    def deployment(self, operator: str, inventory: Inventory) -> Step:
        edits = inventory.changes_since(self.latest)
        self.latest = inventory
        return Step(replace(self.fixed(operator, "deploy"), edits=edits))

    def interrupted(self, command: Command, steps: int) -> Step:
        return Step(command, signal=self.random.choice(("SIGKILL", "SIGKILL", "SIGINT")),
                    signal_step=self.random.randint(1, steps))

    def disturbed_command(self) -> Iterator[Step]:
        """Yields a command, and the commands with which its operator reacts to an interruption."""
        operator, colleague = self.operators()
        command = self.command(operator, self.weighted(self.commands))
        others = {verb: weight for verb, weight in self.commands.items() if verb != "copy"}
        if command.verb in PROMPTING and self.chance(0.3):
            verb = command.verb if self.chance(0.5) else self.weighted(others)
            yield Step(command, confirms_late=True, meanwhile=self.command(colleague, verb))
        elif command.verb in INTERRUPTIBLE and self.chance(0.4):
            meanwhile = self.command(colleague, self.weighted(others)) if self.chance(0.5) else None
            step = self.interrupted(command, INTERRUPTIBLE[command.verb])
            yield replace(step, meanwhile=meanwhile)
            for verb, probability in (("plan", 0.35), ("resume", 0.8)):
                if self.chance(probability):
                    yield Step(replace(command, verb=verb, arguments=(), edits=""))
        else:
            yield Step(command)
            if "--until" in command.arguments and self.chance(0.7):
                yield self.step(operator, self.random.choice(("keys rollback", "keys resume")))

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
        for operator, (unreachable, is_down) in zip(self.operators(), outages):
            weights = {"revoke": 10.0, "issue": 1.5, "renew": 1.0, "rotate": 2.0, "deploy": 3.0,
                       "repair": 0.5}
            if not unreachable:
                weights["rotate"] = 12.0
            elif len(unreachable) > 1:
                del weights["deploy"]
            down = unreachable if is_down else ()
            if len(down) > 1 and self.chance(0.7):
                yield Step(Command(operator, "isolate", one, self.latest))
            for _ in range(self.random.choice((1, 1, 2))):
                command = self.command(operator, self.weighted(weights))
                command = replace(command, unreachable=unreachable, down=down)
                yield Step(command)
                if command.verb == "revoke" and unreachable and self.chance(0.3):
                    yield Step(command)
            if unreachable == REMOTE_NODES and self.chance(0.3):
                # Each revocation increments the version of this operator's trust bundle, which can
                # thus become higher than the version on the hosts.
                for owner in PLAIN_PEOPLE + COMPANY_CAS:
                    yield Step(Command(operator, "revoke", ("key", owner), self.checkouts[operator],
                                       unreachable=unreachable))
        yield self.step(self.random.choice(OPERATORS), "status")

    def split_root_rotation(self) -> Iterator[Step]:
        """One side of a network split gets a revocation, and the other side a new root key."""
        operator, colleague = self.operators()
        node, *majority = self.random.sample(REMOTE_NODES, len(REMOTE_NODES))
        others = tuple(sorted(majority))
        revocation = self.fixed(colleague, "revoke", *self.arguments("revoke"))
        yield self.step(colleague, "isolate", node)
        yield Step(replace(revocation, unreachable=others, down=others))
        rotation = self.fixed(operator, "rotate", "--ca", "root", "--force", node)
        yield Step(replace(rotation, unreachable=(node,), down=(node,)))
        if self.chance(0.5):
            yield self.step(operator, "revoke", *self.arguments("revoke"))
        if self.chance(0.5):
            yield self.step(operator, "repair")

    def revoked_node(self) -> Iterator[Step]:
        operator = self.random.choice(OPERATORS)
        members = sorted(self.latest.section("member"))
        node, *others = self.random.sample(members, len(members))
        unreachable = tuple(others[:1]) if self.layout == REMOTE else ()
        yield Step(replace(self.fixed(operator, "revoke node", node), unreachable=unreachable))
        yield self.step(operator, "rotate", "--node", node)

    def revoked_sidecar(self) -> Iterator[Step]:
        operator = self.random.choice(OPERATORS)
        yield self.step(operator, "revoke", "sidecar", self.random.choice(SIDECARS))

    def new_sidecar(self) -> Iterator[Step]:
        """One operator installs a sidecar, and the other then changes keys."""
        operator, colleague = self.operators()
        values = {("sidecar", "", SIDECARS[-1]): "write", **self.latest.values}
        yield self.deployment(operator, Inventory(values))
        yield self.step(colleague, "rotate", *self.arguments("rotate"))

    def removed_sidecar(self) -> Iterator[Step]:
        """One operator installs a sidecar, and the other removes it."""
        operator, colleague = self.operators()
        sidecar = "sidecar", "", SIDECARS[-1]
        values = {key: value for key, value in self.latest.values.items() if key != sidecar}
        yield self.deployment(operator, Inventory({sidecar: "write", **self.latest.values}))
        yield self.deployment(colleague, Inventory(values))

    def restriction(self) -> Iterator[Step]:
        """A name gets a restriction, and an operator then changes only its permissions."""
        name = self.random.choice(CERTIFIED_PEOPLE + APPLICATIONS[:1])
        for terms in ("write", RESTRICTED), (self.random.choice(PERMISSIONS), AS_BEFORE):
            yield self.step(self.random.choice(OPERATORS), "issue", name, *terms)

    def undone_rotation(self) -> Iterator[Step]:
        """An application takes a certificate from a new CA, and the rotation is rolled back."""
        operator = self.random.choice(OPERATORS)
        yield self.step(operator, "issue", APPLICATIONS[0], "write", NOT_DUE)
        yield self.step(operator, "rotate", "--ca", "operator", "--until", "switched")
        yield self.step(operator, "renew")
        yield self.step(operator, "keys rollback")

    def new_member(self) -> Iterator[Step]:
        """One operator changes the members. The other continues with an older copy of the keys."""
        operator, colleague = self.operators()
        before = self.latest
        yield self.deployment(operator, self.edit(before, "member"))
        choices = [("rotate", "--ca", "peer"), ("rotate", "--ca", "host"), ("renew",), ("repair",),
                   ("revoke", *self.arguments("revoke")), ("deploy", WITHOUT_REMOVE)]
        command = self.fixed(colleague, *self.random.choices(choices, (3, 1, 1, 1, 1, 1))[0])
        if len(self.latest.section("member")) > len(before.section("member")) and self.chance(0.7):
            yield Step(replace(command, inventory=before, edits="inventory without the new member"))
        yield Step(command)

    def upgrade(self) -> Iterator[Step]:
        """One operator upgrades, and the other deploys from a copy that lacks the new binary."""
        operator, colleague = self.operators()
        yield self.step(operator, "upgrade")
        yield Step(self.command(colleague, "deploy"))

    def narrowing(self) -> Iterator[Step]:
        """A name loses permissions, while another copy still has the wider certificate."""
        operator, colleague = self.operators()
        name = self.random.choice(CERTIFIED_PEOPLE + APPLICATIONS[:1])
        yield self.step(operator, "issue", name, "write", DUE)
        if self.chance(0.6):
            yield self.step(colleague, "copy")
        narrower = self.random.choice(PERMISSIONS[1:])
        command = self.fixed(operator, "issue", name, narrower, self.random.choice((DUE, NOT_DUE)))
        yield Step(replace(command, lacks_root_key=self.chance(0.1)))
        yield self.step(self.random.choice(OPERATORS), "renew", *self.arguments("renew"))

    def plain_key(self) -> Iterator[Step]:
        """An operator revokes the name under which the inventory lists a public key."""
        name = self.random.choice(list(self.latest.section("person")) or PLAIN_PEOPLE)
        by = self.random.choice(("name", "person"))
        yield self.step(self.random.choice(OPERATORS), "revoke", by, name)

    def application(self) -> Iterator[Step]:
        """An application gets its own files, and any operator then replaces a CA that it needs."""
        operator = self.random.choice(OPERATORS)
        name = self.random.choice(APPLICATIONS)
        yield self.step(operator, "issue", name, self.random.choice(PERMISSIONS), NOT_DUE)
        if name == SECRET_APPLICATION:
            yield self.step(operator, "renew")
        operator = self.random.choice(OPERATORS)
        rotation = self.fixed(operator, "rotate", "--ca", self.random.choice(("host", "operator")))
        if self.chance(0.3):
            yield self.interrupted(rotation, INTERRUPTIBLE["rotate"])
            yield self.step(operator, self.random.choice(("resume", "keys resume")))
        else:
            yield Step(rotation)

    def renewal_job(self) -> Iterator[Step]:
        """A job keeps a Secret up to date, and an operator changes the credentials in it."""
        operator = self.random.choice(OPERATORS)
        name, lifetime = SECRET_APPLICATION, self.random.choice((DUE, DUE, NOT_DUE))
        yield self.step(operator, "issue", name, "write", lifetime)
        yield self.step(JOB, "copy", operator)
        yield self.step(JOB, "renew", ALL_NAMES)
        change = self.random.choice(("leak", "leak", "narrowing", "rotation"))
        if change == "leak":
            yield self.step(operator, "revoke", "name", name)
            yield self.step(operator, "issue", name, "write", lifetime)
        elif change == "narrowing":
            yield self.step(operator, "issue", name, self.random.choice(PERMISSIONS[1:]), lifetime)
        else:
            yield self.step(operator, "rotate", *self.arguments("rotate"))
        yield self.step(operator, "renew")
        yield self.step(JOB, "renew", ALL_NAMES)

    def expiry(self) -> Iterator[Step]:
        """A person gets a certificate that expires while its connections are open."""
        operator = self.random.choice(OPERATORS)
        name, permissions, _lifetime = self.arguments("issue")
        yield self.step(operator, "issue", name, permissions, f"{EXPIRING_SECONDS}s")
        if self.chance(0.4):
            yield self.step(operator, "renew", ALL_NAMES)

    def lost_copy(self) -> Iterator[Step]:
        """The only copy with the key of a new CA is lost, and its operator has an older backup."""
        operator = self.random.choice(OPERATORS)
        role = self.random.choice(("host", "peer", "operator", "root"))
        # Nothing can replace a root key that is lost after its rotation has finished.
        ends = ("learned", "switched") if role == "root" else ("learned", "switched", "", "killed")
        end = self.random.choice(ends)
        yield self.step(operator, "back up keys")
        if end == "killed":
            rotation = self.fixed(operator, "rotate", "--ca", role)
            yield self.interrupted(rotation, INTERRUPTIBLE["rotate"])
        else:
            yield self.step(operator, "rotate", "--ca", role, *(("--until", end) if end else ()))
        yield self.step(operator, "lose keys")
        if self.chance(0.5):
            verb = self.random.choice(("renew", "revoke", "rotate", "keys rollback", "deploy"))
            yield Step(self.command(self.random.choice(OPERATORS), verb))
        if self.chance(0.7):
            yield self.step(self.random.choice(OPERATORS), "repair")

    def restore(self) -> Iterator[Step]:
        """An operator revokes a credential, and then recreates the cluster from a backup."""
        operator = self.random.choice(OPERATORS)
        if self.supplies_cas:
            by = self.random.choice(("name", "name", "serial"))
            yield self.step(operator, "revoke", by, self.random.choice(self.issued))
        if self.chance(0.7):
            owners = [*self.latest.section("person"), *COMPANY_CAS]
            yield self.step(operator, "revoke", "key", self.random.choice(owners))
        yield self.step(operator, "destroy")
        if self.chance(0.5):
            yield self.interrupted(self.fixed(operator, "restore"), RESTORE_STEPS)
            yield self.step(operator, "resume")
        else:
            yield self.step(operator, "restore")
        yield self.step(operator, "check backup")
        yield self.step(JOB, "copy", operator)

    def second_cluster(self) -> Iterator[Step]:
        yield self.step(self.random.choice(OPERATORS), "second cluster")


def draw(seed: int) -> Sequence:
    """Returns a seed's sequence. A deploys and issues a certificate, and then episodes follow."""
    generator = Generator(seed)
    first = generator.latest
    steps = [Step(Command(OPERATORS[0], "deploy", (), first, first.changes_since(Inventory())))]
    steps.append(Step(generator.command(OPERATORS[0], "issue")))
    # B usually takes a copy of the keys directory. Otherwise the two operators share one.
    if generator.chance(0.85):
        steps.append(Step(generator.command(OPERATORS[1], "copy")))
    # The third copy belongs to the nightly job. It runs between episodes, and after the last one.
    steps.append(generator.step(JOB, "copy", OPERATORS[0]))
    while generator.cost < BUDGET:
        episode = getattr(generator, generator.weighted(generator.episodes))
        steps.extend(episode())
        if generator.cost >= BUDGET or generator.chance(0.3):
            steps.append(Step(Command(JOB, "renew", (ALL_NAMES,), generator.latest)))
    return Sequence(generator.layout, steps, generator.latest, generator.supplies_cas)
