"""The impatient clients of scripts/nemesis, which lock through a sidecar's HTTP and etcd APIs.

Each client keeps one long lease, so all its acquisitions use the same key. It may give up on any
request by closing the connection. It then repeats the request, or releases the lock instead.

The clients only record what happens. checks.py checks the records.
"""

from __future__ import annotations

import base64
import contextlib
import json
import random
from threading import Event
from typing import Any

from fixtures.cluster import Failure, poll_until
from processes import now
from records import Hold, Json, Observations, Refusal, Span
from sidecar import CALL_ERRORS, RequestFailed, Sidecar

# Two clients compete for each of these locks.
LOCKS = [f"impatient/{number}" for number in range(4)]
# This lock is never released, so its clients are nearly always waiting when a fault begins.
TAKEN_LOCK = "impatient/taken"
# How many seconds a client waits for a response. The shortest times also interrupt requests to a
# healthy cluster, and the longest one outlasts every fault.
PATIENCE = [0.002, 0.02, 0.2, 0.2, 0.5, 0.5, 30]
HOLD_SECONDS = [0.1, 0.5, 1.5]
PAUSE_SECONDS = [0, 0, 0, 1]
RETRY_SECONDS = 0.05
# The errors by which each API reports that the request has left no key in the queue.
CLEAN_ERRORS = {"not_acquired", "no_quorum", "busy",
                "etcdserver: no leader", "etcdserver: too many requests"}


class Client:
    """A client with one lease for one lock. A subclass sends the requests of one API."""

    def __init__(self, sidecar: Sidecar, lock: str, lease: int, rng: random.Random) -> None:
        self.sidecar, self.lock, self.lease, self.rng = sidecar, lock, lease, rng
        self.key = f"{lock}/{lease:x}"

    def acquire(self, patience: float) -> None:
        raise NotImplementedError

    def release(self, patience: float) -> None:
        raise NotImplementedError


class HttpClient(Client):
    def acquire(self, patience: float) -> None:
        kind, wait = self.rng.choice(["lock", "election"]), self.rng.choice(["0s", "1s", "1s"])
        path = f"/v1/{kind}/{self.lock}?lease={self.lease:x}&wait={wait}"
        self.sidecar.call("POST", path, "v" if kind == "election" else None, timeout=patience)

    def release(self, patience: float) -> None:
        txn = json.dumps({"then": [{"op": "delete", "key": self.key}]})
        method, path, body = self.rng.choice([("DELETE", f"/v1/kv/{self.key}", None),
                                              ("DELETE", f"/v1/kv?prefix={self.key}", None),
                                              ("POST", "/v1/txn", txn)])
        try:
            self.sidecar.call(method, path, body, timeout=patience)
        except RequestFailed as error:
            if error.code != "not_found":
                raise


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class EtcdClient(Client):
    def acquire(self, patience: float) -> None:
        method = self.rng.choice(["lock/lock", "election/campaign"])
        # etcd's API has no time limit for the wait, so a client must give up by itself.
        self._call(method, {"name": encoded(self.lock), "lease": self.lease}, min(patience, 10))

    def release(self, patience: float) -> None:
        key = {"key": encoded(self.key)}
        requests: dict[str, Json] = {"lock/unlock": key, "kv/deleterange": key,
                                     "kv/txn": {"success": [{"request_delete_range": key}]}}
        method = self.rng.choice(list(requests))
        self._call(method, requests[method], patience)

    def _call(self, method: str, request: Json, patience: float) -> None:
        with self.sidecar.request("POST", f"/v3/{method}", json.dumps(request), timeout=patience,
                                  path_of_socket=self.sidecar.etcd_socket) as response:
            fields: Any = json.loads(response.read() or "null")
        if fields is None:
            raise ConnectionError("the sidecar closed the connection before the response body")
        if "error" in fields:
            raise RequestFailed(fields["message"])


class Workload:
    """Runs the clients at `sidecar`. No fault affects `witness`, through which keys are read."""

    def __init__(self, sidecar: Sidecar, witness: Sidecar, observed: Observations, seed: int,
                 stop: Event) -> None:
        self._witness, self._observed, self._stop = witness, observed, stop
        kinds = [(lock, kind) for lock in [*LOCKS, TAKEN_LOCK] for kind in (HttpClient, EtcdClient)]
        kinds += [(TAKEN_LOCK, HttpClient)] * 2
        # All lease ids have three digits, so no client's key is a prefix of another's.
        self.clients = [kind(sidecar, lock, lease, random.Random(f"{seed}impatient{lease}"))
                        for lease, (lock, kind) in enumerate(kinds, 0xa01)]

    def set_up(self) -> None:
        """Grants the leases, and takes the lock that is never released."""
        def grant(query: str) -> bool:
            with contextlib.suppress(*CALL_ERRORS):
                self._witness.call("POST", f"/v1/lease?ttl=720h&{query}", request_id=query[3:6])
                return True
            return False

        for query in [f"id=a00&lock={TAKEN_LOCK}", *(f"id={it.lease:x}" for it in self.clients)]:
            if not poll_until(30, lambda: grant(query)):
                raise Failure(f"cannot grant the lease with {query}")

    def run(self, client: Client) -> None:
        while not self._stop.wait(client.rng.choice(PAUSE_SECONDS)):
            if self._acquire(client):
                granted = now()
                self._stop.wait(client.rng.choice(HOLD_SECONDS))
                self._observed.holds.append(Hold(client.lock, client.key, Span(granted, now())))
            self._release(client)

    def _acquire(self, client: Client) -> bool:
        """Requests the lock once or a few times, and returns whether the client holds it."""
        # Only the first request can be blamed for a key, and only if there was none before it.
        is_first = self._is_queued(client) is False
        for _ in range(client.rng.choice([1, 1, 3])):
            is_patient = client.lock == TAKEN_LOCK and client.rng.random() < 0.7
            try:
                client.acquire(max(PATIENCE) if is_patient else client.rng.choice(PATIENCE))
                return True
            except RequestFailed as error:
                if is_first and error.code in CLEAN_ERRORS:
                    is_queued = bool(self._is_queued(client))
                    self._observed.refusals.append(Refusal(client.key, error.code, is_queued))
            except CALL_ERRORS:
                self._observed.abandoned += 1
            is_first = False
            if self._stop.wait(RETRY_SECONDS):
                break
        return False

    def _release(self, client: Client) -> None:
        while not self._stop.is_set():
            try:
                return client.release(client.rng.choice(PATIENCE))
            except RequestFailed:
                pass
            except CALL_ERRORS:
                self._observed.abandoned += 1
            self._stop.wait(RETRY_SECONDS)

    def _is_queued(self, client: Client) -> bool | None:
        """Returns whether the client's key exists, or None if the run ends before that is known."""
        while not self._stop.is_set():
            with contextlib.suppress(*CALL_ERRORS):
                return bool(self._witness.call("GET", f"/v1/kv?prefix={client.key}&count")["count"])
            self._stop.wait(RETRY_SECONDS)
        return None
