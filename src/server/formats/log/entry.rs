//! The encoding of log entries, ballots and votes, shared by peer messages and on-disk records.
//!
//! An entry has its own format version and kind, separate from those of the enclosing message. This
//! is needed because an entry stays in the log: after an upgrade, a node may send an old entry
//! inside a message of a newer format.

use super::configuration::WireConfiguration;
use bytes::Bytes;
use paxos_ssh_core::codec::flat::flat_struct;
use paxos_ssh_core::codec::{DecodeError, decode, share};
use paxos_ssh_core::paxos::ballot::{Ballot, ClusterTime, Incarnation, ProposalNumber, Slot};
use paxos_ssh_core::paxos::message::{Entry, Payload, Vote};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::sync::Arc;

const ENTRY: &str = "log entry";

/// The format version of entries. There is only one so far.
const ENTRY_VERSION: u8 = 1;

const NOOP: u8 = 0;
const COMMAND: u8 = 1;
const CONFIGURATION: u8 = 2;
const TRUNCATION_POINT: u8 = 3;

/// Fields: proposal number, the proposer's incarnation (a random id that changes at each restart).
#[derive(Serialize, Deserialize)]
pub(crate) struct WireBallot(u64, u64);
flat_struct!(WireBallot: 0 1);

/// Fields: format version, kind, timestamp in nanoseconds, payload.
///
/// The payload depends on the kind:
///
/// * No-op: empty.
/// * Command: the raw bytes of the command.
/// * Configuration: the configuration, encoded as MessagePack.
/// * Truncation point: the slot below which log entries may be deleted, encoded as MessagePack.
#[derive(Serialize, Deserialize)]
pub(crate) struct WireEntry<'a>(u8, u8, u64, #[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>);
flat_struct!(WireEntry<'a>: 0 1 2 3);

/// Fields: slot, ballot, entry.
#[derive(Serialize, Deserialize)]
pub(crate) struct WireVote<'a>(u64, WireBallot, #[serde(borrow)] WireEntry<'a>);
flat_struct!(WireVote<'a>: 0 1 2);

impl From<Ballot> for WireBallot {
    fn from(ballot: Ballot) -> WireBallot {
        WireBallot(ballot.number.value(), ballot.incarnation.0)
    }
}

impl From<WireBallot> for Ballot {
    fn from(WireBallot(number, incarnation): WireBallot) -> Ballot {
        Ballot { number: ProposalNumber::from_raw(number), incarnation: Incarnation(incarnation) }
    }
}

impl<'a> From<&'a Entry<Bytes>> for WireEntry<'a> {
    #[inline]
    fn from(entry: &'a Entry<Bytes>) -> WireEntry<'a> {
        let (kind, payload) = match &entry.payload {
            Payload::Noop => (NOOP, Cow::Borrowed(&[][..])),
            Payload::Command(command) => (COMMAND, Cow::Borrowed(&command[..])),
            Payload::Configuration(configuration) => {
                (CONFIGURATION, Cow::Owned(packed(&WireConfiguration::from(configuration))))
            }
            Payload::TruncationPoint(slot) => (TRUNCATION_POINT, Cow::Owned(packed(&slot.0))),
        };
        WireEntry(ENTRY_VERSION, kind, entry.stamp.0, payload)
    }
}

fn packed(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("writing to memory cannot fail")
}

impl WireEntry<'_> {
    /// Validates the entry and converts it to an `Entry`. `input` is the buffer from which the
    /// entry was decoded. The payload of a command refers to that buffer instead of being copied.
    pub(crate) fn check(self, input: &Bytes) -> Result<Arc<Entry<Bytes>>, DecodeError> {
        let WireEntry(version, kind, stamp, payload) = self;
        if version != ENTRY_VERSION {
            let known = ENTRY_VERSION;
            return Err(DecodeError::Version { what: ENTRY, found: version, known });
        }
        let payload = match kind {
            NOOP if payload.is_empty() => Payload::Noop,
            NOOP => return Err(DecodeError::Trailing { what: ENTRY }),
            COMMAND => Payload::Command(match payload {
                Cow::Borrowed(command) => share(input, command),
                Cow::Owned(command) => Bytes::from(command),
            }),
            CONFIGURATION => {
                Payload::Configuration(decode::<WireConfiguration>(ENTRY, &payload)?.check()?)
            }
            TRUNCATION_POINT => Payload::TruncationPoint(Slot(decode(ENTRY, &payload)?)),
            found => return Err(DecodeError::Kind { what: ENTRY, found }),
        };
        Ok(Arc::new(Entry { stamp: ClusterTime(stamp), payload }))
    }
}

impl<'a> From<&'a Vote<Bytes>> for WireVote<'a> {
    #[inline]
    fn from(vote: &'a Vote<Bytes>) -> WireVote<'a> {
        WireVote(vote.slot.0, vote.ballot.into(), WireEntry::from(&*vote.entry))
    }
}

impl WireVote<'_> {
    pub(crate) fn check(self, input: &Bytes) -> Result<Vote<Bytes>, DecodeError> {
        let WireVote(slot, ballot, entry) = self;
        Ok(Vote { slot: Slot(slot), ballot: ballot.into(), entry: entry.check(input)? })
    }
}
