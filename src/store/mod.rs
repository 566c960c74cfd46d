//! The replicated state machine: what every node with a store computes from the chosen log.
//!
//! [`Store::apply`](machine::Store::apply) takes the chosen slots in order and is a function of
//! nothing else: no clock (time comes with the entries), no randomness, no order of a hash map. Two
//! stores that applied the same slots are equal, byte for byte, and
//! [`digest`](machine::Store::digest) shows it when they are not.
//!
//! Everything replicated is in the [`Engine`](engine::Engine), under spaces of its own: keys,
//! sessions, outcomes, request ids, time, leases and trust bundles. Only the `history` of the keys
//! lies beside it.
//!
//! A [`request`] is executed by `keys`, `txn` and [`leases`], or answered from a view by `answer`.
//! [`cost`] counts that work, and bounds it. [`events`] are what watches get, and [`locks`] are
//! made of transactions.

pub mod answer;
pub mod bundles;
pub mod command;
pub mod cost;
mod digest;
pub mod engine;
pub mod events;
pub mod history;
pub mod import;
mod keys;
pub mod leases;
pub mod locks;
pub mod machine;
pub(crate) mod operation;
pub(crate) mod order;
pub mod outcome;
mod parts;
pub(crate) mod past;
pub(crate) mod prefixes;
pub mod range;
pub mod request;
mod rows;
pub mod sessions;
pub(crate) mod tenant;
pub mod txn;
pub mod upkeep;
pub(crate) mod usage;
pub(crate) mod versions;
pub mod view;
mod writer;

pub use digest::RowsDigest;
pub use machine::Store;
pub use rows::has_layout;
pub use view::{KeyValue, View};
