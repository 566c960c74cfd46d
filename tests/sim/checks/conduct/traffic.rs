//! Checks that a node does not waste bandwidth. It must not retransmit too early, send values to a
//! peer that is too far behind to use them, or forward more writes than flow control allows.

use super::reads::QUESTION;
use super::{Input, Step};
use bytes::Bytes;
use paxos_ssh::paxos::ballot::{NodeId, Slot};
use paxos_ssh::paxos::message::{DiskHealth, Statement, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The retransmission delay must be at least a heartbeat interval, and must double at least this
/// many times.
const DOUBLINGS: u32 = 3;

/// A peer discards values that are more than this many proposal windows ahead of its chosen slot.
const KEPT_WINDOWS: u64 = 4;

/// For this many ticks, a heartbeat response counts as evidence that an acceptor is keeping up.
const RECENT_TICKS: u64 = 10;

/// The number of consecutive useless batches to tolerate, because the leader may briefly have newer
/// information than this check.
const USELESS_BATCHES_MAX: u64 = 20;

/// Slack for the limit on forwarded writes, because large writes widen the flow control window for
/// small writes. Only runs with very many clients exceed this number.
const FEW_WRITES: usize = 40;

/// The leader's view of one node.
#[derive(Default)]
struct Follower {
    chosen: Slot,
    /// The tick of the node's last heartbeat response, if the node was able to vote at that time.
    was_fit: Option<u64>,
    useless_batches: u64,
}

#[derive(Default)]
pub(super) struct Traffic {
    /// For each batch in flight and each peer, the number of retransmissions and the tick of the
    /// last send.
    copies: BTreeMap<(Slot, NodeId), (u32, u64)>,
    followers: BTreeMap<NodeId, Follower>,
    /// The first slot of the newest batch that the leader has sent.
    newest: Slot,
    /// The number of requests pending at the node. `pending_max` is the highest number seen when a
    /// request completed.
    pending: usize,
    pending_max: usize,
}

impl Traffic {
    pub(super) fn judge(&mut self, step: &Step<'_>) {
        if step.before.status.leading != step.after.status.leading {
            (self.copies, self.followers, self.newest) = Default::default();
        }
        let pending = std::mem::replace(&mut self.pending, step.seen.driver.pending());
        if self.pending < pending || step.after.applied > step.before.applied {
            self.pending_max = self.pending_max.max(pending);
        }
        match *step.seen.input {
            Input::Link { peer, .. } => self.copies.retain(|(_, to), _| *to != peer),
            Input::Tick => self.copies.retain(|(first, _), _| *first > step.after.status.chosen),
            Input::Statement(
                from,
                Statement::HeartbeatAck {
                    ballot, round, generation, promised, disk, chosen, ..
                },
            ) if Some(ballot) == step.after.status.leading && round < QUESTION => {
                let votes =
                    generation.is_some_and(|it| step.replica.governing().is_voter(from, it));
                self.answered(
                    step,
                    from,
                    chosen,
                    votes && promised <= ballot && disk == DiskHealth::Healthy,
                );
            }
            _ => {}
        }
        for (to, said) in step.statements() {
            match said {
                Statement::Heartbeat { chosen, .. } => {
                    let (id, status) = (step.seen.id, step.after.status);
                    let is_fit = status.disk == DiskHealth::Healthy && step.seen.is_intact;
                    self.answered(step, id, *chosen, is_fit);
                }
                Statement::Accept { first, .. } if step.leads_on() => {
                    to.iter().for_each(|peer| self.judge_copy(step, *first, *peer));
                    self.judge_receivers(step, *first, to);
                }
                Statement::Forward { commands, hops: 0 } => self.judge_writes(step, commands),
                _ => {}
            }
        }
    }

    fn answered(&mut self, step: &Step<'_>, from: NodeId, chosen: Slot, is_fit: bool) {
        let follower = self.followers.entry(from).or_default();
        (follower.chosen, follower.was_fit) = (chosen, is_fit.then_some(step.ticks));
    }

    fn judge_copy(&mut self, step: &Step<'_>, first: Slot, peer: NodeId) {
        let before = self.copies.get(&(first, peer)).copied();
        if let Some((repeated, sent)) = before {
            let wait = step.ticks - sent;
            if wait < u64::from(step.seen.driver.timing().heartbeat) << repeated.min(DOUBLINGS) {
                step.breaks(&format!("repeats slot {first} to {peer} after only {wait} ticks"));
            }
        }
        self.copies
            .insert((first, peer), (before.map_or(0, |(repeated, _)| repeated + 1), step.ticks));
    }

    fn judge_receivers(&mut self, step: &Step<'_>, first: Slot, to: &[NodeId]) {
        if first <= self.newest {
            return;
        }
        self.newest = first;
        let (members, window) = (step.replica.governing(), step.replica.configurations().window());
        let is_behind = |it: &Follower| it.chosen.0 + KEPT_WINDOWS * window < first.0;
        let keeps_up = |it: &&Follower| {
            first.0 <= it.chosen.0 + window.min(KEPT_WINDOWS * KEPT_WINDOWS)
                && it.was_fit.is_some_and(|at| step.ticks < at + RECENT_TICKS)
        };
        let acceptors = members.acceptors().filter_map(|id| self.followers.get(&id));
        if acceptors.filter(keeps_up).count() < members.quorums().phase2() {
            return;
        }
        for (peer, follower) in &mut self.followers {
            let is_useless = is_behind(follower) && to.contains(peer) && members.takes_part(*peer);
            follower.useless_batches = if is_useless { follower.useless_batches + 1 } else { 0 };
            if follower.useless_batches > USELESS_BATCHES_MAX {
                step.breaks(&format!(
                    "sends slot {first} to {peer}, which is at {}",
                    follower.chosen
                ));
            }
        }
    }

    /// Checks the number of writes forwarded at once. The limit starts at the size of the proposal
    /// window, and grows to twice the peak number of pending requests.
    fn judge_writes(&self, step: &Step<'_>, commands: &[Bytes]) {
        let window = step.replica.configurations().window() as usize;
        let most = window.max(2 * self.pending_max) + FEW_WRITES;
        let requests = || commands.iter().filter_map(Value::request).collect::<BTreeSet<_>>();
        if commands.len() > most && requests().len() > most {
            step.breaks(&format!("passes on {} writes at once", commands.len()));
        }
    }
}
