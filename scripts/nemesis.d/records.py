"""The data that the clients of scripts/nemesis record during a run, for the checks at its end.

All times are in seconds, from `processes.now`.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Dict, NamedTuple

Json = Dict[str, Any]


class Span(NamedTuple):
    """A time interval. For a request, it lasts from before the sending until the response."""

    start: float
    end: float

    def overlap(self, other: Span) -> float:
        return max(0.0, min(self.end, other.end) - max(self.start, other.start))


class Event(NamedTuple):
    """A watch event. `kind` is "put" or "delete"."""

    revision: int
    key: str
    kind: str
    value: str | None

    @classmethod
    def from_json(cls, fields: Json) -> Event:
        value = fields.get("value") if fields["type"] == "put" else None
        return cls(fields["revision"], fields["key"], fields["type"], value)


class Arrival(NamedTuple):
    """An event, and the time at which a watcher received it."""

    event: Event
    time: float


class Transfer(NamedTuple):
    """The result of a bank transfer, as its client saw it; see bank.py."""

    name: str
    outcome: str  # whether it was applied: "yes", "no" or "unknown"
    revision: int
    total_read: int  # the sum of all accounts, which the client read first
    is_late: bool = False  # whether it took so long that the client also tried a second node


class LedgerLine(NamedTuple):
    """A line of the file `ledger`, to which each lock holder keeps appending its fencing token."""

    token: int
    holder: str  # a client host, or "python" for the Python client, which runs on c2

    @property
    def host(self) -> str:
        return "c2" if self.holder == "python" else self.holder


class Hold(NamedTuple):
    """A time in which an impatient client held a lock: from the grant until its first release."""

    lock: str
    key: str
    span: Span


class Refusal(NamedTuple):
    """A lock request that failed with an error which implies that it has left no key behind."""

    key: str
    error: str
    is_queued: bool  # whether the key existed afterwards


@dataclass
class RenewedLease:
    """A lease with one key. Its client renews it a few times, and then stops."""

    key: str
    ttl: int
    safe_until: float  # the lease must not expire before this time
    last_call: float  # when the client's last request for this lease returned


class Reading(NamedTuple):
    """One query of a lease's remaining time. `remaining` is whole seconds, or None if expired."""

    call: Span
    remaining: int | None


@dataclass
class UnrenewedLease:
    """A lease that is never renewed, and whose remaining time is read repeatedly."""

    id: str
    ttl: int
    grant: Span  # the request that created the lease
    readings: list[Reading] = field(default_factory=list)

    def has_expired(self) -> bool:
        return bool(self.readings) and self.readings[-1].remaining is None


@dataclass
class Observations:
    events: dict[str, list[Arrival]] = field(default_factory=dict)  # by watcher
    transfers: dict[str, list[Transfer]] = field(default_factory=dict)  # by client
    renewed: dict[str, list[RenewedLease]] = field(default_factory=dict)  # by client
    unrenewed: list[UnrenewedLease] = field(default_factory=list)
    heartbeats: list[Span] = field(default_factory=list)  # regular writes that succeeded, in order
    faults: list[Span] = field(default_factory=list)  # when each injected fault was in effect
    blackouts: list[Span] = field(default_factory=list)  # faults during which no quorum exists
    lock_exits: list[int] = field(default_factory=list)  # the exit statuses of `paxos lock`
    holds: list[Hold] = field(default_factory=list)
    refusals: list[Refusal] = field(default_factory=list)
    abandoned: int = 0  # the requests to which an impatient client got no response
    wrong: list[str] = field(default_factory=list)  # a message for each violation found
