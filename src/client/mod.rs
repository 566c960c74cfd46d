//! The Rust client: how a program reaches a cluster's nodes.
//!
//! Programs use [`Client`], or [`blocking::Client`] without `async`: keys, transactions,
//! watches, leases and locks. `docs/use/programs.md` is its manual. Below it:
//!
//! * [`ssh_config`] reads which nodes there are, from the same file that the stock ssh uses.
//! * [`endpoint`] is a node over SSH, or the socket of the node on this machine. It takes one
//!   command with its streams, as `ssh node paxos …` does.
//! * [`rpc`] keeps one connection with many requests under way; [`cluster`] spreads calls over
//!   nodes and repeats what may be repeated; [`backoff`] says how long to wait in between.
//!   [`command`] runs commands on the same connection.
//! * [`first`](mod@first) takes the first of several nodes that can be reached, and `members`
//!   learns of further ones.
//!
//! What must hold: a write is sent again only when it was certainly not applied, or when it carries
//! a request id under which the cluster applies it once. Nothing is retried without a bound in
//! time.

pub mod backoff;
pub mod blocking;
pub mod cluster;
pub(crate) mod command;
pub(crate) mod dialling;
pub mod endpoint;
mod error;
pub mod first;
mod guards;
mod history;
mod kv;
mod login;
pub(crate) mod members;
mod proxy_jump;
pub mod rpc;
pub(crate) mod rpc_error;
mod session;
mod slow_renewals;
pub mod ssh_config;
mod view;
mod watch;

pub use crate::wire::client_request::{
    Attach, Change, Compare, Detail, Event, Item, Items, KeyRange, LeaseHolder, LeaseId, LeaseInfo,
    Op, OpResult, RangeRead, Relation, SortBy, Target, Txn, TxnResult,
};
pub use error::Error;
pub use guards::{Lease, Lock, LockOptions, Registration};
pub use history::{History, HistoryOptions};
pub use kv::{Client, Entry, TIMEOUT_MAX};
pub use view::View;
pub use watch::{Watch, WatchOptions};

/// The names that [`endpoint`] was released with.
#[doc(hidden)]
pub mod door {
    pub use super::endpoint::{
        AskError, ChannelEvent, ChannelGone, CommandStream as Talk, NodeEndpoint as Door,
        OpenEndpoint as Opened, StreamInput as TalkInput, StreamOutput as TalkOutput,
    };
}
