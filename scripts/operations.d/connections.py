"""The connections through which the simulated users of scripts/operations reach the cluster.

`probe` tests what a connection may do: it tries to read and to write under each key prefix. Before
each round of probes, an administrator writes a new value, the *marker*, under each prefix. A read
counts as successful only if it returns that marker, so that stale data does not count. An
*action* is a pair such as ("read", "a/"), and EVERYTHING is the set of all actions.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import select
import socket
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import paxos
from model import EVERYTHING, NOTHING, Actions
from sequence import GID, UID

RESPONSE_SECONDS_MAX = 5.0
# How long to wait for the marker on a watch that is not expected to deliver it.
SILENCE_SECONDS = 0.3
PASSWORD = "secret"
# These errors mean that a connection was refused or has been closed.
CLOSED = (OSError, EOFError, http.client.HTTPException)


@dataclass(frozen=True)
class Marker:
    value: str
    revision: int

    def is_in(self, data: bytes) -> bool:
        """Looks for the value in plain text, and in base64, which etcd's API uses."""
        return self.value.encode() in data or encode(self.value).encode() in data


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Connection:
    def __init__(self) -> None:
        self.resources = contextlib.ExitStack()

    def probe(self, marker: Marker, expected: Actions) -> Actions:
        """Returns the actions that succeed, or raises one of the errors in CLOSED.

        Only watches use `expected`, the actions that should succeed, to choose how long to wait.
        """
        def succeeds(verb: str, prefix: str) -> bool:
            if verb == "read":
                return marker.is_in(self.get(f"{prefix}marker"))
            return self.put(f"{prefix}written")

        return frozenset(action for action in sorted(EVERYTHING) if succeeds(*action))

    def get(self, key: str) -> bytes:
        raise NotImplementedError

    def put(self, key: str) -> bool:
        raise NotImplementedError

    def close(self) -> None:
        self.resources.close()

    def spawn(self, command: list[str], as_account: bool) -> socket.socket:
        """Starts a process, and returns a socket that is its standard input and output.

        With `as_account`, the process runs as the test's Unix account instead of root.
        """
        ours, theirs = socket.socketpair()
        self.resources.enter_context(ours).settimeout(RESPONSE_SECONDS_MAX)
        if as_account:
            command = ["setpriv", f"--reuid={UID}", f"--regid={GID}", "--clear-groups", *command]
        with theirs, open("clients.log", "ab") as log:
            process = subprocess.Popen(command, stdin=theirs.fileno(), stdout=theirs.fileno(),
                                       stderr=log)
        self.resources.callback(process.wait)
        self.resources.callback(process.kill)
        return ours


class Batch(Connection):
    """`paxos batch`, either as a local process or through stock ssh."""

    def __init__(self, command: list[str], as_account: bool = False) -> None:
        super().__init__()
        self.stream = self.spawn([*command, "batch"], as_account)
        self.lines = self.resources.enter_context(self.stream.makefile("rb"))

    def request(self, line: str) -> bytes:
        self.stream.sendall(f"{line}\n".encode())
        response = self.lines.readline()
        # Every response to a request has an id. Anything else is an error of the whole connection.
        if b'"id"' not in response:
            raise EOFError("the batch has ended")
        return response

    def get(self, key: str) -> bytes:
        return self.request(f"get {key}")

    def put(self, key: str) -> bool:
        return b'"ok":true' in self.request(f"put {key} x")


class Library(Connection):
    """The Python client, which reconnects by itself."""

    def __init__(self, ssh_config: str | None = None, *, socket: str | None = None) -> None:
        super().__init__()
        self.client = self.resources.enter_context(paxos.Client(ssh_config, socket=socket))

    def call(self, method: str, *arguments: str) -> Any:
        """Calls a client method. Returns None if the login works, but the action is denied."""
        try:
            return getattr(self.client, method)(*arguments)
        except paxos.Error as error:
            # "publickey" in the message means that SSH refused the login itself.
            if isinstance(error, paxos.Denied) and "publickey" not in str(error):
                return None
            raise EOFError(str(error)) from error

    def get(self, key: str) -> bytes:
        entry = self.call("get", key)
        return bytes(entry.value) if entry else b""

    def put(self, key: str) -> bool:
        return self.call("put", key, "x") is not None


class Http(Connection):
    """One persistent connection to a sidecar's HTTP socket, or to a port on loopback."""

    def __init__(self, address: Path | int) -> None:
        super().__init__()
        is_port = isinstance(address, int)
        self.stream = socket.socket(socket.AF_INET if is_port else socket.AF_UNIX)
        self.resources.enter_context(self.stream).settimeout(RESPONSE_SECONDS_MAX)
        self.stream.connect(("127.0.0.1", address) if is_port else str(address))
        self.headers = "Host: 127.0.0.1\r\n"

    def send(self, target: str, body: str = "") -> None:
        self.stream.sendall(f"{target} HTTP/1.1\r\n{self.headers}"
                            f"Content-Length: {len(body)}\r\n\r\n{body}".encode())

    def request(self, target: str, body: str = "") -> bytes:
        """Returns the body of a successful response, or b"" if the request is denied."""
        self.send(target, body)
        with http.client.HTTPResponse(self.stream) as response:
            response.begin()
            data = response.read()
        # A rejected login or a server error counts as a closed connection.
        if response.status == http.client.UNAUTHORIZED or response.status >= 500:
            raise EOFError(data.decode())
        return data if response.status == http.client.OK else b""

    def get(self, key: str) -> bytes:
        return self.request(f"GET /v1/kv/{key}")

    def put(self, key: str) -> bool:
        return bool(self.request(f"PUT /v1/kv/{key}", "x"))

    def watch(self, key: str, revision: int) -> None:
        self.send(f"GET /v1/watch/{key}?from_revision={revision}")


class Etcd(Http):
    """A connection to the JSON gateway on etcd's port, which logs in once."""

    def __init__(self, port: int, user: str, password_file: Path) -> None:
        super().__init__(port)
        login = {"name": user, "password": password_file.read_text().strip()}
        # After a failed login, the requests are still sent, and must fail too.
        response = self.request("POST /v3/auth/authenticate", json.dumps(login))
        if response:
            self.headers += f"Authorization: {json.loads(response)['token']}\r\n"

    def get(self, key: str) -> bytes:
        return self.request("POST /v3/kv/range", json.dumps({"key": encode(key)}))

    def put(self, key: str) -> bool:
        return bool(self.request("POST /v3/kv/put", json.dumps({"key": encode(key)})))

    def watch(self, key: str, revision: int) -> None:
        request = {"key": encode(key), "start_revision": revision}
        self.send("POST /v3/watch", json.dumps({"create_request": request}))


class Watch(Connection):
    """A watch of one marker. `source` is a `paxos` command line, or an HTTP connection."""

    # The end of a chunked response, or a refusal that leaves the connection open.
    ENDINGS = (b"\r\n0\r\n\r\n", b'"error"', b'"canceled":true')

    def __init__(self, prefix: str, source: list[str] | Http, as_account: bool = False) -> None:
        super().__init__()
        self.key, self.action = f"{prefix}marker", ("read", prefix)
        # On an HTTP connection, the first probe starts the watch, at the marker's revision.
        self.unstarted = source if isinstance(source, Http) else None
        if isinstance(source, Http):
            self.resources.callback(source.close)
            self.stream = source.stream
        else:
            self.stream = self.spawn([*source, "watch", self.key, "--initial"], as_account)

    def probe(self, marker: Marker, expected: Actions) -> Actions:
        if self.unstarted:
            self.unstarted.watch(self.key, marker.revision)
            self.unstarted = None
        seconds = RESPONSE_SECONDS_MAX if self.action in expected else SILENCE_SECONDS
        deadline, received = time.monotonic() + seconds, b""
        while select.select([self.stream], [], [], max(0, deadline - time.monotonic()))[0]:
            data = os.read(self.stream.fileno(), 1 << 16)
            received += data
            if marker.is_in(received):
                return frozenset([self.action])
            if not data or any(ending in received for ending in self.ENDINGS):
                raise EOFError("the watch has ended")
        return NOTHING
