//! What clients and servers both need in order to talk to each other: the command language, the
//! frames, the SSH connections and their keys. The modules are described in the top-level package's
//! `src/lib.rs`.

#![allow(
    missing_docs,
    clippy::len_without_is_empty,
    clippy::new_without_default,
    reason = "items are `pub` here only to share them with the other crates"
)]

#[macro_use]
pub mod advice;

pub mod command;
pub mod files;
pub mod internal;
pub mod log;
pub mod names;
pub mod recipes;
pub mod transport;
pub mod wire;
