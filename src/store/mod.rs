//! The replicated state machine: the key-value store that every learner computes from the log.
//!
//! [`Store::apply`](machine::Store::apply) takes the chosen entries in slot order, and depends on
//! nothing else. It takes the time from the entries, and uses no randomness or hash map ordering.
//! Two stores that have applied the same slots are therefore identical, and comparing their
//! [`digest`](machine::Store::digest) detects any divergence.
//!
//! The [`Engine`](engine::Engine) holds the replicated state: keys, sessions, command outcomes,
//! request IDs, time, leases and trust bundles. Only the `history` of changes is stored separately.
//!
//! A [`request`] that writes is executed by the `keys`, `txn` and [`leases`] modules. The `answer`
//! module serves reads from an immutable view. [`cost`] measures and limits this work, [`events`]
//! produces watch events, and [`locks`] builds locks from transactions.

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
