//! Layout of messages between nodes about snapshots.
//!
//! None of this is part of the protocol. Messages may get lost or come twice; a piece that does not
//! continue the received data is dropped.

use crate::paxos::ballot::Slot;
use crate::wire::{DecodeError, decode, encode, share, split};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

const SNAPSHOT: &str = "message about a snapshot";

/// The one layout there is so far.
const VERSION: u8 = 1;

// Kinds share their byte with the messages of the protocol, the calls to a store and the traces.
const ASK: u8 = 56;
const PIECE: u8 = 57;
const HELD: u8 = 58;

/// Kinds from here to [`LAST_KIND`] are about snapshots.
pub(super) const FIRST_KIND: u8 = ASK;
pub(super) const LAST_KIND: u8 = HELD;

/// A message about snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SnapshotMessage {
    /// Requests a part of a snapshot.
    Ask {
        /// The last slot of the wanted snapshot; none for the newest.
        slot: Option<Slot>,
        /// The first byte wanted.
        offset: u64,
    },
    /// A part of a snapshot's file.
    Piece {
        /// The last slot that the snapshot includes.
        slot: Slot,
        /// How long the whole file is; zero if the sender has no snapshot.
        file_bytes: u64,
        /// Where the piece begins.
        offset: u64,
        /// The CRC32C of the bytes.
        checksum: u32,
        /// Empty if the sender has no such snapshot any more; `slot` is then that of its newest.
        bytes: Bytes,
    },
    /// The sender has a durable snapshot; see `store_claim` for what else it can say.
    Held {
        /// The last slot that it includes.
        slot: Slot,
        /// Equal on all nodes whose stores are equal.
        digest: u64,
    },
}

/// slot, file bytes, offset, checksum, bytes.
#[derive(Serialize, Deserialize)]
struct WirePiece<'a>(u64, u64, u64, u32, #[serde(borrow)] &'a serde_bytes::Bytes);

pub(super) fn encode_snapshot(message: &SnapshotMessage, out: &mut Vec<u8>) {
    match message {
        SnapshotMessage::Ask { slot, offset } => {
            encode(VERSION, ASK, &(slot.map(|slot| slot.0), *offset), out);
        }
        SnapshotMessage::Piece { slot, file_bytes, offset, checksum, bytes } => {
            let bytes = serde_bytes::Bytes::new(bytes);
            let fields = WirePiece(slot.0, *file_bytes, *offset, *checksum, bytes);
            encode(VERSION, PIECE, &fields, out);
        }
        SnapshotMessage::Held { slot, digest } => {
            encode(VERSION, HELD, &(slot.0, *digest), out);
        }
    }
}

/// Reads a message back. A piece stays a slice of `input`.
pub(super) fn decode_snapshot(input: &Bytes) -> Result<SnapshotMessage, DecodeError> {
    let (kind, fields) = split(SNAPSHOT, VERSION, input)?;
    Ok(match kind {
        ASK => {
            let (slot, offset): (Option<u64>, u64) = decode(SNAPSHOT, fields)?;
            SnapshotMessage::Ask { slot: slot.map(Slot), offset }
        }
        PIECE => {
            let WirePiece(slot, file_bytes, offset, checksum, bytes) = decode(SNAPSHOT, fields)?;
            let (slot, bytes) = (Slot(slot), share(input, bytes));
            SnapshotMessage::Piece { slot, file_bytes, offset, checksum, bytes }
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
        let (slot, bytes) = (Slot(7), Bytes::from_static(b"x"));
        let piece = SnapshotMessage::Piece { slot, file_bytes: 9, offset: 8, checksum: 3, bytes };
        let layouts: [(SnapshotMessage, &[u8]); 4] = [
            (SnapshotMessage::Ask { slot: None, offset: 0 }, &[1, 56, 0x92, 0xc0, 0]),
            (SnapshotMessage::Ask { slot: Some(slot), offset: 5 }, &[1, 56, 0x92, 7, 5]),
            (piece, &[1, 57, 0x95, 7, 9, 8, 3, 0xc4, 1, b'x']),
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
