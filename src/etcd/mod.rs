//! etcd's v3 protocol: its messages and errors, and their gRPC and JSON encodings.
//!
//! The sidecar serves this protocol, and `paxos import --from-etcd` uses the [`client`] to read
//! from etcd. The module is nearly independent of the rest of the crate, so the tests that compare
//! the sidecar with etcd can include its source directly.

#[macro_use]
pub(crate) mod json;
pub(crate) mod client;
pub(crate) mod frames;
pub(crate) mod members;
pub(crate) mod messages;
pub(crate) mod methods;
pub(crate) mod ports;
pub(crate) mod replacement;
pub(crate) mod serving;
pub(crate) mod status;
pub(crate) mod tls;
pub(crate) mod x509;
