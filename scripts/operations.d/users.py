"""Holds connections open for every user, and compares what they can do with the model."""

from __future__ import annotations

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Callable

from cluster import Cluster, etcd_port, sidecar_directory
import paxos
from connections import (CLOSED, RESPONSE_SECONDS_MAX, Batch, Connection, Etcd, Http, Library,
                         Marker, Watch)
from model import (EVERYTHING, EXCESS, MAYBE, NOTHING, PREFIXES, TOKEN_HOLDERS, YES, Actions,
                   Bounds, Certificate, Model)
from sequence import ACCOUNTS, FIRST_NODE, PRINCIPALS, REMOTE_NODES

# Access must match the model this long after a command has exited.
SETTLE_SECONDS = 5.0
FIRST_PAUSE_SECONDS = 0.25
THREADS = 32
# On an overloaded machine, a request can time out although it is permitted. A round that finds only
# missing access, and was slow enough for a timeout, is repeated up to this many times.
SLOW_ROUNDS_MAX = 3


@dataclass
class Channel:
    """One kind of connection of one user, and the connection of that kind that is held open."""

    kind: str
    connect: Callable[[], Connection]
    tries: Actions = EVERYTHING
    # Whether every check also opens a new connection. Otherwise the channel connects only if it
    # holds no connection and the user has access, because starting processes is expensive.
    always_connects: bool = False
    # Whether an open connection must gain the permissions that its user is granted later.
    gains_permissions: bool = True
    held: Connection | None = None
    # What succeeded when the held connection was opened.
    at_login: Actions = NOTHING

    def observe(self, marker: Marker, bounds: Bounds) -> dict[str, Actions]:
        """Returns the actions that succeed on the old connection and on a new one."""
        seen = {}
        if self.held:
            try:
                seen["old"] = self.held.probe(marker, bounds.must)
            except CLOSED:
                # The product may close any connection, provided that a new one works.
                self.close()
        is_unchanged = seen.get("old") == self.at_login and self.at_login <= bounds.may
        if not self.gains_permissions and is_unchanged and bounds.must & self.tries - self.at_login:
            del seen["old"]
            self.close()
        if self.always_connects or (not self.held and bounds.must & self.tries):
            new = None
            try:
                new = self.connect()
                seen["new"] = new.probe(marker, bounds.must)
            except CLOSED:
                seen["new"] = NOTHING
            if seen["new"] and not self.held:
                self.held, self.at_login = new, seen["new"]
            elif new:
                new.close()
        return seen

    def close(self) -> None:
        if self.held:
            self.held.close()
        self.held = None


@dataclass
class User:
    host: str
    bounds: Callable[[], Bounds]
    channels: list[Channel]
    probes: Counter[str] = field(default_factory=Counter)
    # What the last new connection of the first channel could do.
    observed: Actions = NOTHING

    def mismatches(self, marker: Marker, must_serve: bool) -> str:
        bounds = self.bounds() & (YES if must_serve else MAYBE)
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
        return "; ".join(f"{what} ({', '.join(where)})" for what, where in found.items())

    def retire(self) -> None:
        while self.channels:
            self.channels.pop().close()


def watches(kind: str, connect: Callable[[str], Watch], always: bool = False) -> list[Channel]:
    return [Channel(kind, partial(connect, prefix), frozenset([("read", prefix)]), always)
            for prefix in PREFIXES]


def command_channels(route: str, words: list[str], as_account: bool = False) -> list[Channel]:
    return [Channel(f"{route} batch", lambda: Batch(words, as_account), always_connects=True,
                    gains_permissions=not as_account),
            *watches(f"{route} watch", lambda prefix: Watch(prefix, words, as_account))]


def http_channels(kind: str, connect: Callable[[], Http]) -> list[Channel]:
    return [Channel(kind, connect, always_connects=True),
            *watches(f"{kind} watch", lambda prefix: Watch(prefix, connect()), always=True)]


class Users:
    def __init__(self, cluster: Cluster, model: Model) -> None:
        self.cluster, self.model = cluster, model
        self.users: dict[str, User] = {}
        self.rounds = 0
        self.threads = ThreadPoolExecutor(THREADS)
        self.administrator = paxos.Client(socket=str(cluster.node_socket), timeout=30)

    def add_login(self, name: str, node: str, key: str, certificate: str | None,
                  bounds: Callable[[], Bounds]) -> None:
        """Adds an SSH user. On further nodes, and for a sidecar's key, it only holds a batch."""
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
        model, kind, name = self.model, who.split()[0], who.split()[-1]
        directory = sidecar_directory(host)
        if kind in ("person", "principal"):
            # One employee of each company has a certificate with all principals.
            names = [who] if kind == "person" else [f"principal {principal} of CA {name}"
                                                    for principal in PRINCIPALS]
            certificate = None if kind == "person" else self.cluster.employee_certificate(name)
            self.add_login(who if kind == "person" else f"employee of {name}", host, name,
                           certificate,
                           lambda: model.granted(host, *names) & model.key_is_valid(name))
        elif who in ACCOUNTS:
            channels = command_channels("account", ["paxos"], as_account=True)
            self.users.setdefault(ACCOUNTS[0],
                                  User(host, lambda: model.granted(host, *ACCOUNTS), channels))
        else:
            if kind == "sidecar":
                path = str(directory / "paxos.sock")
                channels = [*command_channels("socket", ["paxos", "--socket", path]),
                            Channel("socket library", lambda: Library(socket=path)),
                            *http_channels("HTTP", lambda: Http(directory / "http.sock"))]
            else:
                password = directory / "token" if who == TOKEN_HOLDERS else Path("password")
                channels = http_channels("etcd", lambda: Etcd(etcd_port(host), name, password))
            self.users.setdefault(f"{who} on {host}", User(
                host, lambda: model.granted(host, who) & model.granted(host, f"sidecar {host}"),
                channels))

    def certified(self, certificate: Certificate) -> Bounds:
        return self.model.certified(certificate, time.monotonic())

    def discover(self) -> None:
        """Adds the users that are new in the model. Users who lost their access stay."""
        members = self.cluster.members()
        for host, who in self.model.entries:
            if host in members or not host.startswith("n"):
                self.add_entry(host, who)
        for number, certificate in enumerate(self.model.certificates, 1):
            for node in members:
                self.add_login(f"certificate {number} ({certificate.name})", node, certificate.key,
                               certificate.text, partial(self.certified, certificate))
        for user in self.users.values():
            if user.host.startswith("n") and user.host not in members:
                user.retire()

    def disagreements(self) -> list[str]:
        """Returns the users who could do more through one node than through another."""
        observed: dict[str, set[Actions]] = {}
        for name, user in self.users.items():
            if user.channels and user.host in REMOTE_NODES:
                observed.setdefault(name.rpartition(" on ")[0], set()).add(user.observed)
        return [name for name, results in observed.items() if len(results) > 1]

    def write_marker(self) -> Marker:
        self.rounds += 1
        value = f"round-{self.rounds:06}"
        puts = [paxos.Op.put(f"{prefix}marker", value) for prefix in PREFIXES]
        return Marker(value, self.administrator.txn([], puts)["revision"])

    def check(self) -> list[str]:
        """Returns the mismatches that remain in a round which starts after SETTLE_SECONDS."""
        deadline, pause = time.monotonic() + SETTLE_SECONDS, FIRST_PAUSE_SECONDS
        self.cluster.distribute_known_hosts()
        self.discover()
        wrong, slow_rounds = dict.fromkeys(self.users, ""), 0
        while True:
            started = time.monotonic()
            marker = self.write_marker()
            results = self.threads.map(
                lambda user: user.mismatches(marker, user.host in self.model.serving),
                [self.users[name] for name in wrong])
            wrong = {name: text for name, text in zip(wrong, results) if text}
            if not wrong:
                break
            if started >= deadline:
                slow_rounds += 1
                was_slow = time.monotonic() - started >= RESPONSE_SECONDS_MAX
                has_excess = any(EXCESS in text for text in wrong.values())
                if has_excess or not was_slow or slow_rounds > SLOW_ROUNDS_MAX:
                    break
            time.sleep(max(0, min(pause, deadline - time.monotonic())))
            pause *= 4
        # Each user is reported once, and the sequence continues with the others.
        for name in wrong:
            self.users[name].retire()
        return [f"{name} {text}" for name, text in wrong.items()]
