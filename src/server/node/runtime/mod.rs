//! The async tasks and queues that connect the driver to the network and to clients. The driver is
//! the synchronous state machine that owns the node's state. This module has the only asynchronous
//! code in `node`.
//!
//! [`event_loop`] feeds the driver with events from the [`inbox`], and clients submit requests
//! through a [`handle`]. [`links`] decodes incoming frames into events, and [`departures`] encodes
//! outgoing messages. [`gossip`] runs as a separate task. In simulation tests, the simulator takes
//! the place of all these modules.

pub mod clock;
pub mod departures;
pub mod event_loop;
mod gauges;
pub mod gossip;
pub mod handle;
pub mod inbox;
mod key_reads;
pub(crate) mod linking;
pub mod links;
pub(crate) mod low_priority;
mod replies;
pub mod runner;
