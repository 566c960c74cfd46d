//! The Rust client library, for keys, transactions, watches, leases and locks.

pub use paxos_ssh_server::client::{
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
