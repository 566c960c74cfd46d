//! Tests the client libraries for Rust and Python, and the example programs that use them.

mod examples;
mod external_package;
mod fixtures;
mod python;
mod registration;
mod rust;
