"""Describes a sequence of scripts/operations: its commands, and the names that they use.

Two operators, A and B, share a cluster, and a daily job renews certificates. A command may be
*disturbed*: it is killed, or it waits at its prompt while the other operator (the *colleague*) runs
a command. generator.py draws the sequences.
"""

from __future__ import annotations

from dataclasses import dataclass, field

NODES_MAX = 3
# The layouts of a cluster. LOCAL has local nodes, which are added and removed. In SYSTEM, the first
# node is installed as root over SSH, and serves Unix accounts. REMOTE has three nodes on hosts that
# can fail.
LOCAL, SYSTEM, REMOTE = "local", "system", "remote"
REMOTE_NODES = ("n1", "n2", "n3")

OPERATORS = ("A", "B")
JOB = "J"  # runs `keys renew` with its own copy of the keys directory, which has no root key
FIRST_NODE = "n1"
SIDECARS = ("s1", "s2")
CERTIFIED_PEOPLE = ("alice", "bob")  # get certificates for their own keys from `keys issue`
# These applications get their key, certificate, known_hosts and ssh_config from paxos-ctl: one in
# a folder, and one in a Kubernetes Secret.
FOLDER_APPLICATION, SECRET_APPLICATION = "shop", "pod"
APPLICATIONS = (FOLDER_APPLICATION, SECRET_APPLICATION)
PLAIN_PEOPLE = ("app", "job")  # have their public keys in the inventory
COMPANY_CAS = ("acme", "globex")  # external CAs that the inventory trusts
PRINCIPALS = ("dev", "sre")  # the principals in those CAs' certificates
ETCD_USERS = ("web", "db")  # log in to a sidecar's etcd port
UID, GID = 4001, 4100  # a Unix account, which uses the first node's local socket
ACCOUNTS = (f"account {UID}", f"group {GID}")
# A certificate with this lifetime expires during the sequence.
EXPIRING_SECONDS = 6
# Two lifetimes for `keys issue`. With the first, the command mentions neither a lifetime nor a key.
# With the second, it adds a restriction to source addresses, which all users satisfy.
AS_BEFORE, RESTRICTED = "as before", "restricted"
# The argument of a renewal that also lists the names that the operator knows to be revoked.
ALL_NAMES = "all names"
# The argument of a deployment that does not remove the members that its inventory lacks.
WITHOUT_REMOVE = "without --remove"


@dataclass(frozen=True)
class Inventory:
    """The contents of an inventory, as a map from (kind, scope, name) to a value.

    The kinds are those of EDIT_WEIGHTS in generator.py. The scope is the sidecar or CA that the
    entry belongs to, if any. Most values are permissions, as in ("user", "s1", "web"): "read:a/".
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
    # The signal is sent when paxos-ctl has begun this many of its own steps.
    signal_step: int = 0
    # The other operator runs this while `command` waits at its prompt, or just before the signal.
    meanwhile: Command | None = None

    def __str__(self) -> str:
        late = ", confirmed late" if self.confirms_late else ""
        signal = f", {self.signal} in its step {self.signal_step}" if self.signal else ""
        meanwhile = f", meanwhile {self.meanwhile}" if self.meanwhile else ""
        return f"{self.command}{late}{signal}{meanwhile}"


@dataclass(frozen=True)
class Sequence:
    layout: str
    steps: list[Step]
    last_inventory: Inventory
    # Whether the operators supply their own CA keys, for the first deployment and for a restore.
    supplies_cas: bool = False

    def __str__(self) -> str:
        steps = (f"  {number}. {step}" for number, step in enumerate(self.steps, 1))
        supplied = ", supplied CA keys" if self.supplies_cas else ""
        return "\n".join([f"layout {self.layout}{supplied}", *steps])
