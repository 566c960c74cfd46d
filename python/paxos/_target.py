"""Selects the ssh_config or socket of a client, from its arguments or from the environment."""

from __future__ import annotations

import os
from typing import NamedTuple, Optional, Union

from ._config import SshConfig
from ._errors import Error, failure

FilePath = Union[str, "os.PathLike[str]"]


class Target(NamedTuple):
    """How a client reaches its cluster. Exactly one of the paths is set."""

    ssh_config: Optional[str]
    socket: Optional[str]


def find_target(ssh_config: FilePath | None, socket: FilePath | None) -> Target:
    if ssh_config is None and socket is None:
        return target_from_environment()
    if ssh_config is not None and socket is not None:
        raise TypeError("a client takes either an ssh_config or a socket")
    return Target(expanded_path(ssh_config), expanded_path(socket))


def target_from_environment() -> Target:
    """As for the `paxos` command, an empty variable counts as unset, and the others must agree."""
    ssh_config = expanded_path(os.environ.get("PAXOS_SSH_CONFIG") or None)
    socket = expanded_path(os.environ.get("PAXOS_SOCKET") or None)
    cluster = os.environ.get("PAXOS_CLUSTER")
    if not ssh_config and not socket:
        raise TypeError("a client needs an ssh_config or a socket; pass one of them, or set "
                        "PAXOS_SSH_CONFIG or PAXOS_SOCKET")
    if ssh_config and socket:
        raise conflicting_variables("PAXOS_SSH_CONFIG", "PAXOS_SOCKET")
    if cluster and ssh_config and not SshConfig(ssh_config).is_of_cluster(cluster):
        raise conflicting_variables("PAXOS_SSH_CONFIG", "PAXOS_CLUSTER")
    # Only a directory with the cluster's name shows which cluster a socket belongs to.
    if cluster and socket and os.path.realpath(socket).split(os.sep)[-2] != cluster:
        raise conflicting_variables("PAXOS_SOCKET", "PAXOS_CLUSTER")
    return Target(ssh_config, socket)


def conflicting_variables(one: str, other: str) -> Error:
    return failure("usage", f"{one} and {other} may name different targets",
                   "unset one of them, or pass ssh_config= or socket= to the client")


def expanded_path(path: FilePath | None) -> str | None:
    if path is None:
        return None
    if not os.fspath(path):
        raise failure("usage", "the path of the ssh_config or socket is empty",
                      "pass a path, or omit the argument to use PAXOS_SSH_CONFIG or PAXOS_SOCKET")
    return os.path.expanduser(os.fsdecode(path))
