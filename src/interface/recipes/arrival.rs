//! The first step in acquiring a lock: the contender (the client that wants the lock) creates a
//! lease. A lock is a queue with one key per contender, and each key is attached to such a lease.
//!
//! A single command creates both the lease and the key.

use super::KvClient;
use super::lease::{HeldLease, random_id};
use crate::command::words::recipe::LockPlan;
use crate::wire::client_request::{LeaseId, Request, TxnResult};
use crate::wire::error::{Code, Failure};
use std::time::Duration;

/// The timeout for each of the two cleanup steps when a contender gives up: waiting for its
/// in-flight command, and revoking its lease. It is long enough for a write between continents. If
/// a step times out, the key may remain until the lease expires.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_millis(500);

/// The state that a contender keeps across attempts to join the queue.
pub(super) struct JoinAttempts<'a> {
    plan: &'a LockPlan,
    ttl_seconds: u64,
    note: &'a str,
    /// The lease ID of an attempt whose outcome is unknown. That attempt may have added a key to
    /// the queue, so retries reuse the ID. With a new lease, the contender could end up waiting
    /// behind its own earlier key.
    pending_lease: Option<LeaseId>,
    /// The last lease that the contender has given up, but could not revoke.
    unrevoked: Option<LeaseId>,
}

impl<'a> JoinAttempts<'a> {
    pub(super) fn new(plan: &'a LockPlan, ttl_seconds: u64, note: &'a str) -> JoinAttempts<'a> {
        JoinAttempts { plan, ttl_seconds, note, pending_lease: None, unrevoked: None }
    }

    /// Creates the lease, and returns it with the result of joining the queue. There is no such
    /// result if an earlier attempt turns out to have created the lease. Cancel safe.
    pub(super) async fn attempt(
        &mut self,
        cluster: &dyn KvClient,
    ) -> Result<(HeldLease, Option<TxnResult>), Failure> {
        let earlier = self.pending_lease;
        let id = *self.pending_lease.get_or_insert_with(random_id);
        let contender = self.plan.contender(id);
        let arrived =
            match HeldLease::contend(cluster, contender, self.ttl_seconds, self.note).await {
                Ok((lease, joined)) => (lease, Some(joined)),
                Err(failure) if failure.code == Code::UnknownOutcome => return Err(failure),
                Err(failure) => {
                    // This attempt certainly failed, so only an earlier one can still be pending.
                    self.pending_lease = earlier;
                    // The lease may exist even after a `NoSpace` error. An earlier attempt may
                    // have created it, and a full store can still reject this retry.
                    let exists = failure.code == Code::ConditionFailed && failure.reason.is_none();
                    if earlier.is_none() || !(exists || failure.code == Code::NoSpace) {
                        return Err(failure);
                    }
                    (self.adopt_or_grant(cluster, id).await?, None)
                }
            };
        self.pending_lease = None;
        Ok(arrived)
    }

    /// Adopts the lease of an earlier attempt if it exists, or else creates a lease without a key.
    async fn adopt_or_grant(
        &self,
        cluster: &dyn KvClient,
        id: LeaseId,
    ) -> Result<HeldLease, Failure> {
        match HeldLease::adopt(cluster, id).await {
            Err(failure) if failure.code == Code::NoLease => {
                HeldLease::grant(cluster, self.ttl_seconds, self.note).await
            }
            adopted => adopted,
        }
    }

    /// Revokes the lease of a wait that has ended without the lock.
    pub(super) async fn revoke(&mut self, cluster: &dyn KvClient, lease: &HeldLease) {
        if lease.revoke(cluster).await.is_err() {
            self.unrevoked = Some(lease.id);
        }
    }

    /// Revokes the lease of an attempt whose outcome is unknown, which also removes its key from
    /// the queue. If this lease or an earlier one could not be revoked, returns its ID. The key of
    /// that lease may stay in the queue until the lease expires.
    pub(super) async fn withdraw(self, cluster: &dyn KvClient) -> Option<LeaseId> {
        let Some(id) = self.pending_lease else { return self.unrevoked };
        // The request that creates the lease may still be queued on the node. The revocation must
        // not time out on the node before that request does, so it gets the full request timeout.
        // This client, however, waits only briefly for the response.
        let revoked = cluster.send(Request::RevokeLease(id), cluster.timeout());
        match tokio::time::timeout(CLEANUP_TIMEOUT, revoked).await {
            Ok(Ok(_)) => self.unrevoked,
            _ => Some(id),
        }
    }
}
