"""Two minimal DNS servers, so that `scripts/nemesis --health` can test DNS outages.

They run in the script's own namespace, and resolve nN.nemesis.test to the address of node nN.
"""

from __future__ import annotations

import socket
import struct
from functools import partial
from pathlib import Path

from health_systems import mount
from network import address, ip
from processes import start_thread

# Each host queries the servers in this order.
NAME_SERVERS = ["10.81.0.251", "10.81.0.252"]

# The message format is that of RFC 1035.
HEADER_BYTES = 12
TYPE_A, RESPONSE_FLAGS = b"\0\1", 0x8180
# A pointer to the question's name, type A, class IN, a TTL of 0, and the length of an address.
ANSWER_PREFIX = struct.pack(">HHHIH", 0xC000 | HEADER_BYTES, 1, 1, 0, 4)


def response_to(query: bytes) -> bytes:
    # The question is a name that ends with a zero byte, and two bytes each for type and class.
    question = query[HEADER_BYTES:query.index(0, HEADER_BYTES) + 5]
    first_label, query_type = question[1:1 + question[0]].decode(), question[-4:-2]
    # Answer only IPv4 queries for a node, whose first label is a letter and a number, as in "n3".
    has_answer = query_type == TYPE_A and first_label[1:].isdigit()
    # The header repeats the query's id, and counts one question and at most one answer.
    header = query[:2] + struct.pack(">5H", RESPONSE_FLAGS, 1, int(has_answer), 0, 0)
    answer = ANSWER_PREFIX + socket.inet_aton(address(first_label)) if has_answer else b""
    return header + question + answer


def serve(server: socket.socket) -> None:
    while True:
        query, sender = server.recvfrom(512)
        server.sendto(response_to(query), sender)


def start_name_servers() -> None:
    """Starts the servers, and makes them the only ones in the run's mount namespace."""
    for server_address in NAME_SERVERS:
        # br0 is the bridge to which all simulated hosts are connected.
        ip(f"address add {server_address}/32 dev br0")
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((server_address, 53))
        start_thread(partial(serve, server))
    Path("resolv.conf").write_text("".join(f"nameserver {server}\n" for server in NAME_SERVERS))
    Path("nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files dns\n")
    for name in ("resolv.conf", "nsswitch.conf"):
        mount("--bind", name, f"/etc/{name}")
