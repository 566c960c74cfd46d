"""The two clusters, with the same operations for both."""

from __future__ import annotations

import abc
import contextlib
import json
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Iterator, Sequence, TypeVar

from aetcd.rpc import RpcError  # type: ignore[import-not-found]
from etcd_clients import EtcdClient, key_range
from fixtures.cluster import COMMAND_SECONDS, LocalCluster, free_ports, is_listening, wait_until
from fixtures.programs import Programs

T = TypeVar("T")

# The most operations that etcd allows in a transaction.
TXN_KEYS = 128
LOADING_THREADS = 8
PAGE_KEYS = 10_000


def chunks(items: Sequence[T]) -> list[Sequence[T]]:
    return [items[start:start + TXN_KEYS] for start in range(0, len(items), TXN_KEYS)]


class System(abc.ABC):
    """A cluster. Rows prepare and check their data through etcd's API, which both systems have."""

    # The port of etcd's API, and a client for it. `connect` sets them.
    port: int
    client: EtcdClient

    def __init__(self, size: int) -> None:
        self.size = size
        self.cleanup = contextlib.ExitStack()
        # For each prefix that has been loaded, the revision of its first write.
        self.first_revisions: dict[str, int] = {}

    def close(self) -> None:
        """Destroys the cluster. It can then be deployed again."""
        self.cleanup.close()
        self.first_revisions.clear()

    def start(self) -> None:
        self.deploy()
        self.connect()

    def spawn(self, *command: object) -> subprocess.Popen[bytes]:
        """Starts a process that runs until the cluster is destroyed."""
        process = self.cleanup.enter_context(subprocess.Popen(
            list(map(str, command)), stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL))
        self.cleanup.callback(process.kill)
        return process

    def open_client(self, port: int) -> None:
        self.port = port
        self.client = self.cleanup.enter_context(contextlib.closing(EtcdClient(port)))

    def revision(self) -> int:
        return int(self.client.range(key=b"absent").header.revision)

    def load(self, items: Sequence[tuple[str, bytes]]) -> None:
        with ThreadPoolExecutor(LOADING_THREADS) as pool:
            list(pool.map(self.client.put_all, chunks(items)))

    def read(self, prefix: str) -> Iterator[Any]:
        keys = key_range(prefix)
        while True:
            page = self.client.range(**keys, limit=PAGE_KEYS)
            yield from page.kvs
            if not page.more:
                return
            keys["key"] = page.kvs[-1].key + b"\0"

    @abc.abstractmethod
    def deploy(self, backup: Path | None = None) -> None:
        """Creates the cluster, empty or from a backup, and waits until it serves requests."""

    @abc.abstractmethod
    def connect(self) -> None:
        """Connects `client` to the leader."""

    @abc.abstractmethod
    def save_backup(self, path: Path) -> None: ...

    @abc.abstractmethod
    def stop_node(self, index: int) -> None: ...

    @abc.abstractmethod
    def start_node(self, index: int) -> None: ...

    @abc.abstractmethod
    def add_node(self) -> None: ...

    @abc.abstractmethod
    def restart(self) -> None:
        """Restarts the nodes one at a time."""

    @abc.abstractmethod
    def pids(self) -> set[int]: ...

    @abc.abstractmethod
    def count_at(self, index: int, prefix: str) -> int:
        """Waits until a node serves a linearizable read, and returns the number of keys."""


class Paxos(System):
    def __init__(self, programs: Programs, size: int) -> None:
        super().__init__(size)
        self.programs = programs

    def deploy(self, backup: Path | None = None) -> None:
        self.cluster = self.cleanup.enter_context(LocalCluster(self.programs))
        self.cluster.nodes = [f"n{number}" for number in range(1, self.size + 1)]
        # The two extra ports are for an added node and for the sidecar.
        self.cluster.ports = free_ports(self.size + 2)
        if backup:
            self.cluster.write_inventory(self.cluster.inventory, ansible_connection="local")
            self.cluster.ctl("restore", str(backup))
        else:
            self.cluster.deploy()

    def connect(self) -> None:
        # Clients try the first node first.
        if self.status()["leader"] != "n1":
            self.cluster.paxos("leader", "transfer", "n1")
        self.socket = self.cluster.folder / "sidecar.sock"
        self.http_socket = self.cluster.folder / "http.sock"
        port = self.cluster.ports[-1]
        self.spawn(self.programs.paxos, "sidecar", "--ssh-config", self.cluster.config,
                   "--socket", self.socket, "--api-socket", self.http_socket, "--timeout", "60s",
                   "--etcd-listen", f"127.0.0.1:{port}", "--etcd-auth", "none")
        wait_until("the sidecar listens", lambda: is_listening(port))
        self.open_client(port)

    def status(self) -> Any:
        return json.loads(self.cluster.output(self.programs.paxos, "-F", self.cluster.config,
                                              "status", "--json", statuses=(0, 2)))

    def save_backup(self, path: Path) -> None:
        self.cluster.ctl("backup", str(path))

    def stop_node(self, index: int) -> None:
        self.cluster.ctl("stop", self.cluster.nodes[index])

    def start_node(self, index: int) -> None:
        self.cluster.ctl("start", self.cluster.nodes[index])

    def add_node(self) -> None:
        self.cluster.nodes.append(f"n{self.size + 1}")
        self.cluster.deploy()

    def restart(self) -> None:
        self.cluster.ctl("restart")

    def pids(self) -> set[int]:
        return {self.cluster.pid(node) for node in self.cluster.nodes}

    def count_at(self, index: int, prefix: str) -> int:
        return int(self.cluster.paxos("--to", self.cluster.nodes[index], "list", prefix, "--count",
                                      "--timeout", "60s"))


class Etcd(System):
    def deploy(self, backup: Path | None = None) -> None:
        self.folder = Path(tempfile.mkdtemp(prefix="etcd-test-"))
        self.cleanup.callback(shutil.rmtree, self.folder)
        # Each list has an extra entry for an added member.
        ports = free_ports(2 * (self.size + 1))
        self.ports = ports[::2]
        self.peer_urls = [f"http://127.0.0.1:{port}" for port in ports[1::2]]
        self.members: dict[int, subprocess.Popen[bytes]] = {}
        self.port = self.ports[0]
        if backup:
            with ThreadPoolExecutor(self.size) as pool:
                list(pool.map(lambda index: self.etcdctl(
                    "snapshot", "restore", str(backup), *self.identity(index)), range(self.size)))
        for index in range(self.size):
            self.start_node(index)
        for index in range(self.size):
            self.count_at(index, "absent/")

    def connect(self) -> None:
        endpoints = ",".join(f"127.0.0.1:{port}" for port in self.ports[1:self.size])
        statuses = json.loads(self.etcdctl("endpoint", "status", "-w", "json"))
        first = statuses[0]["Status"]
        if first["leader"] != first["header"]["member_id"]:
            self.etcdctl("move-leader", f"{first['header']['member_id']:x}",
                         f"--endpoints={endpoints}")
        self.open_client(self.port)

    def etcdctl(self, *arguments: str) -> str:
        """Runs etcdctl against the first member, and against any that `--endpoints` adds."""
        return subprocess.check_output(
            ["etcdctl", f"--endpoints=127.0.0.1:{self.port}", "--command-timeout=60s", *arguments],
            stderr=subprocess.DEVNULL, text=True, timeout=COMMAND_SECONDS)

    def identity(self, index: int) -> list[str]:
        """Returns the flags that tell a member who it is, and who its peers are."""
        urls = self.peer_urls[:max(self.size, index + 1)]
        peers = ",".join(f"e{number}={url}" for number, url in enumerate(urls))
        return [f"--name=e{index}", f"--data-dir={self.folder}/e{index}",
                f"--initial-advertise-peer-urls={urls[index]}", f"--initial-cluster={peers}"]

    def save_backup(self, path: Path) -> None:
        self.etcdctl("snapshot", "save", str(path))

    def stop_node(self, index: int) -> None:
        self.members[index].terminate()
        self.members[index].wait(COMMAND_SECONDS)

    def start_node(self, index: int) -> None:
        url = f"http://127.0.0.1:{self.ports[index]}"
        state = "new" if index < self.size else "existing"
        # With the strict check, etcd would refuse a new member in its first five seconds.
        self.members[index] = self.spawn(
            "etcd", *self.identity(index), f"--listen-peer-urls={self.peer_urls[index]}",
            f"--listen-client-urls={url}", f"--advertise-client-urls={url}",
            f"--initial-cluster-state={state}", "--strict-reconfig-check=false",
            f"--quota-backend-bytes={8 << 30}")

    def add_node(self) -> None:
        self.etcdctl("member", "add", f"e{self.size}", f"--peer-urls={self.peer_urls[self.size]}")
        self.start_node(self.size)

    def restart(self) -> None:
        for index in reversed(range(self.size)):
            self.stop_node(index)
            self.start_node(index)
            self.count_at(index, "absent/")

    def pids(self) -> set[int]:
        return {member.pid for member in self.members.values()}

    def count_at(self, index: int, prefix: str) -> int:
        def try_count() -> Any:
            # Use a new connection each time, because gRPC waits long before it reconnects.
            with contextlib.closing(EtcdClient(self.ports[index])) as client, \
                    contextlib.suppress(RpcError):
                return client.range(**key_range(prefix), count_only=True)

        wait_until("etcd listens", lambda: is_listening(self.ports[index]))
        return int(wait_until("etcd serves reads", try_count).count)
