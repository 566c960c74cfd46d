//! Keeps the checksums of a snapshot's last log entries in a file next to the snapshot. With them,
//! a node that starts from the snapshot can still compare its history with a peer's.
//!
//! ```text
//! file   "PAXOSSUM" | cluster id u128 | slot u64 | time u64 | checksum u32 | … | crc32c u32
//! ```
//!
//! All integers are little-endian. The last checksum is that of `slot`. The cluster id, the slot
//! and the replicated time must match the snapshot's head, so that a file that has outlived its
//! snapshot is never used with another one. The file is optional: a snapshot is valid without it.

use super::SnapshotHead;
use super::folder::{SNAPSHOT, SnapshotFolder, failed};
use super::reader::SnapshotError;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_interface::log::warn;
use std::path::{Path, PathBuf};

const MAGIC: [u8; 8] = *b"PAXOSSUM";

const EXTENSION: &str = "checksums";

/// The file's temporary name while it is written.
const WRITTEN: &str = "checksums-written";

/// The size limit of the file, several times the size that a node writes.
const FILE_BYTES_MAX: u64 = 4 << 20;

fn header(head: &SnapshotHead) -> Vec<u8> {
    let (slot, time) = (head.point.slot.0.to_le_bytes(), head.time.0.to_le_bytes());
    [&MAGIC[..], &head.cluster.0.to_le_bytes(), &slot, &time].concat()
}

fn encode(head: &SnapshotHead) -> Vec<u8> {
    let mut bytes = header(head);
    bytes.extend_from_slice(&head.entry_checksums);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

fn decode(head: &SnapshotHead, bytes: &[u8]) -> Option<Bytes> {
    let (content, checksum) = bytes.split_last_chunk::<4>()?;
    let is_intact = crc32c::crc32c(content) == u32::from_le_bytes(*checksum);
    content.strip_prefix(&header(head)[..]).filter(|_| is_intact).map(Bytes::copy_from_slice)
}

pub(super) fn path(folder: &SnapshotFolder, slot: Slot) -> PathBuf {
    folder.path(slot).with_extension(EXTENSION)
}

/// Writes the head's checksums, if it has any. Call this just before the snapshot is committed,
/// which makes the file's name durable too.
pub(super) fn write(folder: &SnapshotFolder, head: &SnapshotHead) -> Result<(), SnapshotError> {
    if head.entry_checksums.is_empty() {
        return Ok(());
    }
    folder.replace(&path(folder, head.point.slot), WRITTEN, &encode(head))
}

/// Reads the checksums of the snapshot with this head. They are empty if the file is missing or
/// unusable.
pub(super) fn read(folder: &SnapshotFolder, head: &SnapshotHead) -> Result<Bytes, SnapshotError> {
    let path = path(folder, head.point.slot);
    let Some(bytes) = folder.read_small(&path, FILE_BYTES_MAX)? else { return Ok(Bytes::new()) };
    Ok(decode(head, &bytes).unwrap_or_else(|| {
        warn!(path = %path.display(), "ignoring a file that is damaged or outdated");
        Bytes::new()
    }))
}

/// Removes the files whose snapshot is gone.
pub(super) fn remove_orphans(folder: &SnapshotFolder) -> Result<(), SnapshotError> {
    let directory = &folder.directory;
    let names = folder.storage.list(directory).map_err(failed("list", directory))?;
    for name in names.iter().map(Path::new) {
        let snapshot = name.with_extension(SNAPSHOT).into_os_string();
        if name.extension().is_some_and(|it| it == EXTENSION) && !names.contains(&snapshot) {
            folder.remove(&directory.join(name));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use paxos_ssh_core::paxos::ballot::{ClusterId, ClusterTime};
    use paxos_ssh_core::paxos::snapshot::SnapshotPoint;

    /// A file as its first release wrote it.
    const SAMPLE: &[u8] = b"PAXOSSUM\x05\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\
        \x07\0\0\0\0\0\0\0\x06\0\0\0\0\0\0\0sum6sum7\xe3\xe6\x71\x84";

    #[test]
    fn the_file_keeps_its_layout_and_fits_only_its_own_snapshot() {
        let head = SnapshotHead {
            cluster: ClusterId(5),
            point: SnapshotPoint { slot: Slot(7), configurations: Vec::new() },
            time: ClusterTime(6),
            cluster_version: 8,
            bundles: Vec::new(),
            counted: 0,
            entry_checksums: Bytes::from_static(b"sum6sum7"),
        };
        assert_eq!(encode(&head), SAMPLE);
        assert_eq!(decode(&head, SAMPLE), Some(head.entry_checksums.clone()));
        assert_eq!(decode(&SnapshotHead { time: ClusterTime(9), ..head.clone() }, SAMPLE), None);
        for at in 0..SAMPLE.len() {
            let mut damaged = SAMPLE.to_vec();
            damaged[at] ^= 1;
            assert_eq!(decode(&head, &damaged), None, "byte {at}");
            assert_eq!(decode(&head, &SAMPLE[..at]), None, "cut at byte {at}");
        }
    }
}
