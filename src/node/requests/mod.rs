//! Requests of clients, from their arrival at a node to their answer.
//!
//! `removal` refuses all requests on a removed node. `waiting` has the reads and writes without an
//! answer, in a `table`. `submit` proposes writes under the node's `session`, as far as
//! `write_window` and `rest` allow. A node without a store asks one with a store: `upstream` and
//! `downstream` are the two ends. `questions` has what is answered from a store: `reads`, `watches`
//! and `renewals`; `compaction` bounds their history. Each request takes its places in the `pools`.

mod answer_budget;
pub(crate) mod compaction;
pub(crate) mod downstream;
pub(crate) mod job;
mod late_writes;
pub(crate) mod leadership_transfer;
pub(crate) mod pools;
pub(crate) mod questions;
pub(crate) mod reads;
pub(crate) mod removal;
mod renewals;
pub(crate) mod rest;
mod session;
pub(crate) mod submit;
pub(crate) mod table;
pub(crate) mod upkeep;
pub(crate) mod upstream;
pub(super) mod waiting;
mod watch_index;
mod watch_matcher;
mod watches;
pub(crate) mod write_window;
