//! Helps *recipes* (client operations that take several requests, such as watches and locks) handle
//! two situations.
//!
//! * The cluster is still being deployed. It starts at a low *cluster version*, which determines
//!   the available features, and refuses some requests until the deployment raises that version.
//! * The cluster was replaced. After a restore or a new deployment, a client may reach a different
//!   cluster at the same addresses. Revisions from the previous cluster are meaningless there, so a
//!   recipe remembers the [`Origin`] of its revision.

use super::{KvClient, pause};
use crate::wire::error::{Code, Failure, Reason};
use crate::wire::rpc::ClusterId;
use std::time::{Duration, Instant};

/// How long a recipe waits for a deployment to raise the cluster version. The wait must be limited,
/// because no deployment may be in progress at all. An old cluster that was never upgraded refuses
/// requests with the same error.
const DEPLOYMENT_WAIT_MAX: Duration = Duration::from_secs(30);

/// Returns whether the request may succeed once a running deployment has finished.
pub(super) fn may_be_deploying(failure: &Failure) -> bool {
    failure.reason == Some(Reason::Deploying)
}

/// A limited wait for a deployment to finish. It starts at the first refused request.
#[derive(Debug, Default)]
pub struct DeploymentWait(Option<Instant>);

impl DeploymentWait {
    /// Sleeps and returns `Ok` if the caller should retry. Otherwise returns `failure`.
    pub async fn retry_after(
        &mut self,
        cluster: &dyn KvClient,
        failure: Failure,
    ) -> Result<(), Failure> {
        let limit = if cluster.is_one_node() { cluster.timeout() } else { DEPLOYMENT_WAIT_MAX };
        if !may_be_deploying(&failure) || self.0.get_or_insert_with(Instant::now).elapsed() >= limit
        {
            self.0 = None;
            return Err(failure);
        }
        cluster.on_retry(&failure);
        pause().await;
        Ok(())
    }
}

/// The cluster that a revision belongs to. It is unknown if the nodes are too old to report it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Origin(Option<ClusterId>);

impl Origin {
    /// Returns the origin of the response that has just arrived.
    pub fn of(cluster: &dyn KvClient) -> Origin {
        Origin(cluster.cluster_id())
    }

    /// Returns whether the latest response came from another cluster, or `None` if that is unknown.
    pub(super) fn is_replaced(self, cluster: &dyn KvClient) -> Option<bool> {
        Some(self.0? != cluster.cluster_id()?)
    }

    /// Returns the `response` that has just arrived, or an error if another cluster sent it.
    pub fn check<T>(
        self,
        cluster: &dyn KvClient,
        response: Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.is_replaced(cluster) != Some(true) {
            return response;
        }
        let compacted = response.err().filter(|failure| failure.code == Code::Compacted);
        Err(replaced(compacted.and_then(|failure| failure.revision)))
    }
}

/// Returns the error for a revision that came from a previous cluster. It uses the code
/// `compacted`, because the client must react as it does to a compaction: by reading the keys
/// again. `oldest` is the oldest revision in the new cluster's history, if known.
pub(super) fn replaced(oldest: Option<u64>) -> Failure {
    let message =
        format!("{}, so the history of the previous cluster is gone", Reason::Replaced.words());
    let hint = paxos_hint!("read the keys again, for example with {}", "watch KEY --initial");
    Failure { revision: oldest.or(Some(1)), ..Failure::because(Reason::Replaced, message, hint) }
}
