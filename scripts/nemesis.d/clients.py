"""Starts and stops the clients of a default scripts/nemesis run, and records what they observe.

The clients run on three hosts (network namespaces), and in the script's own namespace, the *hub*,
which no fault affects:

- c1, c2 and c3 compete for one lock with `paxos lock`.
- c1 and the hub run `paxos watch`. Their watchers are named "local" and "hub".
- c2 runs the Python client, for a watch, the lock, bank transfers and leases.
- c3 runs a sidecar, whose HTTP API is used for a watch, bank transfers and leases. The impatient
  clients lock through its HTTP and etcd APIs.
- The hub runs a second sidecar, which is used to observe leases that are never renewed.
"""

from __future__ import annotations

import contextlib
import json
import random
import sys
import threading
import time
from collections import Counter
from functools import partial
from pathlib import Path
from subprocess import Popen
from typing import Any, Callable, Iterable

import bank
import impatient
import probes
from network import CLIENT_HOSTS, HUB
from processes import log_event, now, spawn, start_thread
from records import Arrival, Event, Json, LedgerLine, Observations, RenewedLease, Transfer
from sidecar import CALL_ERRORS, Sidecar

LOCK_TTL = "4s"
# A holder keeps the lock for one of these numbers of steps, of 0.1 s each. --slice, the short run
# for CI, uses short times because it waits until every client has held the lock.
HOLD_STEPS, SLICE_HOLD_STEPS = [3, 10, 30, 70], [3, 5]
HTTP_LEASE_CLIENTS = 3
TRANSFER_PAUSE_SECONDS, RETRY_SECONDS, STOP_SECONDS = 0.15, 0.3, 60
WATCH = ["watch", "--prefix", "w/", "--from-revision", "1", "-o", "json", "--timeout", "20s"]


def read_ledger() -> list[LedgerLine]:
    """Reads the file to which each lock holder keeps appending its fencing token."""
    # Drop the last line, which may be incomplete.
    lines = Path("ledger").read_text().split("\n")[:-1]
    return [LedgerLine(int(token), holder) for token, holder in map(str.split, lines)]


class Clients:
    def __init__(self, observed: Observations, seed: int, plant: str | None,
                 is_slice: bool) -> None:
        """`plant` is the deliberate mistake that --plant selects, if any."""
        self._observed, self._seed, self._plant = observed, seed, plant
        self._steps = SLICE_HOLD_STEPS if is_slice else HOLD_STEPS
        self._stop = threading.Event()
        self._workers: list[threading.Thread] = []
        self._processes: dict[str, Popen[str]] = {}
        self.lockers: dict[str, Popen[str]] = {}  # the latest `paxos lock` on each host
        self.sidecar = Sidecar("sidecar", "c3", serves_etcd=True)
        self._hub_sidecar = Sidecar("hub-sidecar", HUB)

    def start(self) -> None:
        observed = self._observed
        Path("ledger").touch()
        observed.events = {name: [] for name in ("local", "hub", "python", "http")}
        observed.transfers = {"http": [], "python": []}
        observed.renewed = {"http": [], "python": []}

        # This deliberate mistake ties a watcher to n1, so that it stalls when n1 is removed.
        pin = ["--to", "n1"] if self._plant == "pinned-client" else []
        for name, host, flags in (("local", "c1", pin), ("hub", HUB, [])):
            command = ["bin/paxos", "-F", "ssh_config", *flags, *WATCH]
            self._start_program(f"watch-{name}", host, command, partial(self._record_event, name))
        self._start_python("watch", partial(self._record_event, "python"))
        start_thread(self._watch_over_http)

        monitor = probes.LeaseMonitor(self._hub_sidecar, observed, self._plant == "renewal")
        transfers, leases = observed.transfers["python"], observed.renewed["python"]
        workload = impatient.Workload(self.sidecar, self._hub_sidecar, observed, self._seed,
                                      self._stop)
        workload.set_up()
        self._workers = [
            *(start_thread(partial(workload.run, client)) for client in workload.clients),
            *(start_thread(partial(self._compete_for_lock, host)) for host in CLIENT_HOSTS),
            start_thread(self._transfer_over_http),
            *(start_thread(partial(self._renew_over_http, n)) for n in range(HTTP_LEASE_CLIENTS)),
            start_thread(partial(monitor.run, self._stop)),
            self._start_python("lock", print),
            self._start_python("bank", lambda fields: transfers.append(Transfer(*fields))),
            self._start_python("lease", lambda fields: leases.append(RenewedLease(**fields))),
        ]

    def stop(self) -> None:
        """Stops all clients except the watchers, which still have to receive the last events."""
        self._stop.set()
        Path("stop").touch()  # tells the Python clients to exit
        deadline = now() + STOP_SECONDS
        for worker in self._workers:
            while worker.is_alive() and now() < deadline:
                for locker in list(self.lockers.values()):
                    locker.terminate()
                worker.join(1)
        if any(worker.is_alive() for worker in self._workers):
            self._observed.wrong.append(f"a client did not stop within {STOP_SECONDS} s")

    def frequent_progress(self) -> dict[str, int]:
        """Returns a count of successes for each client that succeeds about every second."""
        observed = self._observed
        return {
            **{f"watcher {name}": len(events) for name, events in observed.events.items()},
            **{f"transfers of {name}": sum(transfer.outcome != "unknown" for transfer in transfers)
               for name, transfers in observed.transfers.items()},
            "lease readings": len(observed.heartbeats),
        }

    def progress(self) -> dict[str, int]:
        """Returns a count of successes for every client."""
        observed = self._observed
        times_held = Counter(line.holder for line in set(read_ledger()))
        return {
            **self.frequent_progress(),
            **{f"leases of {name}": len(leases) for name, leases in observed.renewed.items()},
            **{f"lock of {name}": times_held[name] for name in [*CLIENT_HOSTS, "python"]},
            "locks of impatient clients": len(observed.holds),
            "fenced writes": sum(event.key == "w/fence" for event, _time in observed.events["hub"]),
            "expired unrenewed leases": sum(lease.has_expired() for lease in observed.unrenewed),
        }

    def unexpected_exits(self) -> list[str]:
        sidecars = self.sidecar, self._hub_sidecar
        exited = [sidecar.name for sidecar in sidecars if sidecar.process.has_exited()]
        for name, process in self._processes.items():
            status = process.poll()
            # Only a watcher must keep running after `stop`.
            was_stopped = status == 0 and self._stop.is_set() and "watch" not in name
            if status is not None and not was_stopped:
                exited.append(f"{name} (exit {status})")
        return exited

    def _new_rng(self, name: str) -> random.Random:
        return random.Random(f"{self._seed}{name}")

    def _start_program(self, name: str, host: str, command: list[str],
                       record: Callable[[Any], None]) -> threading.Thread:
        """Starts a program, and records each line of JSON that it prints."""
        process = self._processes[name] = spawn(name, host, *command, piped=True)

        def read() -> None:
            for line in process.stdout or ():
                record(json.loads(line))

        return start_thread(read)

    def _start_python(self, role: str, record: Callable[[Any], None]) -> threading.Thread:
        command = [sys.executable, "lib/python_client.py", role, str(self._seed),
                   str(max(self._steps))]
        return self._start_program(f"python-{role}", "c2", command, record)

    def _record_event(self, watcher: str, fields: Json) -> None:
        if fields.get("type") in ("put", "delete"):
            self._observed.events[watcher].append(Arrival(Event.from_json(fields), now()))
        elif "error" in fields:
            log_event(f"watcher {watcher}: {fields['error']}")

    def _watch_over_http(self) -> None:
        while True:
            self.read_http_watch()
            time.sleep(RETRY_SECONDS)

    def read_http_watch(self) -> None:
        """Records watch events over HTTP until the stream ends.

        It is a violation if the stream ends while the sidecar is still running. The watch resumes
        at the last recorded revision, and skips the events of that revision that are already
        recorded.
        """
        arrivals = self._observed.events["http"]
        first = arrivals[-1].event.revision if arrivals else 1
        repeated = sum(arrival.event.revision == first for arrival in arrivals)
        process, is_streaming = self.sidecar.process, False
        with contextlib.suppress(*CALL_ERRORS):
            path = f"/v1/watch?prefix=w/&from_revision={first}"
            with self.sidecar.request("GET", path, timeout=None) as stream:
                is_streaming = stream.status == 200
                if is_streaming:
                    self._record_stream(stream, repeated)
        if is_streaming and not process.has_exited(within=2):
            self._observed.wrong.append("the sidecar ended a watch")

    def _record_stream(self, lines: Iterable[bytes], repeated: int) -> None:
        """Records each complete line, except for the first `repeated` ones."""
        # A watch reports an outage with progress lines, which are not events.
        changes = (line for line in lines if not line.startswith(b'{"type":"progress"'))
        for number, line in enumerate(changes):
            if number >= repeated and line.endswith(b"\n"):
                self._record_event("http", json.loads(line))

    def _transfer_over_http(self) -> None:
        rng = self._new_rng("bank")
        while not self._stop.wait(TRANSFER_PAUSE_SECONDS):
            with contextlib.suppress(*CALL_ERRORS):
                transfer = bank.transfer(self.sidecar.txn, CALL_ERRORS, rng, "http")
                self._observed.transfers["http"].append(transfer)

    def _renew_over_http(self, client_number: int) -> None:
        rng = self._new_rng(f"lease{client_number}")
        probes.renew_and_abandon(self.sidecar, rng, self._stop, self._observed.renewed["http"])

    def _compete_for_lock(self, host: str) -> None:
        """Runs holder.sh under `paxos lock` on a host, again and again."""
        rng, socket = self._new_rng(host), self.sidecar.socket
        route = ["--socket", socket] if host == self.sidecar.host else ["-F", "ssh_config"]
        while not self._stop.is_set():
            steps = rng.choice(self._steps)
            on_sigterm = rng.choice(["exit", "ignore"])
            locker = self.lockers[host] = spawn(
                f"lock-{host}", host, "bin/paxos", *route, "lock", "lock", "--ttl", LOCK_TTL,
                "--", "sh", "lib/holder.sh", host, str(steps), socket, on_sigterm)
            self._observed.lock_exits.append(locker.wait())
            self._stop.wait(RETRY_SECONDS)
