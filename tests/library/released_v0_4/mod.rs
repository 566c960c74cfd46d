//! Every public item of the release `c0deeed0`, hidden or not, keeps its path and its shape: the
//! fields of structs, the variants of enums, the types of constants, the signatures of functions,
//! the required methods of traits, and the traits of types that are not generic.
//!
//! The compiler does the checking; nothing here runs. The lists were derived from rustdoc's JSON
//! output for that release. Never change them: freeze a copy in `src/released/` instead.

#![allow(
    dead_code,
    irrefutable_let_patterns,
    unused_lifetimes,
    clippy::all,
    reason = "the release dictates these signatures"
)]

#[macro_use]
mod checks;

mod api;
mod cli;
mod client;
mod config;
mod controller;
mod disk;
mod files;
mod gossip;
mod names;
mod node;
mod paths;
mod paxos;
mod settings;
mod sidecar;
mod store;
mod telemetry;
mod transport;
mod wire;
