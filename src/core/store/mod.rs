//! The replicated state machine: the key-value store that every learner computes from the log.
//!
//! [`apply_slot`](machine::Store::apply_slot) is deterministic: its only input is the chosen log,
//! in slot order. It uses the entries' timestamps instead of a clock, and does not depend on
//! randomness or hash map ordering. Two stores that have applied the same slots are therefore
//! identical, and comparing their [`digest`](machine::Store::digest) detects any divergence.
//!
//! The [`Engine`](engine::Engine) holds the replicated state: keys, sessions, command outcomes,
//! request IDs, time, leases and trust bundles. Only the `history` of changes is stored separately.
//!
//! The main modules are:
//!
//! * [`request`] defines client requests.
//! * `keys`, `txn` and [`leases`] execute writes.
//! * `answer` serves reads from an immutable view of the store.
//! * [`cost`] measures and limits the work of each request.
//! * [`events`] produces watch events.
//! * [`locks`] builds locks from transactions.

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
mod listing;
pub mod locks;
pub mod machine;
pub mod operation;
pub mod order;
pub mod outcome;
pub mod parts;
pub mod past;
pub mod prefixes;
pub mod range;
pub mod request;
mod rows;
pub mod sessions;
pub mod tenant;
pub mod txn;
pub mod upkeep;
pub mod usage;
pub mod versions;
pub mod view;
mod writer;

pub use digest::RowsDigest;
pub use machine::Store;
pub use rows::has_layout;
pub use view::{KeyValue, View};
