//! Encodes the commands whose first byte, the format version, is 2. (Client commands have format
//! version 1.) The second byte is the kind. There are two groups of kinds: *wrappers* attach
//! metadata to another command, and *internal commands* are proposed by the nodes themselves. Both
//! may be used once the cluster has been upgraded to cluster version 4.
//!
//! A wrapper is a header followed by the unchanged inner command, so unwrapping copies nothing:
//!
//! * Kind 0, *marked*, is stored in the log. Its *mark* identifies the leader that first proposed
//!   the entry, and records how far that leader had applied the log. The inner command may be
//!   empty.
//! * Kind 1, *timed*, is used while a command is sent to the leader. It holds the microseconds
//!   until the client's deadline.
//! * Kind 9, *timed and exclusive*, is like kind 1, but the leader keeps only one command of this
//!   kind in flight at a time. It requires cluster version 5.
//! * Kind 10, *dated*, is stored in the log, directly in front of a write that has a request id. It
//!   holds a replicated time at or before the client's first attempt to send the write. It requires
//!   cluster version 8.
//!
//! The internal commands are stored in the log:
//!
//! * Kind 2 holds the cluster version.
//! * Kind 3 drops stored request ids (idempotency keys), and has no fields.
//! * Kind 4 raises the store's revision to the given revision.
//! * Kind 5 compacts the history of changes, and holds the first revision to keep.
//! * Kind 6 expires leases, and has no fields.
//! * Kind 7 renews a batch of leases. It holds the sending node's *incarnation* (a random id that
//!   changes at each restart), the batch number and the lease ids.
//! * Kind 8 holds a node's id, and that node's memory limit for the history, in bytes. It requires
//!   cluster version 5.

use crate::codec::flat::{self, Flat, flat_struct};
use crate::codec::{DecodeError, decode, encode, split};
use crate::paxos::ballot::{Ballot, ClusterTime, Incarnation, NodeId, ProposalNumber, Slot};
use crate::paxos::configuration::ConfigurationNumber;
use crate::paxos::proposer::mark::{Leadership, Mark};
use crate::store::leases::Renewal;
use crate::store::range::LeaseId;
use crate::store::upkeep::{HistoryLimit, Upkeep};
use bytes::Bytes;
use std::time::Duration;

const COMMAND: &str = "command";

/// The format version. The constants after it are the kinds.
const LAYOUT: u8 = 2;

const MARKED: u8 = 0;
const TIMED: u8 = 1;
const VERSION: u8 = 2;
const DROP_REQUEST_IDS: u8 = 3;
const REVISION_JUMP: u8 = 4;
const COMPACT: u8 = 5;
const EXPIRE_LEASES: u8 = 6;
const RENEWAL: u8 = 7;
const HISTORY_LIMIT: u8 = 8;
const TIMED_EXCLUSIVE: u8 = 9;
const DATED: u8 = 10;

/// The maximum size of a wrapper: the format and kind bytes, and an array of four integers.
pub(super) const WRAPPER_BYTES_MAX: usize = 2 + 1 + 4 * 9;

/// Fields: configuration, ballot, incarnation, applied slot.
struct WireMark(u64, u64, u64, u64);
flat_struct!(WireMark: 0 1 2 3);

/// Splits a marked command into the mark's fields and the inner command.
#[inline]
fn unwrap_mark(input: &[u8]) -> Option<(WireMark, &[u8])> {
    let [LAYOUT, MARKED, rest @ ..] = input else { return None };
    let mut rest = rest;
    Some((WireMark::unpack(&mut rest)?, rest))
}

/// Wraps `command` with `mark`. The command is empty in two cases: in a new leader's first no-op,
/// and in an entry whose only purpose is to advance the cluster's clock.
pub fn marked(mark: Mark, command: &[u8]) -> Bytes {
    let Mark { leadership: Leadership { configuration, ballot }, applied } = mark;
    let fields = WireMark(configuration.0, ballot.number.value(), ballot.incarnation.0, applied.0);
    let mut out = Vec::with_capacity(WRAPPER_BYTES_MAX + command.len());
    flat::encode(LAYOUT, MARKED, &fields, &mut out);
    out.extend_from_slice(command);
    Bytes::from(out)
}

/// Splits a log entry's payload into its mark, if it has one, and the inner command.
#[inline]
pub fn split_mark(input: &[u8]) -> (Option<Mark>, &[u8]) {
    let Some((WireMark(configuration, number, incarnation, applied), command)) = unwrap_mark(input)
    else {
        return (None, input);
    };
    let number = ProposalNumber::from_raw(number);
    let incarnation = Incarnation(incarnation);
    let configuration = ConfigurationNumber(configuration);
    let ballot = Ballot { number, incarnation };
    (
        Some(Mark { leadership: Leadership { configuration, ballot }, applied: Slot(applied) }),
        command,
    )
}

/// Appends a timed wrapper, where `left` is the time until the client's deadline. The caller then
/// appends the inner command.
pub(super) fn begin_timed(left: Duration, out: &mut Vec<u8>) {
    flat::encode(LAYOUT, TIMED, &u64::try_from(left.as_micros()).unwrap_or(u64::MAX), out);
}

/// Returns the time until the client's deadline, if the command is timed, and the inner command.
pub fn split_time_left(input: &[u8]) -> (Option<Duration>, &[u8]) {
    let [LAYOUT, TIMED | TIMED_EXCLUSIVE, fields @ ..] = input else { return (None, input) };
    let mut rest = fields;
    match u64::unpack(&mut rest) {
        Some(micros) => (Some(Duration::from_micros(micros)), rest),
        None => (None, input),
    }
}

/// Makes a timed command exclusive. The leader proposes an exclusive command only after all earlier
/// exclusive commands have been applied.
pub fn mark_exclusive(command: Bytes) -> Bytes {
    let mut command = Vec::from(command);
    if let [LAYOUT, kind @ TIMED, ..] = &mut command[..] {
        *kind = TIMED_EXCLUSIVE;
    }
    command.into()
}

/// Returns whether the command is exclusive; see [`mark_exclusive`].
pub(crate) fn is_exclusive(input: &[u8]) -> bool {
    input.starts_with(&[LAYOUT, TIMED_EXCLUSIVE])
}

/// Appends a dated wrapper. The caller then appends the inner command.
pub(super) fn begin_dated(sent_after: ClusterTime, out: &mut Vec<u8>) {
    flat::encode(LAYOUT, DATED, &sent_after.0, out);
}

/// Splits a command into the time in its dated wrapper, if it has one, and the inner command. Any
/// other wrapper must have been removed.
#[inline]
pub fn split_sent_after(input: &[u8]) -> (Option<ClusterTime>, &[u8]) {
    let [LAYOUT, DATED, fields @ ..] = input else { return (None, input) };
    let mut rest = fields;
    match u64::unpack(&mut rest) {
        Some(nanos) => (Some(ClusterTime(nanos)), rest),
        None => (None, input),
    }
}

/// Returns the command without its wrappers.
#[inline]
pub(super) fn unwrapped(input: &[u8]) -> &[u8] {
    let inner = match input.get(1) {
        Some(&(TIMED | TIMED_EXCLUSIVE)) => split_time_left(input).1,
        _ => unwrap_mark(input).map_or(input, |(_, command)| command),
    };
    split_sent_after(inner).1
}

/// Encodes an internal command (`Upkeep`) as the payload of a log entry.
pub fn encode_upkeep(upkeep: Upkeep) -> Bytes {
    let mut out = Vec::new();
    match upkeep {
        Upkeep::Version(version) => encode(LAYOUT, VERSION, &version, &mut out),
        Upkeep::DropRequestIds => encode(LAYOUT, DROP_REQUEST_IDS, &(), &mut out),
        Upkeep::RevisionJump(to) => encode(LAYOUT, REVISION_JUMP, &to, &mut out),
        Upkeep::Compact(keep_from) => encode(LAYOUT, COMPACT, &keep_from, &mut out),
        Upkeep::HistoryLimit(HistoryLimit { node, bytes }) => {
            encode(LAYOUT, HISTORY_LIMIT, &(node.0, bytes), &mut out)
        }
        Upkeep::EndLeases => encode(LAYOUT, EXPIRE_LEASES, &(), &mut out),
    }
    Bytes::from(out)
}

/// Encodes a batch of lease renewals for the leader. `left` is the time until the deadline.
pub fn encode_renewal(renewal: &Renewal, left: Duration) -> Bytes {
    let leases: Vec<i64> = renewal.leases.iter().map(|id| id.0).collect();
    let mut out = Vec::new();
    begin_timed(left, &mut out);
    encode(LAYOUT, RENEWAL, &(renewal.batch.0, renewal.batch.1, leases), &mut out);
    Bytes::from(out)
}

/// Returns whether the command is a lease renewal, without decoding its fields.
pub(crate) fn is_renewal(input: &[u8]) -> bool {
    unwrapped(input).starts_with(&[LAYOUT, RENEWAL])
}

/// Decodes a lease renewal. Returns `None` for any other command.
pub fn decode_renewal(input: &[u8]) -> Option<Renewal> {
    let fields = unwrapped(input).strip_prefix(&[LAYOUT, RENEWAL])?;
    let (incarnation, number, leases): (u64, u64, Vec<i64>) = decode(COMMAND, fields).ok()?;
    Some(Renewal {
        batch: (incarnation, number),
        leases: leases.into_iter().map(LeaseId).collect(),
    })
}

/// Returns the leases that a command renews, or `None` if it is not a renewal.
pub fn renewed_leases(input: &[u8]) -> Option<Vec<LeaseId>> {
    decode_renewal(input).map(|renewal| renewal.leases)
}

/// Decodes an internal command, with or without a mark.
///
/// # Errors
/// Fails if the input is not a valid `Upkeep` command.
pub fn decode_upkeep(input: &[u8]) -> Result<Upkeep, DecodeError> {
    match split(COMMAND, LAYOUT, unwrapped(input))? {
        (VERSION, fields) => decode(COMMAND, fields).map(Upkeep::Version),
        (DROP_REQUEST_IDS, fields) => decode(COMMAND, fields).map(|()| Upkeep::DropRequestIds),
        (REVISION_JUMP, fields) => decode(COMMAND, fields).map(Upkeep::RevisionJump),
        (COMPACT, fields) => decode(COMMAND, fields).map(Upkeep::Compact),
        (EXPIRE_LEASES, fields) => decode(COMMAND, fields).map(|()| Upkeep::EndLeases),
        (HISTORY_LIMIT, fields) => decode(COMMAND, fields)
            .map(|(node, bytes)| Upkeep::HistoryLimit(HistoryLimit { node: NodeId(node), bytes })),
        (found, _) => Err(DecodeError::Kind { what: COMMAND, found }),
    }
}

/// Encodes the command that raises the store's revision to `to` after a disaster recovery.
pub fn revision_jump(to: u64) -> Bytes {
    encode_upkeep(Upkeep::RevisionJump(to))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(number: u64) -> Mark {
        let ballot =
            Ballot { number: ProposalNumber::from_raw(number), incarnation: Incarnation(7) };
        let leadership = Leadership { configuration: ConfigurationNumber(2), ballot };
        Mark { leadership, applied: Slot(number) }
    }

    #[test]
    fn the_layouts_stay() {
        assert_eq!(marked(mark(101), b"\x01x")[..], *b"\x02\x00\x94\x02\x65\x07\x65\x01x");
        assert_eq!(encode_upkeep(Upkeep::Version(4))[..], *b"\x02\x02\x04");
        assert_eq!(encode_upkeep(Upkeep::DropRequestIds)[..], *b"\x02\x03\xc0");
        assert_eq!(revision_jump(256)[..], *b"\x02\x04\xcd\x01\x00");
        assert_eq!(encode_upkeep(Upkeep::Compact(9))[..], *b"\x02\x05\x09");
        assert_eq!(encode_upkeep(Upkeep::EndLeases)[..], *b"\x02\x06\xc0");
        let limit = Upkeep::HistoryLimit(HistoryLimit { node: NodeId(3), bytes: 9 });
        assert_eq!(encode_upkeep(limit)[..], *b"\x02\x08\x92\x03\x09");
        assert_eq!(decode_upkeep(&encode_upkeep(limit)), Ok(limit));
        let renewal = Renewal { batch: (1, 2), leases: vec![LeaseId(3), LeaseId(-1)] };
        let timed = encode_renewal(&renewal, Duration::from_micros(99));
        assert_eq!(timed[..], *b"\x02\x01\x63\x02\x07\x93\x01\x02\x92\x03\xff");
        assert_eq!(decode_renewal(&timed), Some(renewal));
    }

    #[test]
    fn wrappers_give_back_what_they_hold() {
        for command in [&b""[..], b"\x01\x02abc", &revision_jump(9)] {
            let wrapped = marked(mark(u64::MAX), command);
            assert!(wrapped.len() <= command.len() + WRAPPER_BYTES_MAX);
            assert_eq!(split_mark(&wrapped), (Some(mark(u64::MAX)), command));
            assert_eq!(split_mark(command), (None, command));
            let mut timed = Vec::new();
            begin_timed(Duration::from_secs(5), &mut timed);
            timed.extend_from_slice(command);
            assert_eq!(split_time_left(&timed), (Some(Duration::from_secs(5)), command));
            assert_eq!([unwrapped(&wrapped), unwrapped(&timed), unwrapped(command)], [command; 3]);
            let large = mark_exclusive(timed.clone().into());
            assert_eq!(split_time_left(&large), split_time_left(&timed));
            assert_eq!(unwrapped(&large), command);
            assert_eq!([is_exclusive(&large), is_exclusive(&timed)], [true, false]);
        }
    }

    #[test]
    fn a_dated_command_is_found_inside_the_other_wrappers() {
        let mut dated = Vec::new();
        begin_dated(ClusterTime(256), &mut dated);
        assert_eq!(split_sent_after(&dated[..4]).0, None);
        dated.extend_from_slice(b"\x01x");
        assert_eq!(dated, b"\x02\x0a\xcd\x01\x00\x01x");
        assert_eq!(split_sent_after(&dated), (Some(ClusterTime(256)), &b"\x01x"[..]));
        let mut timed = Vec::new();
        begin_timed(Duration::from_secs(5), &mut timed);
        timed.extend_from_slice(&dated);
        for wrapped in [&dated[..], &timed, &marked(mark(1), &dated)] {
            assert_eq!(unwrapped(wrapped), b"\x01x");
        }
    }

    #[test]
    fn a_cut_mark_is_none() {
        let whole = marked(mark(u64::MAX), b"");
        for end in 0..whole.len() {
            assert_eq!(split_mark(&whole[..end]).0, None);
        }
    }
}
