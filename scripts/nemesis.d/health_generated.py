"""A run of --generated: builds the cluster of a plan, and records it under the plan's faults."""

from __future__ import annotations

import dataclasses
import json
import socket
import subprocess
import time
import traceback
import urllib.error
from functools import partial
from pathlib import Path
from threading import Event, Thread
from typing import Any, Callable

import network
import paxos
from cluster import INVENTORY, PORT_BASE, directory
from health_checker import (BROKEN_RUN, DEFAULT_TIMEOUT, POSSIBLY_SLOW, REQUEST_INTERVAL, Checker,
                            History, NodeHistory, Result, Sample, good_between)
from health_injector import Injector
from health_judge import HEALTHY_WITHIN
from health_plan import Plan, deleted_logs, draw
from health_systems import HTTP, Paxos, enter
from processes import Failure, crashes, in_thread, note, poll_until

STATUS_INTERVAL = 0.5
# paxos-ctl costs far more CPU than a node's status, so it runs less often while requests are fast.
CONTROLLER_INTERVAL, CALM_CONTROLLER_INTERVAL = 1, 5
CONTROLLER_TIMEOUT = 60
# How long a client waits for a node that does not even report its own timeout.
RESPONSE_TIMEOUT = DEFAULT_TIMEOUT + 0.5
SETTLED_WITHIN = 90
NO_RESPONSE = "no response"


def call(node: str, command: str, stdin: bytes = b"") -> dict[str, Any]:
    """Runs a command at a node's socket, without retries. Returns {} if there is no response."""
    header, step = paxos.CHUNK_HEADER, paxos.READ_BYTES
    frames = [(paxos.COMMAND, f"paxos {command} -o json".encode()),
              *((paxos.STDIN, stdin[at:at + step]) for at in range(0, len(stdin), step)),
              (paxos.STDIN_END, b"")]
    output = b""
    try:
        with socket.socket(socket.AF_UNIX) as stream, stream.makefile("rb") as reader:
            stream.settimeout(RESPONSE_TIMEOUT)
            stream.connect(str(directory(node) / "paxos.sock"))
            stream.sendall(b"".join(header.pack(kind, len(data)) + data for kind, data in frames))
            while len(head := reader.read(header.size)) == header.size:
                kind, length = header.unpack(head)
                data = reader.read(length)
                if kind == paxos.STDOUT:
                    output += data
                elif kind == paxos.EXIT:
                    return dict(json.loads(output or "{}"))
    except OSError:
        pass
    return {}


class PlannedCluster(Paxos):
    def __init__(self, plan: Plan, injector: Injector) -> None:
        super().__init__(has_sites=False)
        self.layout, self.injector = plan.layout, injector
        self.members = plan.layout.nodes
        self.variables = {"paxos_quorum_phase1": plan.layout.phase1,
                          "paxos_quorum_phase2": plan.layout.phase2}

    def stores(self) -> list[str]:
        return self.layout.stores

    def host_name(self, node: str) -> str:
        return network.address(node)

    def _raise_version(self) -> None:
        """At a node's socket, which is much cheaper than `paxos-ctl upgrade --raise`."""
        def step() -> bool:
            version = call("n1", "status").get("cluster_version")
            if version and version < self.layout.version:
                response = call("n1", f"version raise {version + 1}")
                errors.append(response.get("error"))
            return version == self.layout.version

        errors: list[object] = [None]
        if not poll_until(SETTLED_WITHIN, step):
            raise Failure(f"the cluster version could not be raised: {errors[-1]}")

    def start(self, node: str) -> None:
        if not self.processes:
            self.injector.start_router()
        self.injector.start_node(node, partial(super().start, node))

    def settle(self) -> None:
        """Waits until the plan's leader leads, and all nodes serve and are healthy."""
        def obstacle() -> object:
            leader = self.layout.leader
            for node in self.members:
                status = call(node, "status")
                if status.get("health") != "healthy":
                    return f"{node}: {status.get('why', NO_RESPONSE)}"
                if status["leader"] != leader:
                    return f"leader transfer: {call(leader, f'leader transfer {leader}')}"
            written = call(leader, "put small x")
            return None if "revision" in written else f"put: {written}"

        if not poll_until(SETTLED_WITHIN, lambda: not obstacle() and not obstacle()):
            raise Failure(f"the cluster did not become healthy before any fault: {obstacle()}")


class Recorder:
    """Runs the clients and polls the reports."""

    def __init__(self, plan: Plan, clock: Callable[[], float]) -> None:
        self.plan, self.clock = plan, clock
        self.history = History({node: NodeHistory() for node in plan.layout.nodes})
        self._stop = Event()
        self._threads: list[Thread] = []

    def start(self) -> None:
        self._spawn(self._poll_controller)
        for node in self.history.nodes:
            for work in (self._send_small_requests, self._poll_status, self._poll_readiness):
                self._spawn(partial(work, node))
        for number, node in enumerate(self.plan.writers):
            self._spawn(partial(self._write_load, number, node))

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _spawn(self, work: Callable[[], None]) -> None:
        self._threads.append(in_thread(work))

    def _request(self, samples: list[Sample], node: str, command: str, stdin: bytes = b"") -> None:
        began, response = self.clock(), call(node, command, stdin)
        why = response.get("error", {}).get("code", "") if response else NO_RESPONSE
        if why in ("usage", "too_large", "not_found"):
            raise Failure(f"{command} at {node}: {response}")
        samples.append(Sample(began, self.clock(), not why, why, bool(response)))

    def _send_small_requests(self, node: str) -> None:
        seen = self.history.nodes[node]
        while not self._stop.is_set():
            for samples, command in [(seen.reads, "get small"), (seen.writes, "put small x")]:
                self._spawn(partial(self._request, samples, node, command))
                self._stop.wait(REQUEST_INTERVAL / 2)

    def _write_load(self, number: int, node: str) -> None:
        value, interval = b"x" * self.plan.value_bytes, self.plan.write_interval
        due = interval * number / len(self.plan.writers)
        while due < self.plan.end:
            time.sleep(max(due - self.clock(), 0))
            self._request(self.history.nodes[node].load, node, f"put load/{number} -", value)
            due = max(due + interval, self.clock())

    def _status(self, began: float, report: dict[str, Any]) -> Sample:
        ballot = str(report["ballot"]) if report.get("state") == "leader" else None
        return Sample(began, self.clock(), report.get("health") == "healthy",
                      report.get("why", NO_RESPONSE), "health" in report, ballot)

    def _poll_status(self, node: str) -> None:
        statuses = self.history.nodes[node].statuses
        while not self._stop.wait(STATUS_INTERVAL if statuses else 0):
            statuses.append(self._status(self.clock(), call(node, "status")))

    def _poll_readiness(self, node: str) -> None:
        enter(node)
        url = f"http://127.0.0.1:{PORT_BASE + 1000 + int(node[1:])}/readyz?verbose"
        while not self._stop.wait(STATUS_INTERVAL):
            began, why = self.clock(), ""
            try:
                HTTP.open(url, timeout=RESPONSE_TIMEOUT).close()
            except urllib.error.HTTPError as error:
                lines = error.read().decode().splitlines()
                why = "; ".join(it for it in lines if it.startswith("[-]")) or str(error)
            except OSError:
                why = NO_RESPONSE
            sample = Sample(began, self.clock(), not why, why, why != NO_RESPONSE)
            self.history.nodes[node].readiness.append(sample)

    def _is_calm(self) -> bool:
        at = self.clock()
        return at < self.plan.end and all(
            good_between(requests, at - POSSIBLY_SLOW - REQUEST_INTERVAL, at)
            for seen in self.history.nodes.values() for requests in (seen.reads, seen.writes))

    def _poll_controller(self) -> None:
        began = 0.0
        while not self._stop.wait(CONTROLLER_INTERVAL):
            if self._is_calm() and self.clock() < began + CALM_CONTROLLER_INTERVAL:
                continue
            began = self.clock()
            ran = subprocess.run(["bin/paxos-ctl", "status", str(INVENTORY), "-o", "json"],
                                 capture_output=True, text=True, timeout=CONTROLLER_TIMEOUT)
            self.history.controller.append(self._status(began, json.loads(ran.stdout)))


def cpu_ticks() -> tuple[int, int]:
    """The idle and the total CPU time of the machine."""
    ticks = [int(it) for it in Path("/proc/stat").read_text().split()[1:9]]
    return ticks[3] + ticks[4], sum(ticks)


def record(plan: Plan) -> History:
    network.make_hub()
    injector = Injector(plan)
    cluster = PlannedCluster(plan, injector)
    cluster.found()
    cluster.settle()
    note("the cluster is healthy, and the plan begins")
    recorder, before = Recorder(plan, injector.time), cpu_ticks()
    history = recorder.history
    injector.run(cluster.processes, recorder.start)
    checker = Checker(plan, history)
    poll_until(HEALTHY_WITHIN, lambda: not any(checker.not_recovered(may_excuse=False)))
    recorder.stop()
    idle, total = (after - earlier for after, earlier in zip(cpu_ticks(), before))
    history.busy_share = 1 - idle / total
    crashes.extend(f"{node} exited" for node, process in cluster.processes.items()
                   if process.has_ended() and node not in deleted_logs(plan.faults))
    if not injector.router.is_alive():
        raise Failure("the router process exited")
    return history


def perform(seed: int) -> Result:
    plan = draw(seed)
    try:
        history = record(plan)
        Path("observations.json").write_text(json.dumps(dataclasses.asdict(history)))
        checker = Checker(plan, history)
        small = [it.is_good for seen in history.nodes.values() for it in seen.reads + seen.writes]
        due = " ".join(checker.oracle.must_serve(checker.have_led)) or "no node"
        note(f"{sum(small)} of {len(small)} small requests succeeded; service was due at {due}; "
             f"margin {checker.oracle.margin()}; ballots {len(checker.terms)}; "
             f"the machine was {history.busy_share:.0%} busy")
        result = checker.result()
    except Exception as error:
        traceback.print_exc()
        result = Result([(BROKEN_RUN, repr(error))])
    result.violations += [(BROKEN_RUN, crash) for crash in dict.fromkeys(crashes)]
    return result
