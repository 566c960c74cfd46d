//! Types for finding and counting leases by the [tenant](crate::store::tenant::Tenant) that holds
//! them.

/// The criteria for selecting leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseFilter {
    /// Selects the leases of this tenant. If this is the name in a sidecar's certificate, it
    /// selects the leases of all users of that sidecar.
    pub user: Option<String>,
    pub ttl_seconds: Option<u64>,
    /// Whether to include leases that have keys attached.
    pub with_keys: bool,
}

impl LeaseFilter {
    /// Selects every lease.
    pub const ALL: LeaseFilter = LeaseFilter { user: None, ttl_seconds: None, with_keys: true };
}

/// The number of leases that one tenant holds. The fields are the name in the certificate, the user
/// name if the tenant is a user of a sidecar, and the count.
pub type LeaseCount = (String, Option<String>, u64);

/// Returns the approximate size of a `LeaseCount` in a response.
pub(in crate::store) fn bytes_of((certificate, user, _): &LeaseCount) -> usize {
    size_of::<LeaseCount>() + certificate.len() + user.as_ref().map_or(0, String::len)
}
