"""Starts a run in namespaces of its own, and removes its folder afterwards.

The run has its own process ids, mounts and network. So its names and addresses are invisible to
other runs, and when its first process ends, the kernel ends all others and drops the namespaces.
That also holds if this program gets SIGKILL, which leaves only the folder.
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
from options import CANNOT_RUN, RIGHT, WRONG, Options, parse
from records import Json

PARTS = Path(__file__).resolve().parent
PACKAGES = {**BASE_PACKAGES, "nft": "nftables"}
HEALTH_PACKAGES = {"tc": "iproute2", "ss": "iproute2", "strace": "strace"}
SELF_TESTS = ["self_test", "self_test_generated", "self_test_health", "self_test_run"]
ENDINGS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
TRIAL = ("ip netns add trial && ip link add br0 type bridge"
         " && ip link add trial type veth peer name eth0 netns trial"
         " && ip netns exec trial nft 'add table ip t; add chain ip t c;"
         " add rule ip t c numgen random mod 2 < 1 drop'")


def blocker(options: Options) -> str | None:
    """Why this machine cannot run the test, if it cannot."""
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
    trial = subprocess.run(isolated(TRIAL), capture_output=True, text=True)
    if trial.returncode != 0:
        return f"namespaces or packet filters do not work here: {trial.stderr.strip()}"
    return None


def fill(folder: Path, options: Options) -> None:
    copy_code(folder, options.programs, PARTS)
    (folder / "options.pickle").write_bytes(pickle.dumps(options))


def run_isolated(folder: Path) -> int:
    environment = {name: value for name, value in os.environ.items()
                   if not name.startswith(("PAXOS", "XDG_", "SSH_"))}
    environment.update(HOME=str(folder), TMPDIR=str(folder), XDG_STATE_HOME=f"{folder}/state")
    run = subprocess.Popen(isolated('"$@"', sys.executable, "lib/run.py"), cwd=folder,
                           env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
    try:
        return RIGHT if run.wait() == RIGHT else WRONG
    finally:
        ignore_endings()
        stop(run)


def stop(run: subprocess.Popen[bytes]) -> None:
    """SIGTERM ends run.py, and `unshare` then returns when all other processes are gone."""
    if run.poll() is None:
        os.killpg(run.pid, signal.SIGTERM)
        with contextlib.suppress(subprocess.TimeoutExpired):
            run.wait(5)
        run.kill()
        run.wait()


def handle_endings() -> None:
    for ending in ENDINGS:
        signal.signal(ending, end)


def ignore_endings() -> None:
    """A second Ctrl-C must not interrupt the cleanup."""
    for ending in ENDINGS:
        signal.signal(ending, signal.SIG_IGN)


def end(number: int, _frame: object) -> None:
    ignore_endings()
    sys.exit(128 + number)


def remove(folder: Path) -> None:
    """After an interruption, processes may still write for a moment."""
    for _ in range(50):
        shutil.rmtree(folder, ignore_errors=True)
        if not folder.exists():
            return
        time.sleep(0.1)


@contextlib.contextmanager
def run_folder(options: Options) -> Iterator[Path]:
    # Not TMPDIR: the paths of sockets must be short.
    folder = Path(tempfile.mkdtemp(prefix="nemesis.", dir="/tmp"))
    try:
        if options.keep:
            print(f"logs and observations will stay in {folder}", flush=True)
        fill(folder, options)
        yield folder
    finally:
        if not options.keep:
            remove(folder)


def simulator() -> str:
    """Returns the path of the program that draws the plans and checks the histories."""
    build = [str(ROOT / "scripts/sim"), "--release", "--build"]
    return os.environ.get("PAXOS_SIM") or subprocess.check_output(build, text=True).strip()


def plans(sim: str, options: Options) -> list[Json]:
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
        if run_isolated(folder) != RIGHT:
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
            handle_endings()
            if not record_and_check(sim, options, plan, Path(histories)):
                failed += 1
                print(f"seed {plan['seed']} failed; replay it with: scripts/nemesis --generated "
                      f"--seed {plan['seed']} --keep "
                      f"--programs {shlex.quote(str(options.programs.paxos.parent))}", flush=True)
        if recorded := sorted(Path(histories).iterdir()):
            print("totals of the complete runs:", flush=True)
            subprocess.run([sim, "--check", *recorded])
    print(f"{options.runs - failed} passed, {failed} failed")
    return WRONG if failed else RIGHT


def names(of_health: bool) -> list[str]:
    """Their modules load the Python client, of which only a run has a copy beside it."""
    sys.path.insert(1, str(ROOT / "examples"))
    from health_run import NAMES
    from nat_run import STAGES
    return NAMES if of_health else list(STAGES)


def main() -> int:
    options = parse(names)
    if options.self_test:
        tests = unittest.main(None, argv=["nemesis", *SELF_TESTS], exit=False)
        return RIGHT if tests.result.wasSuccessful() else WRONG
    if options.only_plans:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        for plan in plans(simulator(), options):
            print(f"seed {plan['seed']}: {plan['description']}")
        return RIGHT
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    handle_endings()
    reason = blocker(options)
    if reason:
        print(f"nemesis: cannot run here: {reason}", file=sys.stderr)
        return CANNOT_RUN
    if options.generated:
        return run_generated(options)
    with run_folder(options) as folder:
        return run_isolated(folder)
