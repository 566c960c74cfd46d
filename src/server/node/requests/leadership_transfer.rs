//! Leadership transfers, requested by a client or by the node itself, for example at shutdown.
//!
//! This node sends the request to the leader. It retries, because a message may be lost or the
//! successor may not be connected yet. The request succeeds when this node sees the new leader, and
//! fails if its deadline passes first. The leader is not told about the failure, so leadership may
//! still move a moment later.

use super::table::{Expiring, Table};
use crate::formats::peer::sites::{Placed, Reason};
use crate::node::state::events::{RequestError, Transfer};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::leadership_transfer::Stays;
use std::time::Duration;

/// The maximum number of pending transfers on one node. A transfer takes only seconds, and a
/// cluster needs only one at a time. The limit is therefore reached only if a client sends requests
/// in a loop.
const TRANSFERS_WAITING_MAX: usize = 64;

/// The delay before the first retry, as a multiple of the election timeout. The delay doubles with
/// each retry.
///
/// Frequent retries would block clients, because the leader pauses writes during each attempt. The
/// pause lasts a whole election timeout if the successor does not start an election.
const RETRY_ELECTIONS: u32 = 2;

/// The maximum number of retries. Their delays add up to enough time for a broken link to
/// reconnect. Further retries could move leadership after the client has given up.
const RETRIES_MAX: u32 = 3;

/// A transfer that is waiting for the new leader to appear.
struct PendingTransfer {
    transfer: Transfer,
    /// Why the target node was selected, if the transfer has a target.
    reason: Reason,
    /// The leader at the time of the request.
    before: Option<NodeId>,
    sent_at: Duration,
    retries: u32,
}

impl Expiring for PendingTransfer {
    const NAME: &'static str = "leadership transfers";
    const WAITING_MAX: usize = TRANSFERS_WAITING_MAX;

    fn is_expired(&self, now: Duration) -> bool {
        self.transfer.deadline <= now
    }
}

/// The leadership transfers that are pending on this node.
#[derive(Default)]
pub(crate) struct Transfers {
    waiting: Table<PendingTransfer>,
    last_token: u64,
    /// The new leader's ballot and the reason why it was selected. Set when a transfer to a
    /// specific node succeeds. The node's event loop takes the value and records it for
    /// `paxos status`.
    pub(crate) placed: Option<Placed>,
}

impl Transfers {
    /// Returns the number of pending transfers, and its limit.
    pub(crate) fn depth(&self) -> Depth {
        self.waiting.depth()
    }

    /// Starts a transfer for a client, or for this node itself.
    pub(crate) fn request(
        &mut self,
        transfer: Transfer,
        reason: Reason,
        node: &mut Node<impl World>,
    ) {
        let Some(replica) = node.replica() else {
            (transfer.reply)(Err(RequestError::no_genesis()));
            return;
        };
        let leader = replica.status().leader;
        // Stop retrying older requests, because they could undo this transfer.
        self.waiting.rows_mut().for_each(|(_, older)| older.retries = RETRIES_MAX);
        if let Some(to) = transfer.to {
            if leader == Some(to) {
                self.placed =
                    Some(Placed { ballot: replica.status().ballot, reason, age_seconds: 0 });
                (transfer.reply)(Ok(to));
                return;
            }
            let member = replica.configurations().newest().member(to);
            if member.is_none_or(|member| member.roles.proposer.is_none()) {
                (transfer.reply)(Err(RequestError::Internal(format!(
                    "{} is not a proposer and cannot become the leader; choose one of the \
                     proposers that `paxos members` lists",
                    node.name(to)
                ))));
                return;
            }
        }
        if self.waiting.is_full() {
            (transfer.reply)(Err(RequestError::Busy(format!(
                "{TRANSFERS_WAITING_MAX} leadership transfers are already queued on this node; \
                 this transfer was not started: try again shortly"
            ))));
            return;
        }
        let Some((replica, effects)) = node.protocol() else { return };
        match replica.request_transfer(transfer.to, effects) {
            Err(Stays::Unelectable { heard, needed }) => {
                (transfer.reply)(Err(RequestError::NoQuorum(format!(
                    "an election needs {needed} acceptors, but only {heard} responded, so no node \
                     could take over; this node remains the leader: bring acceptors back first"
                ))));
            }
            // Keep the request pending even if there is no leader or successor now, because that
            // may change before the deadline.
            Ok(()) | Err(Stays::NoLeader | Stays::NoSuccessor) => {
                self.last_token += 1;
                let waiting = PendingTransfer {
                    transfer,
                    reason,
                    before: leader,
                    sent_at: node.now(),
                    retries: 0,
                };
                self.waiting.insert(self.last_token, waiting);
            }
        }
    }

    /// Completes the transfers whose target is now the leader. A transfer without a target
    /// completes on any change of leader.
    pub(crate) fn complete(&mut self, node: &Node<impl World>) {
        if self.waiting.is_empty() {
            return;
        }
        let Some(replica) = node.replica() else { return };
        let Some(leader) = replica.status().leader else { return };
        let is_done = |PendingTransfer { transfer, before, .. }: &PendingTransfer| {
            transfer.to.map_or(*before != Some(leader), |to| to == leader)
        };
        for PendingTransfer { transfer, reason, .. } in self.waiting.take(is_done) {
            if transfer.to.is_some() {
                self.placed =
                    Some(Placed { ballot: replica.status().ballot, reason, age_seconds: 0 });
            }
            (transfer.reply)(Ok(leader));
        }
    }

    /// Resends each request whose retry delay has elapsed, unless the leader has changed since the
    /// request was made.
    pub(crate) fn retry(&mut self, election_timeout: Duration, node: &mut Node<impl World>) {
        self.complete(node);
        let now = node.now();
        let Some((replica, effects)) = node.protocol() else { return };
        for (_, waiting) in self.waiting.rows_mut() {
            let has_same_leader =
                waiting.before.is_none() || waiting.before == replica.status().leader;
            let due = waiting.sent_at + election_timeout * (RETRY_ELECTIONS << waiting.retries);
            if has_same_leader && waiting.retries < RETRIES_MAX && due <= now {
                (waiting.sent_at, waiting.retries) = (now, waiting.retries + 1);
                // An error is not final: the transfer may succeed later, or else it times out.
                let _ = replica.request_transfer(waiting.transfer.to, effects);
            }
        }
    }

    /// Stops retrying the transfers whose target does not satisfy `is_wanted`. Transfers that an
    /// operator requested are not affected.
    pub(crate) fn retain_wanted(&mut self, is_wanted: impl Fn(NodeId) -> bool) {
        for (_, waiting) in self.waiting.rows_mut() {
            if waiting.reason != Reason::Operator && !waiting.transfer.to.is_some_and(&is_wanted) {
                waiting.retries = RETRIES_MAX;
            }
        }
    }

    /// Fails the requests whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Duration, why: &str) {
        for PendingTransfer { transfer, .. } in self.waiting.take_overdue(now) {
            (transfer.reply)(Err(RequestError::NoQuorum(format!(
                "timed out waiting for the leadership transfer ({why}); try again"
            ))));
        }
    }
}
