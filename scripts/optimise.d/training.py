#!/usr/bin/env python3
"""Generates load through etcd's API and `paxos batch`, for the training run of scripts/optimise.

The compiler optimises code for size, and not for speed, if the training run never executes it.
This program needs a running cluster in PAXOS_SSH_CONFIG, and writes its files into the current
folder. It implements just enough of HTTP/2 (RFC 9113, RFC 7541) to need no gRPC library.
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
DATA, HEADERS, SETTINGS, WINDOW_UPDATE = 0, 1, 4, 8
END, END_HEADERS = 1, 4
WINDOW = (1 << 30).to_bytes(4, "big")


def frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return len(body).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + body


def field(number: int, value: bytes) -> bytes:
    """Encodes a Protocol Buffers field of less than 16 KiB."""
    high, low = divmod(len(value), 128)
    return bytes([number << 3 | 2, *([low | 128, high] if high else [low])]) + value


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer, self.stream = reader, writer, -1
        self.received = 0
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0, b"\0\4" + WINDOW))
        writer.write(frame(WINDOW_UPDATE, 0, 0, WINDOW))

    def send(self, method: bytes, message: bytes) -> None:
        self.stream += 2
        path = b"/etcdserverpb." + method
        # The first call adds the authority and the content type to HPACK's table of headers.
        known = b"\xbf\xbe" if self.stream > 1 else b"\x41\x09127.0.0.1\x5f\x10application/grpc"
        head = b"\x83\x86\x04" + bytes([len(path)]) + path + known + b"\0\x02te\x08trailers"
        body = frame(DATA, END, self.stream, len(message).to_bytes(5, "big") + message)
        self.writer.write(frame(HEADERS, END_HEADERS, self.stream, head) + body)

    async def call(self, method: bytes, message: bytes) -> None:
        self.send(method, message)
        is_answered = False
        while True:
            head = await self.reader.readexactly(9)
            body = await self.reader.readexactly(int.from_bytes(head[:3], "big"))
            kind, is_end = head[3], head[4] & END
            is_answered |= kind == DATA
            self.received += len(body) if kind == DATA else 0
            if kind == SETTINGS and not is_end:
                self.writer.write(frame(SETTINGS, END, 0, b""))
            elif kind == HEADERS and is_end:
                if not is_answered:
                    raise SystemExit(f"training: the sidecar refused {method.decode()}")
                return


def prefix_range(prefix: bytes) -> bytes:
    return field(1, prefix + b"/") + field(2, prefix + b"0")


async def use_keys(connection: Connection, number: int) -> None:
    for nth in range(ROUNDS):
        key = field(1, b"etcd/%d/%d" % (number, nth))
        await connection.call(b"KV/Put", key + field(2, VALUE))
        await connection.call(b"KV/Range", key if nth % 20 else prefix_range(b"etcd/%d" % number))
        if nth % 4 == 0:
            watched = b"watched/%d/%d" % (number, nth)
            put = field(2, field(1, watched) + field(2, VALUE))
            compare = field(1, field(3, watched))
            await connection.call(b"KV/Txn", compare + field(2, put) + field(3, put))


async def use_etcd(port: int, tls: ssl.SSLContext | None) -> None:
    opened = [Connection(*await asyncio.open_connection("127.0.0.1", port, ssl=tls))
              for _ in range(CLIENTS + WATCHERS)]
    watches = [asyncio.create_task(one.call(b"Watch/Watch", field(1, prefix_range(b"watched"))))
               for one in opened[CLIENTS:]]
    await asyncio.gather(*map(use_keys, opened, range(CLIENTS)))
    if any(one.received < len(VALUE) for one in opened[CLIENTS:]):
        raise SystemExit("training: a watcher got no event")
    for watch in watches:
        watch.cancel()
    for one in opened:
        one.writer.transport.abort()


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


async def use_batch(number: int) -> None:
    """Sends one line at a time, as the Python client does, and lease renewals in bursts."""
    pipe = subprocess.PIPE
    batch = await asyncio.create_subprocess_exec("paxos", "batch", stdin=pipe, stdout=pipe)

    async def request(line: bytes, times: int = 1) -> bytes:
        assert batch.stdin and batch.stdout
        batch.stdin.write((line + b"\n") * times)
        answer = [await batch.stdout.readline() for _ in range(times)][-1]
        if b'"ok":true' not in answer:
            raise SystemExit(f"training: batch answered {answer!r}")
        return answer

    for nth in range(ROUNDS):
        lease = (await request(b"lease grant 1m")).split(b'"lease":"')[1].split(b'"')[0]
        await request(b"put batch/%d/%d %s" % (number, nth, VALUE))
        await request(b"get batch/%d/%d" % (number, nth))
        await request(b"lease renew " + lease, 4)
    await batch.communicate(b"\n")


async def train_batch() -> None:
    await asyncio.wait_for(asyncio.gather(*map(use_batch, range(CLIENTS))), RUN_SECONDS)


def main() -> None:
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for rest in ["-subj /CN=ca -keyout ca.key -out ca.pem",
                 "-subj /CN=training -keyout tls.key -out tls.pem -CA ca.pem -CAkey ca.key "
                 "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"]:
        subprocess.run(f"{new} {rest}".split(), check=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations("ca.pem")
    tls.load_cert_chain("tls.pem", "tls.key")
    tls.set_alpn_protocols(["h2"])
    train_sidecar([], None)
    train_sidecar(["--etcd-cert=tls.pem", "--etcd-key=tls.key", "--etcd-client-ca=ca.pem"], tls)
    asyncio.run(train_batch())


if __name__ == "__main__":
    main()
