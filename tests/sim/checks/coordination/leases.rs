//! Checks leases: a lease never expires early, its TTL never restarts without a renewal, and an
//! outage uses up at most two seconds of the TTL. Keys attached to a lease are deleted with it.
//!
//! Early expiry is checked in real time, from the moment that the holder sent its request (Gray and
//! Cheriton, "Leases" (1989), §5). The other rules are specific to this project. They are checked
//! in *lease time*: the sum of the intervals between log timestamps, each capped at two seconds.

use crate::checks::violated;
use bytes::Bytes;
use paxos_ssh::client::LeaseId;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::store::Store;
use paxos_ssh::wire::log::marks::renewed_leases;
use std::collections::{BTreeMap, BTreeSet};

const SECOND: u64 = 1_000_000_000;

/// A moment in the run: the real time, and the newest slot that any store had applied by then.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sent {
    pub micros: u64,
    pub slot: Slot,
}

#[derive(Debug, Default)]
struct Lease {
    ttl_seconds: u64,
    /// When the last acknowledged grant or renewal was sent.
    sent: Option<Sent>,
    /// Whether the holder has requested revocation.
    is_revoked: bool,
    /// The first and the last slot at which a store contained the lease.
    seen: Option<(Slot, Slot)>,
    /// When the lease was first seen to be gone from a store.
    ended: Option<Sent>,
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
    pub fn asked(&mut self, id: LeaseId, ttl_seconds: u64) {
        self.leases.insert(id, Lease { ttl_seconds, ..Lease::default() });
        self.live.insert(id);
    }

    pub fn revoking(&mut self, id: LeaseId) {
        self.leases.entry(id).or_default().is_revoked = true;
    }

    /// Records a successful grant or renewal.
    pub fn acknowledged(&mut self, id: LeaseId, sent: Sent) {
        self.leases.entry(id).or_default().sent = Some(sent);
    }

    /// Checks a response which reported that the lease no longer exists.
    pub fn refused(&self, id: LeaseId) {
        if self.leases[&id].seen.is_some() && self.live.contains(&id) {
            violated("leases", &format!("{id} is said to be gone, and the newest store has it"));
        }
    }

    pub fn are_all_gone(&self) -> bool {
        self.live.iter().all(|id| self.leases[id].seen.is_none())
    }

    pub fn learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        let Payload::Command(command) = &entry.payload else { return };
        for id in renewed_leases(command).unwrap_or_default() {
            self.leases.entry(id).or_default().renewed_in.insert(slot);
        }
    }

    pub(super) fn applied(&mut self, store: &Store<MemoryEngine>, micros: u64) {
        let slot = store.applied();
        if slot <= self.slot {
            return;
        }
        self.slot = slot;
        self.live.retain(|id| {
            let lease = self.leases.get_mut(id).expect("it was asked for");
            if store.lease(*id).is_some() {
                lease.seen = Some((lease.seen.map_or(slot, |(first, _)| first), slot));
            } else if lease.seen.is_some() {
                lease.ended = Some(Sent { micros, slot });
            }
            lease.ended.is_none()
        });
    }

    /// Checks all leases at the end of the run, and returns how many expired. `times` holds the
    /// replicated time after each slot. `rate` is the speed of the fastest clock, in nanoseconds
    /// per real microsecond.
    pub fn complete(&self, times: &[ClusterTime], rate: u64) -> usize {
        let gaps = times.windows(2).map(|two| (two[1].0 - two[0].0).min(2 * SECOND));
        let mut sums = vec![0, 0];
        gaps.for_each(|gap| sums.push(sums[sums.len() - 1] + gap));
        let between = |from: Slot, to: Slot| {
            Some(sums.get(to.0 as usize)?.saturating_sub(*sums.get(from.0 as usize)?))
        };
        for (id, lease) in &self.leases {
            let ttl = lease.ttl_seconds * SECOND;
            if let Some((first, last)) = lease.seen {
                let since = lease.renewed_in.range(first..=last).next_back().unwrap_or(&first);
                if between(*since, last) > Some(ttl) {
                    violated("leases", &format!("{id} outlives its TTL: {lease:?}"));
                }
            }
            let Some((sent, ended)) = lease.sent.zip(lease.ended).filter(|_| !lease.is_revoked)
            else {
                continue;
            };
            // Clocks are read in whole microseconds.
            if (ended.micros + 2).saturating_sub(sent.micros) * rate < ttl {
                violated("leases", &format!("{id} ends early: {lease:?}"));
            }
            if between(sent.slot, ended.slot).is_some_and(|lived| lived < ttl) {
                violated("leases", &format!("an outage took too much from {id}: {lease:?}"));
            }
        }
        self.leases.values().filter(|lease| lease.ended.is_some() && !lease.is_revoked).count()
    }
}
