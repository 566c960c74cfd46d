#!/usr/bin/env python3
"""Benchmarks our Python client on three local nodes against PyPI's etcd3 on three etcd members.

Each client connects to its cluster's leader, reads linearizably and writes values of 256 bytes.
Every round measures both systems, one after the other, and calculates their ratio. The script
prints the medians of the rounds as a Markdown table.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import json
import os
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable, Iterator, NamedTuple

sys.dont_write_bytecode = True
from fixtures.cluster import LocalCluster, free_ports, poll_until  # noqa: E402
from fixtures.programs import ROOT, add_programs_option, find_programs  # noqa: E402

# The generated code in etcd3 needs a protobuf below 4.
PACKAGES = ["etcd3==0.12.0", "protobuf==3.20.3"]
VENV = ROOT / "target" / "python-bench"
VALUE = b"v" * 256
THREADS = 16


class Client(NamedTuple):
    """The calls that are measured, for one of the two systems."""

    get: Callable[[str], object]
    put: Callable[[str], object]
    # The events of a watch on the key "watched".
    events: Iterator[object]


def enter_venv() -> None:
    """Restarts this script in a virtual environment that has etcd3."""
    if Path(sys.prefix).resolve() == VENV.resolve():
        return
    python = VENV / "bin" / "python"
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", VENV], check=True)
    subprocess.run([python, "-m", "pip", "install", "-q", "--disable-pip-version-check", *PACKAGES],
                   stdout=sys.stderr, check=True)
    os.execv(python, [str(python), "-B", *sys.argv])


def start_paxos(stack: contextlib.ExitStack, cluster: LocalCluster) -> Client:
    cluster.deploy()
    leader = json.loads(cluster.paxos("leader", "--json"))["leader"]
    sys.path.insert(0, str(ROOT / "python"))
    client = stack.enter_context(importlib.import_module("paxos").Client(cluster.config, 30))
    # The client uses the first node of its list, so move the leader to the front.
    client.nodes.rotate(-client.nodes.index(leader))
    return Client(client.get, lambda key: client.put(key, VALUE), client.watch("watched"))


def start_etcd(stack: contextlib.ExitStack, folder: Path) -> Client:
    etcd3 = importlib.import_module("etcd3")
    programs = subprocess.check_output([ROOT / "scripts/fetch-etcd"], text=True).strip()
    ports = free_ports(6)  # three for clients, and then three for peers
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    members = ",".join(f"e{at}={urls[3 + at]}" for at in range(3))
    for at in range(3):
        member = stack.enter_context(subprocess.Popen(
            [f"{programs}/etcd", f"--name=e{at}", f"--data-dir={folder}/e{at}",
             f"--listen-client-urls={urls[at]}", f"--advertise-client-urls={urls[at]}",
             f"--listen-peer-urls={urls[3 + at]}", f"--initial-advertise-peer-urls={urls[3 + at]}",
             f"--initial-cluster={members}"], stderr=subprocess.DEVNULL))
        stack.callback(member.kill)

    def connect(port: int) -> Any:
        return etcd3.client("127.0.0.1", port, timeout=30,
                            grpc_options=[("grpc.enable_http_proxy", 0)])

    def find_leader() -> Any:
        with contextlib.suppress(etcd3.Etcd3Exception), connect(ports[0]) as first:
            return first.status().leader

    leader = poll_until(30, find_leader) or sys.exit("etcd elected no leader")
    # This client is never closed, because its watch thread would print a traceback.
    client = connect(ports[int(leader.name[1:])])  # the members are named e0 to e2
    events, cancel = client.watch("watched")
    stack.callback(cancel)
    return Client(client.get, lambda key: client.put(key, VALUE), events)


def calls_per_second(call: Callable[[str], object], threads: int, seconds: float) -> float:
    def work(number: int) -> int:
        key, count = f"key/{number}", 0
        while time.perf_counter() < start + seconds:
            call(key)
            count += 1
        return count

    with ThreadPoolExecutor(threads) as pool:
        start = time.perf_counter()
        return sum(pool.map(work, range(threads))) / (time.perf_counter() - start)


def event_milliseconds(client: Client, seconds: float) -> float:
    """Returns the median time from the start of a put until another thread receives its event."""
    def receive() -> float:
        next(client.events)
        return time.perf_counter()

    delays: list[float] = []
    end = time.perf_counter() + seconds
    with ThreadPoolExecutor(1) as pool:
        while not delays or time.perf_counter() < end:
            received = pool.submit(receive)
            time.sleep(0.002)  # lets the other thread start to wait
            start = time.perf_counter()
            client.put("watched")
            delays.append(received.result() - start)
    return 1000 * statistics.median(delays)


def compare(clients: list[Client], seconds: float, rounds: int) -> None:
    """Prints the table. `clients` has ours first, and each measurement takes `seconds`."""
    def row(name: str, form: str, measure: Callable[[Client], float],
            is_time: bool = False) -> None:
        figures = [[measure(client) for client in clients] for _ in range(rounds)]
        medians = " | ".join(form.format(statistics.median(column)) for column in zip(*figures))
        # A lower time is better, so invert its ratio: above 1 always means that ours is faster.
        ratios = [theirs / ours if is_time else ours / theirs for ours, theirs in figures]
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"| {name} | {medians} | {ratio} |", flush=True)

    # Create the keys that the gets read, and warm up the watches.
    for client in clients:
        for number in range(THREADS):
            client.put(f"key/{number}")
        event_milliseconds(client, 0.2)
    print("| | this client | etcd3 | ratio; above 1 this client is faster |\n|---|---:|---:|---:|")
    for verb in "get", "put":
        for threads in 1, THREADS:
            name = f"{verb}s per second, {threads} thread{'s' * (threads > 1)}"
            row(name, "{:,.0f}", lambda it: calls_per_second(getattr(it, verb), threads, seconds))
    row("from a write to its event", "{:.2f} ms", lambda it: event_milliseconds(it, seconds), True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add_programs_option(parser)
    parser.add_argument("--seconds", type=float, default=3, help="length of a round (default: 3)")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per figure (default: 3)")
    arguments = parser.parse_args()
    enter_venv()
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster(find_programs(arguments.programs)))
        clients = [start_paxos(stack, cluster), start_etcd(stack, cluster.folder)]
        compare(clients, arguments.seconds, arguments.rounds)


if __name__ == "__main__":
    main()
