#!/usr/bin/env python3
"""Generates load through etcd's API and `paxos batch`, for the training run of scripts/optimise.

That script uses profile-guided optimisation: code that the training run never executes is optimised
for size instead of speed. This program needs a running cluster in PAXOS_SSH_CONFIG, and writes its
files into the current folder. It implements just enough of HTTP/2 (RFC 9113), its header
compression HPACK (RFC 7541) and Protocol Buffers to need no gRPC library.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import subprocess

from fixtures.cluster import free_ports, is_listening, wait_until

CLIENTS, ROUNDS, WATCHERS = 32, 100, 50
RUN_SECONDS, STOP_SECONDS = 600, 60
VALUE = b"v" * 256

# HTTP/2's frame types and flags.
DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
END_STREAM, ACK, END_HEADERS = 1, 1, 4
FRAME_HEADER_BYTES = 9
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
INITIAL_WINDOW_SETTING = b"\0\4"
# The flow control window is so large that it never needs an update.
WINDOW = (1 << 30).to_bytes(4, "big")

# Request headers in HPACK: ":method POST" and ":scheme http"; the name ":path"; "te: trailers".
POST_OVER_HTTP, PATH_NAME, TE_TRAILERS = b"\x83\x86", b"\x04", b"\0\x02te\x08trailers"
# The first request adds :authority and content-type to HPACK's table. Later ones refer to them.
NEW_HEADERS, REPEATED_HEADERS = b"\x41\x09127.0.0.1\x5f\x10application/grpc", b"\xbf\xbe"

# Field numbers in etcd's messages (rpc.proto).
KEY, RANGE_END, PUT_VALUE = 1, 2, 2
TXN_COMPARE, TXN_SUCCESS, TXN_FAILURE = 1, 2, 3
COMPARE_KEY, OPERATION_PUT, WATCH_CREATE = 3, 2, 1


def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return len(body).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + body


def field(number: int, value: bytes) -> bytes:
    """Encodes a length-delimited Protocol Buffers field of less than 16 KiB."""
    tag = number << 3 | 2  # 2 is the wire type "length-delimited"
    high, low = divmod(len(value), 128)
    varint_length = [low | 128, high] if high else [low]
    return bytes([tag, *varint_length]) + value


class Connection:
    """A gRPC connection that makes one call at a time, and discards the responses."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        # `send` adds 2 before each call, because a client's streams have the ids 1, 3, 5 and so on.
        self.stream = -1
        self.received_bytes = 0
        writer.write(PREFACE + frame(SETTINGS, 0, 0, INITIAL_WINDOW_SETTING + WINDOW))
        writer.write(frame(WINDOW_UPDATE, 0, 0, WINDOW))

    def send(self, method: bytes, message: bytes) -> None:
        self.stream += 2
        path = b"/etcdserverpb." + method
        common = REPEATED_HEADERS if self.stream > 1 else NEW_HEADERS
        headers = POST_OVER_HTTP + PATH_NAME + bytes([len(path)]) + path + common + TE_TRAILERS
        # gRPC's prefix is a zero byte for "not compressed", and four bytes of length.
        body = frame(DATA, END_STREAM, self.stream, len(message).to_bytes(5, "big") + message)
        self.writer.write(frame(HEADERS, END_HEADERS, self.stream, headers) + body)

    async def call(self, method: bytes, message: bytes) -> None:
        self.send(method, message)
        has_response = False
        while True:
            header = await self.reader.readexactly(FRAME_HEADER_BYTES)
            length, kind, flags = int.from_bytes(header[:3], "big"), header[3], header[4]
            await self.reader.readexactly(length)
            if kind == DATA:
                has_response = True
                self.received_bytes += length
            elif kind == SETTINGS and not flags & ACK:
                self.writer.write(frame(SETTINGS, ACK, 0, b""))
            elif kind == HEADERS and flags & END_STREAM:
                # The trailers end the call. If no message came before them, they report an error.
                if not has_response:
                    raise SystemExit(f"training: the sidecar refused {method.decode()}")
                return


def prefix_range(prefix: bytes) -> bytes:
    """Encodes the range of all keys under PREFIX/. In ASCII, "0" follows "/"."""
    return field(KEY, prefix + b"/") + field(RANGE_END, prefix + b"0")


async def use_keys(connection: Connection, client: int) -> None:
    """Puts and gets keys. Every 20th get lists a prefix, and every 4th round has a transaction."""
    for index in range(ROUNDS):
        key = field(KEY, b"etcd/%d/%d" % (client, index))
        await connection.call(b"KV/Put", key + field(PUT_VALUE, VALUE))
        await connection.call(b"KV/Range", key if index % 20 else prefix_range(b"etcd/%d" % client))
        if index % 4 == 0:
            watched = b"watched/%d/%d" % (client, index)
            put = field(OPERATION_PUT, field(KEY, watched) + field(PUT_VALUE, VALUE))
            # The condition's result does not matter, because both branches have the same put.
            compare = field(TXN_COMPARE, field(COMPARE_KEY, watched))
            branches = field(TXN_SUCCESS, put) + field(TXN_FAILURE, put)
            await connection.call(b"KV/Txn", compare + branches)


async def use_etcd(port: int, tls: ssl.SSLContext | None) -> None:
    opened = [Connection(*await asyncio.open_connection("127.0.0.1", port, ssl=tls))
              for _ in range(CLIENTS + WATCHERS)]
    clients, watchers = opened[:CLIENTS], opened[CLIENTS:]
    request = field(WATCH_CREATE, prefix_range(b"watched"))
    watches = [asyncio.create_task(watcher.call(b"Watch/Watch", request)) for watcher in watchers]
    await asyncio.gather(*map(use_keys, clients, range(CLIENTS)))
    if any(watcher.received_bytes < len(VALUE) for watcher in watchers):
        raise SystemExit("training: a watcher got no event")
    for watch in watches:
        watch.cancel()
    for connection in opened:
        connection.writer.transport.abort()


def train_sidecar(flags: list[str], tls: ssl.SSLContext | None) -> None:
    [port] = free_ports(1)
    command = ["paxos", "sidecar", "--ssh-config", os.environ["PAXOS_SSH_CONFIG"], "--socket=off",
               "--api-socket=off", "--etcd-auth=none", f"--etcd-listen=127.0.0.1:{port}"]
    with subprocess.Popen(command + flags) as sidecar:
        try:
            wait_until("the sidecar listens", lambda: is_listening(port))
            asyncio.run(asyncio.wait_for(use_etcd(port, tls), RUN_SECONDS))
        finally:
            sidecar.terminate()
            try:
                sidecar.wait(STOP_SECONDS)
            finally:
                sidecar.kill()


async def use_batch(client: int) -> None:
    """Sends one line at a time, as the Python client does, and lease renewals in bursts."""
    pipe = subprocess.PIPE
    batch = await asyncio.create_subprocess_exec("paxos", "batch", stdin=pipe, stdout=pipe)

    async def request(line: bytes, times: int = 1) -> bytes:
        assert batch.stdin and batch.stdout
        batch.stdin.write((line + b"\n") * times)
        response = [await batch.stdout.readline() for _ in range(times)][-1]
        if b'"ok":true' not in response:
            raise SystemExit(f"training: batch answered {response!r}")
        return response

    for index in range(ROUNDS):
        lease = (await request(b"lease grant 1m")).split(b'"lease":"')[1].split(b'"')[0]
        await request(b"put batch/%d/%d %s" % (client, index, VALUE))
        await request(b"get batch/%d/%d" % (client, index))
        await request(b"lease renew " + lease, times=4)
    await batch.communicate(b"\n")


async def train_batch() -> None:
    await asyncio.wait_for(asyncio.gather(*map(use_batch, range(CLIENTS))), RUN_SECONDS)


def main() -> None:
    # Create a CA, and one certificate that both the sidecar and the clients use.
    new_certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for options in ["-subj /CN=ca -keyout ca.key -out ca.pem",
                    "-subj /CN=training -keyout tls.key -out tls.pem -CA ca.pem -CAkey ca.key "
                    "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"]:
        subprocess.run(f"{new_certificate} {options}".split(), check=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations("ca.pem")
    tls.load_cert_chain("tls.pem", "tls.key")
    tls.set_alpn_protocols(["h2"])
    train_sidecar([], None)
    train_sidecar(["--etcd-cert=tls.pem", "--etcd-key=tls.key", "--etcd-client-ca=ca.pem"], tls)
    asyncio.run(train_batch())


if __name__ == "__main__":
    main()
