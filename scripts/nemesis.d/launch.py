"""The main program of scripts/nemesis: starts run.py in new namespaces, and cleans up afterwards.

A run has its own process ids, mounts and network, so several runs can share a machine. When the
run's first process exits, the kernel kills all its other processes and removes the namespaces. This
also happens if this program gets SIGKILL, which leaves only the run's folder behind.
"""

from __future__ import annotations

import contextlib
import json
import os
import pickle
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path
from typing import Iterator

from fixtures.namespaces import BASE_PACKAGES, copy_code, isolated, missing
from fixtures.programs import ROOT
from options import CANNOT_RUN, FAILED, PASSED, Options, parse
from records import Json

MODULES = Path(__file__).resolve().parent
# The tools that a run needs, and their Debian packages.
PACKAGES = {**BASE_PACKAGES, "nft": "nftables"}
HEALTH_PACKAGES = {"tc": "iproute2", "ss": "iproute2", "strace": "strace"}
SELF_TESTS = ["self_test", "self_test_generated", "self_test_health", "self_test_run"]
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
# A shell script that fails if the kernel lacks a feature that a run needs.
KERNEL_TEST = ("ip netns add trial && ip link add br0 type bridge"
               " && ip link add trial type veth peer name eth0 netns trial"
               " && ip netns exec trial nft 'add table ip t; add chain ip t c;"
               " add rule ip t c numgen random mod 2 < 1 drop'")


def why_cannot_run(options: Options) -> str | None:
    """Returns the reason why this machine cannot run the test, if there is one."""
    if os.geteuid() != 0:
        return "namespaces need root"
    try:
        os.close(os.pidfd_open(os.getpid()))
    except (AttributeError, OSError):
        return "pidfd_open needs Python 3.9 and Linux 5.3"
    etcd = {"etcd": "etcd-server, or see scripts/fetch-etcd"} if options.with_etcd else {}
    health = HEALTH_PACKAGES if options.health else {}
    sshd = {"sshd": "openssh-server"} if options.nat and not options.health else {}
    if reason := missing({**PACKAGES, **health, **etcd, **sshd}, options.programs):
        return reason
    if options.generated and not os.path.exists("/dev/net/tun"):
        return "/dev/net/tun is missing"
    trial = subprocess.run(isolated(KERNEL_TEST), capture_output=True, text=True)
    if trial.returncode != 0:
        return f"namespaces or packet filters do not work here: {trial.stderr.strip()}"
    return None


def run_isolated(folder: Path) -> int:
    """Runs FOLDER/lib/run.py in new namespaces, and returns PASSED or FAILED."""
    environment = {name: value for name, value in os.environ.items()
                   if not name.startswith(("PAXOS", "XDG_", "SSH_"))}
    environment.update(HOME=str(folder), TMPDIR=str(folder), XDG_STATE_HOME=f"{folder}/state")
    run = subprocess.Popen(isolated('"$@"', sys.executable, "lib/run.py"), cwd=folder,
                           env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        return PASSED if run.wait() == PASSED else FAILED
    finally:
        ignore_stop_signals()
        stop(run)


def stop(run: subprocess.Popen[bytes]) -> None:
    """Sends SIGTERM to run.py, and waits for `unshare`, which exits after all other processes."""
    if run.poll() is None:
        os.killpg(run.pid, signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            run.wait(5)
        run.kill()
        run.wait()


def handle_stop_signals() -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, exit_on_signal)


def ignore_stop_signals() -> None:
    """Keeps a second Ctrl-C from interrupting the cleanup."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)


def exit_on_signal(number: int, _frame: object) -> None:
    ignore_stop_signals()
    sys.exit(128 + number)


def remove(folder: Path) -> None:
    """Deletes a folder. It retries, because killed processes may still write for a moment."""
    for _ in range(50):
        shutil.rmtree(folder, ignore_errors=True)
        if not folder.exists():
            return
        time.sleep(0.1)


@contextlib.contextmanager
def run_folder(options: Options) -> Iterator[Path]:
    """Provides a temporary folder with the code and the options for one run."""
    # TMPDIR is ignored, because the paths of Unix sockets must be short.
    folder = Path(tempfile.mkdtemp(prefix="nemesis.", dir="/tmp"))
    try:
        if options.keep:
            print(f"logs and observations will stay in {folder}", flush=True)
        copy_code(folder, options.programs, MODULES)
        (folder / "options.pickle").write_bytes(pickle.dumps(options))
        yield folder
    finally:
        if not options.keep:
            remove(folder)


def simulator() -> str:
    """Returns the path of the simulator, which generates and checks the runs of --generated."""
    build = [str(ROOT / "scripts/sim"), "--release", "--build"]
    return os.environ.get("PAXOS_SIM") or subprocess.check_output(build, text=True).strip()


def plans(sim: str, options: Options) -> list[Json]:
    """Returns the plan of each seed, which describes a cluster, its faults and its load."""
    seeds = f"{options.seed}..{options.seed + options.runs}"
    lines = subprocess.check_output([sim, "--plans", "--seeds", seeds], text=True).splitlines()
    return [json.loads(line) for line in lines]


def record_and_check(sim: str, options: Options, plan: Json, histories: Path) -> bool:
    """Executes a plan in its own namespaces, and saves its history. Returns whether it passed."""
    seed = plan["seed"]
    print(f"seed {seed}: {plan['description']}", flush=True)
    with run_folder(options) as folder:
        shutil.copy(sim, folder / "bin/paxos-sim")
        (folder / "plan.json").write_text(json.dumps(plan))
        if run_isolated(folder) != PASSED:
            print("  the run is incomplete")
            return False
        history = shutil.copy(folder / "history.json", histories / f"{seed}.json")
    checked = subprocess.run([sim, "--check", history], stdout=subprocess.PIPE, text=True)
    if checked.returncode != 0:
        print(" ", checked.stdout.partition("\n")[0])
    return checked.returncode == 0


def run_generated(options: Options) -> int:
    sim, failed = simulator(), 0
    with tempfile.TemporaryDirectory(prefix="nemesis.", dir="/tmp") as histories:
        for plan in plans(sim, options):
            # Install the handlers again, because the previous run's cleanup has disabled them.
            handle_stop_signals()
            if not record_and_check(sim, options, plan, Path(histories)):
                failed += 1
                print(f"seed {plan['seed']} failed; replay it with: scripts/nemesis --generated "
                      f"--seed {plan['seed']} --keep "
                      f"--programs {shlex.quote(str(options.programs.paxos.parent))}", flush=True)
        if recorded := sorted(Path(histories).iterdir()):
            print("totals of the complete runs:", flush=True)
            subprocess.run([sim, "--check", *recorded])
    print(f"{options.runs - failed} passed, {failed} failed")
    return FAILED if failed else PASSED


def fault_names(is_health: bool) -> list[str]:
    """Returns the names that --faults accepts with --health, or else with --nat."""
    # These modules import the Python client, which is in examples/.
    sys.path.insert(1, str(ROOT / "examples"))
    from health_run import NAMES
    from nat_run import STAGES
    return NAMES if is_health else list(STAGES)


def main() -> int:
    options = parse(fault_names)
    if options.self_test:
        tests = unittest.main(None, argv=["nemesis", *SELF_TESTS], exit=False)
        return PASSED if tests.result.wasSuccessful() else FAILED
    if options.only_plans:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        for plan in plans(simulator(), options):
            print(f"seed {plan['seed']}: {plan['description']}")
        return PASSED
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    handle_stop_signals()
    reason = why_cannot_run(options)
    if reason:
        print(f"nemesis: cannot run here: {reason}", file=sys.stderr)
        return CANNOT_RUN
    if options.generated:
        return run_generated(options)
    with run_folder(options) as folder:
        return run_isolated(folder)
