"""The base class of the commands that scripts/operations runs, and the reasons for a refusal.

Each `Operation` builds a command line, lists the failures that are allowed, and updates the model
of who may do what. deployments.py and key_commands.py have the subclasses, and world.py explains
the terms.
"""

from __future__ import annotations

from enum import Enum

from controller import BAD_SETTINGS, BUSY, FAILED, NO_QUORUM, NOT_FOUND, PENDING, Output
from sequence import Command
from world import KeysDirectory, Renewal, World


class Refusal(Enum):
    """A situation in which the manual allows a command to fail, and the exit codes for it."""

    OUTAGE = "a host is unreachable or a node is revoked", (FAILED, NO_QUORUM, BAD_SETTINGS)
    OFFLINE_ROOT_KEY = "the root key is offline", (FAILED, BAD_SETTINGS)
    MISSING_KEY = "the copy lacks a private key", (FAILED, BAD_SETTINGS)
    CONFLICT = "the trust bundles conflict", (FAILED, BAD_SETTINGS)
    UNLISTED_MEMBER = "the inventory lacks a member", (FAILED, BAD_SETTINGS)
    REVOKED = "a credential is revoked or expired", (FAILED, BAD_SETTINGS)
    ROTATING = "another rotation is unfinished", (BAD_SETTINGS,)
    REPAIRING = "a repair must be repeated, and not resumed", (BAD_SETTINGS,)
    HOLDERS = "users need new files", (PENDING,)
    CHANGES = "the plan has steps", (PENDING,)
    NOTHING_TO_DO = "the target does not exist", (NOT_FOUND,)
    CONCURRENT = "the colleague runs a command", (BUSY,)

    def __init__(self, description: str, exit_codes: tuple[int, ...]) -> None:
        self.description = description
        self.exit_codes = exit_codes


class Operation:
    """One execution of a command. This base class describes a command that changes no access.

    runner.py calls `refusals` and `start` before the command, and the other methods as the command
    proceeds. They update the model, and report any violation.
    """

    has_journal = True  # whether `resume` can finish the command
    has_begun = False  # whether the command has started a step
    # Whether the command must fail if the cluster has a member that the inventory lacks.
    needs_all_members = False

    def __init__(self, world: World, keys: KeysDirectory, command: Command) -> None:
        self.world, self.model, self.keys, self.command = world, world.model, keys, command
        self.renewals: list[Renewal] = []
        # A command that cannot reach every host may not know the newest certificates.
        self.renewable = [certificate for name, newest in world.newest.items() for certificate
                          in (world.certificates_of(name) if command.unreachable else newest)]

    def start(self) -> list[str]:
        """Records the state before the command, and returns the command line."""
        return self.command.verb.split()

    def refusals(self) -> set[Refusal]:
        """Returns the reasons for which the command may fail."""
        world, keys, command = self.world, self.keys, self.command
        if not keys.exists():
            return set()
        applies = {
            Refusal.OUTAGE: bool(command.unreachable or world.revoked_nodes),
            Refusal.OFFLINE_ROOT_KEY: command.lacks_root_key and self.needs_root_key(),
            Refusal.MISSING_KEY: self.lacks_private_key(),
            Refusal.CONFLICT: world.has_no_ca(keys) or world.has_stranded_node(),
            Refusal.UNLISTED_MEMBER: bool(self.unlisted_members())}
        return {refusal for refusal in applies if applies[refusal]}

    def needs_root_key(self) -> bool:
        """Returns whether the command must sign a new trust bundle, which takes the root key."""
        return self.world.needs_merge(self.keys)

    def lacks_private_key(self) -> bool:
        return bool(self.world.missing_keys(self.keys))

    def unlisted_members(self) -> set[str]:
        return set(self.world.cluster.members) - set(self.command.inventory.section("member"))

    def collect_certificates(self) -> None:
        """Adds the certificates that the command has signed so far to the model."""
        self.renewals += self.world.collect_renewals(self.keys, self.renewable)

    def recorded(self) -> None:
        """Called if the command has finished undisturbed, and has reached all hosts."""
        for old, new in self.renewals:
            new.is_recorded = True
            self.world.newest[new.name] = [other for other in self.world.newest[new.name]
                                           if other is not old]

    def confirmed_late(self) -> None:
        """Called if another command has run while this one was waiting at its prompt."""

    def ran_partly(self, output: Output) -> None:
        """Called once a step has begun. The model must then allow any intermediate state."""

    def failed(self, refusals: set[Refusal]) -> None:
        """Called after an allowed failure, with the reasons that explain its exit code."""

    def succeeded(self, output: Output) -> None:
        """Called after exit code 0. The model must then require the command's full effect."""
