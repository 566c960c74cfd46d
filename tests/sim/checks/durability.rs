//! Checks that, after every restart, a log contains each record that it reported as durable, and no
//! record that was never written. A node that cannot recover such a log must refuse to start.
//!
//! Sources: Lamport, "Paxos Made Simple" (2001), §2.5: an acceptor must keep its state in stable
//! storage; Rebello et al., "Can Applications Recover from fsync Failures?" (USENIX ATC 2020), on
//! what stable storage guarantees.

use super::{Machine, violated};
use bytes::Bytes;
use paxos_ssh_core::paxos::record::{LogPosition, Record, Recovered};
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
    /// Marks the first `end` records as durable, and returns those that were not durable before.
    fn advance(&mut self, end: usize) -> Vec<Record<Bytes>> {
        let newly_durable: Vec<_> = self.records[self.durable.min(end)..end].to_vec();
        for record in &newly_durable {
            let result = self.state.replay(record.clone());
            result.unwrap_or_else(|error| violated("durability", &error.to_string()));
        }
        self.durable = self.durable.max(end);
        newly_durable
    }
}

/// The expected contents of each machine's log.
#[derive(Default)]
pub struct Durability {
    logs: BTreeMap<Machine, Log>,
}

impl Durability {
    /// Adds records that the machine has appended.
    pub fn record_appended(&mut self, machine: Machine, records: Vec<Record<Bytes>>) {
        self.logs.entry(machine).or_default().records.extend(records);
    }

    /// Handles a report that the log is durable up to `position`. Returns the newly durable
    /// records.
    pub fn mark_durable(&mut self, machine: Machine, position: LogPosition) -> Vec<Record<Bytes>> {
        let log = self.logs.entry(machine).or_default();
        if position.0 > log.records.len() as u64 {
            let message =
                format!("{machine} reports {position:?} as durable, beyond the end of its log");
            violated("durability", &message);
        }
        log.advance(position.0 as usize)
    }

    /// Checks the state that a process recovered at startup. Returns the recovered records that had
    /// not been reported as durable.
    pub fn check_recovered(
        &mut self,
        machine: Machine,
        recovered: &Recovered<Bytes>,
    ) -> Vec<Record<Bytes>> {
        let log = self.logs.entry(machine).or_default();
        let end = recovered.end.0 as usize;
        if end < log.durable {
            let message =
                format!("{machine} reported {} durable records, but recovered {end}", log.durable);
            violated("durability", &message);
        }
        if end > log.records.len() {
            let message =
                format!("{machine} recovered {end} records, but wrote {}", log.records.len());
            violated("durability", &message);
        }
        // The records lost in the crash were never reported as durable, so they can be discarded.
        log.records.truncate(end);
        let newly_durable = log.advance(end);
        // Ignore the fields that only indicate that old segments were deleted.
        let recovered = Recovered { is_cut: false, missing: None, ..recovered.clone() };
        if log.state != recovered {
            let message = format!("{machine} wrote {:?} but recovered {recovered:?}", log.state);
            violated("durability", &message);
        }
        newly_durable
    }

    /// Returns the records that a backup of the machine's directory, taken now, may contain.
    pub fn backup(&self, machine: Machine) -> Vec<Record<Bytes>> {
        self.logs.get(&machine).map(|log| log.records.clone()).unwrap_or_default()
    }

    /// Handles the restoration of a backup. The backup need not be a prefix of the current log: it
    /// may contain records that were later lost in a crash and overwritten.
    pub fn restore_backup(&mut self, machine: Machine, backup: Vec<Record<Bytes>>) {
        let log = self.logs.entry(machine).or_default();
        log.is_replaced |= log.records.iter().zip(&backup).take(log.durable).any(|(a, b)| a != b);
        log.records = backup;
    }

    /// Truncates the expected log to `end`, for a disk that was allowed to lose data. Returns the
    /// remaining records, and whether any durable record was lost.
    pub fn on_data_loss(&mut self, machine: Machine, end: LogPosition) -> (&[Record<Bytes>], bool) {
        let log = self.logs.entry(machine).or_default();
        let lost = std::mem::take(&mut log.is_replaced) || (end.0 as usize) < log.durable;
        log.records.truncate(end.0 as usize);
        (log.durable, log.state) = (0, Recovered::default());
        log.advance(log.records.len());
        (&log.records, lost)
    }
}
