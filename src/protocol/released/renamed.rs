//! Backward-compatible aliases for methods that were renamed after their release.

use crate::paxos::ballot::{NodeId, Slot};
use crate::paxos::configuration::ConfigurationNumber;
use crate::paxos::message::Value;
use crate::paxos::replica::Replica;

impl<V: Value> Replica<V> {
    /// Handles a progress report from peer `by`: the slot up to which its log is chosen, and its
    /// newest configuration number.
    pub fn told(&mut self, by: NodeId, chosen: Slot, newest: ConfigurationNumber) {
        self.on_peer_progress(by, chosen, newest);
    }
}
