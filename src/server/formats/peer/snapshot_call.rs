//! The encoding of peer messages that announce and transfer snapshots.
//!
//! These messages are not part of Paxos, and may be lost or duplicated. The receiver of a snapshot
//! therefore accepts a chunk only if its offset equals the number of bytes received so far.

use bytes::Bytes;
use paxos_ssh_core::codec::{DecodeError, decode, encode, share, split};
use paxos_ssh_core::paxos::ballot::Slot;
use serde::{Deserialize, Serialize};

const SNAPSHOT: &str = "message about a snapshot";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

// The *kind* byte identifies the type of a message. These values must differ from the kinds of all
// other peer messages, including those that other modules define.
const REQUEST: u8 = 56;
const CHUNK: u8 = 57;
const HELD: u8 = 58;
/// A chunk with the field `entry_checksums`. It requires version 9 of the peer protocol.
const CHUNK_WITH_CHECKSUMS: u8 = 59;

/// This module decodes the kinds from `FIRST_KIND` to [`LAST_KIND`].
pub(super) const FIRST_KIND: u8 = REQUEST;
pub(super) const LAST_KIND: u8 = CHUNK_WITH_CHECKSUMS;

/// A message about snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotMessage {
    /// Requests a chunk of a snapshot file.
    Ask {
        /// The last slot of the requested snapshot, or `None` for the newest snapshot.
        slot: Option<Slot>,
        /// The file offset of the requested chunk.
        offset: u64,
    },
    /// A chunk of a snapshot file.
    Piece {
        /// The last slot that the snapshot includes.
        slot: Slot,
        /// The size of the whole file, or 0 if the sender has no snapshot.
        file_bytes: u64,
        /// The file offset of this chunk.
        offset: u64,
        /// The CRC32C of `bytes`.
        checksum: u32,
        /// The chunk's data. It is empty if the sender does not have the requested snapshot any
        /// more. In that case, `slot` identifies the sender's newest snapshot.
        bytes: Bytes,
        /// In the first chunk, the checksums of the log entries up to `slot`, as far as the sender
        /// knows them: four bytes each, little-endian. Otherwise empty.
        entry_checksums: Bytes,
    },
    /// Announces that the sender has a durable snapshot.
    ///
    /// This message is also reused for other reports about the sender's store. Those set flags in
    /// the high bits of `slot`, as defined in the `store_claim` module.
    Held {
        /// The last slot that the snapshot includes.
        slot: Slot,
        /// A digest of the store's contents, which nodes compare to detect divergence.
        digest: u64,
    },
}

/// Fields: slot, file size, offset, checksum, data.
#[derive(Serialize, Deserialize)]
struct WireChunk<'a>(u64, u64, u64, u32, #[serde(borrow)] &'a serde_bytes::Bytes);

pub(super) fn encode_snapshot(message: &SnapshotMessage, out: &mut Vec<u8>) {
    match message {
        SnapshotMessage::Ask { slot, offset } => {
            encode(VERSION, REQUEST, &(slot.map(|slot| slot.0), *offset), out);
        }
        SnapshotMessage::Piece { slot, file_bytes, offset, checksum, bytes, entry_checksums } => {
            let bytes = serde_bytes::Bytes::new(bytes);
            let fields = WireChunk(slot.0, *file_bytes, *offset, *checksum, bytes);
            if entry_checksums.is_empty() {
                encode(VERSION, CHUNK, &fields, out);
            } else {
                let fields = (fields, serde_bytes::Bytes::new(entry_checksums));
                encode(VERSION, CHUNK_WITH_CHECKSUMS, &fields, out);
            }
        }
        SnapshotMessage::Held { slot, digest } => {
            encode(VERSION, HELD, &(slot.0, *digest), out);
        }
    }
}

/// Decodes a message. A chunk's data shares the buffer of `input`.
pub(super) fn decode_snapshot(input: &Bytes) -> Result<SnapshotMessage, DecodeError> {
    let (kind, fields) = split(SNAPSHOT, VERSION, input)?;
    let chunk = |WireChunk(slot, file_bytes, offset, checksum, bytes), entry_checksums| {
        let bytes = share(input, bytes);
        SnapshotMessage::Piece {
            slot: Slot(slot),
            file_bytes,
            offset,
            checksum,
            bytes,
            entry_checksums,
        }
    };
    Ok(match kind {
        REQUEST => {
            let (slot, offset): (Option<u64>, u64) = decode(SNAPSHOT, fields)?;
            SnapshotMessage::Ask { slot: slot.map(Slot), offset }
        }
        CHUNK => chunk(decode(SNAPSHOT, fields)?, Bytes::new()),
        CHUNK_WITH_CHECKSUMS => {
            let (fields, checksums): (WireChunk, &serde_bytes::Bytes) = decode(SNAPSHOT, fields)?;
            // Copy the checksums, so that they do not keep the whole chunk in memory.
            chunk(fields, Bytes::copy_from_slice(checksums))
        }
        HELD => {
            let (slot, digest) = decode(SNAPSHOT, fields)?;
            SnapshotMessage::Held { slot: Slot(slot), digest }
        }
        found => return Err(DecodeError::Kind { what: SNAPSHOT, found }),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_keep_their_layout() {
        let slot = Slot(7);
        let chunk = |entry_checksums| SnapshotMessage::Piece {
            slot,
            file_bytes: 9,
            offset: 8,
            checksum: 3,
            bytes: Bytes::from_static(b"x"),
            entry_checksums: Bytes::from_static(entry_checksums),
        };
        let layouts: [(SnapshotMessage, &[u8]); 5] = [
            (SnapshotMessage::Ask { slot: None, offset: 0 }, &[1, 56, 0x92, 0xc0, 0]),
            (SnapshotMessage::Ask { slot: Some(slot), offset: 5 }, &[1, 56, 0x92, 7, 5]),
            (chunk(b""), &[1, 57, 0x95, 7, 9, 8, 3, 0xc4, 1, b'x']),
            (chunk(b"sums"), b"\x01\x3b\x92\x95\x07\x09\x08\x03\xc4\x01x\xc4\x04sums"),
            (SnapshotMessage::Held { slot, digest: 6 }, &[1, 58, 0x92, 7, 6]),
        ];
        for (message, layout) in layouts {
            let mut bytes = Vec::new();
            encode_snapshot(&message, &mut bytes);
            assert_eq!(bytes, layout);
            assert_eq!(decode_snapshot(&Bytes::from(bytes)), Ok(message));
        }
    }
}
