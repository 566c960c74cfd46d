//! The Rust client library, for keys, transactions, watches, leases and locks.
//!
//! Applications use the async [`Client`] or the synchronous [`blocking::Client`]. This module
//! exports the items of the crate `paxos-ssh-client`. An application that depends on that crate
//! directly compiles much less. See `docs/use/programs.md` for a guide.

pub use paxos_ssh_client::{
    Attach, Change, Client, Compare, Detail, Entry, Error, Event, History, HistoryOptions, Item,
    Items, KeyRange, Lease, LeaseHolder, LeaseId, LeaseInfo, Lock, LockOptions, Op, OpResult,
    RangeRead, Registration, Relation, SortBy, TIMEOUT_MAX, Target, Txn, TxnResult, View, Watch,
    WatchOptions, backoff, blocking, cluster, endpoint, first, rpc, ssh_config,
};

/// The names that the items of [`endpoint`] had in earlier releases, kept for compatibility.
#[doc(hidden)]
pub mod door {
    pub use super::endpoint::{
        AskError, ChannelEvent, ChannelGone, CommandStream as Talk, NodeEndpoint as Door,
        OpenEndpoint as Opened, StreamInput as TalkInput, StreamOutput as TalkOutput,
    };
}
