"""Starts a sidecar (`paxos sidecar`, a local proxy for the cluster), and calls its HTTP API."""

from __future__ import annotations

import http.client
import json
import os
import socket
from typing import Any

from processes import Daemon
from records import Json


class RequestFailed(Exception):
    """A request has failed with an error response."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


# The exceptions that a request may raise during a fault.
CALL_ERRORS = (RequestFailed, OSError, http.client.HTTPException)


class Sidecar:
    """A running sidecar. `name` names its log and sockets, and `host` is its network namespace."""

    def __init__(self, name: str, host: str, *flags: str, serves_etcd: bool = False) -> None:
        self.name, self.host, self._flags = name, host, flags
        self.socket = os.path.abspath(f"{name}.sock")  # for `paxos` and the Python client
        self._api_socket = os.path.abspath(f"{name}-http.sock")
        self.etcd_socket = os.path.abspath(f"{name}-etcd.sock") if serves_etcd else None
        self.start()

    def start(self) -> None:
        etcd = ["--etcd-socket", self.etcd_socket] if self.etcd_socket else []
        self.process = Daemon.start(
            self.name, self.host, "bin/paxos", "sidecar",
            "--ssh-config", os.path.abspath("ssh_config"),
            "--socket", self.socket, "--api-socket", self._api_socket, *etcd, *self._flags)

    def request(self, method: str, path: str, body: str | None = None,
                request_id: str | None = None, timeout: float | None = 8,
                path_of_socket: str | None = None) -> http.client.HTTPResponse:
        """Sends a request over a new connection, by default to the HTTP API's Unix socket."""
        headers = {"Connection": "close"}
        if request_id:
            headers["Idempotency-Key"] = request_id
        connection = http.client.HTTPConnection("paxos")  # the host name is never resolved
        connection.sock = socket.socket(socket.AF_UNIX)
        try:
            connection.sock.settimeout(timeout)
            connection.sock.connect(path_of_socket or self._api_socket)
            connection.request(method, path, body, headers)
            return connection.getresponse()
        except BaseException:
            connection.close()
            raise

    def call(self, method: str, path: str, body: str | None = None,
             request_id: str | None = None, timeout: float = 8) -> Any:
        """Sends a request, and returns the decoded JSON. An error raises `RequestFailed`."""
        with self.request(method, path, body, request_id, timeout) as response:
            text = response.read()
        if not text:
            raise ConnectionError("the sidecar closed the connection before the response body")
        response = json.loads(text)
        if "error" in response:
            raise RequestFailed(response["error"]["code"])
        return response

    def txn(self, compares: list[Json], then: list[Json], request_id: str | None) -> Any:
        return self.call("POST", "/v1/txn", json.dumps({"if": compares, "then": then}), request_id)
