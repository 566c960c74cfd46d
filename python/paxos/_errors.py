"""The client's exceptions, and the mapping from a node's error codes to them."""

from __future__ import annotations

import re

# The hints in a node's errors refer to the command line. These substitutions rewrite them for the
# Python API.
HINT_REWRITES = [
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
    """The base class of the client's exceptions.

    `code` is an error code from docs/reference/cli.md, or one of the client-side codes "local",
    "closed" and "cancelled".
    """

    code = "internal"
    # A special case of the code, such as "rate_limited", if the node has named one.
    reason: str | None = None
    # Whether the call made several attempts, so that an earlier one may have caused the error.
    _follows_attempt = False

    def __init__(self, message: str, hint: str = "see docs/use/python.md",
                 revision: int | None = None) -> None:
        super().__init__(f"{message}; {hint}")
        self.revision = revision


class NotFound(Error):
    """The key does not exist."""
    code = "not_found"


class ConditionFailed(Error):
    """The condition of a write did not hold.

    `revision` is the key's current revision, or None if the key does not exist.
    """
    code = "condition_failed"


class NoQuorum(Error):
    """No node could serve the call in time. Nothing was written."""
    code = "no_quorum"


class Busy(Error):
    """The cluster is overloaded. Nothing was written."""
    code = "busy"


class NoSpace(Error):
    """There is no space for more data. Nothing was written. Deletes still work."""
    code = "no_space"


class Denied(Error):
    """The SSH key was rejected or lacks permission for the request. Nothing was written."""
    code = "denied"


class UnknownOutcome(Error):
    """The write may have been applied, or may be applied later.

    To retry safely, repeat the call with this exception's `request_id`.
    """
    code = "unknown_outcome"
    request_id: str


class Compacted(Error):
    """The requested revision has been compacted. `revision` is the oldest available revision."""
    code = "compacted"


class NotAcquired(Error):
    """The wait for a lock timed out while another client held the lock."""
    code = "not_acquired"


class Cancelled(NotAcquired):
    """The wait for a lock was aborted because its `cancel` event was set."""
    code = "cancelled"


class Lost(Error):
    """A lock was lost or released before or during its `with` block, or during the wait for it."""
    code = "lost"


class Closed(Error):
    """The client was closed. Nothing was written."""
    code = "closed"


class LocalError(Error, OSError):
    """A failure on the local machine. The cluster may be healthy. Nothing was written."""
    code = "local"


class NoProgram(LocalError, FileNotFoundError):
    """The `ssh` executable was not found."""


class SshError(LocalError):
    """ssh failed before it reached the node. Connecting to another node may still work."""


class NoListener(LocalError):
    """Nothing listens at the socket. The sidecar may be restarting."""


class NoHost(LocalError):
    """The node is missing from the ssh_config, possibly because the file is being rewritten."""


class SessionExpired(NoQuorum):
    """The client's write session has expired. Nothing was written."""


class Incomplete(UnknownOutcome):
    """A frame has only part of a transaction's results. The `txn` command can fetch the rest."""
    may_have_written = True


class CertificateLapsed(Denied):
    """A login was refused because of the certificate's dates, so a renewal will fix it."""


def cluster_replaced(oldest: int | None = None) -> Compacted:
    """Returns the error for a revision of a previous cluster."""
    return Compacted("the cluster was replaced by a restore or a new deployment, so the history of "
                     "the previous cluster is gone",
                     "read the keys again: watch(key, initial=True), or view(prefix)", oldest or 1)


def python_hint(hint: str) -> str:
    for pattern, words in HINT_REWRITES:
        hint = re.sub(pattern, words, hint)
    return hint


def failure(code: str, message: str, hint: str, revision: int | None = None, *,
            reason: str | None = None) -> Error:
    """Returns the exception for an error code, or a plain `Error` if the code has no subclass."""
    details = message, python_hint(hint), revision
    if code == "session_expired":
        return SessionExpired(*details)
    kinds = {kind.code: kind for kind in Error.__subclasses__()}
    error = kinds.get(code, Error)(*details)
    error.reason = reason
    error.code = code
    return error


def local_error(action: str, cause: Exception) -> LocalError:
    error = LocalError(f"cannot {action}: {cause}", "check this process's limits and open files")
    error.errno = getattr(cause, "errno", None)
    return error
