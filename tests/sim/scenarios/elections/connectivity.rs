//! Measures how quickly the cluster recovers from the three partial partitions of the Omni-Paxos
//! paper, which `world/network/partitions.rs` describes. In each, one follower, the *hub*, can
//! still reach a quorum.
//!
//! Recovery time runs from the partition until any node completes a write that was sent after the
//! partition. Requests at a node with only one working link may need an extra hop, so the time
//! until those nodes are served is measured separately.
//!
//! One successful write is not enough: nodes that cannot reach each other could keep deposing each
//! other while occasional writes get through. The test therefore keeps observing the cluster, and
//! limits the number of ballots. With three nodes, two of the partitions leave the leader with a
//! quorum. In those cases the leader must stay, and no node may start a ballot.
//!
//! Source: Ng, Haridi, Carbone, "Omni-Paxos: Breaking the Barriers of Partial Connectivity"
//! (EuroSys 2023), §2.2 and §7.2: recovery takes at most four election timeouts.

use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::stats::{distribution, percentile};
use crate::trace::Trace;
use crate::world::World;
use crate::world::network::partitions::Partition;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// Seeds for each case and size.
const SEEDS: u64 = 150;

/// The minimum election timeout, which nodes use on fast and stable links.
pub const ELECTION_TIMEOUT_MICROS: u64 = 250_000;

/// The limit on recovery time, in election timeouts.
const TIMEOUTS_MAX: u64 = 4;

/// How many runs per thousand must recover within `TIMEOUTS_MAX`.
const RECOVERED_PER_MILLE: usize = 999;

/// In the `Constrained` case, how long the hub (the node that stays connected to a quorum) receives
/// nothing before the partition.
const HUB_LAG: Duration = Duration::from_millis(100);

/// How long the cluster is observed after recovery: twenty election timeouts.
const OBSERVATION: Duration = Duration::from_secs(5);

/// The limits on the median and the maximum number of campaigns after the partition.
const CAMPAIGNS_MEDIAN_MAX: u64 = 1;
const CAMPAIGNS_MAX: u64 = 4;

/// A test case: a kind of partition and a cluster size.
#[derive(Debug, Clone, Copy)]
struct Case {
    partition: Partition,
    count: u64,
}

impl Case {
    fn all() -> impl Iterator<Item = Case> {
        let cases = [Partition::QuorumLoss, Partition::Constrained, Partition::Chained];
        let sized = |partition| [3, 5, 7].map(|count| Case { partition, count });
        cases.into_iter().flat_map(sized)
    }

    /// Returns whether the original leader can still reach a quorum, counting itself.
    fn leaves_the_leader_a_quorum(self) -> bool {
        let order: Vec<NodeId> = (1..=self.count).map(NodeId).collect();
        let cuts = self.partition.cuts(&order);
        let reached = order.iter().filter(|id| !cuts.contains(&(order[0], **id))).count() as u64;
        reached > self.count / 2
    }
}

/// Measurements that start at the partition.
struct Recovery {
    /// Microseconds until the first successful write.
    first_write_micros: u64,
    /// Microseconds until a write has succeeded at every node that reaches the leader directly or
    /// through one relay.
    all_served_micros: u64,
    /// The number of ballots issued until the end of the observation.
    campaigns: u64,
}

/// Partitions a healthy cluster under load, and measures its recovery.
fn measure_recovery(seed: u64, case: Case, trace: &Trace) -> Recovery {
    let Case { partition, count } = case;
    let mut world = World::new(seed, Params::fault_free(count), trace);
    world.clients.have_light_load = true;
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let order = order_nodes(&mut world, leader);
    for id in 1..=count {
        world.add_client_at(id, NodeId(id));
    }
    world.run_for(Duration::from_millis(50));
    if partition == Partition::Constrained {
        // Let the hub fall behind the other nodes.
        let hub = order[count as usize - 1];
        for from in order.iter().filter(|from| **from != hub) {
            world.cut_for((*from, hub), HUB_LAG.as_micros() as u64);
        }
        world.run_for(HUB_LAG);
    }
    let started_at = world.now_micros();
    let campaigns = world.checks.elections.campaigns();
    world.trace(&format!("{partition:?} over {order:?}"));
    let cuts = partition.cuts(&order);
    for link in &cuts {
        world.cut_for(*link, FOREVER_MICROS);
    }
    // Wait until the messages in flight are delivered or lost.
    world.run_for(Duration::from_millis(5));
    let before: Vec<u64> = (1..=count).map(|id| world.clients.completed_writes(id)).collect();
    // Wait for two writes, because the first may have been sent before the partition.
    let has_written =
        |world: &World, id: u64| world.clients.completed_writes(id) >= before[id as usize - 1] + 2;
    let deadline = world.now() + Duration::from_secs(20);
    let recovered = world.run(deadline, |world| (1..=count).any(|id| has_written(world, id)));
    assert!(recovered, "[liveness] {partition:?}: no write succeeds: {:?}", world.statuses());
    let first_write_micros = world.now_micros() - started_at;
    // A node is near if it reaches the leader directly or through one relay.
    let linked = |a: NodeId, b: NodeId| a == b || !cuts.contains(&(a, b));
    let near = |world: &World| {
        let leader = world.newest_leader()?;
        let is_near =
            |id: &NodeId| order.iter().any(|via| linked(*id, *via) && linked(*via, leader));
        Some(order.iter().copied().filter(is_near).collect::<Vec<_>>())
    };
    let deadline = world.now() + Duration::from_secs(60);
    let served = world.run(deadline, |world| {
        near(world).is_some_and(|near| near.iter().all(|id| has_written(world, id.0)))
    });
    assert!(served, "[liveness] {partition:?}: a node is not served: {:?}", world.statuses());
    let all_served_micros = world.now_micros() - started_at;
    let campaigns = observe_leadership(&mut world, case, leader) - campaigns;
    Recovery { first_write_micros, all_served_micros, campaigns }
}

/// Orders the nodes with the leader first. The last node is chosen at random and becomes the hub.
fn order_nodes(world: &mut World, leader: NodeId) -> Vec<NodeId> {
    let count = world.nodes.len();
    let mut order: Vec<NodeId> = (1..=count as u64).map(NodeId).collect();
    order.swap(0, leader.0 as usize - 1);
    let last = 1 + world.random.below(count as u64 - 1) as usize;
    order.swap(last, count - 1);
    order
}

/// Runs the cluster for `OBSERVATION`, and returns the total number of ballots in the simulation.
/// The clients are stopped first: leadership depends on heartbeats, and simulating the load would
/// take a hundred times as long.
fn observe_leadership(world: &mut World, case: Case, old_leader: NodeId) -> u64 {
    world.clients.stop_all();
    let until = world.now() + OBSERVATION;
    if !case.leaves_the_leader_a_quorum() {
        world.run(until, |_| false);
        return world.checks.elections.campaigns();
    }
    let moved = world.run(until, |world| world.newest_leader() != Some(old_leader));
    assert!(!moved, "[elections] {case:?}: {old_leader} was deposed although it had a quorum");
    world.checks.elections.campaigns()
}

/// Runs every test case for one seed. Fails if a case exceeds twice the normal limit on time or
/// ballots.
#[cfg(feature = "planted")]
pub fn recover_all(seed: u64, trace: &Trace) {
    for case in Case::all() {
        let recovery = measure_recovery(seed, case, trace);
        let took = percent_of_timeout(recovery.first_write_micros);
        assert!(took <= 2 * TIMEOUTS_MAX * 100, "[liveness] {case:?}: {took} % of a timeout");
        let campaigns_max = if case.leaves_the_leader_a_quorum() { 0 } else { 2 * CAMPAIGNS_MAX };
        let campaigns = recovery.campaigns;
        assert!(campaigns <= campaigns_max, "[elections] {case:?} took {campaigns} ballots");
    }
}

/// Converts microseconds to hundredths of an election timeout.
fn percent_of_timeout(micros: u64) -> u64 {
    micros * 100 / ELECTION_TIMEOUT_MICROS
}

/// Returns a message for each limit that the results of one test case exceed.
fn violations(case: Case, results: &[Recovery]) -> Vec<String> {
    let campaigns: Vec<u64> = results.iter().map(|r| r.campaigns).collect();
    let (median, campaigns_max) = (percentile(&campaigns, 500), percentile(&campaigns, 1_000));
    let mut violations = Vec::new();
    if case.leaves_the_leader_a_quorum() {
        if campaigns_max > 0 {
            violations.push(format!("[elections] {case:?}: {campaigns_max} needless ballots"));
        }
        return violations;
    }
    let in_time = results
        .iter()
        .filter(|r| percent_of_timeout(r.first_write_micros) <= TIMEOUTS_MAX * 100)
        .count();
    if in_time * 1_000 < results.len() * RECOVERED_PER_MILLE {
        violations.push(format!("[liveness] {case:?}: only {in_time} runs recovered in time"));
    }
    if median > CAMPAIGNS_MEDIAN_MAX || campaigns_max > CAMPAIGNS_MAX {
        violations.push(format!("[elections] {case:?}: ballots {}", distribution(&campaigns)));
    }
    violations
}

/// Runs every kind of partition with 3, 5 and 7 nodes. Recovery must stay within the limits on time
/// and ballots, and a leader that keeps its quorum must not be challenged.
pub fn partial_connectivity_is_recovered_from(runner: &Runner) {
    let mut failures = Vec::new();
    for case in Case::all() {
        let results =
            runner.for_each_seed(SEEDS, |seed, trace: &Trace| measure_recovery(seed, case, trace));
        let summarize = |value: fn(&Recovery) -> u64| {
            distribution(&results.iter().map(value).collect::<Vec<u64>>())
        };
        let first = match case.leaves_the_leader_a_quorum() {
            true => "the leader stayed".to_owned(),
            false => {
                format!("first write {}", summarize(|r| percent_of_timeout(r.first_write_micros)))
            }
        };
        println!(
            "{:?} of {}, {} seeds, in hundredths of an election timeout: {first}; every node {}; \
             ballots within {OBSERVATION:?} after that {}",
            case.partition,
            case.count,
            results.len(),
            summarize(|r| percent_of_timeout(r.all_served_micros)),
            summarize(|r| r.campaigns),
        );
        failures.extend(violations(case, &results));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Checks that all but two test cases force an election, so that they cannot pass trivially.
pub fn the_leader_keeps_its_quorum_only_with_three_nodes() {
    let kept = Case::all().filter(|case| case.leaves_the_leader_a_quorum());
    let kept: Vec<(Partition, u64)> = kept.map(|case| (case.partition, case.count)).collect();
    assert_eq!(kept, [(Partition::QuorumLoss, 3), (Partition::Chained, 3)]);
}
