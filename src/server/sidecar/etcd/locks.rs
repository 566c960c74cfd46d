//! Implements etcd's Lock and Election services, with the same key layout and algorithm as
//! `paxos lock`.

use super::Etcd;
use super::bodies::Sink;
use super::memory::Charge;
use super::requests::{key_value, positive};
use crate::etcd::messages::{
    AsLeader, CampaignResponse, Contend, Done, GrantRequest, LeaderKey, LeaderRequest,
    LeaderResponse, LockResponse, UnlockRequest,
};
use crate::etcd::status::{Status, UNAVAILABLE, UNKNOWN};
use crate::sidecar::locks::LockRequest;
use bytes::Bytes;
use paxos_ssh_core::store::locks::{first_of, is_candidate};
use paxos_ssh_core::store::range::{KeyRange, LeaseId};
use paxos_ssh_core::store::request::Consistency;
use paxos_ssh_core::store::txn::{Attach, Compare, Op, OpResult, Relation, Txn, TxnResult};
use paxos_ssh_interface::command::words::recipe::LockPlan;
use paxos_ssh_interface::recipes::candidates;
use paxos_ssh_interface::recipes::lock::QueueEntry;
use paxos_ssh_interface::recipes::observer::Observer;
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_interface::wire::rpc::mismatch;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The TTL of the lease that is created when a request specifies no lease, as in etcd. This lease
/// is never renewed.
const OWN_LEASE_SECONDS: i64 = 60;

/// How long a request may still wait once the sidecar has sent GOAWAY. This lets a request for a
/// free lock finish.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

const EXPIRED: Status = Status::fixed(UNKNOWN, "mutex: session is expired");
const NO_LEADER: Status = Status::fixed(UNKNOWN, "election: no leader");
const NOT_LEADER: Status = Status::fixed(UNKNOWN, "election: not leader");
const NO_LEADER_KEY: Status = Status::fixed(UNKNOWN, "\"leader\" field must be provided");

/// Converts a failure into the status that etcd would return. etcd's Lock and Election services
/// report errors such as a missing lease with the gRPC code `Unknown`, unlike its other services.
fn refusal(failure: Failure) -> Status {
    match failure.code {
        Code::Lost => EXPIRED,
        Code::NoLease => Status { code: UNKNOWN, ..Status::NO_LEASE },
        _ => failure.into(),
    }
}

/// Converts the failure of a request to join a queue into a status. If the outcome is unknown, the
/// client's key may still be in the queue. etcd has no error for that case, so the status carries
/// the failure's own message and hint.
fn refusal_of_wait(failure: Failure) -> Status {
    if failure.code != Code::UnknownOutcome {
        return refusal(failure);
    }
    Status::new(UNAVAILABLE, format!("paxos: {}; {}", failure.message, failure.hint))
}

/// Returns the comparison that holds while the leader's key exists with its original creation
/// revision. An invalid revision becomes `u64::MAX`, which never matches.
fn still_leads(leader: &LeaderKey) -> Compare {
    Compare::create_revision(&leader.key, positive(leader.rev).unwrap_or(u64::MAX))
}

impl Etcd {
    async fn transact(&self, txn: Txn) -> Result<TxnResult, Status> {
        self.run(Arc::new(txn), Consistency::Linearizable).await.map_err(refusal)
    }

    /// Adds the client to the queue of a lock or election, and waits until the client is first in
    /// the queue.
    ///
    /// If the call fails or is cancelled, a background task removes the client's queue entry. That
    /// task keeps `charge`, so the call counts towards the memory limit until the entry is gone. A
    /// client that cancels many calls therefore cannot create an unlimited number of such tasks.
    async fn contend(
        &self,
        Contend { name, mut lease, value }: Contend,
        charge: Charge,
    ) -> Result<LeaderKey, Status> {
        self.ensure_first_revision().await?;
        if lease == 0 {
            lease = self.grant(GrantRequest { ttl: OWN_LEASE_SECONDS, id: 0 }).await?.id;
        }
        let plan = LockPlan::new(name.clone(), Some(value));
        let (mut done, taken) = oneshot::channel();
        let cluster = self.cluster_handle();
        // Use a separate task, so that the queue entry is removed even if the client disconnects.
        tokio::spawn(async move {
            let _charge = charge;
            let tenant = cluster.tenant.clone();
            let mut request = LockRequest::new(&cluster.cluster, tenant, &plan, LeaseId(lease));
            if let Some(result) = request.take(&cluster, done.closed()).await {
                let entry = &request.entry;
                let _client_is_gone =
                    done.send(result.map(|()| (entry.key().clone(), entry.token)));
            }
            request.finish(&cluster).await;
        });

        let shut_down = async {
            self.drain.begun.cancelled().await;
            tokio::time::sleep(SHUTDOWN_GRACE).await;
        };
        let taken = tokio::select! {
            biased;
            taken = taken => taken.ok(),
            () = shut_down => None,
        };
        let (key, token) = taken.ok_or(Status::STOPPED)?.map_err(refusal_of_wait)?;
        Ok(LeaderKey { name, key, rev: token.cast_signed(), lease })
    }

    pub(super) async fn lock(
        &self,
        request: Contend,
        charge: Charge,
    ) -> Result<LockResponse, Status> {
        let held = self.contend(Contend { value: Bytes::new(), ..request }, charge).await?;
        Ok(LockResponse { header: self.header(), key: held.key })
    }

    pub(super) async fn unlock(
        &self,
        UnlockRequest { key }: UnlockRequest,
    ) -> Result<Done, Status> {
        if key.is_empty() {
            return Err(Status { code: UNKNOWN, ..Status::EMPTY_KEY });
        }
        let delete = Op::Delete { keys: KeyRange::Key(key), previous: false };
        Ok(Done { header: self.header_at(self.transact(Txn::of(vec![delete])).await?.revision) })
    }

    pub(super) async fn campaign(
        &self,
        request: Contend,
        charge: Charge,
    ) -> Result<CampaignResponse, Status> {
        let value = request.value.clone();
        let leader = self.contend(request, charge).await?;
        // If the candidate was already in the queue from an earlier call, its key still holds the
        // value from that call. Update the value if it differs.
        let differs =
            Compare { relation: Relation::NotEqual, ..Compare::value(&leader.key, &value) };
        let put = Op::put_with(&leader.key, value, Attach::Keep);
        let compares = vec![still_leads(&leader), differs];
        let update = Arc::new(Txn { compares, ..Txn::of(vec![put]) });
        // If the update fails, the candidate's key stays at the front of the queue, and the error
        // must say so.
        self.run(update, Consistency::Linearizable).await.map_err(|failure| {
            let plan = LockPlan::new(leader.name.clone(), None);
            refusal_of_wait(QueueEntry::new(&plan, LeaseId(leader.lease)).left_in_queue(&failure))
        })?;
        Ok(CampaignResponse { header: self.header(), leader: Some(leader) })
    }

    pub(super) async fn proclaim(&self, request: AsLeader) -> Result<Done, Status> {
        let leader = request.leader.ok_or(NO_LEADER_KEY)?;
        let put = Op::put_with(&leader.key, request.value, Attach::Keep);
        let txn = Txn { compares: vec![still_leads(&leader)], ..Txn::of(vec![put]) };
        let result = self.transact(txn).await?;
        if !result.succeeded {
            return Err(NOT_LEADER);
        }
        Ok(Done { header: self.header_at(result.revision) })
    }

    pub(super) async fn resign(&self, request: AsLeader) -> Result<Done, Status> {
        let leader = request.leader.ok_or(NO_LEADER_KEY)?;
        let compares = vec![still_leads(&leader)];
        let result = self.transact(Txn { compares, ..Txn::of(vec![Op::delete(&leader.key)]) });
        Ok(Done { header: self.header_at(result.await?.revision) })
    }

    pub(super) async fn leader(&self, request: LeaderRequest) -> Result<LeaderResponse, Status> {
        let result = self.transact(Txn::of(vec![Op::Get(first_of(&request.name))])).await?;
        let Some(OpResult::Get(mut found)) = result.results.and_then(|mut all| all.pop()) else {
            return Err(mismatch().into());
        };
        let (leader, revision) = match found.items.pop() {
            // The oldest key under the election's prefix is not a candidate, for example because it
            // has no lease. Search for the oldest key that is.
            Some(oldest) if !is_candidate(&request.name, &oldest) => {
                Box::pin(candidates::leader(&self.cluster_handle(), &request.name)).await?
            }
            oldest => (oldest, result.revision),
        };
        let kv = Some(key_value(leader.ok_or(NO_LEADER)?));
        Ok(LeaderResponse { header: self.header_at(revision), kv })
    }

    pub(super) async fn observe(&self, request: LeaderRequest, sink: &Sink) -> Result<(), Status> {
        let mut observer = Observer::new(request.name);
        let cluster = self.cluster_handle();
        loop {
            sink.account.wait_for_capacity().await;
            if let Some(leader) = observer.next(&cluster).await? {
                sink.send(&LeaderResponse { header: self.header(), kv: Some(key_value(leader)) })?;
            }
        }
    }
}
