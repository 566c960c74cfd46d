#!/usr/bin/env python3
"""Runs short-lived clients, one after another, through a distant sshd with its default penalties.

Each kind of client gets its own sshd on the loopback address, behind a relay that delays all data.
The user has four keys, and the sshd accepts the last one. The run passes if every client succeeds
and every connection to the sshd logs in.

The kinds of client:
  paxos        paxos -F, with the sshd as its bastion
  python       a Python program, with the sshd as its bastion
  python-host  a Python program that runs paxos on a node's host, through the host's sshd
  sidecar      a sidecar that starts, serves one Python program and stops
  paxos-ctl    paxos-ctl status, with the sshd as its bastion and as the sshd of every host
  impatient    paxos -F and Python in turn, with timeouts that may expire during the login

The variables PAXOS and PAXOS_CTL select the programs; the default is target/release.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import queue
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable, Iterator

ROOT = Path(__file__).resolve().parents[1]
PAXOS = Path(os.environ.get("PAXOS", ROOT / "target/release/paxos")).resolve()
PAXOS_CTL = Path(os.environ.get("PAXOS_CTL", ROOT / "target/release/paxos-ctl")).resolve()

KINDS = ["paxos", "python", "python-host", "sidecar", "paxos-ctl", "impatient"]
NODES = ["n1", "n2", "n3"]
KEYS = ["other1", "other2", "other3", "accepted"]
WAIT_SECONDS_MAX = 60
CHUNKS_IN_FLIGHT_MAX = 1024
EXIT_NO_QUORUM = 69

PROGRAM = """
import sys, paxos
try:
    with paxos.Client({}) as client:
        {}
except paxos.NoQuorum as error:
    print(error, file=sys.stderr)
    sys.exit(69)
"""


def run(*words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(list(map(str, words)), stdin=subprocess.DEVNULL, capture_output=True,
                          text=True, timeout=WAIT_SECONDS_MAX, check=False)


def must(*words: object) -> str:
    ran = run(*words)
    if ran.returncode:
        sys.exit(f"{shlex.join(ran.args)} failed: {ran.stderr}")
    return ran.stdout


@contextlib.contextmanager
def running(*words: object) -> Iterator[None]:
    with subprocess.Popen(list(map(str, words)), stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not holds():
        if time.monotonic() > deadline:
            sys.exit(f"timed out while waiting until {what}")
        time.sleep(0.05)


def in_background(target: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread


class Relay:
    """Forwards TCP connections to a local port, and delays each direction by `delay` seconds."""

    def __init__(self, target: int, delay: float) -> None:
        self.target, self.delay = target, delay
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.connections: list[threading.Thread] = []
        in_background(self.accept)

    def is_idle(self) -> bool:
        return not any(thread.is_alive() for thread in self.connections)

    def accept(self) -> None:
        while True:
            self.connections.append(in_background(self.serve, self.listener.accept()[0]))

    def serve(self, near: socket.socket) -> None:
        time.sleep(3 * self.delay)  # The TCP handshake has three packets.
        with near, socket.create_connection(("127.0.0.1", self.target)) as far:
            responses = in_background(self.forward, far, near)
            self.forward(near, far)
            responses.join()

    def forward(self, source: socket.socket, sink: socket.socket) -> None:
        chunks: queue.Queue[tuple[float, bytes]] = queue.Queue(CHUNKS_IN_FLIGHT_MAX)

        def receive() -> None:
            with contextlib.suppress(OSError):
                while data := source.recv(1 << 16):
                    chunks.put((time.monotonic() + self.delay, data))
            chunks.put((time.monotonic() + self.delay, b""))

        in_background(receive)
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while True:
                due, data = chunks.get()
                time.sleep(max(due - time.monotonic(), 0))
                if not data:
                    return sink.shutdown(socket.SHUT_WR)
                sink.sendall(data)


def sshd_command(sshd: str) -> list[object]:
    variables = (f"HOME={Path.cwd()} PATH={PAXOS.parent}:{os.defpath} "
                 f"PAXOS_SSH_CONFIG={Path.cwd()}/direct")
    options = ["ListenAddress=127.0.0.1", "LogLevel=VERBOSE", "PidFile=none", "StrictModes=no",
               "AuthenticationMethods=publickey", f"AuthorizedKeysFile={Path.cwd()}/accepted.pub",
               f"SetEnv={variables}"]
    return [sshd, "-f", os.devnull, "-h", Path.cwd() / "host", *(f"-o{it}" for it in options)]


def write_inventory(name: str, variables: str, port: int) -> Path:
    path = Path(f"inventory/{name}.yaml")
    path.parent.mkdir(exist_ok=True)
    hosts = [f"    {node}: {{paxos_id: {at + 1}, paxos_port: {port + at}, "
             f"paxos_data_dir: '{Path.cwd()}/{node}'}}\n" for at, node in enumerate(NODES)]
    path.write_text("all:\n  vars: {paxos_cluster: far, paxos_address: 127.0.0.1, "
                    f"paxos_http: 'off', {variables}}}\n  hosts:\n" + "".join(hosts))
    return path


def write_config(kind: str, relay_port: int, sshd_port: int) -> Path:
    options = ["HostName 127.0.0.1", f"Port {relay_port}", "BatchMode yes", "HostKeyAlias gate",
               f"UserKnownHostsFile {Path.cwd()}/known_hosts", "KexAlgorithms curve25519-sha256",
               *(f"IdentityFile {Path.cwd()}/{key}" for key in KEYS)]
    if kind == "python-host":
        head = ["Host " + " ".join(NODES)]
    elif kind == "paxos-ctl":
        head = ["Host * !gate", "ProxyJump gate", f"Port {sshd_port}", "Host *"]
    else:
        head = [Path("direct").read_text(), "Host * !gate", "ProxyJump gate", "Host gate"]
    path = Path(f"{kind}.config").resolve()
    path.write_text("\n".join([*head, *options, ""]))
    return path


def run_client(kind: str, config: Path, number: int) -> subprocess.CompletedProcess[str]:
    def python(arguments: str, calls: str) -> subprocess.CompletedProcess[str]:
        return run(sys.executable, "-Bc", PROGRAM.format(arguments, calls))

    calls = f"client.put('{kind}', '{number}'); assert client.get('{kind}').value == b'{number}'"
    if kind == "paxos":
        return run(PAXOS, "-F", config, "put", kind, number)
    if kind == "paxos-ctl":
        return run(PAXOS_CTL, "status", "inventory/remote.yaml")
    if kind == "impatient":
        milliseconds = 500 + number * 370 % 2000
        if number % 2:
            return run(PAXOS, "-F", config, "list", kind, "--timeout", f"{milliseconds}ms")
        return python(f"'{config}', {milliseconds / 1000}", f"client.count('{kind}')")
    if kind == "sidecar":
        path = Path(f"{number}.sock").resolve()
        with running(PAXOS, "sidecar", "--ssh-config", config, "--socket", path,
                     "--api-socket", f"{path}.http"):
            wait_until("the sidecar listens", path.exists)
            return python(f"socket='{path}'", calls)
    return python(f"'{config}'", calls)


def try_kind(kind: str, options: argparse.Namespace, stopping: threading.Event) -> bool:
    port, log = options.port + len(NODES) + KINDS.index(kind), Path(f"{kind}.log").resolve()
    relay = Relay(port, options.round_trip_ms / 2000)
    config, passed = write_config(kind, relay.port, port), 0
    with running(*sshd_command(options.sshd), "-D", "-p", port, "-E", log):
        wait_until("sshd listens", lambda: log.exists() and "listening" in log.read_text())
        started = time.monotonic()
        for number in range(options.clients):
            if stopping.is_set():
                return False
            ran = run_client(kind, config, number)
            if ran.returncode == 0 or (kind == "impatient" and ran.returncode == EXIT_NO_QUORUM):
                passed += 1
            else:
                print(f"{kind}: client {number} exited with {ran.returncode}: {ran.stderr}")
        seconds = (time.monotonic() - started) / options.clients
        wait_until("all connections are closed", relay.is_idle)
    connections, logins = map(log.read_text().count, ["Connection from", "Accepted publickey"])
    penalties = len(re.findall(r"(?m)^.*penal", log.read_text()))
    print(f"{kind}: {passed} of {options.clients} clients passed, {seconds:.1f} s each; "
          f"{connections} connections, {logins} logins, {penalties} penalty messages",
          flush=True)
    return passed == options.clients and logins == connections and not penalties


def try_all(options: argparse.Namespace) -> bool:
    for key in ["host", *KEYS]:
        must("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    Path("known_hosts").write_text("gate " + Path("host.pub").read_text())
    penalties = re.search(r"(?im)^persourcepenalties .*", must(*sshd_command(options.sshd), "-T"))
    if not penalties:
        sys.exit(f"{options.sshd} has no penalties; select OpenSSH 9.8 or later with --sshd")
    print(run(options.sshd, "-V").stderr.strip(), penalties[0], sep="\n", flush=True)
    inventory = write_inventory("local", "ansible_connection: local", options.port)
    through_gate = f"ansible_ssh_common_args: '-F {Path.cwd()}/paxos-ctl.config'"
    write_inventory("remote", through_gate, options.port)
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(run, PAXOS_CTL, "destroy", inventory, "--yes", "--confirm", "far")
        must(PAXOS_CTL, "deploy", inventory, "--yes")
        Path("direct").write_text(must(PAXOS_CTL, "ssh-config", inventory))
        pool, stopping = cleanup.enter_context(ThreadPoolExecutor(len(KINDS))), threading.Event()
        cleanup.callback(stopping.set)
        results = list(pool.map(lambda kind: try_kind(kind, options, stopping), options.kinds))
        return all(results)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sshd", type=os.path.abspath, help="the sshd, version 9.8 or later",
                        default=shutil.which("sshd") or "/usr/sbin/sshd")
    parser.add_argument("--clients", type=int, default=100, help="of each kind (default: 100)")
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS, help="(default: all)")
    parser.add_argument("--round-trip-ms", type=float, default=150, help="(default: 150)")
    parser.add_argument("--port", type=int, default=27400,
                        help="the first of nine free ports (default: 27400)")
    options = parser.parse_args()
    if options.clients < 1:
        parser.error("--clients must be at least 1")
    for program in options.sshd, PAXOS, PAXOS_CTL:
        if not os.access(program, os.X_OK):
            parser.error(f"there is no program at {program}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    for name in [it for it in os.environ if it.startswith("PAXOS_") or it == "SSH_AUTH_SOCK"]:
        del os.environ[name]
    with tempfile.TemporaryDirectory(prefix="far-bastion-") as folder:
        os.chdir(folder)
        os.environ.update(XDG_STATE_HOME=f"{folder}/state", PYTHONPATH=str(ROOT / "python"))
        return 0 if try_all(options) else 1


if __name__ == "__main__":
    sys.exit(main())
