//! Tests the steps of a migration from etcd, and of the way back. The sidecar of a second cluster
//! stands in for etcd, so these tests need no real etcd.

mod await_import;
mod export;
mod failed_requests;
mod fixture;
mod import;
