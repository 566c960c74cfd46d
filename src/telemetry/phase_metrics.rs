//! What a node's proposer and acceptor do in each phase of the protocol.

use super::histogram::Histogram;
use super::labelled::Labelled;
use super::metrics::register;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

/// Why a node began phase 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CampaignCause {
    /// It has seen no leader since its process started.
    Start,
    /// The leader was silent for the election timeout.
    LeaderSilent,
    /// The connection to the leader broke, and the next one was refused.
    LeaderDown,
    /// The leader transferred leadership to this node.
    Transfer,
    /// It led, and an acceptor promised a higher ballot.
    Preempted,
    /// Its own campaign or leadership ended, and no other node led since.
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

    /// The label value.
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

/// The metrics of phase 1 and phase 2. Cloning gives other handles to the same numbers.
#[derive(Debug, Clone)]
pub struct PhaseMetrics {
    /// From `Prepare` until a quorum promised and the node leads.
    pub phase1_seconds: Histogram,
    /// From `Accept` to a quorum of votes, for each batch of slots.
    pub phase2_seconds: Histogram,
    /// Ballots that this node's acceptor promised.
    pub promises: Counter,
    /// Slots for which it voted.
    pub votes: Counter,
    /// Requests of other nodes that it refused because it had promised a higher ballot, by phase.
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
        register(r, "phase1_seconds", "from Prepare to a quorum of promises", &self.phase1_seconds);
        register(r, "phase2_seconds", "from Accept to a quorum of votes", &self.phase2_seconds);
        register(r, "promises", "ballots that the acceptor promised", &self.promises);
        register(r, "votes", "slots for which the acceptor voted", &self.votes);
        register(
            r,
            "refusals",
            "requests that the acceptor refused for a higher promise, by phase",
            &self.refusals,
        );
        register(r, "campaigns", "phase 1 begun here, by cause", &self.campaigns);
    }

    /// The requests refused in phase 1 and in phase 2.
    pub fn refusals(&self) -> [Counter; 2] {
        ["1", "2"].map(|phase| self.refusals.of(phase))
    }

    /// The campaigns for this cause.
    pub fn campaigns(&self, cause: CampaignCause) -> Counter {
        self.campaigns.of(cause.name())
    }
}
