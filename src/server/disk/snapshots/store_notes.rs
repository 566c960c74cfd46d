//! Persists what a node has learned about its store's consistency with other nodes.
//!
//! Nodes compare digests of their stores to detect divergence. Across restarts, a node must
//! remember which peers' stores differ from its own. It must also remember whether its store is a
//! *copy*, meaning that it was loaded from a peer's snapshot. A copy inherits any corruption of its
//! source, so agreement between the two proves nothing.
//!
//! The file is in the snapshot directory, and exists only while there is something to record.
//!
//! ```text
//! file   "PAXOSCMP" | slot u64 | source u64 | peer u64 | slot u64 | … | crc32c u32
//! ```
//!
//! All integers are little-endian. The first `slot` and `source` identify the copied snapshot, and
//! are 0 if the store is not a copy. Each following pair names a peer whose store differs, and the
//! slot at which the stores were compared. The highest bit of that slot is set if the peer's store
//! was not a copy.

use super::folder::{SnapshotFolder, failed};
use super::reader::SnapshotError;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_interface::log::warn;
use std::collections::{BTreeMap, BTreeSet};

const MAGIC: [u8; 8] = *b"PAXOSCMP";

const NAME: &str = "comparison";

/// The file's temporary name while it is written.
const WRITTEN: &str = "comparison-written";

/// The size limit of the file. It is twice the size needed for the largest cluster, at 16 bytes per
/// member.
const FILE_BYTES_MAX: u64 = 128 << 10;

/// The bit in a peer's encoded slot that marks the peer as one of [`StoreNotes::originals`].
const ORIGINAL: u64 = 1 << 63;

/// The origin of a store, and the stores from which it differs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoreNotes {
    /// The slot of the snapshot that was copied, and the peer that it came from.
    pub(crate) copy: Option<(Slot, NodeId)>,
    /// The peers whose stores differ from this store, each with the slot at which they were
    /// compared. The entries are kept until a majority of the stores have the same digest as this
    /// store.
    pub(crate) differing: BTreeMap<NodeId, Slot>,
    /// The peers in `differing` whose stores were not copies at the time of the comparison.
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
        if crc32c::crc32c(content) != u32::from_le_bytes(*checksum) {
            return None;
        }
        let (words, _) = content.strip_prefix(&MAGIC)?.as_chunks::<8>();
        let mut pairs = words.as_chunks::<2>().0.iter().map(|pair| pair.map(u64::from_le_bytes));
        let [slot, source] = pairs.next()?;
        let originals = pairs.clone().filter(|[_, slot]| slot & ORIGINAL != 0);
        Some(StoreNotes {
            copy: (slot > 0).then_some((Slot(slot), NodeId(source))),
            originals: originals.map(|[peer, _]| NodeId(peer)).collect(),
            differing: pairs.map(|[peer, slot]| (NodeId(peer), Slot(slot & !ORIGINAL))).collect(),
        })
    }

    /// Reads the notes from `folder`. If the file is damaged, the store is assumed to be a copy
    /// from an unknown peer. The list of differing peers is then lost, but the next digest
    /// comparison rebuilds it.
    pub(crate) fn read(folder: &SnapshotFolder) -> Result<StoreNotes, SnapshotError> {
        let path = folder.directory.join(NAME);
        let Some(bytes) = folder.read_small(&path, FILE_BYTES_MAX)? else {
            return Ok(StoreNotes::default());
        };
        Ok(StoreNotes::decode(&bytes).unwrap_or_else(|| {
            warn!(path = %path.display(), "a file is damaged; check this node's disk");
            // The slot and the source are placeholders. They only mark the store as a copy.
            StoreNotes { copy: Some((Slot(1), NodeId(u64::MAX))), ..StoreNotes::default() }
        }))
    }

    /// Durably replaces the folder's notes.
    pub(crate) fn write(&self, folder: &SnapshotFolder) -> Result<(), SnapshotError> {
        let path = folder.directory.join(NAME);
        if *self == StoreNotes::default() {
            folder.remove(&path);
        } else {
            folder.replace(&path, WRITTEN, &self.encode())?;
        }
        folder.storage.sync_directory(&folder.directory).map_err(failed("sync", &path))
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
