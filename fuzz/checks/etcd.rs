//! Bodies of requests to etcd's API, as gRPC and as JSON.
//!
//! No body makes the readers or the translation panic. A request that is accepted is the same after
//! it was written in either format and read again.

/// Input: a body.
///
/// # Panics
/// When something does not hold.
pub fn check(data: &[u8]) {
    paxos_ssh::sidecar::translates(data);
}
