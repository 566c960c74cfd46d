//! Tests isolation between tenants, their rate limits, and what operators see about them.
//!
//! A tenant is one user of a shared cluster: the holder of an SSH key or certificate, or a user of
//! a sidecar's etcd API. The second kind is named `via:SIDECAR/USER`.

mod isolation;
mod rate_limits;
mod reporting;
