"""The state of a client: its nodes, its connections, and what `close` has to end."""

from __future__ import annotations

import collections
import functools
import os
import re
import tempfile
import threading
import weakref
from typing import TYPE_CHECKING, Union

from ._channel import Channel, SocketChannel, SshChannel
from ._errors import Closed, LocalError
from ._link import BATCH_COMMAND, Link
from ._process import EXITING, ProcessBound
from ._session import Session
from ._waiting import Gate

if TYPE_CHECKING:
    from ._lease import BaseLease

FilePath = Union[str, "os.PathLike[str]"]

# Renewals have a connection of their own, so they never wait behind other calls.
CALLS, RENEWALS = "calls", "renewals"

# Calls that take a connection each, at a time. More would use up the descriptors of this process.
OWN_CONNECTIONS_MAX = 64


class BaseClient(ProcessBound):
    """What the clients for threads and for asyncio share."""

    def __init__(self, ssh_config: FilePath | None = None, timeout: float = 5, *,
                 socket: FilePath | None = None) -> None:
        """Takes an ssh_config or the socket of a sidecar. The first call connects."""
        self._closed = False
        self._forget_all()
        try:
            self._folder: str | None = os.getcwd()
        except OSError:
            self._folder = None
        self._is_local = socket is not None
        self.options: list[str] = []
        if socket is not None and ssh_config is None:
            self.nodes = collections.deque([self._absolute(socket)])
        elif ssh_config is not None and socket is None:
            with open(ssh_config, encoding="utf-8") as file:
                self.nodes = collections.deque(re.findall(r"(?m)^Host (\S+)", file.read()))
            self.options = ["-F", self._absolute(ssh_config), "-o", "BatchMode=yes",
                            "-o", "ConnectTimeout=2"]
        else:
            raise TypeError("a client takes either an ssh_config or a socket")
        self.timeout = min(timeout, 60)  # The cluster keeps request ids for two minutes.
        self._bind()

    @functools.cached_property
    def sockets(self) -> tempfile.TemporaryDirectory[str]:
        """A temporary folder, for programs that use this attribute. The client needs none."""
        return tempfile.TemporaryDirectory(prefix="paxos-")

    def __del__(self) -> None:
        for link in getattr(self, "_links", {}).values():
            link.retire()

    def _absolute(self, path: FilePath) -> str:
        return os.path.join(self._folder or "", os.fsdecode(path))

    def _forget_all(self) -> None:
        self._mutex = threading.RLock()
        self._gate = Gate(OWN_CONNECTIONS_MAX)
        self._session = Session()
        self._links: dict[str, Link] = {}
        self._channels: weakref.WeakSet[Channel] = weakref.WeakSet()
        self._leases: set[BaseLease] = set()

    def _after_fork(self) -> None:
        self._forget_all()

    def _first_node(self) -> str:
        if self._closed:
            raise Closed("the client is closed", "make a new one")
        if not self.nodes:
            raise LocalError("the ssh_config has no Host", "use the one that paxos-ctl writes")
        return self.nodes[0]

    def _leave(self, node: str) -> None:
        """Moves on from a node that failed: once, however many threads saw it fail."""
        with self._mutex:
            if self.nodes and self.nodes[0] == node:
                self.nodes.rotate(-1)

    def _open(self, node: str, command: bytes, stdin: bytes | None) -> Channel:
        with self._mutex:
            self._first_node()
            channel = (SocketChannel(node, command, stdin or b"") if self._is_local
                       else SshChannel(node, self.options, self._folder, command, stdin))
            self._channels.add(channel)
            return channel

    def _link(self, lane: str, node: str) -> Link | None:
        """None where each call takes a channel: a socket's are cheap, and need no thread."""
        if self._is_local or EXITING.is_set():
            return None
        link = self._links.get(lane)
        if link and link.is_usable and link.node == node:
            return link
        with self._mutex:
            old = self._links.get(lane)
            if old and old.is_usable and old.node == node:
                return old
            channel = self._open(node, BATCH_COMMAND, None)
            try:
                link = self._links[lane] = Link(channel)
            except LocalError:
                return None
        if old:
            old.retire()
        return link

    def _disconnect(self) -> None:
        with self._mutex:
            self._closed = True
            self._links.clear()
            channels = list(self._channels)
        for channel in channels:
            channel.stop()
