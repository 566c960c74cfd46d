//! Keys and bytes for each next part of the names under a prefix.
//!
//! What must never happen: a figure depends on a key that the client may not read.

mod scan;

use bytes::Bytes;
use std::cmp::Reverse;

/// Parts in an answer: several screens, and less than a mebibyte with the longest keys.
const PARTS_MAX: usize = 200;

/// What the keys under a prefix take.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    pub(crate) revision: u64,
    /// Under the name of the prefix.
    pub(crate) total: UsagePart,
    /// The largest ones, by their bytes.
    pub(crate) parts: Vec<UsagePart>,
}

/// The keys under a name that ends with a slash, or else one key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UsagePart {
    pub(crate) name: Bytes,
    pub(crate) keys: u64,
    /// Of keys and values.
    pub(crate) bytes: u64,
}

impl Usage {
    /// About its bytes in an answer.
    pub(super) fn bytes(&self) -> usize {
        self.parts.iter().map(|part| size_of::<UsagePart>() + part.name.len()).sum()
    }

    /// Keys come in order, so those of one part follow each other.
    fn add(&mut self, key: &[u8], bytes: usize) {
        // A slash right after the prefix ends no part, or `/a/` and `/b/` would be one.
        let slash = (self.total.name.len() + 1..key.len()).find(|at| key[*at] == b'/');
        let name = slash.map_or(key, |at| &key[..=at]);
        if self.parts.last().is_none_or(|last| last.name != name) {
            if self.parts.len() >= 2 * PARTS_MAX {
                self.keep_largest();
            }
            self.parts.push(UsagePart { name: Bytes::copy_from_slice(name), keys: 0, bytes: 0 });
        }
        for part in self.parts.last_mut().into_iter().chain([&mut self.total]) {
            part.keys += 1;
            part.bytes += bytes as u64;
        }
    }

    fn keep_largest(&mut self) {
        self.parts.sort_by_key(|part| Reverse(part.bytes));
        self.parts.truncate(PARTS_MAX);
    }
}
