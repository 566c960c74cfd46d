"""Exercises the operations of the Python client. client_libraries.rs runs this script.

Halfway through, it prints the name of a node for the test to kill, and waits until its standard
input is closed. The watch that it opened earlier must then continue on another node.
"""

import os
import sys

import paxos


def raises(error_type, call):
    try:
        call()
    except error_type:
        return True
    return False


client = paxos.Client(os.environ["PAXOS_SSH_CONFIG"], timeout=15)
first_revision = client.put("a/1", "one")
events = client.watch("a/", prefix=True, initial=True, previous=True)
# Keys and values need not be valid UTF-8.
puts = [{"op": "put", "key": b"a/\xff", "value": b"\0"}, {"op": "put", "key": "a/1", "value": "2"}]
txn = client.txn([{"key": "a/1", "revision": first_revision}], puts)
assert txn["succeeded"]
assert not client.txn([{"key": "a/1", "absent": True}])["succeeded"]
# An event is (kind, key, value, revision, previous value).
assert next(events) == ("put", b"a/1", b"one", first_revision, None)
assert next(events) == ("put", b"a/\xff", b"\0", txn["revision"], None)

print(client.nodes[0])
sys.stdin.read()

# Export, delete, compact and import the keys. The watch must report each change.
saved = client.export("a/")
delete_revision = client.delete_prefix("a/")
assert next(events) == ("put", b"a/1", b"2", txn["revision"], b"one")
assert [next(events).key, next(events).key] == [b"a/1", b"a/\xff"]
assert client.get_at("a/1", first_revision).value == b"one"
client.compact(delete_revision)
assert raises(paxos.Compacted, lambda: client.get_at("a/1", first_revision))
assert client.import_lines(saved) == 2 and client.get(b"a/\xff").value == b"\0"
assert next(events)[:3] == ("put", b"a/1", b"2")
events.close()

# Leaving the block revokes the lease, which deletes its key.
with client.lease(60) as lease:
    client.put_with("l", "v", lease=lease.id)
    assert client.count("l") == 1
assert client.count("l") == 0

# An election is a lock whose holder publishes a value.
with client.elect("m", "me", ttl=5) as leader:
    assert next(client.observe("m")) == (leader.key, b"me", leader.token)
    assert raises(paxos.NotAcquired, lambda: client.lock("m", wait=5))
    assert not leader.is_lost()
    client.delete(leader.key)
    leader.lost()  # Blocks until the client notices the loss.
with client.lock("m") as lock:
    assert lock.token > leader.token
