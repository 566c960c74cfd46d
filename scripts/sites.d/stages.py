"""Tests clusters whose nodes are at distant sites, simulated with network namespaces and delays.

stages:
    table  Measures the latency of each operation in round trips, and compares it with etcd's,
           with three nodes and with five.
    move   The leader is at the worst-placed of three sites. Leadership must move within two
           minutes, and no request may fail.
    stay   Three clusters run at once: with jitter, with equally distant sites, and at one site.
           No leader may change, and no request may fail.

The script needs root. The stage `table` needs etcd and etcdctl in PATH; see scripts/fetch-etcd. The
exit status is 0 on success, 1 if a stage fails, and 69 if the script cannot run here.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import sys
import tempfile
from pathlib import Path

import launch  # This module and `options` are in scripts/nemesis.d.
from fixtures.namespaces import copy_code, missing
from fixtures.programs import add_programs_option, find_programs
from options import CANNOT_RUN, FAILED, PASSED

# For each stage, the groups of runs that execute one after another. The runs within a group execute
# concurrently, each with its own cluster. run.py explains their names.
STAGES = {"table": [["three"], ["five"]], "move": [["move"]],
          "stay": [["jitter", "equal sites", "one site"]]}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/sites", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stage", nargs="?", choices=STAGES, default="table")
    add_programs_option(parser)
    parser.add_argument("--minutes", type=float, default=30, metavar="N",
                        help="the duration of the stage `stay` (default: 30)")
    parser.add_argument("--keep", action="store_true", help="keep the logs")
    args = parser.parse_args()
    args.programs = find_programs(args.programs)
    if not args.minutes > 0:
        parser.error("--minutes must be above 0")
    return args


def why_cannot_run(args: argparse.Namespace) -> str | None:
    """Returns the reason why this machine cannot run the stage, if there is one."""
    if os.geteuid() != 0:
        return "namespaces need root"
    if not os.path.exists("/dev/net/tun"):
        return "the delay needs /dev/net/tun"
    etcd = ["etcd", "etcdctl"] if args.stage == "table" else []
    packages = {**launch.PACKAGES, **dict.fromkeys(etcd, "etcd, or see scripts/fetch-etcd")}
    return missing(packages, args.programs)


def run_one(name: str, args: argparse.Namespace) -> None:
    """Performs one run in new namespaces, and exits this process with its status."""
    folder = Path(tempfile.mkdtemp(prefix="sites.", dir="/tmp"))
    try:
        # This folder is copied last, so its run.py replaces that of scripts/nemesis.
        copy_code(folder, args.programs, launch.MODULES, Path(__file__).parent)
        (folder / "run.json").write_text(json.dumps([name, args.minutes]))
        sys.exit(launch.run_isolated(folder))
    finally:
        if args.keep:
            print(f"{name}: the logs are in {folder}", flush=True)
        else:
            launch.remove(folder)


def main() -> int:
    args = parse()
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if reason := why_cannot_run(args):
        print(f"sites: cannot run here: {reason}", file=sys.stderr)
        return CANNOT_RUN
    launch.handle_stop_signals()
    forking = multiprocessing.get_context("fork")
    for names in STAGES[args.stage]:
        runs = [forking.Process(target=run_one, args=(name, args), daemon=True) for name in names]
        for run in runs:
            run.start()
        for run in runs:
            run.join()
        if any(run.exitcode != PASSED for run in runs):
            return FAILED
    return PASSED
