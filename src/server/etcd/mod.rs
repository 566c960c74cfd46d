//! etcd's v3 protocol: its messages and errors, and their gRPC and JSON encodings.
//!
//! The sidecar (a proxy between applications and the cluster) serves this protocol.
//! `paxos import --from-etcd` uses the [`client`] to read from etcd.

#[macro_use]
pub mod json;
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
