//! Keeps reads through a sidecar monotonic. Applications treat the sidecar as a single server, so a
//! local (non-linearizable) read must not return older data after a failover to a lagging node. The
//! sidecar therefore tracks the highest revision that it has returned, called the floor, and
//! requires at least that revision for local reads.

use crate::wire::client_request::{At, Consistency, Request, Response};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The revision floor for one cluster.
#[derive(Debug, Default)]
pub(super) struct Floor {
    revision: AtomicU64,
    /// The cluster's id, once a node has reported it.
    pub(super) cluster: OnceLock<String>,
    /// Whether the nodes support reads with a minimum revision, which requires cluster version 4.
    pub(super) is_supported: AtomicBool,
}

impl Floor {
    #[inline]
    pub(super) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    /// Makes a local get or list require at least the floor. Other requests are left unchanged.
    pub(super) fn apply_to(&self, request: &mut Request) {
        let revision = self.revision();
        if revision == 0 || !self.is_supported.load(Ordering::Relaxed) {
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

    /// Raises the floor to the revision that `response` shows.
    pub(super) fn raise(&self, response: &Response) {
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
            _ => return,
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
    fn a_local_read_names_the_highest_revision_once_nodes_understand_that() {
        let floor = Floor::default();
        let get = |at| Request::Get { key: "k".into(), consistency: Consistency::Local, at };
        let sent = |at| {
            let mut request = get(at);
            floor.apply_to(&mut request);
            request
        };
        [9, 7].iter().for_each(|revision| floor.raise(&Response::Written { revision: *revision }));
        assert_eq!(sent(At::Newest), get(At::Newest));
        floor.is_supported.store(true, Ordering::Relaxed);
        assert_eq!(sent(At::Newest), get(At::AtLeast(9)));
        assert_eq!(sent(At::Revision(3)), get(At::Revision(3)));
    }
}
