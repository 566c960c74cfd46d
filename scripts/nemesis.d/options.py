"""The command line."""

from __future__ import annotations

import argparse
import os
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Callable, NoReturn

from faults import FAULTS

ROOT = Path(__file__).resolve().parents[2]
RIGHT, WRONG, USAGE, CANNOT_RUN = 0, 1, 64, 69


@dataclass
class Options:
    seconds: int
    seed: int
    nodes: int
    faults: list[str]
    is_slice: bool
    paxos: Path
    ctl: Path
    keep: bool
    plant: str | None
    self_test: bool
    health: bool = False
    with_etcd: bool = False


class Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.print_usage(sys.stderr)
        self.exit(USAGE, f"nemesis: {message}\n")


def parse(health_names: Callable[[], list[str]]) -> Options:
    parser = Parser(
        prog="scripts/nemesis",
        description="Runs locks, transfers, watches and leases under faults. Needs root.",
        epilog="Exit status: 0 right, 1 wrong, 64 wrong usage, 69 cannot run here.",
    )
    add = parser.add_argument
    add("--seconds", type=int, metavar="N", help="begin new faults for this long (default: 60)")
    add("--slice", action="store_true", help="the short run for CI, with a fixed list of faults")
    add("--seed", type=int, default=1, metavar="N",
        help="chooses the faults and their lengths (default: 1)")
    add("--nodes", type=int, choices=[3, 5], help="default: 3 for an odd seed, else 5")
    add("--faults", type=lambda text: text.split(","), default=[], metavar="A,B",
        help="only these, in this order, and each at least once")
    add("--programs", type=Path, default=ROOT / "target/release", metavar="DIR",
        help="has paxos and paxos-ctl; PAXOS and PAXOS_CTL override (default: target/release)")
    add("--keep", action="store_true", help="keep the folder with the logs and the data")
    add("--plant", choices=["renewal", "pinned-client"],
        help="make a mistake on purpose, which a check must report")
    add("--health", action="store_true",
        help="judge faults that leave a node half alive; see docs/run/monitoring.md. Five nodes "
             "are two sites and a witness, and --seconds is the length of the full load")
    add("--etcd", action="store_true", help="with --health: then the same faults at etcd")
    add("--self-test", action="store_true", help="only test the checks; needs no root")
    given = parser.parse_args()
    if given.slice and (given.faults or given.seconds is not None):
        parser.error("--slice has its own faults; leave out --faults and --seconds")
    if given.etcd and not given.health:
        parser.error("--etcd needs --health")
    known = health_names() if given.health else list(FAULTS)
    for name in given.faults:
        if name not in known:
            parser.error(f"no fault is named {name!r}; there are: {', '.join(known)}")
    return Options(
        seconds=60 if given.seconds is None else given.seconds,
        seed=given.seed,
        nodes=given.nodes or (3 if given.seed % 2 else 5),
        faults=given.faults,
        is_slice=given.slice,
        paxos=Path(os.environ.get("PAXOS") or given.programs / "paxos").absolute(),
        ctl=Path(os.environ.get("PAXOS_CTL") or given.programs / "paxos-ctl").absolute(),
        keep=given.keep,
        plant=given.plant,
        self_test=given.self_test,
        health=given.health,
        with_etcd=given.etcd,
    )
