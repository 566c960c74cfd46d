"""Runs the Python cells of the table in long_lived.rs. Each appends to the file NAME.OPERATION."""

import sys
import threading

import paxos

name, ttl = sys.argv[1], int(sys.argv[2])
if name == "Python":
    client = paxos.Client("ssh_config", timeout=20)
else:
    client = paxos.Client(socket="sidecar.sock", timeout=20)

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
