"""Deploys and changes the cluster that scripts/nemesis tests.

The nodes are named n1, n2 and so on, and each runs in its own network namespace (a *host*). This
script runs on the hub, the namespace that connects the hosts; see network.py.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import network
from fixtures.cluster import Failure, poll_until, read_pid
from network import HUB, address, number_of, on_host
from processes import Daemon, log_event, now
from records import Json

INVENTORY = Path("inventory/nemesis.yaml")
# The nodes need different ports, because they are first deployed together on the hub.
PORT_BASE, HTTP_PORT_BASE = 24800, 25800
ALL_ROLES = {"proposer", "acceptor", "learner"}
# Running clients need this long to discover a new member; see docs/run/operations.md.
DISCOVERY_SECONDS = 60


def run_paxos(*args: str) -> list[Json]:
    """Runs `paxos` on the hub, and returns its JSON lines, or [{"error": {}}] if there are none."""
    result = subprocess.run(["bin/paxos", "-F", "ssh_config", *args, "-o", "json"],
                            capture_output=True, text=True, timeout=70)
    return [json.loads(line) for line in result.stdout.splitlines()] or [{"error": {}}]


def ctl(*args: str, host: str = HUB) -> None:
    result = subprocess.run(on_host(host, "bin/paxos-ctl", *args, "--yes", str(INVENTORY)),
                            capture_output=True, text=True, timeout=180)
    with open("paxos-ctl.log", "a") as log:
        log.write(f"$ paxos-ctl {' '.join(args)}\n{result.stdout}{result.stderr}")
    if result.returncode != 0:
        raise Failure(f"paxos-ctl {' '.join(args)}: exit {result.returncode}: "
                      f"{result.stderr.strip()}")


def roles() -> dict[str, set[str]]:
    """Returns the roles of each member, as the cluster reports them."""
    members = run_paxos("members")[0].get("members", [])
    return {member["name"]: set(member["roles"]) for member in members}


def directory(node: str) -> Path:
    return Path("state/paxos/nemesis", node).absolute()


def socket_of(node: str) -> str:
    return str(directory(node) / "paxos.sock")


def port_of(node: str) -> int:
    return PORT_BASE + number_of(node)


def http_address(node: str) -> str:
    return f"127.0.0.1:{HTTP_PORT_BASE + number_of(node)}"


class Cluster:
    def __init__(self, size: int) -> None:
        self.initial_size = size
        self.members = [f"n{number}" for number in range(1, size + 1)]  # the oldest first
        self.processes: dict[str, Daemon] = {}
        self.added: dict[str, float] = {}  # the time at which each new node was added
        self.removed: list[str] = []

    def deploy(self) -> None:
        """Creates the cluster, and starts each node on its own host.

        paxos-ctl can start local nodes only on the host where it runs. The nodes are therefore
        deployed on the hub, which borrows their addresses, and are then stopped and moved.
        """
        self._write_inventory()
        for node in self.members:
            network.ip(f"address add {address(node)}/32 dev lo")
        ctl("deploy")
        self._publish_ssh_config()
        ctl("stop")
        for node in self.members:
            network.ip(f"address del {address(node)}/32 dev lo")
            network.add_host(node)
        for node in self.members:
            self.start(node)

    def start(self, node: str) -> None:
        """Starts a node with the same paths as paxos-ctl, so that paxos-ctl recognises it."""
        program, settings = directory(node) / "paxos", directory(node) / "config.yaml"
        self.processes[node] = Daemon.start(
            node, node, str(program), "node", "--config", str(settings))

    def leader(self) -> str:
        """Returns the leader, or the oldest member if there is no leader."""
        leader = run_paxos("status")[0].get("leader")
        return leader if leader in self.members else self.members[0]

    def add(self) -> None:
        node = f"n{self.initial_size + len(self.added) + 1}"
        log_event(f"  add {node}")
        network.add_host(node)
        self.members.append(node)
        self._write_inventory()
        # Run paxos-ctl on the new host, so that it starts the node there.
        ctl("deploy", host=node)
        self.processes[node] = Daemon(read_pid(directory(node)))
        self.added[node] = now()
        self._finish_change()

    def remove(self, node: str) -> None:
        self.members.remove(node)
        # Running clients must know at least one of the remaining members. If even the oldest of
        # those was added during the run, give the clients time to discover it.
        oldest = self.members[0]
        if oldest in self.added:
            time.sleep(max(0, self.added[oldest] + DISCOVERY_SECONDS - now()))
        log_event(f"  remove {node}")
        self._write_inventory()
        ctl("deploy", "--remove", node, "--purge")
        if not self.processes.pop(node).has_exited(within=5):
            raise Failure(f"{node} still runs after its removal")
        self.removed.append(node)
        self._finish_change()

    def demote(self, node: str, role: str) -> None:
        response = run_paxos("members", "demote", node, "--to", role)[0]
        log_event(f"  demote {node}: {response.get('error', 'done')}")

    def promote(self, node: str) -> None:
        """Gives a demoted node all its roles back. A node without data first becomes a learner."""
        def promote_one_level() -> bool:
            role = "all" if "learner" in roles().get(node, ALL_ROLES) else "learner"
            response = run_paxos("members", "promote", node, "--to", role)[0]
            return bool(response.get("ok")) and role == "all"

        if not poll_until(60, promote_one_level):
            raise Failure(f"{node} did not get its roles back in 60 s")

    def _finish_change(self) -> None:
        self._publish_ssh_config()
        expected = {node: ALL_ROLES for node in self.members}
        if not poll_until(10, lambda: roles() == expected):
            raise Failure(f"the inventory has {self.members}, and the cluster has {roles()}")

    def _write_inventory(self) -> None:
        lines = ["all:", "  vars:", "    paxos_cluster: nemesis", "    ansible_connection: local",
                 f"    paxos_binary: {os.path.abspath('bin/paxos')}", "  hosts:"]
        for node in self.members:
            number = number_of(node)
            # A proposer id must be below 100, and a long run reaches higher node numbers.
            lines += [f"    {node}:", f"      paxos_id: {number}",
                      f"      paxos_proposer_id: {number % 100}",
                      f"      paxos_address: {address(node)}",
                      f"      paxos_port: {port_of(node)}"]
        INVENTORY.parent.mkdir(exist_ok=True)
        INVENTORY.write_text("\n".join(lines) + "\n")

    def _publish_ssh_config(self) -> None:
        """Updates the ssh_config for new clients. Running clients keep their old one."""
        shutil.copy("keys/nemesis/ssh_config", "ssh_config.new")
        os.replace("ssh_config.new", "ssh_config")
