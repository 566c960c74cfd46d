#!/usr/bin/env python3
"""Checks that a client who sends the most expensive requests cannot harm another user.

The user `app` sends those requests to three local nodes, while the user `db` holds eight locks and
writes small values.

modes:
  flood   `app` sends expensive requests as fast as the cluster accepts them: through `paxos batch`,
          etcd's API and the Python client. `paxos users` must list `app` first. With
          `--only writes --rate`, the p99 latency of `db` may be at most three times the idle value.
  delete  `app` deletes half of the keys in one request, while 1,000 watches are open.

In both modes, the leader must not change, `db` must keep its locks, no put of `db` may fail, and no
node may use more than 2 * store_bytes_max + 192 MiB of memory.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import os
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path
from typing import Any, Callable, Iterable, Iterator

sys.dont_write_bytecode = True
from fixtures.cluster import (COMMAND_SECONDS, Failure, LocalCluster, free_ports,  # noqa: E402
                              is_listening, poll_until, wait_until)
from fixtures.programs import ROOT, Programs, add_programs_option, find_programs  # noqa: E402

MIB = 1 << 20
STORE_BYTES_MAX = 512 * MIB
MEMORY_BOUND = 2 * STORE_BYTES_MAX + 192 * MIB
SETTINGS = {"store_bytes_max": f"{STORE_BYTES_MAX // MIB}MiB"}
LOCKS = 8
WATCHES = 1000
# The most operations in one level of a nested transaction. Three levels share a limit of 128.
WIDTH = 42
RATE_LIMIT = {"writes_per_second": 200, "bytes_per_second": "1MiB"}
# The cluster knows `app` under two names: by its own certificate, and as a user of the sidecar.
APP_TENANTS = ("app", "via:operator/app")
READ_WORKLOADS = ("many reads", "lists", "sorted reads")
PYTHON_WRITER = """
import asyncio, contextlib, paxos.aio
client = paxos.aio.Client("keys/test/people/app.ssh_config")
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


def key(number: int) -> str:
    return f"app/k/{number:07d}"


def nested(operations: list[Json]) -> Json:
    """Returns one transaction with all these operations, in nested groups of WIDTH."""
    while len(operations) > WIDTH:
        groups = range(0, len(operations), WIDTH)
        operations = [{"op": "txn", "then": operations[at : at + WIDTH]} for at in groups]
    return {"then": operations}


def compare_all(compares: list[Json]) -> Json:
    """Returns a transaction that evaluates all these conditions, and writes one key."""
    groups = range(0, len(compares), WIDTH)
    inner = [{"op": "txn", "if": compares[at : at + WIDTH]} for at in groups]
    return nested([*inner, {"op": "put", "key": "app/done", "value": "1"}])


def exists(prefix: str) -> Json:
    """Returns the condition that the keys under a prefix exist. It has to scan all of them."""
    return {"prefix": prefix, "version": 0, "is": ">"}


def batch_line(txn: Json) -> bytes:
    return b"txn '%s'\n" % json.dumps(txn, separators=(",", ":")).encode()


def put_all(keys: Iterable[str]) -> bytes:
    return batch_line(nested([{"op": "put", "key": name, "value": "v"} for name in keys]))


def to_base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Cluster(LocalCluster):
    """Three nodes with the users `app` and `db`, and the clients that run in the background."""

    def __init__(self, programs: Programs) -> None:
        super().__init__(programs)
        self.children: list[subprocess.Popen[bytes]] = []

    def __exit__(self, *exception: object) -> None:
        for child in self.children:
            child.kill()
        super().__exit__(*exception)

    def set_up(self, keys: int) -> None:
        """Deploys the nodes, creates the users, and writes this many keys."""
        self.deploy(paxos_settings=SETTINGS)
        for user in ("app", "db"):
            self.ctl("keys", "issue", user, "--role", f"write:{user}/")
        starts = range(0, keys, 1000)
        lines = b"".join(put_all(map(key, range(at, min(at + 1000, keys)))) for at in starts)
        output = self.run_as("app", "batch", "--window", "4", "--timeout", "60s", stdin=lines)
        if output.count('"ok":true') < len(starts):
            raise Failure("not all keys were written")

    def command_as(self, user: str, *words: str) -> list[str]:
        config = self.config if user == "operator" else f"keys/test/people/{user}.ssh_config"
        return [str(self.programs.paxos), "-F", str(config), *words]

    def run_as(self, user: str, *words: str, stdin: bytes = b"") -> str:
        # Exit status 2 only means that the cluster is degraded.
        return self.output(*self.command_as(user, *words), stdin=stdin.decode(), statuses=(0, 2))

    def start(self, command: list[str], quiet: bool = False) -> subprocess.Popen[bytes]:
        pipe, errors = subprocess.PIPE, subprocess.DEVNULL if quiet else None
        self.children.append(subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=errors))
        return self.children[-1]

    def statuses(self) -> list[Json]:
        return [json.loads(self.run_as("operator", "--to", node, "status", "--json"))
                for node in self.nodes]

    def ballots(self) -> list[Json]:
        """Returns each node's ballot (Raft's term), which changes with every election."""
        return [status["ballot"] for status in self.statuses()]

    def peak_memory(self) -> int:
        lines = [row for node in self.nodes for row in open(f"/proc/{self.pid(node)}/status")]
        return max(int(row.split()[1]) << 10 for row in lines if row.startswith("VmHWM"))

    def start_sidecar(self) -> int:
        """Starts a sidecar that serves etcd's API to both users, and returns its port."""
        [port] = free_ports(1)
        users = {it: {"rights": f"write:{it}/", "password_file": "secret"} for it in ("app", "db")}
        Path("users").write_text(json.dumps(users))
        Path("secret").write_text("secret")
        self.start([str(self.programs.paxos), "sidecar", f"--ssh-config={self.config}",
                    f"--socket={self.folder}/p.sock", f"--api-socket={self.folder}/h.sock",
                    f"--etcd-listen=127.0.0.1:{port}", f"--etcd-users={self.folder}/users"],
                   quiet=True)
        wait_until("the sidecar listens", lambda: is_listening(port))
        return port


def post(port: int, path: str, body: str, login: str = "") -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=COMMAND_SECONDS)
    connection.request("POST", path, body, {"Authorization": login, "Connection": "close"})
    return connection.getresponse()


def log_in(port: int, user: str) -> str:
    body = json.dumps({"name": user, "password": "secret"})
    return str(json.load(post(port, "/v3/auth/authenticate", body))["token"])


def in_background(work: Callable[[], None]) -> threading.Thread:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread


class Bystander:
    """The user `db`, who holds locks, and times single puts through `batch` and etcd's API."""

    def __init__(self, cluster: Cluster, port: int, ttl: str) -> None:
        self.cluster, self.port = cluster, port
        self.ballots = cluster.ballots()
        self.holders = []
        for number in range(LOCKS):
            # Spread the holders over the nodes, by rotating the order in which they try them.
            nodes = cluster.nodes[number % 3 :] + cluster.nodes[: number % 3]
            words = ["--to", ",".join(nodes), "lock", f"db/lock{number}"]
            self.holders.append(cluster.start(cluster.command_as("db", *words, "--ttl", ttl)))
        for holder in self.holders:
            assert holder.stdout and holder.stdout.readline(), "a lock was not acquired"
        self.seconds: dict[str, list[float]] = {"through batch": [], "through etcd's API": []}
        self.failures: Counter[str] = Counter()
        self.has_ended = self.has_written_throughout = False
        self.writer = in_background(self.write)

    def write(self) -> None:
        batch = self.cluster.start(self.cluster.command_as("db", "batch", "--window", "1"))
        assert batch.stdin and batch.stdout
        login, put = log_in(self.port, "db"), json.dumps({"key": to_base64("db/key")})
        while not self.has_ended:
            began = time.monotonic()
            batch.stdin.write(b"put db/key value\n")
            batch.stdin.flush()
            response = json.loads(batch.stdout.readline())
            self.seconds["through batch"].append(time.monotonic() - began)
            if not response["ok"]:
                self.failures[response["error"]["code"]] += 1
            began = time.monotonic()
            response = json.load(post(self.port, "/v3/kv/put", put, login))
            self.seconds["through etcd's API"].append(time.monotonic() - began)
            if "error" in response:
                self.failures[response["error"]] += 1
            time.sleep(0.01)
        self.has_written_throughout = True

    def report(self, when: str) -> list[float]:
        """Prints the latencies since the last report, and returns the p99 of each interface."""
        all_p99 = []
        for interface, seconds in self.seconds.items():
            last, times = len(seconds) - 1, sorted(seconds)
            seconds.clear()
            median, p99, longest = (times[int(last * at)] * 1e3 for at in (0.5, 0.99, 1))
            print(f"{len(times)} puts of another user {interface}, {when}:", end=" ")
            print(f"median {median:.1f} ms, p99 {p99:.1f} ms, longest {longest:.0f} ms")
            all_p99.append(p99)
        return all_p99

    def stop_and_check(self) -> list[float]:
        """Fails if the load has harmed this user. Returns the p99 latencies under load."""
        self.has_ended = True
        self.writer.join(COMMAND_SECONDS)
        if not self.has_written_throughout:
            raise Failure("the other user's writer hangs, or has lost its connection")
        kept = sum(holder.poll() is None for holder in self.holders)
        stayed = self.ballots == self.cluster.ballots()
        memory, p99 = self.cluster.peak_memory(), self.report("under load")
        print(f"leader stayed: {stayed}; locks kept: {kept} of {LOCKS}")
        print(f"peak memory of a node: {memory // MIB} MiB of {MEMORY_BOUND // MIB}")
        print("failed puts of that user:", dict(self.failures))
        if not stayed or kept < LOCKS or memory > MEMORY_BOUND:
            raise Failure("the leader changed, a lock was lost, or a node used too much memory")
        if self.failures:
            raise Failure(f"{sum(self.failures.values())} puts of the other user failed")
        return p99


def expensive_batches(keys: int, draw: random.Random) -> dict[str, list[bytes]]:
    """Returns the input lines for `paxos batch` of each workload."""
    # Repeat the scan of all keys until about a million keys are compared.
    all_keys = [exists("app/k/")] * max(1, (1 << 20) // keys)
    # A key without its last digit is the prefix of ten keys.
    ten_key_ranges = [exists(key(draw.randrange(keys))[:-1]) for _ in range(40_000)]
    counts = [{"op": "get", "prefix": "app/k/", "keys_only": True, "limit": 1}] * 30_000
    scratch = [put_all(f"app/t/{at}/{number}" for number in range(5000)) for at in range(4)]
    return {
        "compares of all keys": [batch_line(compare_all(all_keys))],
        "many compares": [batch_line(compare_all(ten_key_ranges))],
        "compares beyond the budget": [batch_line(compare_all([exists("app/")] * 45_000))],
        "many reads": [batch_line(nested(counts))],
        "puts and a delete of many keys": [*scratch, b"delete --prefix app/t/\n"],
        "large values": [b"put app/big%d %s\n" % (at, b"x" * 1_500_000) for at in range(8)],
        "lists": [b"list app/k/ --limit 1000000\n"],
    }


def expensive_etcd_calls() -> dict[str, tuple[str, Json]]:
    """Returns the path and body of the request to etcd's API of each workload."""
    # With ignore_value, a tiny request makes the cluster write a large value again.
    kept = [{"key": to_base64(f"app/big{at}"), "ignore_value": True} for at in range(8)]
    everything = {"key": to_base64("app/"), "range_end": to_base64("app0")}
    by_value = {**everything, "sort_target": "VALUE", "sort_order": "DESCEND", "limit": 1}
    return {
        "large rewrites": ("/v3/kv/txn", {"success": [{"request_put": put} for put in kept]}),
        "sorted reads": ("/v3/kv/txn", {"success": [{"request_range": by_value}] * 128}),
    }


def flood(cluster: Cluster, options: argparse.Namespace) -> None:
    cluster.set_up(options.keys)
    port, served = cluster.start_sidecar(), Counter[str]()
    # The workloads that the cluster rejects without doing their work.
    invalid: set[str] = set()
    lines = expensive_batches(options.keys, random.Random(options.seed))
    if options.rate:
        cluster.deploy(paxos_settings=SETTINGS, paxos_limits=dict.fromkeys(APP_TENANTS, RATE_LIMIT))
    bystander, login = Bystander(cluster, port, "5s"), log_in(port, "app")
    time.sleep(min(options.seconds, 20))
    idle = bystander.report("idle")
    end = time.monotonic() + options.seconds

    def repeat_until_end(some: list[bytes]) -> Iterator[bytes]:
        while time.monotonic() < end:
            yield from some

    def is_wanted(name: str) -> bool:
        return options.only in (None, "reads" if name in READ_WORKLOADS else "writes")

    def count(name: str, client: subprocess.Popen[bytes]) -> None:
        for response in client.stdout or ():
            # A request that is refused as too large also counts as served.
            served[name] += b'"ok":true' in response[:40] or b'"too_large"' in response[:200]
            if b'"code":"usage"' in response[:200] or b'"code":"denied"' in response[:200]:
                invalid.add(name)

    def send(name: str, node: str) -> None:
        words = ["--to", node, "batch", "--window", "16"]
        batch = cluster.start(cluster.command_as("app", *words), quiet=True)
        assert batch.stdin
        in_background(lambda: count(name, batch))
        try:
            batch.stdin.writelines(repeat_until_end(lines[name]))
        except BrokenPipeError:
            served["connections that ended"] += 1

    def call(name: str, path: str, body: Json) -> None:
        for text in repeat_until_end([json.dumps(body).encode()]):
            try:
                with post(port, path, text.decode(), login) as response:
                    served[f"{name} ({response.status})"] += 1
            except OSError:
                return

    for name in filter(is_wanted, lines):
        for node in cluster.nodes:
            threading.Thread(target=send, args=(name, node), daemon=True).start()
    for name, (path, body) in list(expensive_etcd_calls().items()) * 8:
        if is_wanted(name):
            threading.Thread(target=call, args=(name, path, body), daemon=True).start()
    if is_wanted("puts from Python"):
        writer = cluster.start([sys.executable, "-Bc", PYTHON_WRITER])
        in_background(lambda: count("puts from Python", writer))
    time.sleep(options.seconds)
    users = cluster.run_as("operator", "users", "--json", "--timeout", "30s")
    first = json.loads(users)["users"][0]["user"]
    print(f"first in paxos users: {first}; requests served:", dict(sorted(served.items())))
    slowdown = max(loaded / alone for loaded, alone in zip(bystander.stop_and_check(), idle))
    print(f"p99 under load: {slowdown:.1f} times that of the idle cluster")
    if invalid:
        raise Failure(f"these workloads were rejected as invalid: {sorted(invalid)}")
    if first not in APP_TENANTS:
        raise Failure("paxos users does not list app first")
    if options.rate and options.only == "writes" and slowdown > 3:
        raise Failure("the rate limit did not protect the latency of the other user")


def delete(cluster: Cluster, options: argparse.Namespace) -> None:
    cluster.set_up(options.keys)
    half = options.keys // 2
    port = cluster.start_sidecar()
    watched = {"key": to_base64("app/k/"), "range_end": to_base64("app/k0")}
    watches = json.dumps({"create_request": watched}) * WATCHES
    events = post(port, "/v3/watch", watches, log_in(port, "app"))

    def read_events() -> None:
        try:
            while events.read1(MIB):
                pass
        except (OSError, http.client.HTTPException):
            return

    def watchers() -> int:
        return sum(status["coordination"]["watchers"] for status in cluster.statuses())

    in_background(read_events)
    if not poll_until(60, lambda: watchers() >= WATCHES):
        raise Failure("the watches did not start")
    bystander = Bystander(cluster, port, "15s")
    txn = batch_line({"then": [{"op": "delete", "key": key(0), "before": key(half)}]})
    began = time.monotonic()
    response = cluster.run_as("app", "batch", "--timeout", "60s", stdin=txn)
    print(f"{half} keys deleted under {WATCHES} watches in {time.monotonic() - began:.2f} s")
    if json.loads(response)["results"][0]["deleted"] != half:
        raise Failure(response)
    time.sleep(min(options.seconds, 20))
    bystander.stop_and_check()


def main() -> int:
    modes = {"flood": flood, "delete": delete}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("mode", choices=modes)
    add("--keys", type=int, default=1_000_000, help="keys in the store (default: 1000000)")
    add("--seconds", type=int, default=300, help="duration of the flood (default: 300)")
    add("--only", choices=("reads", "writes"), help="flood with only this kind of request")
    add("--rate", action="store_true", help="limit app to 200 writes and 1 MiB per second")
    add("--seed", type=int, default=1, help="selects the keys that are compared (default: 1)")
    add_programs_option(parser)
    options = parser.parse_args()
    try:
        with Cluster(find_programs(options.programs)) as cluster:
            cluster.make_current()
            os.environ["PYTHONPATH"] = str(ROOT / "python")
            modes[options.mode](cluster, options)
    except Failure as failure:
        print(f"worst-client: {failure}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
