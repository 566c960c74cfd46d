//! The driver: one owner of a node's whole state, fed by a closed list of events.
//!
//! [`driver`] takes the events and does what the protocol wants done. It runs on one thread, never
//! waits, and is the same in the simulator. Only [`runtime`] is asynchronous.
//!
//! Each part of the state has a file of its own, and is changed nowhere else. [`state`] has the
//! roles, the store, the log and the peers; [`requests`] what clients wait for; [`snapshots`] and
//! [`members`] what their names say. [`start`] begins a log, and [`observe`] reports. `admission`
//! judges writes before they are proposed, and `sites` is for nodes that are far apart.

mod admission;
pub mod driver;
pub mod members;
pub mod observe;
pub mod requests;
pub mod runtime;
mod sites;
pub mod snapshots;
pub mod start;
pub mod state;

#[doc(hidden)]
pub use crate::released::node::*;
