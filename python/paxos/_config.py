"""Finds the cluster's nodes in an ssh_config(5) file. ssh itself handles connecting to them."""

from __future__ import annotations

import contextlib
import fnmatch
import glob
import os
import re
from typing import NamedTuple, Optional, Sequence

INCLUDE_DEPTH_MAX = 16  # The same limit as in ssh, which reports deeper nesting as an error.
CONFIG_LINE = re.compile(r'\s*"?(\w+)"?(?:\s*=\s*|\s+)(.*)')
CONFIG_WORD = re.compile(r"""#.*|((?:"[^"]*"|'[^']*'|\\.|\S)+)""")
CONFIG_QUOTES = re.compile(r""""([^"]*)"|'([^']*)'|\\(["'\\ ])""")
# The name on a node's host certificate: NODE.CLUSTER.paxos.
NODE_ALIAS = re.compile(r".+\.([^.]+)\.paxos")

# The patterns of a `Host` line, or None for a `Match` line, which only ssh can evaluate.
Condition = Optional[Sequence[str]]


class Setting(NamedTuple):
    keyword: str
    value: str
    # The conditions of the setting's own block, and of the blocks that include its file.
    conditions: Sequence[Condition]


class SshConfig:
    """The parsed contents of an ssh_config and of the files that it includes."""

    def __init__(self, path: str) -> None:
        self.path = path
        self._stamps: dict[str, object] = {}
        self._settings: list[Setting] = []
        self._own: list[str] = []
        self._included: list[str] = []
        self._plain: set[str] = set()
        self._read(path, [], [])
        self.nodes = self._find_nodes()
        self.indirect = {node for node in self.nodes if self._hops(node)}
        # The nodes that ssh may reach through the `paxos` command on their host.
        self.on_hosts = {node for node in self.nodes if not self._cluster(node)}
        # The nodes for which ssh may log in to an sshd: a bastion's, or that of the node's host.
        self.behind_sshd = self.indirect | self.on_hosts

    def is_stale(self) -> bool:
        return any(file_stamp(path) != stamp for path, stamp in self._stamps.items())

    def is_of_cluster(self, cluster: str) -> bool:
        return all(self._cluster(node) == cluster for node in self.nodes)

    def certificates(self, node: str) -> list[str]:
        keys = [f"{one.value}-cert.pub" for one in self._of(node, "identityfile")]
        paths = [one.value for one in self._of(node, "certificatefile")] or keys
        return [os.path.expanduser(path.replace("%d", "~").replace("%%", "%")) for path in paths]

    def credentials_stamp(self, node: str) -> object:
        """Returns a value that changes when the configuration or the node's certificate does."""
        return self._stamps, [file_stamp(path) for path in self.certificates(node)]

    def address(self, node: str) -> tuple[str, int] | None:
        """Returns the host and port to probe, if both are given literally.

        An sshd is never probed, because it penalises connections that do not log in.
        """
        host, port = self._first(node, "hostname"), self._first(node, "port")
        if node in self.behind_sshd or not host or "%" in host.value:
            return None
        return (host.value, int(port.value)) if port and port.value.isdecimal() else None

    def _read(self, path: str, outer: Sequence[Condition], parents: Sequence[str]) -> None:
        self._stamps[path] = file_stamp(path)
        with open(path, encoding="utf-8-sig", errors="surrogateescape") as file:
            lines = [found for found in map(CONFIG_LINE.match, file) if found]
        conditions = outer
        for line in lines:
            keyword, words = line[1].lower(), config_words(line[2])
            if keyword == "host":
                conditions = [*outer, words]
                (self._included if parents else self._own).extend(
                    name for name in words
                    if re.fullmatch(r"[^-!*?][^*?]*", name) and may_apply(conditions, name))
                if line[0].startswith("Host ") and not parents:
                    self._plain.update(words[:1])
            elif keyword == "match":
                conditions = outer if words == ["all"] else [*outer, None]
            elif keyword == "include":
                for pattern in words:
                    self._include(pattern, conditions, [*parents, path])
            else:
                self._settings.append(Setting(keyword, " ".join(words), conditions))

    def _include(self, pattern: str, outer: Sequence[Condition], parents: Sequence[str]) -> None:
        pattern = os.path.join(os.path.expanduser("~/.ssh"), os.path.expanduser(pattern))
        folder = os.path.dirname(pattern)
        self._stamps[folder] = file_stamp(folder)  # Detects files added to the directory.
        for path in sorted(glob.glob(pattern)):
            if path not in parents and len(parents) <= INCLUDE_DEPTH_MAX:
                with contextlib.suppress(OSError):
                    self._read(path, outer, parents)

    def _of(self, name: str, *keywords: str) -> list[Setting]:
        return [one for one in self._settings
                if one.keyword in keywords and may_apply(one.conditions, name)]

    def _first(self, name: str, keyword: str) -> Setting | None:
        return next((one for one in self._of(name, keyword) if None not in one.conditions), None)

    def _cluster(self, name: str) -> str | None:
        alias = self._first(name, "hostkeyalias")
        found = NODE_ALIAS.fullmatch(alias.value) if alias else None
        return found[1] if found else None

    def _hops(self, name: str) -> set[str]:
        """Returns the possible jump host names in a host's ProxyJump or ProxyCommand."""
        words: set[str] = set()
        for proxy in self._of(name, "proxyjump", "proxycommand"):
            if proxy.value.lower() != "none":
                text = re.sub(r"[^\s,]*@|\s-J", " ", proxy.value.replace("%n", name))
                words.update(re.findall(r"[\w.+-]+", text), re.findall(r"\[(.*?)\]", text))
            if None not in proxy.conditions:
                break
        return words

    def _jumps(self, names: Sequence[str]) -> set[str]:
        jumps = {hop for name in names for hop in self._hops(name) if hop != name} & set(names)
        # Also count the aliases of a jump host: if `Host bastion gate` sets a fixed HostName, both
        # names refer to the same machine.
        addresses = [self._first(jump, "hostname") for jump in jumps]
        fixed = [one for one in addresses if one and "%" not in one.value
                 and one.conditions and "*" not in "".join(one.conditions[-1] or "")]
        return jumps | {name for name in names if self._first(name, "hostname") in fixed}

    def _find_nodes(self) -> list[str]:
        cluster = {name: self._cluster(name) for name in self._own + self._included}
        jumps = self._jumps(list(cluster))
        names = [name for name in cluster if cluster[name] or name not in jumps]
        # Prefer the hosts of the main file. An included file may be a user's personal
        # configuration, with unrelated hosts and clusters.
        chosen = [name for name in names if name in self._own] or names
        plain = [name for name in chosen if name in self._plain]
        ours = next(filter(None, map(cluster.get, plain + chosen)), None)
        if not ours:
            return chosen
        # Also keep each `Host NAME` of the main file. Even without the cluster's HostKeyAlias, it
        # may be a node that is reached through the system's sshd. It may also be an unrelated
        # host, so it comes last.
        others = [name for name in names if cluster[name] != ours and name in self._plain]
        return ([name for name in names if cluster[name] == ours]
                + [name for name in others if not self._is_git_server(name)])

    def _is_git_server(self, name: str) -> bool:
        user = self._first(name, "user")
        return user is not None and user.value == "git"


def config_words(text: str) -> list[str]:
    return [CONFIG_QUOTES.sub(r"\1\2\3", word) for word in CONFIG_WORD.findall(text) if word]


def may_apply(conditions: Sequence[Condition], name: str) -> bool:
    for patterns in filter(None, conditions):
        hits = [one for one in patterns
                if fnmatch.fnmatchcase(name, one.lstrip("!").replace("[", "[[]"))]
        if not hits or any(one.startswith("!") for one in hits):
            return False
    return True


def file_stamp(path: str) -> object:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns
