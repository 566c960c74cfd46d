#!/usr/bin/env python3
"""Runs three local nodes against their worst client.

    scripts/worst-client.py flood      the dearest legal requests, as fast as they are taken:
                                       as a batch, at etcd's port and from the Python client.
                                       --only reads or writes; --rate limits the writes
    scripts/worst-client.py delete     half of the keys are deleted at once, under 1,000 watches
    scripts/worst-client.py replay --old OLD_PAXOS_CTL
                                       a log of an earlier release with a transaction that stops it

The leader must stay, eight locks of another user must be kept, and memory must stay within the
bound of docs/reference/limits.md. In a flood, `paxos users` must put the worst client first.
Beside writes with a rate, another user's p99 must stay within three times that of the idle cluster.
The programs are those in --programs, by default target/release.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any, Callable, Iterable, Iterator

NODES = ("node1", "node2", "node3")
MIB = 1 << 20
STORE_BYTES_MAX = 512 * MIB
MEMORY_BOUND = 2 * STORE_BYTES_MAX + 192 * MIB
LOCKS = 8
WATCHES = 1000
# As many as three levels of a transaction can each hold.
WIDTH = 42
# For any one command.
PATIENCE = 600
RATE = "{writes_per_second: 200, bytes_per_second: 1MiB}"
# The worst client: with its certificate, and as a user of the sidecar.
TENANTS = ("app", "via:operator/app")
READS = ("many reads", "lists", "sorted reads")
ROOT = Path(__file__).resolve().parent.parent
PYTHON_WRITER = """
import asyncio, contextlib, paxos.aio
client = paxos.aio.Client("keys/people/app.ssh_config")
async def write(key):
    while True:
        with contextlib.suppress(paxos.Error):
            await client.put(key, "v")
            print('"ok":true', flush=True)
async def main():
    await asyncio.gather(*(write(f"app/p/{number}") for number in range(16)))
asyncio.run(main())
"""

Json = Any


class Failed(Exception):
    """The cluster has broken a promise."""


def key(number: int) -> str:
    return f"app/k/{number:07d}"


def nested(operations: list[Json]) -> Json:
    while len(operations) > WIDTH:
        groups = range(0, len(operations), WIDTH)
        operations = [{"op": "txn", "then": operations[at : at + WIDTH]} for at in groups]
    return {"then": operations}


def comparing(compares: list[Json]) -> Json:
    groups = range(0, len(compares), WIDTH)
    inner = [{"op": "txn", "if": compares[at : at + WIDTH]} for at in groups]
    return nested([*inner, {"op": "put", "key": "app/done", "value": "1"}])


def exists(prefix: str) -> Json:
    return {"prefix": prefix, "version": 0, "is": ">"}


def line(txn: Json) -> bytes:
    return b"txn '%s'\n" % json.dumps(txn, separators=(",", ":")).encode()


def puts(keys: Iterable[str]) -> bytes:
    return line(nested([{"op": "put", "key": name, "value": "v"} for name in keys]))


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Cluster:
    """Three nodes in the working directory, and the users `app` and `db`."""

    def __init__(self, programs: Path) -> None:
        self.program = str(programs / "paxos")
        self.controller = str(programs / "paxos-ctl")
        self.children: list[subprocess.Popen[bytes]] = []

    def ctl(self, *words: str, program: str | None = None) -> str:
        return self.output([program or self.controller, *words])

    def output(self, command: list[str], given: bytes = b"") -> str:
        done = subprocess.run(command, input=given, capture_output=True, timeout=PATIENCE)
        if done.returncode not in (0, 2):
            raise Failed(f"{' '.join(command)}: {done.stderr.decode()[-2000:]}")
        return done.stdout.decode()

    def deploy(self, program: str | None = None) -> None:
        inventory = re.sub(r"    paxos_settings:\n(      .*\n)+", "", self.ctl("init", "--local"))
        limit = f"  vars:\n    paxos_settings: {{store_bytes_max: {STORE_BYTES_MAX // MIB}MiB}}\n"
        Path("main.yaml").write_text(inventory.replace("  vars:\n", limit, 1))
        self.ctl("deploy", "--yes", program=program)
        for user in ("app", "db"):
            self.ctl("keys", "issue", user, "--role", f"write:{user}/", program=program)

    def limit_rate(self) -> None:
        limits = ", ".join(f'"{tenant}": {RATE}' for tenant in TENANTS)
        inventory, added = Path("main.yaml"), f"  vars:\n    paxos_limits: {{{limits}}}\n"
        inventory.write_text(inventory.read_text().replace("  vars:\n", added, 1))
        self.ctl("deploy", "--yes")

    def paxos(self, user: str, *words: str) -> list[str]:
        config = "keys/ssh_config" if user == "operator" else f"keys/people/{user}.ssh_config"
        return [self.program, "-F", config, *words]

    def start(self, command: list[str], quiet: bool = False) -> subprocess.Popen[bytes]:
        pipe, errors = subprocess.PIPE, subprocess.DEVNULL if quiet else None
        self.children.append(subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors))
        return self.children[-1]

    def status(self, node: str) -> Json:
        return json.loads(self.output(self.paxos("operator", "--to", node, "status", "--json")))

    def fill(self, count: int) -> None:
        starts = range(0, count, 1000)
        lines = b"".join(puts(map(key, range(at, min(at + 1000, count)))) for at in starts)
        batch = self.paxos("app", "batch", "--window", "4", "--timeout", "60s")
        if self.output(batch, lines).count('"ok":true') < len(starts):
            raise Failed("not all keys were written")

    def pids(self) -> list[int]:
        return [int(path.read_text()) for path in Path("state").glob("paxos/*/*/paxos.pid")]

    def peak_memory(self) -> int:
        lines = [row for pid in self.pids() for row in open(f"/proc/{pid}/status")]
        return max(int(row.split()[1]) << 10 for row in lines if row.startswith("VmHWM"))

    def sidecar(self) -> int:
        """Starts one for both users, and gives the port of etcd's API."""
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            port: int = free.getsockname()[1]
        places = ["--socket", os.path.abspath("p.sock"), "--api-socket", os.path.abspath("h.sock")]
        etcd = ["--etcd-listen", f"127.0.0.1:{port}", "--etcd-users", os.path.abspath("users")]
        users = {it: {"rights": f"write:{it}/", "password_file": "secret"} for it in ("app", "db")}
        Path("users").write_text(json.dumps(users))
        Path("secret").write_text("secret")
        config = ["--ssh-config", "keys/ssh_config"]
        self.start([self.program, "sidecar", *config, *places, *etcd], quiet=True)
        until("the sidecar listens", lambda: is_open(port))
        return port

    def end(self) -> None:
        for child in self.children:
            child.kill()
        subprocess.run([self.controller, "destroy", "--confirm", "main"], capture_output=True)


def post(port: int, path: str, body: str, login: str = "") -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)
    connection.request("POST", path, body, {"Authorization": login, "Connection": "close"})
    return connection.getresponse()


def log_in(port: int, user: str) -> str:
    body = json.dumps({"name": user, "password": "secret"})
    return str(json.load(post(port, "/v3/auth/authenticate", body))["token"])


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def until(what: str, holds: Callable[[], bool], seconds: float = 60) -> None:
    end = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > end:
            raise Failed(f"not within {seconds:.0f} s: {what}")
        time.sleep(0.1)


def in_background(work: Callable[[], None]) -> threading.Thread:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


class Bystander:
    """Another user, who holds locks and writes one key at a time: in a batch, and at the port."""

    def __init__(self, cluster: Cluster, port: int, ttl: str) -> None:
        self.cluster, self.port = cluster, port
        self.ballots = [cluster.status(node)["ballot"] for node in NODES]
        self.holders = []
        for number in range(LOCKS):
            words = ["--to", ",".join((NODES * 2)[number % 3 :][:3]), "lock", f"db/lock{number}"]
            self.holders.append(cluster.start(cluster.paxos("db", *words, "--ttl", ttl)))
        for holder in self.holders:
            assert holder.stdout and holder.stdout.readline(), "a lock was not acquired"
        self.seconds: dict[str, list[float]] = {"in a batch": [], "at the port": []}
        self.failures: Counter[str] = Counter()
        self.has_ended = False
        self.writer = in_background(self.write)

    def write(self) -> None:
        batch = self.cluster.start(self.cluster.paxos("db", "batch", "--window", "1"))
        assert batch.stdin and batch.stdout
        login, put = log_in(self.port, "db"), json.dumps({"key": encoded("db/key")})
        while not self.has_ended:
            began = time.monotonic()
            batch.stdin.write(b"put db/key value\n")
            batch.stdin.flush()
            answer = json.loads(batch.stdout.readline())
            self.seconds["in a batch"].append(time.monotonic() - began)
            if not answer["ok"]:
                self.failures[answer["error"]["code"]] += 1
            began = time.monotonic()
            answer = json.load(post(self.port, "/v3/kv/put", put, login))
            self.seconds["at the port"].append(time.monotonic() - began)
            if "error" in answer:
                self.failures[answer["error"]] += 1
            time.sleep(0.01)

    def report(self, when: str) -> list[float]:
        """Prints the times since the last report, and gives the p99 of each way."""
        all_p99 = []
        for way, seconds in self.seconds.items():
            last, times = len(seconds) - 1, sorted(seconds)
            seconds.clear()
            median, p99, longest = (times[int(last * at)] * 1e3 for at in (0.5, 0.99, 1))
            print(f"{len(times)} puts of another user {way}, {when}:", end=" ")
            print(f"median {median:.1f} ms, p99 {p99:.1f} ms, longest {longest:.0f} ms")
            all_p99.append(p99)
        return all_p99

    def judge(self) -> list[float]:
        self.has_ended = True
        self.writer.join(PATIENCE)
        kept = sum(holder.poll() is None for holder in self.holders)
        stayed = self.ballots == [self.cluster.status(node)["ballot"] for node in NODES]
        memory, p99 = self.cluster.peak_memory(), self.report("under load")
        print(f"leader stayed: {stayed}; locks kept: {kept} of {LOCKS}")
        print(f"peak memory of a node: {memory // MIB} MiB of {MEMORY_BOUND // MIB}")
        print("failed puts of that user:", dict(self.failures))
        if not stayed or kept < LOCKS or memory > MEMORY_BOUND:
            raise Failed("see above")
        return p99


def dear_lines(keys: int, draw: random.Random) -> dict[str, list[bytes]]:
    """Lines for `batch`, by what makes them dear."""
    tens = [exists(key(draw.randrange(keys))[:-1]) for _ in range(40_000)]
    counts = [{"op": "get", "prefix": "app/k/", "keys_only": True, "limit": 1}] * 30_000
    scratch = [puts(f"app/t/{at}/{number}" for number in range(5000)) for at in range(4)]
    return {
        "compares of all keys": [line(comparing([exists("app/k/")] * max(1, (1 << 20) // keys)))],
        "many compares": [line(comparing(tens))],
        "compares beyond the budget": [line(comparing([exists("app/")] * 45_000))],
        "many reads": [line(nested(counts))],
        "puts and a delete of many keys": [*scratch, b"delete --prefix app/t/\n"],
        "large values": [b"put app/big%d %s\n" % (at, b"x" * 1_500_000) for at in range(8)],
        "lists": [b"list app/k/ --limit 1000000\n"],
    }


def dear_calls() -> dict[str, tuple[str, Json]]:
    """Calls of etcd's API, by what makes them dear."""
    kept = [{"key": encoded(f"app/big{at}"), "ignore_value": True} for at in range(8)]
    everything = {"key": encoded("app/"), "range_end": encoded("app0")}
    by_value = {**everything, "sort_target": "VALUE", "sort_order": "DESCEND", "limit": 1}
    return {
        "kept values": ("/v3/kv/txn", {"success": [{"request_put": put} for put in kept]}),
        "sorted reads": ("/v3/kv/txn", {"success": [{"request_range": by_value}] * 128}),
    }


def flood(cluster: Cluster, options: argparse.Namespace) -> None:
    cluster.deploy()
    cluster.fill(options.keys)
    port, answers = cluster.sidecar(), Counter[str]()
    lines = dear_lines(options.keys, random.Random(options.seed))
    if options.rate:
        cluster.limit_rate()
    bystander, login = Bystander(cluster, port, "5s"), log_in(port, "app")
    time.sleep(min(options.seconds, 20))
    idle = bystander.report("idle")
    end = time.monotonic() + options.seconds

    def forever(some: list[bytes]) -> Iterator[bytes]:
        while time.monotonic() < end:
            yield from some

    def is_wanted(name: str) -> bool:
        return options.only in (None, "reads" if name in READS else "writes")

    def count(name: str, client: subprocess.Popen[bytes]) -> None:
        for answer in client.stdout or ():
            answers[name] += b'"ok":true' in answer[:40] or b'"too_large"' in answer[:200]

    def send(name: str, node: str) -> None:
        words = ["--to", node, "batch", "--window", "16"]
        batch = cluster.start(cluster.paxos("app", *words), quiet=True)
        assert batch.stdin
        in_background(lambda: count(name, batch))
        try:
            batch.stdin.writelines(forever(lines[name]))
        except BrokenPipeError:
            answers["connections that ended"] += 1

    def call(name: str, path: str, body: Json) -> None:
        for text in forever([json.dumps(body).encode()]):
            try:
                with post(port, path, text.decode(), login) as response:
                    answers[f"{name} ({response.status})"] += 1
            except OSError:
                return

    for name in filter(is_wanted, lines):
        for node in NODES:
            threading.Thread(target=send, args=(name, node), daemon=True).start()
    for name, (path, body) in list(dear_calls().items()) * 8:
        if is_wanted(name):
            threading.Thread(target=call, args=(name, path, body), daemon=True).start()
    if is_wanted("puts from Python"):
        writer = cluster.start([sys.executable, "-c", PYTHON_WRITER])
        in_background(lambda: count("puts from Python", writer))
    time.sleep(options.seconds)
    users = cluster.output(cluster.paxos("operator", "users", "--json", "--timeout", "30s"))
    first = json.loads(users)["users"][0]["user"]
    print(f"first in paxos users: {first}; served to it:", dict(sorted(answers.items())))
    times = max(loaded / alone for loaded, alone in zip(bystander.judge(), idle))
    print(f"p99 under load: {times:.1f} times that of the idle cluster")
    if first not in TENANTS or (options.rate and options.only == "writes" and times > 3):
        raise Failed("see above")


def delete(cluster: Cluster, options: argparse.Namespace) -> None:
    cluster.deploy()
    cluster.fill(options.keys)
    half = options.keys // 2
    port = cluster.sidecar()
    watched = {"key": encoded("app/k/"), "range_end": encoded("app/k0")}
    watches = json.dumps({"create_request": watched}) * WATCHES
    events = post(port, "/v3/watch", watches, log_in(port, "app"))

    def read_events() -> None:
        try:
            while events.read1(MIB):
                pass
        except (OSError, http.client.HTTPException):
            return

    in_background(read_events)
    counts = (sum(cluster.status(n)["coordination"]["watchers"] for n in NODES) for _ in range(999))
    until("the watches are there", lambda: next(counts) >= WATCHES)
    bystander = Bystander(cluster, port, "15s")
    txn = line({"then": [{"op": "delete", "key": key(0), "before": key(half)}]})
    began = time.monotonic()
    answer = cluster.output(cluster.paxos("app", "batch", "--timeout", "60s"), txn)
    print(f"{half} keys deleted under {WATCHES} watches in {time.monotonic() - began:.2f} s")
    if json.loads(answer)["results"][0]["deleted"] != half:
        raise Failed(answer)
    time.sleep(min(options.seconds, 20))
    bystander.judge()


def replay(cluster: Cluster, options: argparse.Namespace) -> None:
    cluster.deploy(options.old)
    cluster.fill(30_000)
    before = cluster.output(cluster.paxos("app", "export", "app/"))
    stopper = json.dumps(comparing([exists("app/")] * 72_324), separators=(",", ":")).encode()
    sent = subprocess.run(cluster.paxos("app", "txn"), input=stopper, capture_output=True)
    print("the old nodes answer the transaction with exit code", sent.returncode)
    for pid in cluster.pids():
        program = Path(f"/proc/{pid}/exe").resolve()
        os.kill(pid, signal.SIGKILL)
        program.unlink()
        shutil.copy(cluster.program, program)
    began = time.monotonic()
    cluster.ctl("start")
    read = cluster.paxos("app", "get", "app/done")
    until("the log is replayed", lambda: subprocess.run(read, capture_output=True).returncode == 0)
    print(f"the new nodes have replayed it after {time.monotonic() - began:.1f} s")
    for node in NODES:
        after = cluster.output(cluster.paxos("app", "--to", node, "export", "app/"))
        if after.split("\n", 1)[1] != before:
            raise Failed(f"{node} has other keys than before, beside the one of the transaction")


def main() -> int:
    runs = {"flood": flood, "delete": delete, "replay": replay}
    built = ROOT / "target" / "release"
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("run", choices=runs)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=int, default=300)
    parser.add_argument("--only", choices=("reads", "writes"))
    parser.add_argument("--rate", action="store_true", help=RATE)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--programs", type=Path, default=built)
    parser.add_argument("--old", type=os.path.abspath, help="paxos-ctl of an earlier release")
    options = parser.parse_args()
    if options.run == "replay" and not options.old:
        parser.error("replay needs --old")
    cluster = Cluster(options.programs.resolve())
    with tempfile.TemporaryDirectory() as work:
        os.chdir(work)
        os.environ.pop("SSH_AUTH_SOCK", None)
        os.environ.update(XDG_STATE_HOME=f"{work}/state", PAXOS_KEYS_DIR=f"{work}/keys")
        os.environ.update(PAXOS_INVENTORY=f"{work}/main.yaml", PYTHONPATH=str(ROOT / "python"))
        try:
            runs[options.run](cluster, options)
        except Failed as failure:
            print(f"worst-client: {failure}", file=sys.stderr)
            return 1
        finally:
            cluster.end()
    return 0


if __name__ == "__main__":
    sys.exit(main())
