"""Runs the long-running operations of the Python client for outages.rs, each on its own thread.

Usage: outages.py NAME TTL_SECONDS

NAME is Python (connect directly) or SidecarPython. Each operation appends what it receives, or its
error, to the file NAME.OPERATION. The script exits when its standard input is closed.
"""

import sys
import threading

import paxos

name, ttl = sys.argv[1], int(sys.argv[2])
if name == "Python":
    client = paxos.Client("ssh_config", timeout=20)
else:
    client = paxos.Client(socket="sidecar.sock", timeout=20)

# Each function returns the items to log.
OPERATIONS = {
    "Watch": lambda: client.watch("k", initial=True),
    "View": lambda: client.view("k"),
    "Lock": lambda: [f"token {client.lock(f'locks/{name}', ttl).token}"],
    "Observe": lambda: client.observe("election"),
    "Register": lambda: [client.register(f"services/{name}", "up", ttl)],
}


def run(operation):
    with open(f"{name}.{operation}", "a", buffering=1) as log:
        try:
            for item in OPERATIONS[operation]():
                print(item, file=log)
        except paxos.Error as error:
            print(f"error: {error}", file=log)


for operation in OPERATIONS:
    threading.Thread(target=run, args=[operation], daemon=True).start()
sys.stdin.read()
