//! Backward-compatible aliases for items that were renamed after their release.

pub use crate::config::Location as Place;
pub use crate::controller::host::lock::LockOwner as Holder;
pub use crate::node::observe::story::to_event as told;
pub use crate::paxos::effects::PendingPledge as Held;

use crate::controller::facts::observe::client::NodeResponse;
use crate::controller::facts::observe::membership::Membership;
use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::configuration::ConfigurationNumber;
use crate::paxos::message::Value;
use crate::paxos::replica::Replica;
use std::collections::BTreeMap;

impl Membership {
    /// Returns the membership reported by the node with the most up-to-date log.
    pub fn told(answers: &BTreeMap<String, NodeResponse>) -> Option<Membership> {
        Membership::reported(answers)
    }
}

impl<V: Value> Replica<V> {
    /// Handles a progress report from peer `by`: the slot up to which its log is chosen, and its
    /// newest configuration number.
    pub fn told(&mut self, by: NodeId, chosen: Slot, newest: ConfigurationNumber) {
        self.on_peer_progress(by, chosen, newest);
    }
}
