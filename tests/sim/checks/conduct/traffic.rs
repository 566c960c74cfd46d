//! Checks that a node does not waste bandwidth. It must not retransmit too early, send values to a
//! peer that is too far behind to use them, or forward more writes than flow control allows.
//!
//! Times are in clock ticks of the node. A *batch* is the run of slots in one `Accept` message, and
//! the *proposal window* is the number of slots that a leader may have in flight.

use super::reads::READ_REQUEST_BIT;
use super::{Input, Step};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::message::{DiskHealth, Statement, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The retransmission delay must be at least a heartbeat interval, and must double at least this
/// many times.
const DOUBLINGS: u32 = 3;

/// A peer discards values that are more than this many proposal windows ahead of its chosen slot.
const KEPT_WINDOWS: u64 = 4;

/// For this many ticks, a heartbeat response counts as evidence that an acceptor is keeping up.
const RECENT_TICKS: u64 = 10;

/// A batch is *useless* to a peer that is too far behind to keep it. This many in a row are
/// tolerated, because the leader may briefly have newer information than this check.
const USELESS_BATCHES_MAX: u64 = 20;

/// Slack for the limit on forwarded writes, because large writes widen the flow control window for
/// small writes. Only runs with very many clients exceed this number.
const FORWARD_SLACK: usize = 40;

/// The leader's view of one node.
#[derive(Default)]
struct Follower {
    chosen: Slot,
    /// The tick of the node's last heartbeat response, if the node was able to vote at that time.
    healthy_at: Option<u64>,
    useless_batches: u64,
}

#[derive(Default)]
pub(super) struct Traffic {
    /// For each batch in flight and each peer, the number of retransmissions and the tick of the
    /// last send.
    sends: BTreeMap<(Slot, NodeId), (u32, u64)>,
    followers: BTreeMap<NodeId, Follower>,
    /// The first slot of the newest batch that the leader has sent.
    newest_batch: Slot,
    /// The number of requests pending at the node. `pending_max` is the highest number seen when a
    /// request completed.
    pending: usize,
    pending_max: usize,
}

impl Traffic {
    pub(super) fn check(&mut self, step: &Step<'_>) {
        if step.before.status.leading != step.after.status.leading {
            (self.sends, self.followers, self.newest_batch) = Default::default();
        }
        let pending = std::mem::replace(&mut self.pending, step.observed.driver.pending());
        if self.pending < pending || step.after.applied > step.before.applied {
            self.pending_max = self.pending_max.max(pending);
        }
        match *step.observed.input {
            // After a connection opens or breaks, the leader may retransmit at once.
            Input::Link { peer, .. } => self.sends.retain(|(_, to), _| *to != peer),
            Input::Tick => self.sends.retain(|(first, _), _| *first > step.after.status.chosen),
            Input::Statement(
                from,
                Statement::HeartbeatAck {
                    ballot, round, generation, promised, disk, chosen, ..
                },
            ) if Some(ballot) == step.after.status.leading && round < READ_REQUEST_BIT => {
                // This responds to a heartbeat. A `round` with `READ_REQUEST_BIT` would be a read.
                let is_voter =
                    generation.is_some_and(|own| step.replica.governing().is_voter(from, own));
                self.update_follower(
                    step,
                    from,
                    chosen,
                    is_voter && promised <= ballot && disk == DiskHealth::Healthy,
                );
            }
            _ => {}
        }
        for (to, statement) in step.statements() {
            match statement {
                // The leader may be an acceptor too, so track it like a follower.
                Statement::Heartbeat { chosen, .. } => {
                    let (id, status) = (step.observed.id, step.after.status);
                    let is_healthy = status.disk == DiskHealth::Healthy && step.observed.is_intact;
                    self.update_follower(step, id, *chosen, is_healthy);
                }
                Statement::Accept { first, .. } if step.stays_leader() => {
                    to.iter().for_each(|peer| self.check_retransmission(step, *first, *peer));
                    self.check_receivers(step, *first, to);
                }
                Statement::Fetch { .. } if to.contains(&step.observed.id) => {
                    step.fail("asks itself for the entries that it lacks")
                }
                // With `hops: 0`, these are the node's own writes, not writes that it relays.
                Statement::Forward { commands, hops: 0 } => {
                    self.check_forwarded_writes(step, commands)
                }
                _ => {}
            }
        }
    }

    fn update_follower(&mut self, step: &Step<'_>, from: NodeId, chosen: Slot, is_healthy: bool) {
        let follower = self.followers.entry(from).or_default();
        (follower.chosen, follower.healthy_at) = (chosen, is_healthy.then_some(step.ticks));
    }

    fn check_retransmission(&mut self, step: &Step<'_>, first: Slot, peer: NodeId) {
        let before = self.sends.get(&(first, peer)).copied();
        if let Some((retransmissions, sent_at)) = before {
            let wait = step.ticks - sent_at;
            let heartbeat = u64::from(step.observed.driver.timing().heartbeat);
            if wait < heartbeat << retransmissions.min(DOUBLINGS) {
                step.fail(&format!("retransmits slot {first} to {peer} after only {wait} ticks"));
            }
        }
        let retransmissions = before.map_or(0, |(count, _)| count + 1);
        self.sends.insert((first, peer), (retransmissions, step.ticks));
    }

    /// Checks that, while a quorum keeps up, new batches skip peers that would discard them.
    fn check_receivers(&mut self, step: &Step<'_>, first: Slot, to: &[NodeId]) {
        if first <= self.newest_batch {
            return;
        }
        self.newest_batch = first;
        let (members, window) = (step.replica.governing(), step.replica.configurations().window());
        let is_behind = |follower: &Follower| follower.chosen.0 + KEPT_WINDOWS * window < first.0;
        // An acceptor keeps up if it is healthy, and behind by at most one window or 16 slots,
        // whichever is less.
        let keeps_up = |follower: &&Follower| {
            first.0 <= follower.chosen.0 + window.min(KEPT_WINDOWS * KEPT_WINDOWS)
                && follower.healthy_at.is_some_and(|at| step.ticks < at + RECENT_TICKS)
        };
        let acceptors = members.acceptors().filter_map(|id| self.followers.get(&id));
        if acceptors.filter(keeps_up).count() < members.quorums().phase2() {
            return;
        }
        for (peer, follower) in &mut self.followers {
            let is_useless = is_behind(follower) && to.contains(peer) && members.takes_part(*peer);
            follower.useless_batches = if is_useless { follower.useless_batches + 1 } else { 0 };
            if follower.useless_batches > USELESS_BATCHES_MAX {
                step.fail(&format!(
                    "sends slot {first} to {peer}, which is at {}",
                    follower.chosen
                ));
            }
        }
    }

    /// Checks the number of writes forwarded at once. The limit starts at the size of the proposal
    /// window, and grows to twice the peak number of pending requests.
    fn check_forwarded_writes(&self, step: &Step<'_>, commands: &[Bytes]) {
        let window = step.replica.configurations().window() as usize;
        let limit = window.max(2 * self.pending_max) + FORWARD_SLACK;
        let requests = || commands.iter().filter_map(Value::request).collect::<BTreeSet<_>>();
        if commands.len() > limit && requests().len() > limit {
            step.fail(&format!("forwards {} writes at once", commands.len()));
        }
    }
}
