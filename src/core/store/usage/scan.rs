//! Computes a storage usage report (numbers of keys and bytes) by scanning the keys that the client
//! has permission to read.

use super::{LeaseUsage, Usage, UsagePart};
use crate::store::cost::{Meter, work_of_row};
use crate::store::engine::{ReadEngine, Space};
use crate::store::leases;
use crate::store::leases::holders::Visibility;
use crate::store::leases::scope::Scope;
use crate::store::range::is_before;
use crate::store::rows::split_key_value;
use crate::store::view::View;
use bytes::Bytes;
use std::ops::Bound;

impl<S: ReadEngine> View<S> {
    /// Returns the storage usage of the keys that start with `prefix`. `meter` counts the work
    /// done, and can cancel the scan. The result is then incomplete, and the caller must discard
    /// it.
    pub(in crate::store) fn usage(
        &self,
        prefix: &Bytes,
        visibility: &Visibility,
        meter: &Meter<'_>,
    ) -> Usage {
        let readable = match visibility {
            Visibility::Nothing => Scope::new(Vec::new()),
            Visibility::Reader(Some(scope)) => scope.clone(),
            // The default span covers all keys.
            Visibility::Reader(None) | Visibility::Admin => Scope::new(vec![Default::default()]),
        };
        let total = UsagePart { name: prefix.clone(), keys: 0, bytes: 0 };
        let mut usage = Usage { revision: self.revision(), total, ..Usage::default() };
        for (start, end) in readable.spans().iter().take_while(|_| meter.allows(1)) {
            self.rows().scan(Space::Keys, Bound::Included(&start.max(prefix)[..]), |key, row| {
                let is_wanted = key.starts_with(prefix) && is_before(key, end.as_deref());
                if is_wanted {
                    usage.add(key, key.len() + split_key_value(row).1.len());
                }
                is_wanted && meter.allows(work_of_row(key.len()))
            });
        }
        usage.keep_largest();
        if prefix.is_empty() && *visibility == Visibility::Admin {
            let bytes = leases::memory(self.rows(), |bytes| meter.allows(work_of_row(bytes)));
            usage.leases = Some(LeaseUsage { count: self.leases().count, bytes });
        }
        usage
    }
}
