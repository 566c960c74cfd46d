//! Access to private items for this project's own tests, benchmarks and fuzzers.
//!
//! **This module has no stability guarantee.** Anything in it may change or disappear in any
//! release. Some types are exported only from this module. A method that takes or returns such a
//! type is also unstable, wherever it is defined.
//!
//! If a test needs an item that no released path leads to, declare the item `pub`, and re-export it
//! from the module `internal` of its crate.

pub use paxos_ssh_client::internal as client;
pub use paxos_ssh_controller::internal as controller;
pub use paxos_ssh_protocol::internal::{store, transport, wire};
pub use paxos_ssh_server::etcd;
pub use paxos_ssh_server::internal::{api, fuzzing, node};
