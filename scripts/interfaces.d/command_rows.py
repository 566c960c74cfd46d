"""The rows that start a process for each call: `paxos`, `ssh`, `etcdctl` or `curl`."""

from __future__ import annotations

import base64
import json
import re
import subprocess
import sys
import threading
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Iterator, Sequence

from fixtures.cluster import COMMAND_SECONDS, wait_until
from fixtures.programs import ROOT
from rows import (BASELINE, Calls, Data, Row, Run, deletes, expect, expect_stored, for_each,
                  prints, reads, writes)
from systems import TXN_KEYS, Etcd, Paxos, System

CURL = ["curl", "--disable", "--silent", "--show-error", "--fail", "--noproxy", "*"]
LEASE_SECONDS = 3600
# This job fails if another copy of it is running.
EXCLUSIVE_JOB = "mkdir held && rmdir held && echo done"
PYTHON_PROGRAM = """import sys
sys.path.insert(0, sys.argv[1])
import paxos
with paxos.Client(**{sys.argv[2]: sys.argv[3]}) as client:
    print(client.get(sys.argv[4]).value)
"""
ETCD_PROGRAM = """import sys, grpc
from aetcd import rpc
with grpc.insecure_channel(sys.argv[1], [("grpc.enable_http_proxy", 0)]) as channel:
    print(rpc.KVStub(channel).Range(rpc.RangeRequest(key=sys.argv[2].encode())).kvs[0].value)
"""


class Commands:
    """Each method returns the calls of a command through all interfaces that offer it."""

    def __init__(self, ours: Paxos, etcd: Etcd) -> None:
        self.ours = ours
        self.output = ours.cluster.output
        control = ours.cluster.folder / "ssh.sock"
        ssh: list[object] = ["ssh", "-F", ours.cluster.config]
        ours.spawn(*ssh, "-M", "-N", "-S", control, "n1")
        wait_until("the shared ssh connection is open", control.exists)
        self.local: dict[str, list[object]] = {
            "paxos -F": [ours.programs.paxos, "-F", ours.cluster.config],
            "socket": [ours.programs.paxos, "--socket", ours.socket]}
        self.all = {"ssh": [*ssh, "n1", "paxos"],
                    "shared ssh": [*ssh, "-S", control, "n1", "paxos"], **self.local}
        self.etcdctls = {
            interface: ["etcdctl", f"--endpoints=127.0.0.1:{system.port}", "--command-timeout=60s"]
            for interface, system in {BASELINE: etcd, "etcd's API": ours}.items()}

    def paxos(self, *words: object, stdin: str = "") -> Calls:
        return for_each(self.all, lambda start: self.output(
            *start, *words, "--timeout=60s", stdin=stdin))

    def local_paxos(self, *words: object) -> Calls:
        return for_each(self.local, lambda start: self.output(*start, *words))

    def etcdctl(self, *words: object, stdin: str = "") -> Calls:
        return for_each(self.etcdctls, lambda start: self.output(*start, *words, stdin=stdin))

    def curl(self, method: str, path: str, body: str | None = None) -> Calls:
        command = [*CURL, "--unix-socket", self.ours.http_socket, "--request", method]
        if body is not None:
            command += ["--data-binary", "@-"]
        url = f"http://localhost/v1/{path}"
        return {"HTTP": lambda: self.output(*command, url, stdin=body or "")}

    def batch(self, lines: Sequence[str], window: int) -> Calls:
        calls = self.paxos("batch", "--window", window, stdin="\n".join(lines) + "\n")
        del calls["ssh"]
        return {f"batch, {interface}": call for interface, call in calls.items()}

    def etcdctl_txn(self, data: Data) -> Calls:
        puts = "".join(f"put {key} {value.decode()}\n" for key, value in data.items)
        return self.etcdctl("txn", stdin=f"\n{puts}\n\n")


def first_lines(command: Sequence[str], count: int) -> bytes:
    """Returns the first lines from a command that does not exit by itself."""
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout
        deadline = threading.Timer(COMMAND_SECONDS, process.kill)
        deadline.start()
        try:
            return b"".join(line for _, line in zip(range(count), process.stdout))
        finally:
            deadline.cancel()
            process.kill()


def command_rows(ours: Paxos, etcd: Etcd, sizes: Namespace) -> Iterator[Row]:
    run = Commands(ours, etcd)
    yield from status_rows(run, etcd, sizes)
    yield from lease_rows(run, sizes)
    yield from lock_rows(run, sizes)
    for size in sizes.value_bytes, sizes.large_bytes:
        yield from value_rows(run, size)
    for count in sizes.few_keys, sizes.keys:
        yield from prefix_rows(run, etcd, Data(f"keys{count}/", count, sizes.value_bytes))
    for count in 1, TXN_KEYS:
        data = Data("txn/", count, sizes.value_bytes)
        text = data.transactions()[0]
        yield writes(f"txn of {count} puts", data, {
            **run.etcdctl_txn(data), **run.paxos("txn", stdin=text),
            **run.curl("POST", "txn", text)})


def status_rows(run: Commands, etcd: Etcd, sizes: Namespace) -> Iterator[Row]:
    cluster = run.ours.cluster
    health = {BASELINE: run.etcdctl("endpoint", "health", "-w", "json")[BASELINE]}
    yield prints("status", 'healthy|"health":true', {
        **health, **run.paxos("status"), "paxos-ctl": lambda: cluster.ctl("status")})
    yield prints("top, one frame", "HEALTHY", run.local_paxos("top"))
    yield prints("members", f"n{sizes.nodes} | e{sizes.nodes - 1},", {
        BASELINE: run.etcdctl("member", "list")[BASELINE], **run.paxos("members")})
    yield prints("metrics", "paxos_build_info|etcd_server_version", {
        BASELINE: lambda: run.output(*CURL, f"http://127.0.0.1:{etcd.port}/metrics"),
        **run.paxos("metrics")})
    data = Data("program/", 1, sizes.value_bytes)
    key = data.keys[0]
    targets = {"ssh": ("ssh_config", cluster.config), "socket": ("socket", run.ours.socket)}
    # An installed library has compiled bytecode, so let Python cache it, outside the sources.
    python = [sys.executable, "-X", f"pycache_prefix={cluster.folder}/bytecode", "-c"]
    yield reads("Python program with one get", data, {
        BASELINE: lambda: run.output(*python, ETCD_PROGRAM, f"127.0.0.1:{etcd.port}", key),
        **for_each(targets, lambda to: run.output(*python, PYTHON_PROGRAM, ROOT / "python", *to,
                                                  key))})


def value_rows(run: Commands, size: int) -> Iterator[Row]:
    data = Data(f"value{size}/", 1, size)
    key = data.keys[0]
    value = data.values[0].decode()
    yield reads(f"get {size:,} bytes", data, {
        **run.etcdctl("get", key), **run.paxos("get", key), **run.curl("GET", f"kv/{key}"),
        "ssh any": lambda: run.output("ssh", "-F", run.ours.cluster.config, "any", "paxos", "get",
                                      key)})
    yield writes(f"put {size:,} bytes", data, {
        **run.etcdctl("put", key, stdin=value), **run.paxos("put", key, "-", stdin=value),
        **run.curl("PUT", f"kv/{key}", value)})
    yield deletes(f"delete {size:,} bytes", data, {
        **run.etcdctl("del", key), **run.paxos("delete", key), **run.curl("DELETE", f"kv/{key}")})


def prefix_rows(run: Commands, etcd: Etcd, data: Data) -> Iterator[Row]:
    prefix = data.prefix
    count = len(data.keys)
    keys = f"{count:,} keys"
    etcd_list = run.etcdctl("get", "--prefix", prefix)
    etcd_count = run.etcdctl("get", "--prefix", prefix, "--count-only", "-w", "fields")
    yield reads(f"list {keys}", data, {**etcd_list, **run.paxos("list", prefix)})
    yield reads(f"export {keys}", data, {
        BASELINE: etcd_list[BASELINE], **run.paxos("export", prefix),
        **run.curl("GET", f"export?prefix={prefix}")})
    yield prints(f"count {keys}", rf'(^|"Count" : |"count":){count}\b', {
        **etcd_count, **run.paxos("list", prefix, "--count"),
        **run.curl("GET", f"kv/?prefix={prefix}&count=true")}, data.load)
    yield prints(f"usage of {keys}", rf"\b{count} +\(total\)", run.paxos("usage", prefix),
                 data.load)

    def etcdctl_watch(interface: str) -> bytes:
        system = etcd if interface == BASELINE else run.ours
        words = ["watch", "--prefix", prefix, f"--rev={system.first_revisions[prefix]}"]
        # etcdctl prints three lines for each event.
        return first_lines([*run.etcdctls[interface], *words], 3 * count)

    def replay(*words: object) -> Calls:
        return for_each(run.all, lambda start: run.output(
            *start, *words, "--prefix", prefix, "--limit", count,
            "--from-revision", run.ours.first_revisions[prefix]))

    etcd_watch = for_each({interface: interface for interface in run.etcdctls}, etcdctl_watch)
    yield reads(f"watch {count:,} past events", data, {**etcd_watch, **replay("watch")})
    yield reads(f"history of {keys}", data, {
        BASELINE: etcd_watch[BASELINE], **replay("history", "--values")})
    yield deletes(f"delete {keys}", data, {
        **run.etcdctl("del", "--prefix", prefix), **run.paxos("delete", "--prefix", prefix),
        **run.curl("DELETE", f"kv/?prefix={prefix}")})

    # etcd has neither import nor undo. The baseline is `etcdctl txn` if one transaction is enough,
    # and otherwise eight transactions at a time, as many as `import` sends.
    etcd_import = {BASELINE: run.etcdctl_txn(data)[BASELINE] if count <= TXN_KEYS
                   else lambda: etcd.load(data.items)}
    lines = data.export()
    transactions = [f"txn '{text}'" for text in data.transactions()]
    yield writes(f"import {keys}", data, {
        **etcd_import, **run.paxos("import", stdin=lines), **run.curl("POST", "import", lines),
        "batch, paxos -F": run.batch(transactions, window=8)["batch, paxos -F"]})
    outdated = Data(prefix, 2 * count, len(data.values[0]), padding=b"y")

    def load_outdated(system: System) -> None:
        system.load(outdated.items)

    def delete_and_load() -> None:
        run.etcdctl("del", "--prefix", prefix)[BASELINE]()
        etcd_import[BASELINE]()

    # Unlike `import --prune`, the baseline leaves the prefix incomplete for a while.
    yield Row(f"import --prune that replaces {keys} and deletes as many", {
        BASELINE: delete_and_load, **run.paxos("import", "--prune", prefix, stdin=lines)},
        lambda result: expect_stored(result.system, data), load_outdated)
    deleted_at = 0

    def load_and_delete(system: System) -> None:
        nonlocal deleted_at
        data.load(system)
        data.clear(system)
        deleted_at = system.revision()

    undo = for_each(run.local, lambda start: run.output(*start, "undo", deleted_at, "--yes"))
    yield Row(f"undo a delete of {keys}", {**etcd_import, **undo},
              lambda result: expect_stored(result.system, data), load_and_delete)


def lock_rows(run: Commands, sizes: Namespace) -> Iterator[Row]:
    def jobs(name: str, words: Sequence[str], job: str, copies: int = 1) -> Row:
        """Runs copies of a job at once, under `paxos WORDS` and under `etcdctl lock`."""
        def run_copies(call: Any) -> list[str]:
            with ThreadPoolExecutor(copies) as pool:
                return list(pool.map(lambda _: call(), range(copies)))

        def check(result: Run) -> None:
            expect("output", result.output, ["done\n"] * copies)
            expect("claim of a key", result.system.revision() - result.prepared >= copies, True)

        calls = {**run.etcdctl("lock", "job", "--", "sh", "-c", job),
                 **run.local_paxos(*words, "--", "sh", "-c", job)}
        if words != ["lock", "job"]:
            del calls["etcd's API"]
        return Row(name, for_each(calls, run_copies), check)

    many = sizes.contenders
    yield jobs("lock", ["lock", "job"], "echo done")
    yield jobs(f"lock, {many} contenders", ["lock", "job"], EXCLUSIVE_JOB, many)
    yield jobs(f"semaphore of 4, {many} contenders", ["lock", "slots", "--holders=4"], "echo done",
               many)
    yield jobs("elect", ["elect", "election", "me"], "echo done")
    # The command starts before the key is written, so it has to wait for the key.
    watch = ["timeout", 60, *run.local["socket"], "watch", "service", "--initial", "--limit=1"]
    yield prints("register, until a watch sees the key", "service\tme", run.local_paxos(
        "register", "service", "me", "--", *watch))


def lease_rows(run: Commands, sizes: Namespace) -> Iterator[Row]:
    def listed(text: str) -> set[int]:
        return {int(lease, 16) for lease in re.findall(r"\b[0-9a-f]{16}\b", text)}

    def leases(system: System) -> set[int]:
        interface = "etcd's API" if system is run.ours else BASELINE
        return listed(run.etcdctl("lease", "list")[interface]())

    def fill(system: System) -> set[int]:
        missing = sizes.leases - len(leases(system))
        with ThreadPoolExecutor(sizes.clients) as pool:
            list(pool.map(system.client.grant, [LEASE_SECONDS] * missing))
        return leases(system)

    yield Row(f"list {sizes.leases:,} leases", {
        **run.etcdctl("lease", "list"), **run.paxos("lease", "list"), **run.curl("GET", "lease"),
    }, lambda result: expect("leases", listed(result.output), result.prepared), fill)

    def check_grant(result: Run) -> None:
        new = leases(result.system) - result.prepared
        expect("number of new leases", len(new), 1)
        expect("lease", listed(result.output), new)

    yield Row("grant a lease", {
        **run.etcdctl("lease", "grant", LEASE_SECONDS),
        **run.paxos("lease", "grant", LEASE_SECONDS),
        **run.curl("POST", f"lease?ttl={LEASE_SECONDS}s")}, check_grant, leases)


def http_rows(ours: Paxos, etcd: Etcd, sizes: Namespace) -> Iterator[Row]:
    """Sends series of requests over persistent connections. The baseline is etcd's JSON API."""
    data = Data("series/", sizes.requests, sizes.value_bytes)

    def etcd_request(system: System, method: str, key: str, value: bytes) -> dict[str, str]:
        fields = {"key": key.encode(), "value": value} if method == "PUT" else {"key": key.encode()}
        body = {name: base64.b64encode(field).decode() for name, field in fields.items()}
        route = "put" if method == "PUT" else "range"
        return {"url": f"http://127.0.0.1:{system.port}/v3/kv/{route}", "data": json.dumps(body)}

    def our_request(method: str, key: str, value: bytes) -> dict[str, str]:
        body = {"data": value.decode()} if method == "PUT" else {}
        return {"url": f"http://localhost/v1/kv/{key}", "unix-socket": str(ours.http_socket),
                "request": method, **body}

    def curl_config(requests: list[dict[str, str]]) -> str:
        return "next\n".join("".join(f"{option} = {json.dumps(argument)}\n" for option, argument
                                     in {**request, "noproxy": "*"}.items())
                             for request in requests)

    for method, row in ("GET", reads), ("PUT", writes):
        configs = {
            BASELINE: curl_config([etcd_request(etcd, method, *item) for item in data.items]),
            "etcd's API": curl_config([etcd_request(ours, method, *item) for item in data.items]),
            "HTTP": curl_config([our_request(method, *item) for item in data.items])}
        for connections in 1, sizes.clients:
            curl = [*CURL, "--parallel", "--parallel-immediate", "--parallel-max", connections]
            yield row(f"{sizes.requests:,} × {method.lower()}, {connections} at a time", data,
                      for_each(configs, lambda config: ours.cluster.output(
                          *curl, "--config", "-", stdin=config)))
