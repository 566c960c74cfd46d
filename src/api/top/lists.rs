//! The data of the further tabs, as far as the client may see it. Reads are local, so they work
//! without a quorum.

use super::views::in_background;
use crate::api::access::Access;
use crate::api::executor::{Executor, failure, in_time};
use crate::api::node::{Backend, Reads};
use crate::api::protocol::Show;
use crate::node::state::applied::StoreView;
use crate::node::state::event::RequestError;
use crate::store::locks::{lock_of, lock_prefix};
use crate::top::report::{Contender, KeyRow, Keys, LeaseRow, Locks, ROWS_MAX};
use crate::wire::error::{Code, Failure};
use crate::wire::show::escape::{visible, visible_value};
use crate::wire::show::event::ProtocolEvent;
use crate::wire::words::request::{Consistency, Format};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// Bytes of a key or a value that are shown: more than a wide line.
const SHOWN_BYTES_MAX: usize = 256;

/// Leases and keys of leases in which locks are looked for: some tens of milliseconds of work.
const EXAMINED_MAX: usize = 30_000;

/// Keys that are shown of each lease.
const LEASE_KEYS_MAX: usize = 8;

/// Contenders of one lock that are read to find their order.
const CONTENDERS_MAX: usize = 4096;

/// Keys that are read for all locks together. Their names may nest, so that each reads the same.
const CONTENDERS_IN_ALL_MAX: usize = 16 * CONTENDERS_MAX;

fn overdue() -> RequestError {
    RequestError::NoQuorum("the node did not answer in time".to_owned())
}

pub(super) async fn protocol(
    backend: &impl Backend,
    access: &Access,
    deadline: Instant,
) -> Result<Vec<ProtocolEvent>, Failure> {
    access.see_protocol()?;
    let newest = async {
        let end = backend.recall(u64::MAX).await?.end;
        backend.recall(end.saturating_sub(ROWS_MAX as u64)).await
    };
    let recalled = in_time(deadline, newest, overdue).await.map_err(|it| failure(it, "recall"))?;
    let show = Show::new(Format::Json, backend.status());
    Ok((recalled.first..).zip(recalled.events).take(ROWS_MAX).map(|it| show.event(&it)).collect())
}

pub(super) async fn keys<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    prefix: &[u8],
    deadline: Instant,
) -> Result<Keys, Failure> {
    let prefix = Bytes::from(access.prefix_to_see(prefix)?);
    let view = executor.view(Consistency::Local, deadline).await?;
    let found = in_time(deadline, view.list(&prefix, None, ROWS_MAX, false), overdue).await;
    let found = found.map_err(|error| failure(error, "list"))?;
    let rows = found.records.into_iter().map(|record| {
        let value = record.value.unwrap_or_default();
        let (key, revision) = (cut(&record.key, visible), record.revision);
        KeyRow { key, value: cut(&value, visible_value), bytes: value.len(), revision }
    });
    let (prefix, revision) = (visible(&prefix), found.revision);
    Ok(Keys { prefix, revision, more: !found.ended, rows: rows.collect() })
}

pub(super) async fn locks<B: Backend>(
    executor: &Executor<B>,
    access: &Access,
    prefix: &[u8],
    deadline: Instant,
) -> Result<Locks, Failure> {
    access.prefix_to_see(b"")?;
    let here = match executor.backend().status().revision {
        Some(_) => executor.view(Consistency::Local, deadline).await?.here(),
        None => None,
    };
    let store = here.ok_or_else(|| {
        let message = "this node keeps no store, so it cannot list locks";
        Failure::new(Code::NotFound, message, "connect to a learner")
    })?;
    let (access, prefix) = (access.clone(), prefix.to_vec());
    let turns = Arc::clone(&executor.views.scan);
    // In a task, so that a view blocked by its client does not hold the lock for the others.
    let scan = tokio::spawn(tokio::time::timeout_at(deadline.into(), async {
        let turn = turns.lock_owned().await;
        let work = move || {
            let _held = turn;
            locks_in(&store, &access, &prefix)
        };
        in_background(work).await
    }));
    let found = scan.await.ok().and_then(Result::ok).flatten();
    let message = "the node is too busy to list the locks";
    found.ok_or_else(|| Failure::new(Code::Busy, message, "close some views, or try again later"))
}

fn locks_in(store: &StoreView, access: &Access, prefix: &[u8]) -> Locks {
    let (mut names, mut leases, mut left) = (BTreeSet::new(), Vec::new(), EXAMINED_MAX);
    for (lease, keys) in store.leases_with_keys() {
        let Some(for_keys) = left.checked_sub(1) else { break };
        let mut keys: Vec<Bytes> = keys.take(for_keys).collect();
        left = for_keys - keys.len();
        keys.retain(|key| key.starts_with(prefix) && access.may_read(key));
        let locks = keys.iter().filter_map(|key| lock_of(key));
        names.extend(locks.filter(|(_, id)| *id == lease.id).map(|(name, _)| name.to_vec()));
        if leases.len() <= ROWS_MAX && (prefix.is_empty() || !keys.is_empty()) {
            leases.push(LeaseRow {
                id: lease.id.to_string(),
                ttl_seconds: lease.ttl_seconds,
                remaining_seconds: lease.remaining_seconds,
                keys: keys.iter().take(LEASE_KEYS_MAX).map(|key| cut(key, visible)).collect(),
            });
        }
    }
    let mut read = 0;
    let all = names.iter().map_while(|name| {
        (read < CONTENDERS_IN_ALL_MAX).then(|| contenders(store, access, name, &mut read))
    });
    let all = all.flatten();
    let mut contenders: Vec<Contender> = all.take(ROWS_MAX + 1).collect();
    let lease_count = store.leases().count;
    let more =
        contenders.len().max(leases.len()) > ROWS_MAX || left == 0 || read >= CONTENDERS_IN_ALL_MAX;
    contenders.truncate(ROWS_MAX);
    leases.truncate(ROWS_MAX);
    Locks { contenders, leases, lease_count, more }
}

/// In the order in which they get the lock. Adds the keys that it reads to `read`.
fn contenders(store: &StoreView, access: &Access, name: &[u8], read: &mut usize) -> Vec<Contender> {
    let mut keys = store.list(&lock_prefix(name), None, CONTENDERS_MAX);
    *read += keys.len();
    keys.sort_by_key(|(_, stored)| stored.create_revision);
    let readable = keys.iter().enumerate().filter(|(_, (key, _))| access.may_read(key));
    let contenders = readable.filter_map(|(place, (key, stored))| {
        let (_, id) = lock_of(key).filter(|(of, _)| *of == name)?;
        Some(Contender {
            lock: cut(name, visible),
            place,
            token: stored.create_revision,
            lease: id.to_string(),
            remaining_seconds: store.lease(id)?.remaining_seconds,
            value: cut(&stored.value, visible_value),
        })
    });
    contenders.take(ROWS_MAX + 1).collect()
}

fn cut(bytes: &[u8], escape: fn(&[u8]) -> String) -> String {
    if bytes.len() <= SHOWN_BYTES_MAX {
        return escape(bytes);
    }
    let starts_character = |at: &usize| bytes[*at] & 0xc0 != 0x80;
    let end = (SHOWN_BYTES_MAX - 3..=SHOWN_BYTES_MAX).rfind(starts_character);
    escape(&bytes[..end.unwrap_or(SHOWN_BYTES_MAX)]) + "…"
}
