//! A wrapper around a log that copies every appended record for the simulator's checks. It also
//! detects blocking disk reads by the node's event loop (the driver).

use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::effects::LogRead;
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_server::disk::{Log, LogDamage, LogError};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// Appended records that the checks have not seen yet.
pub type AppendedRecords = Arc<Mutex<Vec<Record<Bytes>>>>;

/// Whether the driver read from the disk since the last check.
pub type BlockingReadFlag = Arc<AtomicBool>;

/// Forwards all calls to the log `L`, and records appends and blocking reads.
pub struct RecordingLog<L> {
    log: L,
    appended: AppendedRecords,
    made_blocking_read: BlockingReadFlag,
}

impl<L> RecordingLog<L> {
    pub fn new(
        log: L,
        appended: AppendedRecords,
        made_blocking_read: BlockingReadFlag,
    ) -> RecordingLog<L> {
        RecordingLog { log, appended, made_blocking_read }
    }
}

impl<L: Log> Log for RecordingLog<L> {
    fn append(&mut self, records: Vec<Record<Bytes>>) {
        self.appended.lock().unwrap().extend(records.iter().cloned());
        self.log.append(records);
    }

    fn sync(&mut self) {
        self.log.sync();
    }

    fn is_full(&self) -> bool {
        self.log.is_full()
    }

    fn has_room(&self) -> bool {
        self.log.has_room()
    }

    fn read(
        &mut self,
        first: Slot,
        last: Slot,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Entry<Bytes>>>, LogError> {
        self.made_blocking_read.store(true, Ordering::Relaxed);
        self.log.read(first, last, bytes_max)
    }

    fn read_for_peer(&mut self, read: LogRead) {
        self.log.read_for_peer(read);
    }

    fn allow_sparse_segments(&mut self) {
        self.log.allow_sparse_segments();
    }

    fn expect_truncation(&mut self) {
        self.log.expect_truncation();
    }

    fn damage(&self) -> Option<LogDamage> {
        self.log.damage()
    }
}
