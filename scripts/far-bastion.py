#!/usr/bin/env python3
"""Checks that short-lived clients are not penalised by a distant sshd.

From version 9.8 on, OpenSSH's sshd blocks an address that connects repeatedly without logging in.
This script runs many clients, one after another, through such an sshd. Each kind of client gets its
own sshd on the loopback address, behind a relay that delays all data. The user has four keys, and
the sshd accepts only the last one. The run passes if every client succeeds, and every connection
to the sshd completes its login.

kinds of client:
  paxos        paxos -F, with the sshd as its bastion
  python       a Python program, with the sshd as its bastion
  python-host  a Python program that runs paxos on a node's host, through the host's sshd
  sidecar      a sidecar that starts, serves one Python program and stops
  paxos-ctl    paxos-ctl status, with the sshd as its bastion and as the sshd of every host
  impatient    paxos -F and Python alternately, with timeouts that may expire during the login
"""

from __future__ import annotations

import argparse
import contextlib
import os
import queue
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Callable, Iterator

sys.dont_write_bytecode = True
from fixtures.cluster import (WAIT_SECONDS, Failure, LocalCluster, free_ports,  # noqa: E402
                              wait_until)
from fixtures.programs import ROOT, add_programs_option, find_programs  # noqa: E402

KINDS = ["paxos", "python", "python-host", "sidecar", "paxos-ctl", "impatient"]
NODE_COUNT = 3
# The user's keys, in the order in which a client offers them.
KEYS = ["other1", "other2", "other3", "accepted"]
CHUNKS_IN_FLIGHT_MAX = 1024
EXIT_NO_QUORUM = 69

# The placeholders are the client's arguments, and the calls that it makes.
PYTHON_CLIENT = """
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
                          text=True, timeout=WAIT_SECONDS, check=False)


@contextlib.contextmanager
def running(*words: object) -> Iterator[None]:
    with subprocess.Popen(list(map(str, words)), stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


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


def sshd_command(cluster: LocalCluster, sshd: str) -> list[object]:
    """Returns the sshd's command line. `paxos` in its sessions uses the ssh_config `direct`."""
    variables = (f"HOME={Path.cwd()} PATH={cluster.programs.paxos.parent}:{os.defpath} "
                 f"PAXOS_SSH_CONFIG={Path.cwd()}/direct")
    options = ["ListenAddress=127.0.0.1", "LogLevel=VERBOSE", "PidFile=none", "StrictModes=no",
               "AuthenticationMethods=publickey", f"AuthorizedKeysFile={Path.cwd()}/accepted.pub",
               f"SetEnv={variables}"]
    return [sshd, "-f", os.devnull, "-h", Path.cwd() / "host", *(f"-o{it}" for it in options)]


def write_config(cluster: LocalCluster, kind: str, relay_port: int, sshd_port: int) -> Path:
    """Writes the ssh_config of one kind of client. Its host `gate` is the sshd behind the relay."""
    options = ["HostName 127.0.0.1", f"Port {relay_port}", "BatchMode yes", "HostKeyAlias gate",
               f"UserKnownHostsFile {Path.cwd()}/known_hosts", "KexAlgorithms curve25519-sha256",
               *(f"IdentityFile {Path.cwd()}/{key}" for key in KEYS)]
    if kind == "python-host":
        # Each node's name leads to the sshd, which plays the node's host.
        head = ["Host " + " ".join(cluster.nodes)]
    elif kind == "paxos-ctl":
        # The sshd is both the bastion and, at its real port, every host behind the bastion.
        head = ["Host * !gate", "ProxyJump gate", f"Port {sshd_port}", "Host *"]
    else:
        # `direct` is the cluster's own ssh_config. Reach its nodes through the bastion.
        head = [Path("direct").read_text(), "Host * !gate", "ProxyJump gate", "Host gate"]
    path = Path(f"{kind}.config").resolve()
    path.write_text("\n".join([*head, *options, ""]))
    return path


def run_client(cluster: LocalCluster, kind: str, config: Path,
               number: int) -> subprocess.CompletedProcess[str]:
    """Runs one client of the given kind. `number` counts the clients of that kind from 0."""
    def python(arguments: str, calls: str) -> subprocess.CompletedProcess[str]:
        return run(sys.executable, "-Bc", PYTHON_CLIENT.format(arguments, calls))

    paxos, paxos_ctl = cluster.programs
    calls = f"client.put('{kind}', '{number}'); assert client.get('{kind}').value == b'{number}'"
    if kind == "paxos":
        return run(paxos, "-F", config, "put", kind, number)
    if kind == "paxos-ctl":
        return run(paxos_ctl, "status", "inventory/remote.yaml")
    if kind == "impatient":
        # Spread the timeouts from 0.5 s to 2.5 s, so that they expire at all stages of the login.
        milliseconds = 500 + number * 370 % 2000
        if number % 2:
            return run(paxos, "-F", config, "list", kind, "--timeout", f"{milliseconds}ms")
        return python(f"'{config}', {milliseconds / 1000}", f"client.count('{kind}')")
    if kind == "sidecar":
        path = Path(f"{number}.sock").resolve()
        with running(paxos, "sidecar", "--ssh-config", config, "--socket", path,
                     "--api-socket", f"{path}.http"):
            wait_until("the sidecar listens", path.exists)
            return python(f"socket='{path}'", calls)
    return python(f"'{config}'", calls)


def check_kind(cluster: LocalCluster, kind: str, options: argparse.Namespace,
               stopping: threading.Event) -> bool:
    """Runs all clients of one kind, and returns whether all logged in without a penalty."""
    port, log = options.ports[NODE_COUNT + KINDS.index(kind)], Path(f"{kind}.log").resolve()
    relay = Relay(port, delay=options.round_trip_ms / 1000 / 2)
    config, passed = write_config(cluster, kind, relay.port, port), 0
    with running(*sshd_command(cluster, options.sshd), "-D", "-p", port, "-E", log):
        wait_until("sshd listens", lambda: log.exists() and "listening" in log.read_text())
        started = time.monotonic()
        for number in range(options.clients):
            if stopping.is_set():
                return False
            client = run_client(cluster, kind, config, number)
            # An impatient client may time out, which it reports as "no quorum".
            if client.returncode in (0, EXIT_NO_QUORUM if kind == "impatient" else 0):
                passed += 1
            else:
                print(f"{kind}: client {number} exited with {client.returncode}: {client.stderr}")
        seconds = (time.monotonic() - started) / options.clients
        wait_until("all connections are closed", relay.is_idle)
    connections, logins = map(log.read_text().count, ["Connection from", "Accepted publickey"])
    penalties = len(re.findall(r"(?m)^.*penal", log.read_text()))
    print(f"{kind}: {passed} of {options.clients} clients passed, {seconds:.1f} s each; "
          f"{connections} connections, {logins} logins, {penalties} penalty messages",
          flush=True)
    return passed == options.clients and 0 < logins == connections and not penalties


def check_all(cluster: LocalCluster, options: argparse.Namespace) -> bool:
    for key in ["host", *KEYS]:
        cluster.output("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
    Path("known_hosts").write_text("gate " + Path("host.pub").read_text())
    sshd_settings = cluster.output(*sshd_command(cluster, options.sshd), "-T")
    penalties = re.search(r"(?im)^persourcepenalties .*", sshd_settings)
    if not penalties:
        raise Failure(f"{options.sshd} has no penalties; select OpenSSH 9.8 or later with --sshd")
    print(run(options.sshd, "-V").stderr.strip(), penalties[0], sep="\n", flush=True)
    cluster.deploy()
    # With this inventory, paxos-ctl reaches the same nodes through the sshd.
    cluster.write_inventory(Path("inventory/remote.yaml"),
                            ansible_ssh_common_args=f"-F {Path.cwd()}/paxos-ctl.config")
    Path("direct").write_text(cluster.ctl("ssh-config"))
    stopping = threading.Event()
    with ThreadPoolExecutor(len(KINDS)) as pool:
        try:
            return all([*pool.map(lambda it: check_kind(cluster, it, options, stopping),
                                  options.kinds)])
        finally:
            stopping.set()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--sshd", type=os.path.abspath, default=shutil.which("sshd") or "/usr/sbin/sshd",
        help="the path of an sshd of version 9.8 or later")
    add("--clients", type=int, default=100, help="clients of each kind (default: 100)")
    add("--kinds", nargs="+", choices=KINDS, default=KINDS, help="run only these kinds of client")
    add("--round-trip-ms", type=float, default=150, help="latency to the sshd (default: 150)")
    add("--port", type=int, help="use nine ports starting at this one (default: any free ports)")
    add_programs_option(parser)
    options = parser.parse_args()
    programs, count = find_programs(options.programs), NODE_COUNT + len(KINDS)
    options.ports = range(options.port, options.port + count) if options.port else free_ports(count)
    if options.clients < 1:
        parser.error("--clients must be at least 1")
    for program in (options.sshd, *programs):
        if not os.access(program, os.X_OK):
            parser.error(f"there is no program at {program}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with LocalCluster(programs, options.ports[:NODE_COUNT]) as cluster:
            cluster.make_current()
            os.environ["PYTHONPATH"] = str(ROOT / "python")
            return 0 if check_all(cluster, options) else 1
    except Failure as failure:
        sys.exit(f"far-bastion: {failure}")


if __name__ == "__main__":
    sys.exit(main())
