//! Checks leases: a lease never expires early, its TTL never restarts without a renewal, and an
//! outage uses up at most two seconds of the TTL. Keys attached to a lease are deleted with it.
//!
//! Early expiry is checked in real time, from the moment that the holder sent its request (Gray and
//! Cheriton, "Leases" (1989), §5). The other rules are specific to this project. They are checked
//! in *lease time*: the sum of the intervals between log timestamps, each capped at two seconds.

use crate::checks::violated;
use bytes::Bytes;
use paxos_ssh_client::LeaseId;
use paxos_ssh_core::codec::marks::renewed_leases;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::store::Store;
use paxos_ssh_server::disk::engine::MemoryEngine;
use std::collections::{BTreeMap, BTreeSet};

/// One second, in the nanoseconds of log timestamps.
const SECOND: u64 = 1_000_000_000;

/// A moment in the run: the real time, and the newest slot that any store had applied by then.
#[derive(Debug, Clone, Copy, Default)]
pub struct Moment {
    pub micros: u64,
    pub slot: Slot,
}

#[derive(Debug, Default)]
struct Lease {
    ttl_seconds: u64,
    /// When the last acknowledged grant or renewal was sent.
    sent: Option<Moment>,
    /// Whether the holder has requested revocation.
    is_revoked: bool,
    /// The first and the last slot at which a store contained the lease.
    present: Option<(Slot, Slot)>,
    /// When the lease was first seen to be gone from a store.
    ended: Option<Moment>,
    /// The slots whose entries renew the lease.
    renewed_in: BTreeSet<Slot>,
}

/// The observed lifetime of every lease.
#[derive(Default)]
pub struct Leases {
    leases: BTreeMap<LeaseId, Lease>,
    /// The leases that have been requested, and have not yet expired or been revoked.
    live: BTreeSet<LeaseId>,
    /// The newest slot that any store has applied.
    pub slot: Slot,
}

impl Leases {
    pub fn record_request(&mut self, id: LeaseId, ttl_seconds: u64) {
        self.leases.insert(id, Lease { ttl_seconds, ..Lease::default() });
        self.live.insert(id);
    }

    pub fn record_revocation(&mut self, id: LeaseId) {
        self.leases.entry(id).or_default().is_revoked = true;
    }

    /// Records a successful grant or renewal.
    pub fn record_grant_or_renewal(&mut self, id: LeaseId, sent: Moment) {
        self.leases.entry(id).or_default().sent = Some(sent);
    }

    /// Checks a response which reported that the lease no longer exists.
    pub fn check_reported_gone(&self, id: LeaseId) {
        if self.leases[&id].present.is_some() && self.live.contains(&id) {
            violated("leases", &format!("{id} is reported as gone, but the newest store has it"));
        }
    }

    /// Returns whether every lease that was granted has expired or been revoked. A request that
    /// never created a lease does not count.
    pub fn are_all_gone(&self) -> bool {
        self.live.iter().all(|id| self.leases[id].present.is_none())
    }

    pub fn record_renewals(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        let Payload::Command(command) = &entry.payload else { return };
        for id in renewed_leases(command).unwrap_or_default() {
            self.leases.entry(id).or_default().renewed_in.insert(slot);
        }
    }

    /// Records which leases the most advanced store contains. `micros` is the current real time.
    pub(super) fn observe_store(&mut self, store: &Store<MemoryEngine>, micros: u64) {
        let slot = store.applied();
        if slot <= self.slot {
            return;
        }
        self.slot = slot;
        self.live.retain(|id| {
            let lease = self.leases.get_mut(id).expect("the lease was requested");
            if store.lease(*id).is_some() {
                lease.present = Some((lease.present.map_or(slot, |(first, _)| first), slot));
            } else if lease.present.is_some() {
                lease.ended = Some(Moment { micros, slot });
            }
            lease.ended.is_none()
        });
    }

    /// Checks all leases at the end of the run, and returns how many expired. `times` holds the
    /// replicated time after each slot. `rate` is the speed of the fastest clock, in nanoseconds
    /// per real microsecond.
    pub fn check_lifetimes(&self, times: &[ClusterTime], rate: u64) -> usize {
        let gaps = times.windows(2).map(|pair| (pair[1].0 - pair[0].0).min(2 * SECOND));
        // The lease time after each slot. It is zero for slots 0 and 1.
        let mut lease_times = vec![0, 0];
        gaps.for_each(|gap| lease_times.push(lease_times[lease_times.len() - 1] + gap));
        let lease_time_between = |from: Slot, to: Slot| {
            Some(lease_times.get(to.0 as usize)?.saturating_sub(*lease_times.get(from.0 as usize)?))
        };
        for (id, lease) in &self.leases {
            let ttl = lease.ttl_seconds * SECOND;
            if let Some((first, last)) = lease.present {
                let last_renewal =
                    lease.renewed_in.range(first..=last).next_back().unwrap_or(&first);
                if lease_time_between(*last_renewal, last) > Some(ttl) {
                    violated("leases", &format!("{id} outlives its TTL: {lease:?}"));
                }
            }
            // The remaining checks are for early expiry, so they skip revoked leases.
            let Some((sent, ended)) = lease.sent.zip(lease.ended).filter(|_| !lease.is_revoked)
            else {
                continue;
            };
            // Allow 2 µs for rounding, because clocks are read in whole microseconds.
            if (ended.micros + 2).saturating_sub(sent.micros) * rate < ttl {
                violated("leases", &format!("{id} expires early: {lease:?}"));
            }
            if lease_time_between(sent.slot, ended.slot).is_some_and(|lived| lived < ttl) {
                let message = format!("an outage used up too much of the TTL of {id}: {lease:?}");
                violated("leases", &message);
            }
        }
        self.leases.values().filter(|lease| lease.ended.is_some() && !lease.is_revoked).count()
    }
}
