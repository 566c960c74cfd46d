"""Simulates the cluster's users for scripts/operations, and compares their access with the model.

Each user has several *channels*, such as ssh or HTTP, and holds a connection open on each. A check
probes both these old connections and new ones. The model (model.py) predicts `Bounds`: the actions
that must succeed, and those that may. An action is a read or a write under one key prefix. A read
succeeds only if it returns the *marker*, a fresh value that is written before each round of probes.
"""

from __future__ import annotations

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Callable

import paxos
from applications import Application
from cluster import etcd_port, sidecar_directory
from connections import (CLOSED, RESPONSE_SECONDS_MAX, Batch, Connection, Etcd, Http, Library,
                         Marker, Watch)
from model import (EVERYTHING, EXCESS, MAYBE, NOTHING, PREFIXES, TOKEN_HOLDERS, YES, Actions,
                   Bounds, Certificate)
from sequence import ACCOUNTS, FIRST_NODE, PRINCIPALS, REMOTE_NODES, SIDECARS
from world import World

# Access must match the model this long after a command has exited.
SETTLE_SECONDS = 5.0
# The pause between two rounds of probes grows from this value.
FIRST_PAUSE_SECONDS, PAUSE_FACTOR = 0.25, 4
THREADS = 32
# On an overloaded machine, a request can time out although it is permitted. A round that finds only
# missing access, and was slow enough for a timeout, is repeated up to this many times.
SLOW_ROUNDS_MAX = 3


@dataclass
class Channel:
    """One kind of connection of one user, and the connection of that kind that is held open."""

    kind: str
    connect: Callable[[], Connection]
    tries: Actions = EVERYTHING  # the actions that a probe attempts
    # Whether every check also opens a new connection. Otherwise the channel connects only if it
    # holds no connection and the user has access, because starting processes is expensive.
    always_connects: bool = False
    # Whether an open connection must gain the permissions that its user is granted later.
    gains_permissions: bool = True
    stays_open: bool = True  # whether the channel holds a connection between two checks
    held: Connection | None = None
    # What succeeded when the held connection was opened.
    at_login: Actions = NOTHING

    def observe(self, marker: Marker, bounds: Bounds) -> dict[str, Actions]:
        """Returns the actions that succeed on the "old" connection and on a "new" one, if tried."""
        results = {}
        if self.held:
            try:
                results["old"] = self.held.probe(marker, bounds.must)
            except CLOSED:
                # The product may close any connection, provided that a new one works.
                self.close()
        required = bounds.must & self.tries
        is_unchanged = results.get("old") == self.at_login and self.at_login <= bounds.may
        if not self.gains_permissions and is_unchanged and required - self.at_login:
            # The connection lacks only permissions that were granted after its login. Replace it.
            del results["old"]
            self.close()
        if self.always_connects or (required and not self.held):
            new = None
            try:
                new = self.connect()
                results["new"] = new.probe(marker, bounds.must)
            except CLOSED:
                results["new"] = NOTHING
            if results["new"] and self.stays_open and not self.held:
                self.held, self.at_login = new, results["new"]
            elif new:
                new.close()
        return results

    def close(self) -> None:
        if self.held:
            self.held.close()
        self.held = None


@dataclass
class User:
    """One identity on one node or sidecar. `bounds` returns the model's current prediction."""

    host: str
    bounds: Callable[[], Bounds]
    channels: list[Channel]
    probes: Counter[str] = field(default_factory=Counter)  # statistics for the summary
    # What the last new connection of the first channel could do.
    observed: Actions = NOTHING
    # The digest of the hosts' files and the prediction, when a probe last matched the model.
    verified: tuple[bytes, Bounds] | None = None

    def mismatches(self, marker: Marker, must_serve: bool, files: bytes | None = None) -> str:
        """Probes all channels, and describes each result that contradicts the model.

        Without `must_serve`, the host may be stopped, so only excess access is a mismatch. If the
        digest `files` is given, a probe that has passed with it and the same prediction is not
        repeated.
        """
        # `& MAYBE` keeps what is allowed, but requires nothing. `& YES` changes nothing.
        bounds = self.bounds() & (YES if must_serve else MAYBE)
        if self.verified == (files, bounds):
            return ""
        precision = "exact" if bounds.must == bounds.may else "range"
        found: dict[str, list[str]] = {}
        for channel in self.channels:
            for age, succeeded in channel.observe(marker, bounds).items():
                self.probes[f"connections: {channel.kind}"] += 1
                self.probes[f"predictions: {precision}"] += 1
                if age == "new" and channel is self.channels[0]:
                    self.observed = succeeded
                mismatch = bounds.mismatch(channel.tries, succeeded)
                if mismatch:
                    found.setdefault(mismatch, []).append(f"{age} {channel.kind}")
        self.verified = (files, bounds) if files and not found else None
        return "; ".join(f"{what} ({', '.join(where)})" for what, where in found.items())

    def retire(self) -> None:
        """Closes all connections, and stops testing this user."""
        while self.channels:
            self.channels.pop().close()


def watches(kind: str, connect: Callable[[str], Watch], always: bool = False) -> list[Channel]:
    """Returns one channel for each key prefix, because a watch covers only one."""
    return [Channel(kind, partial(connect, prefix), frozenset([("read", prefix)]), always)
            for prefix in PREFIXES]


def command_channels(route: str, command: list[str], as_account: bool = False) -> list[Channel]:
    """Returns channels that run `command`. `route` labels them, and `as_account` drops root."""
    return [Channel(f"{route} batch", lambda: Batch(command, as_account), always_connects=True,
                    gains_permissions=not as_account),
            *watches(f"{route} watch", lambda prefix: Watch(prefix, command, as_account))]


def http_channels(kind: str, connect: Callable[[], Http]) -> list[Channel]:
    return [Channel(kind, connect, always_connects=True),
            *watches(f"{kind} watch", lambda prefix: Watch(prefix, connect()), always=True)]


class Users:
    def __init__(self, world: World) -> None:
        self.cluster, self.model, self.applications = world.cluster, world.model, world.applications
        self.users: dict[str, User] = {}
        self.rounds = 0
        self.threads = ThreadPoolExecutor(THREADS)
        self.administrator = paxos.Client(socket=str(self.cluster.node_socket), timeout=30)

    def add_login(self, name: str, node: str, key: str, certificate: str | None,
                  bounds: Callable[[], Bounds]) -> None:
        """Adds an SSH user. Only people on the first node get all channels, to save CPU time."""
        name = f"{name} on {node}"
        if name in self.users:
            return
        config = self.cluster.ssh_config(f"login{len(self.users)}", node, key, certificate)
        channels = command_channels("paxos -F", ["paxos", "-F", config, "--to", node])
        channels += [Channel("ssh", lambda: Batch(["ssh", "-F", config, node, "paxos"])),
                     Channel("library", lambda: Library(config))]
        has_all_kinds = node == FIRST_NODE and "sidecar@" not in name
        self.users[name] = User(node, bounds, channels if has_all_kinds else channels[:1])

    def add_entry(self, host: str, who: str) -> None:
        """Adds the user whom the model calls `who` on a host, such as "person app"."""
        model, kind, name = self.model, who.split()[0], who.split()[-1]
        if kind == "person":
            self.add_login(who, host, name, None,
                           lambda: model.granted(host, who) & model.key_is_valid(name))
        elif kind == "principal":
            # `name` is a company. One of its employees has a certificate with all principals.
            principals = [f"principal {principal} of CA {name}" for principal in PRINCIPALS]
            self.add_login(f"employee of {name}", host, name,
                           self.cluster.employee_certificate(name),
                           lambda: model.granted(host, *principals) & model.key_is_valid(name))
        elif who in ACCOUNTS:
            channels = command_channels("account", ["paxos"], as_account=True)
            # There is one Unix account, which has the permissions of both its UID and its group.
            self.users.setdefault(ACCOUNTS[0],
                                  User(host, lambda: model.granted(host, *ACCOUNTS), channels))
        else:
            directory = sidecar_directory(host)
            if kind == "sidecar":
                path = str(directory / "paxos.sock")
                channels = [*command_channels("socket", ["paxos", "--socket", path]),
                            Channel("socket library", lambda: Library(socket=path)),
                            *http_channels("HTTP", lambda: Http(directory / "http.sock"))]
            else:
                password = directory / "token" if who == TOKEN_HOLDERS else Path("password")
                channels = http_channels("etcd", lambda: Etcd(etcd_port(host), name, password))
            # A sidecar's users can do no more than the sidecar itself.
            self.users.setdefault(f"{who} on {host}", User(
                host, lambda: model.granted(host, who) & model.granted(host, f"sidecar {host}"),
                channels))

    def add_application(self, application: Application) -> None:
        """Adds an application, which logs in afresh with the files in its own folder."""
        command = ["paxos", "-F", str(application.folder / "ssh_config"), "--to", FIRST_NODE]
        channel = Channel("application", lambda: Batch(command), always_connects=True,
                          stays_open=False)
        self.users.setdefault(f"application {application.name}", User(
            FIRST_NODE, lambda: application.bounds(self.model, time.time()), [channel]))

    def certified(self, certificate: Certificate) -> Bounds:
        return self.model.certified(certificate, time.time())

    def discover(self) -> None:
        """Adds the model's new users. Users who lost access stay, to check that it is denied."""
        members = self.cluster.members
        for host, who in self.model.entries:
            if host in members or host in SIDECARS:
                self.add_entry(host, who)
        for number, certificate in enumerate(self.model.certificates, 1):
            for node in members:
                self.add_login(f"certificate {number} ({certificate.name})", node, certificate.key,
                               certificate.text, partial(self.certified, certificate))
        for application in self.applications.values():
            if application.certificate:
                self.add_application(application)
        for user in self.users.values():
            if user.host not in SIDECARS and user.host not in members:
                user.retire()

    def disagreements(self) -> list[str]:
        """Returns the users who could do more through one node than through another."""
        observed: dict[str, set[Actions]] = {}
        for name, user in self.users.items():
            if user.channels and user.host in REMOTE_NODES and " on " in name:
                observed.setdefault(name.rpartition(" on ")[0], set()).add(user.observed)
        return [name for name, results in observed.items() if len(results) > 1]

    def write_marker(self) -> Marker:
        """Writes a new value under each prefix. A successful read must return this value."""
        self.rounds += 1
        value = f"round-{self.rounds:06}"
        puts = [paxos.Op.put(f"{prefix}marker", value) for prefix in PREFIXES]
        return Marker(value, self.administrator.txn([], puts)["revision"])

    def check(self, repeats_probes: bool) -> list[str]:
        """Probes all users until they match the model. Returns the mismatches that persist.

        Without `repeats_probes`, users for whom nothing has changed are skipped.
        """
        deadline, pause = time.monotonic() + SETTLE_SECONDS, FIRST_PAUSE_SECONDS
        self.cluster.distribute_known_hosts()
        self.discover()
        files = None if repeats_probes else self.cluster.files_digest()
        mismatched, slow_rounds = dict.fromkeys(self.users, ""), 0
        while True:
            started = time.monotonic()
            marker = self.write_marker()
            texts = self.threads.map(
                lambda user: user.mismatches(marker, user.host in self.model.serving, files),
                [self.users[name] for name in mismatched])
            mismatched = {name: text for name, text in zip(mismatched, texts) if text}
            if not mismatched:
                break
            if started >= deadline:
                slow_rounds += 1
                was_slow = time.monotonic() - started >= RESPONSE_SECONDS_MAX
                has_excess = any(EXCESS in text for text in mismatched.values())
                if has_excess or not was_slow or slow_rounds > SLOW_ROUNDS_MAX:
                    break
            time.sleep(max(0, min(pause, deadline - time.monotonic())))
            pause *= PAUSE_FACTOR
        # Each user is reported once, and the sequence continues with the others.
        for name in mismatched:
            self.users[name].retire()
        return [f"{name} {text}" for name, text in mismatched.items()]
