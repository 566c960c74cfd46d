"""Lists the keys under a prefix.

Start a cluster as in the README, then run: python3 examples/list.py
"""

import paxos

client = paxos.Client("keys/local/ssh_config")
for fruit, colour in [("apple", "red"), ("banana", "yellow"), ("lime", "green")]:
    client.put(f"fruit/{fruit}", colour)
for entry in client.list("fruit/"):
    print(entry.key.decode(), "is", entry.value.decode())
