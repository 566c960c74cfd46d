"""Measures clusters whose nodes are network namespaces, with real delay between them.

stages:
  table  round trips of each kind of work beside etcd, with three nodes and with five
  move   the leader was elected at the worst of three sites: it must move within two minutes,
         and no request may fail
  stay   three clusters side by side (jitter, equal sites, one site): no leader may move

It needs root. The table needs etcd and etcdctl in PATH; see scripts/fetch-etcd.
Exit status: 0, 1 if a stage fails, 69 if it cannot run here.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import signal
import sys
import tempfile
from pathlib import Path

import launch
from fixtures.namespaces import copy_code, missing
from fixtures.programs import add_programs_option, find_programs
from options import CANNOT_RUN, RIGHT, WRONG

# The runs of each stage, one cluster in each. Those of an inner list go side by side.
STAGES = {"table": [["three"], ["five"]], "move": [["move"]],
          "stay": [["jitter", "equal sites", "one site"]]}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/sites", description=__doc__,
                                     formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("stage", nargs="?", choices=STAGES, default="table")
    add_programs_option(parser)
    parser.add_argument("--minutes", type=float, default=30, metavar="N",
                        help="the length of stay (default: 30)")
    parser.add_argument("--keep", action="store_true", help="keep the logs")
    given = parser.parse_args()
    given.programs = find_programs(given.programs)
    if not given.minutes > 0:
        parser.error("--minutes must be above 0")
    return given


def blocker(given: argparse.Namespace) -> str | None:
    if os.geteuid() != 0:
        return "namespaces need root"
    if not os.path.exists("/dev/net/tun"):
        return "the delay needs /dev/net/tun"
    etcd = ["etcd", "etcdctl"] if given.stage == "table" else []
    packages = {**launch.PACKAGES, **dict.fromkeys(etcd, "etcd, or see scripts/fetch-etcd")}
    return missing(packages, given.programs)


def run_one(name: str, given: argparse.Namespace) -> None:
    """In namespaces of its own, as a run of scripts/nemesis, whose run.py ours replaces."""
    folder = Path(tempfile.mkdtemp(prefix="sites.", dir="/tmp"))
    try:
        copy_code(folder, given.programs, launch.PARTS, Path(__file__).parent)
        (folder / "run.json").write_text(json.dumps([name, given.minutes]))
        sys.exit(launch.run_isolated(folder))
    finally:
        if given.keep:
            print(f"{name}: the logs are in {folder}", flush=True)
        else:
            launch.remove(folder)


def main() -> int:
    given = parse()
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if reason := blocker(given):
        print(f"sites: cannot run here: {reason}", file=sys.stderr)
        return CANNOT_RUN
    for ending in launch.ENDINGS:
        signal.signal(ending, launch.end)
    forking = multiprocessing.get_context("fork")
    for names in STAGES[given.stage]:
        runs = [forking.Process(target=run_one, args=(name, given), daemon=True) for name in names]
        for run in runs:
            run.start()
        for run in runs:
            run.join()
        if any(run.exitcode != RIGHT for run in runs):
            return WRONG
    return RIGHT
