//! Tests the write-ahead log in a real directory. This file has the fixtures that the tests share.
//!
//! The log is a sequence of *segment* files. Each segment has a header, followed by *blocks*, each
//! of which holds the records of one write. The first record of a log is the *genesis*, the initial
//! membership of the cluster.

mod directory;
mod obstacles;
mod reads;
mod recovery;
mod sparse;
mod truncation;
mod writes;

use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::message::{Entry, Payload, Vote};
use paxos_ssh_core::paxos::record::{LogPosition, Record, Recovered};
use paxos_ssh_server::disk::files::{Kernel, Storage};
use paxos_ssh_server::disk::log::{DiskLog, open_with};
use paxos_ssh_server::disk::{Log, LogError, LogEvent, LogOwner, ReadBack};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use support::disk::{SMALL, WAIT_TIMEOUT, beat_of, genesis, owner};

// Parts of the file format, duplicated here so that a format change fails the tests.
const HEADER_BYTES: usize = 4096;
const BLOCK_ALIGNMENT: usize = 32;
/// The offset of the format version in a segment's header.
const VERSION_OFFSET: usize = 8;

/// An open log, with the state that it recovered and the events that it reports.
struct LogFixture {
    log: DiskLog,
    recovered: Recovered<Bytes>,
    events: Receiver<LogEvent>,
    metrics: LogMetrics,
}

impl LogFixture {
    fn append(&mut self, records: Vec<Record<Bytes>>) {
        self.log.append(records);
    }

    /// Appends the records and waits until they are durable.
    fn write(&mut self, records: Vec<Record<Bytes>>) {
        self.append(records);
        self.wait_durable(self.log.end());
    }

    /// Requests a sync, and waits until the log is durable up to `end`.
    fn wait_durable(&mut self, end: LogPosition) {
        self.log.sync();
        loop {
            match self.events.recv_timeout(WAIT_TIMEOUT).expect("the log reports an event in time")
            {
                LogEvent::Durable { position, .. } if position >= end => return,
                _ => {}
            }
        }
    }

    /// Waits for the next chunk of entries that the log has read for a peer.
    fn next_peer_read(&self) -> ReadBack {
        loop {
            let event =
                self.events.recv_timeout(WAIT_TIMEOUT).expect("the log reports an event in time");
            if let LogEvent::ReadBack(read) = event {
                return read;
            }
        }
    }
}

fn try_open(
    directory: &Path,
    owner: LogOwner,
    files: Arc<dyn Storage>,
) -> Result<LogFixture, LogError> {
    let metrics = LogMetrics::default();
    let (sender, events) = channel();
    let on_event = move |event| {
        // The test may have ended before the log.
        let _ = sender.send(event);
    };
    let opened = open_with(
        directory,
        owner,
        SMALL,
        files,
        metrics.clone(),
        beat_of(&Watchdog::default(), WAIT_TIMEOUT),
        on_event,
    );
    let (log, recovered) = opened?;
    Ok(LogFixture { log, recovered, events, metrics })
}

fn open(directory: &Path) -> LogFixture {
    try_open(directory, owner(), Arc::new(Kernel)).unwrap()
}

/// Returns the error with which the log fails to open.
fn open_error(directory: &Path) -> LogError {
    match try_open(directory, owner(), Arc::new(Kernel)) {
        Ok(_) => panic!("the log opened, but an error was expected"),
        Err(error) => error,
    }
}

fn ballot(number: u64) -> Ballot {
    Ballot { number: ProposalNumber::from_raw(number), incarnation: Incarnation(7) }
}

fn entry(value: &[u8]) -> Arc<Entry<Bytes>> {
    let payload = Payload::Command(Bytes::copy_from_slice(value));
    Arc::new(Entry { stamp: ClusterTime(3), payload })
}

/// Returns the record of this node's vote for a value.
fn accepted(slot: u64, value: &[u8]) -> Record<Bytes> {
    Record::Accepted(Vote { slot: Slot(slot), ballot: ballot(101), entry: entry(value) })
}

/// Returns the record of a value that this node learned from another node.
fn learned(slot: u64, value: &[u8]) -> Record<Bytes> {
    Record::Learned { slot: Slot(slot), entry: entry(value) }
}

/// Returns the state that recovery must produce from these records.
fn replayed(records: &[Record<Bytes>]) -> Recovered<Bytes> {
    let mut recovered = Recovered::default();
    for record in records {
        recovered.replay(record.clone()).unwrap();
    }
    recovered
}

/// Returns a consistent sequence with every kind of record.
fn one_record_of_each_kind() -> Vec<Record<Bytes>> {
    vec![
        genesis(),
        Record::Promised(ballot(101)),
        accepted(1, b"one"),
        accepted(2, &[0; 100]),
        learned(3, b"three"),
        Record::Chosen(Slot(2)),
        Record::TruncationPoint(Slot(1)),
        accepted(5, b"five"),
        learned(7, b"seven"),
        Record::Fenced,
    ]
}

/// Returns the paths of the log's segment files, oldest first.
fn segments(directory: &Path) -> Vec<PathBuf> {
    let names = std::fs::read_dir(directory).unwrap().map(|item| item.unwrap().path());
    let mut names: Vec<_> =
        names.filter(|path| path.extension().is_some_and(|end| end == "log")).collect();
    names.sort();
    names
}

/// Returns the format version of each segment, oldest first.
fn segment_versions(directory: &Path) -> Vec<u8> {
    segments(directory).iter().map(|path| std::fs::read(path).unwrap()[VERSION_OFFSET]).collect()
}

fn only_segment(directory: &Path) -> PathBuf {
    let segments = segments(directory);
    assert_eq!(segments.len(), 1);
    segments[0].clone()
}
