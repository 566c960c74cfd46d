//! Time: replicated time never passes faster than real time, and what an old leader left behind
//! does not count.
//!
//! Source: ours; leases rest on it. Between the moments at which any two stamps were made, no more
//! replicated time passes than the fastest clock of the history measures. A model of the rule for
//! void entries says which stamps count, and stores must agree with it.

use super::{EntryDigest, Machine, violated};
use bytes::Bytes;
use paxos_ssh::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::paxos::proposer::mark::Leadership;
use paxos_ssh::wire::log::marks::split_mark;
use std::collections::HashMap;

/// Clocks are read in whole microseconds.
const ROUNDING_NANOS: i128 = 2_000;

/// See the module's documentation.
pub struct Time {
    /// Nanoseconds that the fastest clock counts in a microsecond.
    pub rate: u64,
    /// Real time, in microseconds.
    now: u64,
    /// When each stamped entry was first seen in a slot.
    made: HashMap<(Slot, EntryDigest), u64>,
    latest: Option<Leadership>,
    /// Replicated time after each slot, from the first on.
    pub times: Vec<ClusterTime>,
    /// The least that a stamp was ahead of the fastest clock, and its slot.
    least_ahead: Option<(i128, Slot)>,
    /// Entries with a mark that are void.
    pub void: u64,
}

impl Time {
    /// For clocks that are wrong by so many parts in a thousand at most.
    pub fn new(drift_per_mille: u64) -> Time {
        let (rate, made, times) = (1_000 + drift_per_mille, HashMap::new(), Vec::new());
        Time { rate, now: 0, made, latest: None, times, least_ahead: None, void: 0 }
    }

    pub fn set_real_time(&mut self, micros: u64) {
        self.now = micros;
    }

    /// A leader proposes the entry, or a node votes for it.
    pub fn proposed(&mut self, slot: Slot, digest: EntryDigest) {
        if slot.0 > self.times.len() as u64 {
            self.made.entry((slot, digest)).or_insert(self.now);
        }
    }

    /// Whether the log has named a leader: the cluster is at version 4.
    pub fn has_marks(&self) -> bool {
        self.latest.is_some()
    }

    /// A node learned that the slot holds this. Answers whether that is news, and not void.
    pub fn learned(&mut self, slot: Slot, digest: EntryDigest, entry: &Entry<Bytes>) -> bool {
        if slot.0 != self.times.len() as u64 + 1 {
            return false;
        }
        let made = self.made.remove(&(slot, digest));
        let before = self.times.last().copied().unwrap_or_default();
        let leadership = match &entry.payload {
            Payload::Command(command) => split_mark(command).0.map(|mark| mark.leadership),
            _ => None,
        };
        let is_void = leadership < self.latest;
        self.void += u64::from(is_void && leadership.is_some());
        self.latest = self.latest.max(leadership);
        self.times.push(if is_void { before } else { before.max(entry.stamp) });
        // Without marks, an old leader's stamp may come back at any time.
        if is_void || leadership.is_none() || entry.stamp <= before {
            return !is_void;
        }
        let made = made.expect("what is chosen was proposed");
        let ahead = i128::from(entry.stamp.0) - i128::from(made * self.rate);
        match self.least_ahead {
            Some((least, since)) if ahead > least + ROUNDING_NANOS => {
                let what = format!("from slot {since} to {slot} it gains {} ns", ahead - least);
                violated("time", &what);
            }
            Some((least, _)) if least <= ahead => {}
            _ => self.least_ahead = Some((ahead, slot)),
        }
        true
    }

    /// A store has applied this slot, and shows this time.
    pub fn applied(&self, machine: Machine, slot: Slot, time: ClusterTime) {
        let due = slot.0.checked_sub(1).and_then(|at| self.times.get(at as usize));
        if due.is_some_and(|due| *due != time) {
            violated("time", &format!("{machine} has {time:?} at slot {slot}, and not {due:?}"));
        }
    }
}
