//! Stores differ, and no majority says which is right. No later snapshot is sent or installed then,
//! and nothing is written: the outcome of a write would depend on the store that gives it.
//!
//! A dispute ends when a majority agrees, or when an operator takes the role of learner from the
//! nodes whose stores are damaged.

use super::digests::{HeldSnapshots, TELL_EVERY};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use crate::paxos::ballot::NodeId;
use crate::paxos::members::change::RoleSet;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Writes go on for so long, for a third store usually decides within seconds.
const GRACE: Duration = TELL_EVERY;

/// Below cluster version 4, a peer's digest counts for so long after it was last told: two messages
/// may get lost. Older programs do not say when they have given up a store.
const DIGEST_COUNTS: Duration = TELL_EVERY.saturating_mul(3);

/// The state of a dispute between stores.
#[derive(Debug, Default)]
pub(crate) struct Dispute {
    /// When each peer last told what it holds.
    heard: BTreeMap<NodeId, Duration>,
    /// The learners whose stores are in dispute.
    parties: BTreeSet<NodeId>,
    /// From when on it stops writes, while there is one.
    stops_at: Option<Duration>,
    stops_writes: bool,
}

impl Dispute {
    /// One that the process before left open has had its grace.
    pub(crate) fn new(is_open: bool) -> Dispute {
        let stops_at = is_open.then_some(Duration::ZERO);
        Dispute { stops_at, stops_writes: is_open, ..Dispute::default() }
    }

    pub(super) fn is_open(&self) -> bool {
        self.stops_at.is_some()
    }

    pub(crate) fn stops_writes(&self) -> bool {
        self.stops_writes
    }

    pub(super) fn parties(&self) -> &BTreeSet<NodeId> {
        &self.parties
    }

    pub(crate) fn heard(&mut self, from: NodeId, now: Duration) {
        self.heard.insert(from, now);
    }

    /// Looks at the digests again. `lasts` says whether those of silent peers count.
    pub(crate) fn look(&mut self, held: &HeldSnapshots, lasts: bool, now: Duration) {
        self.heard.retain(|_, when| now < *when + DIGEST_COUNTS);
        self.parties = held.disputing(|id| lasts || self.heard.contains_key(&id));
        let stops_at = self.stops_at.unwrap_or(now + GRACE);
        self.stops_at = (!self.parties.is_empty()).then_some(stops_at);
        self.stops_writes = self.stops_at.is_some_and(|at| now >= at);
    }

    /// What is wrong and what to do, once the dispute stops writes.
    pub(crate) fn ailment(&self, node: &Node<impl World>) -> Option<(String, String)> {
        let members = node.newest().filter(|_| self.stops_writes)?;
        let parties = || self.parties.iter().filter_map(|id| members.member(*id));
        let names: Vec<&str> = parties().map(|member| member.name.as_str()).collect();
        let demotions = parties().map(|member| {
            let to = RoleSet { learner: false, ..RoleSet::of(member.roles) };
            format!("`paxos members demote {} --to {to}`", member.name)
        });
        let why = format!(
            "writes are refused: no majority says which store is right (in dispute: {})",
            names.join(", ")
        );
        let next = format!(
            "compare `paxos list --consistency local` at these nodes, and discard each damaged \
             store with {}; `paxos-ctl deploy` then gives the node a new one",
            demotions.collect::<Vec<_>>().join(" or ")
        );
        Some((why, next))
    }
}
