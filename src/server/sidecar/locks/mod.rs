//! Keeps locks safe when the sidecar's clients give up on requests.
//!
//! A client that locks again with the same lease uses the same key. A delayed write from its
//! earlier attempt could therefore undo the new attempt. For example, a late delete could release
//! the lock that the client has just acquired.
//!
//! * [`pending`] tracks the writes that can still be applied. Before a conflicting request is sent,
//!   it makes sure that they have either been applied or never will be. [`steps`] decides which
//!   writes conflict.
//! * This file runs a client's request for a lock, and removes its key from the queue afterwards.

pub(super) mod pending;
mod replaced_ids;
mod steps;

use super::cluster::Cluster;
use crate::tenants::Tenant;
use bytes::Bytes;
use paxos_ssh_interface::command::words::recipe::LockPlan;
use paxos_ssh_interface::recipes::KvClient;
use paxos_ssh_interface::recipes::lock::QueueEntry;
use paxos_ssh_interface::recipes::queue::explained;
use paxos_ssh_interface::wire::client_request::LeaseId;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio_util::sync::CancellationToken;

/// The newest [`LockRequest`] of each user for each key. Its token is cancelled when a newer
/// request replaces it.
#[derive(Default)]
pub(super) struct LockRequests(Mutex<BTreeMap<(Tenant, Bytes), CancellationToken>>);

impl LockRequests {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<(Tenant, Bytes), CancellationToken>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A request for a lock or an election, with a lease that belongs to the client.
pub(super) struct LockRequest<'a> {
    requests: &'a LockRequests,
    tenant: Tenant,
    plan: &'a LockPlan,
    pub(super) entry: QueueEntry,
    /// Cancelled when the client repeats the request. The new request then owns the key.
    repeated: CancellationToken,
}

impl<'a> LockRequest<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        tenant: Tenant,
        plan: &'a LockPlan,
        lease: LeaseId,
    ) -> LockRequest<'a> {
        let requests = &cluster.lock_requests;
        let mut entry = QueueEntry::new(plan, lease);
        let repeated = CancellationToken::new();
        let mut newest = requests.lock();
        if let Some(earlier) =
            newest.insert((tenant.clone(), entry.key().clone()), repeated.clone())
        {
            earlier.cancel();
            entry.assume_queued();
        }
        LockRequest { requests, tenant, plan, entry, repeated }
    }

    /// Waits for the lock. Returns `None` as soon as `gone` reports that the client has gone.
    pub(super) async fn take(
        &mut self,
        client: &dyn KvClient,
        gone: impl Future<Output = ()>,
    ) -> Option<Result<(), Failure>> {
        let taking = Box::pin(async {
            match self.entry.take(client, self.plan).await {
                Err(failure) => Err(explained(client, self.plan, failure).await),
                taken => taken,
            }
        });
        tokio::select! {
            biased;
            () = gone => None,
            taken = taking => Some(taken),
        }
    }

    /// Removes the key from the queue if `take` has left it there without the lock. The caller must
    /// hold the request's permit until this returns, so that a client that cancels many requests
    /// cannot start an unlimited number of these cleanups.
    pub(super) async fn finish(mut self, client: &dyn KvClient) {
        tokio::select! {
            biased;
            () = self.repeated.cancelled() => {}
            () = Box::pin(self.entry.keep_leaving(client)) => {}
        }
    }
}

impl Drop for LockRequest<'_> {
    fn drop(&mut self) {
        let mut newest = self.requests.lock();
        if !self.repeated.is_cancelled() {
            newest.remove(&(self.tenant.clone(), self.entry.key().clone()));
        }
    }
}
