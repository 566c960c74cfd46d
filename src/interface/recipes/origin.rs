//! Detects that a cluster was replaced. After a restore or a new deployment, a client may reach a
//! different cluster at the same addresses. Revisions from the previous cluster are meaningless
//! there, so a recipe remembers the [`Origin`] of its revision.

use super::KvClient;
use crate::wire::error::{Code, Failure, Reason};
use crate::wire::rpc::ClusterId;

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
fn replaced(oldest: Option<u64>) -> Failure {
    let message =
        format!("{}, so the history of the previous cluster is gone", Reason::Replaced.words());
    let hint = paxos_hint!("read the keys again, for example with {}", "watch KEY --initial");
    Failure { revision: oldest.or(Some(1)), ..Failure::because(Reason::Replaced, message, hint) }
}
