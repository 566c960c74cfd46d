//! etcd's v3 protocol: its messages, its errors, and their encodings as gRPC and as JSON.
//!
//! The sidecar serves it, and `paxos import --from-etcd` is a [`client`] of it. Nothing here knows
//! the rest of this crate, so the tests that compare a sidecar with etcd include this folder.

#[macro_use]
pub(crate) mod json;
pub(crate) mod client;
pub(crate) mod frames;
pub(crate) mod members;
pub(crate) mod messages;
pub(crate) mod methods;
pub(crate) mod ports;
pub(crate) mod serving;
pub(crate) mod status;
pub(crate) mod tls;
pub(crate) mod x509;
