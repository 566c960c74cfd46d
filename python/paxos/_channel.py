"""Runs one command on a node, through ssh or a local socket, and reads its output."""

from __future__ import annotations

import collections
import contextlib
import errno
import fcntl
import math
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from typing import IO, Sequence

from ._certificate import certificate_fault
from ._config import file_stamp
from ._errors import (Busy, CertificateLapsed, Denied, Error, LocalError, NoListener, NoProgram,
                      NoQuorum, SshError, local_error)
from ._frames import RPC_SUBSYSTEM
from ._process import EXITING, FORK_LOCK, ProcessBound
from ._waiting import Waiting, start_thread

# Matches the ssh errors that occur before the command is sent.
NOT_SENT = "connect to host|resolve hostname|banner exchange|verification failed"
# SSH_DISCONNECTED matches the ssh errors for a broken connection. SSH_LOCAL matches the errors
# caused by a problem on the local machine.
SSH_DISCONNECTED = ("(?i)connection (closed|reset|timed out|refused)|closed by remote host|"
                    "broken pipe|not responding|disconnect|kex_exchange|request failed|open failed")
SSH_LOCAL = ("Can't open user config|[Bb]ad configuration|Bad owner or permissions|"
             "No user exists|host key is known|Too many open files|error while loading shared")
# The exit statuses which mean that ssh crashed, or that a wrapper script could not start it.
SSH_BROKEN = (1, 126, 127, -signal.SIGABRT, -signal.SIGBUS, -signal.SIGILL, -signal.SIGSEGV)

# ssh uses the first value given for an option, so these override the ssh_config.
SSH_OPTIONS = ["-T", "-o", "ControlPath=none", "-o", "ServerAliveInterval=2",
               "-o", "LogLevel=INFO", "-o", "SendEnv=PAXOS_FAILOVER"]

# Since OpenSSH 9.8, sshd blocks addresses whose connections close before authentication, so a login
# that has become unnecessary is allowed to finish. Its command must not run, however. ssh runs this
# check after the login and before it sends the command. The check announces the login with an empty
# line, and kills the process group of ssh if the client has stopped reading.
AFTER_LOGIN = ["-o", "PermitLocalCommand=yes",
               "-o", "LocalCommand=exec /bin/sh -c 'trap : PIPE; echo || kill -9 0'"]
# How long after its start an unused login is killed. If this process exits earlier, ConnectTimeout
# and ServerAliveInterval limit the login.
LOGIN_SECONDS_MAX = 20
# The login shells that are trusted to run the check.
SHELLS = ("sh", "bash", "dash", "ksh", "zsh", "fish", "csh", "tcsh")

SEND_FLAGS = getattr(socket, "MSG_NOSIGNAL", 0)
READ_BYTES = 1 << 16
ERROR_BYTES = 4096

# A chunk on a local socket has a type, a length and a payload. See src/interface/wire/local.rs.
CHUNK_HEADER = struct.Struct(">BI")
CHUNK_BYTES_MAX = 1 << 20
COMMAND, STDIN, STDIN_END, STDOUT, STDERR, EXIT = 1, 2, 3, 17, 18, 19
SOCKET_PATH_MAX = 107


class Channel(ProcessBound):
    """A running command. Only the thread that reads it may call `close`; any thread may `stop`."""

    stream: socket.socket

    def __init__(self, node: str) -> None:
        self.node = node
        self.lines: collections.deque[bytes] = collections.deque()
        self.ended = False
        self.errors = b""
        # When output last arrived. Before any output, it is when the command was started.
        self.started = self.heard = time.monotonic()
        # The output that is not a whole line yet. For a binary channel, it is all unread output.
        self.partial = bytearray()
        self.is_binary = False

    @property
    def status(self) -> int | None:
        """The command's exit status, if it is known."""
        return None

    def as_input(self, data: bytes) -> bytes:
        """Returns what must be written to `stream`, so that the command reads `data`."""
        return data

    async def next_line(self, waiting: Waiting, deadline: float) -> bytes | None:
        """Returns the next output line, or None at the deadline or at the end of the output."""
        left = math.inf
        while not self.lines:
            if self.ended or left <= 0:
                return None
            left = deadline - time.monotonic()
            await self.receive_within(waiting, left)
        return self.lines.popleft()

    async def receive_within(self, waiting: Waiting, seconds: float) -> None:
        """Waits for output for at most `seconds`, and reads once."""
        if not self.ended:
            await self._wait(waiting, min(max(seconds, 0), 3600))
            self.receive()

    def received_lines(self) -> list[bytes]:
        """Takes all complete lines that have arrived, without waiting."""
        lines = list(self.lines)
        self.lines.clear()
        return lines

    def receive(self) -> None:
        try:
            data = self.stream.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if data:
            self.heard = time.monotonic()
            self._take(data)
        else:
            self.ended = True

    def has_output(self) -> bool:
        """Returns whether there is output that has not been read yet."""
        try:
            return bool(self.stream.recv(1, socket.MSG_PEEK))
        except OSError:
            return False

    async def succeeded(self, waiting: Waiting) -> bool:
        """Returns whether the command exited with status 0. Call this after its output ends."""
        raise NotImplementedError

    def failure(self, lost: type[Error], unsent: bool = False) -> Error:
        """Returns the exception for a command that finished without a response.

        `lost` is the exception class to use if the node may have received the command.
        """
        reason = self.errors.decode(errors="replace").strip() or "the connection was closed"
        return lost(f"no response from {self.node}: {reason}")

    def stop(self) -> None:
        """Aborts the command and wakes the reader. It takes no lock, so finalizers may call it."""
        with contextlib.suppress(OSError):
            self.stream.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.stop()
        self._close_descriptors()

    async def _wait(self, waiting: Waiting, seconds: float) -> None:
        await waiting.ready(self.stream, seconds)

    def _take(self, data: bytes) -> None:
        if self.is_binary or b"\n" not in data:  # Searching is much faster than splitting.
            self.partial += data
            return
        *whole, rest = data.split(b"\n")
        if whole and self.partial:
            whole[0] = b"".join([self.partial, whole[0]])
            self.partial.clear()
        self.partial += rest
        self.lines.extend(whole)

    def _close_descriptors(self) -> None:
        self.ended = True
        self.stream.close()

    def _after_fork(self) -> None:
        self._close_descriptors()


class SshChannel(Channel):
    """A command run by an ssh subprocess. If `stdin` is None, write its input to `stream`."""

    def __init__(self, node: str, options: Sequence[str], folder: str | None, command: bytes,
                 stdin: bytes | None, certificates: Sequence[str], behind_sshd: bool) -> None:
        super().__init__(node)
        self._certificates = [os.path.join(folder or "", path) for path in certificates]
        self._stamps = [*map(file_stamp, self._certificates)]
        self._drained = 0.0
        self._is_logging_in, self._is_stopped = behind_sshd, False
        self._login_deadline = time.monotonic() + LOGIN_SECONDS_MAX
        options = [*AFTER_LOGIN, *options] if behind_sshd else options
        options = ["-s", *options] if command == RPC_SUBSYSTEM else options
        try:
            with FORK_LOCK, contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
                self.stream, output = socket_pair(ours, theirs)
                # During a login at an sshd, this process keeps both ends for `kill_at_hangup`.
                self._stderr, stderr = socket_pair(ours, ours if behind_sshd else theirs)
                self._their_stderr = stderr
                given: socket.socket | IO[bytes] = output
                if stdin is not None:
                    given = input_file(stdin)
                    theirs.callback(given.close)
                # A separate process session shields ssh from Ctrl-C, so that the application can
                # still release its locks.
                self._ssh = subprocess.Popen(
                    ["ssh", *SSH_OPTIONS, *options, node, command], stdin=given.fileno(),
                    stdout=output.fileno(), stderr=stderr.fileno(), start_new_session=True,
                    cwd=folder if folder and os.access(folder, os.X_OK) else None,
                    env=ssh_environment(behind_sshd))
                if not behind_sshd:
                    kill_at_hangup(stderr, self._ssh.pid)
                self._bind()
                ours.pop_all()
        except OSError as error:
            if error.errno == errno.ENOENT and error.filename == "ssh":
                raise NoProgram("ssh not found in PATH", "install the OpenSSH client") from error
            raise local_error("start ssh", error) from error

    @property
    def status(self) -> int | None:
        return self._ssh.returncode

    def receive(self) -> None:
        super().receive()
        now = time.monotonic()
        if self.ended or now > self._drained + 1:
            self._drained = now
            with contextlib.suppress(OSError):
                output = self._stderr.recv(1 << 18)
                self.errors = (self.errors + output)[-ERROR_BYTES:]

    async def succeeded(self, waiting: Waiting) -> bool:
        deadline = time.monotonic() + 2
        while self._ssh.poll() is None and time.monotonic() < deadline:
            await waiting.sleep(0.002)
        self.receive()
        # Also check stderr, because `returncode` is always 0 if the application reaps its child
        # processes itself.
        return self._ssh.returncode == 0 and not re.search(SSH_DISCONNECTED.encode(), self.errors)

    def failure(self, lost: type[Error], unsent: bool = False) -> Error:
        reason = self.errors.decode(errors="replace").strip()
        # An sshd would penalise each retry after a failed verification of its host key.
        is_local = re.search(SSH_LOCAL, reason) or (
            self._is_logging_in and "Host key verification failed" in reason)
        if not is_local and re.search(r"Permission denied \(|Too many authentication", reason):
            fault = next(filter(None, map(certificate_fault, self._certificates)), None)
            # ssh may have read the certificate just before it was renewed.
            has_lapsed = fault or self._stamps != [*map(file_stamp, self._certificates)]
            return (CertificateLapsed if has_lapsed else Denied)(
                f"the login for {self.node} was refused: {reason}",
                fault or "check the key and the certificate in the ssh_config")
        if not is_local and re.search(NOT_SENT, reason):
            return super().failure(NoQuorum)
        status = self._ssh.returncode
        if status in SSH_BROKEN and (unsent or lost is NoQuorum):
            return SshError(f"ssh exited with status {status}: {reason or 'no message'}",
                            "check the ssh binary in PATH")
        if is_local or (unsent and reason and not re.search(SSH_DISCONNECTED, reason)):
            return SshError(f"ssh to {self.node} failed: {reason}", "check the ssh_config")
        return super().failure(lost)

    def stop(self) -> None:
        was_stopped, self._is_stopped = self._is_stopped, True
        if self._is_logging_in and (was_stopped or not self.ended) and not self.has_output():
            super().stop()
            # The check after the login fails from now on, but it may just have passed.
            if self._is_logging_in and not self.has_output():
                if not was_stopped and not EXITING.is_set():
                    with contextlib.suppress(LocalError):
                        start_thread("login", self._finish_login)
                return
        self._kill()
        super().stop()

    def _take(self, data: bytes) -> None:
        if self._is_logging_in:
            self._is_logging_in = False
            kill_at_hangup(self._their_stderr, self._ssh.pid)
            self._their_stderr.close()
            data = data[1:] if data.startswith(b"\n") else data
        super()._take(data)

    def _finish_login(self) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._ssh.wait(max(self._login_deadline - time.monotonic(), 0))
        self._kill()

    def _kill(self) -> None:
        if self._ssh.poll() is None:
            with contextlib.suppress(OSError):
                os.killpg(self._ssh.pid, signal.SIGKILL)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._ssh.wait(1)

    def _close_descriptors(self) -> None:
        super()._close_descriptors()
        self._stderr.close()
        self._their_stderr.close()

    def _after_fork(self) -> None:
        super()._after_fork()
        self._ssh.returncode = 255  # The ssh process belongs to the parent, so treat it as exited.

    def _at_exit(self) -> None:
        self.stop()


class SocketChannel(Channel):
    """A command sent over a Unix socket.

    An explicit frame marks the end of the input, so the server cannot mistake a broken connection
    for complete input. If `stdin` is None, the input stays open.
    """

    def __init__(self, path: str, command: bytes, stdin: bytes | None) -> None:
        super().__init__(path)
        if len(command) > CHUNK_BYTES_MAX:
            error = Error("the command is longer than 1 MiB", "see docs/reference/limits.md")
            error.code = "too_large"
            raise error
        chunks = [CHUNK_HEADER.pack(COMMAND, len(command)), command]
        if stdin is not None:
            chunks += self.as_input(stdin), CHUNK_HEADER.pack(STDIN_END, 0)
        self._unsent = memoryview(b"".join(chunks))
        self._unread = bytearray()
        self._status: int | None = None
        try:
            with FORK_LOCK, contextlib.ExitStack() as ours:
                self.stream = socket.socket(socket.AF_UNIX)
                ours.callback(self.stream.close)
                self.stream.setblocking(False)
                connect_unix(self.stream, path)
                self._bind()
                ours.pop_all()
        except PermissionError as error:
            raise Denied(f"permission denied for {path}", "check the sidecar's `access`") from error
        except (FileNotFoundError, ConnectionRefusedError) as error:
            raise NoListener(f"nothing is listening on {path}", "start the sidecar") from error
        except BlockingIOError as error:
            raise Busy(f"too many pending connections to {path}", "try again") from error
        except OSError as error:
            raise local_error(f"connect to {path}", error) from error
        self._send()

    def as_input(self, data: bytes) -> bytes:
        chunks = [data[at:at + READ_BYTES] for at in range(0, len(data), READ_BYTES)]
        return b"".join([CHUNK_HEADER.pack(STDIN, len(chunk)) + chunk for chunk in chunks])

    async def succeeded(self, waiting: Waiting) -> bool:
        return self._status == 0

    async def _wait(self, waiting: Waiting, seconds: float) -> None:
        self._send()
        await waiting.ready(self.stream, seconds, to_write=bool(self._unsent))

    def _send(self) -> None:
        if self._unsent:
            try:
                self._unsent = self._unsent[self.stream.send(self._unsent, SEND_FLAGS):]
            except BlockingIOError:
                pass
            except OSError:
                # Stop sending, but keep reading: the server may have sent an error.
                self._unsent = memoryview(b"")

    def _take(self, data: bytes) -> None:
        self._unread += data
        while len(self._unread) >= CHUNK_HEADER.size:
            kind, length = CHUNK_HEADER.unpack_from(self._unread)
            end = CHUNK_HEADER.size + length
            if len(self._unread) < end:
                return
            chunk = bytes(self._unread[CHUNK_HEADER.size:end])
            del self._unread[:end]
            if kind == STDOUT:
                super()._take(chunk)
            elif kind == STDERR:
                self.errors = (self.errors + chunk)[-ERROR_BYTES:]
            else:
                self._status, self.ended = chunk[0] if kind == EXIT and chunk else None, True


def socket_pair(ours: contextlib.ExitStack,
                theirs: contextlib.ExitStack) -> Sequence[socket.socket]:
    """Returns a socket pair: a non-blocking end for this process and a blocking end for ssh.

    MSG_DONTWAIT is not sufficient, because gevent and eventlet block even with that flag.
    """
    near, far = socket.socketpair()
    # In Python 3.15, `enter_context` imports modules, which can fail after a fork or a `setuid`.
    ours.callback(near.close)
    theirs.callback(far.close)
    near.setblocking(False)
    os.set_blocking(far.fileno(), True)
    return near, far


def ssh_environment(runs_commands: bool) -> dict[str, str]:
    """Returns the environment of ssh.

    PAXOS_FAILOVER tells a node that has fallen behind to end a stream, so that it can move.
    ssh runs local commands with $SHELL, and the shell of a service account often refuses them all.
    """
    environment = {**os.environ, "PAXOS_FAILOVER": "1"}
    shell = environment.get("SHELL", "/bin/sh")
    if runs_commands and not (os.path.basename(shell) in SHELLS and os.access(shell, os.X_OK)):
        environment["SHELL"] = "/bin/sh"
    return environment


def input_file(data: bytes) -> IO[bytes]:
    """Returns a file that contains `data`, for use as the standard input of ssh.

    A pipe would be unsafe: if this process died while writing, the node would treat the truncated
    input as complete.
    """
    if not data:
        return open(os.devnull, "rb")
    file: IO[bytes]
    try:
        file = open(os.memfd_create("paxos"), "w+b")
    except (AttributeError, OSError):
        file = tempfile.TemporaryFile()
    file.write(data)
    file.seek(0)
    return file


def kill_at_hangup(end: socket.socket, group: int) -> None:
    """Makes Linux kill process group `group` when the peer of the socket `end` is closed.

    This process holds the peer, so the group is killed however this process exits. No data is ever
    sent to `end`, so only the hangup can trigger the signal.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            fcntl.fcntl(end, fcntl.F_SETOWN, -group)
            fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(end, fcntl.F_SETFL, fcntl.fcntl(end, fcntl.F_GETFL) | os.O_ASYNC)


def connect_unix(stream: socket.socket, path: str) -> None:
    if len(os.fsencode(path)) <= SOCKET_PATH_MAX or sys.platform != "linux":
        stream.connect(path)
        return
    folder = os.open(os.path.dirname(path), os.O_PATH)
    try:
        stream.connect(f"/proc/self/fd/{folder}/{os.path.basename(path)}")
    finally:
        os.close(folder)
