//! Tests the etcd API of sidecars in front of real nodes, and compares it with a real etcd.
//!
//! A sidecar (`paxos sidecar`) is a proxy. It serves etcd's gRPC API and JSON gateway to
//! applications, and forwards their calls to the cluster over SSH.
//!
//! The tests use the product's message types. Some stand for several of etcd's messages: `Done`
//! decodes only the header of any response, and `Contend` requests a lock or a leadership.

// Fixtures.
mod calls;
pub mod certificates;
mod gateway;
mod runtime;
mod server;

// Tests.
mod differential;
mod import;
mod invalid_settings;
mod known_faults;
mod limits;
mod members;
mod migration;
mod monitoring;
mod ports;
mod renewals;
mod restarts;
pub mod services;
mod stream_errors;
mod tls;
mod users;
mod watches;

pub use crate::coordination::one_node;
pub use calls::{
    ANY_ID, DELETE_EVENT, GrpcStream, PROGRESS_ID, ZERO, all_changes, all_keys, changes_of,
    create_request, grant, grant_with_ttl, log_in, progress_request, put, put_with_lease, range,
};
pub use gateway::Gateway;
pub use runtime::{block_on, wait_until, with_timeout};
pub use server::Server;
