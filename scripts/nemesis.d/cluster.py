"""The nodes: deployed by paxos-ctl from an inventory, each in its own network namespace."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import network
from fixtures.cluster import Failure, poll_until, read_pid
from network import HUB, address, inside
from processes import Daemon, note, now
from records import Json

INVENTORY = Path("inventory/nemesis.yaml")
# A node's port is this plus its id: the founders are deployed on one host.
PORT_BASE = 24800
ALL_ROLES = {"proposer", "acceptor", "learner"}
# Running clients need this long to learn of a new member: docs/run/operations.md, "Members".
LEARNING_SECONDS = 60


def paxos(*words: str) -> list[Json]:
    """Runs the local program on the hub, and returns its lines of JSON: at least one."""
    ran = subprocess.run(["bin/paxos", "-F", "ssh_config", *words, "-o", "json"],
                         capture_output=True, text=True, timeout=70)
    return [json.loads(line) for line in ran.stdout.splitlines()] or [{"error": {}}]


def ctl(*words: str, host: str = HUB) -> None:
    ran = subprocess.run(inside(host, "bin/paxos-ctl", *words, "--yes", str(INVENTORY)),
                         capture_output=True, text=True, timeout=180)
    with open("paxos-ctl.log", "a") as log:
        log.write(f"$ paxos-ctl {' '.join(words)}\n{ran.stdout}{ran.stderr}")
    if ran.returncode != 0:
        raise Failure(f"paxos-ctl {' '.join(words)}: exit {ran.returncode}: {ran.stderr.strip()}")


def roles() -> dict[str, set[str]]:
    """The members, as the cluster reports them."""
    return {it["name"]: set(it["roles"]) for it in paxos("members")[0].get("members", [])}


def directory(node: str) -> Path:
    return Path("state/paxos/nemesis", node).absolute()


class Cluster:
    def __init__(self, size: int) -> None:
        self.size = size
        self.members = [f"n{number}" for number in range(1, size + 1)]  # the oldest first
        self.processes: dict[str, Daemon] = {}
        self.added: dict[str, float] = {}  # with the time
        self.removed: list[str] = []

    def found(self) -> None:
        """paxos-ctl starts local nodes on its own host, so they begin on the hub and then move."""
        self._write_inventory()
        for node in self.members:
            network.ip(f"address add {address(node)}/32 dev lo")
        ctl("deploy")
        self._hand_out_ssh_config()
        self._raise_version()
        ctl("stop")
        for node in self.members:
            network.ip(f"address del {address(node)}/32 dev lo")
            network.add_host(node)
        for node in self.members:
            self.start(node)

    def _raise_version(self) -> None:
        """With paxos_binary in the inventory, deploy leaves the cluster at version 1."""
        status = paxos("status")[0]
        for _ in range(status["cluster_version"], max(status["cluster_versions"])):
            ctl("upgrade", "--raise")

    def start(self, node: str) -> None:
        """With the paths by which paxos-ctl recognises the process."""
        program, settings = directory(node) / "paxos", directory(node) / "config.yaml"
        self.processes[node] = Daemon.start(
            node, node, str(program), "node", "--config", str(settings))

    def leader(self) -> str:
        """The leader; the oldest member while there is none."""
        leader = paxos("status")[0].get("leader")
        return leader if leader in self.members else self.members[0]

    def add(self) -> None:
        node = f"n{self.size + len(self.added) + 1}"
        note(f"  add {node}")
        network.add_host(node)
        self.members.append(node)
        self._write_inventory()
        # On the new host, so that the node starts there.
        ctl("deploy", host=node)
        self.processes[node] = Daemon(read_pid(directory(node)))
        self.added[node] = now()
        self._finish_change()

    def remove(self, node: str) -> None:
        self.members.remove(node)
        # Running clients must know one of the members that stay.
        oldest = self.members[0]
        if oldest in self.added:
            time.sleep(max(0, self.added[oldest] + LEARNING_SECONDS - now()))
        note(f"  remove {node}")
        self._write_inventory()
        ctl("deploy", "--remove", node, "--purge")
        if not self.processes.pop(node).has_ended(within=5):
            raise Failure(f"{node} still runs after its removal")
        self.removed.append(node)
        self._finish_change()

    def demote(self, node: str, role: str) -> None:
        answer = paxos("members", "demote", node, "--to", role)[0]
        note(f"  demote {node}: {answer.get('error', 'done')}")

    def promote(self, node: str) -> None:
        def step() -> bool:
            role = "all" if "learner" in roles().get(node, ALL_ROLES) else "learner"
            return bool(paxos("members", "promote", node, "--to", role)[0].get("ok")
                        and role == "all")

        if not poll_until(60, step):
            raise Failure(f"{node} did not get its roles back in 60 s")

    def _finish_change(self) -> None:
        self._hand_out_ssh_config()
        wanted = {node: ALL_ROLES for node in self.members}
        if not poll_until(10, lambda: roles() == wanted):
            raise Failure(f"the inventory has {self.members}, and the cluster has {roles()}")

    def _write_inventory(self) -> None:
        lines = ["all:", "  vars:", "    paxos_cluster: nemesis", "    ansible_connection: local",
                 f"    paxos_binary: {os.path.abspath('bin/paxos')}", "  hosts:"]
        for node in self.members:
            number = int(node[1:])
            lines += [f"    {node}:", f"      paxos_id: {number}",
                      f"      paxos_proposer_id: {number % 100}",
                      f"      paxos_address: {address(node)}",
                      f"      paxos_port: {PORT_BASE + number}"]
        INVENTORY.parent.mkdir(exist_ok=True)
        INVENTORY.write_text("\n".join(lines) + "\n")

    def _hand_out_ssh_config(self) -> None:
        """For clients that start from now on. No running client is told to reload it."""
        shutil.copy("keys/nemesis/ssh_config", "ssh_config.new")
        os.replace("ssh_config.new", "ssh_config")
