//! Reports the number and size of the keys under a prefix, grouped by the path component that
//! follows the prefix. For example, under `app/`, the keys `app/a/1` and `app/a/2` form the group
//! `app/a/`.
//!
//! The report must reveal nothing about keys that the client is not allowed to read, so such keys
//! must not affect any of its numbers.

mod scan;

use bytes::Bytes;
use std::cmp::Reverse;

/// The maximum number of groups in a response. It is enough to fill several screens, and keeps the
/// response below 1 MiB even with the longest keys.
const PARTS_MAX: usize = 200;

/// The space used by the keys under a prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    pub revision: u64,
    /// The totals for the whole prefix. Its `name` is the prefix.
    pub total: UsagePart,
    /// The largest groups, by size.
    pub parts: Vec<UsagePart>,
    /// The usage of leases. Included only when an admin requests a report for the whole store.
    pub leases: Option<LeaseUsage>,
    /// The storage quotas that affect the prefix. Quotas are node settings and not part of the
    /// store, so this field is filled in by the node to which the client is connected.
    pub quotas: Vec<QuotaUsage>,
}

/// The number of leases and their approximate memory use. `bytes` excludes the keys that are
/// attached to the leases, because those are counted with all other keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseUsage {
    pub count: u64,
    pub bytes: u64,
}

/// A quota, and how much of it is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuotaUsage {
    pub prefix: Bytes,
    pub bytes_max: u64,
    /// `None` if the client may not read all keys under the prefix, or if counting them failed.
    pub bytes: Option<u64>,
}

/// The usage of one group. If `name` ends with a slash, the group consists of all keys with that
/// prefix. Otherwise the group is the single key `name`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsagePart {
    pub name: Bytes,
    pub keys: u64,
    /// The total size of the keys and values.
    pub bytes: u64,
}

impl Usage {
    /// Returns the approximate size of this report in a response.
    pub(super) fn bytes(&self) -> usize {
        let quotas = self.quotas.iter().map(|it| size_of::<QuotaUsage>() + it.prefix.len());
        self.parts.iter().map(|part| size_of::<UsagePart>() + part.name.len()).chain(quotas).sum()
    }

    /// Adds a key to its group. Keys must be added in order, so that each group's keys are
    /// consecutive.
    fn add(&mut self, key: &[u8], bytes: usize) {
        // Ignore a slash directly after the prefix. Otherwise, for the prefix `app`, the keys
        // `app/a/1` and `app/b/1` would both end up in the group `app/`.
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
