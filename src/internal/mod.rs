//! Access to private items for this project's own tests, benchmarks and fuzzers.
//!
//! **This module carries no promise.** Anything in it may change or disappear in any release. So
//! may a method of another type whose signature has a type that can only be named from here.
//!
//! Every other public path is kept for ever once it is released. So if a test needs a private item,
//! declare the item `pub` in a private module, and re-export it here.
//! A private function of a public module or type gets a thin wrapper here instead.

#![allow(clippy::missing_errors_doc, reason = "the functions that these wrap list their errors")]

pub mod api;
pub mod client;
pub mod controller;
pub mod fuzzing;
pub mod node;
pub mod store;
pub mod wire;
