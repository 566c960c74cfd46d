//! `import --from-etcd --add`: imports an additional prefix from etcd into a store that is already
//! in use.
//!
//! Clients use revisions as fencing tokens, so a client that moves from etcd to this store must not
//! see a lower revision than before. The import therefore first raises the store's revision above
//! etcd's. It then writes the keys with ordinary transactions.
//!
//! The import never overwrites or deletes another client's keys or leases, even when it cleans up
//! after a failure.

use super::parts::{Compared, Part, Parts, compare};
use super::source::Source;
use super::{count_keys, delete_command, incomplete, write};
use futures::future::try_join_all;
use paxos_ssh_interface::recipes::watch::Pages;
use paxos_ssh_interface::recipes::{KvClient, txn};
use paxos_ssh_interface::wire::client_request::{
    Attach, Compare, ImportStep, Item, KeyRange, LeaseId, LeaseInfo, Op, Request, Response,
    TXN_OPERATIONS_MAX, Txn, lock_of,
};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use std::collections::BTreeSet;

/// The maximum number of concurrent lease requests, chosen to stay within a node's per-user limit.
const CONCURRENCY_MAX: usize = 32;

/// The maximum number of keys deleted per transaction. Each key uses two operations: a nested
/// transaction that checks that the key is unmodified, and the delete inside it.
const DELETES_MAX: usize = TXN_OPERATIONS_MAX / 2;

/// Sends `request` for each lease in `ids`, and returns the leases that exist.
async fn live_leases(
    cluster: &dyn KvClient,
    ids: impl IntoIterator<Item = &LeaseId>,
    request: impl Fn(LeaseId) -> Request,
) -> Result<Vec<LeaseInfo>, Failure> {
    let send = async |id| match cluster.send(request(id), cluster.timeout()).await {
        Ok(Response::Lease(lease)) => Ok(Some(lease)),
        Ok(_) => Err(mismatch()),
        Err(failure) if failure.code == Code::NoLease => Ok(None),
        Err(failure) => Err(failure),
    };
    let mut found = Vec::new();
    for ids in Vec::from_iter(ids).chunks(CONCURRENCY_MAX) {
        found.extend(try_join_all(ids.iter().map(|id| send(**id))).await?.into_iter().flatten());
    }
    Ok(found)
}

/// Fails if any of etcd's lease IDs is already in use in the cluster.
pub(super) async fn check_leases(
    cluster: &dyn KvClient,
    ids: &BTreeSet<LeaseId>,
) -> Result<(), Failure> {
    let in_use = live_leases(cluster, ids, |id| Request::ShowLease { id, keys: false }).await?;
    let Some(LeaseInfo { id, .. }) = in_use.first() else { return Ok(()) };
    Err(Failure::new(
        Code::ConditionFailed,
        format!(
            "nothing was written: etcd's lease id {id} is already in use in this cluster (number \
             of conflicting ids: {})",
            in_use.len()
        ),
        paxos_hint!(
            "revoke one of the two leases, or let it expire. If \"{}\" shows no holder and no \
             key, the lease is left over from an earlier import: {}",
            "lease show {id}",
            "lease revoke {id}"
        ),
    ))
}

/// An import in progress.
struct Addition<'a> {
    cluster: &'a dyn KvClient,
    keys: KeyRange,
    /// The etcd revision that is being imported.
    revision: u64,
    /// `leases` holds the leases that this import created, and `revisions` holds the revisions of
    /// its writes. `clean_up` uses both to recognize what it may delete.
    leases: BTreeSet<LeaseId>,
    revisions: BTreeSet<u64>,
}

impl Addition<'_> {
    /// Raises the store's revision above etcd's, and creates `leases` with their etcd IDs and TTLs.
    /// Returns the store's new revision.
    async fn adopt(&mut self, leases: Vec<(LeaseId, u64)>) -> Result<u64, Failure> {
        let step = ImportStep::Adopt { revision: self.revision, leases: leases.clone() };
        let revision = write(self.cluster, Request::ImportStep(step)).await?;
        self.leases.extend(leases.into_iter().map(|(id, _)| id));
        Ok(revision)
    }

    /// Writes one batch of keys, after renewing or creating their leases.
    async fn write(&mut self, Part { items, leases }: Part) -> Result<(), Failure> {
        let (known, new): (Vec<_>, Vec<_>) =
            leases.into_iter().partition(|(id, _)| self.leases.contains(id));
        let renewed = live_leases(self.cluster, known.iter().map(|it| &it.0), Request::RenewLease);
        let mut alive: BTreeSet<_> = renewed.await?.iter().map(|lease| lease.id).collect();
        if !new.is_empty() {
            alive.extend(new.iter().map(|(id, _)| id));
            self.adopt(new).await?;
        }
        // A lease can expire while a rate limit delays the write. If so, retry without that lease's
        // keys. The loop terminates because each retry has fewer leases.
        loop {
            let failure = match self.put(&items, &alive).await {
                Err(failure) if failure.code == Code::NoLease => failure,
                result => return result,
            };
            let renewed = live_leases(self.cluster, &alive, Request::RenewLease).await?;
            if renewed.len() == alive.len() {
                return Err(failure);
            }
            alive = renewed.iter().map(|lease| lease.id).collect();
        }
    }

    /// Writes the items that have no lease, or a lease in `alive`.
    async fn put(&mut self, items: &[Item], alive: &BTreeSet<LeaseId>) -> Result<(), Failure> {
        let mut puts = Txn::default();
        for item in items.iter().filter(|item| item.lease.is_none_or(|id| alive.contains(&id))) {
            let lease = item.lease.map_or(Attach::None, Attach::Lease);
            puts.compares.push(Compare::absent(&item.key));
            puts.then.push(Op::put_with(&item.key, &item.value, lease));
        }
        if puts.then.is_empty() {
            return Ok(());
        }
        let result = txn(self.cluster, puts).await?;
        if !result.succeeded {
            let message = "another client has written under the prefix during the import";
            return Err(Failure::new(
                Code::ConditionFailed,
                message,
                "stop the clients that write there",
            ));
        }
        self.revisions.insert(result.revision);
        Ok(())
    }

    async fn run(&mut self, source: &mut Source<'_>) -> Result<(Compared, u64), Failure> {
        let begin = ImportStep::Begin(source.plan.prefix.clone());
        write(self.cluster, Request::ImportStep(begin)).await?;
        let raised = self.adopt(Vec::new()).await?;

        let mut parts = Parts::new(source, self.revision, TXN_OPERATIONS_MAX);
        // The keys of clients that hold or await a lock. They are written last; see below.
        let mut contenders = Vec::new();
        while let Some(mut part) = parts.next(source).await? {
            let is_contender = |it: &mut Item| it.lease.is_some() && lock_of(&it.key).is_some();
            for item in part.items.extract_if(.., is_contender) {
                let leases = item.lease.map(|id| (id, part.leases[&id])).into_iter().collect();
                contenders.push(Part { items: vec![item], leases });
            }
            self.write(part).await?;
        }
        // Each client that holds or awaits a lock has a key, and the keys' create revisions
        // determine the clients' order. All keys in one transaction would get the same revision, so
        // write these keys one by one, in their original order.
        contenders.sort_by_key(|part| part.items[0].create_revision);
        for part in contenders {
            self.write(part).await?;
        }

        let theirs = (&*source, self.revision);
        let ours = (self.cluster, self.keys.clone());
        let is_copy = |item: &Item| self.revisions.contains(&item.revision);
        let are_equal = |a: &Item, b: &Item| (&a.value, a.lease) == (&b.value, b.lease);
        let compared = compare(theirs, ours, is_copy, are_equal).await?;
        Ok((compared, self.revisions.last().copied().unwrap_or(raised)))
    }

    /// Deletes the imported keys that have not been modified since, then revokes the imported
    /// leases that have no keys left. Returns the number of keys that remain under the prefix.
    async fn clean_up(&self) -> Result<u64, Failure> {
        let mut pages = Pages::new(self.keys.clone(), None);
        let delete = |item: &Item| {
            let compares = vec![Compare::revision(&item.key, item.revision)];
            Op::Txn(Txn { compares, ..Txn::of(vec![Op::delete(&item.key)]) })
        };
        // Read all pages before deleting anything. The pages are read at one fixed revision.
        // Deletions make the store's history grow, so they could cause that revision to be
        // compacted before the last page is read.
        let mut deletes = Vec::new();
        while let Some(items) = pages.next(self.cluster).await? {
            let imported = items.iter().filter(|item| self.revisions.contains(&item.revision));
            deletes.extend(imported.map(delete));
        }
        for deletes in deletes.chunks(DELETES_MAX) {
            txn(self.cluster, Txn::of(deletes.to_vec())).await?;
        }
        for id in &self.leases {
            let shown = live_leases(self.cluster, [id], |id| Request::ShowLease { id, keys: true });
            if shown.await?.iter().any(|lease| lease.keys.is_empty()) {
                let revoked = write(self.cluster, Request::RevokeLease(*id)).await;
                if let Err(failure) = revoked
                    && failure.code != Code::NoLease
                {
                    return Err(failure);
                }
            }
        }
        count_keys(self.cluster, self.keys.clone()).await
    }
}

/// Copies the keys as of etcd's `revision` and verifies the copy. Returns the comparison result and
/// the store's new revision.
pub(super) async fn copy(
    cluster: &dyn KvClient,
    source: &mut Source<'_>,
    revision: u64,
) -> Result<(Compared, u64), Failure> {
    let keys = KeyRange::prefix(&source.plan.prefix);
    let mut addition =
        Addition { cluster, keys, revision, leases: BTreeSet::new(), revisions: BTreeSet::new() };
    let failure = match addition.run(source).await {
        Ok(done) => return Ok(done),
        Err(failure) => failure,
    };
    let left = match addition.clean_up().await {
        Ok(0) if failure.code != Code::UnknownOutcome => {
            let message =
                format!("the import failed, and left no keys behind: {}", failure.message);
            return Err(failure.with_message(message));
        }
        Ok(0) => "a last write may still be applied".to_owned(),
        Ok(keys) => {
            format!("the imported keys were deleted, but {keys} other keys are under the prefix")
        }
        Err(failure) => format!("the imported keys could not be deleted ({})", failure.message),
    };
    let delete = delete_command(source.plan);
    let hint =
        format!("{left}; if no client needs those keys and you want to start over, {delete}");
    Err(incomplete(failure, hint))
}
