//! An acceptor reboots while all acceptors lag, each with open votes for different slots. It adopts
//! the votes of the others, and then holds more than its own limit until it has caught up.

use crate::checks::queues::OPEN_VOTES;
use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{NodeRoles, Params};
use crate::world::requests::put;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::depths::Depth;
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use std::time::Duration;

/// The leader does not vote, so it is the only node that knows which slots are chosen.
const LEADER: NodeId = NodeId(1);
const ACCEPTORS: [NodeId; 3] = [NodeId(2), NodeId(3), NodeId(4)];

/// With this proposal window, an acceptor's limit is 32 votes.
const WINDOW: u32 = 8;

/// Each acceptor misses this many writes in turn. Two such runs fit within its limit, but three do
/// not.
const MISSED_WRITES: usize = 11;

const SETTLED_WITHIN: Duration = Duration::from_secs(5);

fn open_votes(world: &World, machine: NodeId) -> Depth {
    let depths = world.nodes[&machine].driver.as_ref().expect("the node is running").depths();
    depths.into_iter().find(|depth| depth.queue == OPEN_VOTES).expect("the node is an acceptor")
}

fn write_without(world: &mut World, acceptor: NodeId, writes: usize) {
    world.network.cut((LEADER, acceptor));
    for _ in 0..writes {
        world.write_at(LEADER, put("key", "")).expect("two of three acceptors are a quorum");
    }
    world.network.restore((LEADER, acceptor));
}

fn schedule(seed: u64, trace: &Trace) {
    let mut params = Params { window: WINDOW, ..Params::fault_free(3) };
    params.roles = vec![NodeRoles::ACCEPTOR; 4];
    params.roles[0] = NodeRoles { accepts: false, ..NodeRoles::ALL };
    let mut world = World::new(seed, params, trace);
    world.run_until_version_raised();
    world.write_at(LEADER, put("key", "")).expect("the cluster is healthy");

    // After one missed slot, an acceptor cannot extend its chosen prefix, so its votes stay open.
    world.network.withholds_log_from.extend(ACCEPTORS);
    for writes in [1, MISSED_WRITES] {
        for acceptor in ACCEPTORS {
            write_without(&mut world, acceptor, writes);
        }
    }
    world.write_at(LEADER, put("acknowledged", "")).expect("no acceptor is at its limit");

    // The last acceptor has the longest chosen prefix, so its wait needs no entries.
    let rebooted = ACCEPTORS[2];
    world.kill(rebooted);
    world.nodes[&rebooted].disk.cut_power();
    world.nodes.get_mut(&rebooted).unwrap().doubts.risk = Some(RollbackRisk::Boot);
    assert!(world.start(rebooted));
    world.run_for(Duration::from_secs(1));
    let votes = open_votes(&world, rebooted);
    assert!(votes.length > votes.limit, "the adopted votes fit within the limit: {votes:?}");

    // The cluster recovers with a quorum that needs this acceptor.
    world.kill(ACCEPTORS[0]);
    world.network.withholds_log_from.clear();
    let has_caught_up =
        world.run(world.now() + SETTLED_WITHIN, |world| open_votes(world, rebooted).length == 0);
    assert!(has_caught_up, "[liveness] the adopted votes stay open: {:?}", world.statuses());
    world.write_at(LEADER, put("later", "")).expect("[liveness] the acceptor votes again");
}

pub fn adopted_votes_exceed_the_limit_only_until_the_node_has_caught_up(runner: &Runner) {
    runner.for_each_seed(10, schedule);
}
