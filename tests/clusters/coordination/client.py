"""Uses every call of the Python client. It prints a node to kill, and goes on when input ends."""

import os
import sys

import paxos


def raises(kind, call):
    try:
        call()
    except kind:
        return True
    return False


client = paxos.Client(os.environ["PAXOS_SSH_CONFIG"], timeout=15)
first = client.put("a/1", "one")
events = client.watch("a/", prefix=True, initial=True, previous=True)
puts = [{"op": "put", "key": b"a/\xff", "value": b"\0"}, {"op": "put", "key": "a/1", "value": "2"}]
done = client.txn([{"key": "a/1", "revision": first}], puts)
assert done["succeeded"] and not client.txn([{"key": "a/1", "absent": True}])["succeeded"]
assert next(events) == ("put", b"a/1", b"one", first, None)
assert next(events) == ("put", b"a/\xff", b"\0", done["revision"], None)

print(client.nodes[0])
sys.stdin.read()
saved = client.export("a/")
deleted = client.delete_prefix("a/")
assert next(events) == ("put", b"a/1", b"2", done["revision"], b"one")
assert [next(events).key, next(events).key] == [b"a/1", b"a/\xff"]
assert client.get_at("a/1", first).value == b"one"
client.compact(deleted)
assert raises(paxos.Compacted, lambda: client.get_at("a/1", first))
assert client.import_lines(saved) == 2 and client.get(b"a/\xff").value == b"\0"
assert next(events)[:3] == ("put", b"a/1", b"2")
events.close()

with client.lease(60) as lease:
    client.put_with("l", "v", lease=lease.id)
    assert client.count("l") == 1
assert client.count("l") == 0

with client.elect("m", "me", ttl=5) as leader:
    assert next(client.observe("m")) == (leader.key, b"me", leader.token)
    assert raises(paxos.NotAcquired, lambda: client.lock("m", wait=5))
    assert not leader.is_lost()
    client.delete(leader.key)
    leader.lost()
with client.lock("m") as lock:
    assert lock.token > leader.token
