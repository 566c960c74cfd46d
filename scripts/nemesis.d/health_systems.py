"""Runs our cluster or an etcd cluster behind one interface, `System`, for `nemesis --health`.

That mode injects faults such as slow disks, while a client on each node's own host reads, writes
and holds a lock. Each host is a network namespace; see network.py. scripts/sites uses this too.
"""

from __future__ import annotations

import base64
import json
import os
import signal
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from threading import Event
from typing import Any, Protocol

import network
import paxos
from cluster import INVENTORY, Cluster, directory, http_address, port_of, socket_of
from fixtures.cluster import Failure, poll_until
from network import address
from processes import Daemon, spawn

# The exceptions that a request may raise during a fault.
CALL_ERRORS = (paxos.Error, OSError)
# The TTL of a lock in seconds, which is the default of `paxos lock`.
TTL = 15
DISK_BYTES = 1 << 30
ETCD_URL = "http://127.0.0.1:2379"
# An HTTP client that ignores the proxy variables.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def mount(*args: object) -> None:
    subprocess.run(["mount", "--no-mtab", *map(str, args)], check=True)


def make_disk(path: Path) -> None:
    """Mounts a tmpfs for a node's data. It can be resized, and other programs cannot slow it."""
    path.mkdir(parents=True)
    mount("-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=700", "disk", path)


class System(Protocol):
    """A cluster under test. A thread must enter a node's host before it sends requests there."""

    members: list[str]
    processes: dict[str, Daemon]

    def data_nodes(self) -> list[str]:
        """Returns the nodes that store data. Each of them gets a client."""

    def directory(self, node: str) -> Path: ...

    def start(self, node: str) -> None: ...

    def read(self, node: str, timeout: float) -> None: ...

    def write(self, node: str, key: str, size: int, timeout: float) -> None: ...

    def hold_lock(self, node: str, stop: Event) -> bool:
        """Holds a lock until `stop` is set, and returns whether it was never lost."""

    def is_ready(self, node: str) -> bool: ...

    def status(self, node: str) -> tuple[bool, str]:
        """Returns whether the node is the leader, and its problems ("" if it is healthy)."""


class Paxos(Cluster):
    """Our cluster: three nodes, or four and a witness, which votes but stores no data."""

    def __init__(self, has_witness: bool, has_nat: bool = False) -> None:
        super().__init__(5 if has_witness else 3)
        # With `has_nat`, a firewall hides this node, which must open all its connections itself.
        self.dials_out = self.data_nodes()[-1] if has_nat else None
        # Additional variables for the inventory.
        self.variables: dict[str, object] = {}
        self._clients: dict[tuple[str, float], Any] = {}

    def deploy(self) -> None:
        for node in self.members:
            make_disk(directory(node))
        super().deploy()

    def start(self, node: str) -> None:
        if node == self.dials_out:
            peers = ", ".join(map(address, self.members))
            match = f"ip saddr {{ {peers} }} tcp dport {port_of(node)}"
            network.drop_matching(node, match, table="firewall")
        super().start(node)

    def make_leader(self, node: str) -> None:
        command = self._command(node, "leader", "transfer", node)
        if not poll_until(60, lambda: subprocess.run(command, capture_output=True).returncode == 0):
            raise Failure(f"{node} did not become the leader")

    def data_nodes(self) -> list[str]:
        return self.members[:4]  # n5 is the witness

    def with_role(self, role: str) -> list[str]:
        """Returns the nodes with a Paxos role. The witness is only an acceptor."""
        return self.members if role == "acceptor" else self.data_nodes()

    def directory(self, node: str) -> Path:
        return directory(node)

    def host_name(self, node: str) -> str:
        return f"{node}.nemesis.test"

    def _write_inventory(self) -> None:
        hosts = {node: {"paxos_id": number, "paxos_address": self.host_name(node),
                        "paxos_port": port_of(node), "paxos_http": http_address(node)}
                 for number, node in enumerate(self.members, 1)}
        if self.dials_out:
            hosts[self.dials_out]["paxos_dials_out"] = True
        groups = {f"paxos_{role}s": {"hosts": dict.fromkeys(self.with_role(role))}
                  for role in ("proposer", "learner", "acceptor")}
        INVENTORY.parent.mkdir(exist_ok=True)
        INVENTORY.write_text(json.dumps({"all": {
            "vars": {"paxos_cluster": "nemesis", "ansible_connection": "local",
                     "paxos_binary": os.path.abspath("bin/paxos"), **self.variables},
            "hosts": hosts, "children": groups}}, indent=1))

    def _client(self, node: str, timeout: float) -> Any:
        if (node, timeout) not in self._clients:
            self._clients[node, timeout] = paxos.Client(socket=socket_of(node), timeout=timeout)
        return self._clients[node, timeout]

    def _command(self, node: str, *args: str) -> list[str]:
        return ["bin/paxos", "--socket", socket_of(node), *args]

    def read(self, node: str, timeout: float) -> None:
        # `count` is a linearizable read that succeeds even if the key does not exist.
        self._client(node, timeout).count("small")

    def write(self, node: str, key: str, size: int, timeout: float) -> None:
        self._client(node, timeout).put(key, "x" * size)

    def hold_lock(self, node: str, stop: Event) -> bool:
        held = Path(f"held.{node}")
        held.unlink(missing_ok=True)
        # The command runs only once the lock is acquired, and `paxos lock` exits if it is lost.
        command = ["sh", "-c", f"touch {held}; exec sleep 86400"]
        holder = spawn("locks", node, *self._command(node, "lock", node, "--", *command))
        stop.wait()
        is_kept = holder.poll() is None and held.exists()
        holder.terminate()
        holder.wait(2 * TTL)
        return is_kept

    def is_ready(self, node: str) -> bool:
        return not http_error(f"http://{http_address(node)}/readyz")

    def report(self, node: str) -> dict[str, Any]:
        """Returns the JSON of `paxos status` at a node, or {} if there is no output."""
        result = subprocess.run(self._command(node, "status", "-o", "json", "--timeout", "3s"),
                                capture_output=True, text=True, timeout=30)
        return dict(json.loads(result.stdout or "{}"))

    def status(self, node: str) -> tuple[bool, str]:
        report = self.report(node)
        problems = report.get("why", "no response").replace("this node", node)
        return report.get("state") == "leader", problems

    def ctl_problems(self) -> str:
        """Returns the problems that `paxos-ctl status` reports, or "" if all is healthy."""
        result = subprocess.run(["bin/paxos-ctl", "status", str(INVENTORY), "-o", "json"],
                                capture_output=True, text=True, timeout=60)
        status = json.loads(result.stdout)
        errors = [(node["error"] or "").replace("this node", node["name"])
                  for node in status["nodes"]]
        return "" if result.returncode == 0 else "; ".join([status["why"], *errors])


def http_error(url: str, timeout: float = 2) -> str:
    """Requests a URL, and returns a description of the failure, or "" on success."""
    try:
        HTTP.open(url, timeout=timeout).close()
    except urllib.error.HTTPError as error:
        error.close()
        return f"HTTP {error.code}"
    except OSError:
        return "no response"
    return ""


def start_etcd(node: str, members: list[str], data: Path, client_url: str) -> Daemon:
    """Starts an etcd member on a node's host, with the default settings."""
    peer_urls = {member: f"http://{address(member)}:2380" for member in members}
    return Daemon.start(
        f"etcd-{node}", node, "etcd", "--name", node, "--data-dir", str(data),
        "--listen-peer-urls", peer_urls[node], "--initial-advertise-peer-urls", peer_urls[node],
        "--listen-client-urls", client_url, "--advertise-client-urls", client_url,
        "--initial-cluster", ",".join(f"{name}={url}" for name, url in peer_urls.items()))


def call_etcd(url: str, path: str, timeout: float, **fields: object) -> dict[str, Any]:
    """Sends a request to etcd's JSON gateway, and returns the first response."""
    with HTTP.open(f"{url}/v3/{path}", json.dumps(fields).encode(), timeout) as response:
        return dict(json.loads(response.readline()))


class Etcd:
    """Three etcd members, on the same hosts as our first three nodes."""

    def __init__(self) -> None:
        self.members = ["n1", "n2", "n3"]
        self.processes: dict[str, Daemon] = {}

    def deploy(self) -> None:
        for node in self.members:
            make_disk(self.directory(node))
            self.start(node)

    def data_nodes(self) -> list[str]:
        return self.members

    def directory(self, node: str) -> Path:
        return Path("etcd", node).absolute()

    def start(self, node: str) -> None:
        self.processes[node] = start_etcd(node, self.members, self.directory(node), ETCD_URL)

    def read(self, node: str, timeout: float) -> None:
        call_etcd(ETCD_URL, "kv/range", timeout, key=to_base64("small"))

    def write(self, node: str, key: str, size: int, timeout: float) -> None:
        call_etcd(ETCD_URL, "kv/put", timeout, key=to_base64(key), value=to_base64("x" * size))

    def hold_lock(self, node: str, stop: Event) -> bool:
        """Only renews a lease, because a lock in etcd lasts exactly as long as its lease."""
        lease = call_etcd(ETCD_URL, "lease/grant", 5, TTL=TTL)["ID"]
        while not stop.wait(1):
            try:
                result = call_etcd(ETCD_URL, "lease/keepalive", 2, ID=lease).get("result")
            except OSError:
                continue
            # etcd's JSON omits a TTL of 0, which is its response for an expired lease.
            if result is not None and "TTL" not in result:
                return False
        return True

    def is_ready(self, node: str) -> bool:
        return not http_error(f"{ETCD_URL}/health")

    def status(self, node: str) -> tuple[bool, str]:
        try:
            status = call_etcd(ETCD_URL, "maintenance/status", 2)
        except OSError:
            return False, "no response"
        is_leader = status.get("leader") == status["header"]["member_id"]
        return is_leader, "; ".join(status.get("errors", [])) or http_error(f"{ETCD_URL}/health")


def to_base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def stop_all(system: System) -> None:
    for process in system.processes.values():
        process.send_signal(signal.SIGKILL)
    processes = system.processes.values()
    if not poll_until(30, lambda: all(process.has_exited() for process in processes)):
        raise Failure("a node still runs after SIGKILL")
