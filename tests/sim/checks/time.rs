//! Checks that replicated time never runs faster than real time, which leases rely on. *Replicated
//! time* is the clock that stores derive from the timestamps of log entries.
//!
//! Between the creation of any two timestamps, replicated time may advance no more than the fastest
//! clock in the simulation.
//!
//! From cluster version 4, each command has a *mark*, which identifies the leader that created it.
//! An entry is *void* if it follows an entry of a newer leader, and its timestamp is then ignored.
//! This module computes the expected time after each slot, and checks that the stores agree.

use super::{EntryDigest, Machine, violated};
use bytes::Bytes;
use paxos_ssh_core::codec::marks::split_mark;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::proposer::mark::Leadership;
use std::collections::HashMap;

/// The tolerance for rounding, because clocks are read in whole microseconds.
const ROUNDING_NANOS: i128 = 2_000;

/// A reference model of replicated time.
pub struct Time {
    /// The speed of the fastest clock, in nanoseconds per real microsecond.
    pub rate: u64,
    /// Real time, in microseconds.
    now: u64,
    /// When each stamped entry was first seen in a slot.
    first_seen: HashMap<(Slot, EntryDigest), u64>,
    /// The newest leader in the mark of any learned entry.
    newest_leader: Option<Leadership>,
    /// The replicated time after each slot, starting with slot 1.
    pub times: Vec<ClusterTime>,
    /// The smallest lead so far, and its slot. A timestamp's *lead* is its value minus the time of
    /// the fastest clock. If the lead grows, replicated time has run faster than that clock.
    min_lead: Option<(i128, Slot)>,
    /// The number of void entries that have a mark.
    pub void: u64,
}

impl Time {
    /// Creates the check for clocks that drift by at most `drift_per_mille` parts per thousand.
    pub fn new(drift_per_mille: u64) -> Time {
        let (rate, first_seen, times) = (1_000 + drift_per_mille, HashMap::new(), Vec::new());
        Time { rate, now: 0, first_seen, newest_leader: None, times, min_lead: None, void: 0 }
    }

    pub fn set_real_time(&mut self, micros: u64) {
        self.now = micros;
    }

    /// Records when an entry was first seen in a proposal or a vote.
    pub fn record_proposal(&mut self, slot: Slot, digest: EntryDigest) {
        if slot.0 > self.times.len() as u64 {
            self.first_seen.entry((slot, digest)).or_insert(self.now);
        }
    }

    /// Checks a learned entry. Returns true if no node had learned it before and it is not void.
    pub fn check_learned(&mut self, slot: Slot, digest: EntryDigest, entry: &Entry<Bytes>) -> bool {
        if slot.0 != self.times.len() as u64 + 1 {
            return false;
        }
        let first_seen = self.first_seen.remove(&(slot, digest));
        let before = self.times.last().copied().unwrap_or_default();
        let leadership = match &entry.payload {
            Payload::Command(command) => split_mark(command).0.map(|mark| mark.leadership),
            _ => None,
        };
        // An entry without a mark is `None`, and so is void once any marked entry was learned.
        let is_void = leadership < self.newest_leader;
        self.void += u64::from(is_void && leadership.is_some());
        self.newest_leader = self.newest_leader.max(leadership);
        self.times.push(if is_void { before } else { before.max(entry.stamp) });
        // Entries without marks are not checked, because an old leader's timestamp may then
        // reappear at any time.
        if is_void || leadership.is_none() || entry.stamp <= before {
            return !is_void;
        }
        let first_seen = first_seen.expect("a chosen entry was proposed");
        let lead = i128::from(entry.stamp.0) - i128::from(first_seen * self.rate);
        match self.min_lead {
            Some((min_lead, since)) if lead > min_lead + ROUNDING_NANOS => {
                let message = format!(
                    "from slot {since} to {slot} replicated time gains {} ns",
                    lead - min_lead
                );
                violated("time", &message);
            }
            Some((min_lead, _)) if min_lead <= lead => {}
            _ => self.min_lead = Some((lead, slot)),
        }
        true
    }

    /// Checks a store's replicated time after it has applied `slot`.
    pub fn check_store(&self, machine: Machine, slot: Slot, time: ClusterTime) {
        let expected = slot.0.checked_sub(1).and_then(|index| self.times.get(index as usize));
        if expected.is_some_and(|expected| *expected != time) {
            let message = format!("{machine} has {time:?} at slot {slot} instead of {expected:?}");
            violated("time", &message);
        }
    }
}
