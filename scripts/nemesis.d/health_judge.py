"""Compares what clients saw under one fault with what the nodes said. It observes nothing."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

# 5 s and five election timeouts.
SERVED_WITHIN = 6.25
UNREADY_WITHIN = 10
REPORTED_WITHIN = 15
HEALTHY_WITHIN = 30


@dataclass
class AtNode:
    """The times at which each kind of request succeeded, and at which /readyz was 200."""

    reads: list[float] = field(default_factory=list)
    writes: list[float] = field(default_factory=list)
    ready: list[float] = field(default_factory=list)
    has_kept_lock: bool = True


@dataclass
class Trial:
    victim: str
    nodes: dict[str, AtNode]
    began: float = 0
    in_force: float = 0
    ended: float = 0
    # At a sound node.
    large_writes: list[float] = field(default_factory=list)
    # When, and why they were not healthy.
    leader_said: list[tuple[float, str]] = field(default_factory=list)
    controller_said: list[tuple[float, str]] = field(default_factory=list)
    healthy_again: float | None = None

    def sound(self) -> dict[str, AtNode]:
        return {name: seen for name, seen in self.nodes.items() if name != self.victim}

    def gaps(self, successes: list[float]) -> list[tuple[float, float]]:
        times = [self.began, *(it for it in successes if self.began < it < self.ended), self.ended]
        return list(zip(times, times[1:]))

    def longest_gap(self) -> tuple[float, str]:
        """The longest time without a success of some kind at a sound node, and what it was."""
        kinds = {"large writes": self.large_writes}
        for name, seen in self.sound().items():
            kinds.update({f"reads at {name}": seen.reads, f"writes at {name}": seen.writes})
        return max((end - start, f"no {kind} from second {start - self.began:.1f} on")
                   for kind, times in kinds.items() for start, end in self.gaps(times))

    def ready_in_vain(self) -> list[str]:
        return [name for name, seen in self.nodes.items()
                if any(start + UNREADY_WITHIN < ready < end
                       for start, end in self.gaps(seen.reads) for ready in seen.ready)]

    def naming(self, said: list[tuple[float, str]], cause: str) -> tuple[float, str] | None:
        """The first clause that names the machine and the cause, and after how long."""
        for when, why in said:
            for clause in why.split("; "):
                if re.search(rf"\b{self.victim}\b", clause) and re.search(cause, clause):
                    return when - self.in_force, clause
        return None


def wrong(trial: Trial, cause: str | None) -> list[str]:
    """`cause` is what a status must say; none for a fault that must cost nothing."""
    reasons = [f"{name} was ready after {UNREADY_WITHIN} s without a read"
               for name in trial.ready_in_vain()]
    outage, what = trial.longest_gap()
    if outage > SERVED_WITHIN:
        reasons.append(f"a sound node served nothing for {outage:.1f} s: {what}")
    reasons += [f"the lock at {name} was lost" for name, seen in trial.sound().items()
                if not seen.has_kept_lock]
    for who, said in [("the leader", trial.leader_said), ("paxos-ctl", trial.controller_said)]:
        last = said[-1][1] if said else "nothing"
        named = trial.naming(said, cause) if cause else None
        if cause is None and last:
            reasons.append(f"the fault should cost nothing, and {who} says: {last}")
        elif cause and (named is None or named[0] > REPORTED_WITHIN or not last):
            reasons.append(f"{who} did not name the machine and the cause in time and to the end; "
                           f"it says: {last or 'healthy'}")
    if trial.healthy_again is None or trial.healthy_again > trial.ended + HEALTHY_WITHIN:
        reasons.append(f"not all were healthy and ready {HEALTHY_WITHIN} s after the fault")
    return reasons
