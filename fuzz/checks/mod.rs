//! The checks of the fuzz targets, as plain functions of bytes that do not depend on a fuzzer.
//!
//! `fuzz_targets/` calls them from libFuzzer. `tests/library/fuzz_inputs` calls them with the
//! committed inputs, on stable Rust and without cargo-fuzz. A check panics if a property is
//! violated, and must be deterministic so that failures can be reproduced.

pub mod call_back;
pub mod certificate;
pub mod etcd;
pub mod frame;
pub mod gossip;
pub mod grammar;
pub mod http;
pub mod input;
pub mod inventory;
pub mod log_recovery;
pub mod memory_files;
pub mod message;
pub mod raw_log;
pub mod scratch;
pub mod settings;
pub mod snapshot;

/// What a target does with an input.
pub type Check = fn(&[u8]);

/// Every target's name and check.
pub const ALL: [(&str, Check); 12] = [
    ("call_back", call_back::check),
    ("certificate", certificate::check),
    ("etcd", etcd::check),
    ("frame", frame::check),
    ("gossip", gossip::check),
    ("grammar", grammar::check),
    ("http", http::check),
    ("inventory", inventory::check),
    ("log_recovery", log_recovery::check),
    ("message", message::check),
    ("settings", settings::check),
    ("snapshot", snapshot::check),
];
