//! Fuzzes request bodies of the etcd API, as gRPC and as JSON.
//!
//! Parsing and translation must never panic. An accepted request must round-trip through both
//! formats.

/// Input: a body.
///
/// # Panics
/// If a checked property is violated.
pub fn check(data: &[u8]) {
    paxos_ssh_server::sidecar::translates(data);
}
