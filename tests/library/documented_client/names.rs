//! The crate `paxos-ssh-client` has the same documented items as `paxos_ssh::client`.

#![allow(unused_imports, unused_qualifications, reason = "the paths are what is tested")]

use paxos_ssh_client::backoff::Backoff;
use paxos_ssh_client::blocking::{
    Client as _, Lease as _, Lock as _, Registration as _, View as _, Watch as _,
};
use paxos_ssh_client::cluster::{Cluster, Open, Opens};
use paxos_ssh_client::endpoint::{
    AskError, ChannelEvent, ChannelGone, CommandStream, NodeEndpoint, OpenEndpoint, StreamInput,
    StreamOutput,
};
use paxos_ssh_client::first::{First, first};
use paxos_ssh_client::rpc::{Receives, RpcClient, Sends};
use paxos_ssh_client::ssh_config::{ConfigError, HostBlock, Node, SshConfig};
use paxos_ssh_client::{
    Attach, Change, Client, Code, Compare, Detail, Entry, Error, Event, Failure, History,
    HistoryOptions, Item, Items, KeyRange, Lease, LeaseHolder, LeaseId, LeaseInfo, Lock,
    LockOptions, Op, OpResult, RangeRead, Registration, Relation, SortBy, TIMEOUT_MAX, Target, Txn,
    TxnResult, View, Watch, WatchOptions, blocking,
};

// The other modules check the signatures of these types under their other paths.
const _: fn(Client) -> paxos_ssh::client::Client = |client| client;
const _: fn(blocking::Client) -> paxos_ssh::client::blocking::Client = |client| client;
const _: fn(Error) -> paxos_ssh::client::Error = |error| error;
