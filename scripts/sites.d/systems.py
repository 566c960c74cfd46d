"""Starts our cluster and an etcd cluster for scripts/sites, and provides the operations to time.

Both keep their data in memory, so that only the network affects the results. Each host is a network
namespace, and a thread must enter the client's host before it calls `put`, `get` or `lock`.
These methods send their request to `node`. `put` and `get` also use the node's name as the key.
"""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any

import cluster
import paxos
from fixtures.cluster import Failure, poll_until
from health_systems import call_etcd, make_disk, start_etcd, to_base64
from network import address


def execute(*args: str) -> None:
    result = subprocess.run(args, capture_output=True, text=True, timeout=60)
    if result.returncode != 0:
        raise Failure(f"{' '.join(args)}: exit {result.returncode}: {result.stderr.strip()}")


class Paxos:
    def __init__(self, size: int) -> None:
        nodes = cluster.Cluster(size)
        self.members = nodes.members
        for node in self.members:
            make_disk(cluster.directory(node))
        nodes.deploy()
        self.clients = {node: paxos.Client(socket=cluster.socket_of(node)) for node in self.members}
        if not poll_until(60, lambda: self.status().get("health") == "healthy"):
            raise Failure(f"the cluster is not healthy: {self.status()}")

    def status(self) -> dict[str, Any]:
        return cluster.run_paxos("status")[0]

    def command(self, node: str, *args: str) -> None:
        execute("bin/paxos", "--socket", cluster.socket_of(node), *args)

    def put(self, node: str) -> None:
        self.clients[node].put(node, "v")

    def get(self, node: str) -> None:
        self.clients[node].get(node)

    def lock(self, node: str) -> None:
        """Runs `true` while holding the lock that is named "lock"."""
        self.command(node, "lock", "lock", "--", "true")


class Etcd:
    """An etcd cluster on the same hosts as our nodes, with its default settings and no TLS."""

    def __init__(self, members: list[str]) -> None:
        self.members = members
        make_disk(Path("etcd"))
        for node in members:
            start_etcd(node, members, Path("etcd", node), self._url(node))
        if not poll_until(60, self.leader):
            raise Failure("etcd has no leader")

    def leader(self) -> str:
        """Returns the leader, or "" if there is none or a member does not respond."""
        try:
            statuses = {node: self._call(node, "maintenance/status") for node in self.members}
        except OSError:
            return ""
        return next((node for node, status in statuses.items()
                     if status.get("leader") == status["header"]["member_id"]), "")

    def command(self, node: str, *args: str) -> None:
        execute("etcdctl", "--endpoints", self._url(node), *args)

    def put(self, node: str) -> None:
        self._call(node, "kv/put", key=to_base64(node), value=to_base64("v"))

    def get(self, node: str) -> None:
        self._call(node, "kv/range", key=to_base64(node))

    def lock(self, node: str) -> None:
        self.command(node, "lock", "lock", "--", "true")

    def _url(self, node: str) -> str:
        return f"http://{address(node)}:2379"

    def _call(self, node: str, path: str, **fields: str) -> dict[str, Any]:
        return call_etcd(self._url(node), path, 5, **fields)
