"""Starts and stops all clients, and collects what they observe.

c1 and c2 run the local program, c2 also the Python client, and c3 a sidecar.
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
import probes
from network import CLIENT_HOSTS, HUB
from processes import in_thread, note, now, spawn
from records import Arrival, Event, Json, LedgerLine, Observations, RenewedLease, Transfer
from sidecar import CALL_ERRORS, Sidecar

LOCK_TTL = "4s"
WATCH = ["watch", "--prefix", "w/", "--from-revision", "1", "-o", "json", "--timeout", "20s"]


def read_ledger() -> list[LedgerLine]:
    # A holder may be writing the last line.
    lines = Path("ledger").read_text().split("\n")[:-1]
    return [LedgerLine(int(token), holder) for token, holder in map(str.split, lines)]


class Clients:
    def __init__(self, seen: Observations, seed: int, plant: str | None, is_slice: bool) -> None:
        self._seen, self._seed, self._plant = seen, seed, plant
        # The slice waits until each client had the lock, so its turns are short.
        self._steps = [3, 5] if is_slice else [3, 10, 30, 70]
        self._stop = threading.Event()
        self._workers: list[threading.Thread] = []
        self._processes: dict[str, Popen[str]] = {}
        self.lockers: dict[str, Popen[str]] = {}
        self.sidecar = Sidecar("sidecar", "c3")
        self._hub_sidecar = Sidecar("hub-sidecar", HUB)

    def start(self) -> None:
        seen = self._seen
        Path("ledger").touch()
        seen.events = {name: [] for name in ("local", "hub", "python", "http")}
        seen.transfers = {"http": [], "python": []}
        seen.renewed = {"http": [], "python": []}

        pin = ["--to", "n1"] if self._plant == "pinned-client" else []
        for name, host, flags in (("local", "c1", pin), ("hub", HUB, [])):
            self._follow(f"watch-{name}", host, ["bin/paxos", "-F", "ssh_config", *flags, *WATCH],
                         partial(self._record_event, name))
        self._python("watch", partial(self._record_event, "python"))
        in_thread(self._watch_over_http)

        clock = probes.LeaseClock(self._hub_sidecar, seen, self._plant == "renewal")
        self._workers = [
            *(in_thread(partial(self._contend, host)) for host in CLIENT_HOSTS),
            in_thread(self._transfer_over_http),
            *(in_thread(partial(probes.renew_and_abandon, self.sidecar, self._chance(f"lease{n}"),
                                self._stop, seen.renewed["http"])) for n in range(3)),
            in_thread(partial(clock.run, self._stop)),
            self._python("lock", print),
            self._python("bank", lambda it: seen.transfers["python"].append(Transfer(*it))),
            self._python("lease", lambda it: seen.renewed["python"].append(RenewedLease(**it))),
        ]

    def stop(self) -> None:
        """Stops all but the watchers."""
        self._stop.set()
        Path("stop").touch()
        deadline = now() + 60
        for worker in self._workers:
            while worker.is_alive() and now() < deadline:
                for locker in list(self.lockers.values()):
                    locker.terminate()
                worker.join(1)
        if any(worker.is_alive() for worker in self._workers):
            self._seen.wrong.append("a client still works 60 s after it was told to stop")

    def frequent_progress(self) -> dict[str, int]:
        """For each client that succeeds about every second, a count that grows when it does."""
        seen = self._seen
        return {
            **{f"watcher {name}": len(events) for name, events in seen.events.items()},
            **{f"transfers of {name}": sum(it.outcome != "unknown" for it in transfers)
               for name, transfers in seen.transfers.items()},
            "lease readings": len(seen.heartbeats),
        }

    def progress(self) -> dict[str, int]:
        """The same for all clients."""
        seen, steps = self._seen, Counter(line.holder for line in set(read_ledger()))
        return {
            **self.frequent_progress(),
            **{f"leases of {name}": len(leases) for name, leases in seen.renewed.items()},
            **{f"lock of {name}": steps[name] for name in [*CLIENT_HOSTS, "python"]},
            "fenced writes": sum(it.event.key == "w/fence" for it in seen.events["hub"]),
            "ends of unrenewed leases": sum(lease.has_ended() for lease in seen.unrenewed),
        }

    def ended_by_themselves(self) -> list[str]:
        ended = [it.name for it in (self.sidecar, self._hub_sidecar) if it.process.has_ended()]
        for name, process in self._processes.items():
            status = process.poll()
            was_stopped = status == 0 and self._stop.is_set() and "watch" not in name
            if status is not None and not was_stopped:
                ended.append(f"{name} (exit {status})")
        return ended

    def _chance(self, name: str) -> random.Random:
        return random.Random(f"{self._seed}{name}")

    def _follow(self, name: str, host: str, words: list[str],
                record: Callable[[Any], None]) -> threading.Thread:
        """Starts a program, and records each line of JSON that it prints."""
        process = self._processes[name] = spawn(name, host, *words, piped=True)

        def read() -> None:
            for line in process.stdout or ():
                record(json.loads(line))

        return in_thread(read)

    def _python(self, role: str, record: Callable[[Any], None]) -> threading.Thread:
        words = [sys.executable, "lib/python_client.py", role, str(self._seed),
                 str(max(self._steps))]
        return self._follow(f"python-{role}", "c2", words, record)

    def _record_event(self, watcher: str, line: Json) -> None:
        if line.get("type") in ("put", "delete"):
            self._seen.events[watcher].append(Arrival(Event.of(line), now()))
        elif "error" in line:
            note(f"watcher {watcher}: {line['error']}")

    def _watch_over_http(self) -> None:
        while True:
            self.read_http_watch()
            time.sleep(0.3)

    def read_http_watch(self) -> None:
        """Only a sidecar that was killed may end the stream. The next call resumes it."""
        arrivals = self._seen.events["http"]
        first = arrivals[-1].event.revision if arrivals else 1
        repeated = sum(arrival.event.revision == first for arrival in arrivals)
        process, is_streaming = self.sidecar.process, False
        with contextlib.suppress(*CALL_ERRORS):
            path = f"/v1/watch?prefix=w/&from_revision={first}"
            with self.sidecar.request("GET", path, timeout=None) as stream:
                is_streaming = stream.status == 200
                if is_streaming:
                    self._record_stream(stream, repeated)
        if is_streaming and not process.has_ended(within=2):
            self._seen.wrong.append("the sidecar ended a watch")

    def _record_stream(self, lines: Iterable[bytes], repeated: int) -> None:
        for number, line in enumerate(lines):
            if number >= repeated and line.endswith(b"\n"):
                self._record_event("http", json.loads(line))

    def _transfer_over_http(self) -> None:
        chance = self._chance("bank")
        while not self._stop.wait(0.15):
            with contextlib.suppress(*CALL_ERRORS):
                done = bank.transfer(self.sidecar.txn, CALL_ERRORS, chance, "http")
                self._seen.transfers["http"].append(done)

    def _contend(self, host: str) -> None:
        chance, socket = self._chance(host), self.sidecar.socket
        way = ["--socket", socket] if host == self.sidecar.host else ["-F", "ssh_config"]
        while not self._stop.is_set():
            steps, manner = chance.choice(self._steps), chance.choice(["polite", "deaf"])
            locker = self.lockers[host] = spawn(
                f"lock-{host}", host, "bin/paxos", *way, "lock", "lock", "--ttl", LOCK_TTL,
                "--", "sh", "lib/holder.sh", host, str(steps), socket, manner)
            self._seen.lock_exits.append(locker.wait())
            self._stop.wait(0.3)
