//! etcd's v3 protocol: its messages and errors, and their gRPC and JSON encodings.
//!
//! The sidecar (a proxy between applications and the cluster) serves this protocol.
//! `paxos import --from-etcd` uses the [`client`] to read from etcd.
//!
//! The tests that compare the sidecar with a real etcd include this module's source files directly.
//! This is possible because the module uses almost nothing from the rest of the crate.

#[macro_use]
pub(crate) mod json;
pub mod client;
pub mod frames;
pub mod members;
pub mod messages;
pub mod methods;
pub mod ports;
pub mod replacement;
pub mod serving;
pub mod status;
pub mod tls;
pub mod x509;
