"""Tests that views, watches and registrations log their failures, and retry what can pass."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Iterator

import pytest
from harness import PATIENCE, Cluster, until

import paxos
from paxos import Client


@pytest.fixture(autouse=True)
def quick_retries(monkeypatch: pytest.MonkeyPatch,
                  caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    for module in "_requests", "_view", "_register":
        monkeypatch.setattr(f"paxos.{module}.DENIED_SECONDS", 0.5)
    with caplog.at_level(logging.WARNING, "paxos"):
        yield


def issue(cluster: Cluster, user: str, folder: Path, role: str, valid: str = "1h") -> Path:
    cluster.ctl("keys", "issue", user, "--role", role, "--valid", valid, "--write-to", str(folder))
    return folder / "ssh_config"


def logged(caplog: pytest.LogCaptureFixture, words: str) -> int:
    return sum(words in message for message in caplog.messages)


def test_all_resume_when_a_lapsed_certificate_is_renewed(
        cluster: Cluster, client: Client, tmp_path: Path, key: str,
        caplog: pytest.LogCaptureFixture) -> None:
    role, flag = f"write:{key}/", f"{key}/flag"
    with Client(issue(cluster, key, tmp_path / "user", role, "8s"), PATIENCE) as user:
        view, events = user.view(flag), user.watch(flag)
        registration = user.register(f"{key}/me", "v", ttl=2)
        client.put(flag, "old")
        assert next(events).value == b"old"
        # The registration has a watch too.
        until(lambda: events.poll(0.05) or logged(caplog, "waits for a valid certificate") == 3)
        until(lambda: logged(caplog, "the registration of") and not client.count(f"{key}/me"))
        assert view.is_cut_off() and not registration.is_registered()
        client.put(flag, "new")
        issue(cluster, key, tmp_path / "user", role)
        assert next(events).value == b"new"
        assert any(not state.is_cut_off and state.items[flag].value == b"new" for state in view)
        until(registration.is_registered)


def test_a_denial_is_logged_once_and_raised_in_a_loop(
        cluster: Cluster, tmp_path: Path, key: str, caplog: pytest.LogCaptureFixture) -> None:
    with Client(issue(cluster, key, tmp_path / "user", "write:other/"), PATIENCE) as user:
        view, registration = user.view(key), user.register(key, "v", check=lambda: True)
        with pytest.raises(paxos.Denied):
            next(view)
        with pytest.raises(paxos.Denied):
            view.snapshot()
        with pytest.raises(paxos.Denied):
            next(user.watch(key))
        errors = set()
        until(lambda: errors.add(registration.error) or len(errors) > 3)  # type: ignore
        assert logged(caplog, "the view of") == logged(caplog, "the registration of") == 1
        assert not view.closed


def test_a_check_that_raises_is_logged_once(client: Client, key: str,
                                            caplog: pytest.LogCaptureFixture) -> None:
    calls: list[None] = []

    def check() -> None:
        calls.append(None)
        raise OSError("no database")

    with client.register(key, "v", check=check, check_interval=0.01):
        until(lambda: len(calls) > 3)
    assert logged(caplog, "no database") == 1
