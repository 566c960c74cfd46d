"""Runs each test in its own process and namespaces, so that no test can affect another."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from expectations import Outcome, Test, outcome_of
from suite import WORK, package_of, program_of

LOGS = WORK / "logs"
# The numbers of members that etcd's tests ask for.
CLUSTER_SIZES = (1, 2, 3, 5)
# Must equal firstNodePort in helper/network.go.
FIRST_NODE_PORT = 7001
# More than twice what the slowest test takes. Go then prints all stacks and exits.
TEST_SECONDS = 240
# For a process that ignores that deadline.
KILL_SECONDS = TEST_SECONDS + 30


def isolated(*command: str) -> list[str]:
    """The command reaches only its own loopback interface, and no process outlives it."""
    return ["timeout", "--foreground", "--signal=KILL", str(KILL_SECONDS),
            "unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc",
            "sh", "-ec", 'ip link set lo up; "$@"; exit', "-", *command]


class Runner:
    def __init__(self, paxos_ctl: Path, folder: Path) -> None:
        self.paxos_ctl, self.folder = paxos_ctl, folder
        self.env = {"PATH": os.environ["PATH"], "HOME": str(folder),
                    "ETCD_TESTS_PAXOS": str(paxos_ctl.with_name("paxos")),
                    "ETCD_TESTS_TEMPLATES": str(folder)}

    def form_template(self, size: int) -> None:
        """Deploys and stops an empty cluster. Tests start copies of it, which is much faster."""
        template = self.folder / str(size)
        template.mkdir()
        hosts = {f"node{index}": {"paxos_id": index + 1, "paxos_port": FIRST_NODE_PORT + index,
                                  "paxos_data_dir": str(template / f"node{index}")}
                 for index in range(size)}
        # A node reads its whole log file at each start, so the file is as small as possible.
        variables = {"paxos_cluster": "etcd-tests", "ansible_connection": "local",
                     "paxos_settings": {"log_segment": "8MiB"}}
        inventory = template / "inventory.yaml"
        inventory.write_text(json.dumps({"all": {"vars": variables, "hosts": hosts}}))
        env = {**self.env, "PAXOS_INVENTORY": str(inventory), "PAXOS_KEYS_DIR": f"{template}/keys"}
        command = isolated("sh", "-ec", '"$0" deploy --yes; "$0" stop --yes', str(self.paxos_ctl))
        subprocess.run(command, env=env, check=True, capture_output=True, text=True)
        # Every test copies these folders. The helper runs the original program, and
        # the log's files are almost all zeros.
        for host in hosts:
            (template / host / "paxos").unlink()
            for file in filter(Path.is_file, (template / host / "log").iterdir()):
                subprocess.run(["fallocate", "--dig-holes", file], check=True)

    def run(self, test: Test) -> tuple[Outcome, Path]:
        """Returns the outcome and the test's log. The logs of its cluster are in that folder."""
        logs, package = LOGS / test.file / test.name, package_of(test)
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        log = logs / "test.log"
        command = isolated(str(program_of(package)), "-test.v", f"-test.run=^{test.name}$",
                           f"-test.timeout={TEST_SECONDS}s")
        with tempfile.TemporaryDirectory(dir=self.folder) as scratch, log.open("w") as output:
            env = {**self.env, "TMPDIR": scratch, "ETCD_TESTS_LOGS": str(logs)}
            status = subprocess.call(command, cwd=package, env=env, stdin=subprocess.DEVNULL,
                                     stdout=output, stderr=output)
        return outcome_of(test, status, log.read_text(errors="replace")), log
