//! Reads the data for the protocol, keys and locks tabs of `paxos top`, filtered by the client's
//! permissions. All reads are local, so they work without a quorum.

use super::views::in_background;
use crate::api::access::Access;
use crate::api::executor::{Attempt, Executor, failure, with_deadline};
use crate::api::node::{Backend, Reads};
use crate::api::protocol::EventFormatter;
use crate::node::state::applied::StoreView;
use crate::node::state::events::RequestError;
use crate::top::report::{
    Contender, HolderReport, KeyDetail, KeyRow, Keys, LeaseRow, Locks, PastChange, ROWS_MAX,
};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use paxos_ssh_core::store::events::Position;
use paxos_ssh_core::store::history::lookback::Lookback;
use paxos_ssh_core::store::leases::LeaseInfo;
use paxos_ssh_core::store::locks::{lock_of, queue_of};
use paxos_ssh_core::store::range::{KeyRange, LeaseId};
use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_interface::command::show::escape::{visible, visible_value};
use paxos_ssh_interface::command::show::event::ProtocolEvent;
use paxos_ssh_interface::command::show::history::user_text;
use paxos_ssh_interface::command::words::request::{Consistency, Format};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

/// How many bytes of a key or value are shown in a table. This is more than fits on a wide terminal
/// line.
const SHOWN_BYTES_MAX: usize = 256;

/// How many bytes of the selected key's value are shown. The limit is only a few screens of text,
/// because the value is sent and drawn again every second.
const DETAIL_BYTES_MAX: usize = 16 << 10;

/// How many recent changes of the selected key are shown. `paxos history` lists them all.
const KEY_CHANGES_MAX: usize = 5;

/// How many leases and leased keys are scanned to find locks. This takes some tens of milliseconds.
const EXAMINED_MAX: usize = 30_000;

/// How many keys are shown per lease.
const LEASE_KEYS_MAX: usize = 8;

fn overdue() -> RequestError {
    RequestError::NoQuorum("the node did not respond in time".to_owned())
}

pub(super) async fn protocol(
    backend: &impl Backend,
    access: &Access,
    deadline: Instant,
) -> Result<Vec<ProtocolEvent>, Failure> {
    access.check_protocol_events()?;
    let newest = async {
        // Asking for events beyond the newest one reveals where the recorded events end.
        let end = backend.recall(u64::MAX).await?.end;
        backend.recall(end.saturating_sub(ROWS_MAX as u64)).await
    };
    let recalled =
        with_deadline(deadline, newest, overdue).await.map_err(|it| failure(it, Attempt::Other))?;
    let formatter = EventFormatter::new(Format::Json, backend.status());
    Ok((recalled.first..)
        .zip(recalled.events)
        .take(ROWS_MAX)
        .map(|it| formatter.event(&it))
        .collect())
}

pub(super) async fn keys<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    prefix: &[u8],
    deadline: Instant,
) -> Result<Keys, Failure> {
    let prefix = Bytes::from(access.visible_prefix(prefix)?);
    let view = executor.view(Consistency::Local, deadline).await?;
    let found = with_deadline(deadline, view.list(&prefix, None, ROWS_MAX, false), overdue).await;
    let found = found.map_err(|error| failure(error, Attempt::Other))?;
    let rows = found.records.into_iter().map(|record| {
        let value = record.value.unwrap_or_default();
        let key = truncated(&record.key, visible);
        let revision = record.revision;
        let whole_key_base64 =
            (key.as_bytes() != record.key).then(|| BASE64_STANDARD.encode(&record.key));
        let (value, bytes) = (truncated(&value, visible_value), value.len());
        KeyRow { key, value, bytes, revision, whole_key_base64 }
    });
    let prefix = visible(&prefix);
    let revision = found.revision;
    Ok(Keys { prefix, revision, more: !found.ended, rows: rows.collect() })
}

pub(super) async fn key<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    key: &[u8],
    deadline: Instant,
) -> Result<Option<KeyDetail>, Failure> {
    access.check_read(key)?;
    let view = executor.view(Consistency::Local, deadline).await?;
    let found = with_deadline(deadline, view.get(&Bytes::copy_from_slice(key)), overdue).await;
    let Some(record) = found.map_err(|error| failure(error, Attempt::Other))? else {
        return Ok(None);
    };
    let value = record.value.unwrap_or_default();
    let shown = beginning(&value, DETAIL_BYTES_MAX);
    let lease = view.here().and_then(|store| {
        Some(lease_row(&store, access, &store.lease(store.lease_of(key)?)?, &[]))
    });
    Ok(Some(KeyDetail {
        key: visible(key),
        lines: shown.split(|byte| *byte == b'\n').map(visible_value).collect(),
        bytes: value.len(),
        shown_bytes: shown.len(),
        revision: record.revision,
        create_revision: record.create_revision,
        version: record.version,
        lease,
        changes: last_changes(executor, access, key, record.revision, deadline).await,
    }))
}

/// Returns the latest changes of `key`, newest first. Each change records the revision of the key's
/// previous change. This function follows that chain instead of scanning the history.
async fn last_changes<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    key: &[u8],
    newest: u64,
    deadline: Instant,
) -> Vec<PastChange> {
    let mut changes = Vec::new();
    let mut next = Some(newest);
    while changes.len() < KEY_CHANGES_MAX
        && let Some(revision) = next.take()
    {
        let mut lookback = Lookback::new(KeyRange::key(key));
        lookback.from = Some(Position::at(revision));
        lookback.last = Some(revision);
        let page =
            executor.request(access, Request::History(Box::new(lookback)).into(), deadline).await;
        if let Ok(Response::Changes(page)) = page
            && let Some(change) = page.changes.first()
        {
            let user = user_text(&change.user, change.login.as_deref());
            changes.push(PastChange { revision, age_seconds: change.age_millis / 1000, user });
            next = change.previous.as_ref().map(|previous| previous.revision);
        }
    }
    changes
}

pub(super) async fn locks<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    prefix: &[u8],
    deadline: Instant,
) -> Result<Locks, Failure> {
    // Only the error matters: it rejects a client that may not list any keys.
    access.visible_prefix(b"")?;
    let here = match executor.backend().status().revision {
        Some(_) => executor.view(Consistency::Local, deadline).await?.here(),
        None => None,
    };
    let store = here.ok_or_else(|| {
        let message = "this node stores no data, so it cannot list locks";
        Failure::new(Code::NotFound, message, "connect to a learner")
    })?;
    let access = access.clone();
    let prefix = prefix.to_vec();
    let mutex = Arc::clone(&executor.views.scan);
    // Hold the mutex in a separate task, and not in the current future. A `top` session stops
    // polling this future while its client is not reading output. If the future held the mutex
    // then, it would block all other sessions.
    let scan = tokio::spawn(tokio::time::timeout_at(deadline.into(), async {
        let guard = mutex.lock_owned().await;
        let work = move || {
            let _held = guard;
            locks_in(&store, &access, &prefix)
        };
        in_background(work).await
    }));
    let found = scan.await.ok().and_then(Result::ok).flatten();
    let message = "the node is too busy to list the locks";
    found.ok_or_else(|| Failure::new(Code::Busy, message, "close some views, or try again later"))
}

/// Lists the locks and leases under `prefix`. The locks are found through the keys of all leases.
fn locks_in(store: &StoreView, access: &Access, prefix: &[u8]) -> Locks {
    let mut names = BTreeSet::new();
    let mut leases = Vec::new();
    // How many more leases and keys may be examined.
    let mut budget = EXAMINED_MAX;
    // The candidates of each lock, with their leases.
    let mut queues: BTreeMap<Vec<u8>, Vec<(Bytes, LeaseId)>> = BTreeMap::new();
    for (lease, keys) in store.leases_with_keys() {
        let Some(keys_max) = budget.checked_sub(1) else { break };
        let mut keys: Vec<Bytes> = keys.take(keys_max).collect();
        budget = keys_max - keys.len();
        let is_shown = |key: &Bytes| key.starts_with(prefix) && access.may_read(key);
        for (key, name) in keys.iter().filter_map(|key| Some((key, queue_of(key, lease.id)?))) {
            queues.entry(name.to_vec()).or_default().push((key.clone(), lease.id));
            // List the lock only if the key is attached to the lease whose ID is in the key's name,
            // as a lock's keys normally are. The exception is `paxos lock --at-least`, which
            // attaches the key to a new lease without renaming it.
            let has_own_lease = lock_of(key).is_some_and(|(_, id)| id == lease.id);
            if is_shown(key) && (has_own_lease || store.is_carried_over(lease.id)) {
                names.insert(name.to_vec());
            }
        }
        keys.retain(is_shown);
        if leases.len() <= ROWS_MAX && (prefix.is_empty() || !keys.is_empty()) {
            leases.push(lease_row(store, access, &lease, &keys));
        }
    }

    let all = names.iter().flat_map(|name| contenders(store, access, name, &queues[name]));
    let mut contenders: Vec<Contender> = all.take(ROWS_MAX + 1).collect();
    let lease_count = store.leases().count;
    let more = contenders.len().max(leases.len()) > ROWS_MAX || budget == 0;
    contenders.truncate(ROWS_MAX);
    leases.truncate(ROWS_MAX);
    Locks { contenders, leases, lease_count, more }
}

/// Returns a lock's holders and waiters in queue order.
fn contenders(
    store: &StoreView,
    access: &Access,
    name: &[u8],
    candidates: &[(Bytes, LeaseId)],
) -> Vec<Contender> {
    let mut queue: Vec<_> =
        candidates.iter().filter_map(|(key, id)| Some((key, store.get(key)?, *id))).collect();
    queue.sort_by_key(|(key, stored, _)| (stored.create_revision, *key));
    let readable = queue.iter().enumerate().filter(|(_, (key, ..))| access.may_read(key));
    let contenders = readable.filter_map(|(position, (_, stored, id))| {
        Some(Contender {
            lock: truncated(name, visible),
            place: position,
            token: stored.create_revision,
            lease: id.to_string(),
            remaining_seconds: store.lease(*id)?.remaining_seconds,
            value: truncated(&stored.value, visible_value),
            holder: holder(store, access, *id),
        })
    });
    contenders.take(ROWS_MAX + 1).collect()
}

fn lease_row(store: &StoreView, access: &Access, lease: &LeaseInfo, keys: &[Bytes]) -> LeaseRow {
    LeaseRow {
        id: lease.id.to_string(),
        ttl_seconds: lease.ttl_seconds,
        remaining_seconds: lease.remaining_seconds,
        keys: keys.iter().take(LEASE_KEYS_MAX).map(|key| truncated(key, visible)).collect(),
        holder: holder(store, access, lease.id),
    }
}

fn holder(store: &StoreView, access: &Access, id: LeaseId) -> HolderReport {
    store.holder(id, access.caller().visibility()).map_or_else(HolderReport::default, |holder| {
        HolderReport {
            age_seconds: Some(holder.age_seconds),
            user: holder.tenant().map(|tenant| visible(tenant.to_string().as_bytes())),
            note: holder.note.map(|note| visible_value(note.as_bytes())),
        }
    })
}

fn truncated(bytes: &[u8], escape: fn(&[u8]) -> String) -> String {
    let shown = beginning(bytes, SHOWN_BYTES_MAX);
    escape(shown) + if shown.len() < bytes.len() { "…" } else { "" }
}

/// Returns a prefix of at most `most` bytes, without splitting a UTF-8 character.
fn beginning(bytes: &[u8], most: usize) -> &[u8] {
    if bytes.len() <= most {
        return bytes;
    }
    // UTF-8 continuation bytes have the form `10xxxxxx`, and a character has at most three.
    let starts_character = |at: &usize| bytes[*at] & 0xc0 != 0x80;
    &bytes[..(most - 3..=most).rfind(starts_character).unwrap_or(most)]
}
