//! Delivers the entries that the driver has read back from its log.

use super::Driver;
use crate::disk::{Log, ReadBack};
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::message::{Message, Statement};

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Sends the entries to the peer that requested them. If this node requested them itself, uses
    /// them to rebuild its key-value store.
    pub(super) fn on_read_back(&mut self, read: ReadBack) {
        if read.to == self.node.id() {
            let Some(rebuild) = self.snapshots.rebuild() else { return };
            return rebuild.read_back(read);
        }
        let ReadBack { to, first, entries, chosen, more } = read;
        let Some(replica) = self.node.replica() else { return };
        let truncation_point = replica.truncation_point();
        let fetched = Statement::Fetched { first, entries, chosen, truncation_point, more };
        self.send(&[to], Message::Statement(fetched));
    }
}
