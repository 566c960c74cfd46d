"""The state of a client: its list of nodes, its connections and its leases.

A "link" is a long-lived connection that many requests share. A "lane" is a class of requests that
has its own link. A node is "indirect" if ssh reaches it through ProxyJump or ProxyCommand.
"""

from __future__ import annotations

import collections
import contextlib
import itertools
import math
import os
import sys
import threading
import time
import weakref
from typing import Callable

from ._channel import LOGIN_SECONDS_MAX, Channel, SocketChannel, SshChannel
from ._config import SshConfig
from ._dials import DialLimit
from ._errors import Closed, LocalError, NoHost
from ._frames import RPC_COMMAND, RPC_SUBSYSTEM
from ._link import Link
from ._master import Master, MasterChannel
from ._probe import (BANNER_SECONDS, DISTANT_SECONDS, NEXT_PROBE_SECONDS, PROBE_SECONDS_MAX,
                     SILENT_SECONDS, Probe)
from ._process import EXITING, ProcessBound
from ._session import Session
from ._target import FilePath, find_target
from ._values import HasLeaseId
from ._waiting import FairSemaphore

# The two lanes. Lease renewals have their own link, so that they never queue behind other calls.
CALLS, RENEWALS = "calls", "renewals"

# A sidecar stops reading a link that has 64 requests in flight, even if they are idle polls. Unless
# a link is known to lead to a node, watches therefore have lanes of their own, with this many each.
WATCHES_PER_LANE_MAX = 60
# A link of such a lane closes after this idle time.
WATCHES_IDLE_SECONDS = 10
# A socket admits few connections, and they are cheap to open. So a link to a socket closes after a
# short idle time, and a busy link for calls is replaced at this age to let waiting clients in.
SOCKET_IDLE_SECONDS, SOCKET_AGE_SECONDS = 0.1, 1
# How long the client uses commands after a host has refused frames, before it tries them again.
COMMANDS_SECONDS = 300

# The minimum time between two attempts to open the connection that commands to a node share.
MASTER_RETRY_SECONDS = 10

# The maximum number of concurrent calls with a dedicated connection. It keeps the process from
# running out of file descriptors.
OWN_CONNECTIONS_MAX = 64

# The minimum time before a request is also sent to the next node.
NODE_SECONDS_MIN = 2
# The minimum connect timeout for an indirect node. It includes logging in to the jump host.
INDIRECT_SECONDS_MIN = 10


class BaseClient(ProcessBound):
    """The base class of the blocking client and the asyncio client."""

    def __init__(self, ssh_config: FilePath | None = None, timeout: float = 5, *,
                 socket: FilePath | None = None) -> None:
        """Creates a client from an ssh_config or a sidecar's socket. It connects on first use.

        Without either, it uses the variable PAXOS_SSH_CONFIG or PAXOS_SOCKET.
        """
        self._closing = self._closed = False
        self._forget_all()
        try:
            self._folder: str | None = os.getcwd()
        except OSError:
            self._folder = None
        target = find_target(ssh_config, socket)
        self._is_local = target.socket is not None
        self.options: list[str] = []
        self._config: SshConfig | None = None
        if target.socket:
            self.nodes = collections.deque([self._absolute(target.socket)])
        elif target.ssh_config:
            self._config = SshConfig(self._absolute(target.ssh_config))
            self.nodes = collections.deque(self._config.nodes)
            self._listed = self._config.nodes
            self.options = ["-F", self._config.path, "-o", "BatchMode=yes"]
        # Retries must finish within the two minutes for which the cluster remembers request ids.
        self.timeout = min(timeout, 60)
        self._bind()

    def __del__(self) -> None:
        for links in getattr(self, "_links", {}), getattr(self, "_masters", {}):
            for link in links.values():
                link.retire()

    def _absolute(self, path: str) -> str:
        return os.path.join(self._folder or "", path)

    def _forget_all(self) -> None:
        self._mutex = threading.RLock()
        self._permits = FairSemaphore(OWN_CONNECTIONS_MAX)
        self._session = Session()
        self._failed: set[str] = set()
        self._dials = DialLimit()
        self._probes: dict[str, Probe] = {}
        self._banners: dict[str, Probe] = {}
        self._chosen: str | None = None
        # The number of responses that are owed for hedges, and the node that responded last.
        self._hedge_debt, self._responding = 0, ""
        self._links: dict[tuple[str, str], Link] = {}
        self._masters: dict[str, Master] = {}
        # When a shared connection may next be opened, for each node that has run a command.
        self._masters_due: dict[str, float] = {}
        self._channels: weakref.WeakSet[Channel] = weakref.WeakSet()
        self._leases: set[HasLeaseId] = set()
        self._commands_until = 0.0

    def _after_fork(self) -> None:
        self._forget_all()

    def _first_node(self) -> str:
        if self._closed:
            raise Closed("the client is closed", "create a new client")
        self._follow_config()
        if not self.nodes:
            raise LocalError("the ssh_config has no Host entry", "use the file from paxos-ctl")
        return self.nodes[0]

    def _reachable_node(self) -> str | None:
        """Returns the first node whose host responds to a TCP probe.

        Returns None while probes are pending. If no host responds, returns the first node.
        """
        first = self._first_node()
        if first == self._chosen or not self._config or len(self.nodes) == 1:
            return first
        with self._mutex:
            nodes, probes = list(self.nodes), self._probes
            for place, node in enumerate(nodes):
                if node not in probes:
                    probes[node] = Probe(self._config.address(node))
                if probes[node].has_answer:
                    wait = DISTANT_SECONDS if node in self._failed else SILENT_SECONDS
                    if place and probes[nodes[place - 1]].age() < wait:
                        return None
                    self.nodes.rotate(-place)
                    break
                # Wait longer for the last node, because all nodes may have high latency.
                patience = 2 * SILENT_SECONDS if node == nodes[-1] else NEXT_PROBE_SECONDS
                if probes[node].age() < patience:
                    return None
            self._chosen, self._probes = self.nodes[0], {}
            return self._chosen

    def _is_silent(self, node: str) -> bool:
        """Returns whether a node may be dead or frozen, as any node may that cannot be probed.

        Call this repeatedly, to await a probe.
        """
        address = self._config.address(node) if self._config else None
        probe = self._banners.get(node)
        if not probe or probe.age() > (BANNER_SECONDS if probe.has_answer else PROBE_SECONDS_MAX):
            probe = self._banners[node] = Probe(address, awaits_banner=True)
        return not address or (not probe.has_answer and probe.age() > BANNER_SECONDS)

    def _follow_config(self) -> None:
        """Reloads the ssh_config if it has changed, preserving the current order of `nodes`."""
        if not self._config or not self._config.is_stale():
            return
        with self._mutex, contextlib.suppress(OSError):  # ssh reports an unreadable file.
            self._config = SshConfig(self._config.path)
            before, self._listed = self._listed, self._config.nodes or self._listed
            self.nodes.extend([node for node in self._listed if node not in before])
            for node in set(before).difference(self._listed).intersection(self.nodes):
                self.nodes.remove(node)

    def _is_indirect(self, node: str) -> bool:
        return self._config is not None and node in self._config.indirect

    def _is_behind_sshd(self, node: str) -> bool:
        return self._config is not None and node in self._config.behind_sshd

    def _is_on_host(self, node: str) -> bool:
        return self._config is not None and node in self._config.on_hosts

    def _lacks_frames(self, node: str) -> bool:
        return self._is_on_host(node) and time.monotonic() < self._commands_until

    def _rpc_command(self, node: str) -> bytes:
        return RPC_COMMAND if self._is_on_host(node) else RPC_SUBSYSTEM

    def _seconds_per_node(self) -> float:
        return max(self.timeout / len(self.nodes), NODE_SECONDS_MIN)

    def _seconds_to_connect(self, node: str) -> int:
        if self._is_indirect(node):
            return math.ceil(max(self.timeout, INDIRECT_SECONDS_MIN))
        # Use a short timeout at first, to fail over quickly from a dead node. Allow more time when
        # retrying a node, because the network may just be slow.
        return math.ceil(self._seconds_per_node()) if node in self._failed else NODE_SECONDS_MIN

    def _fail_over(self, node: str) -> None:
        """Fails over from `node` to the next node, only once even if many threads saw it fail."""
        with self._mutex:
            if self.nodes and self.nodes[0] == node:
                self.nodes.rotate(-1)
                self._failed.add(node)

    def _open(self, node: str, command: bytes, stdin: bytes | None,
              may_share: bool = False) -> Channel:
        with self._mutex:
            self._first_node()
            channel: Channel
            if not self._config:
                channel = SocketChannel(node, command, stdin)
            elif node in self.nodes and (self._config.nodes or not self._listed):
                seconds = self._seconds_to_connect(node)
                options = [*self.options, "-o", f"ConnectTimeout={seconds}"]
                master = self._master(self._config, node, options) if may_share else None
                channel = (master and master.session(command, stdin or b"", seconds)) or SshChannel(
                    node, options, self._folder, command, stdin, self._config.certificates(node),
                    self._is_behind_sshd(node))
            else:
                # Do not run ssh, which would try to resolve the unknown alias through DNS.
                raise NoHost(f"the ssh_config no longer has {node}", "regenerate the file")
            self._channels.add(channel)
            return channel

    def _master(self, config: SshConfig, node: str, options: list[str]) -> Master | None:
        """Returns the connection that commands on `node` share. The second command starts it.

        No command waits for this connection, so its failures need no reporting.
        """
        if sys.platform != "linux" or self._lacks_frames(node) or EXITING.is_set():
            return None
        credentials, now = config.credentials_stamp(node), time.monotonic()
        if master := self._masters.get(node):
            if master.has_refused:
                return None  # The node allows fewer sessions than it does by default.
            if master.is_usable and master.credentials == credentials:
                return master
            self._masters.pop(node).retire()
        if node not in self._masters_due:
            self._masters_due[node] = now
        elif now >= self._masters_due[node]:
            self._masters_due[node] = now + MASTER_RETRY_SECONDS
            with contextlib.suppress(OSError):
                channel = MasterChannel(node, options, self._folder, self._rpc_command(node),
                                        self._is_behind_sshd(node))
                self._channels.add(channel)
                self._masters[node] = Master(channel, credentials, self._is_on_host(node))
        return None

    def _link(self, lane: str, node: str) -> Link | None:
        """Returns the lane's link to `node`, or None if each request must run as a command.

        Renewals on a socket have no link, because a sidecar always admits short connections.
        """
        if (self._is_local and lane == RENEWALS) or EXITING.is_set():
            return None
        link = self._links.get((lane, node))
        if link and link.is_usable and link.is_open:
            link.used = time.monotonic()
            if not (self._is_local and lane == CALLS
                    and link.used > link.started + SOCKET_AGE_SECONDS):
                return link
            link.is_usable = False
        with self._mutex:
            if any(old.lacks_frames() for old in self._links.copy().values()):
                self._commands_until = time.monotonic() + COMMANDS_SECONDS
                for its_lane, _ in self._links.copy():
                    self._retire(its_lane, Link.lacks_frames)
            self._retire(lane, lambda old: not old.is_usable or not self._should_keep(old, node))
            if (lane, node) not in self._links:
                if self._lacks_frames(node):
                    return None
                channel = self._open(node, self._rpc_command(node), None)
                idle = math.inf if lane in (CALLS, RENEWALS) else WATCHES_IDLE_SECONDS
                try:
                    link = Link(channel, SOCKET_IDLE_SECONDS if self._is_local else idle)
                except LocalError:
                    return None
                self._links[lane, node] = link
            return self._links.get((lane, node))

    def _watch_link(self, node: str) -> Link | None:
        """Returns a link with capacity for a watch. Hold `_mutex` until the watch is on it."""
        if not (self._is_local or self._is_on_host(node)):
            return self._link(CALLS, node)
        links = (self._link(f"watches {number}", node) for number in itertools.count())
        return next(it for it in links if not it or it.follower_count() < WATCHES_PER_LANE_MAX)

    def _should_keep(self, link: Link, node: str) -> bool:
        """Returns whether to keep `link` while the client tries `node`.

        An unused link through an sshd may be slow to open. It is allowed to keep connecting in
        the background, so that this call or a later call can use it.
        """
        if link.was_asked or not self._is_behind_sshd(link.node):
            return link.node == node
        # ConnectTimeout covers the time until the node first responds. Allow the same time again
        # for authentication.
        limit = max(2 * self._seconds_to_connect(link.node), LOGIN_SECONDS_MAX)
        return link.is_open or time.monotonic() < link.started + limit

    def _first_open(self, lane: str) -> Link | None:
        """Returns the lane's first link that has finished connecting, and closes the others."""
        with self._mutex:
            for (its_lane, node), link in self._links.copy().items():
                if its_lane == lane and link.is_open and link.is_usable and node in self.nodes:
                    self.nodes.rotate(-self.nodes.index(node))
                    self._retire(lane, lambda other: other is not link)
                    return link
        return None

    def _retire(self, lane: str, is_over: Callable[[Link], bool]) -> None:
        for place, link in self._links.copy().items():
            if place[0] == lane and is_over(link):
                self._links.pop(place, link).retire()

    def _disconnect(self) -> None:
        with self._mutex:
            self._closed = True
            self._links.clear()
            self._masters.clear()
            channels = list(self._channels)
        for channel in channels:
            channel.stop()
