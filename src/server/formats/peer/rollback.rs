//! The encoding of the rollback check, which detects that a node's log has reverted to an older
//! state, for example because a disk image was restored.
//!
//! A node sends this message to an acceptor. It holds the highest pledge (promise or vote) that the
//! node has received from that acceptor. If the acceptor does not find the pledge in its own log,
//! it must stop voting.

use crate::formats::log::entry::WireBallot;
use paxos_ssh_core::codec::{DecodeError, decode, encode, split};
use paxos_ssh_core::paxos::ballot::{Slot, VoterGeneration};
use paxos_ssh_core::paxos::rollback::HighestPledge;
use serde::{Deserialize, Serialize};

const ROLLBACK_CHECK: &str = "rollback check";

/// The format version. There is only one so far.
const VERSION: u8 = 1;

/// The kind byte, which must be unique among all peer messages.
pub(super) const KIND: u8 = 48;

/// Fields: the receiver's voter generation (the id of its log), ballot, last accepted slot.
#[derive(Serialize, Deserialize)]
struct WireRollbackCheck(u64, WireBallot, u64);

pub(super) fn encode_rollback_check(seen: HighestPledge, out: &mut Vec<u8>) {
    let HighestPledge { generation, ballot, last } = seen;
    encode(VERSION, KIND, &WireRollbackCheck(generation.0, ballot.into(), last.0), out);
}

pub(super) fn decode_rollback_check(input: &[u8]) -> Result<HighestPledge, DecodeError> {
    let (kind, fields) = split(ROLLBACK_CHECK, VERSION, input)?;
    if kind != KIND {
        return Err(DecodeError::Kind { what: ROLLBACK_CHECK, found: kind });
    }
    let WireRollbackCheck(generation, ballot, last) = decode(ROLLBACK_CHECK, fields)?;
    let generation = VoterGeneration(generation);
    Ok(HighestPledge { generation, ballot: ballot.into(), last: Slot(last) })
}
