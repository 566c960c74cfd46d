#!/usr/bin/env python3
"""Compares the Python client on three local nodes with etcd3 from PyPI on three members of etcd.

Both clients talk to their leader, read linearizably and write values of 256 bytes. The two sides
take turns, and each figure is the median of the rounds. A ratio is taken within each round. It
prints a table in Markdown.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import json
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable, Iterator, NamedTuple

ROOT = Path(__file__).resolve().parent.parent
# The generated code in etcd3 needs a protobuf below 4.
PACKAGES = ["etcd3==0.12.0", "protobuf==3.20.3"]
VENV = ROOT / "target" / "python-bench"
VALUE = b"v" * 256
THREADS = 16


class Side(NamedTuple):
    get: Callable[[str], object]
    put: Callable[[str], object]
    # The changes of the key "watched".
    events: Iterator[object]


def enter_venv() -> None:
    if Path(sys.prefix).resolve() == VENV.resolve():
        return
    python = VENV / "bin" / "python"
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", VENV], check=True)
    subprocess.run([python, "-m", "pip", "install", "-q", "--disable-pip-version-check", *PACKAGES],
                   stdout=sys.stderr, check=True)
    os.execv(python, [str(python), "-B", *sys.argv])


def free_ports(count: int) -> list[int]:
    ports: set[int] = set()
    while len(ports) < count:
        port = random.randrange(10000, 20000)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            ports.add(port)
    return list(ports)


def start_paxos(stack: contextlib.ExitStack, folder: Path, programs: Path) -> Side:
    def run(program: str, *words: str) -> bytes:
        env = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_")}
        env["XDG_STATE_HOME"] = str(folder / "state")
        return subprocess.check_output([programs / program, *words], cwd=folder, env=env)

    inventory, config = "inventory/bench.yaml", folder / "keys/bench/ssh_config"
    hosts = [f"    n{at + 1}: {{paxos_id: {at + 1}, paxos_port: {port}}}\n"
             for at, port in enumerate(free_ports(3))]
    (folder / "inventory").mkdir()
    (folder / inventory).write_text(
        "all:\n  vars: {paxos_cluster: bench, ansible_connection: local, "
        "paxos_address: 127.0.0.1}\n  hosts:\n" + "".join(hosts))
    stack.callback(run, "paxos-ctl", "destroy", inventory, "--confirm", "bench")
    run("paxos-ctl", "deploy", inventory, "--yes")
    leader = json.loads(run("paxos", "-F", str(config), "leader", "--json"))["leader"]
    sys.path.insert(0, str(ROOT / "python"))
    client = stack.enter_context(importlib.import_module("paxos").Client(config, 30))
    client.nodes.rotate(-client.nodes.index(leader))
    return Side(client.get, lambda key: client.put(key, VALUE), client.watch("watched"))


def start_etcd(stack: contextlib.ExitStack, folder: Path) -> Side:
    etcd3 = importlib.import_module("etcd3")
    programs = subprocess.check_output([ROOT / "scripts/fetch-etcd"], text=True).strip()
    ports = free_ports(6)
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

    for _attempt in range(150):
        time.sleep(0.2)
        with contextlib.suppress(etcd3.Etcd3Exception), connect(ports[0]) as first:
            leader = first.status().leader
            if leader:
                break
    else:
        sys.exit("etcd elected no leader")
    # It is never closed: its thread for watches would then print a traceback.
    client = connect(ports[int(leader.name[1:])])
    events, cancel = client.watch("watched")
    stack.callback(cancel)
    return Side(client.get, lambda key: client.put(key, VALUE), events)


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


def event_milliseconds(side: Side, seconds: float) -> float:
    """The median time from the start of a put until another thread has its event."""
    def receive() -> float:
        next(side.events)
        return time.perf_counter()

    delays: list[float] = []
    end = time.perf_counter() + seconds
    with ThreadPoolExecutor(1) as pool:
        while not delays or time.perf_counter() < end:
            received = pool.submit(receive)
            time.sleep(0.002)
            start = time.perf_counter()
            side.put("watched")
            delays.append(received.result() - start)
    return 1000 * statistics.median(delays)


def compare(sides: list[Side], seconds: float, rounds: int) -> None:
    def row(name: str, form: str, measure: Callable[[Side], float], is_time: bool = False) -> None:
        figures = [[measure(side) for side in sides] for _ in range(rounds)]
        medians = " | ".join(form.format(statistics.median(column)) for column in zip(*figures))
        ratios = [theirs / ours if is_time else ours / theirs for ours, theirs in figures]
        ratio = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"| {name} | {medians} | {ratio} |", flush=True)

    for side in sides:
        for number in range(THREADS):
            side.put(f"key/{number}")
        event_milliseconds(side, 0.2)
    print("| | this client | etcd3 | ratio; above 1 this client is faster |\n|---|---:|---:|---:|")
    for verb in "get", "put":
        for threads in 1, THREADS:
            name = f"{verb}s per second, {threads} thread{'s' * (threads > 1)}"
            row(name, "{:,.0f}", lambda it: calls_per_second(getattr(it, verb), threads, seconds))
    row("from a write to its event", "{:.2f} ms", lambda it: event_milliseconds(it, seconds), True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default=ROOT / "target/release",
                        help="the folder of paxos and paxos-ctl (default: target/release)")
    parser.add_argument("--seconds", type=float, default=3, help="of each round (default: 3)")
    parser.add_argument("--rounds", type=int, default=3, help="for each figure (default: 3)")
    arguments = parser.parse_args()
    enter_venv()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="python-bench-")))
        ours = start_paxos(stack, folder, arguments.programs.resolve())
        compare([ours, start_etcd(stack, folder)], arguments.seconds, arguments.rounds)


if __name__ == "__main__":
    main()
