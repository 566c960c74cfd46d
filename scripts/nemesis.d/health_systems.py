"""The two systems that --health judges, each as seen by a client on a node's own host."""

from __future__ import annotations

import base64
import ctypes
import json
import os
import signal
import socket
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from threading import Event
from typing import Any, Protocol

import network
import paxos
from cluster import INVENTORY, PORT_BASE, Cluster, directory
from fixtures.cluster import Failure, poll_until
from network import address
from processes import Daemon, in_thread, spawn

CALL_ERRORS = (paxos.Error, OSError)

# Of a lock: the default of `paxos lock`.
TTL = 15
DISK_BYTES = 1 << 30
# On the hub. Each host asks them in this order.
NAME_SERVERS = ["10.81.0.251", "10.81.0.252"]
CLONE_NEWNET = 0x40000000
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def enter(host: str) -> None:
    """Moves the calling thread to a host's network."""
    with open(f"/run/netns/{host}") as namespace:
        if ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) != 0:
            raise Failure(f"cannot enter the network of {host}")


def mount(*words: object) -> None:
    subprocess.run(["mount", "--no-mtab", *map(str, words)], check=True)


def make_disk(path: Path) -> None:
    """In memory, so that its size can be changed and no other program slows it."""
    path.mkdir(parents=True)
    mount("-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=700", "disk", path)


def serve_names() -> None:
    """Answers for nN.nemesis.test. The run's own mounts hide the machine's name servers."""
    def serve(server: socket.socket) -> None:
        while True:
            query, sender = server.recvfrom(512)
            question = query[12:query.index(0, 12) + 5]
            node = question[1:1 + question[0]].decode()
            has_answer = question[-4:-2] == b"\0\1" and node[1:].isdigit()
            head = query[:2] + b"\x81\x80\0\1\0" + bytes([has_answer]) + bytes(4)
            record = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4"
            answer = record + socket.inet_aton(address(node)) if has_answer else b""
            server.sendto(head + question + answer, sender)

    def start(at: str) -> None:
        network.ip(f"address add {at}/32 dev br0")
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((at, 53))
        in_thread(lambda: serve(server))

    for at in NAME_SERVERS:
        start(at)
    Path("resolv.conf").write_text("".join(f"nameserver {at}\n" for at in NAME_SERVERS))
    Path("nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files dns\n")
    for name in ("resolv.conf", "nsswitch.conf"):
        mount("--bind", name, f"/etc/{name}")


class System(Protocol):
    """A thread must have entered a node's host before it reads, writes or asks there."""

    members: list[str]
    processes: dict[str, Daemon]

    def stores(self) -> list[str]:
        """The nodes at which clients work."""

    def directory(self, node: str) -> Path: ...

    def start(self, node: str) -> None: ...

    def read(self, node: str, timeout: float) -> None: ...

    def write(self, node: str, key: str, size: int, timeout: float) -> None: ...

    def hold_lock(self, node: str, stop: Event) -> bool:
        """Whether it was kept until the event."""

    def is_ready(self, node: str) -> bool: ...

    def status(self, node: str) -> tuple[bool, str]:
        """Whether it leads, and why it is not healthy."""


class Paxos(Cluster):
    """Three nodes, or two sites of two and a witness. They know each other by name."""

    def __init__(self, has_sites: bool, has_nat: bool = False) -> None:
        super().__init__(5 if has_sites else 3)
        # The node that no peer can dial.
        self.dials_out = self.stores()[-1] if has_nat else None
        # Further variables of the inventory.
        self.variables: dict[str, object] = {}
        self._clients: dict[tuple[str, float], Any] = {}

    def found(self) -> None:
        for node in self.members:
            make_disk(directory(node))
        super().found()

    def start(self, node: str) -> None:
        if node == self.dials_out:
            peers = ", ".join(map(address, self.members))
            match = f"ip saddr {{ {peers} }} tcp dport {PORT_BASE + int(node[1:])}"
            network.drop_matching(node, match, table="firewall")
        super().start(node)

    def lead_at(self, node: str) -> None:
        command = self._command(node, "leader", "transfer", node)
        if not poll_until(60, lambda: subprocess.run(command, capture_output=True).returncode == 0):
            raise Failure(f"{node} does not take the lead")

    def stores(self) -> list[str]:
        return self.members[:4]

    def having(self, role: str) -> list[str]:
        return self.members if role == "acceptor" else self.stores()

    def directory(self, node: str) -> Path:
        return directory(node)

    def host_name(self, node: str) -> str:
        return f"{node}.nemesis.test"

    def _write_inventory(self) -> None:
        hosts = {node: {"paxos_id": number, "paxos_address": self.host_name(node),
                        "paxos_port": PORT_BASE + number,
                        "paxos_http": f"127.0.0.1:{PORT_BASE + 1000 + number}"}
                 for number, node in enumerate(self.members, 1)}
        if self.dials_out:
            hosts[self.dials_out]["paxos_dials_out"] = True
        groups = {f"paxos_{role}s": {"hosts": dict.fromkeys(self.having(role))}
                  for role in ("proposer", "learner", "acceptor")}
        INVENTORY.parent.mkdir(exist_ok=True)
        INVENTORY.write_text(json.dumps({"all": {
            "vars": {"paxos_cluster": "nemesis", "ansible_connection": "local",
                     "paxos_binary": os.path.abspath("bin/paxos"), **self.variables},
            "hosts": hosts, "children": groups}}, indent=1))

    def _client(self, node: str, timeout: float) -> Any:
        if (node, timeout) not in self._clients:
            path = directory(node) / "paxos.sock"
            self._clients[node, timeout] = paxos.Client(socket=path, timeout=timeout)
        return self._clients[node, timeout]

    def _command(self, node: str, *words: str) -> list[str]:
        return ["bin/paxos", "--socket", str(directory(node) / "paxos.sock"), *words]

    def read(self, node: str, timeout: float) -> None:
        self._client(node, timeout).count("small")

    def write(self, node: str, key: str, size: int, timeout: float) -> None:
        self._client(node, timeout).put(key, "x" * size)

    def hold_lock(self, node: str, stop: Event) -> bool:
        held = Path(f"held.{node}")
        held.unlink(missing_ok=True)
        command = ["sh", "-c", f"touch {held}; exec sleep 86400"]
        holder = spawn("locks", node, *self._command(node, "lock", node, "--", *command))
        stop.wait()
        is_kept = holder.poll() is None and held.exists()
        holder.terminate()
        holder.wait(2 * TTL)
        return is_kept

    def is_ready(self, node: str) -> bool:
        return page(f"http://127.0.0.1:{PORT_BASE + 1000 + int(node[1:])}/readyz") == ""

    def report(self, node: str) -> dict[str, Any]:
        ran = subprocess.run(self._command(node, "status", "-o", "json", "--timeout", "3s"),
                             capture_output=True, text=True, timeout=30)
        return dict(json.loads(ran.stdout or "{}"))

    def status(self, node: str) -> tuple[bool, str]:
        report = self.report(node)
        why = report.get("why", "no answer").replace("this node", node)
        return report.get("state") == "leader", why

    def overview(self) -> str:
        """Why `paxos-ctl status` does not call the cluster healthy."""
        ran = subprocess.run(["bin/paxos-ctl", "status", str(INVENTORY), "-o", "json"],
                             capture_output=True, text=True, timeout=60)
        overview = json.loads(ran.stdout)
        errors = [(node["error"] or "").replace("this node", node["name"])
                  for node in overview["nodes"]]
        return "" if ran.returncode == 0 else "; ".join([overview["why"], *errors])


def page(url: str) -> str:
    """Why a health page does not answer with 200."""
    try:
        HTTP.open(url, timeout=2).close()
    except urllib.error.HTTPError as error:
        return f"HTTP {error.code}"
    except OSError:
        return "no answer"
    return ""


class Etcd:
    """Three members with the default settings, on the hosts of the first three nodes."""

    def __init__(self) -> None:
        self.members = ["n1", "n2", "n3"]
        self.processes: dict[str, Daemon] = {}

    def found(self) -> None:
        for node in self.members:
            make_disk(self.directory(node))
            self.start(node)

    def stores(self) -> list[str]:
        return self.members

    def directory(self, node: str) -> Path:
        return Path("etcd", node).absolute()

    def start(self, node: str) -> None:
        peers = ",".join(f"{it}=http://{address(it)}:2380" for it in self.members)
        own, local = f"http://{address(node)}:2380", "http://127.0.0.1:2379"
        self.processes[node] = Daemon.start(
            f"etcd-{node}", node, "etcd", "--name", node, "--data-dir", str(self.directory(node)),
            "--listen-peer-urls", own, "--initial-advertise-peer-urls", own,
            "--listen-client-urls", local, "--advertise-client-urls", local,
            "--initial-cluster", peers)

    def _call(self, path: str, timeout: float, **fields: object) -> dict[str, Any]:
        with HTTP.open(f"http://127.0.0.1:2379/v3/{path}", json.dumps(fields).encode(),
                       timeout) as answer:
            return dict(json.loads(answer.readline()))

    def read(self, node: str, timeout: float) -> None:
        self._call("kv/range", timeout, key=encoded("small"))

    def write(self, node: str, key: str, size: int, timeout: float) -> None:
        self._call("kv/put", timeout, key=encoded(key), value=encoded("x" * size))

    def hold_lock(self, node: str, stop: Event) -> bool:
        """A lock of etcd's clients lasts as long as its lease."""
        lease = self._call("lease/grant", 5, TTL=TTL)["ID"]
        while not stop.wait(1):
            try:
                result = self._call("lease/keepalive", 2, ID=lease).get("result")
            except OSError:
                continue
            if result is not None and "TTL" not in result:
                return False
        return True

    def is_ready(self, node: str) -> bool:
        return page("http://127.0.0.1:2379/health") == ""

    def status(self, node: str) -> tuple[bool, str]:
        try:
            status = self._call("maintenance/status", 2)
        except OSError:
            return False, "no answer"
        leads = status.get("leader") == status["header"]["member_id"]
        return leads, "; ".join(status.get("errors", [])) or page("http://127.0.0.1:2379/health")


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def stop_all(system: System) -> None:
    for process in system.processes.values():
        process.send_signal(signal.SIGKILL)
    if not poll_until(30, lambda: all(it.has_ended() for it in system.processes.values())):
        raise Failure("a node still runs after SIGKILL")
