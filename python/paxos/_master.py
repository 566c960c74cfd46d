"""Runs commands as sessions of one ssh connection, so that each does not have to log in.

The connection is an `ssh` process in `ControlMaster` mode. The client requests sessions on its
control socket, as OpenSSH's PROTOCOL.mux describes. Frames never use it.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import socket
import struct
import subprocess
import tempfile
import time
from typing import NamedTuple, Sequence

from ._channel import (ERROR_BYTES, READ_BYTES, SEND_FLAGS, Channel, SshChannel, input_file,
                       socket_pair)
from ._errors import LocalError
from ._link import Link
from ._process import FORK_LOCK, ProcessBound
from ._waiting import Waiting

# A node allows 32 sessions at once, and 10,000 in total. It may still count closed sessions when it
# receives new ones, so the client uses less than half.
SESSIONS_MAX, SESSIONS_TOTAL_MAX = 15, 9000
# The sshd of a host allows 10 sessions by default, and the connection's own channel is one.
HOST_SESSIONS_MAX = 4
MASTER_IDLE_SECONDS = 60

# ssh expands some characters in a path, and adds a suffix that must still fit a socket address.
PLAIN_FOLDER = re.compile(r"/[\w/.-]{1,80}", re.ASCII)

MUX_VERSION, MUX_HELLO, MUX_NEW_SESSION = 4, 0x00000001, 0x10000002
MUX_DENIED, MUX_FAILURE, MUX_EXIT = 0x80000002, 0x80000003, 0x80000004
MUX_OPENED = 0x80000006
MUX_NO_ESCAPE = 0xFFFFFFFF
MUX_REPLY_SECONDS = 2


class MuxMessage(NamedTuple):
    kind: int
    body: bytes


class PrivateDirectory(ProcessBound):
    """A temporary directory. If this process is killed before `remove`, a shell removes it."""

    def __init__(self) -> None:
        with FORK_LOCK, contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            self._alive, hangup = socket_pair(ours, theirs)
            self.path = tempfile.mkdtemp(prefix="paxos-")
            ours.callback(os.rmdir, self.path)
            self._shell = subprocess.Popen(
                ["/bin/sh", "-c", 'read -r _; exec rm -rf -- "$0"', self.path],
                stdin=hangup.fileno(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
                start_new_session=True)
            self._is_ours = True
            self._bind()
            ours.pop_all()

    def remove(self) -> None:
        if not self._is_ours:
            return
        with contextlib.suppress(OSError):
            for name in os.listdir(self.path):
                os.unlink(f"{self.path}/{name}")
            os.rmdir(self.path)
        self._is_ours = False
        with contextlib.suppress(OSError, subprocess.TimeoutExpired):
            self._shell.kill()
            self._shell.wait(1)
        self._alive.close()

    def _after_fork(self) -> None:
        self._is_ours = False
        self._alive.close()
        self._shell.returncode = 255  # The shell belongs to the parent, so treat it as exited.


class MasterChannel(SshChannel):
    """The ssh process of a shared connection.

    Its control socket is created in a private directory, and both are removed as soon as the login
    has finished. From then on, the socket can be reached only through a file descriptor.
    """

    def __init__(self, node: str, options: list[str], folder: str | None, command: bytes,
                 behind_sshd: bool) -> None:
        self._control: int | None = None
        self._private = PrivateDirectory()
        path = self._socket_path = f"{self._private.path}/s"
        try:
            if not PLAIN_FOLDER.fullmatch(self._private.path):
                raise LocalError(f"ssh cannot create the socket {path}", "change TMPDIR")
            sharing = ["-o", "ControlMaster=yes", "-o", "ControlPersist=no", "-S", path]
            super().__init__(node, [*sharing, *options], folder, command, None, [], behind_sshd)
        except BaseException:
            self._private.remove()
            raise

    def connect(self) -> socket.socket:
        """Connects to the control socket. The caller must hold FORK_LOCK."""
        if self._control is None:
            raise LocalError("the shared connection has no control socket")
        with contextlib.ExitStack() as ours:
            control = socket.socket(socket.AF_UNIX)
            ours.callback(control.close)
            control.setblocking(False)
            control.connect(f"/proc/self/fd/{self._control}")
            ours.pop_all()
        return control

    def stop(self) -> None:
        super().stop()
        self._private.remove()

    def _take(self, data: bytes) -> None:
        if self._control is None:
            with FORK_LOCK, contextlib.suppress(OSError):
                self._control = os.open(self._socket_path, os.O_PATH)
            self._private.remove()
        super()._take(data)

    def _close_descriptors(self) -> None:
        super()._close_descriptors()
        # `connect` must not use the number once another connection may have taken it.
        with FORK_LOCK:
            control, self._control = self._control, None
        if control is not None:
            os.close(control)


class Master(Link):
    """A shared connection. Its own channel only reports when the login has finished."""

    channel: MasterChannel

    def __init__(self, channel: MasterChannel, credentials: object, is_on_host: bool) -> None:
        # Identifies the versions of the files with which the connection has logged in.
        self.credentials = credentials
        self.has_refused = False
        self._is_on_host = is_on_host
        self._sessions: set[object] = set()
        self._opened = 0
        super().__init__(channel, MASTER_IDLE_SECONDS)

    def session(self, command: bytes, stdin: bytes, connect_seconds: float) -> Channel | None:
        """Starts a command. Returns None if it needs a connection of its own."""
        sessions_max = HOST_SESSIONS_MAX if self._is_on_host else SESSIONS_MAX
        if not (self.is_open and self.is_usable) or len(self._sessions) >= sessions_max:
            return None
        self._sessions.add(ticket := object())
        self._opened += 1
        if self._opened >= SESSIONS_TOTAL_MAX:
            self.is_usable = False
        try:
            return SessionChannel(self, ticket, command, stdin, connect_seconds)
        except BaseException as error:
            self.is_usable = False
            self.release(ticket)
            if isinstance(error, OSError):
                return None
            raise

    def refused(self) -> None:
        self.has_refused = True
        self.retire()

    def release(self, ticket: object) -> None:
        self._sessions.discard(ticket)
        self.leave()

    def _is_in_use(self) -> bool:
        return bool(self._sessions)


class SessionChannel(Channel):
    """A command on a shared connection. ssh closes the session when its control socket closes.

    The node gets `connect_seconds` to open the session, as it would to accept a new connection.
    """

    def __init__(self, master: Master, ticket: object, command: bytes, stdin: bytes,
                 connect_seconds: float) -> None:
        super().__init__(master.node)
        self._master, self._ticket = master, ticket
        self._open_deadline = self.started + connect_seconds
        with FORK_LOCK, contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            self.stream, output = socket_pair(ours, theirs)
            self._stderr, stderr = socket_pair(ours, theirs)
            given = input_file(stdin)
            theirs.callback(given.close)
            self._control = master.channel.connect()
            ours.callback(self._control.close)
            self._control.sendall(session_request(command), SEND_FLAGS)
            for descriptor in given.fileno(), output.fileno(), stderr.fileno():
                rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", descriptor)
                self._control.sendmsg([b"\0"], [rights], SEND_FLAGS)
            self._bind()
            ours.pop_all()

    async def _wait(self, waiting: Waiting, seconds: float) -> None:
        left = self._open_deadline - time.monotonic()
        if left > 0:
            await super()._wait(waiting, min(seconds, left))
        elif self._has_opened():
            self._open_deadline = math.inf
        else:
            self.errors = b"timed out opening a session"
            self._master.is_usable = False
            self.stop()

    def _has_opened(self) -> bool:
        try:
            return struct.pack(">I", MUX_OPENED) in self._control.recv(READ_BYTES, socket.MSG_PEEK)
        except OSError:
            return False

    async def succeeded(self, waiting: Waiting) -> bool:
        reply = await mux_reply(self._control, waiting, [MUX_EXIT, MUX_DENIED, MUX_FAILURE])
        with contextlib.suppress(OSError):
            self.errors = (self.errors + self._stderr.recv(1 << 18))[-ERROR_BYTES:]
        self.errors = self.errors or self._master.channel.errors
        if not reply:
            return False
        if reply.kind != MUX_EXIT:
            self._master.refused()
            return False
        status = int.from_bytes(reply.body[-4:], "big")
        # ssh passes the status on before it has written all output. The output is therefore
        # complete only if ssh is still running.
        return status == 0 and await self._is_master_running(waiting)

    async def _is_master_running(self, waiting: Waiting) -> bool:
        try:
            with FORK_LOCK:
                self._control.close()
                self._control = self._master.channel.connect()
        except OSError:
            return False
        return await mux_reply(self._control, waiting, [MUX_HELLO]) is not None

    def stop(self) -> None:
        super().stop()
        with contextlib.suppress(OSError):
            self._control.shutdown(socket.SHUT_RDWR)
        self._master.release(self._ticket)

    def _close_descriptors(self) -> None:
        super()._close_descriptors()
        self._stderr.close()
        self._control.close()


async def mux_reply(control: socket.socket, waiting: Waiting,
                    kinds: Sequence[int]) -> MuxMessage | None:
    """Returns the first message of one of these kinds, or None if ssh sends none in time."""
    deadline = time.monotonic() + MUX_REPLY_SECONDS
    unread = b""
    while (left := deadline - time.monotonic()) > 0:
        try:
            data = control.recv(READ_BYTES)
        except BlockingIOError:
            with contextlib.suppress(OSError):  # eventlet raises this in a forked child.
                await waiting.ready(control, left)
            continue
        except OSError:
            return None
        if not data:
            return None
        unread += data
        while len(unread) >= (end := 4 + int.from_bytes(unread[:4], "big")):
            message = MuxMessage(int.from_bytes(unread[4:8], "big"), unread[8:end])
            if message.kind in kinds:
                return message
            unread = unread[end:]
    return None


def session_request(command: bytes) -> bytes:
    def sized(data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + data

    hello = struct.pack(">II", MUX_HELLO, MUX_VERSION)
    request = b"".join([
        struct.pack(">II", MUX_NEW_SESSION, 0),  # The request id.
        sized(b""),  # Reserved.
        struct.pack(">IIII", False, False, False, False),  # Terminal, X11, agent and subsystem.
        struct.pack(">I", MUX_NO_ESCAPE),
        sized(b""),  # The terminal's type.
        sized(command),
        sized(b"PAXOS_FAILOVER=1"),
    ])
    return sized(hello) + sized(request)
