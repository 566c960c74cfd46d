"""A sidecar, and a client of its HTTP API."""

from __future__ import annotations

import http.client
import json
import os
import socket
from typing import Any

from processes import Daemon
from records import Json


class Refused(Exception):
    """The sidecar answered with an error."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


# How a call may fail during a fault.
CALL_ERRORS = (Refused, OSError, http.client.HTTPException)


class Sidecar:
    def __init__(self, name: str, host: str, *flags: str) -> None:
        self.name, self.host, self._flags = name, host, flags
        self.socket = os.path.abspath(f"{name}.sock")
        self._api_socket = os.path.abspath(f"{name}-http.sock")
        self.start()

    def start(self) -> None:
        self.process = Daemon.start(
            self.name, self.host, "bin/paxos", "sidecar",
            "--ssh-config", os.path.abspath("ssh_config"),
            "--socket", self.socket, "--api-socket", self._api_socket, *self._flags)

    def request(self, method: str, path: str, body: str | None = None,
                request_id: str | None = None,
                timeout: float | None = 8) -> http.client.HTTPResponse:
        headers = {"Connection": "close"}
        if request_id:
            headers["Idempotency-Key"] = request_id
        connection = http.client.HTTPConnection("paxos")
        connection.sock = socket.socket(socket.AF_UNIX)
        try:
            connection.sock.settimeout(timeout)
            connection.sock.connect(self._api_socket)
            connection.request(method, path, body, headers)
            return connection.getresponse()
        except BaseException:
            connection.close()
            raise

    def call(self, method: str, path: str, body: str | None = None,
             request_id: str | None = None) -> Any:
        with self.request(method, path, body, request_id) as response:
            text = response.read()
        if not text:
            raise ConnectionError("the sidecar ended before the body of its answer")
        answer = json.loads(text)
        if "error" in answer:
            raise Refused(answer["error"]["code"])
        return answer

    def txn(self, compares: list[Json], then: list[Json], request_id: str | None) -> Any:
        return self.call("POST", "/v1/txn", json.dumps({"if": compares, "then": then}), request_id)
