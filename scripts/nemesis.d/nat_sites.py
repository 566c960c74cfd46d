"""Builds the network of `scripts/nemesis --nat`: an office behind a NAT router, and hosts outside.

Each host is a network namespace with an sshd. paxos-ctl runs in the script's own namespace, which
plays the public network. The router forwards one port to each sshd in the office, and drops all
other connections from outside.
"""

from __future__ import annotations

import json
import socket
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from shutil import which

import network
from cluster import INVENTORY, directory
from fixtures.cluster import Failure, poll_until
from network import address, enter_host, ip, nft, number_of, on_host
from processes import spawn

ROUTER = network.CLIENT_HOSTS[0]  # this mode has no client hosts, so the router uses one
# The address prefixes of the office, and of the router's changing public address.
OFFICE, PUBLIC = "192.168.7", "10.81.9"
# The router forwards the port FORWARDED_BASE + N to the sshd of node nN.
FORWARDED_BASE = 2200
NODE_PORT = 7022
ROUTER_RULES = """table ip router {
    chain inbound { type nat hook prerouting priority -100; }
    chain outbound { type nat hook postrouting priority 100; }
    chain input { type filter hook input priority 0; policy drop; }
    chain forward {
        type filter hook forward priority 0; policy drop
        iifname office oifname office accept
        ct state established accept
        ct status dnat accept
        iifname office ct state new accept
    }
}"""
NETLINK_NETFILTER = 12
NETLINK_HEADER_BYTES = 16
# The netlink message of `conntrack -F`, which empties the table of tracked connections. It is
# IPCTNL_MSG_CT_DELETE without a connection, with the flags NLM_F_REQUEST and NLM_F_ACK.
FLUSH = struct.pack("=IHHIIBBH", 20, 0x102, 5, 1, 0, socket.AF_INET, 0, 0)


def private_address(node: str) -> str:
    return f"{OFFICE}.{node[1:]}"


class Sites:
    def __init__(self) -> None:
        self.office: list[str] = []
        self.outside: list[str] = []
        self._public = 0  # the last byte of the public address, once there is one
        network.make_hub()
        network.add_host(ROUTER)
        ip(f"-n {ROUTER} link add office address 02:00:00:00:00:02 up type bridge")
        ip(f"-n {ROUTER} address add {OFFICE}.254/24 dev office")
        # Route the office's addresses to the router, which silently drops new connections.
        ip(f"route add {OFFICE}.0/24 via {address(ROUTER)}")
        nft(ROUTER, ROUTER_RULES)
        # Without tcp_loose=0, Linux would resume tracking a connection after `forget_connections`.
        settings = ("cd /proc/sys/net && echo 1 >ipv4/ip_forward"
                    " && echo 0 >netfilter/nf_conntrack_tcp_loose")
        subprocess.run(on_host(ROUTER, "sh", "-c", settings), check=True)
        self.change_public_address()
        prepare_logins()

    def members(self) -> list[str]:
        return self.office + self.outside

    def forget_connections(self) -> None:
        """Makes the router forget all connections, which silently breaks them."""
        def flush() -> None:
            enter_host(ROUTER)
            with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:
                kernel.send(FLUSH)
                if error := struct.unpack_from("=i", kernel.recv(4096), NETLINK_HEADER_BYTES)[0]:
                    raise Failure(f"the router keeps its connections: error {-error}")

        with ThreadPoolExecutor(1) as thread:
            thread.submit(flush).result()

    def change_public_address(self) -> None:
        if self._public:
            ip(f"-n {ROUTER} address del {PUBLIC}.{self._public}/32 dev eth0")
        self._public += 1
        ip(f"-n {ROUTER} address add {PUBLIC}.{self._public}/32 dev eth0")
        nft(ROUTER, "flush chain ip router outbound; add rule ip router outbound oifname eth0"
            f" snat to {PUBLIC}.{self._public} random")
        self.forget_connections()

    def add(self, node: str, is_in_office: bool) -> None:
        """Creates a node's host, starts its sshd, and adds it to the inventory."""
        if is_in_office:
            ip(f"netns add {node}")
            ip(f"-n {ROUTER} link add to-{node} type veth peer name eth0 netns {node}")
            ip(f"-n {ROUTER} link set to-{node} master office up")
            for command in (f"address add {private_address(node)}/24 dev eth0", "link set eth0 up",
                            "link set lo up", f"route add default via {OFFICE}.254"):
                ip(f"-n {node} {command}")
            nft(ROUTER, f"add rule ip router inbound ip daddr {address(ROUTER)} tcp dport"
                f" {FORWARDED_BASE + number_of(node)} dnat to {private_address(node)}:22")
        else:
            network.add_host(node)
            ip(f"-n {node} route add {OFFICE}.0/24 via {address(ROUTER)}")
        spawn(f"sshd-{node}", node, which("sshd") or "sshd", "-D", "-e", "-f",
              str(Path("sshd_config").absolute()))
        if not poll_until(10, lambda: "listening" in Path(f"sshd-{node}.log").read_text()):
            raise Failure(f"the sshd of {node} does not start")
        (self.office if is_in_office else self.outside).append(node)
        self._write_inventory()

    def remove(self, node: str) -> None:
        """Removes a node from the inventory. Its host remains."""
        (self.office if node in self.office else self.outside).remove(node)
        self._write_inventory()

    def _write_inventory(self) -> None:
        hosts = {node: {"paxos_id": number_of(node), "ansible_host": address(node),
                        "paxos_data_dir": str(directory(node))} for node in self.members()}
        # paxos-ctl reaches an office node through the router's forwarded port. Outside peers cannot
        # connect to it, so it must open the connections itself (paxos_dials_out).
        for node in self.office:
            hosts[node].update(ansible_host=address(ROUTER), paxos_address=private_address(node),
                               ansible_port=FORWARDED_BASE + number_of(node), paxos_dials_out=True)
        # Limit the history of changes, or else the snapshots would contain every large write.
        shared = {"paxos_cluster": "nemesis", "paxos_settings": {"history_bytes_max": "16MiB"},
                  "ansible_ssh_common_args": f"-F {Path('login_config').absolute()}"}
        INVENTORY.parent.mkdir(exist_ok=True)
        INVENTORY.write_text(json.dumps({"all": {"vars": shared, "hosts": hosts}}, indent=1))


def prepare_logins() -> None:
    """Creates the keys and the configuration for ssh and sshd, in the run's folder."""
    here = Path.cwd()
    Path("/run/sshd").mkdir(mode=0o755)
    for key in ("host_key", "login_key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key], check=True)
    Path("known_hosts").write_text(f"* {Path('host_key.pub').read_text()}")
    Path("sshd_config").write_text(
        f"HostKey {here}/host_key\nAuthorizedKeysFile {here}/login_key.pub\nStrictModes no\n"
        f"AuthenticationMethods publickey\nPidFile none\nPermitUserRC no\nSetEnv HOME={here}\n")
    Path("login_config").write_text(
        f"IdentityFile {here}/login_key\nIdentitiesOnly yes\nKexAlgorithms curve25519-sha256\n"
        f"UserKnownHostsFile {here}/known_hosts\nGlobalKnownHostsFile none\n")
