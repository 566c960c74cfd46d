//! What a node must still know of its store after a restart: from which peer it was copied, and
//! from which stores it differs. The file lies beside the snapshots as long as there is anything to
//! note.
//!
//! ```text
//! file   "PAXOSCMP" | slot u64 | source u64 | peer u64 | slot u64 | … | crc32c u32
//! ```
//! All integers are little-endian. The first slot is 0 if the store is not a copy. A peer's slot
//! has its highest bit set if that peer's store was not a copy.

use super::folder::{SnapshotFolder, failed};
use super::reader::SnapshotError;
use crate::paxos::ballot::{NodeId, Slot};
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const MAGIC: [u8; 8] = *b"PAXOSCMP";

const NAME: &str = "comparison";

/// The file's temporary name while it is written.
const WRITTEN: &str = "comparison-written";

/// No file is longer: 16 bytes for each member that a cluster can have, and as much to spare.
const FILE_BYTES_MAX: u64 = 128 << 10;

/// In a peer's slot: see [`StoreNotes::originals`].
const ORIGINAL: u64 = 1 << 63;

/// The origin of a store, and the stores from which it differs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreNotes {
    /// The slot of the snapshot that was copied, and the peer that it came from.
    pub(crate) copy: Option<(Slot, NodeId)>,
    /// The peers whose store differs while no majority backs this one, and at which slot.
    pub(crate) differing: BTreeMap<NodeId, Slot>,
    /// Those of them whose store was not a copy then.
    pub(crate) originals: BTreeSet<NodeId>,
}

impl StoreNotes {
    fn encode(&self) -> Vec<u8> {
        let copy = self.copy.map_or([0, 0], |(slot, source)| [slot.0, source.0]);
        let flag = |peer| if self.originals.contains(peer) { ORIGINAL } else { 0 };
        let differing = self.differing.iter().flat_map(|(id, slot)| [id.0, slot.0 | flag(id)]);
        let mut bytes = MAGIC.to_vec();
        bytes.extend(copy.into_iter().chain(differing).flat_map(u64::to_le_bytes));
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<StoreNotes> {
        let (content, checksum) = bytes.split_last_chunk::<4>()?;
        let is_whole = crc32c::crc32c(content) == u32::from_le_bytes(*checksum);
        let (words, _) = content.strip_prefix(&MAGIC).filter(|_| is_whole)?.as_chunks::<8>();
        let mut pairs = words.as_chunks::<2>().0.iter().map(|pair| pair.map(u64::from_le_bytes));
        let [slot, source] = pairs.next()?;
        let originals = pairs.clone().filter(|[_, slot]| slot & ORIGINAL != 0);
        Some(StoreNotes {
            copy: (slot > 0).then_some((Slot(slot), NodeId(source))),
            originals: originals.map(|[peer, _]| NodeId(peer)).collect(),
            differing: pairs.map(|[peer, slot]| (NodeId(peer), Slot(slot & !ORIGINAL))).collect(),
        })
    }

    /// Reads the notes in the folder. If they are damaged, the store counts as a copy of an unknown
    /// peer, and the next digests of the peers show the differences again.
    pub(crate) fn read(folder: &SnapshotFolder) -> Result<StoreNotes, SnapshotError> {
        let path = folder.directory.join(NAME);
        let file = match folder.storage.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(StoreNotes::default());
            }
            opened => opened.map_err(failed("open", &path))?,
        };
        let length = file.length().map_err(failed("measure", &path))?;
        let mut bytes = vec![0; length.min(FILE_BYTES_MAX) as usize];
        let notes = file.read(&mut bytes, 0).ok().and_then(|()| StoreNotes::decode(&bytes));
        Ok(notes.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "a file is damaged; check this node's disk");
            StoreNotes { copy: Some((Slot(1), NodeId(u64::MAX))), ..StoreNotes::default() }
        }))
    }

    /// Durably replaces the folder's notes.
    pub(crate) fn write(&self, folder: &SnapshotFolder) -> Result<(), SnapshotError> {
        let path = folder.directory.join(NAME);
        if *self == StoreNotes::default() {
            folder.remove(&path);
        } else {
            let file = folder.create(WRITTEN)?;
            let written = file.write(&self.encode(), 0).and_then(|()| file.sync());
            written.map_err(failed("write", &path))?;
            let renamed = folder.storage.rename(&folder.directory.join(WRITTEN), &path);
            renamed.map_err(failed("name", &path))?;
        }
        folder.storage.sync_directory(&folder.directory).map_err(failed("make durable", &path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notes_round_trip_and_damage_is_detected() {
        let differing = BTreeMap::from([(NodeId(3), Slot(9)), (NodeId(4), Slot(9))]);
        let originals = BTreeSet::from([NodeId(4)]);
        let notes = StoreNotes { copy: Some((Slot(7), NodeId(2))), differing, originals };
        let bytes = notes.encode();
        assert_eq!(bytes[8..56], [7, 2, 3, 9, 4, 9 | ORIGINAL].map(u64::to_le_bytes).concat());
        assert_eq!(StoreNotes::decode(&bytes), Some(notes));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(StoreNotes::decode(&damaged), None, "byte {at}");
            assert_eq!(StoreNotes::decode(&bytes[..at]), None, "cut at byte {at}");
        }
    }
}
