"""What the clients observe, as plain data for the checks. Times are those of `now`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Dict, NamedTuple

Json = Dict[str, Any]


class Span(NamedTuple):
    """An interval. For a call: from before it was sent until its answer had arrived."""

    start: float
    end: float

    def overlap(self, other: Span) -> float:
        return max(0.0, min(self.end, other.end) - max(self.start, other.start))


class Event(NamedTuple):
    revision: int
    key: str
    kind: str
    value: str | None

    @classmethod
    def of(cls, line: Json) -> Event:
        value = line.get("value") if line["type"] == "put" else None
        return cls(line["revision"], line["key"], line["type"], value)


class Arrival(NamedTuple):
    event: Event
    time: float


class Transfer(NamedTuple):
    name: str
    outcome: str  # "yes", "no" or "unknown"
    revision: int
    total_read: int
    is_late: bool = False


class LedgerLine(NamedTuple):
    """A step of a lock's holder."""

    token: int
    holder: str

    @property
    def host(self) -> str:
        return "c2" if self.holder == "python" else self.holder


@dataclass
class RenewedLease:
    """A lease with one key, which its client renews a few times."""

    key: str
    ttl: int
    safe_until: float  # the client may rely on the lease until then
    last_call: float  # when its last call for this lease returned


class Reading(NamedTuple):
    """The whole seconds that a lease had left; None if it had ended."""

    call: Span
    remaining: int | None


@dataclass
class UnrenewedLease:
    id: str
    ttl: int
    grant: Span
    readings: list[Reading] = field(default_factory=list)

    def has_ended(self) -> bool:
        return bool(self.readings) and self.readings[-1].remaining is None


@dataclass
class Observations:
    events: dict[str, list[Arrival]] = field(default_factory=dict)  # by watcher
    transfers: dict[str, list[Transfer]] = field(default_factory=dict)  # by client
    renewed: dict[str, list[RenewedLease]] = field(default_factory=dict)  # by client
    unrenewed: list[UnrenewedLease] = field(default_factory=list)
    heartbeats: list[Span] = field(default_factory=list)  # writes that succeeded, in order
    faults: list[Span] = field(default_factory=list)
    blackouts: list[Span] = field(default_factory=list)  # certainly without a quorum
    lock_exits: list[int] = field(default_factory=list)
    wrong: list[str] = field(default_factory=list)  # what was found during the run
