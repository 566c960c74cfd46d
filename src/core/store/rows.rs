//! The binary layout of the rows that the store keeps in its storage engine.
//!
//! Numbers are big-endian, so that keys sort numerically. Only this module encodes these rows. A
//! row that cannot be decoded therefore means that the engine has corrupted it, and the store
//! panics.

use super::command::SessionId;
use super::engine::ReadEngine;
use super::engine::Space;
use super::leases;
use super::outcome::code::OutcomeCode;
use super::range::{Item, KeyValue, LeaseId};
use crate::paxos::ballot::{Ballot, ClusterTime, Incarnation, ProposalNumber, Slot};
use crate::paxos::configuration::ConfigurationNumber;
use crate::paxos::proposer::mark::Leadership;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The version of the row format, which is stored in the meta row. This module cannot read rows of
/// any other version, so changing the format requires converting existing rows.
const ROWS_VERSION: u8 = 1;

/// The key of the *meta row*, which holds a `Meta` and is updated for every applied slot. This key
/// and the other `*_KEY` constants belong to `Space::Meta`.
pub(super) const META_KEY: Bytes = Bytes::from_static(b"meta");

/// The key of the row that holds the most recently published trust bundle.
pub(super) const BUNDLE_KEY: Bytes = Bytes::from_static(b"bundle");

/// The key of the row that records when the store started to save a timestamp with each request ID.
pub(super) const IDS_TIMED_KEY: Bytes = Bytes::from_static(b"ids timed");

/// The key of the row that holds the time at which the newest of the dropped request IDs was used.
/// Used at cluster version 8 and later.
pub(super) const IDS_DROPPED_KEY: Bytes = Bytes::from_static(b"ids dropped");

/// The key of the row that holds the latest leader term seen in the log. Used at cluster version 4
/// and later.
pub(super) const LEADERSHIP_KEY: Bytes = Bytes::from_static(b"leadership");

/// The key of the row that holds the memory limit for the history of changes, and the ID of the
/// node that set the limit. Used at cluster version 5 and later.
pub(super) const HISTORY_LIMIT_KEY: Bytes = Bytes::from_static(b"history limit");

/// Each completed import is recorded in a row. The row's key is this constant, followed by the key
/// prefix that was imported. Used at cluster version 5 and later.
pub(super) const IMPORTED_KEY: Bytes = Bytes::from_static(b"imported ");

/// The size of an encoded leader term: configuration number, proposal number and incarnation.
const LEADERSHIP_BYTES: usize = 3 * 8;

/// The size of the meta row: the format version, seven numbers and the cluster version.
const META_BYTES: usize = 1 + 7 * 8 + 2;

/// The size of the header before a key's value: create revision, modification revision and version.
pub(super) const KEY_VALUE_BYTES: usize = 3 * 8;

/// A flag in the header's version field, which indicates that an 8-byte lease ID follows.
const HAS_LEASE: u64 = 1 << 63;

/// The size of an encoded *outcome*, the result of a write that is kept for retries. It consists of
/// one byte for the kind of result, and a 64-bit number such as a revision.
const OUTCOME_BYTES: usize = 1 + 8;

/// A buffer for a row or key that contains the name of a *principal*: the node or user that owns a
/// session. Typical names fit without a heap allocation.
pub(super) type NameBuffer = SmallVec<u8, 96>;

const DAMAGED: &str = "the engine returned a row that the store did not write";

/// The contents of the meta row: how far the store has applied the log, and totals such as the
/// number of keys. Storing the totals avoids a scan to compute them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Meta {
    pub applied: Slot,
    pub time: ClusterTime,
    pub revision: u64,
    pub digest: u64,
    pub keys: u64,
    pub sessions: u64,
    pub requests: u64,
    pub cluster_version: u16,
}

impl Default for Meta {
    fn default() -> Meta {
        Meta {
            applied: Slot::default(),
            time: ClusterTime::default(),
            revision: 0,
            digest: 0,
            keys: 0,
            sessions: 0,
            requests: 0,
            // Every cluster starts at version 1.
            cluster_version: 1,
        }
    }
}

impl Meta {
    #[inline]
    pub(super) fn encode(&self) -> [u8; META_BYTES] {
        let Meta { applied, time, revision, digest, keys, sessions, requests, .. } = *self;
        // The first byte keeps the format version. All other bytes are overwritten.
        let mut whole = [ROWS_VERSION; META_BYTES];
        let [_, numbers @ .., high, low] = &mut whole;
        put_numbers([applied.0, time.0, revision, digest, keys, sessions, requests], numbers);
        [*high, *low] = self.cluster_version.to_be_bytes();
        whole
    }

    pub(super) fn decode(row: &[u8]) -> Meta {
        let mut row = Row(row);
        assert_eq!(row.u8(), ROWS_VERSION, "the store's rows were written by another version");
        Meta {
            applied: Slot(row.u64()),
            time: ClusterTime(row.u64()),
            revision: row.u64(),
            digest: row.u64(),
            keys: row.u64(),
            sessions: row.u64(),
            requests: row.u64(),
            cluster_version: u16::from_be_bytes(row.array()),
        }
    }
}

/// Returns whether a row is well formed. The store trusts its engine and panics on malformed rows,
/// so rows from a file or a peer must pass this check first.
pub fn has_layout(space: Space, key: &[u8], value: &[u8]) -> bool {
    let is_outcome = |row: &[u8]| {
        let row = <[u8; OUTCOME_BYTES]>::try_from(row);
        row.is_ok_and(|[kind, number @ ..]| {
            OutcomeCode::new(kind, u64::from_be_bytes(number)).is_some()
        })
    };
    match space {
        Space::Meta if *key == META_KEY => {
            value.len() == META_BYTES && value.first() == Some(&ROWS_VERSION)
        }
        Space::Meta if *key == LEADERSHIP_KEY => value.len() == LEADERSHIP_BYTES,
        Space::Meta if *key == HISTORY_LIMIT_KEY => value.len() == 2 * 8,
        Space::Meta => leases::has_layout(key, value).unwrap_or(value.len() >= 8),
        Space::Keys => {
            // The flag is in the version, which follows the two revisions.
            let has_lease = || decode_number(&value[16..]) & HAS_LEASE != 0;
            value.len() >= KEY_VALUE_BYTES && (value.len() >= KEY_VALUE_BYTES + 8 || !has_lease())
        }
        Space::Sessions => {
            // The name follows the expiry time, `acknowledged_below` and the nonce.
            let principal = value.get(2 * 8 + 16..);
            key.len() == 8 && principal.is_some_and(|name| std::str::from_utf8(name).is_ok())
        }
        // Both nodes and clients can own sessions. In a client's session, each outcome is followed
        // by an 8-byte digest of the write.
        Space::Outcomes if value.len() == OUTCOME_BYTES + 8 => {
            key.len() == 2 * 8 && is_outcome(&value[..OUTCOME_BYTES])
        }
        Space::Outcomes => key.len() == 2 * 8 && is_outcome(value),
        Space::Nonces => key.len() >= 16 && value.len() == 8,
        Space::Expiries => key.len() == 2 * 8 && value.is_empty(),
        Space::Requests => value.len() == OUTCOME_BYTES + 8 && is_outcome(&value[..OUTCOME_BYTES]),
        Space::RequestAges => key.len() == 8 || key.len() == 2 * 8,
        Space::Bundles => key.len() == 8 && value.len() >= 8,
    }
}

/// Writes `numbers` to the start of `row`.
#[inline]
fn put_numbers<const N: usize>(numbers: [u64; N], row: &mut [u8]) {
    let words = &mut row.as_chunks_mut().0[..N];
    for (at, number) in numbers.iter().enumerate() {
        words[at] = number.to_be_bytes();
    }
}

/// A cursor that decodes a row's fields in order.
struct Row<'a>(&'a [u8]);

impl Row<'_> {
    fn u8(&mut self) -> u8 {
        u8::from_be_bytes(self.array())
    }

    fn array<const N: usize>(&mut self) -> [u8; N] {
        let (first, rest) = self.0.split_first_chunk().expect(DAMAGED);
        self.0 = rest;
        *first
    }

    fn u64(&mut self) -> u64 {
        u64::from_be_bytes(self.array())
    }

    fn outcome(&mut self) -> OutcomeCode {
        let kind = self.u8();
        let number = self.u64();
        let outcome = OutcomeCode::new(kind, number);
        outcome.unwrap_or_else(|| panic!("{DAMAGED}: an outcome of kind {kind}"))
    }
}

pub(super) fn encode_leadership(Leadership { configuration, ballot }: Leadership) -> Bytes {
    let mut row = BytesMut::with_capacity(LEADERSHIP_BYTES);
    for field in [configuration.0, ballot.number.value(), ballot.incarnation.0] {
        row.put_u64(field);
    }
    row.freeze()
}

pub(super) fn decode_leadership(row: &[u8]) -> Leadership {
    let mut row = Row(row);
    let configuration = ConfigurationNumber(row.u64());
    let number = ProposalNumber::from_raw(row.u64());
    let incarnation = Incarnation(row.u64());
    Leadership { configuration, ballot: Ballot { number, incarnation } }
}

pub(super) fn encode_bundle(epoch: u64, signed: &[u8]) -> Bytes {
    let mut row = BytesMut::with_capacity(8 + signed.len());
    row.put_u64(epoch);
    row.put_slice(signed);
    row.freeze()
}

pub(super) fn decode_bundle(row: Bytes) -> (u64, Bytes) {
    (decode_number(&row), row.slice(8..))
}

pub(super) fn encode_key_value(numbers: Revisions, value: &[u8]) -> Arc<[u8]> {
    let Revisions { create_revision, mod_revision, version, lease } = numbers;
    let lease_bytes = lease.map_or(0, |_| 8);
    // Build the row inside the `Arc`. Collecting an iterator of known length allocates only once.
    let length = KEY_VALUE_BYTES + lease_bytes + value.len();
    let mut whole: Arc<[u8]> = std::iter::repeat_n(0, length).collect();
    let row = Arc::get_mut(&mut whole).expect("it is new");
    put_numbers([create_revision, mod_revision, version | lease.map_or(0, |_| HAS_LEASE)], row);
    if let Some(LeaseId(id)) = lease {
        put_numbers([id.cast_unsigned()], &mut row[KEY_VALUE_BYTES..]);
    }
    row[KEY_VALUE_BYTES + lease_bytes..].copy_from_slice(value);
    whole
}

/// The metadata in a key's row.
#[derive(Debug, Clone, Copy)]
pub(super) struct Revisions {
    pub create_revision: u64,
    pub mod_revision: u64,
    pub version: u64,
    pub lease: Option<LeaseId>,
}

/// Splits a key's row into its metadata and its value.
#[inline]
pub(super) fn split_key_value(row: &[u8]) -> (Revisions, &[u8]) {
    let mut row = Row(row);
    let create_revision = row.u64();
    let mod_revision = row.u64();
    let version = row.u64();
    let lease = (version & HAS_LEASE != 0).then(|| LeaseId(row.u64().cast_signed()));
    (Revisions { create_revision, mod_revision, version: version & !HAS_LEASE, lease }, row.0)
}

fn decode_row(mut row: Bytes) -> (Revisions, Bytes) {
    let (numbers, value) = split_key_value(&row);
    row.advance(row.len() - value.len());
    (numbers, row)
}

pub(super) fn decode_key_value(row: Bytes) -> KeyValue {
    let (Revisions { create_revision, mod_revision, version, .. }, value) = decode_row(row);
    KeyValue { value, create_revision, mod_revision, version }
}

pub(super) fn decode_item(key: Bytes, row: Bytes) -> Item {
    let (Revisions { create_revision, mod_revision, version, lease }, value) = decode_row(row);
    Item { key, value, revision: mod_revision, create_revision, version, lease }
}

impl Item {
    pub(super) fn of_shared(key: &[u8], row: &super::engine::Row) -> Item {
        decode_item(Bytes::copy_from_slice(key), Bytes::from_owner(row.clone()))
    }
}

/// The state of an open session. Its row holds these fields, followed by the principal's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Session {
    /// The time at which the session expires, unless it is used before then.
    pub expires: ClusterTime,
    /// The session's writes with lower sequence numbers will not be retried, and their outcomes
    /// have been deleted.
    pub acknowledged_below: u64,
    pub nonce: u128,
}

impl Session {
    pub(super) fn encode(&self, principal: &str) -> NameBuffer {
        let mut row = NameBuffer::from(&pair(self.expires.0, self.acknowledged_below));
        row.extend_from_slice_copy(&self.nonce.to_be_bytes());
        row.extend_from_slice_copy(principal.as_bytes());
        row
    }

    /// Returns the session and the name of its principal.
    pub(super) fn decode(row: &[u8]) -> (Session, &[u8]) {
        let mut row = Row(row);
        let expires = ClusterTime(row.u64());
        let acknowledged_below = row.u64();
        (Session { expires, acknowledged_below, nonce: u128::from_be_bytes(row.array()) }, row.0)
    }

    /// Decodes the session if it belongs to `principal`.
    #[inline]
    pub(super) fn of(principal: &str, row: &[u8]) -> Option<Session> {
        let (session, owner) = Session::decode(row);
        (owner == principal.as_bytes()).then_some(session)
    }
}

pub(super) fn session_key(id: SessionId) -> [u8; 8] {
    id.0.to_be_bytes()
}

pub(super) fn number_key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

#[inline]
pub(super) fn decode_number(row: &[u8]) -> u64 {
    Row(row).u64()
}

/// Encodes two numbers, such as a session ID and a sequence number, or a time and a session ID.
#[inline]
pub(super) fn pair(first: u64, second: u64) -> [u8; 16] {
    (u128::from(first) << 64 | u128::from(second)).to_be_bytes()
}

#[inline]
pub(super) fn decode_pair(key: &[u8]) -> (u64, u64) {
    let mut key = Row(key);
    (key.u64(), key.u64())
}

#[inline]
pub(super) fn nonce_key(nonce: u128, principal: impl AsRef<[u8]>) -> NameBuffer {
    let mut key = NameBuffer::from(&nonce.to_be_bytes());
    key.extend_from_slice_copy(principal.as_ref());
    key
}

/// Returns the row key for a request ID. `request_id` already includes the user's name, so the IDs
/// of different users cannot collide.
///
/// The key does not depend on which node's session submitted the request. A client may retry at
/// another node, and the retry must find the same row.
pub(super) fn request_key(request_id: &str) -> &[u8] {
    request_id.as_bytes()
}

/// Returns the time at which a request ID was used. `age` is the key of the ID's row in
/// `Space::RequestAges`, and consists of a slot and that time. Returns `None` for a key written at
/// cluster version 1, which holds only the slot.
pub(super) fn decode_request_time(age: &[u8]) -> Option<ClusterTime> {
    (age.len() > size_of::<u64>()).then(|| ClusterTime(decode_pair(age).1))
}

/// Encodes an outcome as its kind and one number.
#[inline]
pub(super) fn encode_outcome(OutcomeCode { kind, number }: OutcomeCode) -> [u8; OUTCOME_BYTES] {
    let mut row = [kind; OUTCOME_BYTES];
    put_numbers([number], &mut row[1..]);
    row
}

pub(super) fn decode_outcome(row: &[u8]) -> OutcomeCode {
    Row(row).outcome()
}

/// The operation and the outcome that are stored for a request ID.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct StoredRequest {
    /// The digest of the operation.
    pub operation: u64,
    pub outcome: OutcomeCode,
}

impl StoredRequest {
    #[inline]
    pub(super) fn encode(&self) -> [u8; OUTCOME_BYTES + 8] {
        let mut whole = [0; OUTCOME_BYTES + 8];
        let mut row = &mut whole[..];
        row.put_slice(&encode_outcome(self.outcome));
        row.put_u64(self.operation);
        whole
    }

    pub(super) fn decode(row: &[u8]) -> StoredRequest {
        let mut row = Row(row);
        let outcome = row.outcome();
        StoredRequest { operation: row.u64(), outcome }
    }
}

/// The number of sessions of each principal. It is derived from the rows, and is not stored.
#[derive(Debug, Clone, Default)]
pub(super) struct SessionCounts(BTreeMap<Vec<u8>, u64>);

impl SessionCounts {
    pub(super) fn of(rows: &impl ReadEngine) -> SessionCounts {
        let mut counts = SessionCounts::default();
        for (_, row) in rows.range(Space::Sessions, Bound::Unbounded) {
            counts.add(Session::decode(&row).1);
        }
        counts
    }

    pub(super) fn add(&mut self, principal: &[u8]) {
        *self.0.entry(principal.to_vec()).or_default() += 1;
    }

    pub(super) fn remove(&mut self, principal: &[u8]) {
        // The entry stays removed if this was the principal's last session.
        if let Some((principal, count @ 2..)) = self.0.remove_entry(principal) {
            self.0.insert(principal, count - 1);
        }
    }

    pub(super) fn held_by(&self, principal: &str) -> u64 {
        self.0.get(principal.as_bytes()).copied().unwrap_or(0)
    }
}
