//! A leader gets nothing chosen, although a quorum acknowledges its heartbeats. Whatever the cause,
//! its status must say that it serves no requests.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use crate::world::requests::{TIMEOUT, put};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::status::Health;
use std::time::Duration;

const LEADER: NodeId = NodeId(1);

/// Ten seconds, and a moment for the proposal and the report.
const REPORTED_WITHIN: Duration = Duration::from_millis(10_200);

/// How long the report must last.
const STALL: Duration = Duration::from_secs(40);

const RECOVERED_WITHIN: Duration = Duration::from_secs(10);

/// The leader has all roles, is a witness, or only proposes. Without a store of its own, it serves
/// reads from the other nodes, which may have counted the votes themselves.
const ROLES: [NodeRoles; 3] =
    [NodeRoles::ALL, NodeRoles { learns: false, ..NodeRoles::ALL }, NodeRoles::PROPOSER];

fn health(world: &World) -> Health {
    world.status_at(LEADER).expect("the node is running").health
}

fn stall(seed: u64, roles: NodeRoles, trace: &Trace) {
    let mut params = Params::fault_free(3);
    params.roles = vec![NodeRoles { proposes: false, ..NodeRoles::ALL }; 3];
    params.roles[0] = roles;
    if !roles.accepts {
        params.roles.push(params.roles[1]);
    }
    params.roles.push(NodeRoles::LEARNER);
    let mut world = World::new(seed, params, trace);
    world.run_until_version_raised();
    world.write_at(LEADER, put("before", "")).expect("the cluster is healthy");

    world.network.loses_votes_for = Some(LEADER);
    world.network.withholds_log_from.insert(LEADER);
    let _write = world.send_write(LEADER, put("stalled", ""), None, TIMEOUT);
    world.run_for(REPORTED_WITHIN);
    let is_unreported = |world: &mut World| health(world) != Health::NoQuorum;
    if is_unreported(&mut world) || world.run(world.now() + STALL, is_unreported) {
        let status = world.status_at(LEADER).expect("the node is running");
        panic!("[health] a stalled leader ({roles:?}) is {:?}: {}", status.health, status.why);
    }

    world.network.loses_votes_for = None;
    world.network.withholds_log_from.clear();
    let has_recovered = world.run(world.now() + RECOVERED_WITHIN, is_unreported);
    assert!(has_recovered, "[health] the report outlasts the stall: {:?}", world.statuses());
    world.write_at(LEADER, put("after", "")).expect("[liveness] the votes arrive again");
}

pub fn schedule(seed: u64, trace: &Trace) {
    for roles in ROLES {
        stall(seed, roles, trace);
    }
}

pub fn a_leader_that_chooses_nothing_reports_that_it_does_not_serve(runner: &Runner) {
    runner.for_each_seed(3, schedule);
}
