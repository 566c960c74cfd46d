"""Performs one run of scripts/sites, inside the namespaces and the folder made by stages.py.

run.json names the run: a cluster size for the stage `table`, "move", or a network for `stay`.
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
    network.make_hub()
    try:
        if name in round_trips.SIZES:
            round_trips.measure(round_trips.SIZES[name])
        elif name == "move":
            leaders.move()
        else:
            leaders.stay(name, minutes)
    except Failure as failure:
        sys.exit(f"{name}: FAILED: {failure}")
