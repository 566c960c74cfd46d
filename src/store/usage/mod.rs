//! Reports the number and size of the keys under a prefix, grouped by their next path component.
//!
//! No reported figure may depend on a key that the client is not allowed to read.

mod scan;

use bytes::Bytes;
use std::cmp::Reverse;

/// The maximum number of groups in a response. They fill several screens, and take less than 1 MiB
/// even with the longest keys.
const PARTS_MAX: usize = 200;

/// The space used by the keys under a prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    pub(crate) revision: u64,
    /// The totals for the whole prefix. Its `name` is the prefix.
    pub(crate) total: UsagePart,
    /// The largest groups, by size.
    pub(crate) parts: Vec<UsagePart>,
    /// The usage of leases. Included only when an admin requests a report for the whole store.
    pub(crate) leases: Option<LeaseUsage>,
    /// The quotas that affect the prefix. The node that the client is connected to fills them in
    /// from its settings.
    pub(crate) quotas: Vec<QuotaUsage>,
}

/// The number of leases and their approximate memory. The keys attached to them are counted as
/// ordinary keys instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeaseUsage {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

/// A quota, and how much of it is used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QuotaUsage {
    pub(crate) prefix: Bytes,
    pub(crate) bytes_max: u64,
    /// `None` if the client may not read all keys under the prefix, or if counting them failed.
    pub(crate) bytes: Option<u64>,
}

/// The usage of one group: all keys under `name` if it ends with a slash, or else a single key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct UsagePart {
    pub(crate) name: Bytes,
    pub(crate) keys: u64,
    /// The total size of the keys and values.
    pub(crate) bytes: u64,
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
