"""Tests a sidecar's etcd API on 127.0.0.1:2379 with two Python clients for etcd.

The package etcd3 uses gRPC, and etcd3gw uses the JSON gateway. scripts/etcd-clients runs this file.
"""

import threading

import etcd3
import etcd3gw


def use_etcd3() -> None:
    client = etcd3.client(host="127.0.0.1")
    events, cancel = client.watch_prefix("py/")
    lease = client.lease(60)
    client.put("py/a", "1", lease=lease)
    assert client.get("py/a")[0] == b"1"
    # `replace(key, old, new)` is a compare-and-swap.
    assert client.replace("py/a", "1", "2") and not client.replace("py/a", "1", "3")
    assert [next(events).value for _ in range(2)] == [b"1", b"2"]
    cancel()
    assert lease.refresh()[0].TTL > 50
    # `replace` wrote the key without the lease, which detached it.
    assert lease.keys == []
    lease.revoke()
    with client.lock("job") as lock:
        assert lock.is_acquired()
    # A sidecar presents itself as an etcd cluster with one member, which is named "paxos".
    assert client.status().leader.name == "paxos"
    assert client.delete_prefix("py/").deleted == 1


def use_etcd3gw() -> None:
    client = etcd3gw.client(host="127.0.0.1")
    events, cancel = client.watch_prefix("gw/")
    lease = client.lease(60)
    assert client.create("gw/a", "1", lease=lease) and not client.create("gw/a", "2")
    assert client.get("gw/a") == [b"1"]
    assert next(events)["kv"]["value"] == b"1"
    # Cancel in the background, so that the test continues even if the call blocks.
    threading.Thread(target=cancel, daemon=True).start()
    assert lease.refresh() > 50 and 0 < lease.ttl() < 60 and lease.keys() == [b"gw/a"]
    with client.lock("job") as lock:
        assert lock.is_acquired()
    assert lease.revoke() and client.get_prefix("gw/") == []
    assert len(client.members()) == 1


use_etcd3()
use_etcd3gw()
