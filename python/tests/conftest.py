from __future__ import annotations

import uuid
from pathlib import Path
from typing import Iterator

import pytest
from harness import Cluster

import paxos


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    """A three-node cluster shared by all tests. A test that injects a fault must undo it."""
    with Cluster() as cluster:
        cluster.deploy()
        yield cluster


@pytest.fixture(scope="session")
def sidecar(cluster: Cluster) -> Iterator[Path]:
    with cluster.sidecar(cluster.folder / "sidecar.sock") as path:
        yield path


@pytest.fixture
def client(cluster: Cluster) -> Iterator[paxos.Client]:
    with paxos.Client(cluster.config, timeout=20) as client:
        yield client


@pytest.fixture(params=["ssh", "socket"])
def either(request: pytest.FixtureRequest, cluster: Cluster) -> Iterator[paxos.Client]:
    """Runs a test twice: with a client that uses ssh, and with a client that uses a sidecar."""
    socket = request.getfixturevalue("sidecar") if request.param == "socket" else None
    with paxos.Client(None if socket else cluster.config, 20, socket=socket) as client:
        yield client


@pytest.fixture
def key() -> str:
    return f"t{uuid.uuid4().hex[:12]}"
