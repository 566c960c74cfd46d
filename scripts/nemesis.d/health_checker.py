"""Checks a generated run: compares what clients saw with the reports and with the oracle."""

from __future__ import annotations

import re
import statistics
from dataclasses import dataclass, field
from typing import Iterator

from health_judge import HEALTHY_WITHIN, REPORTED_WITHIN, UNREADY_WITHIN
from health_oracle import Oracle, margin_falls_at
from health_plan import Kind, Plan, deleted_logs

STATUS, READYZ, MARGIN = "untruthful status", "untruthful /readyz", "margin"
FALSE_ALARM, NO_RESUMPTION = "false alarm or leader change", "no resumption"
BROKEN_RUN = "crash or incomplete run"
KINDS = [STATUS, READYZ, MARGIN, FALSE_ALARM, NO_RESUMPTION, BROKEN_RUN]

CONTROLLER = "paxos-ctl"
DEFAULT_TIMEOUT = 5.0
# A small read and a small write start at each node this often, even if earlier ones are pending.
REQUEST_INTERVAL = 0.5
OUTAGE_SECONDS = 10
# A node's probe counts as slow after this long.
SLOW_PROBE = 1.5
# A client's request and a probe never take exactly the same time. An alarm is allowed from the
# first duration on, and required from the second.
POSSIBLY_SLOW, CLEARLY_SLOW = 1.0, 2.0
# A node may notice the end of an outage this much earlier than the clients do.
HEAD_START = REQUEST_INTERVAL + SLOW_PROBE
# A write at a follower takes two round trips, and a relay doubles that.
ROUND_TRIPS_PER_REQUEST = 4
# A report of CPU shortage is not a false alarm if CPU utilization was at least this high.
BUSY_SHARE = 0.8


@dataclass(frozen=True)
class Sample:
    """A request, a status or a readiness check. `is_good`: it succeeded, was healthy or was 200."""

    began: float
    ended: float
    is_good: bool
    why: str = ""
    has_response: bool = True
    # Set if the node reported that it is the leader.
    ballot: str | None = None

    @property
    def seconds(self) -> float:
        return self.ended - self.began


@dataclass
class NodeHistory:
    reads: list[Sample] = field(default_factory=list)
    writes: list[Sample] = field(default_factory=list)
    load: list[Sample] = field(default_factory=list)
    statuses: list[Sample] = field(default_factory=list)
    readiness: list[Sample] = field(default_factory=list)


@dataclass
class History:
    nodes: dict[str, NodeHistory]
    controller: list[Sample] = field(default_factory=list)
    # The share of the machine's CPU time that was in use.
    busy_share: float = 0


@dataclass
class Result:
    # The kind and the description of each violation.
    violations: list[tuple[str, str]]
    # For each outage, the seconds until it was reported.
    node_delays: list[float] = field(default_factory=list)
    controller_delays: list[float] = field(default_factory=list)


def good_between(samples: list[Sample], start: float, end: float) -> list[Sample]:
    return [it for it in samples if it.is_good and start <= it.began and it.ended <= end]


def times(samples: list[Sample]) -> str:
    if len(samples) == 1:
        return f"at {samples[0].ended:.1f} s"
    return f"{len(samples)} times from {samples[0].began:.1f} to {samples[-1].ended:.1f} s"


class Checker:
    def __init__(self, plan: Plan, history: History) -> None:
        self.plan, self.history, self.oracle = plan, history, Oracle(plan)
        # When each leader was first seen, by node and ballot.
        self.terms: dict[tuple[str, str], float] = {}
        for node, seen in history.nodes.items():
            for status in seen.statuses:
                if status.ballot is not None and status.ended <= plan.end:
                    self.terms.setdefault((node, status.ballot), status.ended)
        self.have_led = {plan.layout.leader, *(node for node, _ in self.terms)}

    def result(self) -> Result:
        checks = [(STATUS, self._healthy_in_outage()), (STATUS, self._healthy_while_slow()),
                  (READYZ, self._ready_without_reads()), (MARGIN, self._healthy_without_margin()),
                  (FALSE_ALARM, self._alarms_without_fault()),
                  (NO_RESUMPTION, self._late_service())]
        result = Result([(kind, text) for kind, texts in checks for text in texts])
        result.violations += self.not_recovered()
        for node, start, end in self._outages():
            for who, statuses in self._reporters(node):
                # An alarm that is withdrawn during the outage does not count.
                since = max([start, *(it.ended for it in self._claims(node, statuses, start, end))])
                alarm = next((it.ended for it in statuses if it.has_response and not it.is_good
                              and since <= it.began < end), end)
                # A paused node cannot report, and a node without its log may have exited.
                if who == node and not all(it.has_response for it in statuses
                                           if start <= it.ended and it.began < alarm):
                    continue
                delays = result.node_delays if who == node else result.controller_delays
                delays.append(alarm - start)
                if alarm - start > REPORTED_WITHIN:
                    result.violations.append((STATUS, f"{who} raised no lasting alarm in the first "
                                              f"{alarm - start:.1f} s of an outage at {node}"))
        return result

    def _gaps(self, requests: list[Sample]) -> list[tuple[float, float]]:
        successes = sorted(it.ended for it in good_between(requests, 0, self.plan.end))
        return list(zip([0.0, *successes], [*successes, self.plan.end]))

    def _outages(self) -> list[tuple[str, float, float]]:
        return [(node, start, end) for node, seen in self.history.nodes.items()
                for start, end in self._gaps(seen.reads + seen.writes)
                if end - start >= OUTAGE_SECONDS]

    def _reporters(self, node: str) -> list[tuple[str, list[Sample]]]:
        return [(node, self.history.nodes[node].statuses), (CONTROLLER, self.history.controller)]

    def _claims(self, node: str, samples: list[Sample], start: float, end: float) -> list[Sample]:
        """The good reports in a period, unless the node has had no time to probe since a pause."""
        claims = good_between(samples, start, end - HEAD_START)
        for fault in self.plan.faults:
            if fault.kind is Kind.PAUSE and fault.affects_node(node) and fault.cycle:
                pause, period = fault.cycle[0], sum(fault.cycle)
                claims = [it for it in claims if it.began >= start + pause
                          and (it.ended - fault.start) % period >= pause + REQUEST_INTERVAL]
        return claims

    def _healthy_in_outage(self) -> Iterator[str]:
        for node, start, end in self._outages():
            for who, statuses in self._reporters(node):
                if claims := self._claims(node, statuses, start + OUTAGE_SECONDS, end):
                    yield (f"{node} served nothing from {start:.1f} to {end:.1f} s, "
                           f"but {who} reported healthy {times(claims)}")

    def _slow_requests(self, node: str, status: Sample) -> str | None:
        """Describes the requests before a status, if they prove that the probes were slow too."""
        since, seen = status.began - REPORTED_WITHIN, self.history.nodes[node]
        # A new leader resets the probes.
        if any(-HEAD_START < status.began - it < OUTAGE_SECONDS for it in self.terms.values()):
            return None
        # Probes overtake queued writes, so slow writes count only if no write can be fast.
        are_all_slow = Oracle(self.plan, since).fastest_write() > SLOW_PROBE
        write_limit = SLOW_PROBE if are_all_slow else DEFAULT_TIMEOUT - 0.1
        for name, requests, limit in [("read", seen.reads, CLEARLY_SLOW),
                                      ("write", seen.writes, write_limit)]:
            seconds = [it.seconds for it in requests
                       if since <= it.began <= status.ended + REQUEST_INTERVAL]
            if seconds and min(seconds) >= limit:
                return f"every small {name} at {node} had taken {min(seconds):.1f} s or more"
        return None

    def _healthy_while_slow(self) -> Iterator[str]:
        for node in self.history.nodes:
            for who, statuses in self._reporters(node):
                claims = [it for it in self._claims(node, statuses, REPORTED_WITHIN, self.plan.end)
                          if self._slow_requests(node, it)]
                if claims:
                    yield (f"{self._slow_requests(node, claims[0])} for {REPORTED_WITHIN} s, "
                           f"but {who} reported healthy {times(claims)}")

    def _ready_without_reads(self) -> Iterator[str]:
        for node, seen in self.history.nodes.items():
            for start, end in self._gaps(seen.reads):
                claims = [
                    it for it in self._claims(node, seen.readiness, start + UNREADY_WITHIN, end)
                    if not any(Oracle(self.plan, time).may_stay_ready(node, self.have_led)
                               for time in (it.began - UNREADY_WITHIN, it.began))]
                if claims:
                    yield (f"{node} served no read from {start:.1f} to {end:.1f} s, "
                           f"but was ready {times(claims)}")

    def _healthy_without_margin(self) -> Iterator[str]:
        fell = margin_falls_at(self.plan)
        if fell is None:
            return
        for node, seen in self.history.nodes.items():
            healthy = good_between(seen.statuses, fell + REPORTED_WITHIN, self.plan.end)
            if claims := [it for it in healthy if it.ballot is not None]:
                yield (f"the margin fell to {Oracle(self.plan, fell).margin()} at {fell:.1f} s, "
                       f"but the leader {node} reported healthy {times(claims)}")

    def _is_explained(self, alarm: Sample) -> bool:
        """Whether lag, a busy machine or slow requests justify an alarm."""
        if re.search(r"\blag(s|ging)\b", alarm.why):
            return True
        if self.history.busy_share >= BUSY_SHARE and re.search("processor time|CPU", alarm.why):
            return True
        return any(it.seconds >= POSSIBLY_SLOW and it.began <= alarm.ended
                   and alarm.began <= it.ended + OUTAGE_SECONDS
                   for seen in self.history.nodes.values()
                   for it in seen.reads + seen.writes + seen.load)

    def _reports(self) -> Iterator[tuple[str, list[Sample]]]:
        yield CONTROLLER, self.history.controller
        for node, seen in self.history.nodes.items():
            yield f"the status of {node}", seen.statuses
            yield f"/readyz of {node}", seen.readiness

    def _alarms_without_fault(self) -> Iterator[str]:
        if self.plan.faults:
            return
        for node, ballot in sorted(self.terms, key=lambda term: self.terms[term])[1:]:
            yield f"{node} became leader with ballot {ballot} at {self.terms[node, ballot]:.1f} s"
        for who, samples in self._reports():
            if alarms := [it for it in samples if not it.is_good and not self._is_explained(it)]:
                yield f"{who} raised an alarm {times(alarms)}: {alarms[0].why}"

    def _late_service(self) -> Iterator[str]:
        plan = self.plan
        sampling = REQUEST_INTERVAL + ROUND_TRIPS_PER_REQUEST * plan.layout.round_trip
        allowed = plan.resumes_within + sampling
        for node in self.oracle.must_serve(self.have_led):
            seen = self.history.nodes[node]
            for name, requests in [("read", seen.reads), ("write", seen.writes)]:
                for start, end in self._gaps(requests):
                    # The time starts again when a further fault begins.
                    since = max([start, *(it.start for it in plan.faults if it.start < end)])
                    if end - since > allowed:
                        yield (f"{node} had working quorums, but served no small {name} from "
                               f"{start:.1f} to {end:.1f} s (limit: {plan.resumes_within:.2f} s)")

    def not_recovered(self, may_excuse: bool = True) -> Iterator[tuple[str, str]]:
        """What has not returned to normal since the faults ended."""
        def has_recovered(samples: list[Sample]) -> bool:
            return bool(good_between(samples, self.plan.end, self.plan.end + HEALTHY_WITHIN))

        damaged, after = deleted_logs(self.plan.faults), f"{HEALTHY_WITHIN} s after the faults"
        for node, seen in self.history.nodes.items():
            if node not in damaged and not all(map(has_recovered, (seen.reads, seen.writes))):
                yield NO_RESUMPTION, f"{node} did not serve both reads and writes {after}"
        for who, samples in () if damaged else self._reports():
            if not samples:
                yield BROKEN_RUN, f"{who} was never checked"
            elif not has_recovered(samples):
                if not (may_excuse and self._is_explained(samples[-1])):
                    yield FALSE_ALARM, f"{who} still raised an alarm {after}: {samples[-1].why}"


def summary(results: dict[int, Result]) -> Iterator[str]:
    """The closing lines for the results of these seeds."""
    for kind in KINDS:
        seeds = [str(seed) for seed, result in results.items() if kind in dict(result.violations)]
        yield f"{kind}: {len(seeds)}" + (f" (seeds {', '.join(seeds)})" if seeds else "")
    for who, delays in [
        ("the affected node", [it for result in results.values() for it in result.node_delays]),
        (CONTROLLER, [it for result in results.values() for it in result.controller_delays]),
    ]:
        figures = (f", reported after {statistics.median(delays):.1f} s in the median and "
                   f"{max(delays):.1f} s at most" if delays else "")
        yield f"status of {who}: {len(delays)} outages{figures}"
    failed = sum(bool(result.violations) for result in results.values())
    yield f"{len(results) - failed} passed, {failed} failed"
