//! Consensus metrics: leadership, quorum, log progress and pending requests.

use super::histogram::Histogram;
use super::labelled::Seconds;
use super::metrics::register;
use super::phase_metrics::PhaseMetrics;
use super::snapshot_metrics::SnapshotMetrics;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The consensus metrics of one node. Clones share the same underlying values.
///
/// Failed requests are counted separately, in [`ApiMetrics`].
///
/// [`ApiMetrics`]: super::metrics::ApiMetrics
#[derive(Debug, Clone, Default)]
pub struct ConsensusMetrics {
    /// 1 while a leader is known.
    pub has_leader: Gauge,
    /// 1 while this node can reach enough acceptors (including itself) to elect a leader and commit
    /// writes.
    pub has_quorum: Gauge,
    /// How many more node failures the cluster can tolerate. A value of -N means that N nodes must
    /// be repaired before the cluster can reliably elect a leader.
    pub quorum_margin: Gauge,
    /// The number of members in the latest configuration.
    pub members: Gauge,
    /// The number of members that this node can reach, including itself.
    pub members_up: Gauge,
    /// 1 while this node is the leader.
    pub is_leader: Gauge,
    /// The number of leader changes that this node has seen.
    pub leader_changes: Counter,
    /// The number of times that this node started phase 1.
    pub elections_started: Counter,
    /// The number of times that this node completed phase 1.
    pub elections_won: Counter,
    /// The number of times that this node lost leadership to a higher ballot.
    pub preemptions: Counter,
    /// The highest ballot number that this node knows. It rises with every change of leader.
    pub ballot_number: Gauge,
    /// The slot up to which all slots are known to be chosen.
    pub chosen_slot: Gauge,
    /// The last applied slot.
    pub applied_slot: Gauge,
    /// The number of slots that some member knows to be chosen but that this node has not applied.
    pub applied_lag: Gauge,
    /// The store's revision.
    pub revision: Gauge,
    /// The number of keys in the store.
    pub keys: Gauge,
    /// The store's memory usage, in bytes.
    pub store_bytes: Gauge,
    /// The store's memory limit, in bytes.
    pub store_bytes_max: Gauge,
    /// Slots proposed and not yet chosen.
    pub slots_in_flight: Gauge,
    /// 1 if this node's acceptor has stopped voting because an earlier promise or vote is missing
    /// from its log.
    pub fenced: Gauge,
    /// The number of requests in progress.
    pub requests_pending: Gauge,
    /// The number of commands that this node proposed as leader, including commands forwarded by
    /// other nodes.
    pub proposals: Counter,
    /// The number of quorum rounds that confirmed this node's leadership for linearizable reads.
    pub read_rounds: Counter,
    /// The number of linearizable reads that this node served, as leader or follower.
    pub reads_confirmed: Counter,
    /// The number of peer messages that this node rejected.
    pub messages_refused: Counter,
    /// The time from proposing a batch of slots until all of them are known to be chosen.
    pub commit_seconds: Histogram,
    /// The time to apply one batch of slots.
    pub apply_seconds: Histogram,
    /// The time from this node's first election attempt until it became leader.
    pub election_seconds: Histogram,
    /// The proposer and acceptor metrics for each Paxos phase.
    pub phases: PhaseMetrics,
    /// The snapshot metrics.
    pub snapshots: SnapshotMetrics,
    /// The timeouts currently in effect.
    pub timeouts: TimeoutMetrics,
    /// The metrics for automatic replacement of dead acceptors.
    pub autopilot: AutopilotMetrics,
}

/// The timeouts currently in effect, which adapt to the latencies that the node measures. Clones
/// share the same underlying values.
#[derive(Debug, Clone, Default)]
pub struct TimeoutMetrics {
    /// How long the leader may be silent before it is presumed dead.
    pub election: Seconds,
    /// The maximum interval between the leader's heartbeats.
    pub heartbeat: Seconds,
    /// The time after which a request to other nodes is retried or abandoned.
    pub request: Seconds,
}

/// The metrics of the autopilot, which replaces dead acceptors while this node is the leader.
/// Clones share the same underlying values.
#[derive(Debug, Clone, Default)]
pub struct AutopilotMetrics {
    /// Acceptors replaced.
    pub replacements: Counter,
    /// The number of acceptors that the autopilot would have replaced if it were not in dry-run
    /// mode.
    pub dry_runs: Counter,
}

impl ConsensusMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "has_leader", "1 while a leader is known", &self.has_leader);
        register(r, "has_quorum", "1 while a quorum can be reached", &self.has_quorum);
        register(
            r,
            "quorum_margin",
            "nodes that can fail without loss of quorum; if negative, nodes needed to regain it",
            &self.quorum_margin,
        );
        register(r, "members", "members of the cluster", &self.members);
        register(r, "members_up", "reachable members, including this node", &self.members_up);
        register(r, "is_leader", "1 while this node is the leader", &self.is_leader);
        register(r, "leader_changes", "times a new leader was seen", &self.leader_changes);
        register(r, "elections_started", "elections started by this node", &self.elections_started);
        register(r, "elections_won", "elections won by this node", &self.elections_won);
        register(r, "preemptions", "times preempted by a higher ballot", &self.preemptions);
        register(r, "ballot_number", "number of the highest ballot known", &self.ballot_number);
        register(r, "chosen_slot", "slot up to which all slots are chosen", &self.chosen_slot);
        register(r, "applied_slot", "last applied slot", &self.applied_slot);
        register(
            r,
            "applied_lag_slots",
            "slots known to be chosen but not yet applied on this node",
            &self.applied_lag,
        );
        register(r, "revision", "the store's revision", &self.revision);
        register(r, "keys", "keys in the store", &self.keys);
        register(r, "store_bytes", "memory used by the store", &self.store_bytes);
        register(r, "store_bytes_max", "memory limit of the store", &self.store_bytes_max);
        register(r, "slots_in_flight", "slots proposed, not yet chosen", &self.slots_in_flight);
        register(r, "fenced", "1 if the acceptor lost log records and cannot vote", &self.fenced);
        register(r, "requests_pending", "requests awaiting a response", &self.requests_pending);
        register(r, "proposals", "commands proposed by this node", &self.proposals);
        register(r, "read_rounds", "rounds that confirmed leadership for reads", &self.read_rounds);
        register(r, "reads_confirmed", "linearizable reads served here", &self.reads_confirmed);
        register(r, "messages_refused", "peer messages rejected", &self.messages_refused);
        register(
            r,
            "commit_seconds",
            "time from proposing a batch of slots until all are chosen",
            &self.commit_seconds,
        );
        register(r, "apply_seconds", "time to apply one batch of slots", &self.apply_seconds);
        register(r, "election_seconds", "time taken to win an election", &self.election_seconds);
        self.phases.register(r);
        self.snapshots.register(r);
        self.timeouts.register(r);
        self.autopilot.register(r);
    }
}

impl AutopilotMetrics {
    fn register(&self, r: &mut Registry) {
        let replaced = "dead acceptors replaced by the autopilot while this node was the leader";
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
            "current timeout after which a silent leader is presumed dead",
            &self.election,
        );
        register(
            r,
            "heartbeat_interval_seconds",
            "current maximum interval between a leader's heartbeats",
            &self.heartbeat,
        );
        register(
            r,
            "request_timeout_seconds",
            "current timeout after which a request to other nodes is retried or abandoned",
            &self.request,
        );
    }
}
