"""Clients of etcd's API whose methods have the same names as those of our Python client."""

from __future__ import annotations

import contextlib
import json
from typing import Any, AsyncIterator, Iterator, List, Sequence

import aetcd  # type: ignore[import-not-found]
import grpc  # type: ignore[import-untyped]
from aetcd import rpc

TIMEOUT_SECONDS = 60
CHANNEL_OPTIONS = {"grpc.enable_http_proxy": 0, "grpc.max_receive_message_length": -1}


def key_range(prefix: str) -> dict[str, bytes]:
    """Returns the fields of a request that select a prefix, which must end with a slash."""
    return {"key": prefix.encode(), "range_end": prefix[:-1].encode() + b"0"}


def json_lines(items: Sequence[Any]) -> bytes:
    return "".join(json.dumps({"key": item.key.decode(), "value": item.value.decode()}) + "\n"
                   for item in items).encode()


class EtcdClient:
    """Calls the gRPC stubs directly, and so does less work than a client library would."""

    def __init__(self, port: int) -> None:
        self.channel = grpc.insecure_channel(f"127.0.0.1:{port}", list(CHANNEL_OPTIONS.items()))
        self.kv = rpc.KVStub(self.channel)
        self.watches = rpc.WatchStub(self.channel)
        self.leases = rpc.LeaseStub(self.channel)

    def close(self) -> None:
        self.channel.close()

    def range(self, **fields: object) -> Any:
        return self.kv.Range(rpc.RangeRequest(**fields), TIMEOUT_SECONDS)

    def get(self, key: str) -> Any:
        return self.range(key=key.encode()).kvs[0]

    def list(self, prefix: str) -> List[Any]:
        return list(self.range(**key_range(prefix)).kvs)

    def count(self, prefix: str) -> int:
        return int(self.range(**key_range(prefix), count_only=True).count)

    def export(self, prefix: str) -> bytes:
        return json_lines(self.list(prefix))

    def put(self, key: str, value: bytes) -> None:
        self.kv.Put(rpc.PutRequest(key=key.encode(), value=value), TIMEOUT_SECONDS)

    def put_all(self, items: Sequence[tuple[str, bytes]]) -> None:
        puts = [{"request_put": {"key": key.encode(), "value": value}} for key, value in items]
        self.kv.Txn(rpc.TxnRequest(success=puts), TIMEOUT_SECONDS)

    def delete_prefix(self, prefix: str) -> None:
        self.kv.DeleteRange(rpc.DeleteRangeRequest(**key_range(prefix)), TIMEOUT_SECONDS)

    def grant(self, seconds: int) -> int:
        return int(self.leases.LeaseGrant(rpc.LeaseGrantRequest(TTL=seconds), TIMEOUT_SECONDS).ID)

    def open_watches(self, count: int) -> int:
        """Creates watches on one stream, and returns how many of them were confirmed."""
        requests = [rpc.WatchRequest(create_request={"key": b"idle/%d" % number})
                    for number in range(count)]
        stream = self.watches.Watch(iter(requests), TIMEOUT_SECONDS)
        try:
            return sum(not response.canceled for _, response in zip(requests, stream))
        finally:
            stream.cancel()

    @contextlib.contextmanager
    def leased_key(self, key: str) -> Iterator[None]:
        """Holds a key under a new lease, which is the least that a lock in etcd requires."""
        lease = self.grant(TIMEOUT_SECONDS)
        self.kv.Put(rpc.PutRequest(key=key.encode(), lease=lease), TIMEOUT_SECONDS)
        try:
            yield
        finally:
            self.leases.LeaseRevoke(rpc.LeaseRevokeRequest(ID=lease), TIMEOUT_SECONDS)

    @contextlib.contextmanager
    def watch(self, key: str, prefix: bool, from_revision: int | None) -> Iterator[Iterator[Any]]:
        keys = key_range(key) if prefix else {"key": key.encode()}
        request = rpc.WatchRequest(create_request={**keys, "start_revision": from_revision})
        stream = self.watches.Watch(iter([request]), TIMEOUT_SECONDS)
        try:
            next(stream)  # The first response confirms that the watch exists.
            yield (event.kv for response in stream for event in response.events)
        finally:
            stream.cancel()


class AsyncEtcdClient:
    """Calls the library aetcd."""

    def __init__(self, port: int) -> None:
        self.client = aetcd.Client("127.0.0.1", port, timeout=TIMEOUT_SECONDS,
                                   options=CHANNEL_OPTIONS)

    async def close(self) -> None:
        await self.client.close()

    async def get(self, key: str) -> Any:
        return await self.client.get(key.encode())

    async def list(self, prefix: str) -> List[Any]:
        return list(await self.client.get_prefix(prefix.encode()))

    async def count(self, prefix: str) -> int:
        request = rpc.RangeRequest(**key_range(prefix), count_only=True)
        return int((await self.client.kvstub.Range(request)).count)

    async def export(self, prefix: str) -> bytes:
        return json_lines(await self.list(prefix))

    async def put(self, key: str, value: bytes) -> None:
        await self.client.put(key.encode(), value)

    async def put_all(self, items: Sequence[tuple[str, bytes]]) -> None:
        puts = [self.client.transactions.put(key.encode(), value) for key, value in items]
        await self.client.transaction([], puts, [])

    async def delete_prefix(self, prefix: str) -> None:
        await self.client.delete_prefix(prefix.encode())

    def lock(self, name: str) -> Any:
        return self.client.lock(name.encode())

    @contextlib.asynccontextmanager
    async def watch(self, key: str, prefix: bool,
                    from_revision: int | None) -> AsyncIterator[AsyncIterator[Any]]:
        start = self.client.watch_prefix if prefix else self.client.watch
        watch = await start(key.encode(), start_revision=from_revision)
        try:
            yield (event.kv async for event in watch)
        finally:
            await watch.cancel()
