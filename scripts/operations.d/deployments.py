"""The commands of scripts/operations that make or execute a plan, and what each must achieve.

A plan changes *entries*: one user's permissions on one host. See operation.py for the base class.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from cluster import UPGRADED_BINARY, sidecar_directory
from controller import Output
from credentials import fingerprint_of
from model import ABSENT, MAYBE, NO, Bounds, Certificate, Model, Plan, narrows
from operation import Operation, Refusal
from sequence import FIRST_NODE, SIDECARS, WITHOUT_REMOVE
from world import sidecar_has_key

BACKUP = "saved.snapshot"


def installed_certificate(host: str) -> str | None:
    path = sidecar_directory(host) / "key-cert.pub"
    return path.read_text() if path.exists() else None


class Deploy(Operation):
    def refusals(self) -> set[Refusal]:
        refusals = super().refusals()
        if self.world.revoked_sidecars & set(self.command.inventory.section("sidecar")):
            refusals.add(Refusal.REVOKED)
        if self.removed_members():
            refusals.discard(Refusal.UNLISTED_MEMBER)
        return refusals

    def removed_members(self) -> set[str]:
        return set() if WITHOUT_REMOVE in self.command.arguments else self.unlisted_members()

    def needs_root_key(self) -> bool:
        """Removing a sidecar, or reducing its permissions, revokes its certificates."""
        for host in SIDECARS:
            wanted = self.command.inventory.section("sidecar").get(host, ABSENT)
            earlier = {certificate.permissions
                       for certificate in self.world.certificates_of(f"sidecar@{host}")
                       if certificate.unrevoked != NO}
            earlier |= self.model.possible((host, f"sidecar {host}"))
            if any(narrows(permissions, wanted) for permissions in earlier):
                return True
        return super().needs_root_key()

    def start(self) -> list[str]:
        inventory = self.command.inventory
        self.goal = self.model.goal(inventory, self.keys.sidecars())
        # The entries as they were when the command made its plan, and when it was confirmed.
        self.at_start = self.model.snapshot()
        self.at_confirmation: Model | None = None
        self.hosts = {*inventory.section("member"), *inventory.section("sidecar")}
        self.serving_at_start = set(self.model.serving)
        self.installed = {host: installed_certificate(host) for host in SIDECARS}
        self.removed_keys = {}
        for node in sorted(self.removed_members()):
            path = self.world.cluster.directory(node) / "keys/node_key.pub"
            self.removed_keys[node] = fingerprint_of(path.read_text()) if path.exists() else None
        removal = ["--remove", ",".join(self.removed_keys), "--purge"] if self.removed_keys else []
        return ["deploy", *removal]

    def confirmed_late(self) -> None:
        self.at_confirmation = self.model.snapshot()
        self.hosts -= self.serving_at_start - self.model.serving

    def ran_partly(self, output: Output) -> None:
        self.model.apply_partly(self.goal, output.hosts())
        self.revoke_sidecar_certificates(MAYBE)
        # A copy that lacks a removed sidecar's login revokes it, and leaves it installed.
        self.world.revoked_sidecars |= {host for host in output.hosts() & set(SIDECARS)
                                        if host not in self.hosts and sidecar_has_key(host)}

    def succeeded(self, output: Output) -> None:
        world, plan = self.world, Plan.of(output.result())
        if confirmed := self.at_confirmation:
            # What the colleague changed must stay, unless this plan shows a change of that entry.
            self.goal = {entry: value for entry, value in self.goal.items()
                         if confirmed.possible(entry) == self.at_start.possible(entry)}
            for host, who in confirmed.outdated(plan):
                world.report("late confirmation", f"{who} on {host} changed after it was planned")
        for host, who in self.at_start.omissions(plan, self.goal):
            world.report("plan", f"the plan does not set {who} on {host} to {self.goal[host, who]}")
        self.goal.update(plan.after)
        self.model.apply(self.goal)
        self.model.serving |= self.hosts
        world.revoked_sidecars -= {host for host in SIDECARS
                                   if host not in self.hosts and not sidecar_has_key(host)}
        self.model.serving -= world.revoked_sidecars
        # A deployment that lacks the root key prints the command that revokes what it has removed.
        can_revoke = world.has_root_key(self.keys) and not self.command.lacks_root_key
        is_postponed = not can_revoke and output.advises("keys revoke")
        self.revoke_sidecar_certificates(MAYBE if is_postponed else NO)
        for node, key in self.removed_keys.items():
            if key and key not in world.revoked_keys() and not is_postponed:
                world.report("revocation", f"the key of the removed node {node} is not revoked")
        for host in self.command.inventory.section("sidecar"):
            self.copy_sidecar_credentials(host)

    def revoke_sidecar_certificates(self, state: Bounds) -> None:
        """Records a deployment's revocations. `state` is the validity that remains: NO or MAYBE.

        Removing a sidecar, or reducing the permissions of its installed certificate, revokes all
        its earlier certificates. After an interruption, the model may not know the installed one.
        """
        for host in SIDECARS:
            wanted = self.goal.get((host, f"sidecar {host}"))
            earlier = self.world.certificates_of(f"sidecar@{host}")
            wider = [old for old in earlier if wanted and narrows(old.permissions, wanted)]
            is_promised = any(old.text == self.installed[host] for old in wider)
            if wanted == ABSENT:
                is_promised = self.installed[host] is not None
            for certificate in earlier if wider else []:
                certificate.unrevoked &= state if is_promised else MAYBE

    def copy_sidecar_credentials(self, host: str) -> None:
        """Copies a sidecar's key and certificate, to test later whether the copy still works."""
        text = installed_certificate(host)
        permissions, *alternatives = self.model.possible((host, f"sidecar {host}"))
        is_new = all(known.text != text for known in self.model.certificates)
        # Copy only if the model is sure of the sidecar's permissions, and that it is running.
        if text and is_new and not alternatives and host in self.model.serving:
            key = self.world.new_key()
            shutil.copy(sidecar_directory(host) / "key", Path("users", key))
            self.world.add_certificate(Certificate(f"sidecar@{host}", permissions, key, text))


class Upgrade(Deploy):
    """`paxos-ctl upgrade`, which also applies the inventory."""

    def removed_members(self) -> set[str]:
        return set()

    def start(self) -> list[str]:
        super().start()
        return ["upgrade", "--binary", str(UPGRADED_BINARY)]

    def succeeded(self, output: Output) -> None:
        super().succeeded(output)
        self.world.upgraded |= self.hosts


class Restore(Deploy):
    def start(self) -> list[str]:
        super().start()
        return ["restore", BACKUP]


class ShowPlan(Deploy):
    """`paxos-ctl plan`, which shows what a deployment would do."""

    has_journal = False

    def refusals(self) -> set[Refusal]:
        return super().refusals() | {Refusal.CHANGES}

    def removed_members(self) -> set[str]:
        return set()

    def start(self) -> list[str]:
        return ["plan"]

    def ran_partly(self, output: Output) -> None:
        """A plan changes nothing."""

    def succeeded(self, output: Output) -> None:
        """Exit code 0 means that there is nothing to do."""
        mentions_resume = output.advises("resume") or output.advises("keys resume")
        if self.keys.has_interrupted_rotation and not mentions_resume:
            self.world.report("plan", "the plan does not mention the interrupted rotation")
        goal = self.model.goal(self.command.inventory, self.keys.sidecars())
        for host, who in self.model.omissions(Plan(), goal):
            self.world.report("plan", f"the plan does not set {who} on {host} to {goal[host, who]}")


class Restart(Operation):
    def start(self) -> list[str]:
        return ["restart", FIRST_NODE]
