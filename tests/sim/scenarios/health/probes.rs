//! Tests probes: the reads and writes with which a node measures its own latency. Checks when nodes
//! probe, what the probes cost, and how the status reports their results.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use crate::world::requests::{TIMEOUT, put};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::status::Health;
use paxos_ssh_server::node::state::events::Event;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// The node that each case adds to three nodes with all roles.
const EXTRA_NODE: NodeId = NodeId(4);

/// Starts three nodes and `EXTRA_NODE`, which gets `roles`. Returns the cluster and its leader.
fn start_cluster(seed: u64, roles: NodeRoles, trace: &Trace) -> (World, NodeId) {
    let mut params = Params::fault_free(3);
    params.roles.push(roles);
    // With a fourth acceptor, the phase-1 quorum must grow so that the quorums still intersect.
    params.phase1 += u16::from(roles.accepts);
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    world.run_for(5 * SECOND);
    let leader = world.newest_leader().expect("the leader is stable");
    (world, leader)
}

fn status_text(world: &World, node: NodeId) -> String {
    world.status_at(node).expect("the node is running").why
}

/// A node must report slow writes first in its status, and must become healthy again without
/// changing the store.
pub fn slow_writes_are_reported_for_every_role(runner: &Runner) {
    let all_roles = [NodeRoles::ALL, NodeRoles::ACCEPTOR, NodeRoles::LEARNER, NodeRoles::CLIENT];
    runner.for_each_seed(3, |seed, trace| {
        for roles in all_roles {
            let (mut world, leader) = start_cluster(seed, roles, trace);
            world.write_at(EXTRA_NODE, put("k", "")).expect("[liveness] no fault is active yet");
            // Every sync takes 1.8 s.
            world.params.slow_disks.extend((1..=4).map(|id| (id, 1_800_000)));
            for _ in 0..8 {
                let write = world.send_write(EXTRA_NODE, put("k", ""), None, 4 * TIMEOUT);
                write.wait(&mut world).expect("[liveness] a write needs only a few syncs");
            }
            let (case, text) = (format!("{roles:?}"), status_text(&world, EXTRA_NODE));
            assert!(text.split(';').next().unwrap().contains("writes take"), "{case}: {text}");
            world.params.slow_disks.clear();
            // Take the higher revision, because a learner can apply a write before the leader.
            let revision_at = |node| world.status_at(node).expect("the node is running").revision;
            let revision = revision_at(leader).max(revision_at(EXTRA_NODE));
            world.run_for(25 * SECOND);
            assert_eq!(
                status_text(&world, EXTRA_NODE),
                "",
                "{case}: no further write is needed to recover"
            );
            assert_eq!(
                world.status_at(leader).expect("the node is running").revision,
                revision,
                "{case}"
            );
        }
    });
}

pub fn probes_write_nothing_in_an_idle_cluster(runner: &Runner) {
    runner.for_each_seed(3, |seed, trace| {
        let (mut world, leader) = start_cluster(seed, NodeRoles::ACCEPTOR, trace);
        let before = world.applied(leader).expect("the node is running");
        world.run_for(40 * SECOND);
        // Allow ten slots, because the leader writes a timestamp every four seconds while a session
        // is open.
        assert!(world.applied(leader).expect("the node is running").0 - before.0 <= 10);
    });
}

pub fn a_learner_probes_only_after_its_health_was_requested(runner: &Runner) {
    runner.for_each_seed(3, |seed, trace| {
        let (mut world, leader) = start_cluster(seed, NodeRoles::LEARNER, trace);
        // Any probe of the learner takes at least 2 s.
        world.network.set_extra_delay((EXTRA_NODE, leader), 2_000_000);
        let mut health_after = |event, seconds| {
            world.deliver_event(EXTRA_NODE, event);
            world.run_for(seconds * SECOND);
            world.status_at(EXTRA_NODE).expect("the node is running").health
        };
        // `Resume` only lets time pass. The learner has not probed, so it notices no delay.
        assert_eq!(health_after(Event::Resume, 10), Health::Healthy);
        assert_eq!(health_after(Event::HealthRequested, 10), Health::Degraded);
        // The probes count as slow only if the threshold is below their 2 s.
        assert_eq!(health_after(Event::ProbeSlowAfter(3 * SECOND), 10), Health::Healthy);
        assert_eq!(health_after(Event::ProbeSlowAfter(SECOND), 10), Health::Degraded);
        // Without further health requests, the learner stops probing.
        assert_eq!(health_after(Event::Resume, 40), Health::Healthy);
    });
}
