"""The clients that observe leases over HTTP."""

from __future__ import annotations

import contextlib
import itertools
import random
from threading import Event

from processes import note, now
from records import Observations, Reading, RenewedLease, Span, UnrenewedLease
from sidecar import CALL_ERRORS, Refused, Sidecar

# Not whole seconds: leases then round their remaining time down at different moments, and one of
# them shows a small step back.
GRANT_EVERY = 0.73
# The short leases show when a lease ends, and the long ones outlast a fault.
UNRENEWED_TTLS = (4, 20, 20)


def renew_and_abandon(sidecar: Sidecar, chance: random.Random, stop: Event,
                      leases: list[RenewedLease]) -> None:
    """Renews one lease after the other a few times, and lets each end."""
    while not stop.wait(1):
        ttl, sent = chance.choice([3, 5, 8]), now()
        try:
            lease_id = sidecar.call("POST", f"/v1/lease?ttl={ttl}s")["lease"]
            lease = RenewedLease(f"w/lease/{lease_id}", ttl, sent + ttl, now())
            sidecar.call("PUT", f"/v1/kv/{lease.key}?lease={lease_id}", "x")
        except CALL_ERRORS:
            continue
        leases.append(lease)
        for _ in range(chance.choice([0, 2, 6])):
            if stop.wait(1):
                break
            sent = now()
            try:
                sidecar.call("PUT", f"/v1/lease/{lease_id}")
                lease.safe_until = sent + ttl
            except CALL_ERRORS as error:
                if isinstance(error, Refused) and error.code == "not_found":
                    break
            lease.last_call = now()


class LeaseClock:
    """Reads the remaining time of leases that are never renewed, ten times a second.

    A write before each reading shows when the cluster served. Its sidecar is on the hub and is
    spared by the faults.
    """

    def __init__(self, sidecar: Sidecar, seen: Observations, plant_renewal: bool) -> None:
        self._sidecar, self._seen, self._plant_renewal = sidecar, seen, plant_renewal
        self._live: list[UnrenewedLease] = []
        self._ttls = itertools.cycle(UNRENEWED_TTLS)
        self._next_grant = now()

    def run(self, stop: Event) -> None:
        while not stop.wait(0.1):
            with contextlib.suppress(*CALL_ERRORS):
                self._write()
                self._read()
                if now() >= self._next_grant:
                    self._grant()
                if self._plant_renewal:
                    self._renew_once()

    def _write(self) -> None:
        sent = now()
        self._sidecar.call("PUT", "/v1/kv/heartbeat", "x")
        self._seen.heartbeats.append(Span(sent, now()))

    def _read(self) -> None:
        sent = now()
        listed = self._sidecar.call("GET", "/v1/lease")["leases"]
        call = Span(sent, now())
        remaining = {lease["lease"]: lease["remaining_seconds"] for lease in listed}
        for lease in self._live:
            lease.readings.append(Reading(call, remaining.get(lease.id)))
        self._live = [lease for lease in self._live if lease.id in remaining]

    def _grant(self) -> None:
        ttl, sent = next(self._ttls), now()
        lease_id = self._sidecar.call("POST", f"/v1/lease?ttl={ttl}s")["lease"]
        lease = UnrenewedLease(lease_id, ttl, Span(sent, now()))
        self._live.append(lease)
        self._seen.unrenewed.append(lease)
        self._next_grant = sent + GRANT_EVERY

    def _renew_once(self) -> None:
        """The planted mistake: a reset by about two seconds, of which the checks know nothing."""
        for lease in self._live:
            if now() - lease.grant.end > 2:
                self._sidecar.call("PUT", f"/v1/lease/{lease.id}")
                note(f"planted: renewed lease {lease.id}")
                self._plant_renewal = False
                return
