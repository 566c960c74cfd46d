//! Types for finding and counting leases by tenant.
//!
//! A tenant is usually identified by the name in its certificate. A *sidecar* is a proxy that
//! serves several users under one certificate, and each of those users is a separate tenant.

/// The criteria for selecting leases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseFilter {
    /// The tenant that holds the leases. A sidecar's certificate name matches all of its users.
    pub(crate) user: Option<String>,
    pub(crate) ttl_seconds: Option<u64>,
    /// Whether to include leases that have keys attached.
    pub(crate) with_keys: bool,
}

/// A tenant's certificate name, its sidecar user (if it has one), and its number of leases.
pub(crate) type LeaseCount = (String, Option<String>, u64);

/// Returns the approximate size of a `LeaseCount` in a response.
pub(in crate::store) fn bytes_of((certificate, user, _): &LeaseCount) -> usize {
    size_of::<LeaseCount>() + certificate.len() + user.as_ref().map_or(0, String::len)
}
