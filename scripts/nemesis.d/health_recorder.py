"""Sends requests to each node's local socket, and records them together with the nodes' reports.

The record has the format of tests/sim/scenarios/health/generated/history.rs.
"""

from __future__ import annotations

import json
import socket
import subprocess
import urllib.error
from dataclasses import dataclass, field
from functools import partial
from threading import Event, Thread
from typing import Callable

import paxos
from cluster import INVENTORY, PORT_BASE, directory
from fixtures.cluster import Failure
from health_plan import Plan, number_of
from health_systems import HTTP, TTL, enter
from processes import in_thread
from records import Json

# How long a client waits for a node that does not even report its own timeout of 5 s.
RESPONSE_SECONDS = 5.5
NO_RESPONSE = "no response"
STATUS_INTERVAL = 300
# A node counts as not responding if its last status is older than this.
STATUS_AGE_MAX = 1_500
VERDICT_INTERVAL = 1_000
# paxos-ctl costs far more CPU time than a node's status.
CONTROLLER_INTERVAL, CONTROLLER_SECONDS = 4_000, 60
# The exit code of `paxos health` and `paxos-ctl status` if requests are not served.
NO_QUORUM = 69
# Leases and watches need this cluster version.
COORDINATION_VERSION = 4


def call(node: str, command: str, stdin: bytes = b"") -> Json:
    return call_socket(str(directory(node) / "paxos.sock"), command, stdin)


def call_socket(path: str, command: str, stdin: bytes = b"") -> Json:
    """Runs a command without retries, and adds its exit code. Returns {} without a response."""
    header, step = paxos.CHUNK_HEADER, paxos.READ_BYTES
    frames = [(paxos.COMMAND, f"paxos {command} -o json".encode()),
              *((paxos.STDIN, stdin[at:at + step]) for at in range(0, len(stdin), step)),
              (paxos.STDIN_END, b"")]
    output = b""
    try:
        with socket.socket(socket.AF_UNIX) as stream, stream.makefile("rb") as reader:
            stream.settimeout(RESPONSE_SECONDS)
            stream.connect(path)
            stream.sendall(b"".join(header.pack(kind, len(data)) + data for kind, data in frames))
            while len(head := reader.read(header.size)) == header.size:
                kind, length = header.unpack(head)
                data = reader.read(length)
                if kind == paxos.STDOUT:
                    output += data
                elif kind == paxos.EXIT:
                    return {**json.loads(output or "{}"), "exit": data[0]}
    except OSError:
        pass
    return {}


def error_code(response: Json) -> str:
    """Returns an empty string for a successful response."""
    return str(response.get("error", {}).get("code", "")) if response else NO_RESPONSE


def outcome(code: str) -> object:
    if code in ("usage", "too_large", "not_found"):
        raise Failure(f"the script has sent a wrong request: {code}")
    return {"refused" if code == "busy" else "failed": code} if code else "succeeded"


class Timeline:
    """Runs the threads of a recording. `clock` returns the time of the plan."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.stopped = Event()
        self._threads: list[Thread] = []

    def now(self) -> int:
        return round(max(self._clock(), 0))

    def wait_until(self, time: float) -> bool:
        """Returns False if the recording has been stopped."""
        return not self.stopped.wait(max(time - self.now(), 0) / 1000)

    def spawn(self, work: Callable[[], object]) -> None:
        self._threads.append(in_thread(work))

    def repeat(self, work: Callable[[], object], interval: int, first: float = 0,
               may_overlap: bool = False) -> None:
        """With `may_overlap`, a call starts on time even if earlier calls are still running."""
        def loop() -> None:
            due = first
            while self.wait_until(due):
                if may_overlap:
                    self.spawn(work)
                else:
                    work()
                due = max(due + interval, self.now())

        self.spawn(loop)

    def stop(self) -> None:
        self.stopped.set()
        for thread in self._threads:
            thread.join()


@dataclass
class Latest:
    """The latest responses of one node."""

    status: Json = field(default_factory=dict)
    received: int = 0
    is_ready: bool = True
    lease: str | None = None
    renewed: int = 0
    has_lost_lease: bool = False


class Recorder:
    def __init__(self, plan: Plan, timeline: Timeline) -> None:
        self.plan, self.timeline = plan, timeline
        self.samples: list[Json] = []
        self.requests: list[Json] = []
        self.claims: list[Json] = []
        self._latest = {node: Latest(call(node, "status")) for node in plan.nodes}
        for node in plan.having("learner") if plan.version >= COORDINATION_VERSION else []:
            self._latest[node].lease = call(node, f"lease grant {TTL}s")["lease"]

    def start(self) -> None:
        plan, repeat = self.plan, self.timeline.repeat
        repeat(self._take_samples, plan.intervals["sample"])
        repeat(self._poll_controller, CONTROLLER_INTERVAL)
        for place, node in enumerate(plan.nodes):
            for operation, command in [("read", "get small"), ("write", "put small x")]:
                interval = plan.intervals[operation]
                repeat(partial(self._request, node, operation, command), interval,
                       interval * place / len(plan.nodes), may_overlap=True)
            repeat(partial(self._poll_status, node), STATUS_INTERVAL)
            repeat(partial(self._poll_readiness, node), STATUS_INTERVAL)
            repeat(partial(self._poll_health, node), VERDICT_INTERVAL)
            repeat(partial(self._renew_lease, node), plan.intervals["sample"])
        for place, node in enumerate(plan.writers):
            interval = plan.intervals["load"]
            repeat(partial(self._write_load, node), interval, interval * place / len(plan.writers))

    def has_recovered(self) -> bool:
        """Returns whether every node with a log serves again, and is as healthy as it can be."""
        plan, last = self.plan, self.samples[-1]
        served = {(it["node"], it["operation"]) for it in self.requests
                  if it["sent"] >= plan.end and it["outcome"] == "succeeded"}
        is_damaged = plan.intact_nodes() != plan.nodes
        return all({(number, "read"), (number, "write")} <= served
                   and (report := last["reports"][number - 1]) and report["is_ready"]
                   and (is_damaged or report["health"] == "healthy")
                   for number in map(number_of, plan.intact_nodes()))

    def _request(self, node: str, operation: str, command: str, stdin: bytes = b"") -> None:
        sent, response = self.timeline.now(), call(node, command, stdin)
        is_watched = operation == "write"
        self.requests.append({"node": number_of(node), "operation": operation, "sent": sent,
                              "ended": self.timeline.now(),
                              "outcome": outcome(error_code(response)),
                              "revision": response.get("revision") if is_watched else None})

    def _write_load(self, node: str) -> None:
        if self.timeline.now() < self.plan.end:
            self._request(node, "load", "put load -", b"x" * self.plan.value_bytes)

    def _renew_lease(self, node: str) -> None:
        latest, sent = self._latest[node], self.timeline.now()
        if latest.lease and not latest.has_lost_lease and sent >= latest.renewed + TTL * 1000 / 3:
            if not error_code(call(node, f"lease renew {latest.lease}")):
                latest.renewed = sent

    def claim(self, name: str, source: object, began: int, **verdict: bool) -> None:
        self.claims.append({"name": name, "source": source, "began": began,
                            "ended": self.timeline.now(), **verdict})

    def _poll_health(self, node: str) -> None:
        began = self.timeline.now()
        if response := call(node, "health"):
            self.claim(f"paxos health at {node}", {"node": number_of(node)}, began,
                       serves=response["exit"] != NO_QUORUM)

    def _poll_controller(self) -> None:
        began = self.timeline.now()
        code = subprocess.run(["bin/paxos-ctl", "status", str(INVENTORY)], capture_output=True,
                              timeout=CONTROLLER_SECONDS).returncode
        self.claim("paxos-ctl status", "controller", began, serves=code != NO_QUORUM,
                   is_healthy=code == 0)

    def _poll_status(self, node: str) -> None:
        status, latest = call(node, "status"), self._latest[node]
        if "health" in status:
            latest.status, latest.received = status, self.timeline.now()

    def _poll_readiness(self, node: str) -> None:
        enter(node)
        url = f"http://127.0.0.1:{PORT_BASE + 1000 + number_of(node)}/readyz"
        try:
            HTTP.open(url, timeout=STATUS_AGE_MAX / 1000).close()
            self._latest[node].is_ready = True
        except urllib.error.HTTPError as error:
            error.close()
            self._latest[node].is_ready = False
        except OSError:
            self._latest[node].is_ready = False

    def _take_samples(self) -> None:
        """A delayed call also takes the samples that it has missed."""
        while (at := len(self.samples) * self.plan.intervals["sample"]) <= self.timeline.now():
            leaders = [(int(it.status["ballot"]["number"]), number_of(node))
                       for node, it in self._latest.items() if it.status["state"] == "leader"]
            ballot, leader = max(leaders) if leaders else (0, None)
            self.samples.append({"at": at, "leader": leader, "ballot": ballot,
                                 "reports": [self._report(node, at) for node in self.plan.nodes]})

    def _report(self, node: str, at: int) -> Json | None:
        latest = self._latest[node]
        latest.has_lost_lease |= bool(latest.lease) and at > latest.renewed + TTL * 1000
        is_running = self.plan.schedule.at(at).nodes[node].is_running
        if not is_running or at > latest.received + STATUS_AGE_MAX:
            return None
        status = latest.status
        return {"health": status["health"], "why": status["why"], "is_ready": latest.is_ready,
                "has_leader": bool(status["leader"]), "chosen": status["chosen_slot"],
                "has_lost_lock": latest.has_lost_lease}
