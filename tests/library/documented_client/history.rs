//! The history of changes, and the holders of leases.

use bytes::Bytes;
use paxos_ssh::client::{
    Change, Client, Error, History, HistoryOptions, Item, KeyRange, LeaseHolder, LeaseInfo,
    blocking,
};
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

fields! { Change {
    key: Bytes, revision: u64, age_millis: u64, user: Arc<str>, login: Option<String>,
    item: Option<Item>, previous: Option<Item>
} }
implements! { Change: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

async_functions! { Client:
    fn history(this: &Client, keys: KeyRange, options: HistoryOptions) -> Result<History, Error>;
}

fields! { History { changes: Vec<Change>, first_revision: u64, revision: u64, more: bool } }
implements! { History: Clone, Debug, Send, Sync, Unpin }

fields! { HistoryOptions {
    since: Option<Duration>, from_revision: Option<u64>, user: Option<String>, values: bool,
    limit: Option<u64>
} }
implements! { HistoryOptions: Clone, Debug, Default, Send, Sync, Unpin }

fields! { LeaseHolder { age_seconds: u64, user: Option<String>, note: Option<String> } }
implements! { LeaseHolder: Clone, Debug, Eq, PartialEq, Send, Sync, Unpin }

fields! { LeaseInfo { holder: Option<LeaseHolder> } }

functions! { blocking::Client:
    fn history(this: &blocking::Client, keys: KeyRange, options: HistoryOptions)
        -> Result<History, Error>;
}
