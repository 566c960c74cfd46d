"""Wraps each real client in one interface, `Client`, for `scripts/nemesis --generated`.

The clients are the `paxos` command, stock ssh, the Python and Rust libraries, and a sidecar's HTTP
and etcd APIs. A thread must enter the network namespace of the clients' host before it calls them.
"""

from __future__ import annotations

import http.client
import itertools
import json
import queue
import subprocess
import time
from typing import Any, Iterator, Protocol

import paxos
from health_plan import CLIENT_HOST
from health_systems import HTTP, TTL, to_base64
from network import on_host
from processes import now, start_thread
from records import Json
from sidecar import RequestFailed, Sidecar

WATCHED_KEY = "small"
ETCD_ADDRESS = "127.0.0.1:2379"
# Clients have a timeout of 5 s, so a request that takes this long is hanging.
HANG_SECONDS = 20
RENEWAL_RETRY_SECONDS = 0.5
# The exceptions that a request may raise during a fault.
CLIENT_ERRORS = (RequestFailed, paxos.Error, OSError, http.client.HTTPException,
                 subprocess.TimeoutExpired)


class Client(Protocol):
    """All methods raise one of CLIENT_ERRORS if they fail."""

    def read(self, key: str) -> object: ...

    def write(self, key: str) -> object: ...

    def watch(self, revision: int) -> Iterator[int | str]:
        """Watches WATCHED_KEY from `revision`. Yields each event's revision, or a warning."""

    def lock(self, name: str) -> Iterator[None]:
        """Yields once when the lock is held, and ends or fails when it is lost."""


class Command:
    """Runs `prefix`, which is `paxos -F ...` or `ssh ... paxos`, in a new process for each call."""

    def __init__(self, *prefix: str) -> None:
        self._prefix = prefix

    def _run(self, *args: str) -> None:
        result = subprocess.run([*self._prefix, *args], stdin=subprocess.DEVNULL,
                                capture_output=True, text=True, timeout=HANG_SECONDS)
        if result.returncode != 0:
            raise RequestFailed(f"exit {result.returncode}: {result.stderr.strip()}")

    def _lines(self, *args: str) -> Iterator[str]:
        """Yields the lines of stdout and stderr. stdin stays open, so a lock stays held."""
        with subprocess.Popen([*self._prefix, *args, "-o", "json"], stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as child:
            yield from map(str.strip, child.stdout or ())
        raise RequestFailed(f"exit {child.returncode}")

    def read(self, key: str) -> None:
        self._run("get", key)

    def write(self, key: str) -> None:
        self._run("put", key, "x")

    def watch(self, revision: int) -> Iterator[int | str]:
        for line in self._lines("watch", WATCHED_KEY, f"--from-revision={revision}"):
            yield json.loads(line).get("revision", line) if line.startswith("{") else line

    def lock(self, name: str) -> Iterator[None]:
        for line in self._lines("lock", name):
            if '"token"' in line:
                yield


class Python:
    def __init__(self, client: paxos.Client) -> None:
        self._client = client

    def read(self, key: str) -> object:
        return self._client.get(key)

    def write(self, key: str) -> object:
        return self._client.put(key, "x")

    def watch(self, revision: int) -> Iterator[int | str]:
        with self._client.watch(WATCHED_KEY, from_revision=revision) as events:
            yield from (event.revision for event in events)

    def lock(self, name: str) -> Iterator[None]:
        lock = self._client.lock(name)
        yield
        lock.lost()  # Blocks until the lock is lost.


class Rust:
    """Uses the Rust client through tests/sim/scenarios/health/generated/rust_client.rs."""

    def __init__(self) -> None:
        self._child = subprocess.Popen(
            on_host(CLIENT_HOST, "bin/paxos-sim", "--rust-client", "ssh_config"),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
        self._ids = itertools.count()
        self._replies: dict[str, queue.SimpleQueue[Json]] = {}
        start_thread(self._receive)

    def _receive(self) -> None:
        for reply in map(json.loads, self._child.stdout or ()):
            self._replies[reply["id"]].put(reply)
        raise ChildProcessError("the Rust client has exited")

    def _call(self, command: str, timeout: float | None = None) -> Iterator[Json]:
        """Sends a command, and yields its replies. The last reply has "error", empty on success."""
        request_id = str(next(self._ids))
        replies = self._replies[request_id] = queue.SimpleQueue()
        assert self._child.stdin
        self._child.stdin.write(f"{request_id} {command}\n".encode())
        try:
            while "error" not in (reply := replies.get(timeout=timeout)):
                yield reply
        except queue.Empty:
            raise TimeoutError(f"no response after {timeout} s") from None
        if reply["error"]:
            raise RequestFailed(reply["error"])

    def read(self, key: str) -> object:
        return list(self._call(f"get {key}", HANG_SECONDS))

    def write(self, key: str) -> object:
        return list(self._call(f"put {key}", HANG_SECONDS))

    def watch(self, revision: int) -> Iterator[int | str]:
        return (reply["revision"] for reply in self._call(f"watch {WATCHED_KEY} {revision}"))

    def lock(self, name: str) -> Iterator[None]:
        return (None for _held in self._call(f"lock {name}"))


class LeaseHolder:
    """With HTTP and with etcd's API, a lock lasts as long as its holder renews a lease."""

    def renew(self, lease: str) -> None:
        raise NotImplementedError

    def renew_until_lost(self, lease: str) -> None:
        """Renews a lease every third of its TTL, until no renewal has succeeded for a whole TTL."""
        renewed = now()
        while now() < renewed + TTL:
            time.sleep(max(renewed + TTL / 3 - now(), RENEWAL_RETRY_SECONDS))
            sent = now()
            try:
                self.renew(lease)
                renewed = sent
            except CLIENT_ERRORS:
                pass


class Http(LeaseHolder):
    def __init__(self, sidecar: Sidecar) -> None:
        self._sidecar = sidecar

    def read(self, key: str) -> object:
        # Read by prefix, which succeeds even if the key does not exist.
        return self._sidecar.call("GET", f"/v1/kv/?prefix={key}")

    def write(self, key: str) -> object:
        return self._sidecar.call("PUT", f"/v1/kv/{key}", "x")

    def watch(self, revision: int) -> Iterator[int | str]:
        path = f"/v1/watch/{WATCHED_KEY}?from_revision={revision}"
        with self._sidecar.request("GET", path, timeout=None) as lines:
            for line in lines:
                fields = json.loads(line)
                if fields.get("type") != "progress":
                    yield fields.get("revision", line.decode())
                elif "warning" in fields:
                    yield fields["warning"]

    def renew(self, lease: str) -> None:
        self._sidecar.call("PUT", f"/v1/lease/{lease}")

    def lock(self, name: str) -> Iterator[None]:
        lease = self._sidecar.call("POST", f"/v1/lease?ttl={TTL}s")["lease"]
        self._sidecar.call("POST", f"/v1/lock/{name}?lease={lease}")
        yield
        self.renew_until_lost(lease)


class Etcd(LeaseHolder):
    """Uses the JSON form of etcd's API."""

    def _lines(self, path: str, timeout: float | None, **fields: object) -> Iterator[Any]:
        url, body = f"http://{ETCD_ADDRESS}/v3/{path}", json.dumps(fields).encode()
        with HTTP.open(url, body, timeout) as lines:
            for line in map(json.loads, lines):
                if "error" in line:
                    raise RequestFailed(str(line["error"]))
                yield line

    def _call(self, path: str, **fields: object) -> Any:
        for line in self._lines(path, HANG_SECONDS, **fields):
            return line
        raise RequestFailed("the response is empty")

    def read(self, key: str) -> object:
        return self._call("kv/range", key=to_base64(key))

    def write(self, key: str) -> object:
        return self._call("kv/put", key=to_base64(key), value=to_base64("x"))

    def watch(self, revision: int) -> Iterator[int | str]:
        request = {"key": to_base64(WATCHED_KEY), "start_revision": revision}
        for line in self._lines("watch", None, create_request=request):
            if line["result"].get("canceled"):
                return
            for event in line["result"].get("events", []):
                yield int(event["kv"]["mod_revision"])

    def renew(self, lease: str) -> None:
        # etcd's JSON omits a TTL of 0, which is its response for an expired lease.
        if "TTL" not in self._call("lease/keepalive", ID=lease)["result"]:
            raise RequestFailed("the lease has expired")

    def lock(self, name: str) -> Iterator[None]:
        lease = self._call("lease/grant", TTL=TTL)["ID"]
        self._call("lock/lock", name=to_base64(name), lease=lease)
        yield
        self.renew_until_lost(lease)
