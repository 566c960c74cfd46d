//! Leadership transfer: selects a successor among the followers and hands leadership over.
//!
//! A transfer uses ordinary Paxos. The leader finishes its proposals in flight and tells the
//! successor to campaign, and the successor's higher ballot deposes the leader. If the successor
//! does not take over, the leader continues.
//!
//! A transfer must never depose a leader that cannot be replaced. If phase 1 needs more acceptors
//! than phase 2, a leader may work normally while too few acceptors remain for an election. Two
//! checks prevent a transfer in that situation:
//!
//! * The leader first sends a round of heartbeats, and waits until enough acceptors for an election
//!   have responded. This adds little delay, because the leader must wait one round trip for its
//!   proposals in flight anyway.
//! * The successor may reach fewer acceptors than the leader does. It therefore campaigns only if
//!   enough acceptors respond to its pre-vote. Acceptors that cannot write a promise to disk are
//!   not counted.
//!
//! A leader starts a transfer automatically if its disk is stalled or full, or if its *lanes* (its
//! connections to peers) are [stalled or too slow](super::lanes). It retries with backoff, and
//! remains leader if no other node can take over. If the lanes are the reason, the leader does not
//! wait for its proposals in flight. The successor recovers those proposals in phase 1, as after a
//! crash.
//!
//! In two cases, the leader skips the heartbeat round and relies on the successor's pre-vote alone:
//!
//! * The leader is *outpaced*: the successor has reported much higher bandwidth. The round would
//!   take seconds on the leader's saturated links.
//! * The leader cannot commit anything, because both its disk and some of its links have failed. A
//!   transfer cannot make this worse, and the successor may reach more acceptors.
//!
//! In the second case, the leader may even pick a successor from which it receives nothing. A
//! leader that is *cut off*, meaning that large messages from a quorum do not reach it, may also
//! pick such a successor.

use super::ballot::{NodeId, Slot};
use super::configuration::{Configuration, Configurations};
use super::effects::Effects;
use super::message::{DiskHealth, Statement, Value};
use super::outbox::Outbox;
use super::proposer::{Follower, Phase, Proposer};
use super::replica::Replica;
use super::timing::Timing;

/// The reason why a leadership transfer was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stays {
    /// No leader is known.
    NoLeader,
    /// The requested successor, or every possible successor, is unresponsive or cannot lead.
    NoSuccessor,
    /// Too few acceptors respond to elect another leader.
    Unelectable {
        /// The number of acceptors with working disks that responded within the election timeout.
        heard: usize,
        /// The number of acceptors that an election needs.
        needed: usize,
    },
}

/// A leader hands over after its disk has hung for this many election timeouts. The other acceptors
/// keep voting in the meantime.
///
/// The delay avoids a pointless transfer when all disks become slow at once. Timeouts adapt to the
/// measured sync times, but until they have adapted, a disk that is merely slow looks hung.
const HANG_ELECTIONS: u32 = 4;

/// The initial wait between automatic transfer attempts, in election timeouts.
const BACKOFF_ELECTIONS: u32 = 2;

/// The maximum number of times that the wait between transfer attempts is doubled. The longest wait
/// is half a minute on a fast network. The leader pauses new commands during each attempt. With the
/// longest wait, commands are paused for at most 1% of the time.
const BACKOFF_DOUBLINGS_MAX: u32 = 7;

/// The backoff is reset after this many ticks (one minute) without a disk or lane problem.
const BACKOFF_RESET_TICKS: u32 = 6_000;

/// How long a leader waits for its successor if the reason for the transfer is the leader's low
/// bandwidth, in ticks (five seconds). The transfer request may arrive late, because it queues
/// behind proposals on the slow link. If the leader had given up by then, it would treat the
/// successor as a rival and campaign against it.
const OUTPACED_TRANSFER_TICKS: u32 = 500;

/// The backoff state for automatic leadership transfers.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub(super) struct TransferBackoff {
    /// The number of transfers started since the backoff was reset.
    tries: u32,
    /// Ticks until the next attempt.
    left: u32,
    /// `tries` is reset after this many more ticks without a disk or lane problem. An immediate
    /// reset would let an intermittent problem restart the backoff each time.
    reset_in: u32,
}

impl TransferBackoff {
    fn tick_healthy(&mut self) {
        self.left = self.left.saturating_sub(1);
        self.reset_in = self.reset_in.saturating_sub(1);
        if self.reset_in == 0 {
            *self = TransferBackoff::default();
        }
    }

    /// Called when this node becomes leader again. The backoff is then reset at the first tick
    /// without a disk or lane problem.
    pub(super) fn on_elected(&mut self) {
        self.reset_in = 0;
    }
}

/// A leadership transfer in progress.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    to: NodeId,
    /// Ticks until the transfer is abandoned.
    left: u32,
    /// Whether the successor has been told to campaign.
    pub(super) requested: bool,
    /// Ticks since the successor was last told to campaign. Stays 0 if `repeat_after` is `None`.
    since_request: u32,
    /// If set, the leader tells the successor to campaign again at this interval, in ticks.
    ///
    /// The successor runs only one pre-vote each time. Without the repetition, one failed pre-vote
    /// would leave new commands paused until the transfer times out, which can take seconds on slow
    /// links.
    repeat_after: Option<u32>,
    /// Whether the transfer was started because the leader's lanes are stalled or too slow.
    is_for_lanes: bool,
    /// The number of a heartbeat round. The successor is told to campaign only after enough
    /// acceptors for an election have acknowledged this round. 0 skips the check.
    round: u64,
}

impl<V: Value> Replica<V> {
    /// Starts transferring leadership to node `to`.
    ///
    /// # Errors
    /// Fails if this node is not the leader, `to` cannot lead, or too few acceptors respond.
    pub fn transfer_leadership(
        &mut self,
        to: NodeId,
        effects: &mut Effects<V>,
    ) -> Result<(), Stays> {
        if !self.is_leading() {
            return Err(Stays::NoLeader);
        }
        let is_available = self.followed_by().contains(&to) || self.is_last_resort(to);
        if to == self.id || !is_available || !self.may_lead_next(to) {
            return Err(Stays::NoSuccessor);
        }
        let can_promise = |follower: &Follower| follower.disk_ok || planted!(TransfersInVain);
        if let Some((heard, needed)) = self.election_shortfall(can_promise)
            && !self.is_blocked_by_disk_and_links()
        {
            return Err(Stays::Unelectable { heard, needed });
        }
        let timing = self.election.timing();
        if self.proposer.as_mut().is_some_and(|proposer| proposer.transfer_leadership(to, timing)) {
            // The check above relies on earlier responses, so it misses an acceptor that has just
            // died. Send new heartbeats to find out which acceptors are alive now.
            self.heartbeat(effects);
        }
        Ok(())
    }

    /// Starts a leadership transfer if this node's disk or lanes are not working.
    pub(super) fn transfer_if_unhealthy(&mut self, effects: &mut Effects<V>) {
        let should_hand_over = self.should_hand_over();
        if self.disk == DiskHealth::Healthy && !should_hand_over {
            self.transfer_backoff.tick_healthy();
            return;
        }
        let hang = self.election.timing().election.saturating_mul(HANG_ELECTIONS);
        if self.disk == DiskHealth::Stalled && self.stalled < hang && !should_hand_over {
            return;
        }
        if self.transfer_backoff.left > 0 && !planted!(TransfersInVain) {
            self.transfer_backoff.left -= 1;
            return;
        }
        if self.proposer.as_ref().is_some_and(Proposer::is_transferring) {
            return;
        }
        let Some(successor) = self.successor() else { return };
        // If the transfer is refused, keep leading: a leader with a slow disk is better than none.
        if self.transfer_leadership(successor, effects).is_ok() {
            let wait = self.election.timing().election * BACKOFF_ELECTIONS;
            self.transfer_backoff.left =
                wait << self.transfer_backoff.tries.min(BACKOFF_DOUBLINGS_MAX);
            self.transfer_backoff.tries += 1;
            self.transfer_backoff.reset_in = BACKOFF_RESET_TICKS;
            let is_outpaced = self.is_outpaced_by(successor);
            let is_blocked = self.is_blocked_by_disk_and_links();
            let idle_election = self.idle_waits().election;
            let leading = self.proposer.as_mut().and_then(Proposer::leading_mut);
            if let Some(transfer) = leading.and_then(|leading| leading.transfer.as_mut()) {
                transfer.is_for_lanes = should_hand_over;
                transfer.repeat_after = should_hand_over.then_some(idle_election);
                // Round 0 skips the heartbeat check. The module comment gives the reasons.
                if is_outpaced {
                    (transfer.round, transfer.left) =
                        (0, transfer.left.max(OUTPACED_TRANSFER_TICKS));
                } else if is_blocked {
                    transfer.round = 0;
                }
            }
        }
    }

    /// Handles the leader's request to take over. This node campaigns if enough acceptors respond
    /// to its pre-vote, even if they still follow the leader.
    pub(super) fn take_over(&mut self, effects: &mut Effects<V>) {
        if planted!(TransfersInVain) {
            self.start_campaign(effects);
            return;
        }
        let round = self.election.take_over();
        self.request_pre_votes(round, effects);
    }

    /// Requests that the leader, which may be this node, transfer leadership to `to`, or to the
    /// best successor if `to` is `None`.
    ///
    /// # Errors
    /// Fails if no leader is known, or if this node is the leader and refuses the transfer.
    pub fn request_transfer(
        &mut self,
        to: Option<NodeId>,
        effects: &mut Effects<V>,
    ) -> Result<(), Stays> {
        if self.is_leading() {
            let to = to.or_else(|| self.successor()).ok_or(Stays::NoSuccessor)?;
            return self.transfer_leadership(to, effects);
        }
        let (leader, _) = self.election.leader().ok_or(Stays::NoLeader)?;
        effects.send(leader, Statement::RequestTransfer { to });
        Ok(())
    }

    /// Returns whether an election could succeed now, as far as this leader knows.
    pub(super) fn is_election_possible(&self) -> bool {
        self.election_shortfall(|_| true).is_none()
    }

    /// Counts the acceptors that satisfy `counts` and responded within the election timeout. If
    /// they are too few for an election, returns their number and the number needed.
    fn election_shortfall(&self, counts: impl Fn(&Follower) -> bool) -> Option<(usize, usize)> {
        let Some(Phase::Leading(leading)) = self.proposer.as_ref().map(|p| &p.phase) else {
            return None;
        };
        let election = self.election.timing().election;
        let responds = |id: &NodeId| {
            leading.followers.get(id).is_some_and(|f| f.unheard < election && counts(f))
        };
        let governing = self.governing();
        let heard = governing.acceptors().filter(responds).count();
        let needed = governing.quorums().campaign();
        (heard < needed).then_some((heard, needed))
    }

    /// Returns whether node `id` is a proposer in the current and all pending configurations.
    pub(super) fn may_lead_next(&self, id: NodeId) -> bool {
        let proposes = |configuration: &Configuration| {
            configuration.member(id).is_some_and(|member| member.roles.proposer.is_some())
        };
        self.configurations.from(self.learner.chosen().next()).all(proposes)
    }

    /// Returns whether this leader is blocked or cut off, and its messages still reach node `id`.
    /// That node may then succeed it even if the node's own messages do not arrive.
    fn is_last_resort(&self, id: NodeId) -> bool {
        (self.delivers_to(id) && self.is_blocked_by_disk_and_links())
            || self.should_yield_to_silent(id)
    }

    /// Returns the best successor among the followers that responded recently. Ranks them by
    /// health, then by how well their location suits a leader, and then by how up to date they are.
    /// A leader that is blocked or cut off also considers silent followers, and ranks them last.
    pub fn successor(&self) -> Option<NodeId> {
        let Phase::Leading(leading) = &self.proposer.as_ref()?.phase else { return None };
        let election = self.election.timing().election;
        leading
            .followers
            .iter()
            .filter(|(id, f)| **id != self.id && f.disk_ok && self.may_lead_next(**id))
            .filter(|(id, f)| f.silent < election || self.is_last_resort(**id))
            .max_by_key(|(id, f)| {
                let is_heard = f.silent < election;
                let is_reached = self.stalled_for(**id).is_none();
                let is_healthy = !self.lanes.reported.unhealthy.contains(*id);
                let fitness = (is_heard, self.is_outpaced_by(**id), is_reached, is_healthy);
                let placement = self.lanes.reported.costs.get(id).map(std::cmp::Reverse);
                (fitness, placement, leading.positions.get(id), std::cmp::Reverse(**id))
            })
            .map(|(id, _)| *id)
    }

    /// Returns whether this node is the leader.
    pub fn is_leading(&self) -> bool {
        self.proposer.as_ref().is_some_and(|proposer| proposer.leading().is_some())
    }

    /// Returns whether this node is transferring leadership. For tests.
    pub fn is_transferring(&self) -> bool {
        self.proposer.as_ref().is_some_and(Proposer::is_transferring)
    }

    /// Returns the members that acknowledged this node as leader within the election timeout,
    /// including this node.
    pub fn followed_by(&self) -> Vec<NodeId> {
        let Some(Phase::Leading(leading)) = self.proposer.as_ref().map(|p| &p.phase) else {
            return Vec::new();
        };
        let election = self.election.timing().election;
        let heard = leading.followers.iter().filter(|(_, f)| f.silent < election);
        heard.map(|(id, _)| *id).collect()
    }
}

impl<V: Value> Proposer<V> {
    /// Starts a transfer. New commands wait until it completes or times out. Returns whether a new
    /// transfer was started, in which case the caller must send a round of heartbeats.
    pub(super) fn transfer_leadership(&mut self, to: NodeId, timing: Timing) -> bool {
        let Phase::Leading(leading) = &mut self.phase else { return false };
        if leading.transfer.is_some() {
            return false;
        }
        let left = timing.election;
        let round = leading.round + 1;
        leading.transfer = Some(Transfer {
            to,
            left,
            requested: false,
            since_request: 0,
            repeat_after: None,
            is_for_lanes: false,
            round,
        });
        true
    }

    /// Returns whether a leadership transfer is in progress.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.phase, Phase::Leading(leading) if leading.transfer.is_some())
    }

    /// Returns whether this node is transferring leadership because its lanes are stalled or too
    /// slow.
    pub(super) fn is_transferring_for_lanes(&self) -> bool {
        let Phase::Leading(leading) = &self.phase else { return false };
        leading.transfer.as_ref().is_some_and(|transfer| transfer.is_for_lanes)
    }

    /// Tells the successor to campaign once both of these conditions hold:
    ///
    /// * Enough acceptors for an election have acknowledged the transfer's heartbeat round.
    /// * No proposals are in flight. This condition is skipped if `is_held_up` is set, which means
    ///   that the leader's lanes are delaying the proposals.
    pub(super) fn push_transfer(
        &mut self,
        chosen: Slot,
        is_held_up: bool,
        configurations: &Configurations,
        out: &mut Outbox<'_, V>,
    ) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        let idle = leading.batches.is_empty() && leading.recovered.is_empty();
        let Some(transfer) = &mut leading.transfer else { return };
        let responded =
            |id: &NodeId| leading.followers.get(id).is_some_and(|f| f.round >= transfer.round);
        let governing = configurations.governing(chosen.next());
        let responders = governing.acceptors().filter(responded).count();
        let electable = responders >= governing.quorums().campaign();
        let is_overdue = transfer.repeat_after.is_some_and(|after| transfer.since_request >= after);
        if (idle || is_held_up) && electable && (!transfer.requested || is_overdue) {
            (transfer.requested, transfer.since_request) = (true, 0);
            out.send(transfer.to, Statement::TransferLeadership { ballot: leading.ballot });
        }
    }

    /// Advances the transfer's timer, and abandons the transfer if the successor has not taken over
    /// in time.
    pub(super) fn tick_transfer(&mut self) {
        let Phase::Leading(leading) = &mut self.phase else { return };
        if let Some(transfer) = &mut leading.transfer {
            transfer.since_request += u32::from(transfer.repeat_after.is_some());
            transfer.left = transfer.left.saturating_sub(1);
            if transfer.left == 0 {
                leading.transfer = None;
            }
        }
    }
}
