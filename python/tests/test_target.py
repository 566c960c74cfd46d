"""Tests how a client selects its ssh_config or socket, and the client's version."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from harness import ROOT, Cluster

import paxos
import paxos.aio


@pytest.fixture(autouse=True)
def home(cluster: Cluster, sidecar: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the cluster's folder the home directory, and unsets the variables."""
    monkeypatch.setenv("HOME", str(cluster.folder))
    for name in ("PAXOS_SSH_CONFIG", "PAXOS_SOCKET", "PAXOS_CLUSTER"):
        monkeypatch.delenv(name, raising=False)


def set_variables(monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(f"PAXOS_{name}", value)


CONFIG, SOCKET = "~/keys/test/ssh_config", "~/sidecar.sock"


@pytest.mark.parametrize("variables", [
    {"SSH_CONFIG": CONFIG},
    {"SOCKET": SOCKET},
    {"SSH_CONFIG": CONFIG, "SOCKET": "", "CLUSTER": "test"},
    {"SSH_CONFIG": "", "SOCKET": SOCKET, "CLUSTER": ""},
])
def test_the_environment_selects_the_cluster(variables: dict[str, str], key: str,
                                             monkeypatch: pytest.MonkeyPatch) -> None:
    set_variables(monkeypatch, variables)
    with paxos.Client(timeout=20) as client:
        assert client.put(key, "value") == client.get(key).revision
        assert set(paxos.aio.Client().nodes) == set(client.nodes)


def test_an_argument_overrides_the_environment(key: str, monkeypatch: pytest.MonkeyPatch) -> None:
    set_variables(monkeypatch, {"SSH_CONFIG": "~/none", "SOCKET": "~/none", "CLUSTER": "other"})
    with paxos.Client(Path(CONFIG), 20) as remote, paxos.Client(None, 20, socket=SOCKET) as local:
        assert remote.put(key, "value") == local.get(key).revision


@pytest.mark.parametrize("variables", [
    {"SSH_CONFIG": CONFIG, "SOCKET": SOCKET},
    {"SSH_CONFIG": CONFIG, "CLUSTER": "other"},
    {"SOCKET": "~/test/paxos.sock", "CLUSTER": "other"},
])
def test_variables_that_disagree_are_refused(variables: dict[str, str],
                                             monkeypatch: pytest.MonkeyPatch) -> None:
    set_variables(monkeypatch, variables)
    with pytest.raises(paxos.Error, match="PAXOS_%s and PAXOS_%s" % tuple(variables)) as refused:
        paxos.Client()
    assert refused.value.code == "usage"


def test_a_socket_in_the_directory_of_the_cluster_is_accepted(
        cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    set_variables(monkeypatch, {"SOCKET": "~/test/paxos.sock", "CLUSTER": "test"})
    assert list(paxos.Client().nodes) == [str(cluster.folder / "test/paxos.sock")]


def test_empty_variables_select_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    set_variables(monkeypatch, {"SSH_CONFIG": "", "SOCKET": ""})
    with pytest.raises(TypeError, match="set PAXOS_SSH_CONFIG or PAXOS_SOCKET"):
        paxos.Client()


def test_an_empty_argument_does_not_select_the_default(monkeypatch: pytest.MonkeyPatch) -> None:
    set_variables(monkeypatch, {"SSH_CONFIG": CONFIG})
    with pytest.raises(paxos.Error, match="is empty"):
        paxos.Client("")
    with pytest.raises(paxos.Error, match="is empty"):
        paxos.Client(socket="")


def test_an_ssh_config_may_only_include_the_generated_one(cluster: Cluster, tmp_path: Path,
                                                          key: str) -> None:
    (tmp_path / "config").write_text(f"Include {cluster.config}\n")
    with paxos.Client(tmp_path / "config", 20) as client:
        assert sorted(client.nodes) == cluster.nodes
        assert client.put(key, "value") == client.get(key).revision


def test_the_version_is_that_of_the_package() -> None:
    versions = re.findall(r'(?m)^version = "(.*)"', (ROOT / "Cargo.toml").read_text())
    assert paxos.__version__ == versions[0], "update python/paxos/__init__.py"
