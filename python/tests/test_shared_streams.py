"""Tests the ssh connection that the commands of a client share."""

from __future__ import annotations

import asyncio
import importlib.util
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import PATIENCE, Cluster, next_line, running, ssh_children, until

from paxos import Client, Entry, NoQuorum, Watch, _cluster, _master, aio
from paxos._channel import SshChannel
from paxos._cluster import BaseClient
from paxos._master import Master, SessionChannel
from paxos._messages import Request
from paxos._requests import open_command
from paxos._waiting import BLOCKING, run_blocking

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="streams share only on Linux")

# Source code that leaves `events` as an observer on the shared connection.
SHARED_WATCH = """
        while (next(events := client.observe(key, vacancies=True))
               or type(events._channel.channel).__name__ != "SessionChannel"):
            events.close()
            time.sleep(0.05)
"""


def observer(client: Client, name: str) -> Watch[Entry | None]:
    """Starts a command that streams its output: the observer of an election without a leader."""
    events = client.observe(name, vacancies=True)
    assert next(events) is None
    return events


def next_token(events: Watch[Entry | None]) -> int | None:
    return leader.revision if (leader := events.poll(PATIENCE)) else None


def share(client: BaseClient) -> Master:
    """Opens streams until one uses a shared connection, and returns that connection."""
    def stream() -> Master | None:
        channel = open_command(client, client.nodes[0], Request("export", ["none"]), 20)
        channel.close()
        return channel._master if isinstance(channel, SessionChannel) else None
    return until(stream)


def test_streams_do_not_log_in(cluster: Cluster, client: Client, key: str,
                               monkeypatch: pytest.MonkeyPatch) -> None:
    holder = client.elect(f"{key}-lock", "first")
    share(client)
    monkeypatch.setattr(_cluster, "SshChannel", None)
    with client.watch(key) as events, client.view(key + "/") as view, ThreadPoolExecutor() as pool:
        waiter = pool.submit(client.lock, f"{key}-lock")
        until(lambda: client.count(f"{key}-lock") == 2)
        revision = client.put(key, b"\xff\n")
        assert next(events)[2:4] == (b"\xff\n", revision) and not next(view).items
        holder.release()
        waiter.result(PATIENCE).release()
        assert [change.revision for change in client.history(key).changes] == [revision]
        assert client.status() and not client.lock_info(f"{key}-lock").holders
        assert client.export(key).decode() == cluster.paxos("export", key)


@pytest.mark.parametrize("route", ["node", "host", "bastion"])
def test_recipes_do_not_log_in_on_any_route(cluster: Cluster, tmp_path: Path, key: str, route: str,
                                            monkeypatch: pytest.MonkeyPatch) -> None:
    config = cluster.config if route == "node" else config_with_sshd(cluster, tmp_path, route)
    with Client(config, PATIENCE) as client, ThreadPoolExecutor() as pool:
        client.put(key, "x" * 100_000)
        holder = client.lock(f"lock/{key}", ttl=60)
        share(client)
        monkeypatch.setattr(_cluster, "SshChannel", lambda *args: pytest.fail(f"logs in: {args}")
                            if b"rpc" not in args[3] else SshChannel(*args))
        for _ in range(20):
            assert client.import_lines(client.export(key)) == 1
            assert client.import_lines(f'{{"key":"small/{key}","value":"v"}}\n'.encode()) == 1
        assert len(client.history(key).changes) == 21
        waiter = pool.submit(client.lock, f"lock/{key}")
        until(lambda: client.count(f"lock/{key}") == 2)
        holder.release()
        waiter.result(PATIENCE).release()


def config_with_sshd(cluster: Cluster, folder: Path, route: str) -> Path:
    """Returns an ssh_config that runs `paxos` at an sshd, or jumps through it to the nodes."""
    subprocess.check_call(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key"])
    (folder / "paxos").symlink_to(cluster.programs.paxos)
    variables = f"PATH={folder} PAXOS_SOCKET={next(cluster.folder.rglob('n1/paxos.sock'))}"
    (folder / "sshd_config").write_text(
        f"HostKey {folder}/key\nAuthorizedKeysFile {folder}/key.pub\nStrictModes no\n"
        f'ForceCommand {variables} /bin/sh -c "$SSH_ORIGINAL_COMMAND"\n')
    sshd = f"/usr/sbin/sshd -f {folder}/sshd_config"
    if subprocess.run(f"{sshd} -t", shell=True).returncode:
        pytest.skip("sshd cannot run here")
    (folder / "known_hosts").write_text("host1 " + (folder / "key.pub").read_text())
    (folder / "host").write_text(
        f"Host host1\nProxyCommand {sshd} -i\nIdentityFile {folder}/key\n"
        f"UserKnownHostsFile {folder}/known_hosts\n")
    (folder / "bastion").write_text(
        f"ProxyCommand ssh -F {folder}/host -W %h:%p host1\n" + Path(cluster.config).read_text())
    return folder / route


def test_unread_watches_delay_nothing(client: Client, key: str) -> None:
    lock = client.lock(f"{key}-lock", ttl=6)
    unread = [client.watch(f"{key}-large") for _ in range(3)]
    for _ in range(12):
        client.put(f"{key}-large", b"x" * 1_000_000)
    with client.watch(key) as events:
        revision = client.put(key, "v")
        event = events.poll(PATIENCE)
        assert event and event.revision == revision
    assert not lock.lost(7)
    assert len({next(unread[0]).revision for _ in range(12)}) == 12


def test_a_stream_survives_the_connection(client: Client, key: str) -> None:
    master, events = share(client), observer(client, key)
    os.kill(master.channel._ssh.pid, signal.SIGKILL)
    assert client.elect(key, "v").token == next_token(events)
    assert client.history(key, prefix=True).changes


def test_a_new_stream_leaves_a_hung_node_within_the_timeout(cluster: Cluster, key: str) -> None:
    with Client(cluster.config) as client:
        client.put(key, "v")
        master = share(client)
        with cluster.hung(master.node):
            started = time.monotonic()
            with pytest.raises(NoQuorum):
                run_blocking(client._calls.all_lines(master.node, Request("export", [key])))
            assert time.monotonic() < started + client.timeout and not master.is_usable


def test_output_that_ssh_did_not_write_is_a_failure(client: Client, key: str) -> None:
    client.put(key, b"x" * 1_000_000)  # This fits in the buffer of ssh, but not in a socket's.
    master = share(client)
    channel = open_command(client, master.node, Request("export", [key]), 20)
    assert isinstance(channel, SessionChannel)

    def has_exit_status() -> bool:
        run_blocking(BLOCKING.ready(channel._control, PATIENCE))
        return _master.MUX_EXIT.to_bytes(4, "big") in channel._control.recv(4096, socket.MSG_PEEK)
    until(has_exit_status)
    os.kill(master.channel._ssh.pid, signal.SIGKILL)
    until(lambda: not running({master.channel._ssh.pid}))
    assert not run_blocking(channel.succeeded(BLOCKING))
    channel.close()


@pytest.mark.parametrize("limit", [_master.SESSIONS_MAX, 100])
def test_more_streams_than_a_node_allows_sessions(client: Client, key: str, limit: int,
                                                  monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_master, "SESSIONS_MAX", limit)
    master = share(client)
    observers = [observer(client, key) for _ in range(34)]
    assert {client.elect(key, "v").token} == {next_token(events) for events in observers}
    assert master.has_refused == (limit == 100)


def test_streams_that_close_at_once_harm_no_other(client: Client, key: str) -> None:
    master, events = share(client), observer(client, key)
    channel = events._channel
    for _ in range(300):
        open_command(client, master.node, Request("watch", [key]), 20).close()
    assert client.elect(key, "v").token == next_token(events)
    assert events._channel is channel and master.is_usable


@pytest.mark.parametrize("cause", ["certificate", "configuration", "sessions"])
def test_a_replaced_connection_serves_its_streams_to_the_end(
        cluster: Cluster, client: Client, key: str, cause: str,
        monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_cluster, "MASTER_RETRY_SECONDS", 0)
    old, events = share(client), observer(client, key)
    channel = events._channel
    assert client._config
    if cause == "sessions":
        old._opened = _master.SESSIONS_TOTAL_MAX - 1
        client.export(key)
    else:
        certificate = client._config.certificates(old.node)[0]
        os.utime(certificate if cause == "certificate" else cluster.config)
    assert share(client) is not old
    assert client.elect(key, "v").token == next_token(events) and events._channel is channel
    events.close()
    until(lambda: not running({old.channel._ssh.pid}))


def test_only_an_idle_connection_closes(client: Client, key: str,
                                        monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_master, "MASTER_IDLE_SECONDS", 2)
    client.count(key)
    master = share(client)
    with client.observe(key) as events:
        assert events.poll(5) is None and master.is_usable
    until(lambda: not running({master.channel._ssh.pid}))


def test_a_cancelled_task_closes_its_session(cluster: Cluster, key: str) -> None:
    async def main() -> None:
        async with aio.Client(cluster.config, 20) as client, client.lock(key):
            master = share(client)
            waiter = asyncio.ensure_future(client.lock(key))
            while not master._sessions:
                await asyncio.sleep(0.01)
            waiter.cancel()
            await asyncio.wait([waiter])
            assert not master._sessions and await client.count(key) == 1
            assert await client.export(key)
    asyncio.run(asyncio.wait_for(main(), PATIENCE))


@pytest.mark.parametrize("end", ["client.close()", "os.kill(os.getpid(), signal.SIGKILL)"])
def test_nothing_outlives_the_program(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory,
                                      key: str, end: str) -> None:
    folder = tmp_path_factory.mktemp("t")
    with cluster.program(f"""
        key = {key!r}{SHARED_WATCH}
        print("shared")
        sys.stdin.read()
        {end}
    """, TMPDIR=str(folder)) as program:
        next_line(program)
        its = ssh_children(program.pid)
        assert len(its) == 1 and not os.listdir(folder)
        assert program.communicate(timeout=PATIENCE)[1] == ""
        until(lambda: not running(its))


def test_an_unfinished_login_is_private_and_leaves_no_files(
        cluster: Cluster, tmp_path_factory: pytest.TempPathFactory,
        monkeypatch: pytest.MonkeyPatch) -> None:
    folder = tmp_path_factory.mktemp("t")
    monkeypatch.setattr(tempfile, "tempdir", str(folder))
    with cluster.hung("n1"), Client(cluster.config, 20) as client:
        for _ in range(2):
            open_command(client, "n1", Request("export", ["none"]), 20).close()
        assert [path.stat().st_mode & 0o777 for path in folder.iterdir()] == [0o700]
    assert not os.listdir(folder)


def test_a_program_that_is_killed_during_the_login_leaves_no_files(
        cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> None:
    folder = tmp_path_factory.mktemp("t")
    with cluster.hung("n1"), cluster.program("""
        watches = [client._open("n1", b"paxos watch key", b"", True) for _ in range(2)]
        print("started")
        sys.stdin.read()
    """, TMPDIR=str(folder)) as program:
        next_line(program)
        assert os.listdir(folder)
        os.killpg(program.pid, signal.SIGKILL)
        until(lambda: not os.listdir(folder))


@pytest.mark.parametrize("name", ["missing", "a %h", "long" * 30])
def test_streams_need_no_temporary_directory(client: Client, tmp_path: Path, key: str, name: str,
                                             monkeypatch: pytest.MonkeyPatch) -> None:
    if name != "missing":
        (tmp_path / name).mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / name))
    client.put(key, "v")
    assert all(client.history(key).changes for _ in range(3))
    assert not client._masters and not list(tmp_path.glob("*/*"))


@pytest.mark.parametrize("library, patch", [("os", "getpid"), ("gevent.monkey", "patch_all"),
                                            ("eventlet", "monkey_patch")])
def test_a_child_has_its_own_connection(cluster: Cluster, key: str, library: str,
                                        patch: str) -> None:
    if not importlib.util.find_spec(library.split(".")[0]):
        pytest.skip(f"{library} is not installed")
    cluster.run(f"""
        key, modules = {key!r}, set(sys.modules){SHARED_WATCH}
        channel = events._channel
        assert client.export(key)
        assert {library != "os"} or set(sys.modules) == modules, set(sys.modules) - modules
        if (child := os.fork()) == 0:
            time.sleep(1)  # Lets the inherited green threads finish their current wait.
            events.close()
            assert not client._masters and all(client.export(key) for _ in range(5))
            client.close()
            os._exit(0)
        assert os.waitpid(child, 0)[1] == 0
        assert client.elect(key, "v").token == next(events).revision and events._channel is channel
    """, first=f"import {library}; {library}.{patch}()", PYTHONWARNINGS="ignore")
