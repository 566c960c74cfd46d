//! Statistics of a simulator run.

use std::collections::BTreeMap;
use std::time::Duration;

/// The statistics of one or more seeds. Totals do not depend on the order of the seeds.
#[derive(Debug, Default, Clone)]
pub struct Stats {
    pub seeds: u64,
    /// Acknowledged writes.
    pub acknowledged: u64,
    pub reads: u64,
    /// Requests that clients retried, possibly at another node.
    pub repeated: u64,
    /// Operations checked for linearizability.
    pub operations: u64,
    /// Those of the `operations` whose outcome is unknown.
    pub unknown: u64,
    /// Linearizability searches that were abandoned because they took too long.
    pub given_up: u64,
    pub simulated: Duration,
    /// Events that the simulator processed.
    pub events: u64,
    /// Messages that were delivered, lost and duplicated.
    pub delivered: u64,
    pub lost: u64,
    pub duplicated: u64,
    /// Simulations in which a proposer ran on two machines.
    pub clones: u64,
    /// How often such a clone was detected.
    pub clashes: u64,
    /// How often a restarted proposer mistook its previous process for a clone.
    pub false_clashes: u64,
    /// Acceptors that silently lost durable data.
    pub silent_losses: u64,
    /// Acceptors that were barred from voting because they lost a promise or vote that a peer had
    /// seen.
    pub fenced: u64,
    /// How often each kind of fault was injected.
    pub faults: BTreeMap<&'static str, u64>,
    /// How often each guarantee of transactions, watches, leases and locks was checked.
    pub coordination: BTreeMap<&'static str, u64>,
    /// Machines that lost their log, or refused to start because it was damaged.
    pub lost_machines: u64,
    /// Snapshots taken.
    pub snapshots: u64,
    /// Snapshots installed from peers.
    pub installed: u64,
    /// Configurations that were chosen.
    pub changes: u64,
    /// Joining nodes that became voters.
    pub joined: u64,
    /// Simulations in which a store reached the newest cluster version.
    pub at_newest_version: u64,
    /// Late entries of old leaders that were ignored.
    pub void: u64,
    /// Simulations in which a node could not keep up with the load after healing, and was reported
    /// as lagging.
    pub left_lagging: u64,
    /// The most work done in one event loop iteration.
    pub turn_work_max: u64,
    /// The peak size of a store's revision history.
    pub history_bytes_max: u64,
    /// The size of each log, as a percentage of its store's size plus a fixed allowance.
    pub log_percent: Vec<u64>,
    /// The number of ballots that each simulation needed after healing.
    pub campaigns_after_healing: Vec<u64>,
    /// The time from healing to the first acknowledged write.
    pub millis_until_served: Vec<u64>,
    /// The time from healing until every node had served requests.
    pub millis_until_all_served: Vec<u64>,
    /// Completed requests that were retried and got the same response.
    pub confirmed: u64,
    /// The peak length of each of the nodes' internal queues.
    pub deepest: BTreeMap<&'static str, usize>,
}

impl Stats {
    pub fn add(&mut self, other: &Stats) {
        self.seeds += other.seeds;
        self.acknowledged += other.acknowledged;
        self.reads += other.reads;
        self.joined += other.joined;
        self.at_newest_version += other.at_newest_version;
        self.void += other.void;
        self.left_lagging += other.left_lagging;
        self.repeated += other.repeated;
        self.operations += other.operations;
        self.unknown += other.unknown;
        self.given_up += other.given_up;
        self.simulated += other.simulated;
        self.events += other.events;
        self.delivered += other.delivered;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.clones += other.clones;
        self.clashes += other.clashes;
        self.false_clashes += other.false_clashes;
        self.silent_losses += other.silent_losses;
        self.fenced += other.fenced;
        self.lost_machines += other.lost_machines;
        self.snapshots += other.snapshots;
        self.installed += other.installed;
        self.changes += other.changes;
        self.turn_work_max = self.turn_work_max.max(other.turn_work_max);
        self.history_bytes_max = self.history_bytes_max.max(other.history_bytes_max);
        self.log_percent.extend(&other.log_percent);
        for (kind, count) in &other.faults {
            *self.faults.entry(kind).or_default() += count;
        }
        for (what, count) in &other.coordination {
            *self.coordination.entry(what).or_default() += count;
        }
        self.confirmed += other.confirmed;
        self.campaigns_after_healing.extend(&other.campaigns_after_healing);
        self.millis_until_served.extend(&other.millis_until_served);
        self.millis_until_all_served.extend(&other.millis_until_all_served);
        for (queue, depth) in &other.deepest {
            let deepest = self.deepest.entry(queue).or_default();
            *deepest = (*deepest).max(*depth);
        }
    }

    /// Prints a human-readable summary. `scripts/evidence.d/parts.py` parses the first line and the
    /// line about snapshots.
    pub fn print(&self, took: Duration) {
        let simulated = self.simulated.as_secs_f64();
        println!(
            "{} seeds, {} acknowledged writes ({} repeated elsewhere, {} although answered), \
             {} reads, {} messages",
            self.seeds,
            self.acknowledged,
            self.repeated,
            self.confirmed,
            self.reads,
            self.delivered
        );
        println!(
            "{:.2} simulated hours in {:.1} s: {:.0} times as fast as real time",
            simulated / 3_600.0,
            took.as_secs_f64(),
            simulated / took.as_secs_f64().max(0.001)
        );
        println!(
            "register histories: {} operations, {} of unknown outcome, {} searches given up",
            self.operations, self.unknown, self.given_up
        );
        println!("checked: {:?}", self.coordination);
        let faults: Vec<String> =
            self.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        println!(
            "faults: {}, messages lost {}, duplicated {}, machines permanently lost {}",
            faults.join(", "),
            self.lost,
            self.duplicated,
            self.lost_machines
        );
        println!(
            "a proposer ran twice in {} histories, detected {} times; {} false detections",
            self.clones, self.clashes, self.false_clashes
        );
        println!(
            "{} snapshots, {} installed from peers; {} changes of members",
            self.snapshots, self.installed, self.changes
        );
        println!("log sizes, in percent of their stores: {}", distribution(&self.log_percent));
        println!("ballots after healing: {}", distribution(&self.campaigns_after_healing));
        println!(
            "milliseconds from healing to the first write: {}; until every node served: {}",
            distribution(&self.millis_until_served),
            distribution(&self.millis_until_all_served)
        );
        let depths: Vec<String> =
            self.deepest.iter().map(|(queue, depth)| format!("{queue} {depth}")).collect();
        println!("deepest queues: {}", depths.join(", "));
    }
}

/// Formats the median, the 99th and 99.9th percentiles, and the maximum.
pub fn distribution(values: &[u64]) -> String {
    if values.is_empty() {
        return "none".to_owned();
    }
    format!(
        "median {}, p99 {}, p99.9 {}, most {}",
        percentile(values, 500),
        percentile(values, 990),
        percentile(values, 999),
        percentile(values, 1_000)
    )
}

/// Returns a quantile of `values`. For example, a `per_mille` of 500 gives the median.
pub fn percentile(values: &[u64], per_mille: usize) -> u64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    sorted[(sorted.len() * per_mille).div_ceil(1_000).clamp(1, sorted.len()) - 1]
}
