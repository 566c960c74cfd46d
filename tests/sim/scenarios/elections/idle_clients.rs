//! Client nodes (members without a Paxos role) receive heartbeats less often than other nodes. In a
//! healthy cluster they must still never consider the leader lost, and the leader must never report
//! them as unresponsive.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::report::Identity;
use paxos_ssh_server::node::observe::status::{Health, PeerState};
use std::time::Duration;

const SEEDS: u64 = 4;

const CLIENT_NODES: usize = 6;

/// How long the cluster is observed. This is many times a client node's heartbeat timeout.
const OBSERVATION: Duration = Duration::from_secs(12);

/// The interval between status checks. Any bad state that lasts longer is detected.
const CHECK_INTERVAL: Duration = Duration::from_millis(70);

fn check_all_nodes_stay_healthy(seed: u64, trace: &Trace) {
    let mut params = Params::fault_free(3);
    params.roles.extend([NodeRoles::CLIENT; CLIENT_NODES]);
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    // One client node handles requests, and the others stay idle.
    world.add_client_at(1, NodeId(4));
    let end = world.now() + OBSERVATION;
    while world.now() < end {
        world.run_for(CHECK_INTERVAL);
        for node in world.nodes.values() {
            let (cluster, name) = ("sim".to_owned(), format!("node{}", node.id.0));
            let identity = Identity { cluster, cluster_id: None, node: name, id: node.id };
            let status = node.driver.as_ref().expect("the node is running").node_status(&identity);
            assert_eq!(status.health, Health::Healthy, "{}: {}", status.node, status.why);
            let unresponsive = status.members.iter().find(|member| member.state != PeerState::Up);
            assert!(unresponsive.is_none(), "{} sees {unresponsive:?}", status.node);
        }
    }
    assert!(
        world.clients.completed_writes(1) > 0,
        "nothing was written through a node without a role"
    );
}

/// In a cluster without faults, every node must always be healthy and see every member as up.
pub fn a_quiet_leader_and_quiet_clients_are_not_lost(runner: &Runner) {
    runner.for_each_seed(SEEDS, check_all_nodes_stay_healthy);
}
