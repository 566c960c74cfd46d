"""Tests the client in processes that fork, change directory, run out of resources or exit."""

from __future__ import annotations

import importlib.util
import os
import re
import signal
from pathlib import Path

import pytest
from harness import PATIENCE, ROOT, Cluster, next_line, running, ssh_children, until

import paxos
from paxos import Client


@pytest.mark.parametrize("child", ["pass", "client.close()", "lock.release(); events.close()",
                                   "client.lock(key + '-own').release()"])
def test_a_child_leaves_alone_what_is_the_parents(cluster: Cluster, key: str, child: str) -> None:
    cluster.run(f"""
        key = {key!r}
        with client, client.lock(key + "-lock") as lock, client.watch(key) as events:
            client.put(key, "1")
            next(events)
            if os.fork() == 0:
                {child}
                sys.exit(0)
            assert os.wait()[1] == 0
            client.put(key, "2")
            assert next(events).value == b"2" and client.get(lock.key) and not lock.is_lost()
    """)


def test_calls_import_nothing_that_a_fork_could_interrupt(cluster: Cluster, key: str) -> None:
    cluster.run(f"""
        before = set(sys.modules)
        with client.lock("{key}"):
            client.put("{key}-value", "é")
            client.get("{key}-value")
        with client.watch("{key}-value") as events, client.view("{key}-value") as view:
            client.put("{key}-value", bytes(range(256)))
            assert next(events) and next(view)
        client.import_lines(client.export("{key}-value"))
        assert set(sys.modules) == before, set(sys.modules) - before
    """)


def test_forks_while_threads_call(cluster: Cluster, key: str) -> None:
    cluster.run(f"""
        import multiprocessing
        from concurrent.futures import ThreadPoolExecutor

        def work(name):
            for turn in range(20):
                revision = client.put("{key}" + name, str(turn))
                assert client.get("{key}" + name)[1:] == (str(turn).encode(), revision)

        with ThreadPoolExecutor() as threads:
            calls = [threads.submit(work, name) for name in "abc"]
            pids = []
            for name in "wxyz":
                pids.append(os.fork())
                if not pids[-1]:
                    work(name)
                    os._exit(0)
            assert not any(os.waitpid(pid, 0)[1] for pid in pids)
            [call.result() for call in calls]
        with multiprocessing.get_context("fork").Pool(2) as pool:
            pool.map(work, "mn")
    """)


def test_a_child_keeps_neither_lock_nor_ssh_of_a_dead_parent(cluster: Cluster, client: Client,
                                                             key: str) -> None:
    with cluster.program(f"""
        lock = client.lock("{key}", ttl=6)
        if os.fork() == 0:
            print("forked")
            lock.lost()
            print("lost")
        sys.stdin.read()
    """) as parent:
        next_line(parent)
        its = ssh_children(parent.pid)
        parent.kill()
        until(lambda: not running(its))
        assert its and next_line(parent) == "lost"
        client.lock(key, wait=PATIENCE)


@pytest.mark.parametrize("end", ["pass", "os._exit(0)", "os.kill(os.getpid(), signal.SIGKILL)",
                                 "os.execvp('true', ['true'])"])
def test_no_ssh_outlives_its_program(cluster: Cluster, key: str, end: str) -> None:
    with cluster.program(f"""
        lock, events = client.lock("{key}"), client.watch("{key}", prefix=True, initial=True)
        next(events)
        threading.Thread(target=client.lock, args=["{key}"], daemon=True).start()
        print(next(events).type)
        sys.stdin.read()
        {end}
    """) as program:
        next_line(program)
        # The lock waiter starts its ssh process only after it has joined the queue.
        until(lambda: len(ssh_children(program.pid)) >= 3)
        its = ssh_children(program.pid)
        # Suspend the ssh processes, so that they cannot notice the parent's exit by themselves.
        for pid in its:
            os.kill(pid, signal.SIGSTOP)
        try:
            assert len(its) == 3 and program.communicate(timeout=PATIENCE)[1] == ""
            until(lambda: not running(its))
        finally:
            for pid in running(its):
                os.kill(pid, signal.SIGKILL)


def test_ctrl_c_reaches_the_program_and_not_its_ssh(cluster: Cluster, client: Client,
                                                    key: str) -> None:
    with cluster.program(f"""
        signal.signal(signal.SIGINT, signal.default_int_handler)
        with client.lock("{key}"):
            try:
                client.lock("{key}")
            except KeyboardInterrupt:
                print(client.count("{key}"))
                sys.stdin.read()
    """) as program:
        until(lambda: client.count(key) == 2 and len(ssh_children(program.pid)) >= 3)
        its = ssh_children(program.pid)
        os.killpg(program.pid, signal.SIGINT)
        assert next_line(program) == "1" and len(running(its)) == 2
        assert program.communicate(timeout=PATIENCE)[1] == "" and client.count(key) == 0


def test_the_manuals_handler_for_sigterm_removes_a_registration(cluster: Cluster, client: Client,
                                                                key: str) -> None:
    manual = (ROOT / "docs/use/python.md").read_text(encoding="utf-8")
    (handler,) = re.findall(r"(?m)^signal\.signal\(signal\.SIGTERM.*", manual)
    with cluster.program(f"""
        {handler}
        with client.register("{key}", "v", ttl=600):
            print("serving")
            sys.stdin.read()
    """) as program:
        next_line(program)
        assert client.count(key) == 1
        program.terminate()
        program.wait(PATIENCE)
    assert client.count(key) == 0


def test_calls_work_while_the_interpreter_ends(cluster: Cluster, client: Client, key: str) -> None:
    cluster.run(f"""
        import atexit

        def late():
            threading.main_thread().join()
            paxos.Client("keys/test/ssh_config", 20).put("{key}/thread", "v")

        client.put("{key}/main", "v")
        threading.Thread(target=late).start()
        atexit.register(client.put, "{key}/before", "v")
        # As a handler that was registered before the import, and so runs after the client's.
        atexit.register(paxos.at_exit)
    """)
    assert client.count(key) == 3


def test_a_signal_handler_may_call(cluster: Cluster, key: str) -> None:
    cluster.run(f"""
        lock = client.lock("{key}")
        signal.signal(signal.SIGALRM, lambda *_: (client.close(), sys.exit(0)))
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        while True:
            client.get(lock.key)
    """)


@pytest.mark.parametrize("tmpdir", ["long" * 50, "cleaned"])
def test_folders_may_change(cluster: Cluster, tmp_path: Path, key: str, tmpdir: str) -> None:
    (tmp_path / tmpdir).mkdir()
    cluster.run(f"""
        client.put("{key}", "v")
        os.chdir(os.environ["TMPDIR"])
        os.rmdir(os.environ["TMPDIR"])
        client.nodes.rotate(-1)
        assert client.import_lines(client.export("{key}")) == 1 and client.get("{key}")
    """, TMPDIR=str(tmp_path / tmpdir))


def test_no_descriptors_is_a_local_failure_and_costs_no_lock(cluster: Cluster, key: str) -> None:
    cluster.run(f"""
        import errno, resource
        # Python 3.8 opens a library when the first thread ends, and aborts if it cannot.
        threading.Thread().start()
        lock, fresh = client.lock("{key}", ttl=7), paxos.Client("keys/test/ssh_config", 20)
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
        files = []
        try:
            while True:
                files.append(os.open("/dev/null", os.O_RDONLY))
        except OSError:
            pass
        for call in [fresh.count, client.export] * 3:
            try:
                call("{key}")
                sys.exit("it did not fail")
            except paxos.LocalError as error:
                assert error.errno == errno.EMFILE
        assert not lock.lost(6)
        [os.close(file) for file in files]
        assert fresh.count("{key}") == 1
    """)


def test_no_ssh_is_a_local_failure(client: Client, tmp_path: Path,
                                   monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(paxos.LocalError) as error:
        client.put("k", "v")
    assert isinstance(error.value, FileNotFoundError)


@pytest.mark.parametrize("script", ["exit 1", "exec /no/such/ssh", "ulimit -c 0; kill -SEGV $$"])
def test_a_broken_ssh_is_a_local_failure(client: Client, tmp_path: Path, script: str,
                                         monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "ssh").write_text(f"#!/bin/sh\n{script}\n")
    (tmp_path / "ssh").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    for call in client.get, client.delete, client.export, lambda k: next(client.observe(k)):
        with pytest.raises(paxos.LocalError):
            call("k")


@pytest.mark.parametrize("harm", ["removed", "mistyped", "no known_hosts", "empty"])
def test_a_bad_ssh_config_is_a_local_failure(cluster: Cluster, tmp_path: Path, harm: str) -> None:
    config, text = tmp_path / "ssh_config", cluster.config.read_text()
    config.write_text({"mistyped": text + "\nPrt 1\n", "empty": "",
                       "no known_hosts": text.replace("known_hosts", "none")}.get(harm, text))
    with Client(config, 20) as client:
        if harm == "removed":
            config.unlink()
        for call in client.get, client.delete, client.export, lambda k: next(client.observe(k)):
            with pytest.raises(paxos.LocalError):
                call("k")


def test_a_missing_key_is_denied(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "config").write_text(cluster.config.read_text().replace("people/", "nobody/"))
    with Client(tmp_path / "config", 20) as client, pytest.raises(paxos.Denied):
        client.put("k", "v")


def test_a_socket_that_cannot_be_opened(cluster: Cluster, sidecar: Path, tmp_path: Path) -> None:
    with pytest.raises(paxos.LocalError):
        Client(socket=tmp_path / "none", timeout=0.2).put("k", "v")
    mode = sidecar.stat().st_mode
    sidecar.chmod(0)
    try:
        cluster.run(f"""
            client = paxos.Client(socket="{sidecar}")
            if os.getuid() == 0:
                os.setuid(65534)
            try:
                client.get("k")
                sys.exit("it did not fail")
            except paxos.Denied:
                pass
        """)
    finally:
        sidecar.chmod(mode)


@pytest.mark.parametrize("way", ["ssh", "socket"])
@pytest.mark.parametrize("library, patch", [("gevent.monkey", "patch_all"),
                                            ("eventlet", "monkey_patch")])
def test_green_threads(cluster: Cluster, sidecar: Path, key: str, library: str, patch: str,
                       way: str) -> None:
    if not importlib.util.find_spec(library.split(".")[0]):
        pytest.skip(f"{library} is not installed")
    cluster.run(f"""
        from concurrent.futures import ThreadPoolExecutor
        key, large = {key!r}, b"x" * 400_000
        if {way == "socket"}:
            client = paxos.Client(socket="{sidecar}", timeout=20)
        with client, client.watch(key) as events, ThreadPoolExecutor() as pool:
            assert events.poll(0.2) is None
            with client.lock(key + "-lock"):
                waiter, event = pool.submit(client.lock, key + "-lock"), pool.submit(next, events)
                assert len(set(pool.map(client.put, [key] * 3, [large] * 3))) == 3
                assert event.result().value == large and not waiter.done()
            assert not waiter.result().is_lost()
            with client.register(key + "-me", "v"), client.view(key + "-me") as view:
                assert next(view).items
                if (child := os.fork()) == 0:
                    time.sleep(1)  # Lets the inherited green threads finish their current wait.
                    os._exit(client.get(key).value != large)
                assert os.waitpid(child, 0)[1] == 0
            assert client.import_lines(client.export(key)) >= 1
    """, first=f"import {library}; {library}.{patch}()", PYTHONWARNINGS="ignore")
