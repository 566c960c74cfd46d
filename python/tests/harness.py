"""Test helpers that run local clusters, sidecars and client processes."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Callable, Iterator, TypeVar

sys.path.append(str(Path(__file__).resolve().parents[2] / "scripts"))
from fixtures.cluster import LocalCluster, wait_until
from fixtures.programs import find_programs

T = TypeVar("T")

ROOT = Path(__file__).resolve().parents[2]

# A generous timeout, in seconds, for operations that should finish quickly.
PATIENCE = 60


def until(condition: Callable[[], T | None]) -> T:
    return wait_until("the condition holds", condition)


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


class Cluster(LocalCluster):
    def __init__(self) -> None:
        super().__init__(find_programs())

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
    def sidecar(self, path: Path, *flags: str) -> Iterator[Path]:
        paxos = str(self.programs.paxos)
        command = [paxos, "sidecar", "--ssh-config", str(self.config), "--socket", str(path),
                   "--api-socket", f"{path}.http", *flags]
        ready = [paxos, "--socket", str(path), "health", "--ready"]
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
