//! Tracks a *dispute*: the stores of some nodes differ, and no majority shows which is correct.
//! Nodes detect this by reporting the digests of their snapshots to each other.
//!
//! During a dispute, snapshots taken since the divergence are neither sent nor installed. After a
//! grace period, writes are refused too, because their outcome would depend on which store executed
//! them.
//!
//! A dispute ends when a majority agrees, or when an operator removes the learner role from the
//! nodes with corrupted stores.

use super::digests::{HeldSnapshots, REPORT_INTERVAL};
use crate::node::state::node::Node;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::members::change::RoleSet;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long writes are still accepted after a dispute begins. When two stores differ, a third store
/// usually reports its digest within seconds, which produces a majority and ends the dispute.
const GRACE: Duration = REPORT_INTERVAL;

/// The state of a dispute between stores.
#[derive(Debug, Default)]
pub(crate) struct Dispute {
    /// The learners whose stores are in dispute.
    parties: BTreeSet<NodeId>,
    /// The time from which writes are refused, or `None` if there is no dispute.
    stops_at: Option<Duration>,
    /// Whether `stops_at` had passed at the last update.
    stops_writes: bool,
}

impl Dispute {
    /// Creates the state at startup. `is_open` is true if a dispute was in progress before the
    /// restart. Writes are then refused immediately, without waiting for `GRACE` again.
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

    /// Re-evaluates the dispute.
    pub(crate) fn update(&mut self, held: &HeldSnapshots, now: Duration) {
        self.parties = held.disputing();
        let stops_at = self.stops_at.unwrap_or(now + GRACE);
        self.stops_at = (!self.parties.is_empty()).then_some(stops_at);
        self.stops_writes = self.stops_at.is_some_and(|at| now >= at);
    }

    /// Returns a description and a hint for the operator, once the dispute blocks writes.
    pub(crate) fn problem(&self, node: &Node<impl World>) -> Option<(String, String)> {
        if !self.stops_writes {
            return None;
        }
        let members = node.newest()?;
        let parties = || self.parties.iter().filter_map(|id| members.member(*id));
        let names: Vec<&str> = parties().map(|member| member.name.as_str()).collect();
        let demotions = parties().map(|member| {
            let to = RoleSet { learner: false, ..RoleSet::of(member.roles) };
            format!("`paxos members demote {} --to {to}`", member.name)
        });
        let why = format!(
            "writes are refused: the stores differ, and there is no majority to decide which is \
             correct (in dispute: {})",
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
