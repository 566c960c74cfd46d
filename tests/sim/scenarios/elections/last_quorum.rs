//! Measures failover when exactly a quorum is left, so that a candidate needs every remaining node.
//!
//! With a spare node, a candidate can ignore a peer that still follows the old leader or has
//! promised another candidate. Without a spare node, such peers delay the election, so this case
//! shows their cost best. Failover time runs from the loss of the leader until a write that was
//! sent afterwards succeeds.

use crate::runner::Runner;
use crate::scenarios::elections::connectivity::ELECTION_TIMEOUT_MICROS;
use crate::stats::{distribution, percentile};
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh::paxos::ballot::NodeId;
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

const FOREVER_MICROS: u64 = 3_600_000_000;

/// How the leader fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    /// The process is killed, and some peers get "connection refused".
    Killed,
    /// All links of the leader are cut, and neither end sees an error.
    Silent,
}

/// Makes the leader fail, and returns the microseconds until a remaining node completes a write.
fn lose(seed: u64, count: u64, loss: Loss, delay_max_micros: u64, trace: &Trace) -> u64 {
    let mut params = Params::fault_free(count);
    params.delay_max_micros = delay_max_micros;
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    let all: Vec<NodeId> = (1..=count).map(NodeId).collect();
    let others: Vec<NodeId> = all.iter().copied().filter(|id| *id != leader).collect();
    let (spare, left) = others.split_at(count as usize / 2 - 1);
    for id in left {
        world.add_client_at(id.0, *id);
    }
    for id in spare {
        world.crash_for(*id, FOREVER_MICROS);
    }
    // Give the nodes time to measure the latency of their links.
    let settled = world.now() + Duration::from_millis(800);
    world.run(settled, |_| false);
    let at = world.now_micros();
    match loss {
        Loss::Killed => assert!(world.crash_for(leader, FOREVER_MICROS), "it led"),
        Loss::Silent => world.isolate(leader, FOREVER_MICROS),
    }
    // Wait until the messages in flight are delivered or lost.
    let moment = world.now() + Duration::from_micros(2 * delay_max_micros + 5_000);
    world.run(moment, |_| false);
    let before: Vec<u64> = left.iter().map(|id| world.clients.completed_writes(id.0)).collect();
    let bound = world.now() + Duration::from_secs(60);
    let served = world.run(bound, |world| {
        left.iter()
            .zip(&before)
            .any(|(id, before)| world.clients.completed_writes(id.0) >= before + 2)
    });
    assert!(served, "[liveness] nobody follows the lost leader: {:?}", world.statuses());
    world.now_micros() - at
}

pub fn exactly_a_quorum_elects_soon(runner: &Runner) {
    for (count, delay_max_micros, most) in [
        (3, NEAR_MICROS, NEAR_HUNDREDTHS_MAX),
        (5, NEAR_MICROS, NEAR_HUNDREDTHS_MAX),
        (5, FAR_MICROS, FAR_HUNDREDTHS_MAX),
    ] {
        for loss in [Loss::Killed, Loss::Silent] {
            let took = runner.for_each_seed(SEEDS, |seed, trace: &Trace| {
                let micros = lose(seed, count, loss, delay_max_micros, trace);
                micros * 100 / ELECTION_TIMEOUT_MICROS
            });
            println!(
                "{loss:?} leader of {count}, links up to {delay_max_micros} µs, {} seeds, \
                 in hundredths of an election timeout: {}",
                took.len(),
                distribution(&took),
            );
            let slow = percentile(&took, 900);
            assert!(slow <= most, "[liveness] {slow} hundredths of an election timeout");
        }
    }
}
