//! Breaks a request down into *parts*: the keys, values and leases that it may access. Permission
//! checks and size limits are based on these parts.

#![deny(clippy::wildcard_enum_match_arm)]

use super::command::{KEY_BYTES_MAX, LimitError};
use super::range::{At, KeyRange, LeaseId};
use super::txn::{Attach, Op, Target, Txn};

/// A fixed size added for each `Reads`, `Writes` and `Compares` part, so that a request's size
/// limit also bounds its number of operations and conditions.
pub(super) const PART_BYTES: usize = 16;

pub(super) fn limit(what: &'static str, bytes: usize, bytes_max: usize) -> Result<(), LimitError> {
    if bytes > bytes_max {
        return Err(LimitError::TooLong { what, bytes, bytes_max });
    }
    Ok(())
}

#[inline]
pub(super) fn put_parts<'a>(
    key: &'a [u8],
    value: &'a [u8],
    lease: Attach,
    visit: &mut impl FnMut(Part<'a>),
) {
    visit(Part::Adds(key, value));
    match lease {
        Attach::Lease(id) => visit(Part::UsesLease(id)),
        Attach::Ttl(seconds) => visit(Part::Grants(seconds)),
        Attach::None | Attach::Keep => {}
    }
}

pub(super) fn read_parts<'a>(keys: KeyRange<&'a [u8]>, at: At, visit: &mut impl FnMut(Part<'a>)) {
    visit(Part::Reads(keys));
    match at {
        At::Revision(revision) | At::AtLeast(revision) => visit(Part::Revision(revision)),
        At::Newest => {}
    }
}

pub(super) fn txn_parts<'a>(txn: &'a Txn, visit: &mut impl FnMut(Part<'a>)) {
    // An empty part, so that even an empty nested transaction adds to the request's size.
    visit(Part::Compares(&[]));
    for compare in &txn.compares {
        visit(Part::Reads(compare.keys.borrowed()));
        if let Target::Value(value) = &compare.target {
            visit(Part::Compares(value));
        }
    }
    for operation in txn.then.iter().chain(&txn.otherwise) {
        match operation {
            Op::Put { key, value, lease, .. } => {
                visit(Part::Writes(KeyRange::Key(key)));
                put_parts(key, value.as_deref().unwrap_or_default(), *lease, visit);
            }
            Op::Delete { keys, .. } => visit(Part::Writes(keys.borrowed())),
            Op::Get(read) => {
                let at = read.revision.map_or(At::Newest, At::Revision);
                read_parts(read.keys.borrowed(), at, visit);
                read.after.iter().for_each(|after| visit(Part::KeySized(after)));
            }
            Op::Txn(nested) => txn_parts(nested, visit),
        }
    }
}

/// One access that a request may make. See [`Request::parts`](super::request::Request::parts).
#[derive(Debug, Clone, Copy)]
pub enum Part<'a> {
    Reads(KeyRange<&'a [u8]>),
    Writes(KeyRange<&'a [u8]>),
    /// A key and its new value, which count against the store's size limit.
    Adds(&'a [u8], &'a [u8]),
    /// The value against which a condition compares a key.
    Compares(&'a [u8]),
    /// A string that only needs to be checked against the key length limit, such as a pagination
    /// cursor or a user name.
    KeySized(&'a [u8]),
    /// The store must have reached this revision.
    Revision(u64),
    /// Creates a lease with this TTL in seconds.
    Grants(u64),
    /// Renews or revokes this lease, or attaches a key to it.
    UsesLease(LeaseId),
    /// Shows or lists leases.
    ReadsLeases,
    /// Searches the leases of all users, to count or revoke them.
    PrunesLeases,
    /// Discards old history.
    Compacts,
    /// Imports data, which may set revisions explicitly.
    Imports,
}

impl Part<'_> {
    #[inline]
    pub(super) fn bytes(self) -> usize {
        let of_range = |keys: KeyRange<&[u8]>| match keys {
            KeyRange::Between(start, end) => start.len() + end.len(),
            KeyRange::Key(key) | KeyRange::Prefix(key) | KeyRange::From(key) => key.len(),
        };
        match self {
            Part::Reads(keys) | Part::Writes(keys) => PART_BYTES + of_range(keys),
            Part::Adds(_, bytes) | Part::KeySized(bytes) => bytes.len(),
            Part::Compares(value) => PART_BYTES + value.len(),
            Part::Revision(_)
            | Part::Grants(_)
            | Part::UsesLease(_)
            | Part::ReadsLeases
            | Part::PrunesLeases
            | Part::Compacts
            | Part::Imports => 0,
        }
    }

    pub(super) fn check_length(self, value_bytes_max: usize) -> Result<(), LimitError> {
        let key = |key: &[u8]| limit("key", key.len(), KEY_BYTES_MAX);
        match self {
            Part::Reads(keys) | Part::Writes(keys) => match keys {
                KeyRange::Key([]) => Err(LimitError::EmptyKey),
                KeyRange::Between(start, end) => key(start).and(key(end)),
                KeyRange::Key(start) | KeyRange::Prefix(start) | KeyRange::From(start) => {
                    key(start)
                }
            },
            Part::KeySized(after) => key(after),
            Part::Adds(_, value) => limit("value", value.len(), value_bytes_max),
            Part::Compares(value) => limit("value of the condition", value.len(), value_bytes_max),
            Part::Revision(_)
            | Part::Grants(_)
            | Part::UsesLease(_)
            | Part::ReadsLeases
            | Part::PrunesLeases
            | Part::Compacts
            | Part::Imports => Ok(()),
        }
    }
}
