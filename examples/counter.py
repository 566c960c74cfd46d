"""Adds one to a counter. No increment is lost, even if many processes run this at once.

Start a cluster as in the README, then run: python3 examples/counter.py
"""

import paxos


def add_one(client, key):
    """Reads the counter and writes the next number, unless another process did so in between."""
    for _attempt in range(1000):
        try:
            entry = client.get(key)
            count, revision = int(entry.value), entry.revision
        except paxos.NotFound:
            count, revision = 0, 0  # Revision 0 stands for a key that does not exist.
        try:
            client.cas(key, revision, str(count + 1))
            return count + 1
        except paxos.ConditionFailed:
            pass
    raise SystemExit("gave up after 1000 conflicts with other processes; try again")


print(add_one(paxos.Client("keys/local/ssh_config"), "counter"))
