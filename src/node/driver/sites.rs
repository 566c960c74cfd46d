//! The driver's part in serving nodes that are far apart.

use super::Driver;
use crate::disk::Log;
use crate::node::state::world::{Peers, World};
use crate::paxos::ballot::NodeId;
use crate::wire::peer::sites::SiteMessage;

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    pub(super) fn on_sites(&mut self, from: NodeId, message: SiteMessage) {
        let Driver { node, network, handout, survey, .. } = self;
        survey.on_message((from, message), &mut handout.requests.arrived, node, network);
    }

    pub(super) fn tick_sites(&mut self) {
        let Driver { node, network, handout, survey, .. } = self;
        survey.tick(&mut handout.requests.arrived, node, network);
        let are_long = survey.are_lines_long(node.now());
        if let Some((replica, _)) = node.protocol() {
            replica.expect_long_lines(are_long);
        }
    }
}
