//! Lists the holders and waiters of a lock, together called its *contenders*.
//!
//! The queue of the lock `NAME` consists of its *candidates*, ordered by create revision. These are
//! the keys that the contenders have created under the prefix `NAME/`.

use super::KvClient;
use super::candidates::{self, Candidates};
use crate::command::show::answer::CommandResult;
use crate::command::show::coordination::{holder_fields, holder_text};
use crate::command::show::escape::{visible, visible_value};
use crate::command::show::fields::Fields;
use crate::command::words::recipe::LockPlan;
use crate::wire::client_request::{Item, LeaseHolder, Request, Response, holder_count};
use crate::wire::error::{Code, Failure};
use crate::wire::rpc::mismatch;
use bytes::Bytes;
use std::time::Duration;

/// The maximum number of contenders shown. Each contender needs an extra request to look up its
/// lease.
const SHOWN_MAX: usize = 100;

/// The timeout for looking up a lock's holder, so that a "not acquired" error can show who it is.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A key in the queue of a lock.
struct Entry {
    item: Item,
    /// The client that owns the key's lease, once `look_up` has found it.
    holder: Option<LeaseHolder>,
}

/// The first `SHOWN_MAX` entries of a lock's queue.
pub struct Queue {
    name: Bytes,
    entries: Vec<Entry>,
    /// The number of entries at the front that hold the lock.
    holders: usize,
    /// The total length of the queue, including keys not listed in `entries`.
    count: u64,
}

impl Queue {
    pub async fn read(
        cluster: &dyn KvClient,
        name: &Bytes,
        is_election: bool,
    ) -> Result<Queue, Failure> {
        let mut queue = Queue::without_leases(cluster, name, is_election).await?;
        for entry in &mut queue.entries {
            entry.look_up(cluster).await?;
        }
        Ok(queue)
    }

    async fn without_leases(
        cluster: &dyn KvClient,
        name: &Bytes,
        is_election: bool,
    ) -> Result<Queue, Failure> {
        let Candidates { items, count, .. } = candidates::front(cluster, name, SHOWN_MAX).await?;
        let most = if is_election { 1 } else { usize::MAX };
        let holders = holder_count(items.iter().map(|item| &item.value)).min(most);
        let entries = items.into_iter().map(|item| Entry { item, holder: None }).collect();
        Ok(Queue { name: name.clone(), entries, holders, count })
    }

    pub(crate) fn is_free(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn shown(&self) -> CommandResult {
        let (holders, waiters) = self.entries.split_at(self.holders);
        let objects =
            |entries: &[Entry]| -> Vec<Fields> { entries.iter().map(Entry::fields).collect() };
        let fields = Fields::default()
            .with("name", self.name.clone())
            .with("count", self.count)
            .with("holders", objects(holders))
            .with("waiters", objects(waiters));
        let rows = self
            .entries
            .iter()
            .enumerate()
            .map(|(at, entry)| entry.row(if at < self.holders { "holder" } else { "waiter" }));
        let mut rows: Vec<String> = rows.collect();
        let behind = self.count.saturating_sub(rows.len() as u64);
        rows.extend((behind > 0).then(|| format!("and {behind} more")));
        CommandResult::Short(
            fields,
            if self.is_free() { "free".to_owned() } else { rows.join("\n") },
        )
    }
}

impl Entry {
    /// Fetches the key's lease to find out which client owns it.
    async fn look_up(&mut self, cluster: &dyn KvClient) -> Result<(), Failure> {
        let Some(id) = self.item.lease else { return Ok(()) };
        match cluster.send(Request::ShowLease { id, keys: false }, cluster.timeout()).await {
            Ok(Response::Lease(lease)) => self.holder = lease.holder,
            Ok(_) => return Err(mismatch()),
            // The lease has expired since the queue was read.
            Err(failure) if failure.code == Code::NoLease => {}
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    fn fields(&self) -> Fields {
        let Item { key, value, create_revision, lease, .. } = &self.item;
        Fields::default()
            .with("key", key.clone())
            .with("token", *create_revision)
            .with_some("lease", lease.map(|id| id.to_string()))
            .with_some("value", (!value.is_empty()).then(|| value.clone()))
            .and(holder_fields(self.holder.as_ref()))
    }

    /// Formats a tab-separated row: "holder" or "waiter", fencing token, lease ID, lease owner and
    /// value.
    fn row(&self, role: &str) -> String {
        let Item { value, create_revision, lease, .. } = &self.item;
        let lease = lease.map_or("-".to_owned(), |id| id.to_string());
        let holder = self.holder.as_ref().map_or("-".to_owned(), holder_text);
        let value = visible_value(value);
        format!("{role}\t{create_revision}\t{lease}\t{holder}\t{value}").trim_end().to_owned()
    }
}

/// Adds details to the error from a failed attempt to acquire a lock. For `not_acquired`, adds the
/// current holder if it can be looked up within `LOOKUP_TIMEOUT`. For `no_space`, adds that the
/// lock was not taken.
pub async fn explained(cluster: &dyn KvClient, plan: &LockPlan, mut failure: Failure) -> Failure {
    if failure.code == Code::NoSpace {
        let name = visible(&plan.name);
        failure.message = format!("the lock \"{name}\" was not acquired: {}", failure.message);
    }
    if failure.code != Code::NotAcquired || plan.conflict.is_quiet {
        return failure;
    }
    // A plan has a value only if it is for an election.
    let reading = async {
        let mut queue =
            Queue::without_leases(cluster, &plan.name, plan.value.is_some()).await.ok()?;
        queue.entries.first_mut()?.look_up(cluster).await.ok()?;
        Some(queue)
    };
    let Ok(Some(queue)) = tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(reading)).await else {
        return failure;
    };
    let first = &queue.entries[0];
    let mut parts = vec![failure.message];
    if let Some(id) = first.item.lease {
        let holder = first.holder.as_ref().map(|holder| format!(", {}", holder_text(holder)));
        let whose = if queue.holders > 1 {
            format!("the first of {} holders", queue.holders)
        } else {
            "its holder".to_owned()
        };
        parts.push(format!("{whose} has the lease {id}{}", holder.unwrap_or_default()));
        parts.push(format!("waiters: {}", queue.count.saturating_sub(queue.holders as u64)));
    }
    Failure { message: parts.join("; "), ..failure }
}
