//! Metrics for a node's proposer and acceptor in each Paxos phase. A *campaign* is an attempt to
//! become leader by running phase 1.

use super::histogram::Histogram;
use super::labelled::Labelled;
use super::metrics::register;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// Why a node began phase 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CampaignCause {
    /// The node has not seen a leader since it started.
    Start,
    /// The leader was silent for the election timeout.
    LeaderSilent,
    /// The connection to the leader broke, and the attempt to reconnect was refused.
    LeaderDown,
    /// The leader transferred leadership to this node.
    Transfer,
    /// The node was the leader until an acceptor promised a higher ballot.
    Preempted,
    /// The node's previous campaign or leadership ended, and no other node has become leader since.
    Retry,
}

impl CampaignCause {
    const ALL: [CampaignCause; 6] = [
        CampaignCause::Start,
        CampaignCause::LeaderSilent,
        CampaignCause::LeaderDown,
        CampaignCause::Transfer,
        CampaignCause::Preempted,
        CampaignCause::Retry,
    ];

    /// Returns the value of the `cause` label.
    fn name(self) -> &'static str {
        match self {
            CampaignCause::Start => "start",
            CampaignCause::LeaderSilent => "leader_silent",
            CampaignCause::LeaderDown => "leader_down",
            CampaignCause::Transfer => "transfer",
            CampaignCause::Preempted => "preempted",
            CampaignCause::Retry => "retry",
        }
    }
}

/// The metrics of phase 1 and phase 2. Clones share the same underlying values.
#[derive(Debug, Clone)]
pub struct PhaseMetrics {
    /// The time from sending `Prepare` until a quorum has promised and the node becomes leader.
    pub phase1_seconds: Histogram,
    /// The time from sending `Accept` until a quorum has voted, for each batch of slots.
    pub phase2_seconds: Histogram,
    /// The number of ballots that this node's acceptor has promised.
    pub promises: Counter,
    /// The number of slots for which this node's acceptor has voted.
    pub votes: Counter,
    /// The number of requests from other nodes that this node's acceptor rejected because it had
    /// promised a higher ballot. There is one counter for each phase.
    refusals: Labelled,
    campaigns: Labelled,
}

impl Default for PhaseMetrics {
    fn default() -> PhaseMetrics {
        PhaseMetrics {
            phase1_seconds: Histogram::default(),
            phase2_seconds: Histogram::default(),
            promises: Counter::default(),
            votes: Counter::default(),
            refusals: Labelled::new("phase", ["1", "2"]),
            campaigns: Labelled::new("cause", CampaignCause::ALL.map(CampaignCause::name)),
        }
    }
}

impl PhaseMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(
            r,
            "phase1_seconds",
            "time from Prepare to a quorum of promises",
            &self.phase1_seconds,
        );
        register(
            r,
            "phase2_seconds",
            "time from Accept to a quorum of votes",
            &self.phase2_seconds,
        );
        register(r, "promises", "ballots that the acceptor promised", &self.promises);
        register(r, "votes", "slots for which the acceptor voted", &self.votes);
        register(
            r,
            "refusals",
            "requests that the acceptor refused because it had promised a higher ballot, by phase",
            &self.refusals,
        );
        register(r, "campaigns", "elections started by this node, by cause", &self.campaigns);
    }

    /// Returns the counters of rejected requests for phase 1 and phase 2.
    pub fn refusals(&self) -> [Counter; 2] {
        ["1", "2"].map(|phase| self.refusals.of(phase))
    }

    /// Returns the counter of campaigns with the given cause.
    pub fn campaigns(&self, cause: CampaignCause) -> Counter {
        self.campaigns.of(cause.name())
    }
}
