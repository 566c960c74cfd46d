"""The checker of `scripts/nemesis --health`, which tests faults that leave a node half working.

A *trial* injects one fault on one node, the *victim*. The other nodes must keep serving, and the
cluster must report the victim and the cause. health_run.py records the trials. Times are seconds.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field

SERVED_WITHIN = 6.25  # the longest outage at the other nodes: 5 s plus five election timeouts
UNREADY_WITHIN = 10  # a node must report that it is not ready after this long without a read
REPORTED_WITHIN = 15  # from the injection of a fault until its cause is reported
HEALTHY_WITHIN = 30  # from the end of a fault until all nodes are healthy


@dataclass
class NodeRecord:
    """The times at which reads and writes succeeded at one node, and /readyz returned 200."""

    reads: list[float] = field(default_factory=list)
    writes: list[float] = field(default_factory=list)
    ready: list[float] = field(default_factory=list)
    has_kept_lock: bool = True  # whether the node's client held its lock throughout


@dataclass
class Trial:
    victim: str
    nodes: dict[str, NodeRecord]
    began: float = 0  # when the script began to inject the fault
    injected: float = 0  # when the fault was fully in place
    ended: float = 0  # when the script began to repair it
    # The times at which large writes succeeded, at one of the other nodes.
    large_writes: list[float] = field(default_factory=list)
    # The time of each status from the leader or paxos-ctl, and its problems ("" if healthy).
    leader_reports: list[tuple[float, str]] = field(default_factory=list)
    ctl_reports: list[tuple[float, str]] = field(default_factory=list)
    healthy_again: float | None = None

    def other_nodes(self) -> dict[str, NodeRecord]:
        return {name: record for name, record in self.nodes.items() if name != self.victim}

    def gaps(self, successes: list[float]) -> list[tuple[float, float]]:
        """Returns the intervals between successes during the fault."""
        during = [time for time in successes if self.began < time < self.ended]
        times = [self.began, *during, self.ended]
        return list(zip(times, times[1:]))

    def longest_gap(self) -> tuple[float, str]:
        """Returns the longest outage of any request type at the other nodes, and describes it."""
        kinds = {"large writes": self.large_writes}
        for name, record in self.other_nodes().items():
            kinds.update({f"reads at {name}": record.reads, f"writes at {name}": record.writes})
        return max((end - start, f"no {kind} from second {start - self.began:.1f} on")
                   for kind, times in kinds.items() for start, end in self.gaps(times))

    def wrongly_ready(self) -> list[str]:
        """Returns the nodes that reported being ready long after their last successful read."""
        return [name for name, record in self.nodes.items()
                if any(start + UNREADY_WITHIN < ready < end
                       for start, end in self.gaps(record.reads) for ready in record.ready)]

    def first_diagnosis(self, reports: list[tuple[float, str]],
                        cause: str) -> tuple[float, str] | None:
        """Returns the delay and the text of the first report of the victim with this cause."""
        for time, problems in reports:
            for problem in problems.split("; "):
                if re.search(rf"\b{self.victim}\b", problem) and re.search(cause, problem):
                    return time - self.injected, problem
        return None


def violations(trial: Trial, cause: str | None) -> list[str]:
    """Returns a message for each rule that the trial breaks.

    `cause` is a pattern that the status must match, or None if the fault must be harmless.
    """
    found = [f"{name} was ready after {UNREADY_WITHIN} s without a read"
             for name in trial.wrongly_ready()]
    outage, description = trial.longest_gap()
    if outage > SERVED_WITHIN:
        found.append(f"a node without a fault served nothing for {outage:.1f} s: {description}")
    found += [f"the lock at {name} was lost" for name, record in trial.other_nodes().items()
              if not record.has_kept_lock]
    for source, reports in [("the leader", trial.leader_reports), ("paxos-ctl", trial.ctl_reports)]:
        # The problems in the last report, which are "" if it was healthy.
        last = reports[-1][1] if reports else "nothing"
        if cause is None:
            if last:
                found.append(f"the fault should be harmless, but {source} reports: {last}")
            continue
        diagnosis = trial.first_diagnosis(reports, cause)
        if diagnosis is None or diagnosis[0] > REPORTED_WITHIN or not last:
            found.append(f"{source} did not report the node and the cause in time, or stopped "
                         f"reporting them; last report: {last or 'healthy'}")
    if trial.healthy_again is None or trial.healthy_again > trial.ended + HEALTHY_WITHIN:
        found.append(f"not all nodes were healthy and ready {HEALTHY_WITHIN} s after the fault")
    return found
