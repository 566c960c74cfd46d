"""Sets up the cluster for one sequence of scripts/operations.

This module writes the inventories and the simulated users' SSH files, starts an sshd for the nodes'
hosts, and simulates outages. All paths are relative to the sequence's folder. Ports are fixed,
because each sequence has its own network namespace. Nodes are named n1, n2, ..., and the hosts of
sidecars s1, s2, .... The operators' *keys directory* holds the cluster's CAs.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
import signal
import socket
import struct
import subprocess
from pathlib import Path
from typing import Any

from connections import PASSWORD
from credentials import Bundle
from fixtures.cluster import is_listening, wait_until
from sequence import (COMPANY_CAS, FIRST_NODE, LOCAL, PRINCIPALS, REMOTE, REMOTE_NODES, SIDECARS,
                      SYSTEM, Inventory)

NAME = "ops"
COMMAND_SECONDS_MAX = 180
SSHD_PORT, CLOSED_PORT = 22, 23
# launch.py puts the binaries next to the folder of this module.
BINARIES = Path(__file__).resolve().parents[1] / "bin"
UPGRADED_BINARY = BINARIES / "upgraded/paxos"
# An installation as root writes to these directories.
SYSTEM_DIRECTORIES = ("/etc", "/opt", "/usr/bin", "/usr/local", "/var")
# These folders and files of a node or a sidecar have no effect on access.
DATA_FOLDERS = {"log", "store"}
IRRELEVANT_FILE = re.compile(r"paxos|\..*|.*\.(log|sock|lock)|person\..*")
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


def listening_pid(path: Path) -> int:
    """Returns the process that listens on a Unix socket. A node's pid file names its supervisor."""
    with socket.socket(socket.AF_UNIX) as stream:
        stream.connect(str(path))
        credentials = stream.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
    pid, _uid, _gid = struct.unpack("iII", credentials)
    return int(pid)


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
    """Starts one sshd for all hosts."""
    here = Path.cwd()
    hide_system_directories()
    Path("/run/sshd").mkdir()
    Path("sshd_known_hosts").write_text(f"* {public_key('sshd')}\n")
    Path("sshd_config").write_text(
        f"ListenAddress 0.0.0.0\nHostKey {key_file('sshd')}\nStrictModes no\nPidFile none\n"
        f"AuthorizedKeysFile {key_file('root')}.pub\nAuthenticationMethods publickey\n"
        f"PermitUserRC no\nSetEnv HOME={here}\n")
    run("/usr/sbin/sshd", "-f", f"{here}/sshd_config", "-E", f"{here}/sshd.log")
    wait_until("sshd listens", lambda: is_listening(SSHD_PORT))


def write_login_config(unreachable: tuple[str, ...]) -> None:
    """Writes the ssh_config for logging in to the hosts. The `unreachable` ones refuse at once."""
    text = (f"IdentityFile {key_file('root')}\nIdentitiesOnly yes\n"
            f"KexAlgorithms curve25519-sha256\nCiphers aes128-gcm@openssh.com\n"
            f"UserKnownHostsFile {Path.cwd()}/sshd_known_hosts\nGlobalKnownHostsFile none\n")
    for node in REMOTE_NODES:
        # Each host has its own address, or else paxos-ctl would use one connection for all.
        port = CLOSED_PORT if node in unreachable else SSHD_PORT
        text += f"Host {node}\nHostName 127.0.1.{node[1:]}\nPort {port}\n"
    Path("login_config.new").write_text(text)
    Path("login_config.new").replace("login_config")


class Cluster:
    """The nodes and sidecars of one sequence of commands.

    `layout` says how paxos-ctl installs the nodes: all locally (LOCAL), the first one as root over
    SSH (SYSTEM), or all three over SSH (REMOTE).
    """

    def __init__(self, layout: str) -> None:
        self.layout = layout
        self.node_socket = self.directory(FIRST_NODE) / "paxos.sock"
        self.down: dict[str, int] = {}  # the process IDs of the suspended nodes
        self.known_hosts: set[str] = set()
        self.members = list(REMOTE_NODES) if layout == REMOTE else []
        for folder in ("users", "inventory", "keys"):
            Path(folder).mkdir(mode=0o700)
        Path("password").touch(mode=0o600)
        Path("password").write_text(PASSWORD)
        if layout != LOCAL:
            start_sshd()

    def directory(self, node: str) -> Path:
        if self.layout == SYSTEM and node == FIRST_NODE:
            return Path(f"/var/lib/paxos/{NAME}")
        return Path(f"state/paxos/{NAME}/{node}").absolute()

    def preinstall_binary(self) -> None:
        """Links the binary into each remote node's directory, which saves three uploads."""
        if self.layout == REMOTE:
            for node in REMOTE_NODES:
                self.directory(node).mkdir(mode=0o700, parents=True, exist_ok=True)
                os.link(BINARIES / "paxos-ctl", self.directory(node) / "paxos")

    def running_binaries(self) -> dict[str, bool]:
        """Returns, for each running node and sidecar, whether it runs the upgraded binary."""
        pid_files = {node: self.directory(node) / "paxos.pid" for node in self.members}
        pid_files.update({host: sidecar_directory(host) / "sidecar.pid" for host in SIDECARS})
        is_upgraded = {}
        for host, path in pid_files.items():
            try:
                size = Path(f"/proc/{path.read_text().split()[0]}/exe").stat().st_size
            except (FileNotFoundError, IndexError):
                continue
            is_upgraded[host] = size == UPGRADED_BINARY.stat().st_size
        return is_upgraded

    def files_digest(self) -> bytes:
        """Returns a digest of the credentials and settings of all hosts and applications.

        A restart changes the digest too, because it includes the pid files.
        """
        folders = [Path("applications"), Path("state"), self.directory(FIRST_NODE),
                   Path("system/etc/upper")]
        paths = [Path("users/known_hosts")]
        for folder in folders:
            for parent, subfolders, names in os.walk(folder):
                subfolders[:] = sorted(set(subfolders) - DATA_FOLDERS)
                paths += [Path(parent, name) for name in sorted(names)
                          if not IRRELEVANT_FILE.fullmatch(name)]
        digest = hashlib.sha256()
        for path in paths:
            # A node may delete a temporary file at any time.
            with contextlib.suppress(FileNotFoundError):
                digest.update(bytes(path) + path.read_bytes())
        return digest.digest()

    def active_bundles(self) -> dict[str, Bundle]:
        """Returns the trust bundle that each member uses, for the members that have one."""
        paths = {node: self.directory(node) / "bundle.kept" for node in self.members}
        return {node: Bundle.read(path) for node, path in paths.items() if path.exists()}

    def set_outage(self, unreachable: tuple[str, ...], down: tuple[str, ...]) -> None:
        """Blocks logins to the `unreachable` hosts, and suspends the nodes that are `down`.

        This replaces the previous outage, so two empty tuples end it.
        """
        if self.layout != LOCAL:
            write_login_config(unreachable)
        for node in set(down) - set(self.down):
            self.down[node] = listening_pid(self.directory(node) / "paxos.sock")
            os.kill(self.down[node], signal.SIGSTOP)
        for node in set(self.down) - set(down):
            os.kill(self.down.pop(node), signal.SIGCONT)

    def try_to_make_leader(self, node: str) -> None:
        subprocess.run(["paxos", "--socket", str(self.node_socket), "leader", "transfer", node],
                       capture_output=True, timeout=COMMAND_SECONDS_MAX)

    def has_leader(self, node: str) -> bool:
        path = self.directory(node) / "paxos.sock"
        command = ["paxos", "--socket", str(path), "status", "--json"]
        response = subprocess.run(command, capture_output=True, timeout=COMMAND_SECONDS_MAX)
        return bool(json.loads(response.stdout).get("leader"))

    def refresh_members(self) -> None:
        """Asks the first node for the members. Keeps the last list if that node is not running."""
        if self.layout != REMOTE:
            command = ["paxos", "--socket", str(self.node_socket), "members", "--json"]
            response = subprocess.run(command, capture_output=True, timeout=COMMAND_SECONDS_MAX)
            if response.returncode == 0:
                self.members = [member["name"] for member in json.loads(response.stdout)["members"]]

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
