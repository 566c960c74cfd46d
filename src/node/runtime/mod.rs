//! The tasks around the driver, and their queues: the only asynchronous code of a node's state.
//!
//! [`event_loop`] feeds the driver from the [`inbox`]. Clients hold a [`handle`], [`links`] turns
//! frames into events, [`departures`] turns messages into frames, and [`gossip`] has a task of its
//! own. The simulator replaces all of them.

pub mod clock;
pub(crate) mod departures;
pub(crate) mod event_loop;
mod gauges;
pub(crate) mod gentle;
pub mod gossip;
pub mod handle;
pub mod inbox;
mod key_reads;
pub(crate) mod linking;
pub mod links;
pub mod runner;
