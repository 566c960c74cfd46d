//! etcd's v3 protocol: its messages and errors, and their gRPC and JSON encodings.
//!
//! The sidecar (a proxy between applications and the cluster) serves this protocol.
//! `paxos import --from-etcd` uses the [`client`] to read from etcd.
//!
//! The tests that compare the sidecar with a real etcd include this module's source files directly.
//! This is possible because the module uses almost nothing from the rest of the crate.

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
