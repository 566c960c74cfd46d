//! Keeps reads through a sidecar monotonic. Applications treat the sidecar as a single server, so a
//! local (non-linearizable) read must not return older data after a failover to a lagging node. The
//! sidecar therefore tracks the highest revision that it has returned, called the floor, and
//! requires at least that revision for local reads.
//!
//! Some responses show the state of keys without giving a revision, such as "not found" and a
//! failed condition. Before the sidecar returns such a response, it fetches a revision with a
//! second request. If that request fails, the response is counted as a *gap*. A floor with open
//! gaps is *incomplete*, and the next local read must first raise it to a linearizable revision.

use paxos_ssh_interface::wire::client_request::{At, Consistency, Request, Response};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The revision floor for one cluster.
#[derive(Debug, Default)]
pub(super) struct Floor {
    revision: AtomicU64,
    /// The number of responses whose revision the sidecar could not find out at the time.
    gaps: AtomicU64,
    /// How many of those responses `revision` is known to cover.
    closed_gaps: AtomicU64,
    /// The cluster's id, once a node has reported it.
    pub(super) cluster: OnceLock<String>,
}

impl Floor {
    #[inline]
    pub(super) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    /// Makes a local get or list require at least the floor. Other requests are left unchanged.
    pub(super) fn apply_to(&self, request: &mut Request) {
        let revision = self.revision();
        if revision == 0 {
            return;
        }
        let at = match request {
            Request::Get { consistency: Consistency::Local, at, .. } => at,
            Request::List(scan) if scan.consistency == Consistency::Local => &mut scan.at,
            _ => return,
        };
        *at = match *at {
            At::Newest => At::AtLeast(revision),
            At::AtLeast(requested) => At::AtLeast(requested.max(revision)),
            exactly @ At::Revision(_) => exactly,
        };
    }

    /// Records that the sidecar returns a response whose revision may be above the floor.
    pub(super) fn add_gap(&self) {
        self.gaps.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn gaps(&self) -> u64 {
        self.gaps.load(Ordering::SeqCst)
    }

    /// Records a linearizable revision. `gaps` is the number of gaps before it was requested.
    pub(super) fn close_gaps(&self, gaps: u64, revision: u64) {
        self.raise_to(revision);
        self.closed_gaps.fetch_max(gaps, Ordering::SeqCst);
    }

    pub(super) fn is_incomplete(&self) -> bool {
        self.closed_gaps.load(Ordering::SeqCst) < self.gaps()
    }

    /// Raises the floor to the revision that the outcome of `request` shows. Returns false if the
    /// outcome shows the state of keys at a revision that it does not give.
    pub(super) fn record(&self, request: &Request, outcome: &Result<Response, Failure>) -> bool {
        let failure = match outcome {
            Ok(response) => {
                self.raise(request, response);
                // The keys of a lease, or its absence from a list, show which keys exist.
                return !matches!(request, Request::ShowLease { keys: true, .. })
                    && !matches!(response, Response::Leases { .. });
            }
            Err(failure) => failure,
        };
        let revision = match (failure.code, request) {
            (Code::NotFound, Request::Get { at: At::Revision(revision), .. }) => *revision,
            (Code::FutureRevision, _) => failure.revision.unwrap_or(0),
            // The history may start with the next revision, which does not exist yet.
            (Code::Compacted, _) => failure.revision.unwrap_or(0).saturating_sub(1),
            // With a reason, the error is about the cluster's version, and not about its keys.
            (Code::NotFound | Code::ConditionFailed | Code::NoLease, _) => {
                return failure.reason.is_some();
            }
            _ => 0,
        };
        self.raise_to(revision);
        true
    }

    fn raise(&self, request: &Request, response: &Response) {
        // A watch may start at a future revision. Its next position therefore shows that the
        // preceding revision exists only if this poll has advanced the position.
        if let (Request::Watch(poll), Response::Events(page)) = (request, response)
            && page.next.revision > poll.from.revision
        {
            self.raise_to(page.next.revision - 1);
        }
        #[deny(clippy::wildcard_enum_match_arm, reason = "a new variant needs its own arm")]
        let revision = match response {
            Response::Written { revision }
            | Response::Counted { revision, .. }
            | Response::ImportSources { revision, .. }
            | Response::ImportFound { revision, .. }
            | Response::Deleted { revision, .. } => *revision,
            Response::Value(stored) => stored.mod_revision,
            Response::Listed(page) => page.revision,
            Response::Txn(result) => result.revision,
            Response::Events(page) => page.events.last().map_or(0, |event| event.revision),
            Response::Changes(page) => page.last,
            Response::Usage(usage) => usage.revision,
            Response::Missing
            | Response::Lease(_)
            | Response::LeaseCounts(_)
            | Response::Leases { .. }
            | Response::ImportRoom { .. } => 0,
        };
        self.raise_to(revision);
    }

    pub(super) fn raise_to(&self, revision: u64) {
        self.revision.fetch_max(revision, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_read_names_the_highest_revision() {
        let floor = Floor::default();
        let get = |at| Request::Get { key: "k".into(), consistency: Consistency::Local, at };
        let sent = |at| {
            let mut request = get(at);
            floor.apply_to(&mut request);
            request
        };
        for revision in [9, 7] {
            floor.raise(&Request::Begin, &Response::Written { revision });
        }
        assert_eq!(sent(At::Newest), get(At::AtLeast(9)));
        assert_eq!(sent(At::Revision(3)), get(At::Revision(3)));
    }

    #[test]
    fn a_revision_closes_only_the_gaps_from_before_it_was_requested() {
        let floor = Floor::default();
        floor.add_gap();
        let gaps = floor.gaps();
        floor.add_gap();
        floor.close_gaps(gaps, 7);
        assert!(floor.is_incomplete());
        floor.close_gaps(floor.gaps(), 8);
        assert!(!floor.is_incomplete());
        assert_eq!(floor.revision(), 8);
    }
}
