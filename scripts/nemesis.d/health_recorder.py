"""Records the history of a `scripts/nemesis --generated` run, through each node's local socket.

The history has the format of tests/sim/scenarios/health/generated/history.rs. It consists of:

- *requests*: the result of each read and write;
- *samples*: the leader, and each node's latest status and readiness, at regular intervals;
- *claims*: whether a tool such as `paxos health` reported that the cluster serves requests.

Times and intervals are in milliseconds, unless a name says otherwise. The run's
*plan* (health_plan.py) describes its cluster, faults and load.
"""

from __future__ import annotations

import json
import socket
import subprocess
from dataclasses import dataclass, field
from functools import partial
from threading import Event, Thread
from typing import Callable

import paxos
from cluster import INVENTORY, http_address, socket_of
from fixtures.cluster import Failure
from health_plan import Plan
from health_systems import TTL, http_error
from network import enter_host, number_of
from processes import start_thread
from records import Json

# A node reports a timeout after 5 s. If it stays silent, the client gives up after this time.
RESPONSE_SECONDS = 5.5
NO_RESPONSE = "no response"
STATUS_INTERVAL = 300
# A node counts as not responding if its last status is older than this.
STATUS_AGE_MAX = 1_500
CLAIM_INTERVAL = 1_000
# `paxos-ctl status` is polled rarely, because it uses much CPU.
CONTROLLER_INTERVAL, CONTROLLER_SECONDS = 4_000, 60
# The exit code of `paxos health` and `paxos-ctl status` if requests are not served.
NO_QUORUM = 69


def call(node: str, command: str, stdin: bytes = b"") -> Json:
    return call_socket(socket_of(node), command, stdin)


def call_socket(path: str, command: str, stdin: bytes = b"") -> Json:
    """Runs a `paxos` command once, by speaking the socket's protocol directly.

    Returns the command's JSON output with its exit code in the field "exit", or {} if there is no
    response.
    """
    header, chunk_bytes = paxos.CHUNK_HEADER, paxos.READ_BYTES
    chunks = [stdin[start:start + chunk_bytes] for start in range(0, len(stdin), chunk_bytes)]
    frames = [(paxos.COMMAND, f"paxos {command} -o json".encode()),
              *((paxos.STDIN, chunk) for chunk in chunks), (paxos.STDIN_END, b"")]
    output = b""
    try:
        with socket.socket(socket.AF_UNIX) as stream, stream.makefile("rb") as reader:
            stream.settimeout(RESPONSE_SECONDS)
            stream.connect(path)
            stream.sendall(b"".join(header.pack(kind, len(data)) + data for kind, data in frames))
            while len(header_bytes := reader.read(header.size)) == header.size:
                kind, length = header.unpack(header_bytes)
                data = reader.read(length)
                if kind == paxos.STDOUT:
                    output += data
                elif kind == paxos.EXIT:
                    return {**json.loads(output or "{}"), "exit": data[0]}
    except OSError:
        pass
    return {}


def error_code(response: Json) -> str:
    """Returns a response's error code: "" on success, and NO_RESPONSE for an empty response."""
    return str(response.get("error", {}).get("code", "")) if response else NO_RESPONSE


def outcome(code: str) -> object:
    """Converts an error code into the history's form of a request's result."""
    # These errors cannot be caused by a fault. "busy" means that the node refused the request.
    if code in ("usage", "too_large", "not_found"):
        raise Failure(f"the script has sent an invalid request: {code}")
    if not code:
        return "succeeded"
    return {"refused": code} if code == "busy" else {"failed": code}


class Timeline:
    """Schedules the threads of a recording. `clock` returns the time since the plan started."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.stopped = Event()
        self._threads: list[Thread] = []

    def now(self) -> int:
        return round(max(self._clock(), 0))

    def wait_until(self, time: float) -> bool:
        """Sleeps until `time`. Returns False, at once, if the recording is stopped."""
        return not self.stopped.wait(max(time - self.now(), 0) / 1000)

    def spawn(self, work: Callable[[], object]) -> None:
        self._threads.append(start_thread(work))

    def repeat(self, work: Callable[[], object], interval: int, first: float = 0,
               may_overlap: bool = False) -> None:
        """Calls `work` every `interval` in the background, starting at the time `first`.

        With `may_overlap`, a call starts on time even if earlier calls are still running.
        """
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
    received: int = 0  # when the status arrived
    is_ready: bool = True
    lease: str | None = None
    renewed: int = 0  # when the last successful renewal was sent
    has_lost_lease: bool = False


class Recorder:
    def __init__(self, plan: Plan, timeline: Timeline) -> None:
        self.plan, self.timeline = plan, timeline
        self.samples: list[Json] = []
        self.requests: list[Json] = []
        self.claims: list[Json] = []
        self._latest = {node: Latest(call(node, "status")) for node in plan.nodes}
        for node in plan.with_role("learner"):
            self._latest[node].lease = call(node, f"lease grant {TTL}s")["lease"]

    def start(self) -> None:
        """Starts all requests and polls. The nodes' requests are spread over each interval."""
        plan, repeat = self.plan, self.timeline.repeat
        repeat(self._take_samples, plan.intervals["sample"])
        repeat(self._poll_controller, CONTROLLER_INTERVAL)
        for index, node in enumerate(plan.nodes):
            for operation, command in [("read", "get small"), ("write", "put small x")]:
                interval = plan.intervals[operation]
                repeat(partial(self._request, node, operation, command), interval,
                       first=interval * index / len(plan.nodes), may_overlap=True)
            repeat(partial(self._poll_status, node), STATUS_INTERVAL)
            repeat(partial(self._poll_readiness, node), STATUS_INTERVAL)
            repeat(partial(self._poll_health, node), CLAIM_INTERVAL)
            repeat(partial(self._renew_lease, node), plan.intervals["sample"])
        for index, node in enumerate(plan.writers):
            interval = plan.intervals["load"]
            repeat(partial(self._write_load, node), interval,
                   first=interval * index / len(plan.writers))

    def has_recovered(self) -> bool:
        """Returns whether every node that kept its log serves again, and is ready and healthy."""
        def is_back(number: int) -> bool:
            report = reports[number - 1]
            serves = {(number, "read"), (number, "write")} <= served
            return bool(serves and report and report["is_ready"]
                        and (may_be_unhealthy or report["health"] == "healthy"))

        plan, reports = self.plan, self.samples[-1]["reports"]
        served = {(request["node"], request["operation"]) for request in self.requests
                  if request["sent"] >= plan.end and request["outcome"] == "succeeded"}
        # The cluster stays degraded if a node has lost its log.
        may_be_unhealthy = plan.intact_nodes() != plan.nodes
        return all(is_back(number_of(node)) for node in plan.intact_nodes())

    def _request(self, node: str, operation: str, command: str, stdin: bytes = b"") -> None:
        sent, response = self.timeline.now(), call(node, command, stdin)
        # The checker compares the revisions of small writes with the events that watchers got.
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
        is_due = sent >= latest.renewed + TTL * 1000 / 3
        if latest.lease and not latest.has_lost_lease and is_due:
            if not error_code(call(node, f"lease renew {latest.lease}")):
                latest.renewed = sent

    def claim(self, name: str, source: object, began: int, **reported: bool) -> None:
        """Records what the tool `name` has reported. `source` is the process that it asked."""
        self.claims.append({"name": name, "source": source, "began": began,
                            "ended": self.timeline.now(), **reported})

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
        enter_host(node)
        error = http_error(f"http://{http_address(node)}/readyz", timeout=STATUS_AGE_MAX / 1000)
        self._latest[node].is_ready = not error

    def _take_samples(self) -> None:
        """Takes all samples that are due, including any that a delay has skipped."""
        while (at := len(self.samples) * self.plan.intervals["sample"]) <= self.timeline.now():
            # If two nodes claim to lead, the one with the higher ballot (term) is right.
            leaders = [(int(latest.status["ballot"]["number"]), number_of(node))
                       for node, latest in self._latest.items()
                       if latest.status["state"] == "leader"]
            ballot, leader = max(leaders) if leaders else (0, None)
            self.samples.append({"at": at, "leader": leader, "ballot": ballot,
                                 "reports": [self._report(node, at) for node in self.plan.nodes]})

    def _report(self, node: str, at: int) -> Json | None:
        """Returns a node's entry in a sample, or None if the node is down or not responding."""
        latest = self._latest[node]
        # A lease that was not renewed within its TTL is lost. The history calls that a lost lock.
        latest.has_lost_lease |= bool(latest.lease) and at > latest.renewed + TTL * 1000
        is_running = self.plan.schedule.at(at).nodes[node].is_running
        if not is_running or at > latest.received + STATUS_AGE_MAX:
            return None
        status = latest.status
        return {"health": status["health"], "why": status["why"], "is_ready": latest.is_ready,
                "has_leader": bool(status["leader"]), "chosen": status["chosen_slot"],
                "has_lost_lock": latest.has_lost_lease}
