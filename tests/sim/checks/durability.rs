//! Checks that, after every restart, a log contains each record that it reported as durable, and no
//! record that was never written. A node that cannot recover such a log must refuse to start.
//!
//! Sources: Lamport, "Paxos Made Simple" (2001), §2.5: an acceptor must keep its state in stable
//! storage; Rebello et al., "Can Applications Recover from fsync Failures?" (USENIX ATC 2020), on
//! what stable storage guarantees.

use super::{Machine, violated};
use bytes::Bytes;
use paxos_ssh::paxos::record::{LogPosition, Record, Recovered};
use std::collections::BTreeMap;

/// The checker's copy of the records that a node has appended.
#[derive(Default)]
struct Log {
    records: Vec<Record<Bytes>>,
    /// The number of records reported as durable.
    durable: usize,
    /// The state that results from replaying the durable records.
    state: Recovered<Bytes>,
    /// Whether the log was replaced by a backup that differs in a durable record.
    is_replaced: bool,
}

impl Log {
    fn advance(&mut self, end: usize) -> Vec<Record<Bytes>> {
        let news: Vec<_> = self.records[self.durable.min(end)..end].to_vec();
        for record in &news {
            let seeds_per_replay = self.state.replay(record.clone());
            seeds_per_replay.unwrap_or_else(|error| violated("durability", &error.to_string()));
        }
        self.durable = self.durable.max(end);
        news
    }
}

/// The expected contents of each machine's log.
#[derive(Default)]
pub struct Durability {
    logs: BTreeMap<Machine, Log>,
}

impl Durability {
    /// Adds records that the machine has appended.
    pub fn appended(&mut self, machine: Machine, records: Vec<Record<Bytes>>) {
        self.logs.entry(machine).or_default().records.extend(records);
    }

    /// Handles a report that the log is durable up to `position`. Returns the newly durable
    /// records.
    pub fn durable(&mut self, machine: Machine, position: LogPosition) -> Vec<Record<Bytes>> {
        let log = self.logs.entry(machine).or_default();
        if position.0 > log.records.len() as u64 {
            let what = format!("{machine} calls {position:?} durable, and never wrote so much");
            violated("durability", &what);
        }
        log.advance(position.0 as usize)
    }

    /// Checks the state that a process recovered at startup. Returns the recovered records that had
    /// not been reported as durable.
    pub fn started(&mut self, machine: Machine, found: &Recovered<Bytes>) -> Vec<Record<Bytes>> {
        let log = self.logs.entry(machine).or_default();
        let end = found.end.0 as usize;
        if end < log.durable {
            let what =
                format!("{machine} said that {} records are durable; it has {end}", log.durable);
            violated("durability", &what);
        }
        if end > log.records.len() {
            let what = format!("{machine} finds {end} records, and wrote {}", log.records.len());
            violated("durability", &what);
        }
        // The records lost in the crash were never reported as durable, so they can be discarded.
        log.records.truncate(end);
        let news = log.advance(end);
        // Ignore the fields that only indicate that old segments were deleted.
        let found = Recovered { is_cut: false, missing: None, ..found.clone() };
        if log.state != found {
            let what = format!("{machine} wrote {:?} and reads {found:?}", log.state);
            violated("durability", &what);
        }
        news
    }

    /// Returns the records that a backup of the machine's directory, taken now, may contain.
    pub fn copy(&self, machine: Machine) -> Vec<Record<Bytes>> {
        self.logs.get(&machine).map(|log| log.records.clone()).unwrap_or_default()
    }

    /// Handles the restoration of a backup. The backup need not be a prefix of the current log: it
    /// may contain records that were later lost in a crash and overwritten.
    pub fn put_back(&mut self, machine: Machine, copy: Vec<Record<Bytes>>) {
        let log = self.logs.entry(machine).or_default();
        log.is_replaced |= log.records.iter().zip(&copy).take(log.durable).any(|(a, b)| a != b);
        log.records = copy;
    }

    /// Truncates the expected log to `end`, for a disk that was allowed to lose data. Returns the
    /// remaining records, and whether any durable record was lost.
    pub fn forgot(&mut self, machine: Machine, end: LogPosition) -> (&[Record<Bytes>], bool) {
        let log = self.logs.entry(machine).or_default();
        let lost = std::mem::take(&mut log.is_replaced) || (end.0 as usize) < log.durable;
        log.records.truncate(end.0 as usize);
        (log.durable, log.state) = (0, Recovered::default());
        log.advance(log.records.len());
        (&log.records, lost)
    }
}
