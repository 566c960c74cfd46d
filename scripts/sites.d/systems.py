"""The two systems, and the work that is timed. Their disks are memory, so that only lines count.

Work is called with a node, in a thread that has entered the network of the client's host.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import cluster
import paxos
from fixtures.cluster import Failure, poll_until
from health_systems import HTTP, encoded, make_disk
from network import address
from processes import Daemon


def execute(*words: str) -> None:
    ran = subprocess.run(words, capture_output=True, text=True, timeout=60)
    if ran.returncode != 0:
        raise Failure(f"{' '.join(words)}: exit {ran.returncode}: {ran.stderr.strip()}")


def socket_of(node: str) -> str:
    return str(cluster.directory(node) / "paxos.sock")


class Paxos:
    def __init__(self, size: int) -> None:
        nodes = cluster.Cluster(size)
        self.members = nodes.members
        for node in self.members:
            make_disk(cluster.directory(node))
        nodes.found()
        self.clients = {node: paxos.Client(socket=socket_of(node)) for node in self.members}
        if not poll_until(60, lambda: self.status().get("health") == "healthy"):
            raise Failure(f"the cluster is not healthy: {self.status()}")

    def status(self) -> dict[str, Any]:
        return cluster.paxos("status")[0]

    def command(self, node: str, *words: str) -> None:
        execute("bin/paxos", "--socket", socket_of(node), *words)

    def put(self, node: str) -> None:
        self.clients[node].put(node, "v")

    def get(self, node: str) -> None:
        self.clients[node].get(node)

    def lock(self, node: str) -> None:
        self.command(node, "lock", "lock", "--", "true")


class Etcd:
    """With its default settings and without TLS, on the same hosts."""

    def __init__(self, members: list[str]) -> None:
        self.members = members
        peers = {node: f"http://{address(node)}:2380" for node in members}
        make_disk(Path("etcd"))
        for node, own in peers.items():
            Daemon.start(
                f"etcd-{node}", node, "etcd", "--name", node, "--data-dir", f"etcd/{node}",
                "--listen-peer-urls", own, "--initial-advertise-peer-urls", own,
                "--listen-client-urls", self._url(node), "--advertise-client-urls", self._url(node),
                "--initial-cluster", ",".join(f"{name}={url}" for name, url in peers.items()))
        if not poll_until(60, self.leader):
            raise Failure("etcd has no leader")

    def leader(self) -> str:
        try:
            all_of = {node: self._call(node, "maintenance/status") for node in self.members}
        except OSError:
            return ""
        return next((node for node, status in all_of.items()
                     if status.get("leader") == status["header"]["member_id"]), "")

    def command(self, node: str, *words: str) -> None:
        execute("etcdctl", "--endpoints", self._url(node), *words)

    def put(self, node: str) -> None:
        self._call(node, "kv/put", key=encoded(node), value=encoded("v"))

    def get(self, node: str) -> None:
        self._call(node, "kv/range", key=encoded(node))

    def lock(self, node: str) -> None:
        self.command(node, "lock", "lock", "--", "true")

    def _url(self, node: str) -> str:
        return f"http://{address(node)}:2379"

    def _call(self, node: str, path: str, **fields: str) -> dict[str, Any]:
        with HTTP.open(f"{self._url(node)}/v3/{path}", json.dumps(fields).encode(), 5) as answer:
            return dict(json.load(answer))
