"""Sets up the cluster for one sequence of scripts/operations, and runs paxos-ctl on it.

This module writes the inventories and the simulated users' SSH files, starts an sshd for the nodes'
hosts, and simulates outages. All paths are relative to the sequence's folder. Ports are fixed,
because each sequence has its own network namespace. Nodes are named n1, n2, ..., and the hosts of
sidecars s1, s2, .... The operators' *keys directory* holds the cluster's CAs.
"""

from __future__ import annotations

import base64
import fcntl
import hashlib
import json
import os
import re
import select
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Callable, Iterable, NamedTuple

from connections import PASSWORD
from defects import command_line
from fixtures.cluster import read_pid
from sequence import (COMPANY_CAS, FIRST_NODE, LOCAL, PRINCIPALS, REMOTE, REMOTE_NODES, SYSTEM,
                      Inventory)

NAME = "ops"
COMMAND_SECONDS_MAX = 180
PAGE_BYTES = 4096
# An installation as root writes to these directories.
SYSTEM_DIRECTORIES = ("/etc", "/opt", "/usr/bin", "/usr/local", "/var")
# These settings save CPU and memory, and keep the leader in place on a busy machine.
SETTINGS = {"election_timeout": {"min": "1s"}, "log_segment": "8MiB",
            "ssh": {"refusal_delay": "0s"}}


def run(*args: str) -> str:
    return subprocess.run(args, check=True, stdout=subprocess.PIPE, text=True,
                          timeout=COMMAND_SECONDS_MAX).stdout


def node_port(node: str) -> int:
    return 7100 + int(node[1:])


def etcd_port(sidecar: str) -> int:
    return 2378 + int(sidecar[1:])


def sidecar_directory(host: str) -> Path:
    return Path(f"state/paxos/{NAME}/sidecar@{host}").absolute()


def key_file(name: str) -> Path:
    """Returns the path of a private key, which is generated when it is first needed."""
    path = Path("users", name).absolute()
    if not path.exists():
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "", "-f", str(path))
    return path


def public_key(name: str) -> str:
    return Path(f"{key_file(name)}.pub").read_text().strip()


def fingerprint_of(public_line: str) -> str:
    """Returns the SHA-256 fingerprint of a public key in OpenSSH's format."""
    digest = hashlib.sha256(base64.b64decode(public_line.split()[1])).digest()
    return "SHA256:" + base64.b64encode(digest).decode().rstrip("=")


class Ca(NamedTuple):
    role: str  # "root", "host", "peer" or "operator"
    stage: str  # "current", except for a second CA of the same role during a rotation
    fingerprint: str


@dataclass(frozen=True)
class Bundle:
    """A trust bundle: the signed list of trusted CAs and of revocations that every node holds."""

    cas: frozenset[Ca]
    revocations: frozenset[str]

    @staticmethod
    def read(path: Path) -> Bundle:
        text = path.read_text()
        cas = re.findall(r"^authority (\w+) (\w+) (.*)", text, re.M)
        return Bundle(frozenset(Ca(role, stage, fingerprint_of(key)) for role, stage, key in cas),
                      frozenset(re.findall(r"^revoked (.*)", text, re.M)))

    def keys(self) -> set[str]:
        """Returns the fingerprints of the trusted CAs."""
        return {ca.fingerprint for ca in self.cas}


def hide_system_directories() -> None:
    """Mounts overlays, so that an installation as root does not change the real machine."""
    here = Path.cwd()
    for directory in SYSTEM_DIRECTORIES:
        layer = here / "system" / Path(directory).name
        for part in ("upper", "work"):
            (layer / part).mkdir(parents=True)
        run("mount", "--no-mtab", "-t", "overlay", "overlay", directory, "-o",
            f"lowerdir={directory},upperdir={layer}/upper,workdir={layer}/work")


def start_sshd() -> None:
    """Starts one sshd for all hosts. A login fails while the file unreachable/HOST exists."""
    here = Path.cwd()
    hide_system_directories()
    Path("/run/sshd").mkdir()
    Path("sshd_known_hosts").write_text(f"* {public_key('sshd')}\n")
    Path("sshd_config").write_text(
        f"ListenAddress 0.0.0.0\nHostKey {key_file('sshd')}\nStrictModes no\nPidFile none\n"
        f"AuthorizedKeysFile {key_file('root')}.pub\nAuthenticationMethods publickey\n"
        f"PermitUserRC no\nSetEnv HOME={here}\n")
    Path("login_config").write_text(
        f"IdentityFile {key_file('root')}\nIdentitiesOnly yes\nKexAlgorithms curve25519-sha256\n"
        f"Ciphers aes128-gcm@openssh.com\nConnectionAttempts 10\n"
        f"UserKnownHostsFile {here}/sshd_known_hosts\nGlobalKnownHostsFile none\n"
        # Each host has its own address, or else paxos-ctl would use one connection for all.
        + "".join(f"Host {node}\nHostName 127.0.1.{node[1:]}\n" for node in REMOTE_NODES)
        + f"Match exec \"test -e {here}/unreachable/%n\"\nProxyCommand false\n")
    run("/usr/sbin/sshd", "-f", f"{here}/sshd_config", "-E", f"{here}/sshd.log")


class Cluster:
    """The nodes and sidecars of one sequence of commands.

    `layout` says how paxos-ctl installs the nodes: all locally (LOCAL), the first one as root over
    SSH (SYSTEM), or all three over SSH (REMOTE).
    """

    def __init__(self, layout: str) -> None:
        self.layout = layout
        self.node_socket = self.directory(FIRST_NODE) / "paxos.sock"
        self.down: tuple[str, ...] = ()
        self.known_hosts: set[str] = set()
        for folder in ("users", "inventory", "keys", "unreachable"):
            Path(folder).mkdir(mode=0o700)
        Path("password").touch(mode=0o600)
        Path("password").write_text(PASSWORD)
        if layout != LOCAL:
            start_sshd()

    def directory(self, node: str) -> Path:
        if self.layout == SYSTEM and node == FIRST_NODE:
            return Path(f"/var/lib/paxos/{NAME}")
        return Path(f"state/paxos/{NAME}/{node}").absolute()

    def active_bundles(self, nodes: Iterable[str]) -> dict[str, Bundle]:
        """Returns the trust bundle that each node uses, for the nodes that have one."""
        paths = {node: self.directory(node) / "bundle.kept" for node in nodes}
        return {node: Bundle.read(path) for node, path in paths.items() if path.exists()}

    def set_outage(self, unreachable: tuple[str, ...], down: tuple[str, ...]) -> None:
        """Blocks logins to the `unreachable` hosts, and suspends the nodes that are `down`.

        This replaces the previous outage, so two empty tuples end it.
        """
        for path in Path("unreachable").iterdir():
            path.unlink()
        for node in unreachable:
            Path("unreachable", node).touch()
        for node in set(down) - set(self.down):
            os.kill(read_pid(self.directory(node)), signal.SIGSTOP)
        for node in set(self.down) - set(down):
            os.kill(read_pid(self.directory(node)), signal.SIGCONT)
        self.down = down

    def try_to_make_leader(self, node: str) -> None:
        subprocess.run(["paxos", "--socket", str(self.node_socket), "leader", "transfer", node],
                       capture_output=True, timeout=COMMAND_SECONDS_MAX)

    def members(self) -> list[str]:
        if self.layout == REMOTE:
            return list(REMOTE_NODES)
        if not self.node_socket.exists():
            return []
        output = run("paxos", "--socket", str(self.node_socket), "members", "--json")
        return [member["name"] for member in json.loads(output)["members"]]

    def write_inventory(self, operator: str, inventory: Inventory) -> Path:
        """Writes an operator's inventory file, in Ansible's format, and returns its path."""
        nodes: dict[str, dict[str, Any]] = {
            node: {"paxos_id": int(node[1:]), "paxos_port": node_port(node)}
            for node in inventory.section("member")}
        login = {"ansible_connection": "ssh",
                 "ansible_ssh_common_args": f"-F {Path('login_config').absolute()}"}
        if self.layout == REMOTE:
            for node, variables in nodes.items():
                variables.update(login, paxos_data_dir=str(self.directory(node)))
        if self.layout == SYSTEM:
            # The inventory writes "account 4001" as "4001", and "group 4100" as "%4100".
            nodes[FIRST_NODE].update(
                login, ansible_host="127.0.0.1", ansible_user="root",
                paxos_accounts={who.replace("account ", "").replace("group ", "%"): value
                                for who, value in inventory.section("account").items()})
        sidecars: dict[str, dict[str, Any]] = {}
        for host, permissions in inventory.section("sidecar").items():
            sidecars[host] = {"paxos_sidecar_rights": permissions,
                              "paxos_sidecar_etcd_port": etcd_port(host),
                              "paxos_sidecar_settings": inventory.section("setting", host)}
            for name, value in inventory.section("user", host).items():
                sidecars[host].setdefault("paxos_sidecar_users", {})[name] = {
                    "rights": value, "password_file": str(Path("password").absolute())}
        shared = {
            "paxos_cluster": NAME, "ansible_connection": "local", "paxos_address": "127.0.0.1",
            "paxos_http": "off", "paxos_settings": SETTINGS,
            "paxos_people": {name: {"rights": value, "key": public_key(name)}
                             for name, value in inventory.section("person").items()},
            "paxos_user_cas": {ca: {"key": public_key(f"{ca}-ca"),
                                    "principals": inventory.section("ca", ca)}
                               for ca in COMPANY_CAS if inventory.section("ca", ca)}}
        path = Path(f"inventory/{operator}.yaml")
        path.write_text(json.dumps({"all": {"vars": shared, "hosts": nodes},
                                    "paxos_sidecars": {"hosts": sidecars}}, indent=1))
        return path

    def employee_certificate(self, company: str) -> str:
        """Returns a certificate with all principals, signed by a company's own CA."""
        path = Path(f"{key_file(company)}-cert.pub")
        if not path.exists():
            run("ssh-keygen", "-q", "-s", str(key_file(f"{company}-ca")), "-I", "employee",
                "-n", ",".join(PRINCIPALS), "-V", "-5m:+1d", f"{key_file(company)}.pub")
        return path.read_text()

    def ssh_config(self, login: str, node: str, key: str, certificate: str | None) -> str:
        """Writes an ssh_config for logging in to one node with this key, and returns its path."""
        path = Path("users", login).absolute()
        lines = [f"Host {node}", "HostName 127.0.0.1", f"Port {node_port(node)}",
                 f"HostKeyAlias {node}.{NAME}.paxos", "StrictHostKeyChecking yes",
                 f"UserKnownHostsFile {path.parent}/known_hosts", "GlobalKnownHostsFile none",
                 "KexAlgorithms curve25519-sha256", "BatchMode yes", "IdentitiesOnly yes",
                 f"IdentityFile {key_file(key)}"]
        if certificate:
            Path(f"{path}-cert.pub").write_text(certificate)
            lines.append(f"CertificateFile {path}-cert.pub")
        path.write_text("\n  ".join(lines) + "\n")
        return str(path)

    def distribute_known_hosts(self) -> None:
        """Gives the users every host CA that any copy of the keys directory has listed."""
        lines = {line for path in Path("keys").glob("*/known_hosts")
                 for line in path.read_text().splitlines() if line.startswith("@cert-authority")}
        if not lines <= self.known_hosts:
            self.known_hosts |= lines
            Path("known_hosts").write_text("\n".join(sorted(self.known_hosts)) + "\n")
            Path("known_hosts").replace("users/known_hosts")


class Controller:
    """A running paxos-ctl, whose standard input is a terminal so that it asks for confirmation.

    Its output goes into a pipe that holds a single write. The process therefore cannot run far
    ahead of the reader, and a signal arrives near the chosen step even on a busy machine.
    """

    defect = ""  # the bug to simulate, if any; see defects.py

    def __init__(self, args: list[str]) -> None:
        # With O_DIRECT, each write takes a whole page of the pipe, which has only one page.
        self.pipe, writer = os.pipe2(os.O_DIRECT | os.O_CLOEXEC)
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, PAGE_BYTES)
        self.keyboard, terminal = os.openpty()
        self.process = subprocess.Popen(command_line(args, self.defect), stdin=terminal,
                                        stdout=writer, stderr=writer)
        os.close(writer)
        os.close(terminal)
        self.output = ""

    def read_until(self, condition: Callable[[], bool]) -> bool:
        """Collects output until `condition` holds. Returns False if the output ends first."""
        deadline = time.monotonic() + COMMAND_SECONDS_MAX
        while not condition():
            if not select.select([self.pipe], [], [], max(0, deadline - time.monotonic()))[0]:
                raise TimeoutError(f"paxos-ctl hangs after printing: {self.output}")
            data = os.read(self.pipe, 1 << 16)
            if not data:
                return False
            self.output += data.decode(errors="replace")
        return True

    def is_prompting(self) -> bool:
        return self.output.endswith("[y/N] ")

    def confirm(self) -> None:
        self.output += "yes\n"
        os.write(self.keyboard, b"yes\n")

    def wait(self) -> int:
        self.read_until(lambda: False)
        status = self.process.wait(COMMAND_SECONDS_MAX)
        os.close(self.pipe)
        os.close(self.keyboard)
        return status
