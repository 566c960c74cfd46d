"""The workload of workloads.rs for the Python client. Usage: workload.py NAME ssh|socket PATH

It runs until its standard input is closed, and then prints its report as JSON.
"""

from __future__ import annotations

import json
import logging.handlers
import select
import sys
import threading

import paxos

WRITE_PAUSE_SECONDS = 0.05
WATCH_SECONDS_MAX = 30
WARNINGS_MAX = 10_000


def main(name: str, route: str, path: str) -> None:
    warnings = logging.handlers.BufferingHandler(WARNINGS_MAX)
    logging.getLogger("paxos").addHandler(warnings)
    client = paxos.Client(path) if route == "ssh" else paxos.Client(socket=path)
    written: list[int] = []
    seen: list[int] = []
    errors: list[str] = []
    lock = client.lock(f"locks/{name}")
    events = client.watch(f"{name}/", prefix=True)

    def watch() -> None:
        try:
            for event in events:
                seen.append(event.revision)
                if event.value == b"last":
                    return
        except paxos.Error as error:
            errors.append(f"watch: {error}")

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        while not select.select([sys.stdin], [], [], WRITE_PAUSE_SECONDS)[0]:
            written.append(client.put(f"{name}/key", "next"))
        written.append(client.put(f"{name}/key", "last"))
    except paxos.Error as error:
        errors.append(f"request: {error}")
    sys.stdin.read()
    if errors:
        # A watch outlasts an expired certificate, and only logs that it is cut off.
        messages = [record.getMessage() for record in warnings.buffer]
        errors += [f"watch: {message}" for message in messages if "a stream" in message]
    else:
        watcher.join(WATCH_SECONDS_MAX)
    if lock.is_lost():
        errors.append("lock: lost")
    print(json.dumps({"written": written, "seen": seen, "errors": errors}), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
