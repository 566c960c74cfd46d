"""Runs each Go test of scripts/etcd-tests in its own process and namespaces.

The tests are compiled with our Go *helper* (helper/), which starts our servers in place of etcd.
The ETCD_TESTS_* variables tell it where the binary, the cluster templates and the logs are.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from expectations import Outcome, Test, outcome_of
from scripts.fixtures.programs import Programs
from suites import OUTPUT, binary_of, package_of

LOGS = OUTPUT / "logs"
# Must equal firstNodePort in helper/network.go.
FIRST_NODE_PORT = 7001
# The timeout of one test, after which Go prints all stacks and exits. It is more than twice what
# the slowest test takes.
TEST_SECONDS = 240
# A process that is still running after this time is killed.
KILL_SECONDS = TEST_SECONDS + 30


def isolated(*command: str) -> list[str]:
    """Wraps a command so that it has a private network, and no child process outlives it."""
    # The final `exit` keeps the shell alive as process 1, where it reaps orphans.
    return ["timeout", "--foreground", "--signal=KILL", str(KILL_SECONDS),
            "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc",
            "sh", "-ec", 'ip link set lo up; "$@"; exit', "-", *command]


class Runner:
    """Runs tests against the given programs, and keeps the data of their clusters in `folder`."""

    def __init__(self, programs: Programs, folder: Path) -> None:
        self.programs, self.folder = programs, folder
        self.env = {"PATH": os.environ["PATH"], "HOME": str(folder),
                    "ETCD_TESTS_PAXOS": str(programs.paxos),
                    "ETCD_TESTS_TEMPLATES": str(folder)}

    def create_template(self, size: int) -> None:
        """Deploys and stops an empty cluster. Tests copy it, which is faster than deploying."""
        template = self.folder / str(size)
        template.mkdir()
        hosts = {f"node{index}": {"paxos_id": index + 1, "paxos_port": FIRST_NODE_PORT + index,
                                  "paxos_data_dir": str(template / f"node{index}")}
                 for index in range(size)}
        # A node reads its whole log segment when it starts, so use the smallest segment size.
        variables = {"paxos_cluster": "etcd-tests", "ansible_connection": "local",
                     "paxos_settings": {"log_segment": "8MiB"}}
        inventory = template / "inventory.yaml"
        inventory.write_text(json.dumps({"all": {"vars": variables, "hosts": hosts}}))
        env = {**self.env, "PAXOS_INVENTORY": str(inventory), "PAXOS_KEYS_DIR": f"{template}/keys"}
        deploy_and_stop = '"$0" deploy --yes; "$0" stop --yes'
        command = isolated("sh", "-ec", deploy_and_stop, str(self.programs.ctl))
        subprocess.run(command, env=env, check=True, capture_output=True, text=True)
        # Every test copies the nodes' folders, so make them small: delete the deployed binary,
        # which the Go helper does not use, and make the mostly empty log files sparse.
        for host in hosts:
            (template / host / "paxos").unlink()
            for file in filter(Path.is_file, (template / host / "log").iterdir()):
                subprocess.run(["fallocate", "--dig-holes", file], check=True)

    def run(self, test: Test) -> tuple[Outcome, Path]:
        """Returns the outcome and the test's log file. The server logs are in the same folder."""
        logs, package = LOGS / test.file / test.name, package_of(test)
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        log = logs / "test.log"
        command = isolated(str(binary_of(package)), "-test.v", f"-test.run=^{test.name}$",
                           f"-test.timeout={TEST_SECONDS}s")
        with tempfile.TemporaryDirectory(dir=self.folder) as scratch, log.open("w") as output:
            env = {**self.env, "TMPDIR": scratch, "ETCD_TESTS_LOGS": str(logs)}
            status = subprocess.call(command, cwd=package, env=env, stdin=subprocess.DEVNULL,
                                     stdout=output, stderr=output)
        return outcome_of(test, status, log.read_text(errors="replace")), log
