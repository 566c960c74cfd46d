//! Rolling digests of the store's applied changes, of its rows, and of single operations.
//!
//! Nodes compare their digests of applied changes at the same slot. A mismatch reveals memory
//! corruption, or two software versions that behave differently. This digest covers the changes
//! sent to the storage engine, not the commands. Two nodes that interpret the same command
//! differently therefore get different digests.
//!
//! The hash is not cryptographic, and does not protect against forgery. It costs one multiplication
//! per eight bytes.

use super::command::Condition;
use super::engine::Space;
use super::keys;
use super::operation::Operation;
use super::range::KeyRange;
use super::txn::{Attach, Op, Target, Txn};

/// An odd constant with no pattern in its bits: 2⁶⁴ divided by the golden ratio.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The state of a rolling digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Digest(pub u64);

impl Digest {
    pub(super) fn word(&mut self, word: u64) {
        // In a product, each input bit affects only the bits at or above its position. Rotate the
        // well-mixed high bits to the low end, so that the next multiplication spreads them over
        // the whole word.
        self.0 = (self.0 ^ word).wrapping_mul(MULTIPLIER).rotate_left(29);
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        // Hash the length first, so that moving bytes between adjacent fields changes the digest.
        self.word(bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            self.word(rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        }
    }

    pub(super) fn condition(&mut self, condition: &Condition) {
        match condition {
            Condition::Always => self.word(1),
            Condition::Absent => self.word(2),
            Condition::Value(value) => {
                self.word(3);
                self.bytes(value);
            }
            Condition::Revision(revision) => {
                self.word(4);
                self.word(*revision);
            }
        }
    }

    pub(super) fn words<const N: usize>(&mut self, words: [u64; N]) {
        words.into_iter().for_each(|word| self.word(word));
    }

    pub(super) fn attach(&mut self, lease: Attach) {
        match lease {
            // Add nothing, to match the digests of releases that had no leases.
            Attach::None => {}
            Attach::Lease(id) => self.words([1, id.0.cast_unsigned()]),
            Attach::Ttl(seconds) => self.words([2, seconds]),
            Attach::Keep => self.word(3),
        }
    }

    pub(super) fn range(&mut self, keys: &KeyRange) {
        self.bytes(keys.start());
        self.bytes(&keys.end().unwrap_or_default());
    }

    /// Hashes everything that determines a transaction's writes. The store uses the digest to check
    /// that a request with a known ID is a retry of the same transaction. The parameters of read
    /// operations are not hashed. Reads are evaluated again for each retry, so it is harmless if
    /// they differ.
    pub(super) fn txn(&mut self, txn: &Txn) {
        self.words([txn.compares.len(), txn.then.len(), txn.otherwise.len()].map(|n| n as u64 + 1));
        for compare in &txn.compares {
            self.range(&compare.keys);
            self.word(compare.relation as u64 + 1);
            match &compare.target {
                Target::Revision(revision) => self.words([1, *revision]),
                Target::CreateRevision(revision) => self.words([2, *revision]),
                Target::Version(version) => self.words([3, *version]),
                Target::Lease(id) => self.words([4, id.0.cast_unsigned()]),
                Target::Value(value) => {
                    self.word(5);
                    self.bytes(value);
                }
            }
        }
        for operation in txn.then.iter().chain(&txn.otherwise) {
            match operation {
                Op::Put { key, value, lease, .. } => {
                    self.word(1 + u64::from(value.is_some()));
                    self.bytes(key);
                    self.bytes(value.as_deref().unwrap_or_default());
                    self.attach(*lease);
                }
                Op::Delete { keys, .. } => {
                    self.word(3);
                    self.range(keys);
                }
                Op::Get(_) => self.word(4),
                Op::Txn(nested) => {
                    self.word(5);
                    self.txn(nested);
                }
            }
        }
    }

    pub(super) fn change(&mut self, space: Space, key: &[u8], value: Option<&[u8]>) {
        self.word(space as u64 * 2 + u64::from(value.is_none()));
        self.bytes(key);
        if let Some(value) = value {
            self.bytes(value);
        }
    }
}

/// A digest of the store's current rows, independent of the changes that produced them. Nodes
/// compare it after taking a snapshot. This detects a row that was corrupted in memory after it was
/// written, which the digest of changes would miss.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RowsDigest(Digest);

impl Default for RowsDigest {
    fn default() -> RowsDigest {
        // Start at 1, because hashing the word 0 has no effect on a state of 0. That would happen
        // with the very first word, which is `Space::Meta as u64`.
        RowsDigest(Digest(1))
    }
}

impl RowsDigest {
    /// Adds the next row. `row` holds both key and value, and must encode the key's length.
    pub fn add(&mut self, space: Space, row: &[u8]) {
        self.0.word(space as u64);
        self.0.bytes(row);
    }

    /// Adds the next row of the history. History rows come after all other rows.
    pub fn add_history(&mut self, row: &[u8]) {
        self.0.word(Space::COUNT as u64);
        self.0.bytes(row);
    }

    /// Returns the digest of the rows added so far.
    pub fn value(self) -> u64 {
        self.0.0
    }
}

/// Returns an operation's digest, which detects a request ID that is reused for a different
/// operation. The digest is stored, so this function must never change.
///
/// The first word hashed is a tag for the kind of operation. A leading 0 has no effect on the
/// digest, so the words `[0, 2]` would collide with `[2]`, the tag of `CloseSession`. The tag 0 is
/// therefore safe only for `RefuseId`, which has no fields.
pub(super) fn operation_digest(operation: &Operation) -> u64 {
    let mut digest = Digest(0);
    match operation {
        Operation::OpenSession { nonce } => {
            digest.word(1);
            digest.bytes(&nonce.to_be_bytes());
        }
        Operation::CloseSession => digest.word(2),
        Operation::RefuseId => digest.word(0),
        Operation::Request(request) => keys::digest(request, &mut digest),
        Operation::RaiseVersion { to } => {
            digest.word(5);
            digest.word(u64::from(*to));
        }
        Operation::PublishBundle { epoch, signed } => {
            digest.word(6);
            digest.word(*epoch);
            digest.bytes(signed);
        }
    }
    digest.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn digest(changes: &[(&'static [u8], Option<&'static [u8]>)]) -> u64 {
        let mut digest = Digest(0);
        for (key, value) in changes {
            digest.change(Space::Keys, key, *value);
        }
        digest.0
    }

    #[test]
    fn bytes_cannot_move_between_neighbours() {
        let all = [
            digest(&[(b"ab", Some(b"c"))]),
            digest(&[(b"a", Some(b"bc"))]),
            digest(&[(b"abc", Some(b""))]),
            digest(&[(b"abc", None)]),
            digest(&[(b"ab\0", Some(b"c"))]),
            digest(&[(b"ab", Some(b"c\0"))]),
            digest(&[(b"ab", None), (b"c", None)]),
            digest(&[(b"c", None), (b"ab", None)]),
        ];
        for (index, one) in all.iter().enumerate() {
            assert!(!all[index + 1..].contains(one), "{index} collides");
        }
    }

    fn put(key: &'static str, value: &'static str, condition: Condition) -> Operation {
        Operation::put(key.into(), value.into(), condition)
    }

    #[test]
    fn every_part_of_an_operation_counts() {
        let delete = |condition| Operation::delete("k".into(), condition);
        let all = [
            put("k", "v", Condition::Always),
            put("k", "w", Condition::Always),
            put("l", "v", Condition::Always),
            put("kv", "", Condition::Always),
            put("k", "", Condition::Always),
            put("k", "v", Condition::Absent),
            put("k", "v", Condition::Value("".into())),
            put("k", "v", Condition::Value("v".into())),
            put("k", "v", Condition::Revision(0)),
            put("k", "v", Condition::Revision(1)),
            delete(Condition::Always),
            delete(Condition::Absent),
            delete(Condition::Revision(1)),
            Operation::CloseSession,
            Operation::RaiseVersion { to: 2 },
            Operation::RaiseVersion { to: 3 },
            Operation::PublishBundle { epoch: 2, signed: Bytes::from_static(b"x") },
            Operation::PublishBundle { epoch: 3, signed: Bytes::from_static(b"x") },
            Operation::PublishBundle { epoch: 3, signed: Bytes::from_static(b"y") },
            Operation::OpenSession { nonce: 0 },
            Operation::OpenSession { nonce: 1 },
        ];
        let all = all.map(|operation| operation_digest(&operation));
        for (index, one) in all.iter().enumerate() {
            assert!(!all[index + 1..].contains(one), "{index} collides");
        }
    }

    /// Operation digests are stored, and nodes of different releases must compute the same value.
    #[test]
    fn the_digest_of_an_operation_is_fixed() {
        let operation = put("key", "a longer value", Condition::Revision(7));
        assert_eq!(operation_digest(&operation), 18_178_891_319_093_031_423);
    }

    /// Nodes of different versions compare digests, so the function may never change.
    #[test]
    fn the_function_is_fixed() {
        assert_eq!(digest(&[(b"key", Some(b"a longer value"))]), 8_836_000_224_363_304_664);
    }
}
