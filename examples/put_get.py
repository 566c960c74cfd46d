"""Writes a key and reads it.

Start a cluster as in the README, then run: python3 examples/put_get.py
"""

import paxos

client = paxos.Client("keys/local/ssh_config")
client.put("greeting", "hello")
print(client.get("greeting").value.decode())
