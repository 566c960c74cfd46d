//! Decides what to do about a peer that is too far ahead to be compared: its checksums begin after
//! this node's last slot. Usually this node was merely away for a long time, but the peer may also
//! have another history. This node ignores the peer until one of two things has happened:
//!
//! * Another node is the leader, and confirms a read whose index is below a slot that the peer had
//!   already claimed to be chosen. In a single history, no chosen slot exceeds a later read index.
//!   The peer therefore has another history.
//! * There is no such proof, and this node does not catch up in any other way. It then sets its log
//!   and store aside, and follows the peer.

use super::history::History;
use super::peer::PeerHistory;
use crate::formats::peer::history::ComparedSlots;
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::effects::ConfirmedRead;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node without a leader waits this many election timeouts before it follows the peer, because
/// the nodes that have its own history may be about to elect a leader.
const WAIT_ELECTIONS: u32 = 4;

/// The longest wait for a known leader to confirm a read.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(20);

/// A peer whose checksums begin after this node's last slot.
#[derive(Debug, Clone, Copy)]
pub(super) struct Gap {
    /// The first slot that could be compared.
    pub(super) first: Slot,
    /// The highest slot that the peer has claimed to be chosen.
    pub(super) claimed: Slot,
    /// Whether a confirmed leader has proposed the slots that the peer claimed.
    is_plausible: bool,
    /// When the gap was found.
    since: Duration,
    /// When this node last had a reason to keep waiting, and its last slot at the time.
    waiting_since: (Duration, Slot),
}

impl Gap {
    /// Returns the gap that the `slots` in a peer's request or response show, if any.
    pub(super) fn of(slots: ComparedSlots, history: &History, now: Duration) -> Option<Gap> {
        let last = history.last();
        let first = slots.first.max(history.first());
        // A response never ends after the request, but a later beginning is the peer's own.
        let before_first = if slots.first > history.first() { first.previous() } else { Slot(0) };
        let claimed = slots.last.max(before_first);
        // An empty log continues every history.
        let is_gap = !slots.is_search && last > Slot(0) && first > last && claimed >= last;
        is_gap.then_some(Gap {
            first,
            claimed,
            is_plausible: false,
            since: now,
            waiting_since: (now, last),
        })
    }

    /// Returns whether the peer has entries that would follow this node's `last` slot unchecked.
    #[inline]
    pub(super) fn is_ahead_of(&self, last: Slot) -> bool {
        self.first > last && self.claimed > last
    }
}

/// A linearizable read, which tests the slots that the peers had claimed when it began.
struct Probe {
    token: u64,
    claims: Vec<(NodeId, Slot)>,
    /// When the read was last requested.
    requested: Option<Duration>,
    index: Option<Slot>,
}

/// Resolves the gaps of all peers.
#[derive(Default)]
pub(super) struct Gaps {
    probe: Option<Probe>,
}

/// The peers that are ahead of a gap, and whose messages are therefore ignored.
type Ahead<'a> = BTreeMap<NodeId, &'a mut PeerHistory>;

impl Gaps {
    #[inline]
    pub(super) fn on_read_index(&mut self, read: ConfirmedRead) {
        if let Some(probe) = self.probe.as_mut().filter(|probe| probe.token == read.token.0) {
            probe.index = Some(read.index);
        }
    }

    /// Tests the peers' claims against the leader. Returns the peers that have just turned out to
    /// have another history, and removes them from `ahead`.
    pub(super) fn test_claims(
        &mut self,
        ahead: &mut Ahead<'_>,
        election: Duration,
        node: &mut Node<impl World>,
    ) -> Vec<NodeId> {
        let mut differing = Vec::new();
        if let Some(Probe { claims, index: Some(index), .. }) =
            self.probe.take_if(|probe| probe.index.is_some())
        {
            for (id, claimed) in claims {
                let Some(peer) = ahead.get_mut(&id) else { continue };
                // A lower claim comes from a new connection, and the peer may have a new log.
                let Some(gap) = peer.gap.as_mut().filter(|gap| gap.claimed >= claimed) else {
                    continue;
                };
                if claimed <= index || planted!(SnapshotBeyondLeaderTaken) {
                    gap.is_plausible = true;
                } else {
                    peer.exceeded_leader_at = Some(node.history.last());
                    ahead.remove(&id);
                    differing.push(id);
                }
            }
        }

        let untested = ahead.iter().filter_map(|(id, peer)| {
            Some((*id, peer.gap.filter(|gap| !gap.is_plausible)?.claimed))
        });
        let claims: Vec<(NodeId, Slot)> = untested.collect();
        if claims.is_empty() {
            self.probe = None;
            return differing;
        }
        let probe = self.probe.get_or_insert_with(|| {
            // The highest bit of a token is reserved.
            Probe { token: node.random() >> 1, claims, requested: None, index: None }
        });
        let now = node.now();
        if leader(node).is_some() && probe.requested.is_none_or(|at| now >= at + election) {
            probe.requested = Some(now);
            node.read(probe.token);
        }
        differing
    }
}

fn leader(node: &Node<impl World>) -> Option<NodeId> {
    node.replica()?.status().leader
}

/// Lets this node follow the peers for which nothing more can be found out, if its data up to the
/// slot `copied` is safe. Returns whether it must first set its log and store aside.
pub(super) fn follow(
    ahead: Ahead<'_>,
    copied: Slot,
    election: Duration,
    node: &Node<impl World>,
) -> bool {
    let (now, last, leader) = (node.now(), node.history.last(), leader(node));
    let mut needs_copy = false;
    for (id, peer) in ahead {
        let Some(gap) = &mut peer.gap else { continue };
        let awaits_leader = leader.is_some_and(|leader| leader != id)
            && !gap.is_plausible
            && now < gap.since + CONFIRMATION_TIMEOUT;
        if awaits_leader || gap.waiting_since.1 != last {
            gap.waiting_since = (now, last);
            continue;
        }
        if copied >= last {
            peer.assume_agreement(last);
        } else {
            let has_waited = now >= gap.waiting_since.0 + election * WAIT_ELECTIONS;
            needs_copy |= has_waited || leader == Some(id);
        }
    }
    needs_copy
}
