//! Tests log truncation in a real directory: which segments are deleted, which may reappear after a
//! crash, and which are required. `tests/properties/log.rs` tests a crash at each step.

use crate::storage::disk::{
    Opened, accepted, ballot, directory, entry, learned, replayed, segments, try_open,
};
use bytes::Bytes;
use paxos_ssh::disk::files::{Handle, Kernel, Storage};
use paxos_ssh::disk::log::writer::{Step, Writer};
use paxos_ssh::disk::log::{DiskLog, LogSettings, open_stepped, survey};
use paxos_ssh::disk::{Log, LogError};
use paxos_ssh::paxos::ballot::*;
use paxos_ssh::paxos::configuration::*;
use paxos_ssh::paxos::effects::LogRead;
use paxos_ssh::paxos::message::{Entry, Payload, Vote};
use paxos_ssh::paxos::quorum::QuorumSystem;
use paxos_ssh::paxos::record::{Record, Recovered};
use paxos_ssh::paxos::snapshot::SnapshotPoint;
use paxos_ssh::telemetry::metrics::LogMetrics;
use paxos_ssh::telemetry::watchdog::Watchdog;
use paxos_ssh::wire::log::record::{decode_record, encode_record};
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use support::disk::{Barrier, Faults, SMALL, WAIT_TIMEOUT, beat_of, faulty, genesis, owner};

/// The offset of the format version in a segment's header.
const VERSION_AT: usize = 8;
const HEADER_BYTES: usize = 4096;

/// A log without threads, and all that was ever written to it.
struct Stepped {
    log: DiskLog,
    writer: Writer,
    recovered: Recovered<Bytes>,
    metrics: LogMetrics,
    history: Vec<Record<Bytes>>,
}

fn try_open_after(
    directory: &Path,
    settings: LogSettings,
    history: Vec<Record<Bytes>>,
) -> Result<Stepped, LogError> {
    let (metrics, beat) = (LogMetrics::default(), beat_of(&Watchdog::default(), WAIT_TIMEOUT));
    let kernel = Arc::new(Kernel);
    let opened = open_stepped(directory, owner(), settings, kernel, metrics.clone(), beat)?;
    let (log, writer, recovered) = opened;
    Ok(Stepped { log, writer, recovered, metrics, history })
}

impl Stepped {
    fn new(directory: &Path, settings: LogSettings) -> Stepped {
        let mut new = try_open_after(directory, settings, Vec::new()).unwrap();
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
    fn delete(&mut self) -> usize {
        let Some(mut removal) = self.writer.removal() else { return 0 };
        std::iter::from_fn(|| removal.step().unwrap().then_some(())).count()
    }

    /// Reopens the log, and asserts that its state equals a replay of the untruncated history.
    fn reopen(self, directory: &Path, settings: LogSettings) -> Stepped {
        drop((self.log, self.writer));
        let opened = try_open_after(directory, settings, self.history).unwrap();
        assert_eq!(uncut(&opened.recovered), replayed(&opened.history));
        opened
    }
}

/// Clears the fields that only a truncated log sets.
fn uncut(recovered: &Recovered<Bytes>) -> Recovered<Bytes> {
    Recovered { is_cut: false, missing: None, ..recovered.clone() }
}

fn versions(directory: &Path) -> Vec<u8> {
    let files = segments(directory);
    files.iter().map(|file| std::fs::read(file).unwrap()[VERSION_AT]).collect()
}

#[test]
fn segments_go_once_a_snapshot_holds_their_entries_and_a_later_one_has_a_checkpoint() {
    let directory = directory();
    let mut log = Stepped::new(directory.path(), SMALL);
    log.choose(1..=100);
    assert_eq!((versions(directory.path()), log.delete()), (vec![1; 4], 0));
    log.truncate(100);
    assert_eq!(log.delete(), 0, "no later segment has a checkpoint");
    log.choose(101..=140);
    assert_eq!(versions(directory.path()), [1, 1, 1, 1, 2, 2]);
    assert_eq!(log.delete(), 0, "the fourth has entries that no snapshot holds");
    let bytes = log.metrics.bytes.get();
    log.truncate(120);
    assert_eq!(log.delete(), 4);
    assert_eq!(versions(directory.path()), [2, 2]);
    assert_eq!((log.metrics.segments.get(), log.metrics.bytes.get() * 3), (2, bytes));

    let mut log = log.reopen(directory.path(), SMALL);
    assert!(log.recovered.is_cut);
    let found = log.log.read(Slot(120), Slot(140), 1);
    assert!(matches!(found, Err(LogError::Missing { slot: Slot(120) })), "{found:?}");
    let found = log.log.read(Slot(121), Slot(140), 1 << 20).unwrap();
    assert_eq!((found.len(), &found[0]), (20, &entry(&[121; 1000])));
    assert_eq!((log.metrics.segments.get(), log.delete()), (2, 0));
    log.choose(141..=400);
    log.truncate(400);
    assert_eq!(segments(directory.path()).len(), log.delete() + 1);
}

/// Otherwise a node that is catching up would buffer a whole second of entries in memory.
#[test]
fn entries_that_no_message_waits_for_are_written_once_they_take_megabytes() {
    let directory = directory();
    let mut log = Stepped::new(directory.path(), LogSettings::default());
    for (slot, is_wanted) in [(1, false), (2, false), (3, true)] {
        log.log.append(vec![learned(slot, &vec![0; 800_000])]);
        assert_eq!(log.writer.is_wanted(), is_wanted, "after slot {slot}");
    }
}

/// After a power cut, any subset of the deleted files may reappear.
#[test]
fn deleted_segments_that_come_back_change_nothing_even_if_they_are_damaged() {
    let directory = directory();
    let mut log = Stepped::new(directory.path(), SMALL);
    log.choose(1..=60);
    log.truncate(50);
    log.choose(61..=150);
    assert_eq!(versions(directory.path()), [1, 1, 1, 2, 2, 2]);
    let read = |path: PathBuf| (path.clone(), std::fs::read(path).unwrap());
    let all: Vec<(PathBuf, Vec<u8>)> = segments(directory.path()).into_iter().map(read).collect();
    log.truncate(150);
    assert_eq!(log.delete(), 5);
    let history = replayed(&log.history);
    drop((log.log, log.writer));
    // Two bit masks select the segments that reappear and those that are damaged.
    for (back, damaged) in (1..32).flat_map(|back| [0, 0b10101, 0b11111].map(|bad| (back, bad))) {
        for (index, (path, bytes)) in all[..5].iter().enumerate() {
            let mut bytes = bytes.clone();
            bytes[HEADER_BYTES + 2000] ^= damaged >> index & 1;
            match back >> index & 1 {
                1 => std::fs::write(path, bytes).unwrap(),
                _ => drop(std::fs::remove_file(path)),
            }
        }
        let found = survey(directory.path(), &owner()).unwrap();
        assert_eq!(uncut(&found), history, "{back:05b}, damaged: {damaged:05b}");
    }
    let mut log = try_open_after(directory.path(), SMALL, Vec::new()).unwrap();
    assert_eq!((log.metrics.segments.get(), log.delete(), log.metrics.segments.get()), (6, 5, 1));
}

#[test]
fn a_needed_segment_that_is_missing_or_damaged_is_detected() {
    let directory = directory();
    let mut log = Stepped::new(directory.path(), SMALL);
    log.choose(1..=100);
    log.truncate(100);
    log.choose(101..=200);
    log.truncate(120);
    assert_eq!(log.delete(), 4);
    drop((log.log, log.writer));
    let files = segments(directory.path());
    assert!(files.len() > 3);
    let open = || try_open_after(directory.path(), SMALL, Vec::new()).map(|_| ());
    for (index, file) in files.iter().enumerate() {
        let whole = std::fs::read(file).unwrap();
        if index + 1 < files.len() {
            std::fs::remove_file(file).unwrap();
            let found = open().unwrap_err().to_string();
            let name = file.file_name().unwrap().to_str().unwrap();
            assert!(found.contains("the file is missing") && found.contains(name), "{found}");
        }
        // Flip a bit in the header, in the checkpoint, or in a record.
        for at in [9, HEADER_BYTES - 10, HEADER_BYTES + 50, HEADER_BYTES + 1000] {
            let mut bytes = whole.clone();
            bytes[at] ^= 4;
            std::fs::write(file, bytes).unwrap();
            let found = open().unwrap_err();
            let (LogError::Corrupt { path, .. } | LogError::Version { path, .. }) = &found else {
                panic!("byte {at} of segment {index}: {found}");
            };
            assert_eq!(path, file, "{found}");
        }
        std::fs::write(file, whole).unwrap();
    }
    open().unwrap();
}

#[test]
fn any_flipped_bit_of_a_checkpoint_is_damage() {
    let directory = directory();
    let mut log = Stepped::new(directory.path(), SMALL);
    log.choose(1..=20);
    log.truncate(20);
    log.choose(21..=50);
    log.truncate(50);
    assert_eq!(log.delete(), 1);
    drop((log.log, log.writer));
    let [file] = &segments(directory.path())[..] else { panic!("one segment is left") };
    let whole = std::fs::read(file).unwrap();
    let length = u32::from_le_bytes(whole[HEADER_BYTES..HEADER_BYTES + 4].try_into().unwrap());
    assert!((100..400).contains(&length), "the checkpoint takes {length} bytes");
    for bit in HEADER_BYTES * 8..(HEADER_BYTES + length as usize) * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        std::fs::write(file, bytes).unwrap();
        let found = survey(directory.path(), &owner());
        assert!(matches!(found, Err(LogError::Corrupt { .. })), "bit {bit}: {found:?}");
    }
}

/// Builds a configuration with one node that has all roles, and `clients` nodes without roles.
fn members(number: u64, clients: u64) -> Configuration {
    let Record::Genesis { genesis, .. } = genesis() else { unreachable!("it is the genesis") };
    let mut members: BTreeMap<_, _> = genesis.configuration.members().clone();
    members.extend((2..2 + clients).map(|id| {
        let (name, address) = (format!("client{id}"), format!("client{id}.example.net:7022"));
        (NodeId(id), Member { name, address, roles: Roles::default() })
    }));
    let quorums = QuorumSystem::majority(1).unwrap();
    Configuration::new(ConfigurationNumber(number), members, quorums).unwrap()
}

fn reform(slot: u64, configuration: Configuration) -> Record<Bytes> {
    let payload = Payload::Configuration(configuration);
    let entry = Arc::new(Entry { stamp: ClusterTime(3), payload });
    Record::Accepted(Vote { slot: Slot(slot), ballot: ballot(101), entry })
}

#[test]
fn a_checkpoint_holds_hundreds_of_members_or_is_left_out() {
    let large = LogSettings { segment_bytes: 256 * 1024 };
    for (settings, version) in [(large, 2), (SMALL, 1)] {
        let directory = directory();
        let mut log = Stepped::new(directory.path(), settings);
        log.write(vec![reform(1, members(2, 400)), Record::Chosen(Slot(1))]);
        let slots = settings.segment_bytes / 1000;
        log.choose(2..=2 * slots);
        log.truncate(2 * slots);
        log.choose(2 * slots + 1..=4 * slots);
        log.truncate(4 * slots);
        assert_eq!(log.delete() > 0, version == 2);
        assert_eq!(versions(directory.path())[0], version);
        let log = log.reopen(directory.path(), settings);
        assert_eq!(log.recovered.members().unwrap().members().len(), 401);
    }
}

/// A configuration may be accepted in one segment and chosen only in a later one. A checkpoint
/// written in between cannot know the result.
#[test]
fn members_that_are_not_chosen_yet_are_not_lost_with_their_segment() {
    let directory = directory();
    let mut log = Stepped::new(directory.path(), SMALL);
    log.choose(1..=30);
    log.truncate(30);
    log.write(vec![reform(31, members(2, 1))]);
    let before = segments(directory.path()).len();
    while segments(directory.path()).len() == before {
        log.write(vec![accepted(32, &[0; 1000])]);
    }
    log.write(vec![Record::Chosen(Slot(32))]);
    log.truncate(32);
    assert_eq!((versions(directory.path()), log.delete()), (vec![1; 3], 0));
    log.choose(33..=90);
    log.truncate(90);
    assert!(log.delete() > 3);
    let log = log.reopen(directory.path(), SMALL);
    let governing = [(Slot(1), members(1, 0)), (Slot(131), members(2, 1))];
    assert_eq!(log.recovered.configurations, governing);
}

#[test]
fn votes_for_open_slots_outlive_an_installed_snapshot() {
    let directory = directory();
    let mut log = Stepped::new(directory.path(), SMALL);
    log.choose(1..=10);
    // A node that is far behind still votes on new proposals.
    log.write((5_001..=5_060).map(|slot| accepted(slot, &[1; 1000])).collect());
    let configurations = vec![(Slot(1), members(4, 2))];
    log.write(vec![Record::Installed(SnapshotPoint { slot: Slot(5_010), configurations })]);
    log.write((5_061..=5_100).map(|slot| learned(slot, &[2; 1000])).collect());
    assert_eq!(log.delete(), 0, "votes for open slots are in each segment");
    let mut log = log.reopen(directory.path(), SMALL);
    assert_eq!((log.recovered.votes.len(), log.recovered.learned.len()), (50, 40));
    log.write(vec![Record::Chosen(Slot(5_100))]);
    assert_eq!(log.log.read(Slot(5_011), Slot(5_011), 1).unwrap(), [entry(&[1; 1000])]);
    log.choose(5_101..=5_140);
    log.truncate(5_100);
    assert!(log.delete() > 3);
    log.reopen(directory.path(), SMALL);
}

/// No slot could follow it, and computing the next slot would panic.
#[test]
fn a_snapshot_of_the_last_possible_slot_is_no_record() {
    let installed = |slot| {
        let configurations = vec![(Slot(1), members(1, 0))];
        let mut bytes = Vec::new();
        let record = Record::Installed(SnapshotPoint { slot: Slot(slot), configurations });
        encode_record(&record, &mut bytes);
        decode_record(&bytes.into()).map(|read| read == record)
    };
    assert_eq!(installed(u64::MAX - 1), Ok(true));
    assert!(installed(u64::MAX).is_err());
}

/// A disk whose deletions block while the barrier is closed.
#[derive(Default)]
struct HungDeletions(Barrier);

impl Faults for HungDeletions {
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.pass();
        Kernel.remove(path)
    }
}

/// Writes a chosen 1 kB value for each slot, and truncates the log at every fortieth slot.
fn choose_and_truncate(log: &mut Opened, slots: RangeInclusive<u64>) {
    for slot in slots {
        log.write(vec![accepted(slot, &[slot as u8; 1000]), Record::Chosen(Slot(slot))]);
        if slot.is_multiple_of(40) {
            log.write(vec![Record::TruncationPoint(Slot(slot + 1))]);
        }
    }
}

/// Writes until at most `most` segments remain, because each write triggers a cleanup. The pause
/// keeps the log from creating segments faster than it deletes them.
#[expect(clippy::disallowed_methods, reason = "a pause between writes, not for a condition")]
fn write_until_segments_are(log: &mut Opened, directory: &Path, most: usize) {
    let begun = Instant::now();
    while segments(directory).len() > most {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "nothing is deleted");
        log.write(vec![Record::Promised(ballot(101))]);
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn a_deletion_that_hangs_holds_up_no_write() {
    let directory = directory();
    let disk = Arc::new(HungDeletions::default());
    disk.0.close(true);
    let mut log = try_open(directory.path(), owner(), faulty(disk.clone())).unwrap();
    log.write(vec![genesis()]);
    choose_and_truncate(&mut log, 1..=200);
    let held = log.metrics.segments.get();
    assert_eq!(held as usize, segments(directory.path()).len());
    assert!(held > 7, "something was deleted: {held} are left");
    disk.0.close(false);
    write_until_segments_are(&mut log, directory.path(), 1);
    assert!(log.log.read(Slot(200), Slot(200), 1).is_err(), "only a snapshot holds it");
}

/// A disk on which opening a file blocks while the barrier is closed.
#[derive(Default)]
struct HungOpens(Barrier);

impl Faults for HungOpens {
    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.0.pass();
        Kernel.open(path)
    }
}

#[test]
fn a_segment_deleted_during_a_read_for_a_peer_is_no_damage() {
    let directory = directory();
    let disk = Arc::new(HungOpens::default());
    let mut log = try_open(directory.path(), owner(), faulty(disk.clone())).unwrap();
    log.write(vec![genesis()]);
    choose_and_truncate(&mut log, 1..=39);
    disk.0.close(true);
    let (to, chosen) = (NodeId(2), Slot(39));
    log.log.read_for_peer(LogRead { to, first: Slot(1), chosen, pieces: 1 });
    disk.0.wait_for_one();
    choose_and_truncate(&mut log, 40..=130);
    write_until_segments_are(&mut log, directory.path(), 2);
    disk.0.close(false);
    let (to, chosen) = (NodeId(3), Slot(130));
    log.log.read_for_peer(LogRead { to, first: Slot(130), chosen, pieces: 1 });
    assert_eq!(log.read_back().to, to, "nothing comes of what is gone");
    assert_eq!(log.metrics.unreadable.get(), 0);
}
