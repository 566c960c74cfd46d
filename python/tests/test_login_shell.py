"""Tests clients that log in to a host's sshd, where a login shell reads their command lines."""

from __future__ import annotations

import os
import random
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Iterator

import pytest
from harness import PATIENCE, Cluster

import paxos
from paxos._values import quoted

FRAGMENTS = [b"'", b'"', b"\\", b"$HOME", b"$(touch ran)", b"`touch ran`", b"; touch ran;", b"$'",
             b"!", b"!!", b"*", b"~", b"#", b"{a,b}", b" ", b"\t", b"\r", b"\n", b"--", b"a", b".",
             b"\xff", "é".encode()]


def words(seed: int, count: int) -> list[bytes]:
    dice = random.Random(seed)
    return [b"".join(dice.choices(FRAGMENTS, k=dice.randint(1, 8))) for _ in range(count)]


@pytest.fixture
def by_sshd(cluster: Cluster, tmp_path: Path, route: str,
            monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """An ssh_config whose `ssh` does what an sshd does: it passes the command to a shell."""
    socket = next(cluster.folder.rglob("n1/paxos.sock"))
    # The `paxos` command of release 0.7.0 has no subcommand for frames.
    refusal = '[ "$1" != rpc ] || exit 64; ' if route == "old host" else ""
    scripts = {"paxos": f'{refusal}exec {cluster.programs.paxos} --socket {socket} "$@"',
               "ssh": f'echo; for line; do :; done; cd {tmp_path}; exec sh -c "$line"'}
    for name, script in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    (tmp_path / "config").write_text("Host host1\n")
    yield tmp_path / "config"
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize("shell", ["sh", "bash", "zsh", "fish"])
def test_a_shell_reads_quoted_words_unchanged(shell: str, tmp_path: Path) -> None:
    if not shutil.which(shell):
        pytest.skip(f"{shell} is not installed")
    given = words(1, 1000)
    line = b"printf '%s\\0' " + b" ".join(map(quoted, given))
    printed = subprocess.check_output([shell, "-c", line], cwd=tmp_path)
    assert printed.split(b"\0")[:-1] == given


@pytest.mark.parametrize("route", ["node", "host", "old host"])
def test_keys_and_values_stay_text(cluster: Cluster, request: pytest.FixtureRequest, key: str,
                                   route: str) -> None:
    config = cluster.config if route == "node" else request.getfixturevalue("by_sshd")
    with paxos.Client(config, PATIENCE) as client:
        for ending, value in zip([b"o'brien$(touch ran)", *words(2, 7)], words(3, 8)):
            name = key.encode() + ending
            with client.watch(name) as events:
                revision = client.put(name, value)
                assert events.poll(PATIENCE) == ("put", name, value, revision, None)
            assert client.get(name).value == value
            assert client.history(name, values=True).changes[-1].value == value
            assert b'"key' in client.export(name)
            with client.elect(name, value):
                assert next(client.observe(name)).value == value
                with pytest.raises(paxos.NotAcquired):
                    client.elect(name, value, wait=0)
            with client.view(name) as view:
                assert list(next(view).items.values()) == client.list(name)
                assert client.txn(then=[paxos.Op.delete(name)])
                assert not next(view).items
        assert any(link.is_open for link in client._links.values()) == (route != "old host")


@pytest.mark.parametrize("route", ["old host"])
def test_an_old_host_serves_a_program_that_reaps_its_children(by_sshd: Path, key: str) -> None:
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        with paxos.Client(by_sshd, 10) as client:
            assert client.put(key, "v") == client.get(key).revision
    finally:
        signal.signal(signal.SIGCHLD, before)


def test_a_node_serves_frames_to_a_client_that_takes_it_for_a_host(cluster: Cluster,
                                                                  key: str) -> None:
    with paxos.Client(cluster.config, PATIENCE) as client:
        assert client._config
        client._config.on_hosts = set(client.nodes)
        assert client.count(key) == 0 and any(link.is_open for link in client._links.values())
