//! Consensus metrics: leadership, slots, requests inside the node.

use super::histogram::Histogram;
use super::labelled::Seconds;
use super::metrics::register;
use super::phase_metrics::PhaseMetrics;
use super::snapshot_metrics::SnapshotMetrics;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Ballots, slots, requests inside the node. Cloning gives other handles to the same numbers.
///
/// How many requests failed, and how, is counted by verb and code in [`ApiMetrics`] and not again
/// here.
///
/// [`ApiMetrics`]: super::metrics::ApiMetrics
#[derive(Debug, Clone, Default)]
pub struct ConsensusMetrics {
    /// 1 while a leader is known.
    pub has_leader: Gauge,
    /// 1 while this node reaches enough acceptors, itself included, to elect a leader and to write.
    pub has_quorum: Gauge,
    /// Reachable acceptors beyond that quorum; negative if some are missing.
    pub quorum_margin: Gauge,
    /// Members of the newest configuration.
    pub members: Gauge,
    /// Members that this node reaches, itself included.
    pub members_up: Gauge,
    /// 1 while this node leads.
    pub is_leader: Gauge,
    /// Times that the known leader changed.
    pub leader_changes: Counter,
    /// Phase 1 begun by this node.
    pub elections_started: Counter,
    /// Phase 1 completed by this node.
    pub elections_won: Counter,
    /// Times that a higher ballot ended one under which this node led.
    pub preemptions: Counter,
    /// The number of the highest ballot known; it rises with every change of leader.
    pub ballot_number: Gauge,
    /// The end of the chosen prefix.
    pub chosen_slot: Gauge,
    /// The last applied slot.
    pub applied_slot: Gauge,
    /// Slots that some member knows chosen and that are not applied here.
    pub applied_lag: Gauge,
    /// The store's revision.
    pub revision: Gauge,
    /// Keys in the store.
    pub keys: Gauge,
    /// Memory that the store takes.
    pub store_bytes: Gauge,
    /// Memory that the store may take.
    pub store_bytes_max: Gauge,
    /// Slots proposed and not yet chosen.
    pub slots_in_flight: Gauge,
    /// 1 once this node's acceptor was found to have forgotten what it pledged.
    pub fenced: Gauge,
    /// Requests taken in and not yet answered.
    pub requests_pending: Gauge,
    /// Commands that this node proposed as leader, from clients of any node.
    pub proposals: Counter,
    /// Rounds that confirmed this node's leadership for reads.
    pub read_rounds: Counter,
    /// Linearizable reads that this node answered, as leader or not.
    pub reads_confirmed: Counter,
    /// Messages of peers that were refused.
    pub messages_refused: Counter,
    /// From proposing a batch of slots to knowing all of it chosen.
    pub commit_seconds: Histogram,
    /// Applying one batch of slots.
    pub apply_seconds: Histogram,
    /// From this node's first campaign without a leader to leading.
    pub election_seconds: Histogram,
    /// What its proposer and its acceptor do in each phase.
    pub phases: PhaseMetrics,
    /// Its snapshots.
    pub snapshots: SnapshotMetrics,
    /// Timeouts in force.
    pub timeouts: TimeoutMetrics,
    /// Replacements of dead acceptors.
    pub autopilot: AutopilotMetrics,
}

/// Timeouts in force, which follow what the node measures. Cloning gives other handles to the same
/// numbers.
#[derive(Debug, Clone, Default)]
pub struct TimeoutMetrics {
    /// The silence after which a leader is given up.
    pub election: Seconds,
    /// The longest time between two heartbeats of a leader.
    pub heartbeat: Seconds,
    /// The time after which a request to other nodes is repeated or given up.
    pub request: Seconds,
}

/// Dead acceptors that this node's autopilot replaced while it led. Cloning gives other handles to
/// the same numbers.
#[derive(Debug, Clone, Default)]
pub struct AutopilotMetrics {
    /// Acceptors replaced.
    pub replacements: Counter,
    /// Replacements skipped in a dry run.
    pub dry_runs: Counter,
}

impl ConsensusMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "has_leader", "1 while a leader is known", &self.has_leader);
        register(r, "has_quorum", "1 while a quorum can be reached", &self.has_quorum);
        register(
            r,
            "quorum_margin",
            "acceptors reached beyond a quorum; negative: so many are missing",
            &self.quorum_margin,
        );
        register(r, "members", "members of the cluster", &self.members);
        register(r, "members_up", "members reached, this one included", &self.members_up);
        register(r, "is_leader", "1 while this node leads", &self.is_leader);
        register(r, "leader_changes", "times a new leader was seen", &self.leader_changes);
        register(r, "elections_started", "phase 1 begun here", &self.elections_started);
        register(r, "elections_won", "phase 1 completed here", &self.elections_won);
        register(r, "preemptions", "times a higher ballot ended the lead", &self.preemptions);
        register(r, "ballot_number", "number of the highest ballot known", &self.ballot_number);
        register(r, "chosen_slot", "end of the chosen prefix", &self.chosen_slot);
        register(r, "applied_slot", "end of what is applied", &self.applied_slot);
        register(
            r,
            "applied_lag_slots",
            "slots known chosen and not applied here",
            &self.applied_lag,
        );
        register(r, "revision", "the store's revision", &self.revision);
        register(r, "keys", "keys in the store", &self.keys);
        register(r, "store_bytes", "memory that the store takes", &self.store_bytes);
        register(r, "store_bytes_max", "memory that it may take", &self.store_bytes_max);
        register(r, "slots_in_flight", "slots proposed, not yet chosen", &self.slots_in_flight);
        register(r, "fenced", "1 if the acceptor forgot a pledge: it votes no more", &self.fenced);
        register(r, "requests_pending", "requests not yet answered", &self.requests_pending);
        register(r, "proposals", "commands proposed here", &self.proposals);
        register(r, "read_rounds", "rounds that confirmed the lead for reads", &self.read_rounds);
        register(r, "reads_confirmed", "linearizable reads answered here", &self.reads_confirmed);
        register(r, "messages_refused", "messages of peers refused", &self.messages_refused);
        register(
            r,
            "commit_seconds",
            "from proposing a run of slots to all chosen",
            &self.commit_seconds,
        );
        register(r, "apply_seconds", "applying one batch of slots", &self.apply_seconds);
        register(r, "election_seconds", "from campaign to leading", &self.election_seconds);
        self.phases.register(r);
        self.snapshots.register(r);
        self.timeouts.register(r);
        self.autopilot.register(r);
    }
}

impl AutopilotMetrics {
    fn register(&self, r: &mut Registry) {
        let replaced = "dead acceptors replaced by the autopilot while this node led";
        register(r, "autopilot_replacements", replaced, &self.replacements);
        let reported = "dead acceptors that the autopilot would have replaced, in dry runs";
        register(r, "autopilot_dry_runs", reported, &self.dry_runs);
    }
}

impl TimeoutMetrics {
    fn register(&self, r: &mut Registry) {
        register(
            r,
            "election_timeout_seconds",
            "silence after which a leader is given up, now",
            &self.election,
        );
        register(
            r,
            "heartbeat_interval_seconds",
            "longest time between heartbeats of a leader, now",
            &self.heartbeat,
        );
        register(
            r,
            "request_timeout_seconds",
            "time after which a request to other nodes is repeated or given up, now",
            &self.request,
        );
    }
}
