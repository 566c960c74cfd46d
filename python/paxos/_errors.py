"""The exceptions, and the one for each error code of a node."""

from __future__ import annotations

import re
from typing import Any

# A node's hints are for the command line. These patterns turn them into hints for this client.
HINT_WORDS = [
    (r'["`]paxos list --keys-only["`]', "list(prefix)"),
    (r'["`]paxos watch --initial["`]', "watch(key, initial=True), or view(prefix)"),
    (r'["`]paxos lease grant (\d+)s["`]', r"lease(\1)"),
    (r'["`]?paxos (lock|elect) --show .*', "lock_info(name)"),
    (r"; --consistency local reads without it|, or read with --consistency local", ""),
    (r", or in parts: --limit N --after KEY", ", or by longer prefixes"),
    (r"--timeout\b", "client.timeout"),
    (r"--request-id\b", "request_id"),
    (r"--from-revision\b", "from_revision"),
    (r"--(wait|ttl|holders|lease)\b", r"\1="),
]


class Error(Exception):
    """A failed call. `code` is in docs/reference/cli.md, or "local", "closed" or "cancelled"."""

    code = "internal"

    def __init__(self, message: str, hint: str = "see docs/use/python.md",
                 revision: int | None = None) -> None:
        super().__init__(f"{message}; {hint}")
        self.revision = revision


class NotFound(Error):
    """The key does not exist."""
    code = "not_found"


class ConditionFailed(Error):
    """Another write was first. `revision` is that of the key now, None if it does not exist."""
    code = "condition_failed"


class NoQuorum(Error):
    """No node could serve the call in time. Nothing was written."""
    code = "no_quorum"


class Busy(Error):
    """The cluster has too much to do. Nothing was written."""
    code = "busy"


class NoSpace(Error):
    """There is no space for more data. Nothing was written; deletions work."""
    code = "no_space"


class Denied(Error):
    """The SSH key is refused, or has no right to do this. Nothing was written."""
    code = "denied"


class UnknownOutcome(Error):
    """The write may have been applied, or may still be. Repeat it with `request_id`."""
    code = "unknown_outcome"
    request_id: str


class Compacted(Error):
    """The history no longer has the revision. `revision` is the oldest that would work."""
    code = "compacted"


class NotAcquired(Error):
    """Another holds the lock, and the wait is over."""
    code = "not_acquired"


class Cancelled(NotAcquired):
    """The wait for a lock was ended by its `cancel`."""
    code = "cancelled"


class Lost(Error):
    """The lease ended while it waited for a lock."""
    code = "lost"


class Closed(Error):
    """The client was closed. Nothing was written."""
    code = "closed"


class LocalError(Error, OSError):
    """A failure on this machine, which says nothing about the cluster. Nothing was written."""
    code = "local"


class NoProgram(LocalError, FileNotFoundError):
    """There is no ssh."""


class SshError(LocalError):
    """ssh gave up before it reached a node. Its settings for another node may work."""


class NoListener(LocalError):
    """Nothing listens at the socket. The sidecar may be restarting."""


class NoHost(LocalError):
    """The ssh_config does not have the node. It may be half written."""


class SessionExpired(NoQuorum):
    """The cluster has dropped the session of the write. Nothing was written."""


def python_hint(hint: str) -> str:
    for pattern, words in HINT_WORDS:
        hint = re.sub(pattern, words, hint)
    return hint


def failure(code: str, *details: Any) -> Error:
    """The exception for a code. One without a class of its own is an `Error` with that code."""
    if code == "session_expired":
        return SessionExpired(*details)
    kinds = {kind.code: kind for kind in Error.__subclasses__()}
    error = kinds.get(code, Error)(*details)
    error.code = code
    return error


def local_error(action: str, cause: Exception) -> LocalError:
    error = LocalError(f"cannot {action}: {cause}", "check the limits and files of this process")
    error.errno = getattr(cause, "errno", None)
    return error
