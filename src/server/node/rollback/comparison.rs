//! Compares this node's chosen entries with those of its peers, so that the cluster never serves
//! two *histories*: logs in which the same slot holds different chosen entries.
//!
//! Two nodes compare when they connect, when one of them campaigns, and every few seconds. Until a
//! peer is known to agree, this node holds back the messages from which it would learn entries or
//! serve a read. The two histories therefore never mix in one log.
//!
//! If a peer differs, the acceptors decide:
//!
//! * If more than half of them differ from this node, it *stops* for good. It serves nothing, takes
//!   no part in Paxos, and keeps its log and store for the operator.
//! * If more than half of them agree with this node, it ignores the peer and continues.
//! * Otherwise it refuses requests, but continues Paxos with the peers that do not differ. An
//!   acceptor that was behind can then catch up, and break the tie.
//!
//! Those acceptors come from this node's own log, which may be an old copy. If a peer announces a
//! newer configuration, this node therefore refuses requests until it has compared. If that peer
//! differs, no majority of the old acceptors lets this node serve again.

use super::gap::{self, Gap, Gaps};
use super::history::History;
use super::peer::{HELD_MAX, PeerHistory};
use crate::formats::peer::envelope::PeerMessage;
use crate::formats::peer::history::{ComparedSlots, HistoryMessage};
use crate::formats::peer::member_call::MemberMessage;
use crate::formats::peer::snapshot_call::SnapshotMessage;
use crate::formats::peer::store_claim::StoreClaim;
use crate::node::state::events::Event;
use crate::node::state::network::Network;
use crate::node::state::node::Node;
use crate::node::state::peers::Peers;
use crate::node::state::world::{TICK, World};
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId, Slot};
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::effects::ConfirmedRead;
use paxos_ssh_core::paxos::message::{Message, Statement};
use paxos_ssh_core::paxos::replica::Replica;
use paxos_ssh_core::paxos::rollback::HighestPledge;
use paxos_ssh_interface::wire::frame::CHECKSUMS_PROTOCOL;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often peers that agree are compared again.
const COMPARE_INTERVAL: Duration = Duration::from_secs(10);

/// How often a request is repeated if the peer differs, or has not responded.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Whether this node may serve its history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Standing {
    /// No peer differs, or the majority agrees with this node.
    #[default]
    Serving,
    /// A peer has announced a newer configuration, and this node's log may be an old copy.
    Outdated,
    /// A peer differs at this slot, and neither history has a majority.
    Undecided(Slot),
    /// The majority differs at this slot.
    Stopped(Slot),
}

/// The comparisons with all peers that keep a log.
#[derive(Default)]
pub(crate) struct Histories {
    peers: BTreeMap<NodeId, PeerHistory>,
    standing: Standing,
    /// The peer that has most recently offered entries that this node lacked. It is `None` if this
    /// node may have chosen entries itself since then.
    source: Option<NodeId>,
    gaps: Gaps,
}

/// How a peer's message depends on the peer's history.
struct Reliance {
    from: NodeId,
    /// The last slot that the message claims to be chosen, or 0 if it does not rely on any entry.
    slot: Slot,
    /// The sender's ballot, if the sender campaigns or leads.
    ballot: Option<Ballot>,
}

impl Reliance {
    /// Returns `None` for events that do not come from a peer, or that concern only its health.
    #[inline]
    fn of(event: &Event) -> Option<Reliance> {
        let (from, slot, ballot) = match event {
            Event::Peer(from, Message::Statement(statement)) => match statement {
                Statement::Accept { ballot, chosen, .. }
                | Statement::Chosen { ballot, chosen }
                | Statement::Heartbeat { ballot, chosen, .. } => (from, *chosen, Some(*ballot)),
                Statement::Prepare { ballot, .. } => (from, Slot(0), Some(*ballot)),
                Statement::Fetched { chosen, .. } => (from, *chosen, None),
                Statement::ReadIndex { index, .. } => (from, *index, None),
                _ => (from, Slot(0), None),
            },
            // A digest from another history would make this node's store look damaged.
            Event::SnapshotMessage(from, SnapshotMessage::Held { slot, digest }) => {
                match StoreClaim::of(*slot, *digest) {
                    StoreClaim::Snapshot(held) => (from, held.slot, None),
                    _ => (from, Slot(0), None),
                }
            }
            Event::SnapshotMessage(from, SnapshotMessage::Piece { slot, .. }) => {
                (from, *slot, None)
            }
            Event::Peer(from, _)
            | Event::SnapshotMessage(from, _)
            | Event::RollbackCheck(from, _)
            | Event::StoreResponse(from, _)
            | Event::StoreCall(from, _)
            | Event::Members(from, _) => (from, Slot(0), None),
            _ => return None,
        };
        Some(Reliance { from: *from, slot, ballot })
    }
}

/// Returns whether a node can learn entries, or get a snapshot, from `event`.
#[inline]
fn offers_entries(event: &Event) -> bool {
    matches!(
        event,
        Event::Peer(
            _,
            Message::Statement(
                Statement::Accept { .. }
                    | Statement::Chosen { .. }
                    | Statement::Heartbeat { .. }
                    | Statement::Fetched { .. }
            )
        ) | Event::SnapshotMessage(_, SnapshotMessage::Piece { .. })
    )
}

/// Returns whether the event is a peer's announcement of a configuration that this node's log
/// lacks, and in which the peer has a role.
fn announces_role(event: &Event, node: &Node<impl World>) -> bool {
    let Event::Members(from, MemberMessage::Known(known)) = event else { return false };
    node.newest().is_some_and(|newest| known.configuration > newest.number)
        && known.members.iter().any(|member| member.id == *from)
}

/// Returns whether the peer has announced a configuration that this node's log lacks. A peer that
/// the log has removed does not count, because an unsafe recovery may have left it running.
fn has_newer_members(id: NodeId, peer: &PeerHistory, node: &Node<impl World>) -> bool {
    let Some(((announced, _), newest)) = peer.announced.zip(node.newest()) else { return false };
    let is_removed =
        || newest.removed().contains(&id) || (node.is_member(id) && newest.member(id).is_none());
    announced > newest.number
        && peer.stopped_at.is_none()
        && !is_removed()
        && !planted!(NewerMembersIgnored)
}

/// Requests a peer's digest.
fn request(
    id: NodeId,
    peer: &mut PeerHistory,
    node: &Node<impl World>,
    network: &mut Network<impl Peers>,
) {
    peer.requested = node.now();
    peer.is_awaited = true;
    let history = &node.history;
    let all = ComparedSlots { first: history.first(), last: history.last(), is_search: false };
    let slots = peer.next_search(history).unwrap_or(all);
    network.send(&[id], PeerMessage::History(HistoryMessage::Request(slots)));
}

impl Histories {
    /// Creates the state of a node that had stopped before its restart.
    pub(crate) fn stopped_at(slot: Slot) -> Histories {
        Histories { standing: Standing::Stopped(slot), ..Histories::default() }
    }

    #[inline]
    pub(crate) fn standing(&self) -> Standing {
        self.standing
    }

    #[inline]
    pub(crate) fn has_stopped(&self) -> bool {
        matches!(self.standing, Standing::Stopped(_))
    }

    /// Returns the peers that have another history, each with a slot at which it differs.
    pub(crate) fn excluded(&self) -> impl Iterator<Item = (NodeId, Slot)> {
        self.peers
            .iter()
            .filter_map(|(id, peer)| Some((*id, peer.differs_at().or(peer.stopped_at)?)))
    }

    pub(crate) fn depth(&self) -> Depth {
        let held = self.peers.values().map(PeerHistory::held).max().unwrap_or(0);
        Depth::new("messages of a peer waiting for a comparison", held, HELD_MAX)
    }

    /// Returns whether this node and `peer` compare their histories. Members without a role keep no
    /// entries, unless they have got a role that this node has not learned of yet. Likewise, an
    /// unknown node may be a new member.
    #[inline]
    fn compares_with(&self, peer: NodeId, event: Option<&Event>, node: &Node<impl World>) -> bool {
        let Some(replica) = node.replica() else { return false };
        let has_new_role = || {
            event.is_some_and(|event| announces_role(event, node))
                || self.peers.get(&peer).is_some_and(|it| has_newer_members(peer, it, node))
        };
        let has_role = !replica.configurations().clients().contains(&peer) || has_new_role();
        !replica.is_client() && has_role && !planted!(HistoriesNotCompared)
    }

    /// Returns the event if it may be handled now. Otherwise holds it back or drops it.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        event: Event,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Option<Event> {
        let Some(Reliance { from, slot, ballot }) = Reliance::of(&event) else {
            return Some(event);
        };
        let is_client_request = matches!(event, Event::StoreCall(..));
        if self.has_stopped() || (is_client_request && self.standing != Standing::Serving) {
            return None;
        }
        if !self.compares_with(from, Some(&event), node) {
            return Some(event);
        }
        let last = node.history.last();
        let peer = self.peers.entry(from).or_insert_with(|| PeerHistory::new(last));
        if let Event::Members(_, MemberMessage::Known(known)) = &event {
            peer.announced = Some((known.configuration, known.chosen));
            if !peer.is_compared && !peer.is_awaited {
                request(from, peer, node, network);
            }
            // The announcement has the addresses that this node may need for the comparison.
            return (!peer.is_excluded()).then_some(event);
        }
        if peer.is_excluded() {
            return None;
        }
        // A report of a lost pledge is sent only once, and applies however far ahead the peer is.
        if matches!(event, Event::RollbackCheck(..)) {
            return Some(event);
        }

        // Compare as soon as the peer campaigns under a new ballot. The comparison then overlaps
        // with the election, and does not delay the failover.
        if ballot.is_some_and(|ballot| peer.observe_ballot(ballot, last)) && peer.agreed < last {
            request(from, peer, node, network);
        }
        // If this peer replaces another as the source of new entries, it must first agree with all
        // entries that this node has so far.
        if slot > last && offers_entries(&event) {
            if self.source != Some(from) || node.replica().is_some_and(Replica::is_leading) {
                self.source = Some(from);
                peer.meet(last);
            }
            if let Some(gap) = &mut peer.gap {
                gap.claimed = gap.claimed.max(slot);
            }
        }
        if let Some(gap) = peer.gap.filter(|gap| gap.first > last) {
            // While both histories end at the same slot, the peer has nothing to add to this one.
            return (!gap.is_ahead_of(last)).then_some(event);
        }

        if peer.agrees_up_to(slot) {
            return Some(event);
        }
        peer.hold(event, slot, node.now());
        if !peer.is_awaited {
            request(from, peer, node, network);
        }
        None
    }

    /// Compares with a peer to which this node has just connected.
    pub(crate) fn link_up(
        &mut self,
        id: NodeId,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) {
        if self.compares_with(id, None, node) {
            let peer = self.peers.entry(id).or_default();
            peer.reconnected(node.history.last());
            request(id, peer, node, network);
        }
    }

    /// Compares with all peers again, because this node has installed a snapshot. A peer that
    /// agreed with the old entries may differ from the snapshot.
    pub(crate) fn installed(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        for (id, peer) in &mut self.peers {
            peer.meet(node.history.last());
            request(*id, peer, node, network);
        }
    }

    /// Handles a peer's message, and returns the held messages that may be handled now.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: HistoryMessage,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> Vec<Event> {
        match message {
            HistoryMessage::Request(slots) => {
                // The peer may use this node as soon as it has the response, and before it responds
                // itself. A gap must therefore be noticed now.
                if let Some(gap) = Gap::of(slots, &node.history, node.now())
                    && self.compares_with(from, None, node)
                {
                    let last = node.history.last();
                    let peer = self.peers.entry(from).or_insert_with(|| PeerHistory::new(last));
                    peer.found_gap(gap);
                    if !peer.is_compared && !peer.is_awaited {
                        request(from, peer, node, network);
                    }
                }
                self.respond(from, slots, &node.history, network);
                Vec::new()
            }
            HistoryMessage::Response { slots, digest, stopped_at, differs_at } => {
                let Some(peer) = self.peers.get_mut(&from) else { return Vec::new() };
                let search = peer.next_search(&node.history);
                peer.compare(slots, digest, &node.history, node.now());
                (peer.stopped_at, peer.reported_difference) = (stopped_at, differs_at);
                if peer.next_search(&node.history).is_some_and(|next| Some(next) != search) {
                    request(from, peer, node, network);
                }
                let released = peer.release();
                self.decide(node, network);
                released
            }
        }
    }

    fn respond(
        &self,
        to: NodeId,
        requested: ComparedSlots,
        history: &History,
        network: &mut Network<impl Peers>,
    ) {
        let first = requested.first.max(history.first());
        let last = requested.last.min(history.last());
        let differs_at = self.peers.get(&to).and_then(|peer| peer.exceeded_leader_at);
        let response = HistoryMessage::Response {
            slots: ComparedSlots { first, last, ..requested },
            digest: history.digest(first, last).unwrap_or(0),
            stopped_at: match self.standing {
                Standing::Stopped(slot) => Some(slot),
                Standing::Serving | Standing::Outdated | Standing::Undecided(_) => None,
            },
            differs_at: differs_at.filter(|_| network.supports(to, CHECKSUMS_PROTOCOL)),
        };
        network.send(&[to], PeerMessage::History(response));
    }

    /// Updates this node's standing from the results of the comparisons.
    fn decide(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let Some(members) = node.newest() else { return };
        let is_majority = |count: usize| count > members.quorums().acceptors() / 2;
        let acceptors = || members.acceptors().filter_map(|id| self.peers.get(&id));
        let differences = || acceptors().filter_map(PeerHistory::differs_at);
        if let Standing::Stopped(slot) = &mut self.standing {
            *slot = differences().fold(*slot, Slot::min);
            return;
        }
        if let Some(slot) = differences().min()
            && is_majority(differences().count())
        {
            self.standing = Standing::Stopped(slot);
            return;
        }

        // An acceptor that has not reached the slot fits both histories, so it counts for neither.
        let own_vote = usize::from(members.acceptors().any(|id| id == node.id()));
        let has_majority = |slot: Slot| {
            let agreeing = acceptors().filter(|peer| !peer.is_excluded() && peer.agreed >= slot);
            is_majority(own_vote + agreeing.count())
        };
        let rivals = self.peers.values().filter(|peer| peer.stopped_at.is_none());
        let undecided =
            rivals.filter_map(PeerHistory::differs_at).filter(|slot| !has_majority(*slot));
        let newer_rival = self.newer_peers(node).filter_map(PeerHistory::differs_at).min();
        let was_undecided = matches!(self.standing, Standing::Undecided(_));
        self.standing = match (newer_rival, undecided.chain(newer_rival).min()) {
            // Only this node can have chosen the next configuration, so its log has lost that.
            (Some(slot), _) if members.acceptors().eq([node.id()]) => Standing::Stopped(slot),
            (_, Some(slot)) => Standing::Undecided(slot),
            (_, None) if self.is_outdated(node) => Standing::Outdated,
            (_, None) => Standing::Serving,
        };
        if !was_undecided && matches!(self.standing, Standing::Undecided(_)) {
            for id in members.acceptors().filter(|id| *id != node.id()) {
                request(id, self.peers.entry(id).or_default(), node, network);
            }
        }
    }

    fn newer_peers(&self, node: &Node<impl World>) -> impl Iterator<Item = &PeerHistory> {
        let newer = self.peers.iter().filter(|(id, peer)| has_newer_members(**id, peer, node));
        newer.map(|(_, peer)| peer)
    }

    /// Returns whether this node must refuse requests because peers have newer members. It must do
    /// so until one of them is known to agree. If it leads, it must also catch up, unless the peers
    /// have merely learned its own proposals first.
    fn is_outdated(&self, node: &Node<impl World>) -> bool {
        let last = node.history.last();
        let Some(replica) = node.replica() else { return false };
        let announced = self.newer_peers(node).filter_map(|peer| Some(peer.announced?.1));
        let Some(chosen) = announced.max() else { return false };
        let agrees = |peer: &PeerHistory| peer.is_compared && !peer.is_beyond_gap(last);
        let is_unchecked = last > Slot(0) && !self.newer_peers(node).any(agrees);
        let proposed_max = last.0.saturating_add(replica.configurations().window());
        is_unchecked || (replica.is_leading() && chosen.0 > proposed_max)
    }

    #[inline]
    pub(crate) fn on_read_index(&mut self, read: ConfirmedRead) {
        self.gaps.on_read_index(read);
    }

    /// Advances the decision about the peers that are too far ahead to be compared. This node's
    /// data is safe up to the slot `copied`. Returns whether it must set its log and store aside.
    pub(crate) fn tick_gaps(
        &mut self,
        copied: Slot,
        node: &mut Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> bool {
        let last = node.history.last();
        let may_follow = matches!(self.standing, Standing::Serving | Standing::Outdated);
        if self.has_stopped() {
            return false;
        }
        let is_open = |peer: &PeerHistory| {
            peer.is_beyond_gap(last) && peer.is_compared && !peer.is_excluded()
        };
        let ahead = self.peers.iter_mut().filter(|(_, peer)| is_open(peer));
        let mut ahead = ahead.map(|(id, peer)| (*id, peer)).collect();
        let election = network.election_timeout();
        let differing = self.gaps.test_claims(&mut ahead, election, node);
        if differing.is_empty() {
            return may_follow && gap::follow(ahead, copied, election, node);
        }
        for id in differing {
            // The peer cannot find this out by itself, so do not wait for its next request.
            let slots = ComparedSlots { first: last.next(), last, is_search: false };
            self.respond(id, slots, &node.history, network);
        }
        self.decide(node, network);
        false
    }

    /// Handles a peer's report that this node's log has lost the promise or vote `seen`. Such a
    /// report *fences* this node, which then stops voting. This method postpones the fencing until
    /// the histories have been compared, but by at most one election timeout. Returns whether the
    /// fencing was postponed.
    ///
    /// The delay is needed because the comparison may show that the peer has a different history.
    /// The report is then discarded. Acting on it could cost the majority's history a voter.
    pub(crate) fn postpone_fence(
        &mut self,
        from: NodeId,
        seen: HighestPledge,
        node: &Node<impl World>,
        network: &mut Network<impl Peers>,
    ) -> bool {
        let Some(peer) = self.peers.get_mut(&from) else { return false };
        peer.lost_pledge.get_or_insert((seen, node.now() + network.election_timeout()));
        peer.is_compared = false;
        request(from, peer, node, network);
        true
    }

    /// Takes a postponed report of a lost pledge that must now be acted on. `last` is this node's
    /// last slot.
    pub(crate) fn take_due_fence(
        &mut self,
        last: Slot,
        now: Duration,
    ) -> Option<(NodeId, HighestPledge)> {
        self.peers.iter_mut().find_map(|(id, peer)| {
            let is_compared = peer.is_compared && !peer.is_beyond_gap(last);
            let (seen, _) = peer.lost_pledge.take_if(|(_, due)| is_compared || now >= *due)?;
            (!peer.is_excluded()).then_some((*id, seen))
        })
    }

    /// Sends the requests that are due, and forgets former members.
    pub(crate) fn tick(&mut self, node: &Node<impl World>, network: &mut Network<impl Peers>) {
        let now = node.now();
        let heartbeat = TICK * network.timing().heartbeat;
        let is_undecided = matches!(self.standing, Standing::Undecided(_));
        if node.replica().is_some_and(Replica::is_leading) {
            self.source = None;
        }
        self.peers.retain(|id, peer| {
            peer.expire(now);
            let is_linked = network.peers.link(*id) == Some(true);
            let is_urgent = peer.held() > 0 || (is_undecided && is_linked);
            let interval = if is_urgent {
                heartbeat
            } else if peer.is_awaited || peer.is_excluded() {
                REPEAT_INTERVAL
            } else {
                COMPARE_INTERVAL
            };
            if now < peer.requested + interval {
                return true;
            }
            if is_urgent || is_linked {
                request(*id, peer, node, network);
            }
            // A stranger that differs stops counting when it goes away.
            let is_unchecked = !peer.is_excluded() && has_newer_members(*id, peer, node);
            is_urgent || is_linked || node.is_member(*id) || is_unchecked
        });
        let is_open = is_undecided || self.standing == Standing::Outdated;
        if is_open || self.newer_peers(node).next().is_some() {
            self.decide(node, network);
        }
    }
}
