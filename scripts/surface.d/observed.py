"""Collects JSON fields, routes, settings and metrics by running scenarios on a local cluster."""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import socket
import subprocess
from collections import ChainMap
from http.client import HTTPConnection
from pathlib import Path
from string import Template
from typing import Any, Iterable, Iterator

from fixtures.cluster import (ERROR_CHARACTERS_SHOWN, WAIT_SECONDS, Failure, LocalCluster,
                              free_ports, poll_until)
from fixtures.programs import Programs
from scenarios import UNSTABLE_FIELDS, Scenario

OK, UNAVAILABLE = 200, 503
# More failures suggest a broken cluster, on which every further scenario would time out.
FAILED_SCENARIOS_MAX = 3


def field_paths(value: Any, path: str = "") -> Iterator[str]:
    """Yields the path of each field in a JSON value, in the syntax of jq."""
    if isinstance(value, dict):
        for name, child in value.items():
            yield f"{path}.{name}"
            yield from field_paths(child, f"{path}.{name}")
    elif isinstance(value, list):
        for child in value:
            yield from field_paths(child, f"{path or '.'}[]")


def metric_names(text: str) -> Iterator[str]:
    """Yields the name of each sample, and `NAME{LABEL}` for each of its labels."""
    for name, labels in re.findall(r"^(\w+)(\{.*\})? ", text, re.M):
        yield name
        yield from (f"{name}{{{label}}}" for label in re.findall(r'[{,](\w+)="', labels))


class Observer(LocalCluster):
    """A cluster with a sidecar, which records the surface that its responses show."""

    def __init__(self, programs: Programs) -> None:
        ports = free_ports(7)
        super().__init__(programs, ports[:3])
        self.http_ports = dict(zip(["node", "sidecar-health", "etcd"], ports[3:]))
        self.lines: set[str] = set()
        self.problems: list[str] = []
        # The commands and routes that have a scenario.
        self.covered: set[str] = set()
        # The latest top-level JSON field of each name.
        self.fields: dict[str, object] = {}
        constants: dict[str, object] = {
            "folder": self.folder, "n3_port": ports[2], "unused_port": ports[6]}
        # The values of `$NAME` in scenarios. A field cannot override a constant.
        self.values = ChainMap(constants, self.fields)

    def write_inventory(self, path: Path, **variables: object) -> None:
        super().write_inventory(path, **variables)
        inventory = json.loads(path.read_text())
        inventory["all"]["hosts"]["n1"]["paxos_http"] = f"127.0.0.1:{self.http_ports['node']}"
        inventory["paxos_sidecars"] = {"hosts": {"app": {
            "paxos_sidecar_dir": str(self.folder), "paxos_sidecar_rights": "admin",
            "paxos_sidecar_http": f"127.0.0.1:{self.http_ports['sidecar-health']}",
            "paxos_sidecar_etcd_port": self.http_ports["etcd"], "paxos_sidecar_etcd_auth": "none",
        }}}
        path.write_text(json.dumps(inventory))

    def observe(self, scenarios: Iterable[Scenario], commands: set[str]) -> None:
        # Elections must be rare, because some fields differ between a leader and a follower. The
        # autopilot, the quota and the limit are set so that their fields appear.
        settings = {"leader": {"moves": False}, "election_timeout": {"min": "1s"},
                    "autopilot": {"mode": "dry_run"}}
        self.write_inventory(self.inventory, ansible_connection="local", paxos_settings=settings,
                             paxos_quotas={"app/": "1MiB"},
                             paxos_limits={"operator": {"writes_per_second": 1000}})
        for scenario in scenarios:
            try:
                if scenario.line.startswith("paxos"):
                    self.run_command(scenario, commands)
                else:
                    self.request_route(scenario)
            except (Failure, OSError, ValueError, KeyError, subprocess.TimeoutExpired) as error:
                self.problems.append(f"the scenario `{scenario.line}` failed: {error}")
            if len(self.problems) > FAILED_SCENARIOS_MAX:
                raise Failure("\n".join(["too many scenarios failed:", *self.problems]))

    def run_command(self, scenario: Scenario, commands: set[str]) -> None:
        words = shlex.split(scenario.line)
        starts = (" ".join(words[:length]) for length in (3, 2, 1))
        command = next((start for start in starts if start in commands), words[0])
        self.covered.add(command)
        arguments = [Template(word).substitute(self.values) for word in words[1:]]
        end = arguments.index("--") if "--" in arguments else len(arguments)
        program: list[object] = [self.programs.paxos, "-F", self.config, "--to", "n1"]
        # The timeout is long, so that a busy machine does not cause failures.
        common: list[object] = ["--timeout", f"{WAIT_SECONDS}s"]
        if words[0] == "paxos-ctl":
            program, common = [self.programs.ctl], ["-i", self.inventory, "--yes"]
        line = [*program, *arguments[:end], *common, "-o", "json", *arguments[end:]]
        source = " ".join([command, *(word for word in words if re.match(r"--\w", word))])

        def attempt() -> bool:
            result = subprocess.run(list(map(str, line)), cwd=self.folder, env=self.env, text=True,
                                    input=scenario.body, capture_output=True,
                                    timeout=2 * WAIT_SECONDS)
            if result.returncode not in scenario.statuses:
                output = (result.stdout + result.stderr)[-ERROR_CHARACTERS_SHOWN:]
                raise Failure(f"exit {result.returncode}: {output.strip()}")
            return self.record(source, result.stdout, scenario.until)

        if not poll_until(WAIT_SECONDS, attempt):
            raise Failure(f"the output never matched {scenario.until}")

    def request_route(self, scenario: Scenario) -> None:
        server, method, target = scenario.line.split()
        route = scenario.line.partition("?")[0].replace("$lease", "ID")
        self.covered.add(route)
        target = Template(target).substitute(self.values)

        def served() -> tuple[int, str] | None:
            """Returns the response, or None while the server is not ready."""
            response = self.request(server, method, target, scenario.body)
            return None if response[0] == UNAVAILABLE else response

        status, text = poll_until(WAIT_SECONDS, served) or (UNAVAILABLE, "")
        if status not in (expected or OK for expected in scenario.statuses):
            raise Failure(f"status {status}: {text}")
        self.lines.add(f"route {route}")
        if target == "/metrics":
            self.lines.update(f"metric {server} {name}" for name in metric_names(text))
        elif text.startswith("{") and not target.startswith("/v3"):
            parameters = "&".join(re.findall(r"[?&](\w+)", target))
            self.record(f"{route}?{parameters}".rstrip("?"), text)
        if target.startswith("/v1/"):
            # The error for an unknown query parameter lists the valid ones.
            _, text = self.request(server, method, target.partition("?")[0] + "?zzzzzzzz")
            valid = json.loads(text)["error"]["hint"].rpartition(":")[2]
            self.lines.update(f"route {route}?{name.strip()}" for name in valid.split(","))

    def request(self, server: str, method: str, target: str, body: str = "") -> tuple[int, str]:
        connection = HTTPConnection("127.0.0.1", self.http_ports.get(server), WAIT_SECONDS)
        with contextlib.closing(connection):
            if server == "sidecar":
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(WAIT_SECONDS)
                connection.sock.connect(str(self.folder / "test/sidecar@app/http.sock"))
            connection.request(method, target, body, {"Accept": "application/json"})
            response = connection.getresponse()
            return response.status, response.read().decode()

    def record(self, source: str, text: str, until: str = "") -> bool:
        """Records the fields of the JSON lines in `text`, if `text` matches the pattern `until`."""
        if not re.search(until, text):
            return False
        documents = [json.loads(line) for line in text.splitlines()]
        if not documents:
            raise Failure("it printed nothing")
        for document in documents:
            self.fields.update(document if isinstance(document, dict) else {})
            lines = (f"json {source} {path}" for path in field_paths(document))
            self.lines.update(line for line in lines if not re.search(UNSTABLE_FIELDS, line))
            if source == "paxos config show":
                self.lines.update(f"setting node {row['key']}" for row in document["settings"])
        return True
