//! Tests the sidecar, a proxy that runs next to an application and holds its SSH connection to the
//! cluster. These tests cover its own HTTP API and its command socket, and [`crate::etcd`] covers
//! its etcd API.

// Fixtures.
mod fixture;
mod http_client;
mod secret;
mod writers;

// Tests.
mod abandoned;
mod api;
mod batch;
mod candidates;
mod commands;
mod credentials;
pub mod deployed;
mod documented_examples;
mod failover;
mod http_protocol;
mod memory;
mod outages;
mod renewals;
mod socket_access;

pub use fixture::Sidecar;
pub use http_client::Response;
