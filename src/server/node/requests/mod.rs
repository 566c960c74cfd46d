//! Handles client requests, from their arrival at a node to the response.
//!
//! * `pools` limits the number and size of pending requests.
//! * `removal` refuses all requests once the node has been removed from the cluster.
//! * `waiting` holds the pending reads and writes, using the container in `table`.
//! * `submit` proposes writes, and `session` numbers them so that duplicates can be detected.
//! * `write_window` and `cooldown` apply backpressure to writes.
//! * `queries` routes the requests that are served from a *store* (a node's copy of the data).
//!   These requests are handled by `reads`, `watches` and `renewals` (of leases).
//! * `compaction` bounds the history of past revisions.
//! * `upstream` forwards requests from a node without a store to a node that has a store.
//!   `downstream` serves the forwarded requests on the receiving node.

pub(crate) mod compaction;
pub(crate) mod cooldown;
pub(crate) mod downstream;
pub(crate) mod job;
mod late_writes;
pub(crate) mod latencies;
pub(crate) mod leadership_transfer;
pub(crate) mod pools;
pub(crate) mod queries;
pub(crate) mod reads;
pub(crate) mod removal;
mod renewals;
mod response_budget;
mod session;
pub(crate) mod submit;
pub(crate) mod table;
pub(crate) mod upkeep;
pub(crate) mod upstream;
pub(super) mod waiting;
mod watch_compactions;
mod watch_index;
mod watch_matcher;
mod watches;
pub(crate) mod write_window;
