//! Tests when nodes probe, what the probes cost, and what the status says about them.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NEWEST_VERSION, NodeRoles, Params};
use crate::world::requests::{TIMEOUT, put};
use paxos_ssh::internal::node::Event;
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// The node that each case adds to three nodes with all roles.
const EXTRA: NodeId = NodeId(4);

fn cluster(seed: u64, roles: NodeRoles, version: u16, trace: &Trace) -> (World, NodeId) {
    let mut params = Params { version, ..Params::fault_free(3) };
    params.roles.push(roles);
    params.phase1 += u16::from(roles.accepts);
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    world.run_for(5 * SECOND);
    let leader = world.newest_leader().expect("it is stable");
    (world, leader)
}

fn why(world: &World, node: NodeId) -> String {
    world.status_at(node).expect("it runs").why
}

pub fn slow_writes_are_reported_for_every_role_and_version(runner: &Runner) {
    let all_roles = [NodeRoles::ALL, NodeRoles::ACCEPTOR, NodeRoles::LEARNER, NodeRoles::CLIENT];
    runner.for_each_seed(3, |seed, trace| {
        for (roles, version) in all_roles.into_iter().flat_map(|it| [(it, 3), (it, NEWEST_VERSION)])
        {
            let (mut world, leader) = cluster(seed, roles, version, trace);
            world.write_at(EXTRA, put("k", "")).expect("[liveness] nothing is wrong yet");
            world.params.slow_disks.extend((1..=4).map(|id| (id, 1_800_000)));
            for _ in 0..8 {
                let write = world.send_write(EXTRA, put("k", ""), None, 4 * TIMEOUT);
                write.wait(&mut world).expect("[liveness] it takes a few syncs");
            }
            let (case, text) = (format!("{roles:?} at version {version}"), why(&world, EXTRA));
            assert!(text.split(';').next().unwrap().contains("writes take"), "{case}: {text}");
            world.params.slow_disks.clear();
            // A learner can apply a write before the leader does.
            let revision_at = |node| world.status_at(node).expect("it runs").revision;
            let revision = revision_at(leader).max(revision_at(EXTRA));
            world.run_for(25 * SECOND);
            assert_eq!(why(&world, EXTRA), "", "{case}: no further write is needed to recover");
            assert_eq!(world.status_at(leader).expect("it runs").revision, revision, "{case}");
        }
    });
}

pub fn probes_write_nothing_in_an_idle_cluster(runner: &Runner) {
    runner.for_each_seed(3, |seed, trace| {
        let (mut world, leader) = cluster(seed, NodeRoles::ACCEPTOR, NEWEST_VERSION, trace);
        let before = world.applied(leader).expect("it runs");
        world.run_for(40 * SECOND);
        // While a session is open, the leader writes a timestamp every four seconds.
        assert!(world.applied(leader).expect("it runs").0 - before.0 <= 10);
    });
}

pub fn a_learner_probes_only_after_its_health_was_requested(runner: &Runner) {
    runner.for_each_seed(3, |seed, trace| {
        let (mut world, leader) = cluster(seed, NodeRoles::LEARNER, NEWEST_VERSION, trace);
        world.network.set_extra_delay((EXTRA, leader), 2_000_000);
        let mut health_after = |event, seconds| {
            world.deliver_event(EXTRA, event);
            world.run_for(seconds * SECOND);
            world.status_at(EXTRA).expect("it runs").health
        };
        assert_eq!(health_after(Event::Resume, 10), Health::Healthy);
        assert_eq!(health_after(Event::HealthRequested, 10), Health::Degraded);
        assert_eq!(health_after(Event::ProbeSlowAfter(3 * SECOND), 10), Health::Healthy);
        assert_eq!(health_after(Event::ProbeSlowAfter(SECOND), 10), Health::Degraded);
        assert_eq!(health_after(Event::Resume, 40), Health::Healthy);
    });
}
