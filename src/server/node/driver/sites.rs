//! The part of the node's event loop that serves clusters with several sites. It measures the
//! latency between nodes, and transfers leadership to the node in the best location.
//!
//! `survey` holds the measurements, and `placement` selects the best leader from them. `reasons`
//! records why the current leader was selected.

use super::Driver;
use crate::disk::Log;
use crate::formats::peer::sites::SiteMessage;
use crate::node::health::faults::Evidence;
use crate::node::sites::reasons::shown;
use crate::node::state::events::Transfer;
use crate::node::state::peers::Peers;
use crate::node::state::world::World;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::log::info;

/// A transfer of leadership to a better location is abandoned after this many election timeouts.
/// That is long enough for every retry of the transfer.
const MOVE_ELECTIONS: u32 = 16;

impl<L: Log, P: Peers, W: World> Driver<L, P, W> {
    /// Returns the text in `paxos status` that explains why the current leader was selected.
    pub fn placement_text(&self) -> Option<String> {
        self.reasons.report.as_ref().map(ToString::to_string)
    }

    pub(super) fn on_sites(&mut self, from: NodeId, message: SiteMessage) {
        let Driver { node, network, proposals, survey, .. } = self;
        match message {
            _ if !node.is_member(from) => {}
            // A peer reports why the leader was selected.
            SiteMessage::Placed(placed) => self.reasons.learn(from, placed, node),
            _ => survey.on_message((from, message), &mut proposals.requests.arrived, node, network),
        }
    }

    pub(super) fn tick_sites(&mut self) {
        let Driver { node, network, proposals, survey, .. } = self;
        // With a preferred zone, the nodes measure their links even if all links are fast.
        survey.is_wanted = !self.placement.settings.zone.is_empty();
        survey.has_slow_links = self.link_test.has_slow_links;
        survey.tick(&mut proposals.requests.arrived, node, network);
        let is_high_latency = survey.is_high_latency(node.now());
        if let Some((replica, _)) = node.protocol() {
            replica.expect_long_lines(is_high_latency);
        }
        if let Some(placed) = self.transfers.placed.take() {
            self.reasons.learn(node.id(), placed, node);
        }
        self.reasons.tick(node, network);
        self.move_leader();
    }

    fn move_leader(&mut self) {
        let Driver { node, network, lag, condition, transfers, .. } = self;
        // A leader that an operator selected is *pinned*, and is not moved automatically.
        transfers.retain_wanted(|to| self.placement.wants(to) && !self.reasons.is_pinned());
        let evidence =
            Evidence { node, network, lag, own: condition.get(), service: &self.service };
        let Some((to, reason)) = self.placement.tick(&self.survey, &mut self.reasons, &evidence)
        else {
            return;
        };
        if transfers.depth().length == 0 && self.reasons.begin_move(reason, node.now()) {
            info!(to = %node.name(to), why = %shown(reason, node), "transferring \
                leadership");
            let deadline = node.now() + network.election_timeout() * MOVE_ELECTIONS;
            let transfer = Transfer { to: Some(to), deadline, reply: Box::new(drop) };
            transfers.request(transfer, reason, node);
        }
    }
}
