//! Access to private items for this project's own tests, benchmarks and fuzzers.
//!
//! **This module has no stability guarantee.** Anything in it may change or disappear in any
//! release. The same applies to methods elsewhere whose signatures use a type that only this module
//! exports.
//!
//! Every other public path must be supported forever once it is released. If a test needs a private
//! item, declare the item `pub` in a private module, and re-export it here. For a private function
//! of a public module or type, add a thin wrapper here instead.

#![allow(clippy::missing_errors_doc, reason = "the functions that these wrap list their errors")]

pub mod api;
pub mod client;
pub mod controller;
pub mod fuzzing;
pub mod node;
pub mod store;
pub mod transport;
pub mod wire;
