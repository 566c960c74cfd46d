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
