//! Tests how the log batches syncs, and how it behaves on a full disk.

use super::{accepted, entry, open, replayed, try_open};
use crate::storage::temp_dir;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::record::{LogPosition, Record};
use paxos_ssh_server::disk::files::Handle;
use paxos_ssh_server::disk::log::{LogSettings, open_with};
use paxos_ssh_server::disk::{Log, LogEvent};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use support::disk::{Faults, WAIT_TIMEOUT, beat_of, faulty, genesis, owner};

/// A disk that, while `closed` is set, counts syncs and blocks each until the test releases it.
struct SyncGate {
    sync_started: Mutex<Sender<()>>,
    sync_released: Mutex<Receiver<()>>,
    closed: AtomicBool,
    syncs: AtomicUsize,
}

impl Faults for SyncGate {
    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        if self.closed.load(Ordering::SeqCst) {
            self.syncs.fetch_add(1, Ordering::SeqCst);
            self.sync_started.lock().unwrap().send(()).unwrap();
            // A failed test never opens the gate; its log must still be able to shut down.
            let _ = self.sync_released.lock().unwrap().recv_timeout(WAIT_TIMEOUT);
        }
        file.sync()
    }
}

#[test]
fn appends_during_a_sync_share_the_next_sync() {
    let directory = temp_dir();
    let (sync_started, started) = channel();
    let (release, sync_released) = channel();
    let gate = Arc::new(SyncGate {
        sync_started: Mutex::new(sync_started),
        sync_released: Mutex::new(sync_released),
        closed: AtomicBool::new(false),
        syncs: AtomicUsize::new(0),
    });
    let mut fixture = try_open(directory.path(), owner(), faulty(gate.clone())).unwrap();
    gate.closed.store(true, Ordering::SeqCst);
    fixture.append(vec![genesis()]);
    started.recv_timeout(WAIT_TIMEOUT).unwrap();
    // The first sync is now blocked.
    for slot in 1..=50 {
        fixture.append(vec![accepted(slot, b"value"), Record::Chosen(Slot(slot))]);
    }
    // An entry that peers' votes have chosen is readable before it is durable locally.
    assert_eq!(fixture.log.read(Slot(50), Slot(50), 1).unwrap(), [entry(b"value")]);
    assert!(fixture.events.try_recv().is_err(), "nothing is durable while the sync runs");
    release.send(()).unwrap();
    started.recv_timeout(WAIT_TIMEOUT).unwrap();
    let LogEvent::Durable { position, .. } = fixture.events.recv_timeout(WAIT_TIMEOUT).unwrap()
    else {
        panic!("the event is not `Durable`");
    };
    assert_eq!(position, LogPosition(1));
    release.send(()).unwrap();
    fixture.wait_durable(LogPosition(101));
    assert_eq!(gate.syncs.load(Ordering::SeqCst), 2, "fifty appends shared one sync");
    assert_eq!(fixture.log.read(Slot(50), Slot(50), 1).unwrap(), [entry(b"value")]);
}

/// A disk that is out of space while `full` is set.
#[derive(Default)]
struct FullDisk {
    full: AtomicBool,
}

impl FullDisk {
    fn check(&self) -> io::Result<()> {
        match self.full.load(Ordering::SeqCst) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }
}

impl Faults for FullDisk {
    fn allocate(&self, file: &dyn Handle, bytes: u64) -> io::Result<()> {
        self.check().and_then(|()| file.allocate(bytes))
    }

    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        if self.full.load(Ordering::SeqCst) {
            // As on a real disk, part of the write succeeds.
            file.write(&bytes[..bytes.len() / 2], offset)?;
        }
        self.check().and_then(|()| file.write(bytes, offset))
    }
}

#[test]
fn a_full_disk_loses_nothing_and_recovers_when_space_returns() {
    let directory = temp_dir();
    let disk = Arc::new(FullDisk::default());
    let mut fixture = try_open(directory.path(), owner(), faulty(disk.clone())).unwrap();
    let mut records = vec![genesis()];
    fixture.write(records.clone());
    disk.full.store(true, Ordering::SeqCst);
    for slot in 1..=200 {
        let batch = vec![accepted(slot, &[slot as u8; 400]), Record::Chosen(Slot(slot))];
        records.extend(batch.clone());
        fixture.append(batch);
    }
    assert_eq!(fixture.events.recv_timeout(WAIT_TIMEOUT).unwrap(), LogEvent::Full);
    assert_eq!(fixture.log.read(Slot(200), Slot(200), 1).unwrap(), [entry(&[200; 400])]);
    assert!(fixture.events.try_recv().is_err(), "nothing becomes durable on a full disk");
    let metrics = fixture.metrics.clone();
    assert_eq!((metrics.disk_full.get(), metrics.segments.get()), (1, 1));
    assert!(metrics.queued_bytes.get() > 200 * 400);
    disk.full.store(false, Ordering::SeqCst);
    assert_eq!(fixture.events.recv_timeout(WAIT_TIMEOUT).unwrap(), LogEvent::Room);
    fixture.wait_durable(LogPosition(records.len() as u64));
    drop(fixture);
    assert_eq!((metrics.disk_full.get(), metrics.queued_bytes.get()), (0, 0));
    assert_eq!(metrics.records.get(), records.len() as u64);
    assert!(metrics.written_bytes.get() > 200 * 400 && metrics.sync_seconds.count() > 1);
    let again = open(directory.path());
    assert_eq!(again.recovered, replayed(&records));
    // The records span several segments, and the reopened log counts the same number.
    assert!(metrics.segments.get() > 1);
    assert_eq!(again.metrics.segments.get(), metrics.segments.get());
    assert_eq!(again.metrics.records.get(), 0);
}

#[test]
fn a_log_on_a_full_disk_shuts_down_and_keeps_its_durable_records() {
    let directory = temp_dir();
    let disk = Arc::new(FullDisk::default());
    let mut fixture = try_open(directory.path(), owner(), faulty(disk.clone())).unwrap();
    fixture.write(vec![genesis()]);
    disk.full.store(true, Ordering::SeqCst);
    fixture.append(vec![accepted(1, &[1; 400])]);
    assert_eq!(fixture.events.recv_timeout(WAIT_TIMEOUT).unwrap(), LogEvent::Full);
    drop(fixture);
    assert_eq!(open(directory.path()).recovered, replayed(&[genesis()]));
}

#[test]
fn a_log_reports_that_it_is_full_when_too_many_bytes_are_queued() {
    let directory = temp_dir();
    let disk = Arc::new(FullDisk::default());
    let (mut log, _) = open_with(
        directory.path(),
        owner(),
        LogSettings { segment_bytes: 16 << 20 },
        faulty(disk.clone()),
        LogMetrics::default(),
        beat_of(&Watchdog::default(), WAIT_TIMEOUT),
        |_| {},
    )
    .unwrap();
    log.append(vec![genesis()]);
    disk.full.store(true, Ordering::SeqCst);
    assert!(!log.is_full());
    // Queue 65 MiB that cannot be written.
    for slot in 1..=65 {
        log.append(vec![accepted(slot, &vec![0; 1 << 20])]);
    }
    assert!(log.is_full());
}
