"""Stops all nodes, and checks that Prometheus fires PaxosNoLeader in each set-up of the manual.

This is the stage `outage` of scripts/monitoring. The set-ups watch the same nodes, each under its
own `cluster` label. Their scrape jobs and shell commands are taken from the manual.
"""

from __future__ import annotations

import contextlib
import json
import re
import signal
import subprocess
import sys
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Iterator

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from fixtures.cluster import (WAIT_SECONDS, Failure, LocalCluster, free_ports,  # noqa: E402
                              poll_until)
from fixtures.programs import ROOT, find_programs  # noqa: E402

MANUAL = ROOT / "docs/run/monitoring.md"
RULES = ROOT / "k8s/monitoring/rules.yaml"

# `pods` stands for a PodMonitor or pod annotations: a target disappears together with its pod.
SET_UPS = {"http", "ssh", "pods"}
FIRING = 'ALERTS{alertname="PaxosNoLeader", alertstate="firing"}'


def code_block(heading: str, language: str) -> str:
    """Returns the first block of code in this language under a heading of the manual."""
    section = MANUAL.read_text().partition(f"# {heading}\n")[2].partition("\n##")[0]
    found = re.search(f"```{language}\n(.*?)```", section, re.S)
    if not found:
        raise Failure(f"{MANUAL} has no {language} block under '{heading}'")
    return found[1]


class Monitoring:
    """A cluster, and the files with which Prometheus and node_exporter watch it."""

    def __init__(self, cluster: LocalCluster, ports: list[int]) -> None:
        self.cluster, self.folder = cluster, cluster.folder
        self.prometheus_port, self.exporter_port, *self.http_ports = ports
        self.textfiles = self.folder / "textfiles"
        self.textfiles.mkdir()

    def deploy(self) -> None:
        cluster = self.cluster
        cluster.write_inventory(cluster.inventory, ansible_connection="local")
        inventory = json.loads(cluster.inventory.read_text())
        for node, port in zip(cluster.nodes, self.http_ports):
            inventory["all"]["hosts"][node]["paxos_http"] = f"127.0.0.1:{port}"
        cluster.inventory.write_text(json.dumps(inventory))
        cluster.ctl("deploy")

    def adapted(self, example: str, set_up: str) -> str:
        """Replaces the names, addresses and paths in an example of the manual with real ones."""
        for number, (node, port) in enumerate(zip(self.cluster.nodes, self.http_ports), 1):
            example = example.replace(f"host{number}:7023", f"127.0.0.1:{port}")
            example = example.replace(f"host{number}", node)
        example = example.replace("localhost:9100", f"127.0.0.1:{self.exporter_port}")
        example = example.replace("~/paxos/ssh_config", str(self.cluster.config))
        example = example.replace("/var/lib/prometheus/node-exporter", str(self.textfiles))
        example = example.replace("scrape_interval: 15s", "scrape_interval: 1s")
        return re.sub(r"\bmy\b", set_up, example)

    def configure(self) -> None:
        http = self.adapted(code_block("1. Collect metrics", "yaml"), "http")
        ssh = self.adapted(code_block("Over ssh only", "yaml"), "ssh")
        (self.folder / "prometheus.yml").write_text(
            "global: {scrape_interval: 1s, evaluation_interval: 1s}\n"
            "rule_files: [rules.yaml]\n"
            + http
            + ssh.replace("scrape_configs:\n", "")
            + "  - job_name: paxos-pods\n"
            "    file_sd_configs: [{files: [pods.json], refresh_interval: 1s}]\n")
        rules = re.sub(r" for: .*", " for: 2s", RULES.read_text())
        (self.folder / "rules.yaml").write_text(rules)

    def list_pods(self, nodes: list[str]) -> None:
        pods = [{"targets": [f"127.0.0.1:{port}"], "labels": {"cluster": "pods", "node": node}}
                for node, port in zip(nodes, self.http_ports)]
        draft = self.folder / "pods.new"
        draft.write_text(json.dumps(pods))
        draft.replace(self.folder / "pods.json")

    def fetch_over_ssh(self) -> None:
        script = self.adapted(code_block("Over ssh only", "sh"), "ssh")
        # Like cron, ignore the exit status.
        subprocess.run(["sh", "-c", script], cwd=self.folder, env=self.cluster.env,
                       stdin=subprocess.DEVNULL, timeout=WAIT_SECONDS)

    @contextlib.contextmanager
    def running(self, program: str, port: int, *flags: str) -> Iterator[None]:
        command = [program, f"--web.listen-address=127.0.0.1:{port}", "--log.level=error", *flags]
        with subprocess.Popen(command, cwd=self.folder) as process:
            try:
                yield
            finally:
                process.kill()

    def exporter(self) -> contextlib.AbstractContextManager[None]:
        return self.running("prometheus-node-exporter", self.exporter_port,
                            "--collector.disable-defaults", "--collector.textfile",
                            f"--collector.textfile.directory={self.textfiles}")

    def prometheus(self, data: str) -> contextlib.AbstractContextManager[None]:
        return self.running("prometheus", self.prometheus_port, "--config.file=prometheus.yml",
                            f"--storage.tsdb.path={data}")

    def clusters(self, query: str) -> set[str] | None:
        """Returns the `cluster` labels in a query's result, or None while Prometheus starts."""
        url = f"http://127.0.0.1:{self.prometheus_port}/api/v1/query"
        try:
            with urllib.request.urlopen(f"{url}?query={urllib.parse.quote(query)}",
                                        timeout=WAIT_SECONDS) as response:
                return {one["metric"]["cluster"] for one in json.load(response)["data"]["result"]}
        except OSError:
            return None

    def expect(self, what: str, query: str, set_ups: set[str]) -> None:
        if not poll_until(WAIT_SECONDS, lambda: self.clusters(query) == set_ups, interval=0.5):
            found = sorted(self.clusters(query) or ())
            raise Failure(f"{what}: expected in {sorted(set_ups)}, but found in {found}")
        print(f"{what}: {', '.join(sorted(set_ups)) or 'none'}", flush=True)

    def expect_healthy(self) -> None:
        def nodes_have_leader() -> bool:
            self.fetch_over_ssh()
            return self.clusters(query) == SET_UPS

        nodes = len(self.cluster.nodes)
        query = f"sum by (cluster) (paxos_has_leader) == {nodes}"
        self.list_pods(self.cluster.nodes)
        poll_until(WAIT_SECONDS, nodes_have_leader, interval=2)
        self.expect("all nodes report a leader", query, SET_UPS)
        self.expect("all nodes are up", f"sum by (cluster) (up) == {nodes}", SET_UPS)
        self.expect("alerts of the healthy cluster", FIRING, set())

    def expect_alerts(self, outage: str) -> None:
        self.list_pods([])
        self.fetch_over_ssh()
        self.expect(f"PaxosNoLeader fires when {outage}", FIRING, SET_UPS)


def try_outages(monitoring: Monitoring) -> None:
    cluster = monitoring.cluster
    monitoring.deploy()
    monitoring.configure()
    with monitoring.exporter():
        with monitoring.prometheus("data"):
            monitoring.expect_healthy()
            try:
                for node in cluster.nodes:
                    cluster.signal(node, signal.SIGSTOP)
                monitoring.expect_alerts("all nodes hang")
            finally:
                for node in cluster.nodes:
                    cluster.signal(node, signal.SIGCONT)
            monitoring.expect_healthy()
            cluster.ctl("kill", *cluster.nodes)
            monitoring.expect_alerts("all nodes are dead")
        # Without pods and without earlier samples, nothing shows that the cluster `pods` exists.
        with monitoring.prometheus("empty-data"):
            monitoring.expect("PaxosNoLeader fires in a Prometheus that has never seen the nodes",
                              FIRING, SET_UPS - {"pods"})


def main() -> int:
    ports = free_ports(8)
    try:
        with LocalCluster(find_programs(), ports[:3]) as cluster:
            try_outages(Monitoring(cluster, ports[3:]))
    except Failure as failure:
        print(f"monitoring: {failure}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
