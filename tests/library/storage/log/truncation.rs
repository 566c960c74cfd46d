//! Tests log truncation: which segments are deleted, which may reappear after a crash, and which
//! are required. `tests/properties/log.rs` tests a crash at each step.
//!
//! After the first truncation, each new segment starts with a *checkpoint*, which summarises the
//! earlier segments except for their values. Such a segment has format version 2 instead of 1. A
//! segment can be deleted once a snapshot covers its values and a later segment has a checkpoint.

use super::{
    HEADER_BYTES, LogFixture, accepted, ballot, entry, learned, replayed, segment_versions,
    segments, try_open,
};
use crate::storage::temp_dir;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::configuration::*;
use paxos_ssh_core::paxos::effects::LogRead;
use paxos_ssh_core::paxos::message::{Entry, Payload, Vote};
use paxos_ssh_core::paxos::quorum::QuorumSystem;
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_core::paxos::snapshot::SnapshotPoint;
use paxos_ssh_server::disk::files::{Handle, Kernel, Storage};
use paxos_ssh_server::disk::log::writer::{Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, LogSettings, open_stepped, survey};
use paxos_ssh_server::disk::{Log, LogError};
use paxos_ssh_server::formats::log::record::{decode_record, encode_record};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use support::disk::{Barrier, Faults, SMALL, WAIT_TIMEOUT, beat_of, faulty, genesis, owner};

/// A log without threads, whose writer the test runs step by step.
struct SteppedLog {
    log: DiskLog,
    writer: Writer,
    recovered: Recovered<Bytes>,
    metrics: LogMetrics,
    /// Every record that was ever written, including the truncated records.
    history: Vec<Record<Bytes>>,
}

/// Opens a log, to which the records in `history` were written earlier.
fn try_open_stepped(
    directory: &Path,
    settings: LogSettings,
    history: Vec<Record<Bytes>>,
) -> Result<SteppedLog, LogError> {
    let (metrics, beat) = (LogMetrics::default(), beat_of(&Watchdog::default(), WAIT_TIMEOUT));
    let kernel = Arc::new(Kernel);
    let opened = open_stepped(directory, owner(), settings, kernel, metrics.clone(), beat)?;
    let (log, writer, recovered) = opened;
    Ok(SteppedLog { log, writer, recovered, metrics, history })
}

impl SteppedLog {
    fn new(directory: &Path, settings: LogSettings) -> SteppedLog {
        let mut new = try_open_stepped(directory, settings, Vec::new()).unwrap();
        new.write(vec![genesis()]);
        new
    }

    fn write(&mut self, records: Vec<Record<Bytes>>) {
        self.history.extend(records.iter().cloned());
        self.log.append(records);
        while self.writer.step().unwrap() != Step::Idle {}
    }

    /// Writes a chosen 1 kB value for each slot. About 28 fit in a small segment.
    fn choose(&mut self, slots: RangeInclusive<u64>) {
        for slot in slots {
            self.write(vec![accepted(slot, &[slot as u8; 1000]), Record::Chosen(Slot(slot))]);
        }
    }

    /// Records that a snapshot covers everything up to this slot.
    fn truncate(&mut self, slot: u64) {
        self.write(vec![Record::TruncationPoint(Slot(slot + 1))]);
    }

    /// Deletes the obsolete segments and returns their number.
    fn delete_obsolete(&mut self) -> usize {
        let Some(mut removal) = self.writer.removal() else { return 0 };
        std::iter::from_fn(|| removal.step().unwrap().then_some(())).count()
    }

    /// Reopens the log, and asserts that its state equals a replay of the untruncated history.
    fn reopen(self, directory: &Path, settings: LogSettings) -> SteppedLog {
        drop((self.log, self.writer));
        let opened = try_open_stepped(directory, settings, self.history).unwrap();
        assert_eq!(ignoring_truncation(&opened.recovered), replayed(&opened.history));
        opened
    }
}

/// Clears the fields that only a truncated log sets.
fn ignoring_truncation(recovered: &Recovered<Bytes>) -> Recovered<Bytes> {
    Recovered { is_cut: false, missing: None, ..recovered.clone() }
}

#[test]
fn a_segment_is_deleted_once_a_snapshot_and_a_later_checkpoint_cover_it() {
    let directory = temp_dir();
    let mut fixture = SteppedLog::new(directory.path(), SMALL);
    fixture.choose(1..=100);
    assert_eq!((segment_versions(directory.path()), fixture.delete_obsolete()), (vec![1; 4], 0));
    fixture.truncate(100);
    assert_eq!(fixture.delete_obsolete(), 0, "no later segment has a checkpoint");
    fixture.choose(101..=140);
    assert_eq!(segment_versions(directory.path()), [1, 1, 1, 1, 2, 2]);
    assert_eq!(fixture.delete_obsolete(), 0, "no snapshot covers all of segment 4");
    let bytes = fixture.metrics.bytes.get();
    fixture.truncate(120);
    assert_eq!(fixture.delete_obsolete(), 4);
    assert_eq!(segment_versions(directory.path()), [2, 2]);
    assert_eq!((fixture.metrics.segments.get(), fixture.metrics.bytes.get() * 3), (2, bytes));

    let mut fixture = fixture.reopen(directory.path(), SMALL);
    assert!(fixture.recovered.is_cut);
    let result = fixture.log.read(Slot(120), Slot(140), 1);
    assert!(matches!(result, Err(LogError::Missing { slot: Slot(120) })), "{result:?}");
    let result = fixture.log.read(Slot(121), Slot(140), 1 << 20).unwrap();
    assert_eq!((result.len(), &result[0]), (20, &entry(&[121; 1000])));
    assert_eq!((fixture.metrics.segments.get(), fixture.delete_obsolete()), (2, 0));
    fixture.choose(141..=400);
    fixture.truncate(400);
    assert_eq!(segments(directory.path()).len(), fixture.delete_obsolete() + 1);
}

/// Otherwise a node that is catching up would buffer a whole second of entries in memory.
#[test]
fn queued_records_are_written_without_a_sync_request_once_they_take_megabytes() {
    let directory = temp_dir();
    let mut fixture = SteppedLog::new(directory.path(), LogSettings::default());
    for (slot, is_wanted) in [(1, false), (2, false), (3, true)] {
        fixture.log.append(vec![learned(slot, &vec![0; 800_000])]);
        assert_eq!(fixture.writer.is_wanted(), is_wanted, "after slot {slot}");
    }
}

/// After a power cut, any subset of the deleted files may reappear.
#[test]
fn deleted_segments_that_reappear_are_ignored_even_if_they_are_damaged() {
    let directory = temp_dir();
    let mut fixture = SteppedLog::new(directory.path(), SMALL);
    fixture.choose(1..=60);
    fixture.truncate(50);
    fixture.choose(61..=150);
    assert_eq!(segment_versions(directory.path()), [1, 1, 1, 2, 2, 2]);
    let read = |path: PathBuf| (path.clone(), std::fs::read(path).unwrap());
    let saved: Vec<(PathBuf, Vec<u8>)> = segments(directory.path()).into_iter().map(read).collect();
    fixture.truncate(150);
    assert_eq!(fixture.delete_obsolete(), 5);
    let history = replayed(&fixture.history);
    drop((fixture.log, fixture.writer));
    // Two bit masks select the segments that reappear and those that are damaged.
    for (reappearing, damaged) in
        (1..32).flat_map(|reappearing| [0, 0b10101, 0b11111].map(|damaged| (reappearing, damaged)))
    {
        for (index, (path, bytes)) in saved[..5].iter().enumerate() {
            let mut bytes = bytes.clone();
            bytes[HEADER_BYTES + 2000] ^= damaged >> index & 1;
            match reappearing >> index & 1 {
                1 => std::fs::write(path, bytes).unwrap(),
                _ => drop(std::fs::remove_file(path)),
            }
        }
        let recovered = survey(directory.path(), &owner()).unwrap();
        assert_eq!(
            ignoring_truncation(&recovered),
            history,
            "{reappearing:05b}, damaged: {damaged:05b}"
        );
    }
    let mut fixture = try_open_stepped(directory.path(), SMALL, Vec::new()).unwrap();
    assert_eq!(
        (fixture.metrics.segments.get(), fixture.delete_obsolete(), fixture.metrics.segments.get()),
        (6, 5, 1)
    );
}

#[test]
fn a_needed_segment_that_is_missing_or_damaged_is_detected() {
    let directory = temp_dir();
    let mut fixture = SteppedLog::new(directory.path(), SMALL);
    fixture.choose(1..=100);
    fixture.truncate(100);
    fixture.choose(101..=200);
    fixture.truncate(120);
    assert_eq!(fixture.delete_obsolete(), 4);
    drop((fixture.log, fixture.writer));
    let files = segments(directory.path());
    assert!(files.len() > 3);
    let open = || try_open_stepped(directory.path(), SMALL, Vec::new()).map(|_| ());
    // Remove each segment except the last, whose absence cannot be detected, and damage each
    // segment.
    for (index, file) in files.iter().enumerate() {
        let original = std::fs::read(file).unwrap();
        if index + 1 < files.len() {
            std::fs::remove_file(file).unwrap();
            let error = open().unwrap_err().to_string();
            let name = file.file_name().unwrap().to_str().unwrap();
            assert!(error.contains("the file is missing") && error.contains(name), "{error}");
        }
        // Flip a bit in the header, in the checkpoint, or in a record.
        for at in [9, HEADER_BYTES - 10, HEADER_BYTES + 50, HEADER_BYTES + 1000] {
            let mut bytes = original.clone();
            bytes[at] ^= 4;
            std::fs::write(file, bytes).unwrap();
            let error = open().unwrap_err();
            let (LogError::Corrupt { path, .. } | LogError::Version { path, .. }) = &error else {
                panic!("byte {at} of segment {index}: {error}");
            };
            assert_eq!(path, file, "{error}");
        }
        std::fs::write(file, original).unwrap();
    }
    open().unwrap();
}

#[test]
fn any_flipped_bit_in_a_checkpoint_is_corruption() {
    let directory = temp_dir();
    let mut fixture = SteppedLog::new(directory.path(), SMALL);
    fixture.choose(1..=20);
    fixture.truncate(20);
    fixture.choose(21..=50);
    fixture.truncate(50);
    assert_eq!(fixture.delete_obsolete(), 1);
    drop((fixture.log, fixture.writer));
    let [file] = &segments(directory.path())[..] else { panic!("one segment is left") };
    let original = std::fs::read(file).unwrap();
    let length = u32::from_le_bytes(original[HEADER_BYTES..HEADER_BYTES + 4].try_into().unwrap());
    assert!((100..400).contains(&length), "the checkpoint takes {length} bytes");
    for bit in HEADER_BYTES * 8..(HEADER_BYTES + length as usize) * 8 {
        let mut bytes = original.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        std::fs::write(file, bytes).unwrap();
        let result = survey(directory.path(), &owner());
        assert!(matches!(result, Err(LogError::Corrupt { .. })), "bit {bit}: {result:?}");
    }
}

/// Builds a configuration with one node that has all roles, and `clients` nodes without roles.
fn members(number: u64, clients: u64) -> Configuration {
    let Record::Genesis { genesis, .. } = genesis() else {
        unreachable!("the record is a genesis")
    };
    let mut members: BTreeMap<_, _> = genesis.configuration.members().clone();
    members.extend((2..2 + clients).map(|id| {
        let (name, address) = (format!("client{id}"), format!("client{id}.example.net:7022"));
        (NodeId(id), Member { name, address, roles: Roles::default() })
    }));
    let quorums = QuorumSystem::majority(1).unwrap();
    Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
}

fn accepted_configuration(slot: u64, configuration: Configuration) -> Record<Bytes> {
    let payload = Payload::Configuration(configuration);
    let entry = Arc::new(Entry { stamp: ClusterTime(3), payload });
    Record::Accepted(Vote { slot: Slot(slot), ballot: ballot(101), entry })
}

#[test]
fn a_checkpoint_with_hundreds_of_members_is_omitted_if_the_segment_is_too_small() {
    let large = LogSettings { segment_bytes: 256 * 1024 };
    for (settings, version) in [(large, 2), (SMALL, 1)] {
        let directory = temp_dir();
        let mut fixture = SteppedLog::new(directory.path(), settings);
        fixture.write(vec![accepted_configuration(1, members(2, 400)), Record::Chosen(Slot(1))]);
        let slots = settings.segment_bytes / 1000;
        fixture.choose(2..=2 * slots);
        fixture.truncate(2 * slots);
        fixture.choose(2 * slots + 1..=4 * slots);
        fixture.truncate(4 * slots);
        assert_eq!(fixture.delete_obsolete() > 0, version == 2);
        assert_eq!(segment_versions(directory.path())[0], version);
        let fixture = fixture.reopen(directory.path(), settings);
        assert_eq!(fixture.recovered.members().unwrap().members().len(), 401);
    }
}

/// A configuration may be accepted in one segment and chosen only in a later one. A checkpoint
/// written in between cannot know the result.
#[test]
fn a_configuration_that_is_chosen_in_a_later_segment_survives_truncation() {
    let directory = temp_dir();
    let mut fixture = SteppedLog::new(directory.path(), SMALL);
    fixture.choose(1..=30);
    fixture.truncate(30);
    fixture.write(vec![accepted_configuration(31, members(2, 1))]);
    let before = segments(directory.path()).len();
    while segments(directory.path()).len() == before {
        fixture.write(vec![accepted(32, &[0; 1000])]);
    }
    fixture.write(vec![Record::Chosen(Slot(32))]);
    fixture.truncate(32);
    assert_eq!((segment_versions(directory.path()), fixture.delete_obsolete()), (vec![1; 3], 0));
    fixture.choose(33..=90);
    fixture.truncate(90);
    assert!(fixture.delete_obsolete() > 3);
    let fixture = fixture.reopen(directory.path(), SMALL);
    // The configuration in slot 31 takes effect 100 slots later, which is the window in the
    // genesis.
    let expected = [(Slot(1), members(1, 0)), (Slot(131), members(2, 1))];
    assert_eq!(fixture.recovered.configurations, expected);
}

#[test]
fn votes_for_unchosen_slots_survive_an_installed_snapshot() {
    let directory = temp_dir();
    let mut fixture = SteppedLog::new(directory.path(), SMALL);
    fixture.choose(1..=10);
    // A node that is far behind still votes on new proposals.
    fixture.write((5_001..=5_060).map(|slot| accepted(slot, &[1; 1000])).collect());
    let configurations = vec![(Slot(1), members(4, 2))];
    fixture.write(vec![Record::Installed(SnapshotPoint { slot: Slot(5_010), configurations })]);
    fixture.write((5_061..=5_100).map(|slot| learned(slot, &[2; 1000])).collect());
    assert_eq!(fixture.delete_obsolete(), 0, "each segment has votes for unchosen slots");
    let mut fixture = fixture.reopen(directory.path(), SMALL);
    assert_eq!((fixture.recovered.votes.len(), fixture.recovered.learned.len()), (50, 40));
    fixture.write(vec![Record::Chosen(Slot(5_100))]);
    assert_eq!(fixture.log.read(Slot(5_011), Slot(5_011), 1).unwrap(), [entry(&[1; 1000])]);
    fixture.choose(5_101..=5_140);
    fixture.truncate(5_100);
    assert!(fixture.delete_obsolete() > 3);
    fixture.reopen(directory.path(), SMALL);
}

/// No slot could follow such a snapshot, and computing the next slot would panic.
#[test]
fn a_record_of_a_snapshot_at_the_last_possible_slot_is_rejected() {
    let round_trips = |slot| {
        let configurations = vec![(Slot(1), members(1, 0))];
        let mut bytes = Vec::new();
        let record = Record::Installed(SnapshotPoint { slot: Slot(slot), configurations });
        encode_record(&record, &mut bytes);
        decode_record(&bytes.into()).map(|decoded| decoded == record)
    };
    assert_eq!(round_trips(u64::MAX - 1), Ok(true));
    assert!(round_trips(u64::MAX).is_err());
}

/// A disk whose deletions block while the barrier is closed.
#[derive(Default)]
struct BlockingDeletions(Barrier);

impl Faults for BlockingDeletions {
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.pass();
        Kernel.remove(path)
    }
}

/// Writes a chosen 1 kB value for each slot, and truncates the log at every fortieth slot.
fn choose_and_truncate(log: &mut LogFixture, slots: RangeInclusive<u64>) {
    for slot in slots {
        log.write(vec![accepted(slot, &[slot as u8; 1000]), Record::Chosen(Slot(slot))]);
        if slot.is_multiple_of(40) {
            log.write(vec![Record::TruncationPoint(Slot(slot + 1))]);
        }
    }
}

/// Writes until at most `segments_max` segments remain. Each write triggers a cleanup. The pause
/// keeps the log from creating segments faster than it deletes them.
#[expect(clippy::disallowed_methods, reason = "a pause between writes, not for a condition")]
fn write_until_segments_at_most(log: &mut LogFixture, directory: &Path, segments_max: usize) {
    let started = Instant::now();
    while segments(directory).len() > segments_max {
        assert!(started.elapsed() < WAIT_TIMEOUT, "the old segments are not deleted in time");
        log.write(vec![Record::Promised(ballot(101))]);
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_hung_deletion_does_not_block_writes() {
    let directory = temp_dir();
    let disk = Arc::new(BlockingDeletions::default());
    disk.0.close(true);
    let mut fixture = try_open(directory.path(), owner(), faulty(disk.clone())).unwrap();
    fixture.write(vec![genesis()]);
    choose_and_truncate(&mut fixture, 1..=200);
    let remaining = fixture.metrics.segments.get();
    assert_eq!(remaining as usize, segments(directory.path()).len());
    assert!(remaining > 7, "segments were deleted: only {remaining} remain");
    disk.0.close(false);
    write_until_segments_at_most(&mut fixture, directory.path(), 1);
    assert!(fixture.log.read(Slot(200), Slot(200), 1).is_err(), "slot 200 was truncated");
}

/// A disk on which opening a segment blocks while the barrier is closed. The writer is not blocked,
/// because it opens only the spare.
#[derive(Default)]
struct BlockingOpens(Barrier);

impl Faults for BlockingOpens {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        if !path.ends_with("spare") {
            self.0.pass();
        }
        Kernel.open(path)
    }
}

#[test]
fn a_segment_deleted_during_a_read_for_a_peer_is_not_counted_as_damage() {
    let directory = temp_dir();
    let disk = Arc::new(BlockingOpens::default());
    let mut fixture = try_open(directory.path(), owner(), faulty(disk.clone())).unwrap();
    fixture.write(vec![genesis()]);
    choose_and_truncate(&mut fixture, 1..=39);
    disk.0.close(true);
    let (to, chosen) = (NodeId(2), Slot(39));
    fixture.log.read_for_peer(LogRead { to, first: Slot(1), chosen, pieces: 1 });
    disk.0.wait_for_one();
    choose_and_truncate(&mut fixture, 40..=130);
    write_until_segments_at_most(&mut fixture, directory.path(), 2);
    disk.0.close(false);
    let (to, chosen) = (NodeId(3), Slot(130));
    fixture.log.read_for_peer(LogRead { to, first: Slot(130), chosen, pieces: 1 });
    assert_eq!(fixture.next_peer_read().to, to, "the read of the deleted segment has no result");
    assert_eq!(fixture.metrics.unreadable.get(), 0);
}

/// Returns a log whose only segment is more than half full. Its next segment gets a checkpoint, and
/// has already been prepared as the file `spare` if `is_prepared` is true.
fn half_full_log(directory: &Path, is_prepared: bool) -> SteppedLog {
    std::fs::create_dir(directory).unwrap();
    let mut log = SteppedLog::new(directory, SMALL);
    log.choose(1..=18);
    log.truncate(2);
    if is_prepared {
        let prepare = log.writer.preparation().expect("the next segment is due");
        log.writer.provide(prepare().unwrap());
    }
    log
}

/// A failed read makes the writer start a new segment early, in order to delete the damaged one.
/// The writer must keep working if that is impossible, or if its prepared file is gone as well.
#[test]
fn a_failed_read_of_deleted_files_does_not_stop_the_writer() {
    let losses: [fn(&Path) -> io::Result<()>; 4] = [
        |directory| std::fs::remove_dir_all(directory),
        |directory| std::fs::rename(directory, directory.with_file_name("moved")),
        |directory| std::fs::read_dir(directory)?.try_for_each(|f| std::fs::remove_file(f?.path())),
        // A link to itself makes the directory inaccessible, even for root.
        |directory| {
            std::fs::remove_dir_all(directory)?;
            std::os::unix::fs::symlink(directory, directory)
        },
    ];
    for lose in losses {
        for is_prepared in [false, true] {
            let parent = temp_dir();
            let directory = parent.path().join("log");
            let mut log = half_full_log(&directory, is_prepared);
            lose(&directory).unwrap();
            assert!(log.log.read(Slot(10), Slot(10), 1).is_err());
            log.choose(19..=20);
            assert!(log.log.damage().is_some());
            assert_eq!(log.metrics.segments.get(), if directory.exists() { 2 } else { 1 });
        }
    }
}

#[test]
fn a_prepared_segment_that_was_deleted_or_replaced_is_created_again() {
    for is_replaced in [false, true] {
        let parent = temp_dir();
        let directory = parent.path().join("log");
        let mut log = half_full_log(&directory, true);
        std::fs::remove_file(directory.join("spare")).unwrap();
        if is_replaced {
            std::fs::write(directory.join("spare"), "another file").unwrap();
        }
        log.choose(19..=40);
        assert_eq!(segments(&directory).len(), 2);
        log.reopen(&directory, SMALL);
    }
}
