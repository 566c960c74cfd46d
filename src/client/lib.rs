//! The Rust client library, for keys, transactions, watches, leases and locks.
//!
//! Applications use the async [`Client`] or the synchronous [`blocking::Client`]. See
//! `docs/use/programs.md` for a guide. Both are built on these modules:
//!
//! * [`ssh_config`] reads the list of nodes from the same file that OpenSSH uses.
//! * [`endpoint`] runs one command on a node, like `ssh node paxos …`, over SSH or a local socket.
//! * [`rpc`] multiplexes concurrent requests on one connection, and [`command`] runs text commands
//!   on that connection.
//! * [`cluster`] keeps the connection and fails over between nodes. `attempts` retries one request,
//!   with delays from [`backoff`].
//! * [`first`](mod@first) connects to the first reachable node, and `members` discovers additional
//!   nodes.
//!
//! A write is retried only if it was definitely not applied, or if it has a request id that lets
//! the cluster deduplicate it. All retries are bounded by a deadline.

#[macro_use]
extern crate paxos_ssh_interface;

mod attempts;
pub mod backoff;
pub mod blocking;
pub mod cluster;
#[doc(hidden)]
pub mod command;
#[doc(hidden)]
pub mod dialling;
pub mod endpoint;
mod error;
mod failure;
pub mod first;
#[doc(hidden)]
pub mod group;
mod guards;
mod history;
#[doc(hidden)]
pub mod internal;
mod kv;
mod login;
#[doc(hidden)]
pub mod members;
#[doc(hidden)]
pub mod node_errors;
mod proxy_jump;
mod registration;
mod renewal;
pub mod rpc;
#[doc(hidden)]
pub mod rpc_error;
mod session;
pub mod ssh_config;
mod view;
mod watch;

pub use error::Error;
pub use failure::{Code, Failure};
pub use guards::{Lease, Lock, LockOptions};
pub use history::{History, HistoryOptions};
pub use kv::{Client, Entry, TIMEOUT_MAX};
pub use paxos_ssh_interface::wire::client_request::{
    Attach, Change, Compare, Detail, Event, Item, Items, KeyRange, LeaseHolder, LeaseId, LeaseInfo,
    Op, OpResult, RangeRead, Relation, SortBy, Target, Txn, TxnResult,
};
pub use registration::{HealthCheck, Registration};
pub use view::View;
pub use watch::{Watch, WatchOptions};
