//! Derives the cause of each campaign from the core's notes and the leader's requests. For metrics
//! only.

use crate::paxos::ballot::{Ballot, NodeId};
use crate::telemetry::phase_metrics::CampaignCause;

/// The cause of the next campaign.
#[derive(Debug)]
pub(crate) struct Campaigns {
    /// The leader that this node follows.
    follows: Option<(NodeId, Ballot)>,
    /// That leader asked this node to take over.
    is_successor: bool,
    /// The last node that refused a connection after the one before broke.
    refused: Option<NodeId>,
    /// The cause of the next campaign, unless the leader requests it or this node leads.
    next: CampaignCause,
}

impl Campaigns {
    pub(crate) fn new() -> Campaigns {
        let next = CampaignCause::Start;
        Campaigns { follows: None, is_successor: false, refused: None, next }
    }

    /// This node follows a leader.
    pub(crate) fn follows(&mut self, leader: NodeId, ballot: Ballot) {
        let (follows, next) = (Some((leader, ballot)), CampaignCause::LeaderSilent);
        *self = Campaigns { follows, is_successor: false, refused: None, next };
    }

    /// A node refused a connection. The core is notified too, and notes the loss if it was the
    /// leader.
    pub(crate) fn refused(&mut self, node: NodeId) {
        self.refused = Some(node);
    }

    /// The leader is lost.
    pub(crate) fn lost(&mut self, leader: NodeId) {
        if self.refused.take() == Some(leader) {
            self.next = CampaignCause::LeaderDown;
        }
        (self.follows, self.is_successor) = (None, false);
    }

    /// A node asked this one to take over, which counts if it is the leader.
    pub(super) fn asked_by(&mut self, node: NodeId, ballot: Ballot) {
        self.is_successor = self.follows == Some((node, ballot));
    }

    /// Records the start of phase 1, and returns its cause.
    pub(crate) fn begin(&mut self, leads: bool) -> CampaignCause {
        let cause = match self.is_successor {
            _ if leads => CampaignCause::Preempted,
            true => CampaignCause::Transfer,
            false => self.next,
        };
        (self.follows, self.is_successor) = (None, false);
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
        campaigns.asked_by(LEADER, Ballot::ZERO);
        assert_eq!(campaigns.begin(false), CampaignCause::Transfer);
    }

    #[test]
    fn other_nodes_and_old_requests_are_not_campaign_causes() {
        let mut campaigns = Campaigns::new();
        campaigns.refused(LEADER);
        campaigns.follows(LEADER, Ballot::ZERO);
        campaigns.asked_by(NodeId(3), Ballot::ZERO);
        campaigns.lost(LEADER);
        assert_eq!(campaigns.begin(false), CampaignCause::LeaderSilent);

        campaigns.follows(LEADER, Ballot::ZERO);
        campaigns.asked_by(LEADER, Ballot::ZERO);
        campaigns.lost(LEADER);
        assert_eq!(campaigns.begin(false), CampaignCause::LeaderSilent);
    }
}
