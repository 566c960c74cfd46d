"""The rows of the Python client, with threads and with asyncio, and those of `paxos batch`."""

from __future__ import annotations

import asyncio
import itertools
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any, Awaitable, Callable, Iterator, Sequence

import paxos
import paxos.aio
from command_rows import Commands
from etcd_clients import TIMEOUT_SECONDS, AsyncEtcdClient, EtcdClient
from fixtures.cluster import COMMAND_SECONDS
from rows import BASELINE, Calls, Data, Row, deletes, expect, for_each, reads, writes
from systems import LOADING_THREADS, TXN_KEYS, Etcd, Paxos, System, chunks

# The length of a series whose calls are too slow to be repeated `--requests` times.
SHORT_SERIES = 5

# Takes a call, its arguments and a number of workers. Returns, for each interface, a function that
# makes `call(client, argument)` for all arguments, with that many threads or tasks.
Series = Callable[[Callable[[Any, Any], Any], Sequence[Any], int], Calls]


def is_ours(client: object) -> bool:
    return isinstance(client, (paxos.Client, paxos.aio.Client))


def put_all(client: Any, items: Sequence[tuple[str, bytes]]) -> Any:
    if is_ours(client):
        return client.txn([], [paxos.Op.put(*item) for item in items])
    return client.put_all(items)


def request_rows(series: Series, sizes: Namespace, batch: Commands | None = None) -> Iterator[Row]:
    """The rows whose calls are written alike for threads and for asyncio."""
    def get(data: Data, workers: int = 1) -> Calls:
        return series(lambda client, key: client.get(key), data.keys, workers)

    def put(data: Data, workers: int = 1) -> Calls:
        return series(lambda client, item: client.put(*item), data.items, workers)

    data = Data("series/", sizes.requests, sizes.value_bytes)
    for workers in 1, sizes.clients:
        gets = get(data, workers)
        puts = put(data, workers)
        if batch:
            gets.update(batch.batch([f"get {key}" for key in data.keys], workers))
            puts.update(batch.batch([f"put {key} {value.decode()}" for key, value in data.items],
                                    workers))
        yield reads(f"{sizes.requests:,} × get, {workers} at a time", data, gets)
        yield writes(f"{sizes.requests:,} × put, {workers} at a time", data, puts)
    for kind, padding in ("text", b"x"), ("binary", b"\xff"):
        data = Data(f"{kind}/", 1, sizes.large_bytes, padding)
        yield reads(f"get {sizes.large_bytes:,} bytes, {kind}", data, get(data))
        yield writes(f"put {sizes.large_bytes:,} bytes, {kind}", data, put(data))
    data = Data("txn/", SHORT_SERIES * TXN_KEYS, sizes.value_bytes)
    yield writes(f"{SHORT_SERIES} × txn of {TXN_KEYS} puts", data,
                 series(put_all, chunks(data.items), 1))
    for count in sizes.few_keys, sizes.keys:
        data = Data(f"keys{count}/", count, sizes.value_bytes)
        keys = f"{count:,} keys"
        once = [data.prefix]
        yield reads(f"list {keys}", data, series(lambda client, it: client.list(it), once, 1))
        yield reads(f"export {keys}", data, series(lambda client, it: client.export(it), once, 1))
        yield Row(f"count {keys}", series(lambda client, it: client.count(it), once, 1),
                  lambda run: expect("count", run.output, [count]), data.load)
    # The large prefix remains from the last iteration.
    yield deletes(f"delete {keys}", data,
                  series(lambda client, it: client.delete_prefix(it), once, 1))
    imports = series(lambda client, it: client.import_lines(it), [data.export().encode()], 1)
    transactions = series(put_all, chunks(data.items), LOADING_THREADS)
    yield writes(f"import {keys}", data, {**imports, **pick(transactions, BASELINE, "etcd's API")})


def pick(calls: Calls, *interfaces: str) -> Calls:
    return {interface: calls[interface] for interface in interfaces}


def stream_rows(series: Series, ours: Paxos, etcd: Etcd, sizes: Namespace, *,
                watch_put: Callable[[Any, Any], Any], replay: Callable[[Any, Data, int], Any],
                view: Callable[[Any, str], Any]) -> Iterator[Row]:
    """The rows of watches and views, whose calls differ between threads and asyncio."""
    data = Data("watched/", SHORT_SERIES, sizes.value_bytes)
    yield reads(f"{SHORT_SERIES} × open a watch, put, get the event", data,
                series(watch_put, data.items, 1))._replace(prepare=data.clear)
    data = Data("replayed/", sizes.keys, sizes.value_bytes)

    def replay_in(client: Any, system: System) -> Any:
        return replay(client, data, system.first_revisions[data.prefix])

    replays = series(replay_in, [ours], 1)
    etcd_replay = pick(series(replay_in, [etcd], 1), BASELINE)
    yield reads(f"watch {sizes.keys:,} past events", data, {**replays, **etcd_replay})
    histories = series(lambda client, it: client.history(it, prefix=True, values=True,
                                                         limit=sizes.keys), [data.prefix], 1)
    changes = for_each(pick(histories, "ssh", "socket"), lambda call: call()[0].changes)
    yield reads(f"history of {sizes.keys:,} keys", data, {**etcd_replay, **changes})
    lists = series(lambda client, it: client.list(it), [data.prefix], 1)
    yield reads(f"view of {sizes.keys:,} keys", data, {
        **pick(lists, BASELINE), **pick(series(view, [data.prefix], 1), "ssh", "socket")})


def thread_rows(ours: Paxos, etcd: Etcd, sizes: Namespace) -> Iterator[Row]:
    clients: dict[str, Any] = {
        BASELINE: EtcdClient(etcd.port),
        "etcd's API": EtcdClient(ours.port),
        "ssh": paxos.Client(ours.cluster.config, timeout=TIMEOUT_SECONDS),
        "socket": paxos.Client(socket=ours.socket, timeout=TIMEOUT_SECONDS)}
    for client in clients.values():
        ours.cleanup.enter_context(closing(client))
        client.put("connected", b"")

    def series(call: Callable[[Any, Any], Any], arguments: Sequence[Any], workers: int) -> Calls:
        def work(client: Any, first: int) -> list[Any]:
            return [call(client, argument) for argument in arguments[first::workers]]

        def run(client: Any) -> list[Any]:
            if workers == 1:
                return work(client, 0)
            with ThreadPoolExecutor(workers) as pool:
                return list(pool.map(work, [client] * workers, range(workers)))

        return for_each(clients, run)

    def take(events: Any, count: int) -> list[Any]:
        """Returns the next events. A watch of etcd's API already has a deadline."""
        if not isinstance(events, paxos.Watch):
            return list(itertools.islice(events, count))
        return list(itertools.islice(iter(lambda: events.poll(TIMEOUT_SECONDS), None), count))

    def watch_put(client: Any, item: tuple[str, bytes]) -> list[Any]:
        with client.watch(item[0], prefix=False, from_revision=None) as events:
            client.put(*item)
            return take(events, 1)

    def replay(client: Any, data: Data, revision: int) -> list[Any]:
        with client.watch(data.prefix, prefix=True, from_revision=revision) as events:
            return take(events, len(data.keys))

    def view(client: Any, prefix: str) -> list[Any]:
        with client.view(prefix) as states:
            return list(states.changed(COMMAND_SECONDS).items.values())

    def count_while_held(client: Any, hold: Callable[[Any], Any]) -> Any:
        with hold(client) if is_ours(client) else client.leased_key("held/key"):
            return client.count("held/")

    holds: dict[str, Callable[[Any], Any]] = {
        "lock": lambda client: client.lock("held/lock"),
        "elect": lambda client: client.elect("held/election", "me"),
        "register": lambda client: client.register("held/service", "me")}
    for name, hold in holds.items():
        yield Row(f"{SHORT_SERIES} × {name}, count, release",
                  series(count_while_held, [hold] * SHORT_SERIES, 1),
                  lambda run: expect("numbers of keys", run.output, [1] * SHORT_SERIES))
    yield from stream_rows(series, ours, etcd, sizes, watch_put=watch_put, replay=replay, view=view)
    yield from request_rows(series, sizes)


def asyncio_rows(ours: Paxos, etcd: Etcd, sizes: Namespace) -> Iterator[Row]:
    loop = ours.cleanup.enter_context(closing(asyncio.new_event_loop()))
    asyncio.set_event_loop(loop)

    def complete(call: Awaitable[Any]) -> Any:
        return loop.run_until_complete(asyncio.wait_for(call, COMMAND_SECONDS))

    clients: dict[str, Any] = {
        BASELINE: AsyncEtcdClient(etcd.port),
        "etcd's API": AsyncEtcdClient(ours.port),
        "ssh": paxos.aio.Client(ours.cluster.config, timeout=TIMEOUT_SECONDS),
        "socket": paxos.aio.Client(socket=ours.socket, timeout=TIMEOUT_SECONDS)}
    for client in clients.values():
        ours.cleanup.callback(lambda it: complete(it.close()), client)
        complete(client.put("connected", b""))

    def series(call: Callable[[Any, Any], Any], arguments: Sequence[Any], workers: int) -> Calls:
        async def work(client: Any, first: int) -> list[Any]:
            return [await call(client, argument) for argument in arguments[first::workers]]

        async def run(client: Any) -> list[Any]:
            parts = await asyncio.gather(*(work(client, first) for first in range(workers)))
            return list(itertools.chain(*parts))

        return for_each(clients, lambda client: complete(run(client)))

    async def watch_put(client: Any, item: tuple[str, bytes]) -> Any:
        async with client.watch(item[0], prefix=False, from_revision=None) as events:
            await client.put(*item)
            return await events.__anext__()

    async def replay(client: Any, data: Data, revision: int) -> list[Any]:
        async with client.watch(data.prefix, prefix=True, from_revision=revision) as events:
            return [await events.__anext__() for _ in data.keys]

    async def view(client: Any, prefix: str) -> list[Any]:
        async with client.view(prefix) as states:
            return list((await states.changed()).items.values())

    holders = 0

    async def count_holders(client: Any, name: str) -> int:
        """Returns how many tasks held the lock while this task wrote a key under it."""
        nonlocal holders
        async with client.lock(name):
            holders += 1
            try:
                await client.put("guarded", b"")
                return holders
            finally:
                holders -= 1

    for workers in 1, sizes.contenders:
        yield Row(f"{sizes.contenders} × lock and put, {workers} at a time",
                  series(count_holders, ["job"] * sizes.contenders, workers),
                  lambda run: expect("numbers of holders", run.output, [1] * sizes.contenders))
    yield from stream_rows(series, ours, etcd, sizes, watch_put=watch_put, replay=replay, view=view)
    yield from request_rows(series, sizes, Commands(ours, etcd))
