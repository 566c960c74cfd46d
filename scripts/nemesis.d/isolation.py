"""Prepares a test run in its own namespaces. scripts/operations also uses this module."""

from __future__ import annotations

import shutil
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# The tools that every run needs, and their Debian packages.
BASE_PACKAGES = {"ip": "iproute2", "ssh": "openssh-client", "unshare": "util-linux",
                 "setpriv": "util-linux", "mount": "mount"}


def isolated(script: str, *arguments: str) -> list[str]:
    """Returns a command that runs a shell script in new process, mount and network namespaces.

    The shell stays the first process, and reaps orphans. /run is private, because `ip netns` and
    sshd keep files there.
    """
    return ["setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--mount", "--net", "--fork",
            "--kill-child", "--mount-proc", "sh", "-c",
            f"mount --no-mtab -t tmpfs -o mode=755 run /run && {script}; exit $?", "sh", *arguments]


def missing(packages: dict[str, str], *programs: Path) -> str | None:
    """Returns advice about the first tool or program that is missing, if any."""
    for tool, package in packages.items():
        if not shutil.which(tool):
            return f"{tool} is missing; install {package}"
    for program in programs:
        if not shutil.which(program.absolute()):
            return f"{program} is missing; build it, or use --programs"
    return None


def copy_code(folder: Path, paxos: Path, ctl: Path, scripts: Path) -> None:
    """Copies the programs and scripts, so that a build or an edit cannot change a running test."""
    (folder / "bin").mkdir()
    shutil.copy(paxos, folder / "bin/paxos")
    shutil.copy(ctl, folder / "bin/paxos-ctl")
    shutil.copytree(scripts, folder / "lib")
    shutil.copy(ROOT / "examples/paxos.py", folder / "lib")
