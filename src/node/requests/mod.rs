//! Requests of clients, from their arrival at a node to their answer.
//!
//! `admission` and `id_budget` refuse writes for lack of space, and `removal` all requests on a
//! removed node. `waiting` has the reads and writes without an answer, in a `table`. `submit`
//! proposes writes under the node's `session`, as far as `write_window` allows. A node without a
//! store asks one with a store: `upstream` and `downstream` are the two ends.

pub(crate) mod admission;
pub(crate) mod downstream;
mod id_budget;
pub(crate) mod leadership_transfer;
pub(crate) mod removal;
mod session;
pub(crate) mod submit;
pub(crate) mod table;
pub(crate) mod upkeep;
pub(crate) mod upstream;
mod waiting;
mod write_window;
