//! Tests sparse log segments, which are not prefilled with a pattern. Large values are therefore
//! written only once, but corruption must still be distinguishable from a torn write.
//!
//! `sparse_log/` is a log that version 0.3.0 wrote. It must never be regenerated.

use bytes::Bytes;
use paxos_ssh::disk::files::Handle;
use paxos_ssh::disk::log::writer::{Step, Writer};
use paxos_ssh::disk::log::{DiskLog, LogSettings, open_stepped};
use paxos_ssh::disk::{Log, LogError};
use paxos_ssh::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::paxos::record::{Record, Recovered};
use paxos_ssh::telemetry::metrics::LogMetrics;
use paxos_ssh::telemetry::watchdog::Watchdog;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{fs, io};
use support::disk::{Faults, WAIT_TIMEOUT, beat_of, faulty, genesis, owner};
use tempfile::TempDir;

const TINY: u64 = 8 << 10;
const HEADER_BYTES: usize = 4096;

/// Counts the bytes that are written. No test here cuts the power, so none needs a sync.
#[derive(Default)]
struct Counting {
    bytes: AtomicUsize,
    reserves_nothing: bool,
}

impl Faults for Counting {
    fn allocate(&self, file: &dyn Handle, bytes: u64) -> io::Result<()> {
        if self.reserves_nothing { Ok(()) } else { file.allocate(bytes) }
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

fn open(directory: &Path, segment_bytes: u64, disk: Arc<Counting>) -> Result<Opened, LogError> {
    let (beat, settings) =
        (beat_of(&Watchdog::default(), WAIT_TIMEOUT), LogSettings { segment_bytes });
    open_stepped(directory, owner(), settings, faulty(disk), LogMetrics::default(), beat)
}

/// Reopens the log and returns the lengths of the recovered values.
fn values_in(directory: &Path) -> Result<Vec<usize>, LogError> {
    let length = |entry: Arc<Entry<Bytes>>| match &entry.payload {
        Payload::Command(value) => value.len(),
        other => panic!("{other:?}"),
    };
    Ok(open(directory, TINY, Arc::default())?.2.learned.into_values().map(length).collect())
}

fn segments(directory: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path()).collect();
    paths.sort();
    paths
}

fn layouts(directory: &Path) -> Vec<u8> {
    segments(directory).iter().map(|path| fs::read(path).unwrap()[8]).collect()
}

struct Rig {
    directory: TempDir,
    log: DiskLog,
    writer: Writer,
    slot: Slot,
}

impl Rig {
    fn new(segment_bytes: u64, disk: Arc<Counting>) -> Rig {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, writer, _) = open(directory.path(), segment_bytes, disk).unwrap();
        log.append(vec![genesis()]);
        Rig { directory, log, writer, slot: Slot(0) }
    }

    /// Creates a log whose second segment is sparse and holds all values except the first.
    fn tiny(values: &[usize]) -> Rig {
        let mut rig = Rig::new(TINY, Arc::default());
        rig.log.allow_sparse_segments();
        rig.write(values);
        assert_eq!(layouts(rig.path()), [1, 3]);
        rig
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
    fn write(&mut self, values: &[usize]) {
        for bytes in values {
            self.append(*bytes);
            while self.writer.step().unwrap() != Step::Idle {}
        }
    }

    fn last_segment(&self) -> Vec<u8> {
        fs::read(segments(self.path()).pop().unwrap()).unwrap()
    }

    fn start_with(&self, last_segment: &[u8]) -> Result<Vec<usize>, LogError> {
        let file = fs::File::options().write(true).open(segments(self.path()).pop().unwrap());
        Handle::write(&file.unwrap(), last_segment, 0).unwrap();
        values_in(self.path())
    }
}

#[test]
fn large_values_are_written_once_if_the_cluster_and_the_file_system_allow_it() {
    for (is_allowed, reserves_nothing, times) in
        [(true, false, 1), (false, false, 2), (true, true, 2)]
    {
        let disk = Arc::new(Counting { reserves_nothing, ..Counting::default() });
        let mut rig = Rig::new(1 << 20, Arc::clone(&disk));
        if is_allowed {
            rig.log.allow_sparse_segments();
        }
        rig.write(&[100_000; 10]);
        disk.bytes.store(0, Relaxed);
        rig.write(&[100_000; 30]);
        assert_eq!(disk.bytes.load(Relaxed) / 300_000, 10 * times);
        assert_eq!(values_in(rig.path()).unwrap(), [100_000; 40]);
    }
}

#[test]
fn small_values_get_filled_segments_again() {
    let mut rig = Rig::tiny(&[3000, 1100]);
    rig.write(&[10; 40]);
    assert_eq!(layouts(rig.path()), [1, 3, 1]);
}

#[test]
fn a_flipped_bit_in_any_byte_of_the_last_blocks_is_damage() {
    // The last block has a mark, or lies within the pattern.
    for values in [&[3000, 1100][..], &[3000, 1100, 10, 10]] {
        let mut rig = Rig::tiny(values);
        let whole = rig.last_segment();
        rig.write(&[10]);
        let end = rig.last_segment().iter().zip(&whole).position(|(new, old)| new != old).unwrap();
        for at in HEADER_BYTES..end / 32 * 32 {
            let mut bytes = whole.clone();
            bytes[at] ^= 1 << (at % 8);
            assert!(matches!(rig.start_with(&bytes), Err(LogError::Corrupt { .. })), "byte {at}");
            assert!(rig.last_segment() == bytes, "damage at byte {at} was changed");
        }
        assert_eq!(rig.start_with(&whole).unwrap(), values);
    }
}

#[test]
fn a_zeroed_sector_and_a_lost_mark_before_other_blocks_are_damage() {
    let rig = Rig::tiny(&[3000, 1100, 1100]);
    let whole = rig.last_segment();
    for at in (HEADER_BYTES..HEADER_BYTES + 2200).step_by(512) {
        let mut bytes = whole.clone();
        bytes[at..at + 512].fill(0);
        assert!(matches!(rig.start_with(&bytes), Err(LogError::Corrupt { .. })), "byte {at}");
    }
    let mut bytes = whole;
    bytes[HEADER_BYTES..][..32].iter_mut().for_each(|byte| *byte = !*byte);
    assert!(matches!(rig.start_with(&bytes), Err(LogError::Corrupt { .. })));
}

#[test]
fn a_torn_block_is_dropped_and_one_with_a_part_of_its_mark_is_kept() {
    let mut rig = Rig::tiny(&[3000, 1100]);
    rig.append(1200);
    let mut stages = vec![rig.last_segment()];
    while rig.writer.step().unwrap() == Step::Written {
        stages.push(rig.last_segment());
    }
    assert_eq!(stages.len(), 3);
    let kept = [&[3000, 1100][..], &[3000, 1100, 1200]];
    for ((old, new), kept) in stages.iter().zip(&stages[1..]).zip(kept) {
        for at in (0..old.len()).filter(|at| old[*at] != new[*at]).skip(1) {
            for torn in [[&new[..at], &old[at..]], [&old[..at], &new[at..]]] {
                assert_eq!(rig.start_with(&torn.concat()).unwrap(), kept, "byte {at}");
            }
        }
    }
    assert!(rig.last_segment() == stages[2], "the mark is not completed");
}

#[test]
fn the_stored_sample_is_read() {
    const VALUES: [usize; 7] = [3000, 1100, 10, 10, 1100, 2000, 1100];
    let copy = |from: &Path, to: &Path| {
        fs::create_dir_all(to).unwrap();
        for path in segments(from) {
            fs::copy(&path, to.join(path.file_name().unwrap())).unwrap();
        }
    };
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/library/storage/sparse_log");
    if std::env::var_os("WRITE_SAMPLES").is_some() && !sample.exists() {
        let mut rig = Rig::tiny(&VALUES[..5]);
        rig.log.expect_truncation();
        rig.write(&VALUES[5..]);
        copy(rig.path(), &sample);
    }
    let directory = tempfile::tempdir().unwrap();
    copy(&sample, directory.path());
    assert_eq!(layouts(directory.path()), [1, 3, 4]);
    assert_eq!(values_in(directory.path()).unwrap(), VALUES);
}
