//! An in-memory log for the simulator and for tests.
//!
//! A [`MemoryDisk`] survives simulated crashes, and a [`MemoryLog`] represents one process that has
//! opened it. Records never become durable automatically. The test decides when to sync, and how
//! many unsynced records survive a crash.

use super::index::SlotIndex;
use crate::disk::{Log, LogError, command_bytes};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_core::paxos::record::{LogPosition, Record, Recovered, ReplayError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A simulated disk with synced and unsynced records. Clones refer to the same disk.
#[derive(Debug, Clone, Default)]
pub struct MemoryDisk {
    state: Arc<Mutex<MemoryState>>,
}

#[derive(Debug, Default)]
struct MemoryState {
    records: Vec<Record<Bytes>>,
    /// How many of `records` have been synced.
    durable: usize,
    full: bool,
    /// A counter that increases on every open or crash. Each `MemoryLog` remembers the value at
    /// which it was opened, and may append only while the counter still has that value.
    generation: u64,
}

/// A [`Log`] over a [`MemoryDisk`].
#[derive(Debug)]
pub struct MemoryLog {
    disk: MemoryDisk,
    generation: u64,
    index: SlotIndex<Arc<Entry<Bytes>>>,
}

impl MemoryDisk {
    /// Creates an empty disk.
    pub fn new() -> MemoryDisk {
        MemoryDisk::default()
    }

    /// Opens the log as a new process would. All unsynced records are lost, as after
    /// [`MemoryDisk::crash`] with `kept` set to 0.
    ///
    /// # Errors
    /// Fails if the records contradict each other.
    pub fn open(&self) -> Result<(MemoryLog, Recovered<Bytes>), ReplayError> {
        self.crash(0);
        let mut state = self.state();
        state.generation += 1;
        let mut recovered = Recovered::default();
        let mut index = SlotIndex::after(Slot(0));
        for record in &state.records {
            recovered.replay(record.clone())?;
            index.apply(record, Arc::clone);
        }
        let log = MemoryLog { disk: self.clone(), generation: state.generation, index };
        Ok((log, recovered))
    }

    /// Makes all appended records durable, and returns the durable position.
    pub fn sync(&self) -> LogPosition {
        let mut state = self.state();
        state.durable = state.records.len();
        LogPosition(state.durable as u64)
    }

    /// Returns the number of records that a crash could lose.
    pub fn unsynced(&self) -> usize {
        let state = self.state();
        state.records.len() - state.durable
    }

    /// Simulates a crash. The first `kept` unsynced records happen to survive.
    pub fn crash(&self, kept: usize) {
        let mut state = self.state();
        let left = (state.durable + kept).min(state.records.len());
        state.records.truncate(left);
        state.durable = left;
        state.generation += 1;
    }

    /// Sets the result of [`Log::is_full`].
    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    fn state(&self) -> MutexGuard<'_, MemoryState> {
        // Poisoning can be ignored, because no method leaves the state partly updated.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Log for MemoryLog {
    /// # Panics
    /// Panics if the disk has crashed or been reopened since this log was opened, because the
    /// simulated process is then dead.
    fn append(&mut self, records: Vec<Record<Bytes>>) {
        let mut state = self.disk.state();
        assert_eq!(state.generation, self.generation, "a dead process appends to its log");
        for record in records {
            self.index.apply(&record, Arc::clone);
            state.records.push(record);
        }
    }

    /// Does nothing: the test decides when a sync happens.
    fn sync(&mut self) {}

    fn is_full(&self) -> bool {
        self.disk.state().full
    }

    fn read(
        &mut self,
        first: Slot,
        last: Slot,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Entry<Bytes>>>, LogError> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut slot = first;
        while slot <= last.min(self.index.chosen()) {
            let entry = self.index.get_chosen(slot).ok_or(LogError::Missing { slot })?;
            bytes += command_bytes(entry);
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
            slot = slot.next();
        }
        if entries.is_empty() {
            return Err(LogError::Missing { slot: first });
        }
        Ok(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{
        Ballot, ClusterId, NodeId, ProposalNumber, ProposerId, VoterGeneration,
    };
    use paxos_ssh_core::paxos::configuration::{
        Configuration, ConfigurationNumber, Genesis, Member, Roles,
    };
    use paxos_ssh_core::paxos::quorum::QuorumSystem;
    use std::collections::BTreeMap;

    fn genesis() -> Record<Bytes> {
        let proposer = Some(ProposerId::new(1).unwrap());
        let roles = Roles { proposer, acceptor: Some(VoterGeneration(1)), learner: true };
        let member = Member { name: "node1".into(), address: "a:1".into(), roles };
        let members = BTreeMap::from([(NodeId(1), member)]);
        let quorums = QuorumSystem::majority(1).unwrap();
        let configuration = Configuration::new(ConfigurationNumber(1), members, quorums).unwrap();
        let genesis = Genesis { cluster: ClusterId(1), configuration, window: 10 };
        Record::Genesis { genesis, generation: None }
    }

    fn promised(number: u64) -> Record<Bytes> {
        let number = ProposalNumber::from_raw(number);
        Record::Promised(Ballot { number, ..Ballot::ZERO })
    }

    fn learned(slot: u64) -> Record<Bytes> {
        Record::Learned { slot: Slot(slot), entry: Arc::new(Entry::noop()) }
    }

    #[test]
    fn a_crash_loses_unsynced_records() {
        let disk = MemoryDisk::new();
        let (mut log, recovered) = disk.open().unwrap();
        assert_eq!(recovered, Recovered::default());
        log.append(vec![genesis(), promised(101)]);
        assert_eq!((disk.unsynced(), disk.sync()), (2, LogPosition(2)));
        log.append(vec![promised(201), promised(301), promised(401)]);
        disk.crash(1);
        let (_, recovered) = disk.open().unwrap();
        assert_eq!(recovered.promised.number.value(), 201);
        assert_eq!(recovered.end, LogPosition(3));
    }

    #[test]
    fn unsynced_records_are_readable_but_gone_after_a_restart() {
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        log.append(vec![genesis(), learned(1), learned(2)]);
        assert!(log.read(Slot(1), Slot(2), 0).is_err(), "it is not known to be chosen yet");
        log.append(vec![Record::Chosen(Slot(2))]);
        assert_eq!(log.read(Slot(1), Slot(9), usize::MAX).unwrap().len(), 2);
        let (mut log, recovered) = disk.open().unwrap();
        assert_eq!(recovered, Recovered::default());
        assert!(log.read(Slot(1), Slot(2), 0).is_err());
    }

    #[test]
    fn slots_that_snapshots_hold_cannot_be_read() {
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        log.append(vec![genesis(), learned(1), learned(2), Record::Chosen(Slot(2))]);
        log.append(vec![Record::TruncationPoint(Slot(2))]);
        disk.sync();
        for mut log in [log, disk.open().unwrap().0] {
            let first = log.read(Slot(1), Slot(2), usize::MAX);
            assert!(matches!(first, Err(LogError::Missing { slot: Slot(1) })), "{first:?}");
            assert_eq!(log.read(Slot(2), Slot(2), usize::MAX).unwrap().len(), 1);
        }
    }

    #[test]
    #[should_panic(expected = "a dead process appends")]
    fn a_dead_process_cannot_append() {
        let disk = MemoryDisk::new();
        let (mut log, _) = disk.open().unwrap();
        disk.crash(0);
        log.append(vec![genesis()]);
    }
}
