"""Runs the real clients of a `scripts/nemesis --generated` run, and records their results.

All clients (see health_clients.py) and their sidecar share one host, a network namespace. Each
client reads and writes regularly, watches a key, and holds a lock. The simulator later checks the
records. Times and intervals are in milliseconds, unless a name says otherwise. The run's
*plan* (health_plan.py) describes its cluster, faults and load.
"""

from __future__ import annotations

import contextlib
import re
import signal
import time
from functools import partial
from pathlib import Path
from threading import Event
from typing import Callable

import paxos
from fixtures.cluster import Failure, poll_until
from health_clients import (CLIENT_ERRORS, ETCD_ADDRESS, HANG_SECONDS, WATCHED_KEY, Client, Command,
                            Etcd, Http, Python, Rust)
from health_plan import CLIENT_HOST, Plan
from health_recorder import (CLAIM_INTERVAL, Recorder, Timeline, call,
                             call_socket)
from health_systems import HTTP
from network import enter_host
from processes import start_thread
from records import Json
from sidecar import Sidecar

# Each client sends a read and a write this often. Some clients start a process for each request.
REQUEST_INTERVAL = 2_000
REOPEN_SECONDS = 0.5
START_SECONDS = 60
# An idle watch is silent if it delivers neither its initial event nor an error in this time.
SILENT_SECONDS = 15


def on_client_host(work: Callable[[], object]) -> Callable[[], None]:
    """Wraps a thread's function, so that the thread and its children use the clients' host."""
    def entered() -> None:
        enter_host(CLIENT_HOST)
        work()

    return entered


def prefer_node(node: str) -> None:
    """Moves a node to the front of the clients' ssh_config."""
    head, *blocks = re.split(r"^(?=Host )", Path("ssh_config").read_text(), flags=re.M)
    blocks.sort(key=lambda block: block.split()[1] != node)
    Path("ssh_config").write_text(head + "".join(blocks))


class ClientRecorder:
    """Drives one client. `route` tells the checker how the client reaches the nodes."""

    def __init__(self, name: str, route: str, client: Client, timeline: Timeline) -> None:
        self._client, self._timeline, self._key = client, timeline, re.sub(r"\W+", "-", name)
        self.history: Json = {"name": name, "route": route, "requests": [], "events": [],
                              "warnings": [], "lost_lock": None}
        self.is_started = Event()

    def run(self, revision: int) -> None:
        """Waits until a write succeeds, and then watches from `revision` and holds a lock."""
        if not poll_until(START_SECONDS, lambda: not self._attempt(self._client.write)):
            raise Failure(f"{self.history['name']}: {self._attempt(self._client.write)}")
        start_thread(partial(self._watch, revision))
        reason = "the client reports the loss"
        try:
            # `lock` yields once when the lock is acquired, and the loop ends when it is lost.
            for _held in self._client.lock(f"lock-{self._key}"):
                self.is_started.set()
        except CLIENT_ERRORS as error:
            reason = str(error)
        if not self.is_started.is_set():
            raise Failure(f"{self.history['name']} does not get its lock: {reason}")
        self.history["lost_lock"] = self._timeline.now(), reason

    def request(self, operation: str) -> None:
        sent = self._timeline.now()
        error = self._attempt(self._client.read if operation == "read" else self._client.write)
        # Node 0 stands for the clients' host.
        self.history["requests"].append({
            "node": 0, "operation": operation, "sent": sent, "ended": self._timeline.now(),
            "outcome": {"failed": error} if error else "succeeded"})

    def _attempt(self, request: Callable[[str], object]) -> str:
        """Sends a request, and returns its error message, or "" on success."""
        try:
            request(self._key)
        except CLIENT_ERRORS as error:
            return str(error).partition("\n")[0] or repr(error)
        return ""

    def _watch(self, revision: int) -> None:
        """Records events and warnings. If the watch ends, this records a warning and resumes it."""
        while True:
            reason = "the watch has ended"
            try:
                # An item is the text of a warning, or the revision of an event.
                for item in self._client.watch(revision):
                    if isinstance(item, str):
                        self.history["warnings"].append((self._timeline.now(), item))
                    else:
                        self.history["events"].append((self._timeline.now(), item))
                        revision = item + 1
            except CLIENT_ERRORS as error:
                reason = repr(error)
            self.history["warnings"].append((self._timeline.now(), reason))
            time.sleep(REOPEN_SECONDS)


class ClientHost:
    def __init__(self, plan: Plan, timeline: Timeline) -> None:
        """Returns when every client has connected and holds its lock."""
        self._plan, self._timeline = plan, timeline
        prefer_node(plan.first_node)
        self.sidecar = Sidecar("sidecar", CLIENT_HOST, "--etcd-listen", ETCD_ADDRESS,
                               "--etcd-auth", "none")
        clients: list[tuple[str, str, Client]] = [
            ("paxos -F", "relay", Command("bin/paxos", "-F", "ssh_config")),
            ("stock ssh", "first_node",
             Command("ssh", "-F", "ssh_config", plan.first_node, "paxos")),
            ("Rust", "any_node", Rust()),
            ("Python over ssh", "any_node", Python(paxos.Client("ssh_config"))),
            ("Python via sidecar", "sidecar", Python(paxos.Client(socket=self.sidecar.socket))),
            ("HTTP", "sidecar", Http(self.sidecar)),
            ("etcd's API", "sidecar", Etcd()),
        ]
        revision = call(plan.leader, f"put {WATCHED_KEY} x")["revision"]
        self.clients = [ClientRecorder(*client, timeline) for client in clients]
        for client in self.clients:
            start_thread(on_client_host(partial(client.run, revision)))
        for client in self.clients:
            if not client.is_started.wait(2 * START_SECONDS):
                raise Failure(f"{client.history['name']} does not start")
        self.silent_watches = self._open_idle_watches() if revision else 0

    def _open_idle_watches(self) -> int:
        """Opens the planned watches on an unchanging key, and returns how many stay silent."""
        def follow(has_responded: Event) -> None:
            with contextlib.suppress(paxos.Error):
                for _event in client.watch("idle", initial=True):
                    has_responded.set()
            has_responded.set()

        call(self._plan.leader, "put idle x")
        client = paxos.Client(socket=self.sidecar.socket)
        responses = [Event() for _ in range(self._plan.idle_watches)]
        for response in responses:
            start_thread(partial(follow, response))
        poll_until(SILENT_SECONDS, lambda: all(response.is_set() for response in responses))
        return sum(not response.is_set() for response in responses)

    def start(self, recorder: Recorder) -> None:
        timeline = self._timeline
        requests = [partial(client.request, operation)
                    for operation in ("read", "write") for client in self.clients]
        for index, request in enumerate(requests):
            timeline.repeat(on_client_host(request), REQUEST_INTERVAL,
                            first=REQUEST_INTERVAL * index / len(requests), may_overlap=True)
        timeline.repeat(on_client_host(partial(self._poll_sidecar, recorder)), CLAIM_INTERVAL)
        if self._plan.sidecar_restart:
            timeline.spawn(partial(self._restart_sidecar, self._plan.sidecar_restart))

    def _restart_sidecar(self, time: int) -> None:
        self._timeline.wait_until(time)
        self.sidecar.process.send_signal(signal.SIGTERM)
        if not self.sidecar.process.has_exited(within=HANG_SECONDS):
            raise Failure("the sidecar does not exit after SIGTERM")
        self.sidecar.start()

    def _poll_sidecar(self, recorder: Recorder) -> None:
        """Records whether each of the sidecar's health checks reports a working cluster."""
        checks = {"/readyz": self._is_ready, "socket": self._is_ready_at_socket,
                  "metric": self._is_ready_by_metric, "etcd port": self._is_ready_for_etcd}
        for name, check in checks.items():
            began = self._timeline.now()
            with contextlib.suppress(*CLIENT_ERRORS):
                serves = check()
                # The etcd port may report a failure while the cluster works, so only its positive
                # reports are recorded for the checker.
                if serves or name != "etcd port":
                    recorder.claim(f"the sidecar's {name}", "sidecar", began, serves=serves)

    def _is_ready(self) -> bool:
        with self.sidecar.request("GET", "/readyz") as response:
            return response.status == 200

    def _is_ready_at_socket(self) -> bool:
        if not (response := call_socket(self.sidecar.socket, "health --ready")):
            raise ConnectionError("no response")
        return bool(response["exit"] == 0)

    def _is_ready_by_metric(self) -> bool:
        with self.sidecar.request("GET", "/metrics") as response:
            return b"\npaxos_sidecar_cluster_serves 1" in response.read()

    def _is_ready_for_etcd(self) -> bool:
        with HTTP.open(f"http://{ETCD_ADDRESS}/health", timeout=1) as response:
            return b'"true"' in response.read()
