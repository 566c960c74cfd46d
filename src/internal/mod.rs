//! Access to private items for this project's own tests, benchmarks and fuzzers.
//!
//! **This module has no stability guarantee.** Anything in it may change or disappear in any
//! release. Some types are exported only from this module. A method that takes or returns such a
//! type is also unstable, wherever it is defined.
//!
//! Every public item outside this module must be supported forever once it is released. If a test
//! needs a private item, declare the item `pub` in a private module, and re-export it here. The
//! exception is a function of a public module or type, because `pub` would add it to the stable
//! API. For such a function, add a thin wrapper here.

#![allow(clippy::missing_errors_doc, reason = "the wrapped functions document their errors")]

pub mod api;
pub mod client;
pub mod controller;
pub mod fuzzing;
pub mod node;
pub mod store;
pub mod transport;
pub mod wire;
