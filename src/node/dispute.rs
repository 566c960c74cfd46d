//! Stores differ, and no majority says which is right. Nothing is written then: the outcome of a
//! write would depend on the store that gives it.

use super::held_snapshots::HeldSnapshots;
use super::snapshots::TELL_EVERY;
use super::this_node::Node;
use super::world::World;
use crate::paxos::ballot::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Writes go on for so long, for a third store usually decides within seconds.
const GRACE: Duration = TELL_EVERY;

/// How long a peer's digest can stop writes after it was last told: two messages may get lost. An
/// operator ends a dispute by stopping the damaged node.
const DIGEST_COUNTS: Duration = TELL_EVERY.saturating_mul(3);

/// See the module's documentation.
#[derive(Debug, Default)]
pub(super) struct Dispute {
    /// When each peer last told what it holds.
    heard: BTreeMap<NodeId, Duration>,
    since: Option<Duration>,
    stops_writes: bool,
}

impl Dispute {
    pub(super) fn stops_writes(&self) -> bool {
        self.stops_writes
    }

    pub(super) fn heard(&mut self, from: NodeId, now: Duration) {
        self.heard.insert(from, now);
    }

    /// Another digest is known.
    pub(super) fn look(&mut self, held: &HeldSnapshots, node: &Node<impl World>) {
        if self.is_open(held, node) {
            self.since.get_or_insert(node.now());
        }
    }

    pub(super) fn tick(&mut self, held: &HeldSnapshots, node: &Node<impl World>) {
        if self.since.is_some_and(|since| node.now() >= since + GRACE) {
            self.stops_writes = self.is_open(held, node);
            self.since = self.since.filter(|_| self.stops_writes);
        }
    }

    fn is_open(&mut self, held: &HeldSnapshots, node: &Node<impl World>) -> bool {
        self.heard.retain(|_, when| node.now() < *when + DIGEST_COUNTS);
        let is_current = |id| self.heard.contains_key(&id);
        node.newest().is_some_and(|newest| held.is_disputed(node.id(), newest, is_current))
    }
}
