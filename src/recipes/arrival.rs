//! The first step of a contender: its lease, and from cluster version 6 on its place in the queue
//! by the same command.

use super::Ask;
use super::lease::Tenure;
use crate::wire::client_request::{LeaseId, Request, TxnResult};
use crate::wire::error::{Code, Failure};
use crate::wire::words::recipe::LockPlan;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Far above the ids that the cluster picks, which count up from a revision.
const LEASE_IDS: RangeInclusive<i64> = 1 << 62..=i64::MAX;

/// A contender that gives up waits so long for its command, and again for the end of its lease: a
/// write between continents. After that its key may stay for its TTL.
pub(super) const PARTING_MAX: Duration = Duration::from_millis(500);

/// The attempts of one contender.
pub(super) struct Arrival<'a> {
    plan: &'a LockPlan,
    ttl_seconds: u64,
    note: &'a str,
    /// The lease of an attempt with an unknown outcome. Under another one the contender could wait
    /// behind its own key.
    doubtful: Option<LeaseId>,
}

impl<'a> Arrival<'a> {
    pub(super) fn new(plan: &'a LockPlan, ttl_seconds: u64, note: &'a str) -> Arrival<'a> {
        Arrival { plan, ttl_seconds, note, doubtful: None }
    }

    /// A lease, with the result of the join if that is made too. Cancelling is safe.
    pub(super) async fn attempt(
        &mut self,
        cluster: &impl Ask,
    ) -> Result<(Tenure, Option<TxnResult>), Failure> {
        let earlier = self.doubtful;
        let id = *self.doubtful.get_or_insert_with(|| LeaseId(rand::random_range(LEASE_IDS)));
        let contender = self.plan.contender(id);
        let arrived = match Tenure::contend(cluster, contender, self.ttl_seconds, self.note).await {
            Ok((tenure, joined)) => (tenure, Some(joined)),
            Err(failure) if failure.code == Code::UnknownOutcome => return Err(failure),
            Err(failure) => {
                self.doubtful = earlier;
                // A full store refuses a second key, also if the first is this contender's.
                let may_exist = earlier.is_some() && failure.code == Code::NoSpace;
                if failure.code != Code::ConditionFailed && !may_exist {
                    return Err(failure);
                }
                // The lease exists, or the cluster is too old for the command.
                (self.lease_alone(cluster).await?, None)
            }
        };
        self.doubtful = None;
        Ok(arrived)
    }

    async fn lease_alone(&self, cluster: &impl Ask) -> Result<Tenure, Failure> {
        if let Some(id) = self.doubtful {
            match Tenure::adopt(cluster, id).await {
                Err(failure) if failure.code == Code::NoLease => {}
                adopted => return adopted,
            }
        }
        Tenure::grant(cluster, self.ttl_seconds, self.note).await
    }

    /// Removes what an attempt with an unknown outcome may have left in the queue.
    pub(super) async fn withdraw(self, cluster: &impl Ask) {
        if let Some(id) = self.doubtful {
            // The node may hold the grant back, so this must be able to wait there as long.
            let revoked = cluster.ask(Request::RevokeLease(id), cluster.timeout());
            let _ends_by_its_ttl = tokio::time::timeout(PARTING_MAX, revoked).await;
        }
    }
}
