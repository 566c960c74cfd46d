"""Test helpers that run local clusters, sidecars and client processes."""

from __future__ import annotations

import contextlib
import os
import random
import signal
import socket
import subprocess
import sys
import textwrap
import time
from pathlib import Path
from typing import Callable, Iterator, TypeVar

T = TypeVar("T")

ROOT = Path(__file__).resolve().parents[2]
PAXOS = Path(os.environ.get("PAXOS", ROOT / "target/release/paxos")).resolve()
PAXOS_CTL = Path(os.environ.get("PAXOS_CTL", ROOT / "target/release/paxos-ctl")).resolve()

# A generous timeout, in seconds, for operations that should finish quickly.
PATIENCE = 60


def until(condition: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + PATIENCE
    while not (found := condition()):
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(0.02)
    return found


def free_ports(count: int) -> list[int]:
    """Returns random free ports below the kernel's ephemeral port range."""
    ports: set[int] = set()
    while len(ports) < count:
        port = random.SystemRandom().randrange(10000, 20000)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            ports.add(port)
    return list(ports)


def process_table() -> dict[int, tuple[str, str, int]]:
    """Returns the name, state and parent pid of every process, keyed by pid."""
    table = {}
    for path in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, ValueError):
            name, rest = (path / "stat").read_text().split("(", 1)[1].rsplit(")", 1)
            table[int(path.name)] = name, rest.split()[0], int(rest.split()[1])
    return table


def ssh_children(parent: int | None = None) -> set[int]:
    parent = parent or os.getpid()
    return {pid for pid, (name, _, its) in process_table().items()
            if name == "ssh" and its == parent}


def running(pids: set[int]) -> set[int]:
    return {pid for pid, (_, state, _) in process_table().items() if pid in pids and state != "Z"}


class Cluster:
    def __init__(self, folder: Path, size: int) -> None:
        self.folder = folder
        self.nodes = [f"n{number + 1}" for number in range(size)]
        self.config = folder / "keys/test/ssh_config"
        self.env = {name: value for name, value in os.environ.items()
                    if not name.startswith("PAXOS_") and name != "SSH_AUTH_SOCK"}
        self.env["XDG_STATE_HOME"] = str(folder / "state")
        hosts = [f"    n{at + 1}: {{paxos_id: {at + 1}, paxos_port: {port}}}\n"
                 for at, port in enumerate(free_ports(size))]
        (folder / "inventory").mkdir()
        (folder / "inventory/test.yaml").write_text(
            "all:\n  vars: {paxos_cluster: test, ansible_connection: local, "
            "paxos_address: 127.0.0.1}\n  hosts:\n" + "".join(hosts))

    def ctl(self, *words: str) -> None:
        command = [str(PAXOS_CTL), *words, "-i", "inventory/test.yaml", "--yes"]
        ran = subprocess.run(command, cwd=self.folder, env=self.env, capture_output=True,
                             stdin=subprocess.DEVNULL, timeout=4 * PATIENCE, check=False)
        assert ran.returncode == 0, ran

    def paxos(self, *words: str) -> str:
        return subprocess.run([str(PAXOS), "-F", str(self.config), *words], env=self.env,
                              stdout=subprocess.PIPE, text=True, check=True,
                              timeout=PATIENCE).stdout

    def signal(self, node: str, number: int) -> None:
        os.kill(int((self.folder / f"state/paxos/test/{node}/paxos.pid").read_text()), number)

    @contextlib.contextmanager
    def hung(self, *nodes: str) -> Iterator[None]:
        for node in nodes:
            self.signal(node, signal.SIGSTOP)
        try:
            yield
        finally:
            for node in nodes:
                self.signal(node, signal.SIGCONT)

    @contextlib.contextmanager
    def sidecar(self, path: Path) -> Iterator[Path]:
        command = [str(PAXOS), "sidecar", "--ssh-config", str(self.config), "--socket", str(path),
                   "--api-socket", f"{path}.http"]
        ready = [str(PAXOS), "--socket", str(path), "health", "--ready"]
        with subprocess.Popen(command, env=self.env, stderr=subprocess.DEVNULL) as process:
            try:
                until(lambda: not subprocess.run(ready, env=self.env, capture_output=True,
                                                 check=False).returncode)
                yield path
            finally:
                process.kill()

    @contextlib.contextmanager
    def program(self, source: str, first: str = "", **env: str) -> Iterator[subprocess.Popen[str]]:
        """Runs `source` in a new process group, with a `client` from examples/paxos.py."""
        head = (f"{first}\nimport os, signal, sys, threading, time, paxos\n"
                "client = paxos.Client('keys/test/ssh_config', timeout=20)\n")
        env = {**self.env, "PYTHONPATH": str(ROOT / "examples"), **env}
        command = [sys.executable, "-Bu", "-Wignore::DeprecationWarning", "-c",
                   head + textwrap.dedent(source)]
        with subprocess.Popen(command, cwd=self.folder, env=env, text=True, start_new_session=True,
                              stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                              stderr=subprocess.PIPE) as process:
            try:
                yield process
            finally:
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)

    def run(self, source: str, first: str = "", **env: str) -> str:
        """Runs `source` and returns its output. Asserts that it succeeds with empty stderr."""
        with self.program(source, first, **env) as process:
            output, errors = process.communicate(timeout=2 * PATIENCE)
        assert (process.returncode, errors) == (0, ""), errors
        return output


def next_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout and process.stderr
    line: str = process.stdout.readline()
    assert line, process.stderr.read()
    return line.strip()
