"""The clients of scripts/nemesis that create and observe leases, through a sidecar's HTTP API.

They only record what happens. lease_checks.py checks the records.
"""

from __future__ import annotations

import contextlib
import itertools
import random
from threading import Event

from processes import log_event, now
from records import Observations, Reading, RenewedLease, Span, UnrenewedLease
from sidecar import CALL_ERRORS, RequestFailed, Sidecar

# The seconds between two grants. The remaining time is reported in whole seconds. With this uneven
# interval, the leases' remaining seconds tick down at different moments, so even a small jump of
# the cluster's clock changes at least one reading.
GRANT_EVERY = 0.73
# The short leases show when a lease expires, and the long ones outlast a fault.
UNRENEWED_TTLS = (4, 20, 20)


def renew_and_abandon(sidecar: Sidecar, rng: random.Random, stop: Event,
                      leases: list[RenewedLease]) -> None:
    """Repeatedly creates a lease with a key, renews it a few times, and lets it expire.

    Each lease is appended to `leases`, with the time before which it must not expire (`safe_until`)
    and the time at which its last request returned (`last_call`).
    """
    while not stop.wait(1):
        ttl, sent = rng.choice([3, 5, 8]), now()
        try:
            lease_id = sidecar.call("POST", f"/v1/lease?ttl={ttl}s")["lease"]
            lease = RenewedLease(f"w/lease/{lease_id}", ttl, safe_until=sent + ttl, last_call=now())
            sidecar.call("PUT", f"/v1/kv/{lease.key}?lease={lease_id}", "x")
        except CALL_ERRORS:
            continue
        leases.append(lease)
        renewals = rng.choice([0, 2, 6])
        for _ in range(renewals):
            if stop.wait(1):
                break
            sent = now()
            try:
                sidecar.call("PUT", f"/v1/lease/{lease_id}")
                lease.safe_until = sent + ttl
            except CALL_ERRORS as error:
                if isinstance(error, RequestFailed) and error.code == "not_found":
                    break
            lease.last_call = now()


class LeaseMonitor:
    """Reads the remaining time of leases that are never renewed, ten times a second.

    It writes a key before each reading, to record when the cluster was available. Its sidecar is
    not affected by any fault. `plant_renewal` adds a deliberate mistake; see `_renew_once`.
    """

    def __init__(self, sidecar: Sidecar, observed: Observations, plant_renewal: bool) -> None:
        self._sidecar, self._observed, self._plant_renewal = sidecar, observed, plant_renewal
        self._live: list[UnrenewedLease] = []
        self._ttls = itertools.cycle(UNRENEWED_TTLS)
        self._next_grant = now()

    def run(self, stop: Event) -> None:
        while not stop.wait(0.1):
            with contextlib.suppress(*CALL_ERRORS):
                self._write_heartbeat()
                self._read_remaining_times()
                if now() >= self._next_grant:
                    self._grant()
                if self._plant_renewal:
                    self._renew_once()

    def _write_heartbeat(self) -> None:
        sent = now()
        self._sidecar.call("PUT", "/v1/kv/heartbeat", "x")
        self._observed.heartbeats.append(Span(sent, now()))

    def _read_remaining_times(self) -> None:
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
        self._observed.unrenewed.append(lease)
        self._next_grant = sent + GRANT_EVERY

    def _renew_once(self) -> None:
        """For `--plant renewal`: secretly renews one lease, which the checks must then report."""
        for lease in self._live:
            if now() - lease.grant.end > 2:
                self._sidecar.call("PUT", f"/v1/lease/{lease.id}")
                log_event(f"planted: renewed lease {lease.id}")
                self._plant_renewal = False
                return
