//! Holds the writes and queries of this node's clients until the cluster has reached
//! [`SERVING_VERSION`].
//!
//! Plain reads of keys, backups, status and membership changes work at every version, and are not
//! held. An operator needs them to rescue an old cluster that cannot raise its version.

use crate::node::requests::job::Job;
use crate::node::requests::table::{Expiring, Table};
use crate::node::requests::waiting::{READS_WAITING_MAX, WRITES_WAITING_MAX};
use crate::node::state::events::{RequestError, Write};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use std::time::Duration;

/// The longest time for which a write with a request id is held. Its client may have retried it at
/// another node, so the write must be proposed while the cluster still keeps the id.
const ID_WRITE_HELD_MAX: Duration = Duration::from_secs(10);

/// A client's request that needs [`SERVING_VERSION`].
pub(crate) enum HeldRequest {
    Write(Write),
    Query(Job),
}

impl HeldRequest {
    fn fail(self, error: RequestError) {
        match self {
            HeldRequest::Write(write) => (write.reply)(Err(error)),
            HeldRequest::Query(job) => (job.reply)(Err(error)),
        }
    }
}

struct Held {
    request: HeldRequest,
    until: Duration,
}

impl Expiring for Held {
    const NAME: &'static str = "requests waiting for the cluster version";
    const WAITING_MAX: usize = WRITES_WAITING_MAX + READS_WAITING_MAX;

    fn is_expired(&self, now: Duration) -> bool {
        self.until <= now
    }
}

/// The requests that wait for [`SERVING_VERSION`], in their order of arrival.
#[derive(Default)]
pub(crate) struct HeldRequests {
    waiting: Table<Held>,
    arrived: u64,
}

impl HeldRequests {
    /// Returns whether a request that arrives now must be held. It may not overtake held requests.
    #[inline]
    pub(crate) fn must_hold(&self, node: &Node<impl World>) -> bool {
        !node.applied.is_raised() || !self.waiting.is_empty()
    }

    pub(crate) fn hold(&mut self, request: HeldRequest, now: Duration) {
        if self.waiting.is_full() {
            return request.fail(RequestError::inbox_full());
        }
        let until = match &request {
            HeldRequest::Write(write) if write.request_id.is_some() => {
                write.deadline.min(now + ID_WRITE_HELD_MAX)
            }
            HeldRequest::Write(write) => write.deadline,
            HeldRequest::Query(job) => job.deadline,
        };
        self.arrived += 1;
        self.waiting.insert(self.arrived, Held { request, until });
    }

    /// Removes and returns the held requests once the cluster has reached `SERVING_VERSION`.
    /// Requests that have waited too long are failed instead.
    pub(crate) fn release(&mut self, node: &Node<impl World>) -> Vec<HeldRequest> {
        if self.waiting.is_empty() || !node.applied.is_raised() {
            return Vec::new();
        }
        self.expire(node);
        self.waiting.take(|_| true).into_iter().map(|held| held.request).collect()
    }

    /// Fails the requests that have waited too long. Another node may be able to serve them.
    pub(crate) fn expire(&mut self, node: &Node<impl World>) {
        for held in self.waiting.take_overdue(node.now()) {
            held.request.fail(RequestError::NoQuorum(format!(
                "the request timed out waiting for the cluster to reach version {SERVING_VERSION} \
                 ({}); it was not applied",
                node.timeout_reason()
            )));
        }
    }

    pub(crate) fn depth(&self) -> Depth {
        self.waiting.depth()
    }
}
