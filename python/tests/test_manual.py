"""Runs the examples from the manual of release 0.7.0, unchanged, against the current client."""

from __future__ import annotations

import asyncio
import re
from pathlib import Path
from typing import Any

import pytest
from harness import PATIENCE, Cluster, until

import paxos

MANUAL = (Path(__file__).parent / "released" / "0.7.0.md").read_text(encoding="utf-8")
FIRST, TXN, WATCH, VIEW, REGISTER, LOCK, ASYNCIO = re.findall(r"```python\n(.*?)```", MANUAL, re.S)


class Done(Exception):
    """Ends an example that would run forever. Its arguments are what the example has produced."""


def stop(*produced: object) -> None:
    raise Done(*produced)


def run(example: str, **names: Any) -> dict[str, Any]:
    """Runs an example with these global names, and returns its globals."""
    names.update(paxos=paxos, Op=paxos.Op)
    exec(example, names)
    return names


@pytest.fixture
def local_keys(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the cluster's ssh_config available as keys/local/ssh_config."""
    (tmp_path / "keys").mkdir()
    (tmp_path / "keys" / "local").symlink_to(cluster.config.parent)
    monkeypatch.chdir(tmp_path)


@pytest.mark.usefixtures("local_keys")
def test_put_and_get(capsys: pytest.CaptureFixture[str]) -> None:
    run(FIRST)
    assert capsys.readouterr().out == "hello\n"


def test_transaction(client: paxos.Client, capsys: pytest.CaptureFixture[str]) -> None:
    assert [run(TXN, client=client)["answer"]["succeeded"] for _ in range(2)] == [True, False]
    assert capsys.readouterr().out == "b'alice'\n"


def test_register_watch_and_view(client: paxos.Client) -> None:
    key, address = b"services/web/host1", b"10.0.0.1:80"

    def serve() -> None:
        until(lambda: client.count(key))
        with pytest.raises(Done) as watched:
            run(WATCH, client=client, print=stop)
        assert watched.value.args == ("put", key, address)
        with pytest.raises(Done) as viewed:
            run(VIEW, client=client, set_backends=stop)
        assert viewed.value.args == ([address],)
        stop()

    with pytest.raises(Done):
        run(REGISTER, client=client, is_healthy=lambda: True, serve=serve)
    assert client.count(key) == 0


def test_lock(client: paxos.Client) -> None:
    pages = ["first"]
    with pytest.raises(Done):
        run(LOCK, client=client, next_page=lambda: pages.pop() if pages else stop())
    assert client.get("report/page").value == b"first"
    assert client.count("report/owner") == client.count("locks/report/") == 0


@pytest.mark.usefixtures("local_keys")
def test_asyncio(client: paxos.Client) -> None:
    async def write_until_seen() -> None:
        example = asyncio.ensure_future(run(ASYNCIO, print=stop)["main"]())
        while not example.done():
            client.put("config/colour", "blue")
            await asyncio.wait([example], timeout=0.5)
        await example

    with pytest.raises(Done) as watched:
        asyncio.run(asyncio.wait_for(write_until_seen(), PATIENCE))
    assert watched.value.args[0].key == b"config/colour"
    assert int(client.get("report/token").value) > 0
