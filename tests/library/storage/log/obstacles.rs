//! Tests that the log tells damage from *obstacles*, such as a lack of file descriptors, and that
//! it survives every failure of a new segment before that segment gets its name.

use super::{accepted, entry, open, replayed, segments};
use crate::storage::refusing_disk::{Call, RefusingDisk, SHORTAGES};
use crate::storage::temp_dir;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::record::Record;
use paxos_ssh_server::disk::Log;
use paxos_ssh_server::disk::files::{Kernel, Storage};
use paxos_ssh_server::disk::log::reader::Reader;
use paxos_ssh_server::disk::log::writer::{Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, open_stepped};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use rustix::io::Errno;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};
use support::disk::{Faults, SMALL, WAIT_TIMEOUT, beat_of, faulty, genesis, owner};
use tempfile::TempDir;

const VALUE: [u8; 1000] = [7; 1000];

/// A log without threads, on a disk with faults.
struct Fixture {
    parent: TempDir,
    log: DiskLog,
    writer: Writer,
    reader: Reader,
    records: Vec<Record<Bytes>>,
    last_slot: u64,
    now: Duration,
}

impl Fixture {
    /// Returns a log with one chosen value.
    fn new(disk: &Arc<impl Faults>) -> Fixture {
        let parent = temp_dir();
        let directory = parent.path().join("log");
        fs::create_dir(&directory).unwrap();
        let beat = beat_of(&Watchdog::default(), WAIT_TIMEOUT);
        let storage = faulty(Arc::clone(disk));
        let opened = open_stepped(&directory, owner(), SMALL, storage, LogMetrics::default(), beat);
        let (mut log, writer, _) = opened.unwrap();
        log.append(vec![genesis()]);
        let reader = log.reader();
        let records = vec![genesis()];
        let mut fixture =
            Fixture { parent, log, writer, reader, records, last_slot: 0, now: Duration::ZERO };
        fixture.append();
        fixture.settle();
        fixture
    }

    fn directory(&self) -> PathBuf {
        self.parent.path().join("log")
    }

    fn append(&mut self) {
        self.last_slot += 1;
        let records = vec![accepted(self.last_slot, &VALUE), Record::Chosen(Slot(self.last_slot))];
        self.records.extend(records.clone());
        self.log.append(records);
    }

    /// Runs the writer until it is idle.
    fn settle(&mut self) {
        let is_idle = (0..100).any(|_| self.writer.step().unwrap() == Step::Idle);
        assert!(is_idle, "the writer makes no progress");
    }

    /// Writes until the next step of the writer must add a segment.
    fn fill_segment(&mut self, prepares_next: bool) {
        loop {
            match self.writer.step().unwrap() {
                Step::SegmentFull => break,
                Step::Idle => self.append(),
                _ => {}
            }
        }
        if prepares_next {
            let prepare = self.writer.preparation().expect("the next segment is due");
            self.writer.provide(prepare().unwrap());
        }
    }

    /// Scrubs for long enough that a whole pass is due.
    fn scrub(&mut self) {
        for _ in 0..10 {
            self.now += Duration::from_secs(5);
            while self.reader.scrub(self.now) {}
        }
    }

    /// Asserts that the writer continues, and that the log then holds every record.
    fn assert_continues(mut self, case: &str) {
        self.settle();
        assert_eq!(self.log.obstacle(), None, "{case}");
        assert_eq!(self.log.damage(), None, "{case}");
        let directory = self.directory();
        drop((self.log, self.writer));
        assert_eq!(segments(&directory).len(), 2, "{case}");
        assert_eq!(open(&directory).recovered, replayed(&self.records), "{case}");
    }
}

#[test]
fn a_shortage_during_a_scrub_is_reported_as_such_until_it_ends() {
    for call in [Call::List, Call::Open, Call::Read] {
        for errno in SHORTAGES {
            let disk = Arc::new(RefusingDisk::default());
            let mut fixture = Fixture::new(&disk);
            disk.refuse(call, errno);
            fixture.scrub();
            assert_eq!(fixture.log.damage(), None, "{call:?}, {errno}");
            let obstacle = fixture.log.obstacle().expect("the shortage is reported");
            assert!(obstacle.why.contains(&errno.to_string()), "{obstacle:?}");
            assert!(!obstacle.next.contains("disk"), "{obstacle:?}");
            disk.recover();
            fixture.scrub();
            assert_eq!((fixture.log.obstacle(), fixture.log.damage()), (None, None));
        }
    }
}

#[test]
fn a_suspended_scrub_still_finds_damage() {
    let disk = Arc::new(RefusingDisk::default());
    let mut fixture = Fixture::new(&disk);
    disk.refuse(Call::Open, Errno::MFILE);
    fixture.scrub();
    let segment = Kernel.open(&segments(&fixture.directory())[0]).unwrap();
    segment.write(b"damage", 4_500).unwrap();
    disk.recover();
    assert!(!fixture.reader.scrub(fixture.now + Duration::from_secs(5)));
    assert!(fixture.log.damage().is_some());
}

#[test]
fn a_shortage_fails_only_the_current_read() {
    for call in [Call::Open, Call::Read] {
        for errno in SHORTAGES {
            let disk = Arc::new(RefusingDisk::default());
            let mut fixture = Fixture::new(&disk);
            disk.refuse(call, errno);
            assert!(fixture.log.read(Slot(1), Slot(1), 1).is_err());
            assert_eq!(fixture.log.damage(), None, "{call:?}, {errno}");
            disk.recover();
            assert_eq!(fixture.log.read(Slot(1), Slot(1), 1).unwrap(), [entry(&VALUE)]);
        }
    }
}

#[test]
fn an_error_of_the_device_is_damage() {
    for call in [Call::Open, Call::Read] {
        for is_scrub in [false, true] {
            let disk = Arc::new(RefusingDisk::default());
            let mut fixture = Fixture::new(&disk);
            disk.refuse(call, Errno::IO);
            if is_scrub {
                fixture.scrub();
            } else {
                assert!(fixture.log.read(Slot(1), Slot(1), 1).is_err());
            }
            assert!(fixture.log.damage().is_some(), "{call:?}");
        }
    }
}

#[test]
fn a_rotation_survives_every_failure_before_the_rename() {
    for call in [Call::Create, Call::Allocate, Call::Write, Call::Sync, Call::Rename] {
        for errno in SHORTAGES.into_iter().chain([Errno::IO, Errno::NOENT]) {
            for is_prepared in [false, true] {
                let is_done_already = is_prepared && matches!(call, Call::Create | Call::Allocate);
                let may_have_renamed = call == Call::Rename && errno == Errno::IO;
                if is_done_already || may_have_renamed {
                    continue;
                }
                let case = format!("{call:?}, {errno}, prepared: {is_prepared}");
                let disk = Arc::new(RefusingDisk::default());
                let mut fixture = Fixture::new(&disk);
                fixture.fill_segment(is_prepared);
                disk.refuse(call, errno);
                for _ in 0..2 {
                    assert_eq!(fixture.writer.step().expect(&case), Step::Blocked);
                }
                assert!(fixture.log.obstacle().is_some(), "{case}");
                disk.recover();
                fixture.assert_continues(&case);
            }
        }
    }
}

#[test]
fn a_rotation_is_not_retried_once_the_file_may_have_its_name() {
    let failed_syncs = SHORTAGES.into_iter().chain([Errno::IO, Errno::NOSPC]);
    let failed_syncs = failed_syncs.map(|errno| (Call::SyncDirectory, errno));
    for (call, errno) in failed_syncs.chain([(Call::Rename, Errno::IO)]) {
        let disk = Arc::new(RefusingDisk::default());
        let mut fixture = Fixture::new(&disk);
        fixture.fill_segment(true);
        disk.refuse(call, errno);
        assert!(fixture.writer.step().is_err(), "{call:?}, {errno}");
    }
}

/// Deletes a file just before its rename, once the flag is set.
#[derive(Default)]
struct DeletesBeforeRename(AtomicBool);

impl Faults for DeletesBeforeRename {
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.0.swap(false, Ordering::Relaxed) {
            fs::remove_file(from)?;
        }
        Kernel.rename(from, to)
    }
}

#[test]
fn a_segment_that_is_deleted_just_before_its_rename_is_created_again() {
    for is_prepared in [false, true] {
        let disk = Arc::new(DeletesBeforeRename::default());
        let mut fixture = Fixture::new(&disk);
        fixture.fill_segment(is_prepared);
        disk.0.store(true, Ordering::Relaxed);
        fixture.assert_continues(&format!("prepared: {is_prepared}"));
    }
}

#[test]
fn a_log_whose_directory_is_gone_advises_a_replacement_and_waits_for_its_return() {
    let mut fixture = Fixture::new(&Arc::new(RefusingDisk::default()));
    fixture.fill_segment(true);
    let moved = fixture.parent.path().join("moved");
    fs::rename(fixture.directory(), &moved).unwrap();
    assert_eq!(fixture.writer.step().unwrap(), Step::Blocked);
    assert!(fixture.log.obstacle().unwrap().next.contains("has to be replaced"));
    fs::rename(&moved, fixture.directory()).unwrap();
    fixture.assert_continues("moved back");
}

#[test]
fn the_repair_of_a_damaged_segment_is_tried_again_after_a_shortage() {
    let disk = Arc::new(RefusingDisk::default());
    let mut fixture = Fixture::new(&disk);
    fixture.log.expect_truncation();
    fs::remove_file(&segments(&fixture.directory())[0]).unwrap();
    fixture.scrub();
    disk.refuse(Call::Create, Errno::MFILE);
    fixture.settle();
    assert_eq!(segments(&fixture.directory()).len(), 0);
    disk.recover();
    fixture.scrub();
    fixture.settle();
    assert_eq!(segments(&fixture.directory()).len(), 1);
}

#[test]
fn a_refused_deletion_can_be_repeated() {
    let disk = Arc::new(RefusingDisk::default());
    let mut fixture = Fixture::new(&disk);
    fixture.log.expect_truncation();
    fixture.fill_segment(false);
    fixture.log.append(vec![Record::TruncationPoint(Slot(fixture.last_slot + 1))]);
    fixture.settle();
    let mut removal = fixture.writer.removal().expect("the first segment is obsolete");
    disk.refuse(Call::Remove, Errno::ACCESS);
    assert!(removal.step().is_err());
    disk.recover();
    while removal.step().unwrap() {}
    assert_eq!(segments(&fixture.directory()).len(), 1);
}
