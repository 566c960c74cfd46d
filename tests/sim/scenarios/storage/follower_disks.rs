//! Checks that the leader's status reports a follower whose disk hangs.

use crate::runner::Runner;
use crate::world::World;
use crate::world::params::Params;
use crate::world::requests::put;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_server::node::observe::status::Health;
use std::time::Duration;

const HANG_DURATION: Duration = Duration::from_secs(4);

/// While a follower's disk hangs, the leader must report the cluster as degraded and identify that
/// disk. It must report the cluster as healthy again afterwards.
pub fn the_leader_reports_a_follower_whose_disk_hangs(runner: &Runner) {
    runner.for_each_seed(10, |seed, trace| {
        let mut world = World::new(seed, Params::fault_free(3), trace);
        world.run_until_stable_leader();
        let (leader, _) = world.common_leader().expect("the leader is stable");
        let follower = NodeId(leader.0 % 3 + 1);
        let hangs_until = world.now_micros() + HANG_DURATION.as_micros() as u64;
        world.disk_hangs_until.insert(follower, hangs_until);
        world.write_at(leader, put("key", "value")).expect("the other two nodes are a quorum");
        world.run_for(HANG_DURATION / 2);
        let status = world.status_at(leader).expect("the node is running");
        let cause = format!("the disk of node{} is stalled on a write", follower.0);
        assert!(status.why.contains(&cause), "{status:?}");
        // Two acceptors can vote, and the leader itself has no problem (`is_ailing`).
        assert_eq!(
            (status.health, status.reachable, status.is_ailing),
            (Health::Degraded, 2, false)
        );
        world.run_for(HANG_DURATION);
        assert_eq!(world.status_at(leader).expect("the node is running").health, Health::Healthy);
    });
}
