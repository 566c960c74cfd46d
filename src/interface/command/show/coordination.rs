//! Renders transaction results, leases and watch events as text and as JSON.

use super::escape::{visible, visible_value};
use super::fields::{Field, Fields};
use super::table::{mebibytes, short_duration};
use crate::wire::client_request::{Contender, Standing, TxnResult};
use paxos_ssh_core::store::events::Event;
use paxos_ssh_core::store::leases::LeaseInfo;
use paxos_ssh_core::store::leases::holders::LeaseHolder;
use paxos_ssh_core::store::range::{Detail, Item};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::{Op, OpResult, Txn};
use serde::Serialize;

/// A node's statistics on its change history, watches and leases, as shown by `paxos status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, serde::Deserialize)]
pub struct CoordinationReport {
    pub history_oldest_revision: u64,
    pub history_seconds: u64,
    pub history_bytes: u64,
    pub history_bytes_max: u64,
    /// Whether the history's memory limit (`history_bytes_max`) is too small to hold five minutes
    /// of changes.
    pub history_short: bool,
    /// Whether the history's memory limit is too small to hold even half of the configured
    /// retention period (`history_keep`).
    #[serde(default)]
    pub history_crowded: bool,
    /// The user who wrote most of the history. Set only if the memory limit forces changes to be
    /// discarded early, and the status was requested by an admin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history_most_by: Option<String>,
    pub watchers: u64,
    pub watchers_lagging: u64,
    pub leases: u64,
    pub leases_expired: u64,
}

impl CoordinationReport {
    pub(super) fn rows(&self) -> Vec<(&'static str, String)> {
        let span = match self.history_seconds {
            0 => String::new(),
            seconds => format!(" (the last {})", age(seconds)),
        };
        let mut history = format!(
            "changes since revision {} are kept{span}; {} of at most {}",
            self.history_oldest_revision,
            mebibytes(self.history_bytes),
            mebibytes(self.history_bytes_max),
        );
        if self.history_short {
            history.push_str("; warning: less than 5 minutes fit, raise history_bytes_max");
        } else if self.history_crowded {
            history.push_str(
                "; warning: less than half of history_keep fits, raise history_bytes_max",
            );
        }
        if let Some(tenant) = &self.history_most_by {
            history.push_str(&format!("; {} wrote most of it", visible(tenant.as_bytes())));
        }
        vec![
            ("history", history),
            (
                "watches",
                format!("{} on this node, {} lagging", self.watchers, self.watchers_lagging),
            ),
            ("leases", format!("{}; {} expired so far", self.leases, self.leases_expired)),
        ]
    }
}

/// Returns the JSON fields of a key and its metadata, including the value if `has_value` is set.
pub(crate) fn item_fields(item: &Item, has_value: bool) -> Fields {
    Fields::default()
        .with("key", item.key.clone())
        .with_some("value", has_value.then(|| item.value.clone()))
        .with("revision", item.revision)
        .with("create_revision", item.create_revision)
        .with("version", item.version)
        .with_some("lease", item.lease.map(|lease| lease.to_string()))
}

/// Returns `put` or `delete`.
pub(crate) fn event_type(event: &Event) -> &'static str {
    if event.item.is_some() { "put" } else { "delete" }
}

pub(crate) fn event_fields(event: &Event) -> Fields {
    let change = match &event.item {
        Some(item) => item_fields(item, true),
        None => Fields::default().with("key", event.key.clone()).with("revision", event.revision),
    };
    Fields::default()
        .with("type", event_type(event))
        .and(change)
        .with_some("user", (!event.user.is_empty()).then(|| event.user.to_string()))
        .with_some("previous", event.previous.as_ref().map(|item| item_fields(item, true)))
}

/// Formats an event as a tab-separated line: type, revision, key, value and previous value.
pub(crate) fn event_row(event: &Event) -> String {
    let mut row = format!("{}\t{}\t{}", event_type(event), event.revision, visible(&event.key));
    // Omit trailing value columns. A delete with a previous value keeps an empty value column.
    let columns = match (&event.item, &event.previous) {
        (None, None) => 0,
        (_, None) => 1,
        (_, Some(_)) => 2,
    };
    for item in [&event.item, &event.previous].into_iter().take(columns) {
        row.push('\t');
        row.extend(item.as_ref().map(|item| visible_value(&item.value)));
    }
    row + "\n"
}

pub(super) fn lease_fields(lease: &LeaseInfo) -> Fields {
    Fields::default()
        .with("lease", lease.id.to_string())
        .with("ttl_seconds", lease.ttl_seconds)
        .with("remaining_seconds", lease.remaining_seconds)
        .and(holder_fields(lease.holder.as_ref()))
}

pub(crate) fn holder_fields(holder: Option<&LeaseHolder>) -> Fields {
    Fields::default()
        .with_some("age_seconds", holder.map(|holder| holder.age_seconds))
        .with_some("user", holder.and_then(|holder| holder.user.clone()))
        .with_some("login", holder.and_then(|holder| holder.login.clone()))
        .with_some("note", holder.and_then(|holder| holder.note.clone()))
}

/// Formats an age with at most two units, such as `42s` or `3m05s`.
pub fn age(seconds: u64) -> String {
    if seconds < 60 { format!("{seconds}s") } else { short_duration(seconds as f64) }
}

/// Describes a lease's holder, for example `granted 3m05s ago to alice, who says "backup"`.
pub(crate) fn holder_text(holder: &LeaseHolder) -> String {
    let LeaseHolder { age_seconds, note, .. } = holder;
    let user = holder.tenant().map(|tenant| tenant.to_string());
    let user = user.iter().map(|user| format!(" to {}", visible(user.as_bytes())));
    let note = note.iter().map(|note| format!(", who says \"{}\"", visible_value(note.as_bytes())));
    format!("granted {} ago{}", age(*age_seconds), user.chain(note).collect::<String>())
}

fn lease_row(lease: &LeaseInfo) -> String {
    let LeaseInfo { id, ttl_seconds, remaining_seconds, .. } = lease;
    let holder = lease.holder.as_ref().map_or(String::new(), |it| format!("\t{}", holder_text(it)));
    format!("{id}\t{remaining_seconds} s of {ttl_seconds} s left{holder}\n")
}

/// Pairs each operation in the executed branch of a transaction with its result.
fn steps<'a>(
    txn: &'a Txn,
    succeeded: bool,
    results: &'a [OpResult],
) -> impl Iterator<Item = (&'a Op, &'a OpResult)> {
    if succeeded { &txn.then } else { &txn.otherwise }.iter().zip(results)
}

fn result_fields(txn: &Txn, succeeded: bool, results: &[OpResult]) -> Vec<Fields> {
    let fields_of_op = |op| Fields::default().with("op", op);
    let item_list = |items: &[Item], has_values| Field::Items(items.to_vec(), has_values);
    let fields = steps(txn, succeeded, results).map(|step| match step {
        (_, OpResult::Put { previous }) => fields_of_op("put")
            .with_some("previous", previous.as_ref().map(|item| item_fields(item, true))),
        (op, OpResult::Delete { count, previous }) => {
            let is_requested = matches!(op, Op::Delete { previous: true, .. });
            let previous = is_requested.then(|| item_list(previous, true));
            fields_of_op("delete").with("deleted", *count).with_some("previous", previous)
        }
        (op, OpResult::Get(read)) => {
            let items = item_list(&read.items, detail_of(op) == Detail::Values);
            fields_of_op("get")
                .with("count", read.count)
                .with("items", items)
                .with("more", read.more)
        }
        (op, OpResult::Txn { succeeded, results }) => {
            let Op::Txn(nested) = op else { return fields_of_op("txn") };
            let results = result_fields(nested, *succeeded, results);
            fields_of_op("txn").with("succeeded", *succeeded).with("results", results)
        }
    });
    fields.collect()
}

fn detail_of(op: &Op) -> Detail {
    if let Op::Get(read) = op { read.detail } else { Detail::Values }
}

/// Formats each key and its value as a tab-separated line.
fn item_rows(items: &[Item]) -> String {
    let row = |item: &Item| format!("{}\t{}\n", visible(&item.key), visible_value(&item.value));
    items.iter().map(row).collect()
}

fn result_rows(txn: &Txn, succeeded: bool, revision: u64, results: &[OpResult]) -> String {
    let rows = steps(txn, succeeded, results).map(|(op, result)| match (op, result) {
        (_, OpResult::Put { previous }) => {
            format!("revision {revision}\n{}", item_rows(previous.as_slice()))
        }
        (_, OpResult::Delete { count, previous }) => {
            format!("deleted {count}, revision {revision}\n{}", item_rows(previous))
        }
        (_, OpResult::Get(found)) => match detail_of(op) {
            Detail::Values => item_rows(&found.items),
            Detail::Keys => found.items.iter().map(|item| visible(&item.key) + "\n").collect(),
            Detail::Count => format!("{}\n", found.count),
        },
        (Op::Txn(nested), OpResult::Txn { succeeded, results }) => {
            result_rows(nested, *succeeded, revision, results)
        }
        (_, OpResult::Txn { .. }) => String::new(),
    });
    rows.collect()
}

/// Returns the fencing token if a client (`contender`) acquired a lock without waiting. `joined` is
/// the result of the transaction that added the client to the lock's queue.
fn token(contender: &Contender, joined: &TxnResult) -> Option<u64> {
    if let Standing::Holds(token) = contender.clone().judge(joined) { Some(token) } else { None }
}

/// Returns the JSON fields of a response, for example to a transaction or a lease request. The
/// responses to plain reads and writes of keys are rendered in `answer.rs` instead.
pub(super) fn fields(request: &Request, response: &Response) -> Fields {
    let empty = Fields::default();
    match (request, response) {
        (_, Response::Written { revision }) => empty.with("revision", *revision),
        (_, Response::Counted { count, revision }) => {
            empty.with("count", *count).with("revision", *revision)
        }
        (_, Response::Deleted { count, revision }) => {
            empty.with_some("deleted", *count).with("revision", *revision)
        }
        (Request::Txn { txn, .. }, Response::Txn(result)) => {
            let results = result.results.as_ref();
            empty
                .with("succeeded", result.succeeded)
                .with("revision", result.revision)
                .with_some("results", results.map(|all| result_fields(txn, result.succeeded, all)))
        }
        (Request::Contend { contender, ttl_seconds, .. }, Response::Txn(joined)) => {
            lease_fields(&LeaseInfo::fresh(contender.lease(), *ttl_seconds))
                .with("key", contender.key().clone())
                .with_some("token", token(contender, joined))
        }
        (Request::ShowLease { .. }, Response::Lease(lease)) => {
            let key = |key: &bytes::Bytes| Fields::default().with("key", key.clone());
            let keys: Vec<Fields> = lease.keys.iter().map(key).collect();
            lease_fields(lease).with("keys", keys).with("more", lease.more_keys)
        }
        (_, Response::Lease(lease)) => lease_fields(lease),
        (_, Response::Leases { leases, count }) => {
            empty.with("count", *count).with("leases", Field::Leases(leases.clone()))
        }
        (_, Response::Usage(usage)) => super::usage::fields(usage),
        _ => empty,
    }
}

/// Like `fields`, but formats the response as human-readable text.
pub(super) fn table(request: &Request, response: &Response) -> String {
    match (request, response) {
        (_, Response::Written { revision } | Response::Deleted { count: None, revision }) => {
            format!("revision {revision}\n")
        }
        (_, Response::Counted { count, .. }) => format!("{count}\n"),
        (_, Response::Deleted { count: Some(count), revision }) => {
            format!("deleted {count}, revision {revision}\n")
        }
        (Request::Txn { txn, .. }, Response::Txn(result)) => match &result.results {
            Some(results) => result_rows(txn, result.succeeded, result.revision, results),
            None => format!("revision {}\n", result.revision),
        },
        (Request::Contend { contender, .. }, Response::Txn(joined)) => {
            let token = token(contender, joined).map(|token| format!("\t{token}"));
            format!("{}{}\n", contender.lease(), token.unwrap_or_default())
        }
        (Request::GrantLease { .. }, Response::Lease(lease)) => format!("{}\n", lease.id),
        (_, Response::Lease(lease)) => {
            let keys = lease.keys.iter().map(|key| format!("{}\n", visible(key)));
            std::iter::once(lease_row(lease)).chain(keys).collect()
        }
        (_, Response::Leases { leases, .. }) => leases.iter().map(lease_row).collect(),
        (_, Response::Usage(usage)) => super::usage::text(usage),
        _ => String::new(),
    }
}
