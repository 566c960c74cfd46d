//! Checks that the nodes raise a new cluster to the version at which they serve, without an
//! operator, and despite crashes in the middle of the raise.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::faults::raise::CRASH_DURING_RAISE;
use crate::world::params::{NodeRoles, Params};
use crate::world::requests::put;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use paxos_ssh_server::node::observe::status::Health;
use std::time::Duration;

const SEEDS: u64 = 40;

/// Long enough for the crashed machines to return, and for a few elections.
const RAISED_WITHIN: Duration = Duration::from_secs(10);

fn raise_under_crashes(seed: u64, trace: &Trace) -> u64 {
    let witness = NodeRoles { learns: false, ..NodeRoles::ALL };
    let params = Params {
        roles: vec![witness, NodeRoles::ALL, NodeRoles::ALL, NodeRoles::CLIENT],
        version: SERVING_VERSION,
        // The operator, who would otherwise send raises too, comes too late.
        raise_version_at_millis: 60_000,
        crashes_during_raise: 1 + seed % 4,
        // With a small window, only some of the raises are in flight at a time.
        window: if seed % 8 < 4 { 4 } else { 64 },
        ..Params::fault_free(3)
    };
    let mut world = World::new(seed, params, trace);
    let nodes = [1, 2, 3, 4].map(NodeId);
    world.run(RAISED_WITHIN, |world| {
        for status in nodes.iter().filter_map(|node| world.status_at(*node)) {
            let is_low = status.cluster_version.is_some_and(|version| version < SERVING_VERSION);
            assert!(!is_low || status.health != Health::Healthy, "[health] {status:?}");
        }
        false
    });
    for node in nodes {
        let version = world.nodes[&node].store().map(|store| store.cluster_version());
        assert!(version.is_none_or(|it| it == SERVING_VERSION), "[liveness] {node}: {version:?}");
        world.write_at(node, put("k", "")).expect("[liveness] every node serves");
    }
    world.stats.faults.get(CRASH_DURING_RAISE).copied().unwrap_or(0)
}

pub fn a_new_cluster_raises_itself_despite_crashes(runner: &Runner) {
    let crashes = runner.for_each_seed(SEEDS, raise_under_crashes);
    let seeds = crashes.len() as u64;
    assert!(seeds < SEEDS || crashes.iter().sum::<u64>() >= seeds, "too few crashes hit the raise");
}
