//! Selects this node's gossip partners, and contacts them in round-robin order.
//!
//! Each node chooses a few partners at random. It keeps them for minutes, so that one connection
//! serves many exchanges. Every node, including the leader, is equally likely to be chosen, so on
//! average all nodes receive the same number of requests.

use crate::paxos::ballot::NodeId;
use crate::paxos::timing::Jitter;
use std::collections::{BTreeMap, VecDeque};

/// The maximum number of partners at a time. With three, an update reaches every node in a few
/// rounds. With only one, two nodes could choose each other, and their updates might not reach any
/// other node for minutes.
pub(super) const PARTNERS_MAX: usize = 3;

/// How long a partner is kept, as `(minimum, maximum random extra time)` in seconds. Partners
/// change rarely, because the SSH login to a new partner costs as much as a hundred gossip
/// exchanges.
const PARTNER_LIFETIME: (u64, u32) = (300, 100);

/// The response timeout in seconds. It allows for opening a new connection over a slow link.
pub(super) const RESPONSE_TIMEOUT: u64 = 6;

/// After this many consecutive timeouts, this node suspects that a firewall blocks its new
/// connections. It then prefers partners that it is known to reach, because it already has a
/// *consensus connection* (a connection for Paxos messages) to them.
const FAILURES_MAX: u32 = 8;

#[derive(Debug, Clone)]
struct Partner {
    id: NodeId,
    /// When this partner is replaced, in seconds on the local clock.
    until: u64,
    /// When the outstanding request to this partner was sent, if there is one.
    requested_at: Option<u64>,
}

/// The current and possible gossip partners of this node.
#[derive(Debug, Clone)]
pub(super) struct Partners {
    jitter: Jitter,
    /// The possible partners, and whether this node has a consensus connection to each.
    candidates: BTreeMap<NodeId, bool>,
    /// The current partners, in the order in which they will be contacted.
    current: VecDeque<Partner>,
    /// The number of requests that have timed out since the last response from any partner.
    failures: u32,
}

impl Partners {
    pub(super) fn new(seed: u64) -> Partners {
        Partners {
            jitter: Jitter::new(seed),
            candidates: BTreeMap::new(),
            current: VecDeque::new(),
            failures: 0,
        }
    }

    /// Adds a possible partner.
    pub(super) fn add(&mut self, id: NodeId) {
        self.candidates.entry(id).or_insert(false);
    }

    /// Records that this node has a consensus connection to node `id`.
    pub(super) fn linked(&mut self, id: NodeId) {
        self.candidates.insert(id, true);
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.candidates.retain(|id, _| keeps(*id));
        self.current.retain(|partner| keeps(partner.id));
    }

    /// Replaces expired and unresponsive partners, and returns the partner to contact now.
    pub(super) fn next(&mut self, now: u64) -> Option<NodeId> {
        let is_late = |partner: &Partner| {
            partner.requested_at.is_some_and(|then| now - then > RESPONSE_TIMEOUT)
        };
        let late = self.current.iter().filter(|partner| is_late(partner)).count();
        self.failures = self.failures.saturating_add(u32::try_from(late).unwrap_or(u32::MAX));
        self.current.retain(|partner| !is_late(partner) && partner.until > now);
        if self.current.len() < PARTNERS_MAX
            && let Some(id) = self.pick_random()
        {
            let until = now + PARTNER_LIFETIME.0 + u64::from(self.jitter.up_to(PARTNER_LIFETIME.1));
            self.current.push_front(Partner { id, until, requested_at: None });
        }
        let at = self.current.iter().position(|partner| partner.requested_at.is_none())?;
        let mut partner = self.current.remove(at)?;
        let id = partner.id;
        partner.requested_at = Some(now);
        self.current.push_back(partner);
        Some(id)
    }

    /// Records a partner's response. Returns when the request was sent, or `None` if no request was
    /// outstanding.
    pub(super) fn on_response(&mut self, id: NodeId) -> Option<u64> {
        let partner = self.current.iter_mut().find(|partner| partner.id == id)?;
        let requested_at = partner.requested_at.take()?;
        self.failures = 0;
        Some(requested_at)
    }

    /// Picks a random node that is not a partner yet.
    fn pick_random(&mut self) -> Option<NodeId> {
        let is_free = |id: &NodeId| self.current.iter().all(|partner| partner.id != *id);
        let others = |linked_only: bool| {
            let candidates =
                self.candidates.iter().filter(move |(_, linked)| **linked || !linked_only);
            candidates.map(|(id, _)| *id).filter(is_free)
        };
        let linked_only = self.failures >= FAILURES_MAX && others(true).next().is_some();
        let last = others(linked_only).count().checked_sub(1)?;
        let at = self.jitter.up_to(u32::try_from(last).unwrap_or(u32::MAX));
        others(linked_only).nth(at as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn partners(of: u64) -> Partners {
        let mut partners = Partners::new(7);
        (1..=of).for_each(|id| partners.add(NodeId(id)));
        partners
    }

    #[test]
    fn few_partners_take_turns_and_leave_after_minutes() {
        let mut partners = partners(1000);
        let mut seen = BTreeSet::new();
        for now in 0..100 {
            let id = partners.next(now).unwrap();
            assert_eq!(partners.on_response(id), Some(now));
            assert_eq!(partners.on_response(id), None, "only one request was sent");
            seen.insert(id);
        }
        assert_eq!(seen.len(), PARTNERS_MAX);
        for now in 100..2000 {
            let id = partners.next(now).unwrap();
            partners.on_response(id);
            seen.insert(id);
        }
        assert!((12..=21).contains(&seen.len()), "{}", seen.len());
    }

    #[test]
    fn a_node_that_reaches_no_others_turns_to_its_links() {
        let mut partners = partners(1000);
        partners.linked(NodeId(2000));
        let mut attempts = 0;
        let found = (0..500).map(|round| round * 2).find_map(|now| {
            attempts += 1;
            partners.next(now).filter(|id| *id == NodeId(2000))
        });
        assert!(found.is_some() && attempts < 30, "asked {attempts} others");
        assert!(partners.on_response(NodeId(2000)).is_some());
    }

    #[test]
    fn without_others_there_is_no_partner() {
        assert_eq!(partners(0).next(1), None);
        let mut alone = partners(1);
        assert_eq!(alone.next(1), Some(NodeId(1)));
        assert_eq!(alone.next(3), None, "a response is outstanding");
        assert_eq!(alone.next(9), Some(NodeId(1)), "the request is retried");
    }
}
