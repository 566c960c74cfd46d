//! What requests and responses say of the leases of tenants.

/// Which leases are wanted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeaseFilter {
    /// A tenant, or a certificate with all its users.
    pub(crate) user: Option<String>,
    pub(crate) ttl_seconds: Option<u64>,
    /// Also those that have keys.
    pub(crate) with_keys: bool,
}

/// A certificate, the user that it speaks for, and the number of their leases.
pub(crate) type LeaseCount = (String, Option<String>, u64);

/// About its bytes in an answer.
pub(in crate::store) fn bytes_of((certificate, user, _): &LeaseCount) -> usize {
    size_of::<LeaseCount>() + certificate.len() + user.as_ref().map_or(0, String::len)
}
