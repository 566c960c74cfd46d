//! Finds and counts leases by [tenant](crate::store::tenant::Tenant). Each lease that is examined
//! costs two units of work on the `Meter`, which can cancel the search.

use super::filter::{LeaseCount, LeaseFilter, bytes_of};
use super::holders::tenant_of;
use super::{each_after, key_count};
use crate::store::answer::RESPONSE_BYTES_MAX;
use crate::store::cost::Meter;
use crate::store::engine::ReadEngine;
use crate::store::range::LeaseId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The maximum number of leases in a page.
///
/// A caller may search for leases that have no keys, and then revoke them. If a client attaches a
/// key between those two steps, the revocation deletes that key. Small pages keep the time between
/// the steps short.
const PAGE_LEASES: usize = 256;

/// Returns the next page of leases that match `filter`. An empty page means that there are no more.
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

/// Returns the number of leases per tenant, highest first, truncated to fit in a response.
pub(in crate::store) fn count(rows: &impl ReadEngine, meter: &Meter<'_>) -> Vec<LeaseCount> {
    let mut counts = BTreeMap::new();
    each_after(rows, None, |id, _| {
        if let Some(tenant) = tenant_of(rows, id) {
            *counts.entry(tenant).or_insert(0) += 1;
        }
        meter.allows(2)
    });
    let mut counts: Vec<LeaseCount> = counts
        .into_iter()
        .map(|(tenant, count)| {
            let (certificate, user) = tenant.names();
            (certificate, user, count)
        })
        .collect();
    counts.sort_by_key(|(.., count)| Reverse(*count));
    let mut bytes = 0;
    counts.retain(|count| {
        bytes += bytes_of(count);
        bytes <= RESPONSE_BYTES_MAX
    });
    counts
}
