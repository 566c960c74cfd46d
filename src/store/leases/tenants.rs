//! The leases of each tenant.

use super::filter::LeaseFilter;
use super::holders::tenant_of;
use super::{each_after, key_count};
use crate::store::cost::Meter;
use crate::store::engine::ReadEngine;
use crate::store::range::LeaseId;

/// Few, so that they are still empty when they are revoked.
const PAGE_LEASES: usize = 256;

/// The next few leases that pass the filter; none if there are no more.
pub(in crate::store) fn find(
    rows: &impl ReadEngine,
    filter: &LeaseFilter,
    after: Option<LeaseId>,
    meter: &Meter<'_>,
) -> Vec<LeaseId> {
    let mut found = Vec::new();
    each_after(rows, after, |id, seconds| {
        let is_held_by = |name| tenant_of(rows, id).is_some_and(|it| it.is_covered_by(name));
        if filter.ttl_seconds.is_none_or(|wanted| wanted == seconds)
            && filter.user.as_deref().is_none_or(is_held_by)
            && (filter.with_keys || key_count(rows, id) == 0)
        {
            found.push(id);
        }
        found.len() < PAGE_LEASES && meter.allows(2)
    });
    found
}
