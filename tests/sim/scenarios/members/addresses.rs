//! Checks that mistyped address changes never leave the cluster without a quorum of correct
//! addresses.
//!
//! In the simulation, an address is correct if its host part is the node's name. Messages are
//! delivered even if the address in the log is wrong, just as real nodes fall back to the addresses
//! in their settings. The cluster must not come to depend on that fallback.

use crate::runner::Runner;
use crate::scenarios::members::voters::{membership_params, node_name};
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use paxos_ssh_core::paxos::members::change::MemberChange;
use std::time::Duration;

/// The number of changes per seed: enough to try wrong addresses for two of the three members.
const CHANGES: usize = 10;

/// Enough time to apply or reject a change, and to detect that a node is down.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// The share of requested addresses that are wrong.
const WRONG_PER_MILLE: u64 = 600;

/// Whether the node of this name listens at this address.
pub fn is_correct_address(name: &str, address: &str) -> bool {
    address.split(':').next() == Some(name)
}

impl World {
    /// Generates an address change for a member. The new address may be wrong.
    pub fn draw_address(&mut self, name: String) -> MemberChange {
        let host = if self.random.per_mille(WRONG_PER_MILLE) { "nowhere" } else { &name };
        let address = format!("{host}:{}", self.random.between(1, 9));
        MemberChange::Address { name, address }
    }
}

/// Requests random address changes, and checks that a quorum of running acceptors always has
/// correct addresses.
pub fn schedule(seed: u64, trace: &Trace) {
    let mut world = World::new(seed, Params { clients: 1, ..membership_params(&[]) }, trace);
    world.run_until_version_raised();
    // In half of the seeds one node is down, so both remaining addresses must stay correct.
    if world.random.per_mille(500) {
        let victim = world.random_machine();
        world.kill(victim);
        world.run_for(SETTLE_TIME);
    }
    for _ in 0..CHANGES {
        let name = format!("node{}", world.random.between(1, 3));
        let change = world.draw_address(name);
        let leader = world.newest_leader().expect("[liveness] a quorum has a leader");
        world.request_change(leader, change);
        world.run_for(SETTLE_TIME);
        let newest = world.checks.members.newest().1;
        let members = newest.members().iter();
        let reachable = members.filter(|(id, member)| {
            world.is_up(**id) && is_correct_address(&member.name, &member.address)
        });
        let is_quorum = reachable.count() >= newest.quorums().campaign();
        assert!(is_quorum, "[addresses] no quorum has correct addresses in {newest:?}");
    }
    let leader = world.newest_leader().expect("[liveness] a quorum has a leader");
    // A change to a correct address must still succeed.
    let (name, address) = (node_name(leader), format!("{}:10", node_name(leader)));
    world.change_and_wait(leader, MemberChange::Address { name, address });
}

/// The leader must reject any address change that would leave too few correct addresses.
pub fn no_change_of_an_address_takes_the_quorum_away(runner: &Runner) {
    const SEEDS: u64 = 5;
    runner.for_each_seed(SEEDS, schedule);
}
