"""Performs one run of scripts/sites, which tests clusters whose nodes are far apart.

stages.py starts this file in new namespaces, in a folder where run.json holds [NAME, MINUTES]. NAME
selects one of three tests:

- "three" or "five": measure the latency of each operation in a cluster of that many nodes.
- "move": check that leadership moves away from a distant node.
- "jitter", "equal sites" or "one site": check that the leader stays for MINUTES on such a network.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

import leaders
import network
import round_trips
from fixtures.cluster import Failure

if __name__ == "__main__":
    name, minutes = json.loads(Path("run.json").read_text())
    network.make_hub()  # the bridge that connects the simulated hosts
    try:
        if name in round_trips.SIZES:
            round_trips.measure(round_trips.SIZES[name])
        elif name == "move":
            leaders.move()
        else:
            leaders.stay(name, minutes)
    except Failure as failure:
        sys.exit(f"{name}: FAILED: {failure}")
