//! Tests how recovery tells a torn write from corruption.
//!
//! A segment file is filled with a pseudo-random *pattern* before blocks of records overwrite it. A
//! crash can tear only the last block, which was never reported as durable. Recovery recognises a
//! torn block by the pattern that remains in it, and drops it. Any other damage is corruption, and
//! the log must refuse to open.

use super::{
    BLOCK_ALIGNMENT, HEADER_BYTES, accepted, ballot, learned, one_record_of_each_kind,
    only_segment, open, open_error, replayed, segments, try_open,
};
use crate::storage::temp_dir;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::*;
use paxos_ssh_core::paxos::record::{LogPosition, Record};
use paxos_ssh_server::disk::LogError;
use paxos_ssh_server::disk::files::{Handle, Kernel, Storage};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use support::disk::{Faults, SMALL, faulty, genesis, owner};
use tempfile::TempDir;

/// The contents of a log's only segment, before and after its last block was written.
struct LastBlock {
    directory: TempDir,
    segment: PathBuf,
    before: Vec<u8>,
    after: Vec<u8>,
    /// The byte range of the block in the file.
    start: usize,
    end: usize,
}

/// Writes a log that holds the records `earlier`, followed by one block with the records `last`.
fn with_last_block(earlier: Vec<Record<Bytes>>, last: Vec<Record<Bytes>>) -> LastBlock {
    let directory = temp_dir();
    open(directory.path()).write(earlier);
    let segment = only_segment(directory.path());
    let before = std::fs::read(&segment).unwrap();
    open(directory.path()).write(last);
    let after = std::fs::read(&segment).unwrap();
    let start = (0..before.len()).find(|&at| before[at] != after[at]).unwrap();
    let start = start - start % BLOCK_ALIGNMENT;
    let end = (0..before.len()).rev().find(|&at| before[at] != after[at]).unwrap() + 1;
    assert_eq!(end % BLOCK_ALIGNMENT, 0, "the last byte of a block differs from the pattern");
    LastBlock { directory, segment, before, after, start, end }
}

#[test]
fn a_write_torn_at_any_byte_loses_only_the_last_block() {
    let earlier = vec![genesis(), Record::Promised(ballot(101)), accepted(1, b"one")];
    let last = vec![accepted(2, b"two"), Record::Chosen(Slot(2)), learned(3, b"three")];
    let last_block = with_last_block(earlier.clone(), last.clone());
    for cut in last_block.start..last_block.end {
        let mut torn = last_block.before.clone();
        torn[..cut].copy_from_slice(&last_block.after[..cut]);
        std::fs::write(&last_block.segment, &torn).unwrap();
        let mut fixture = open(last_block.directory.path());
        assert_eq!(fixture.recovered, replayed(&earlier), "cut at {}", cut - last_block.start);
        // The remains of the torn block must not corrupt a new write at the same offset.
        fixture.write(vec![Record::Promised(ballot(201))]);
        drop(fixture);
        let fixture = open(last_block.directory.path());
        assert_eq!(fixture.recovered.promised, ballot(201), "cut at {}", cut - last_block.start);
        assert_eq!(fixture.recovered.end, LogPosition(4));
    }
    std::fs::write(&last_block.segment, &last_block.after).unwrap();
    assert_eq!(open(last_block.directory.path()).recovered, replayed(&[earlier, last].concat()));
}

/// Sectors of one write may arrive in any order.
#[test]
fn a_missing_sector_in_the_last_block_is_a_torn_write() {
    const SECTOR_BYTES: usize = 512;
    let earlier = vec![genesis()];
    let last_block =
        with_last_block(earlier.clone(), vec![accepted(1, &[0; 5000]), learned(2, &[1; 900])]);
    let mut lost = last_block.start - last_block.start % SECTOR_BYTES;
    let mut sectors = 0;
    while lost < last_block.end {
        let mut torn = last_block.after.clone();
        torn[lost..lost + SECTOR_BYTES]
            .copy_from_slice(&last_block.before[lost..lost + SECTOR_BYTES]);
        std::fs::write(&last_block.segment, &torn).unwrap();
        assert_eq!(open(last_block.directory.path()).recovered, replayed(&earlier), "lost {lost}");
        let repaired = std::fs::read(&last_block.segment).unwrap();
        assert!(repaired == last_block.before, "recovery erases the torn block");
        lost += SECTOR_BYTES;
        sectors += 1;
    }
    assert!(sectors > 10);
}

#[test]
fn any_flipped_bit_in_any_record_is_corruption() {
    for record in one_record_of_each_kind().into_iter().skip(1) {
        let mut earlier = one_record_of_each_kind();
        // Keep the records that must precede this record. `Chosen` needs the values of its slots.
        earlier.truncate(if matches!(record, Record::Chosen(_)) { 5 } else { 2 });
        for record_is_last in [true, false] {
            let last_block = with_last_block(earlier.clone(), vec![record.clone()]);
            if !record_is_last {
                open(last_block.directory.path()).write(vec![Record::Promised(ballot(501))]);
            }
            let original = std::fs::read(&last_block.segment).unwrap();
            let file = File::options().write(true).open(&last_block.segment).unwrap();
            for bit in last_block.start * 8..last_block.end * 8 {
                let (at, mask) = (bit / 8, 1 << (bit % 8));
                file.write_all_at(&[original[at] ^ mask], at as u64).unwrap();
                let error = open_error(last_block.directory.path());
                assert!(
                    matches!(error, LogError::Corrupt { .. }),
                    "{record:?}, bit {bit}: {error}"
                );
                file.write_all_at(&original[at..=at], at as u64).unwrap();
            }
            assert!(
                std::fs::read(&last_block.segment).unwrap() == original,
                "the failed recoveries changed nothing"
            );
            open(last_block.directory.path());
        }
    }
}

#[test]
fn any_flipped_bit_in_the_segment_header_or_the_genesis_is_rejected() {
    let directory = temp_dir();
    open(directory.path()).write(vec![genesis()]);
    let segment = only_segment(directory.path());
    let original = std::fs::read(&segment).unwrap();
    let file = File::options().write(true).open(&segment).unwrap();
    // To save time, skip most of the padding in the header.
    for at in (0..HEADER_BYTES + 128).filter(|at| !(200..4090).contains(at)) {
        for bit in 0..8 {
            file.write_all_at(&[original[at] ^ (1 << bit)], at as u64).unwrap();
            let error = open_error(directory.path());
            let refused = matches!(error, LogError::Corrupt { .. } | LogError::Version { .. });
            assert!(refused, "byte {at}: {error}");
        }
        file.write_all_at(&original[at..=at], at as u64).unwrap();
    }
}

#[test]
fn a_missing_block_before_the_last_block_is_corruption() {
    let last_block = with_last_block(vec![genesis()], vec![accepted(1, &[1; 3000])]);
    open(last_block.directory.path()).write(vec![Record::Promised(ballot(901))]);
    let mut lost = std::fs::read(&last_block.segment).unwrap();
    lost[last_block.start..last_block.end]
        .copy_from_slice(&last_block.before[last_block.start..last_block.end]);
    std::fs::write(&last_block.segment, &lost).unwrap();
    // Only the header of the next block distinguishes this damage from a torn write.
    let error = open_error(last_block.directory.path());
    assert!(matches!(error, LogError::Corrupt { .. }), "{error}");
}

#[test]
fn a_damaged_or_missing_earlier_segment_is_corruption() {
    let directory = temp_dir();
    let mut fixture = open(directory.path());
    fixture.append(vec![genesis()]);
    for slot in 1..=60 {
        fixture.write(vec![accepted(slot, &[1; 1000])]);
    }
    drop(fixture);
    let segments = segments(directory.path());
    assert!(segments.len() > 1);
    let original = std::fs::read(&segments[0]).unwrap();
    let file = File::options().write(true).open(&segments[0]).unwrap();
    file.write_all_at(&[!original[20_000]], 20_000).unwrap();
    assert!(matches!(open_error(directory.path()), LogError::Corrupt { .. }));
    file.write_all_at(&original, 0).unwrap();
    open(directory.path());
    std::fs::remove_file(&segments[0]).unwrap();
    let error = open_error(directory.path()).to_string();
    assert!(error.contains("the file is missing"), "{error}");
}

#[test]
fn a_truncated_segment_file_is_corruption() {
    let directory = temp_dir();
    open(directory.path()).write(vec![genesis()]);
    let segment = only_segment(directory.path());
    for bytes in [0, 100, HEADER_BYTES, HEADER_BYTES + 64, SMALL.segment_bytes as usize - 1] {
        let original = std::fs::read(&segment).unwrap();
        File::options().write(true).open(&segment).unwrap().set_len(bytes as u64).unwrap();
        let error = open_error(directory.path());
        assert!(matches!(error, LogError::Corrupt { .. }), "cut to {bytes}: {error}");
        std::fs::write(&segment, original).unwrap();
    }
    open(directory.path());
}

/// Records the writes and syncs on a disk.
#[derive(Default)]
struct RecordingDisk(Mutex<Vec<DiskCall>>);

#[derive(Debug, PartialEq, Eq)]
enum DiskCall {
    Write(u64, Vec<u8>),
    Sync,
    SyncDirectory,
}

impl Faults for RecordingDisk {
    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.lock().unwrap().push(DiskCall::Write(offset, bytes.to_vec()));
        file.write(bytes, offset)
    }

    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        self.0.lock().unwrap().push(DiskCall::Sync);
        file.sync()
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.0.lock().unwrap().push(DiskCall::SyncDirectory);
        Kernel.sync_directory(directory)
    }
}

/// A killed process can leave a block that is readable but not durable. After a failed sync, the
/// block becomes durable only if it is written again.
#[test]
fn recovered_records_are_synced_before_the_log_opens() {
    let last_block = with_last_block(vec![genesis()], vec![accepted(1, b"value")]);
    let recorder = Arc::new(RecordingDisk::default());
    let fixture = try_open(last_block.directory.path(), owner(), faulty(recorder.clone())).unwrap();
    assert_eq!(fixture.recovered.end, LogPosition(2));
    let block = last_block.after[last_block.start..last_block.end].to_vec();
    let expected =
        [DiskCall::Write(last_block.start as u64, block), DiskCall::Sync, DiskCall::SyncDirectory];
    assert_eq!(*recorder.0.lock().unwrap(), expected);
}

/// A disk that skips syncs, for tests that only read back what they wrote.
struct UnsyncedDisk;

impl Faults for UnsyncedDisk {
    fn sync(&self, _file: &dyn Handle) -> io::Result<()> {
        Ok(())
    }

    fn sync_directory(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }
}

/// The repair of a torn tail may be torn itself, at any byte of any of its writes.
#[test]
fn a_crash_during_the_repair_of_a_torn_write_is_recoverable() {
    let earlier = vec![genesis()];
    let last_block = with_last_block(earlier.clone(), vec![accepted(1, &[7; 100])]);
    let file = File::options().write(true).open(&last_block.segment).unwrap();
    // For each torn write, record the writes of its repair. Then apply those writes byte by byte,
    // and recover from each intermediate state.
    for cut in last_block.start + 1..last_block.end {
        let mut torn = last_block.after.clone();
        torn[cut..last_block.end].copy_from_slice(&last_block.before[cut..last_block.end]);
        std::fs::write(&last_block.segment, &torn).unwrap();
        let recorder = Arc::new(RecordingDisk::default());
        drop(try_open(last_block.directory.path(), owner(), faulty(recorder.clone())).unwrap());
        let mut disk = torn;
        for call in recorder.0.lock().unwrap().iter() {
            let DiskCall::Write(offset, bytes) = call else { continue };
            for bytes_written in 0..=bytes.len() {
                if let Some(last) = bytes_written.checked_sub(1) {
                    let at = *offset as usize + last;
                    // If the byte is unchanged, the previous iteration has already tested this
                    // state.
                    if std::mem::replace(&mut disk[at], bytes[last]) == bytes[last] {
                        continue;
                    }
                }
                // Overwrite in place, because ext4 flushes a file that is truncated and rewritten.
                file.write_all_at(&disk, 0).unwrap();
                let reopened =
                    try_open(last_block.directory.path(), owner(), faulty(Arc::new(UnsyncedDisk)));
                let recovered = reopened.unwrap().recovered;
                assert_eq!(recovered, replayed(&earlier), "cut at {cut}, then {bytes_written}");
            }
        }
    }
}
