//! Tests when nodes probe, what the probes cost, and what the status says about them.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::requests::{TIMEOUT, put};
use crate::world::shape::{Mix, NEWEST, Shape};
use paxos_ssh::internal::node::Event;
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// The node that each case adds to three nodes with all roles.
const EXTRA: NodeId = NodeId(4);

fn cluster(seed: u64, roles: Mix, version: u16, tape: &Tape) -> (World, NodeId) {
    let mut shape = Shape { version, ..Shape::calm(3) };
    shape.roles.push(roles);
    shape.phase1 += u16::from(roles.accepts);
    let mut world = World::new(seed, shape, tape);
    world.run_until_stable_leader();
    world.rest(5 * SECOND);
    let leader = world.newest_leader().expect("it is stable");
    (world, leader)
}

fn why(world: &World, node: NodeId) -> String {
    world.status_at(node).expect("it runs").why
}

pub fn slow_writes_are_reported_for_every_role_and_version(runner: &Runner) {
    let all_roles = [Mix::ALL, Mix::ACCEPTOR, Mix::LEARNER, Mix::CLIENT];
    runner.for_each_seed(3, |seed, tape| {
        for (roles, version) in all_roles.into_iter().flat_map(|it| [(it, 3), (it, NEWEST)]) {
            let (mut world, leader) = cluster(seed, roles, version, tape);
            world.write_at(EXTRA, put("k", "")).expect("[liveness] nothing is wrong yet");
            world.shape.slow_disks.extend((1..=4).map(|id| (id, 1_800_000)));
            for _ in 0..8 {
                let write = world.send_write(EXTRA, put("k", ""), None, 4 * TIMEOUT);
                write.wait(&mut world).expect("[liveness] it takes a few syncs");
            }
            let (case, text) = (format!("{roles:?} at version {version}"), why(&world, EXTRA));
            assert!(text.split(';').next().unwrap().contains("writes take"), "{case}: {text}");
            world.shape.slow_disks.clear();
            // A learner can apply a write before the leader does.
            let revision_at = |node| world.status_at(node).expect("it runs").revision;
            let revision = revision_at(leader).max(revision_at(EXTRA));
            world.rest(25 * SECOND);
            assert_eq!(why(&world, EXTRA), "", "{case}: no further write is needed to recover");
            assert_eq!(world.status_at(leader).expect("it runs").revision, revision, "{case}");
        }
    });
}

pub fn probes_write_nothing_in_an_idle_cluster(runner: &Runner) {
    runner.for_each_seed(3, |seed, tape| {
        let (mut world, leader) = cluster(seed, Mix::ACCEPTOR, NEWEST, tape);
        let before = world.applied(leader).expect("it runs");
        world.rest(40 * SECOND);
        // While a session is open, the leader writes a timestamp every four seconds.
        assert!(world.applied(leader).expect("it runs").0 - before.0 <= 10);
    });
}

pub fn a_learner_probes_only_after_its_health_was_requested(runner: &Runner) {
    runner.for_each_seed(3, |seed, tape| {
        let (mut world, leader) = cluster(seed, Mix::LEARNER, NEWEST, tape);
        world.network.slow((EXTRA, leader), 2_000_000);
        let mut health_after = |event, seconds| {
            world.event(EXTRA, event);
            world.rest(seconds * SECOND);
            world.status_at(EXTRA).expect("it runs").health
        };
        assert_eq!(health_after(Event::Resume, 10), Health::Healthy);
        assert_eq!(health_after(Event::HealthRequested, 10), Health::Degraded);
        assert_eq!(health_after(Event::ProbeSlowAfter(3 * SECOND), 10), Health::Healthy);
        assert_eq!(health_after(Event::ProbeSlowAfter(SECOND), 10), Health::Degraded);
        assert_eq!(health_after(Event::Resume, 40), Health::Healthy);
    });
}
