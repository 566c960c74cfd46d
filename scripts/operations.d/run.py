"""Runs one sequence of scripts/operations, inside the namespaces that launch.py has made.

Usage: run.py SEED|DEFECT

SEED selects a random sequence. DEFECT names a simulated bug in paxos-ctl (see defects.py), and
selects a fixed sequence that must detect it. The transcript goes to standard output, and the result
to result.json.
"""

from __future__ import annotations

import json
import os
import random
import sys
import time
import traceback
from pathlib import Path

from applications import install_kubectl
from controller import Controller
from defects import DEFECTS, sequence_for_defects
from generator import draw
from procedures import Procedures
from runner import Runner
from sequence import NODES_MAX


def cpu_seconds() -> float:
    """Returns the CPU time of all processes in the namespace, and of their finished children."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields_after_name = path.read_text().rpartition(")")[2].split()
            ticks += sum(map(int, fields_after_name[11:15]))  # utime, stime, cutime and cstime
        except OSError:
            continue
    return ticks / os.sysconf("SC_CLK_TCK")


def main(name: str) -> None:
    """`name` is a seed, or the name of a defect."""
    Controller.defect = name if name in DEFECTS else ""
    sequence = sequence_for_defects() if name in DEFECTS else draw(int(name))
    started = time.monotonic()
    install_kubectl()
    runner = Runner(sequence.layout)
    world = runner.world
    procedures = Procedures(runner, sequence.supplies_cas)
    procedures.prepare_cluster()
    violations: list[str] = []
    # None stands for the final check.
    for number, step in enumerate([*sequence.steps, None], 1):
        elapsed = f"{time.monotonic() - started:.1f} s, {cpu_seconds():.1f} CPU seconds"
        print(f"\n== {number}. {step or 'all hosts are back'} (after {elapsed})")
        try:
            if step:
                procedures.execute(step)
            else:
                procedures.check_progress(sequence.last_inventory, random.Random(name))
            if len(world.cluster.members) == NODES_MAX:
                runner.features.add("three nodes")
        except Exception as error:
            traceback.print_exc()
            world.report("broken run", repr(error))
            break
        finally:
            for kind, text in world.violations:
                print(f"VIOLATION {kind}: {text}")
                violations.append(f"step {number}: {kind}: {text}")
            world.violations.clear()
    runner.counts.update(f"sequences with: {feature}" for feature in runner.features)
    counts = sum((user.probes for user in runner.users.users.values()), runner.counts)
    Path("result.json").write_text(json.dumps(
        {"violations": violations, "counts": counts, "cpu_seconds": cpu_seconds()}))


if __name__ == "__main__":
    main(sys.argv[1])
    # The kernel stops the nodes and clients when the namespace ends.
    os._exit(0)
