//! Determines why each election campaign started, from the events of the Paxos core and from
//! leadership transfer requests. The cause is used only as a metric label.

use crate::telemetry::phase_metrics::CampaignCause;
use paxos_ssh_core::paxos::ballot::{Ballot, NodeId};

/// Tracks the events that determine the cause of the next campaign.
#[derive(Debug)]
pub(crate) struct Campaigns {
    /// The leader that this node follows.
    follows: Option<(NodeId, Ballot)>,
    /// Whether the current leader has asked this node to take over.
    is_successor: bool,
    /// The peer that most recently refused this node's attempt to reconnect to it.
    refused: Option<NodeId>,
    /// The default cause for the next campaign. It is overridden if leadership is being transferred
    /// to this node, or if a higher ballot has preempted this node as the leader.
    next: CampaignCause,
}

impl Campaigns {
    pub(crate) fn new() -> Campaigns {
        let next = CampaignCause::Start;
        Campaigns { follows: None, is_successor: false, refused: None, next }
    }

    /// Records that this node now follows `leader`.
    pub(crate) fn follows(&mut self, leader: NodeId, ballot: Ballot) {
        let follows = Some((leader, ballot));
        let next = CampaignCause::LeaderSilent;
        *self = Campaigns { follows, is_successor: false, refused: None, next };
    }

    /// Records that `node` refused a connection. If `lost` is then called for the same node, the
    /// next campaign gets the cause `LeaderDown` instead of `LeaderSilent`.
    pub(crate) fn refused(&mut self, node: NodeId) {
        self.refused = Some(node);
    }

    /// Records the loss of the leader.
    pub(crate) fn lost(&mut self, leader: NodeId) {
        if self.refused.take() == Some(leader) {
            self.next = CampaignCause::LeaderDown;
        }
        self.follows = None;
        self.is_successor = false;
    }

    /// Records that `node` asked this node to take over leadership. The next campaign is labelled
    /// as a transfer only if `node` is the current leader.
    pub(super) fn on_transfer_request(&mut self, node: NodeId, ballot: Ballot) {
        self.is_successor = self.follows == Some((node, ballot));
    }

    /// Records the start of phase 1, and returns its cause.
    pub(crate) fn begin(&mut self, is_preempted: bool) -> CampaignCause {
        let cause = if is_preempted {
            CampaignCause::Preempted
        } else if self.is_successor {
            CampaignCause::Transfer
        } else {
            self.next
        };
        self.follows = None;
        self.is_successor = false;
        self.next = CampaignCause::Retry;
        cause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = NodeId(2);

    #[test]
    fn each_campaign_has_the_cause_that_came_last() {
        let mut campaigns = Campaigns::new();
        assert_eq!(campaigns.begin(false), CampaignCause::Start);
        assert_eq!(campaigns.begin(false), CampaignCause::Retry);
        assert_eq!(campaigns.begin(true), CampaignCause::Preempted);

        campaigns.follows(LEADER, Ballot::ZERO);
        campaigns.lost(LEADER);
        assert_eq!(campaigns.begin(false), CampaignCause::LeaderSilent);

        campaigns.follows(LEADER, Ballot::ZERO);
        campaigns.refused(LEADER);
        campaigns.lost(LEADER);
        assert_eq!(campaigns.begin(false), CampaignCause::LeaderDown);

        campaigns.follows(LEADER, Ballot::ZERO);
        campaigns.on_transfer_request(LEADER, Ballot::ZERO);
        assert_eq!(campaigns.begin(false), CampaignCause::Transfer);
    }

    #[test]
    fn other_nodes_and_old_requests_are_not_campaign_causes() {
        let mut campaigns = Campaigns::new();
        campaigns.refused(LEADER);
        campaigns.follows(LEADER, Ballot::ZERO);
        campaigns.on_transfer_request(NodeId(3), Ballot::ZERO);
        campaigns.lost(LEADER);
        assert_eq!(campaigns.begin(false), CampaignCause::LeaderSilent);

        campaigns.follows(LEADER, Ballot::ZERO);
        campaigns.on_transfer_request(LEADER, Ballot::ZERO);
        campaigns.lost(LEADER);
        assert_eq!(campaigns.begin(false), CampaignCause::LeaderSilent);
    }
}
