//! Links that lose large packets, as after a wrong MTU. Heartbeats pass, and large values do not.

use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::World;
use crate::world::shape::{BULKY_SEGMENT_BYTES, Shape};
use paxos_ssh::node::observe::status::Health;
use paxos_ssh::paxos::ballot::NodeId;
use std::time::Duration;

/// 1 Gbit/s.
const BYTES_PER_SECOND: u64 = 125_000_000;

/// Until every node that can know of a fault reports it.
const REPORTED_WITHIN: Duration = Duration::from_secs(15);

const SEEDS: u64 = 20;

/// Three nodes whose lines have a rate: the leader first.
pub fn cluster(seed: u64, tape: &Tape) -> (World, [NodeId; 3]) {
    let (bytes_per_second, segment_bytes) = (Some(BYTES_PER_SECOND), BULKY_SEGMENT_BYTES);
    let shape = Shape { bytes_per_second, segment_bytes, ..Shape::calm(3) };
    let mut world = World::new(seed, shape, tape);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("it is stable");
    (world, [0, 1, 2].map(|step| NodeId((leader.0 - 1 + step) % 3 + 1)))
}

pub fn a_lane_that_delivers_nothing_is_reported(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, tape| {
        let (mut world, [leader, sound, faulty]) = cluster(seed, tape);
        world.network.loses_large_packets.extend([(leader, faulty), (sound, faulty)]);
        world.rest(REPORTED_WITHIN);
        for at in [leader, sound] {
            let status = world.status_at(at).expect("it runs");
            let lane = format!("the bulk lane from node{} to node{}", at.0, faulty.0);
            assert!(status.why.contains(&lane) && status.next.contains("MTU"), "{status:?}");
            assert_eq!((status.health, status.reachable), (Health::Degraded, 2));
        }
        world.network.loses_large_packets.clear();
        world.rest(Duration::from_secs(1));
        for at in [leader, sound, faulty] {
            assert_eq!(world.status_at(at).expect("it runs").health, Health::Healthy);
        }
        assert_eq!(world.newest_leader(), Some(leader));
    });
}
