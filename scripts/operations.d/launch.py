"""Checks access control under random sequences of operations.

Two simulated operators use paxos-ctl to deploy a cluster, and to issue, renew, rotate, revoke and
repair keys. Their commands may be killed and resumed, wait at the prompt while the other operator
works, or use an outdated copy of the keys directory. Within 5 s after each successful command,
every user must have exactly the expected permissions, on both old and new connections.

Each sequence has its own process, mount and network namespaces. The script needs root, Python 3.10,
OpenSSH's client and server, iproute2 and overlayfs. It exits with 0 if all sequences pass, with 1
if one fails, and with 69 if it cannot run on this machine.
"""

from __future__ import annotations

import argparse
import compileall
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from defects import DEFECTS
from fixtures.namespaces import BASE_PACKAGES, copy_code, isolated, missing
from fixtures.programs import ROOT, Programs, add_programs_option, find_programs
from generator import draw

MODULES = Path(__file__).resolve().parent
PASSED, FAILED, CANNOT_RUN = 0, 1, 69
SEQUENCE_SECONDS_MAX = 900
POLL_SECONDS = 0.2
MEMORY_BYTES_PER_JOB = 1 << 30
# The summary counts how many of these commands succeeded. A command may have several verbs.
HEADLINES = {"revocations": ("revoke", "revoke node"), "rotations": ("rotate",),
             "renewals": ("renew",), "repairs": ("repair",)}
# The tools that a run needs, and their Debian packages.
PACKAGES = {**BASE_PACKAGES, "/usr/sbin/sshd": "openssh-server", "useradd": "passwd"}
# A prefix that runs a command in new namespaces, with a working loopback interface.
ISOLATED = isolated('ip link set lo up && "$@"')
# A shell script that fails if overlayfs does not work.
OVERLAY_TRIAL = ("cd /run && mkdir upper work && mount --no-mtab -t overlay overlay /etc"
                 " -o lowerdir=/etc,upperdir=upper,workdir=work")


@dataclass
class Result:
    violations: list[str]
    # Statistics for the summary. Each key has the form "GROUP: NAME".
    counts: dict[str, int] = field(default_factory=dict)
    cpu_seconds: float = 0


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/operations", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add_programs_option(parser)
    add("--seed", type=int, default=1, metavar="N", help="the first seed (default: 1)")
    add("--runs", type=positive, default=1, metavar="N",
        help="the number of consecutive seeds (default: 1)")
    add("--jobs", type=positive, default=1, metavar="N",
        help="how many sequences run at once; about three keep one core busy (default: 1)")
    add("--keep", action="store_true", help="keep the transcript, logs and keys of each sequence")
    add("--plans", action="store_true", help="print the sequences without running them")
    add("--self-test", action="store_true", help="test the generator and the model")
    add("--defects", action="store_true",
        help="check that each of three simulated defects of paxos-ctl fails a sequence")
    options = parser.parse_args()
    options.programs = find_programs(options.programs)
    return options


def why_cannot_run(programs: Programs) -> str | None:
    """Returns the reason why this machine cannot run the test, if there is one."""
    if os.geteuid() != 0 or sys.version_info < (3, 10):
        return "the test needs root and Python 3.10"
    if reason := missing(PACKAGES, programs):
        return reason
    trial = subprocess.run([*ISOLATED, "sh", "-c", OVERLAY_TRIAL], capture_output=True, text=True)
    return f"namespaces or overlayfs do not work: {trial.stderr}" if trial.returncode else None


def make_workspace(jobs: int) -> Path:
    """Creates the folder for all sequences, in /dev/shm if that has enough space.

    TMPDIR is ignored, because the paths of Unix sockets must be short.
    """
    shm = os.statvfs("/dev/shm")
    fits = shm.f_bavail * shm.f_frsize >= jobs * MEMORY_BYTES_PER_JOB
    parent = "/dev/shm" if fits and not shm.f_flag & os.ST_NOEXEC else "/tmp"
    workspace = Path(tempfile.mkdtemp(prefix="operations.", dir=parent))
    # The test's Unix account has to run `paxos` from here.
    workspace.chmod(0o711)
    return workspace


def install_code(workspace: Path, programs: Programs) -> None:
    """Copies the programs and modules to the workspace, and makes a binary to upgrade to."""
    copy_code(workspace, programs, MODULES)
    compileall.compile_dir(workspace / "lib", quiet=1)
    upgraded = workspace / "bin/upgraded/paxos"
    upgraded.parent.mkdir()
    shutil.copy(workspace / "bin/paxos-ctl", upgraded)
    # The extra byte changes the checksum, and lets a check recognise the binary by its size.
    with open(upgraded, "ab") as file:
        file.write(b"\0")


def run_sequence(workspace: Path, seed: int | str, keep: bool, stop: threading.Event) -> Result:
    """Runs one sequence with run.py, in new namespaces. Setting `stop` kills it.

    `seed` may also be the name of a *defect*, a simulated bug in paxos-ctl; see defects.py.
    """
    folder = workspace / str(seed)
    folder.mkdir()
    environment = {"PATH": f"{workspace}/bin:{os.environ['PATH']}", "HOME": str(folder),
                   "TMPDIR": str(folder), "XDG_STATE_HOME": f"{folder}/state", "NO_COLOR": "1"}
    with open(folder / "transcript", "wb") as transcript:
        process = subprocess.Popen(
            [*ISOLATED, sys.executable, "-u", f"{workspace}/lib/run.py", str(seed)], cwd=folder,
            env=environment, stdin=subprocess.DEVNULL, stdout=transcript, stderr=transcript,
            start_new_session=True)
    deadline = time.monotonic() + SEQUENCE_SECONDS_MAX
    while process.poll() is None:
        if stop.wait(POLL_SECONDS) or time.monotonic() > deadline:
            process.kill()
            process.wait()
    try:
        result = Result(**json.loads((folder / "result.json").read_text()))
    except FileNotFoundError:
        result = Result([f"broken run: {(folder / 'transcript').read_text()[-1000:]}"])
    # Delete the nodes' binaries even with --keep, because they would fill /dev/shm.
    for path in list(folder.rglob("paxos")):
        if path.is_file():
            path.unlink()
    if not keep:
        shutil.rmtree(folder, ignore_errors=True)
    return result


def summarize(results: dict[int, Result]) -> int:
    counts: Counter[str] = Counter()
    for result in results.values():
        counts.update(result.counts)
    groups: dict[str, list[str]] = {}
    for label, count in sorted(counts.items()):
        group, name = label.split(": ")
        if group == "tried":
            succeeded = counts[f"succeeded: {name}"]
            groups.setdefault("commands that succeeded", []).append(f"{name} {succeeded}/{count}")
        elif group != "succeeded":
            groups.setdefault(group, []).append(f"{name} {count}")
    for headline, verbs in HEADLINES.items():
        succeeded = sum(counts[f"succeeded: {verb}"] for verb in verbs)
        tried = sum(counts[f"tried: {verb}"] for verb in verbs)
        groups.setdefault("succeeded", []).append(f"{succeeded} of {tried} {headline}")
    for group, items in groups.items():
        print(f"{group}: {', '.join(items)}")
    failed = [seed for seed, result in results.items() if result.violations]
    print(f"{len(results) - len(failed)} of {len(results)} sequences passed, in "
          f"{sum(result.cpu_seconds for result in results.values()):.0f} CPU seconds"
          + (f"; failed seeds: {' '.join(map(str, failed))}" if failed else ""))
    return FAILED if failed else PASSED


def check_defects(results: dict[str, Result]) -> int:
    """Checks that each simulated defect caused the expected kind of violation."""
    missed = 0
    for name, result in results.items():
        found = [text for text in result.violations if f": {DEFECTS[name]}: " in text]
        print(f"{name}: {found[0] if found else f'NOT NOTICED; only {result.violations}'}")
        missed += not found
    return FAILED if missed else PASSED


def run_all(options: argparse.Namespace, seeds: range) -> int:
    workspace = make_workspace(options.jobs)
    threads, stop, results = ThreadPoolExecutor(options.jobs), threading.Event(), {}
    try:
        install_code(workspace, options.programs)
        if options.keep:
            print(f"transcripts and logs will stay in {workspace}", flush=True)
        run = partial(run_sequence, workspace, keep=options.keep, stop=stop)
        if options.defects:
            return check_defects(dict(zip(DEFECTS, threads.map(run, DEFECTS))))
        for seed, result in zip(seeds, threads.map(run, seeds)):
            results[seed] = result
            print(f"seed {seed} {'failed' if result.violations else 'passed'} "
                  f"({result.cpu_seconds:.1f} CPU seconds)", *result.violations, sep="\n  ")
            if result.violations:
                print(f"  replay it with: scripts/operations --seed {seed} --keep "
                      f"--programs {shlex.quote(str(options.programs.paxos.parent))}")
            sys.stdout.flush()
    finally:
        stop.set()
        threads.shutdown(cancel_futures=True)
        shutil.rmtree(workspace / "bin" if options.keep else workspace, ignore_errors=True)
    return summarize(results)


def main() -> int:
    options = parse()
    if options.self_test:
        sys.path.insert(1, str(ROOT / "examples"))
        tests = unittest.main("self_test", argv=["operations"], exit=False)
        return PASSED if tests.result.wasSuccessful() else FAILED
    seeds = range(options.seed, options.seed + options.runs)
    if options.plans:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        for seed in seeds:
            print(f"seed {seed}: {draw(seed)}")
        return PASSED
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    os.umask(0o022)
    reason = why_cannot_run(options.programs)
    if reason:
        print(f"operations: cannot run here: {reason}", file=sys.stderr)
        return CANNOT_RUN
    for stop_signal in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop_signal, lambda number, _frame: sys.exit(128 + number))
    return run_all(options, seeds)
