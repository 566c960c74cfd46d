//! Tracks why leadership was transferred to the current leader, and limits further automatic
//! transfers. The *reason* is an operator's request, a preferred zone, or lower latency.
//!
//! At first, only the node that requested a transfer knows the reason. It sends the reason to the
//! new leader, which announces it periodically to all proposers, acceptors and learners. The reason
//! is not persisted, and is forgotten when another leader is elected.
//!
//! If requests become slower after a transfer from node A to node B, leadership *moves back* to A.
//! The site (data centre) of B is then *avoided* for a while: leadership is not transferred there
//! in order to lower latency.

use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::sites::{Basis, Placed, Reason, SiteMessage};
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::command::show::placement::{PlacementReason, PlacementReport};
use std::collections::BTreeMap;
use std::time::Duration;

/// The minimum interval between attempts at an automatic transfer. Each attempt pauses writes for a
/// few round trips.
const MOVE_COOLDOWN: Duration = Duration::from_secs(600);

/// How long a site is avoided after a leader at that site has made requests slower.
const AVOID_FOR: Duration = Duration::from_secs(3600);

/// How often the reason is resent, because messages can be lost and nodes can restart.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);

/// How many times the requesting node sends the reason to the new leader.
const SENDS_MAX: u32 = 6;

struct KnownReason {
    placed: Placed,
    leader: NodeId,
    /// When `placed.age_seconds` was last brought up to date, on this node's clock.
    heard: Duration,
    /// When this node last sent the reason.
    sent: Option<Duration>,
    /// How many more times to send the reason to the leader. Only the requesting node does so.
    sends_left: u32,
}

#[derive(Default)]
pub(crate) struct Reasons {
    known: Option<KnownReason>,
    /// No automatic transfer starts before this time, even if the leader changes in between.
    cooldown_end: Duration,
    /// The nodes that made requests slower when they were the leader. Each value is the time until
    /// which the node's site is avoided.
    avoided: BTreeMap<NodeId, Duration>,
    /// The reason in the form that the status shows.
    pub(crate) report: Option<PlacementReport>,
}

impl Reasons {
    /// Returns whether an operator chose the current leader, which blocks automatic transfers.
    pub(crate) fn is_pinned(&self) -> bool {
        self.known.as_ref().is_some_and(|known| known.placed.reason == Reason::Operator)
    }

    /// Returns the reason for the current leadership, and how long ago the transfer happened.
    pub(super) fn current(&self) -> Option<(Reason, Duration)> {
        let Placed { reason, age_seconds, .. } = self.known.as_ref()?.placed;
        Some((reason, Duration::from_secs(age_seconds.into())))
    }

    /// Replaces the reason for this node's leadership, and announces it on the next tick.
    pub(super) fn revise(&mut self, reason: Reason) {
        if let Some(known) = &mut self.known {
            (known.placed.reason, known.sent) = (reason, None);
        }
    }

    /// Returns the nodes whose sites are currently avoided.
    pub(super) fn avoided(&self, now: Duration) -> impl Iterator<Item = NodeId> {
        self.avoided.iter().filter(move |(_, until)| now < **until).map(|(id, _)| *id)
    }

    /// Returns whether the leader may start an automatic transfer now. If so, starts a cooldown of
    /// `MOVE_COOLDOWN`, which blocks further transfers. As an exception, one attempt to move
    /// leadership back to the previous leader is allowed during a cooldown.
    pub(crate) fn begin_move(&mut self, reason: Reason, now: Duration) -> bool {
        let is_exempt =
            left_node(reason).is_some_and(|slow_node| self.avoided(now).all(|it| it != slow_node));
        let may_move = (now >= self.cooldown_end || is_exempt) && !self.is_pinned();
        if may_move {
            self.avoided.extend(left_node(reason).map(|slow_node| (slow_node, now + AVOID_FOR)));
            self.cooldown_end = now + MOVE_COOLDOWN;
        }
        may_move
    }

    /// Records the reason for the current leadership, as reported by `from`, which may be this
    /// node.
    pub(crate) fn learn(&mut self, from: NodeId, placed: Placed, node: &Node<impl World>) {
        self.follow_leader(node);
        let status = node.replica().map(|it| it.status()).filter(|it| it.ballot == placed.ballot);
        let Some(leader) = status.and_then(|it| it.leader) else { return };
        let now = node.now();
        let age = Duration::from_secs(placed.age_seconds.into());
        self.avoided.extend(
            left_node(placed.reason)
                .map(|slow_node| (slow_node, now + AVOID_FOR.saturating_sub(age))),
        );
        self.avoided.retain(|id, until| now < *until && node.is_member(*id));
        if placed.reason != Reason::Operator {
            self.cooldown_end = self.cooldown_end.max(now + MOVE_COOLDOWN.saturating_sub(age));
            if self.is_pinned() {
                return;
            }
        }
        let sends_left = if from == node.id() { SENDS_MAX } else { 0 };
        self.known = Some(KnownReason { placed, leader, heard: now, sent: None, sends_left });
        self.update_report(node);
    }

    /// Forgets the reason if the leader or its ballot has changed. As an exception, the leader
    /// itself keeps the reason when it is re-elected under a new ballot, as happens after a
    /// membership change.
    fn follow_leader(&mut self, node: &Node<impl World>) {
        let Some((known, replica)) = self.known.as_mut().zip(node.replica()) else { return };
        let status = replica.status();
        let is_still_valid = if known.leader == node.id() {
            known.placed.ballot = status.ballot;
            status.leading.is_some() || status.campaigning
        } else {
            status.leader == Some(known.leader) && status.ballot == known.placed.ballot
        };
        if !is_still_valid {
            self.known = None;
            self.report = None;
        }
    }

    /// Updates the age of the reason once a second, and resends the reason when that is due.
    pub(crate) fn tick(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        self.follow_leader(node);
        let Some((known, replica)) = self.known.as_mut().zip(node.replica()) else { return };
        let now = node.now();
        let second = Duration::from_secs(1);
        let has_aged = now >= known.heard + second;
        if has_aged {
            known.heard += second;
            known.placed.age_seconds = known.placed.age_seconds.saturating_add(1);
        }
        if known.sent.is_none_or(|sent| now >= sent + ANNOUNCE_INTERVAL) {
            let is_recipient = |id: &NodeId| {
                *id != node.id()
                    && (replica.is_leading() || (*id == known.leader && known.sends_left > 0))
            };
            let to: Vec<NodeId> = replica.governing().participants().filter(is_recipient).collect();
            network.send(&to, PeerMessage::Sites(SiteMessage::Placed(known.placed)));
            (known.sent, known.sends_left) = (Some(now), known.sends_left.saturating_sub(1));
        }
        if has_aged {
            self.update_report(node);
        }
    }

    fn update_report(&mut self, node: &Node<impl World>) {
        let Some(KnownReason { placed, leader, .. }) = &self.known else { return };
        let leader = node.name(*leader);
        let age_seconds = placed.age_seconds;
        let reason = shown(placed.reason, node);
        self.report = Some(PlacementReport { leader, age_seconds, reason });
    }
}

/// If `reason` says that leadership moved back to the previous leader, returns the slower node that
/// gave up leadership.
fn left_node(reason: Reason) -> Option<NodeId> {
    match reason {
        Reason::Latency { from, basis: Basis::MovedBack, .. } => Some(from),
        _ => None,
    }
}

pub(crate) fn shown(reason: Reason, node: &Node<impl World>) -> PlacementReason {
    match reason {
        Reason::Operator => PlacementReason::Operator,
        Reason::Zone { from } => PlacementReason::Zone { from: node.name(from) },
        Reason::Latency { from, before, after, basis } => PlacementReason::Latency {
            from: node.name(from),
            before_seconds: before.as_secs_f64(),
            after_seconds: after.as_secs_f64(),
            measured: basis != Basis::Estimated,
            moved_back: basis == Basis::MovedBack,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_move_back_skips_the_cooldown_and_its_origin_is_avoided_for_an_hour() {
        let from = NodeId(2);
        let at = Duration::from_secs;
        let reason = |basis| Reason::Latency { from, before: at(2), after: at(1), basis };
        let mut reasons = Reasons::default();
        let bases = [Basis::Estimated, Basis::Estimated, Basis::MovedBack, Basis::MovedBack];
        assert_eq!(
            bases.map(|it| reasons.begin_move(reason(it), at(0))),
            [true, false, true, false]
        );
        assert_eq!([3599, 3600].map(|now| reasons.avoided(at(now)).next()), [Some(from), None]);
    }
}
