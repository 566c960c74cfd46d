"""The Python client for Paxos over SSH. It needs the package `msgpack` and OpenSSH's `ssh`.

    with paxos.Client("keys/local/ssh_config") as client:
        client.put("greeting", "hello")

`paxos.aio` provides the same API for asyncio. The manual is docs/use/python.md.
"""

from ._client import Client, Lease, Registration, View, Watch
from ._errors import (Busy, Cancelled, Closed, Compacted, ConditionFailed, Denied, Error,
                      LocalError, Lost, NoQuorum, NoSpace, NotAcquired, NotFound, UnknownOutcome)
from ._txn import Compare, Op
from ._values import Change, Claim, Entry, Event, Fields, History, LockInfo, Text, TxnResult, entry
from ._view import Snapshot

__version__ = "0.8.0"

__all__ = [
    "Busy", "Cancelled", "Change", "Claim", "Client", "Closed", "Compacted", "Compare",
    "ConditionFailed", "Denied", "Entry", "Error", "Event", "Fields", "History", "Lease",
    "LocalError", "LockInfo", "Lost", "NoQuorum", "NoSpace", "NotAcquired", "NotFound", "Op",
    "Registration", "Snapshot", "Text", "TxnResult", "UnknownOutcome", "View", "Watch", "entry",
]
