//! Measures failover when exactly a quorum is left, so that a candidate needs every remaining node.
//!
//! With a spare node, a candidate can ignore a peer that still follows the old leader or has
//! promised another candidate. Without a spare node, such peers delay the election, so this case
//! shows their cost best. Failover time runs from the loss of the leader until a write that was
//! sent afterwards succeeds.

use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::scenarios::elections::connectivity::ELECTION_TIMEOUT_MICROS;
use crate::stats::{distribution, percentile};
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::ballot::NodeId;
use std::time::Duration;

/// The maximum one-way delays within a data centre (near) and between cities (far).
const NEAR_MICROS: u64 = 500;
const FAR_MICROS: u64 = 40_000;

/// The limit on the 90th percentile of failover time for near nodes, in hundredths of the minimum
/// election timeout.
const NEAR_HUNDREDTHS_MAX: u64 = 150;

/// The corresponding limit for far nodes, whose timeouts grow with the measured latency.
const FAR_HUNDREDTHS_MAX: u64 = 400;

/// Seeds for each case.
const SEEDS: u64 = 30;

/// How the leader fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LeaderFailure {
    /// The process is killed, and some peers get "connection refused".
    Killed,
    /// All links of the leader are cut, and neither end sees an error.
    Silent,
}

/// Makes the leader fail, and returns the microseconds until a remaining node completes a write.
fn measure_failover(
    seed: u64,
    count: u64,
    failure: LeaderFailure,
    delay_max_micros: u64,
    trace: &Trace,
) -> u64 {
    let mut params = Params::fault_free(count);
    params.delay_max_micros = delay_max_micros;
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    let all: Vec<NodeId> = (1..=count).map(NodeId).collect();
    let others: Vec<NodeId> = all.iter().copied().filter(|id| *id != leader).collect();
    // Crash the spare nodes, so that exactly a quorum remains after the leader fails.
    let (spare, remaining) = others.split_at(count as usize / 2 - 1);
    for id in remaining {
        world.add_client_at(id.0, *id);
    }
    for id in spare {
        world.crash_for(*id, FOREVER_MICROS);
    }
    // Give the nodes time to measure the latency of their links.
    world.run_for(Duration::from_millis(800));
    let failed_at = world.now_micros();
    match failure {
        LeaderFailure::Killed => {
            assert!(world.crash_for(leader, FOREVER_MICROS), "the leader was running")
        }
        LeaderFailure::Silent => world.isolate(leader, FOREVER_MICROS),
    }
    // Wait until the messages in flight are delivered or lost.
    world.run_for(Duration::from_micros(2 * delay_max_micros + 5_000));
    let before: Vec<u64> =
        remaining.iter().map(|id| world.clients.completed_writes(id.0)).collect();
    let deadline = world.now() + Duration::from_secs(60);
    // Wait for two writes, because the first may have been sent before the failure.
    let served = world.run(deadline, |world| {
        remaining
            .iter()
            .zip(&before)
            .any(|(id, before)| world.clients.completed_writes(id.0) >= before + 2)
    });
    assert!(served, "[liveness] no write succeeded after the failure: {:?}", world.statuses());
    world.now_micros() - failed_at
}

/// The leader is killed or isolated, and exactly a quorum remains. The 90th percentile of failover
/// time must stay within the limit for the latency of the links.
pub fn exactly_a_quorum_elects_quickly(runner: &Runner) {
    for (count, delay_max_micros, limit) in [
        (3, NEAR_MICROS, NEAR_HUNDREDTHS_MAX),
        (5, NEAR_MICROS, NEAR_HUNDREDTHS_MAX),
        (5, FAR_MICROS, FAR_HUNDREDTHS_MAX),
    ] {
        for failure in [LeaderFailure::Killed, LeaderFailure::Silent] {
            let took = runner.for_each_seed(SEEDS, |seed, trace: &Trace| {
                let micros = measure_failover(seed, count, failure, delay_max_micros, trace);
                micros * 100 / ELECTION_TIMEOUT_MICROS
            });
            println!(
                "{failure:?} leader of {count}, links up to {delay_max_micros} µs, {} seeds, \
                 in hundredths of an election timeout: {}",
                took.len(),
                distribution(&took),
            );
            let p90 = percentile(&took, 900);
            assert!(p90 <= limit, "[liveness] failover took {p90} % of an election timeout");
        }
    }
}
