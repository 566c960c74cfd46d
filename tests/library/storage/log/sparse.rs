//! Tests sparse log segments.
//!
//! A regular segment (format version 1) is filled with a pseudo-random *pattern* in advance, which
//! lets recovery tell a torn write from corruption, but writes every byte twice. A sparse segment
//! (version 3, or 4 with a checkpoint) has the pattern only for a short stretch after its last
//! block. A block that does not fit well within that stretch is written in two steps: first the
//! block, and then a *mark* in front of it, which commits the block.
//!
//! `tests/library/storage/sparse_log` is a log that version 0.3.0 wrote. It must never be
//! regenerated.

use super::{BLOCK_ALIGNMENT, HEADER_BYTES, segment_versions, segments};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::record::{Record, Recovered};
use paxos_ssh_server::disk::files::Handle;
use paxos_ssh_server::disk::log::writer::{Step, Writer};
use paxos_ssh_server::disk::log::{DiskLog, LogSettings, open_stepped};
use paxos_ssh_server::disk::{Log, LogError};
use paxos_ssh_server::telemetry::metrics::LogMetrics;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{fs, io};
use support::disk::{Faults, WAIT_TIMEOUT, beat_of, faulty, genesis, owner};
use tempfile::TempDir;

const TINY_SEGMENT_BYTES: u64 = 8 << 10;

const MARK_BYTES: usize = 32;
const SECTOR_BYTES: usize = 512;

/// A disk that counts the bytes written to it. It skips syncs, because no test here cuts the power.
#[derive(Default)]
struct CountingDisk {
    bytes: AtomicUsize,
    /// Imitates a file system that cannot reserve space without writing to it.
    ignores_allocation: bool,
}

impl Faults for CountingDisk {
    fn allocate(&self, file: &dyn Handle, bytes: u64) -> io::Result<()> {
        if self.ignores_allocation { Ok(()) } else { file.allocate(bytes) }
    }

    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.bytes.fetch_add(bytes.len(), Relaxed);
        file.write(bytes, offset)
    }

    fn sync(&self, _: &dyn Handle) -> io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

type Opened = (DiskLog, Writer, Recovered<Bytes>);

fn open(directory: &Path, segment_bytes: u64, disk: Arc<CountingDisk>) -> Result<Opened, LogError> {
    let (beat, settings) =
        (beat_of(&Watchdog::default(), WAIT_TIMEOUT), LogSettings { segment_bytes });
    open_stepped(directory, owner(), settings, faulty(disk), LogMetrics::default(), beat)
}

/// Reopens the log and returns the lengths of the recovered values.
fn recovered_lengths(directory: &Path) -> Result<Vec<usize>, LogError> {
    let length = |entry: Arc<Entry<Bytes>>| match &entry.payload {
        Payload::Command(value) => value.len(),
        other => panic!("{other:?}"),
    };
    let (_log, _writer, recovered) = open(directory, TINY_SEGMENT_BYTES, Arc::default())?;
    Ok(recovered.learned.into_values().map(length).collect())
}

/// A log without threads, which stores one value in each slot. The tests give values by their
/// lengths.
struct Fixture {
    directory: TempDir,
    log: DiskLog,
    writer: Writer,
    slot: Slot,
}

impl Fixture {
    fn new(segment_bytes: u64, disk: Arc<CountingDisk>) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, writer, _) = open(directory.path(), segment_bytes, disk).unwrap();
        log.append(vec![genesis()]);
        Fixture { directory, log, writer, slot: Slot(0) }
    }

    /// Creates a log whose second segment is sparse and holds all values except the first.
    fn with_sparse_segment(lengths: &[usize]) -> Fixture {
        let mut fixture = Fixture::new(TINY_SEGMENT_BYTES, Arc::default());
        fixture.log.allow_sparse_segments();
        fixture.write(lengths);
        assert_eq!(segment_versions(fixture.path()), [1, 3]);
        fixture
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn append(&mut self, bytes: usize) {
        self.slot = self.slot.next();
        let entry =
            Entry { stamp: ClusterTime(1), payload: Payload::Command(vec![7; bytes].into()) };
        self.log.append(vec![Record::Learned { slot: self.slot, entry: Arc::new(entry) }]);
    }

    /// Writes one block for each value length.
    fn write(&mut self, lengths: &[usize]) {
        for bytes in lengths {
            self.append(*bytes);
            while self.writer.step().unwrap() != Step::Idle {}
        }
    }

    fn last_segment(&self) -> Vec<u8> {
        fs::read(segments(self.path()).pop().unwrap()).unwrap()
    }

    /// Overwrites the last segment with these bytes, and returns the lengths of the recovered
    /// values.
    fn recover_with(&self, last_segment: &[u8]) -> Result<Vec<usize>, LogError> {
        let file = fs::File::options().write(true).open(segments(self.path()).pop().unwrap());
        Handle::write(&file.unwrap(), last_segment, 0).unwrap();
        recovered_lengths(self.path())
    }
}

#[test]
fn large_values_are_written_once_if_the_cluster_and_the_file_system_allow_it() {
    for (is_allowed, ignores_allocation, writes_per_byte) in
        [(true, false, 1), (false, false, 2), (true, true, 2)]
    {
        let disk = Arc::new(CountingDisk { ignores_allocation, ..CountingDisk::default() });
        let mut fixture = Fixture::new(1 << 20, Arc::clone(&disk));
        if is_allowed {
            fixture.log.allow_sparse_segments();
        }
        fixture.write(&[100_000; 10]);
        disk.bytes.store(0, Relaxed);
        fixture.write(&[100_000; 30]);
        // The values take 3,000,000 bytes. Compare the amount written to within a tenth of that.
        assert_eq!(disk.bytes.load(Relaxed) / 300_000, 10 * writes_per_byte);
        assert_eq!(recovered_lengths(fixture.path()).unwrap(), [100_000; 40]);
    }
}

#[test]
fn small_values_switch_the_log_back_to_regular_segments() {
    let mut fixture = Fixture::with_sparse_segment(&[3000, 1100]);
    fixture.write(&[10; 40]);
    assert_eq!(segment_versions(fixture.path()), [1, 3, 1]);
}

#[test]
fn a_flipped_bit_in_any_byte_of_the_last_blocks_is_corruption() {
    // The last block has a mark in the first case. In the second case, it is small and needs none.
    for lengths in [&[3000, 1100][..], &[3000, 1100, 10, 10]] {
        let mut fixture = Fixture::with_sparse_segment(lengths);
        let original = fixture.last_segment();
        // Write one more block, only to find where the earlier blocks end.
        fixture.write(&[10]);
        let end =
            fixture.last_segment().iter().zip(&original).position(|(new, old)| new != old).unwrap();
        for at in HEADER_BYTES..end / BLOCK_ALIGNMENT * BLOCK_ALIGNMENT {
            let mut bytes = original.clone();
            bytes[at] ^= 1 << (at % 8);
            assert!(
                matches!(fixture.recover_with(&bytes), Err(LogError::Corrupt { .. })),
                "byte {at}"
            );
            assert!(fixture.last_segment() == bytes, "recovery changed byte {at}");
        }
        assert_eq!(fixture.recover_with(&original).unwrap(), lengths);
    }
}

#[test]
fn a_zeroed_sector_or_a_missing_mark_before_other_blocks_is_corruption() {
    let fixture = Fixture::with_sparse_segment(&[3000, 1100, 1100]);
    let original = fixture.last_segment();
    for at in (HEADER_BYTES..HEADER_BYTES + 2200).step_by(SECTOR_BYTES) {
        let mut bytes = original.clone();
        bytes[at..at + SECTOR_BYTES].fill(0);
        assert!(matches!(fixture.recover_with(&bytes), Err(LogError::Corrupt { .. })), "byte {at}");
    }
    // A mark is the complement of the pattern, so this restores the pattern.
    let mut bytes = original;
    bytes[HEADER_BYTES..][..MARK_BYTES].iter_mut().for_each(|byte| *byte = !*byte);
    assert!(matches!(fixture.recover_with(&bytes), Err(LogError::Corrupt { .. })));
}

#[test]
fn a_torn_block_is_dropped_and_a_block_with_a_torn_mark_is_kept() {
    let mut fixture = Fixture::with_sparse_segment(&[3000, 1100]);
    fixture.append(1200);
    // Record the segment before the write, after the block, and after its mark.
    let mut states = vec![fixture.last_segment()];
    while fixture.writer.step().unwrap() == Step::Written {
        states.push(fixture.last_segment());
    }
    assert_eq!(states.len(), 3);
    // Tear each of the two steps at every byte, so that either its start or its end is missing.
    let expected = [&[3000, 1100][..], &[3000, 1100, 1200]];
    for ((old, new), expected) in states.iter().zip(&states[1..]).zip(expected) {
        for at in (0..old.len()).filter(|at| old[*at] != new[*at]).skip(1) {
            for torn in [[&new[..at], &old[at..]], [&old[..at], &new[at..]]] {
                assert_eq!(fixture.recover_with(&torn.concat()).unwrap(), expected, "byte {at}");
            }
        }
    }
    assert!(fixture.last_segment() == states[2], "recovery completes the mark");
}

#[test]
fn the_sample_written_by_version_0_3_is_readable() {
    const LENGTHS: [usize; 7] = [3000, 1100, 10, 10, 1100, 2000, 1100];
    let copy = |from: &Path, to: &Path| {
        fs::create_dir_all(to).unwrap();
        for path in segments(from) {
            fs::copy(&path, to.join(path.file_name().unwrap())).unwrap();
        }
    };
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/storage/sparse_log");
    if std::env::var_os("WRITE_SAMPLES").is_some() && !sample.exists() {
        let mut fixture = Fixture::with_sparse_segment(&LENGTHS[..5]);
        fixture.log.expect_truncation();
        fixture.write(&LENGTHS[5..]);
        copy(fixture.path(), &sample);
    }
    let directory = tempfile::tempdir().unwrap();
    copy(&sample, directory.path());
    assert_eq!(segment_versions(directory.path()), [1, 3, 4]);
    assert_eq!(recovered_lengths(directory.path()).unwrap(), LENGTHS);
}
