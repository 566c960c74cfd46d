//! The Multi-Paxos protocol, as a deterministic, single-threaded state machine. The same code runs
//! in production and in simulation.
//!
//! This module never reads a clock, uses unseeded randomness, accesses a file or socket, or
//! iterates over a hash map. Its inputs are messages, timer ticks and requests. Its output is an
//! [`effects::Effects`], which lists the I/O for the caller to perform.

pub mod acceptor;
pub mod ballot;
mod catch_up;
pub mod checkpoint;
mod clients;
pub mod configuration;
pub mod depths;
mod dispatch;
pub mod effects;
pub mod election;
pub mod follower;
pub mod lanes;
pub mod leadership_transfer;
pub mod learner;
pub mod members;
pub mod message;
mod observed;
mod outbox;
mod pre_vote;
pub mod proposer;
pub mod quorum;
pub mod record;
pub mod replica;
pub mod rollback;
pub mod slot_map;
pub mod snapshot;
pub mod timing;
mod truncation;
