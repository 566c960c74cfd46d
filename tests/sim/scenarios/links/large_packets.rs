//! Tests links that drop large packets, as happens with a wrong MTU. Heartbeats get through, but
//! the *bulk lane*, which is the separate connection for large messages, delivers nothing.

use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::{LARGE_VALUE_SEGMENT_BYTES, Params};
use crate::world::requests::{TIMEOUT, put};
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::events::{Poll, Position};
use paxos_ssh_core::store::range::KeyRange;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_server::node::observe::status::Health;
use paxos_ssh_server::node::state::events::RequestError;
use std::time::Duration;

/// 1 Gbit/s.
const BYTES_PER_SECOND: u64 = 125_000_000;

/// The deadline for every node that can detect the fault to report it.
const REPORTED_WITHIN: Duration = Duration::from_secs(15);

/// The deadline for requests to succeed again at the healthy nodes: 5 s plus five election
/// timeouts.
const SERVED_WITHIN: Duration = Duration::from_millis(6_250);

/// A value size that is large enough to use the bulk lane.
const LARGE_BYTES: usize = 100_000;

const SEEDS: u64 = 20;

/// Starts three nodes with limited bandwidth. The first node returned is the leader.
pub fn start_cluster(seed: u64, trace: &Trace) -> (World, [NodeId; 3]) {
    let (bytes_per_second, segment_bytes) = (Some(BYTES_PER_SECOND), LARGE_VALUE_SEGMENT_BYTES);
    let params = Params { bytes_per_second, segment_bytes, ..Params::fault_free(3) };
    let mut world = World::new(seed, params, trace);
    world.run_until_stable_leader();
    let (leader, _) = world.common_leader().expect("the leader is stable");
    (world, [0, 1, 2].map(|step| NodeId((leader.0 - 1 + step) % 3 + 1)))
}

/// Large packets to one follower are dropped. Both senders must report the lane and suggest
/// checking the MTU. All nodes must be healthy again once the fault ends, under the same leader.
pub fn a_lane_that_delivers_nothing_is_reported(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, [leader, healthy, faulty]) = start_cluster(seed, trace);
        world.network.loses_large_packets.extend([(leader, faulty), (healthy, faulty)]);
        world.run_for(REPORTED_WITHIN);
        for at in [leader, healthy] {
            let status = world.status_at(at).expect("the node is running");
            let lane = format!("the bulk lane from node{} to node{}", at.0, faulty.0);
            assert!(status.why.contains(&lane) && status.next.contains("MTU"), "{status:?}");
            assert_eq!((status.health, status.reachable), (Health::Degraded, 2));
        }
        world.network.loses_large_packets.clear();
        world.run_for(Duration::from_secs(1));
        for at in [leader, healthy, faulty] {
            assert_eq!(world.status_at(at).expect("the node is running").health, Health::Healthy);
        }
        assert_eq!(world.newest_leader(), Some(leader));
    });
}

/// Polls a watch on a key that never changes. Returns whether, within `REPORTED_WITHIN`, the node
/// rejects a poll because it has fallen behind the other nodes.
fn refuses_polls(world: &mut World, at: NodeId) -> bool {
    let (deadline, keys) = (world.now() + REPORTED_WITHIN, KeyRange::key("idle"));
    let status = world.status_at(at).expect("the node is running");
    let from = Position::at(status.revision.expect("the node has a store") + 1);
    let poll = Poll { watcher: 1, keys, from, previous: false, wait_millis: 2_000 };
    while world.now() < deadline {
        if let Err(RequestError::Behind) =
            world.send_request(at, Request::Watch(poll.clone())).wait(world)
        {
            return true;
        }
        world.run_for(Duration::from_millis(10));
    }
    false
}

/// A follower that cannot receive a large value must reject watch polls, so that its clients fail
/// over. It must accept them again when the rest of the cluster is stalled too.
pub fn a_stalled_node_refuses_polls_only_while_another_serves(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, [leader, healthy, faulty]) = start_cluster(seed, trace);
        world.run_for(Duration::from_secs(2));
        world.network.loses_large_packets.extend([(leader, faulty), (healthy, faulty)]);
        world.write_at(leader, put("large", vec![0; LARGE_BYTES])).expect("a quorum is healthy");
        assert_eq!([faulty, healthy].map(|at| refuses_polls(&mut world, at)), [true, false]);
        assert_eq!(world.status_at(faulty).expect("the node is running").health, Health::NoQuorum);
        // Without a quorum, no other node could serve the poll either.
        world.pause(healthy);
        world.send_write(leader, put("large", vec![1; LARGE_BYTES]), None, TIMEOUT);
        world.run_for(REPORTED_WITHIN);
        assert!(!refuses_polls(&mut world, faulty), "a poll was refused: {:?}", world.statuses());
    });
}

/// Writes a small value at a node until that succeeds.
fn expect_service(world: &mut World, at: NodeId) {
    let deadline = world.now() + SERVED_WITHIN;
    while world.send_write(at, put("small", "v"), None, TIMEOUT / 10).wait(world).is_err() {
        assert!(world.now() < deadline, "[liveness] {at} serves no write: {:?}", world.statuses());
    }
}

/// Starts a cluster whose leader cannot send large packets, and sends a large write to that leader.
fn start_with_stuck_leader(seed: u64, trace: &Trace) -> (World, [NodeId; 3]) {
    let (mut world, nodes @ [leader, first, second]) = start_cluster(seed, trace);
    world.write_at(leader, put("small", "v")).expect("the cluster is healthy");
    world.network.loses_large_packets.extend([(leader, first), (leader, second)]);
    world.send_write(leader, put("large", vec![0; LARGE_BYTES]), None, TIMEOUT);
    world.run_for(Duration::from_millis(10));
    (world, nodes)
}

/// The leader must step down, and must not be re-elected while its bulk lanes deliver nothing.
pub fn schedule(seed: u64, trace: &Trace) {
    let (mut world, [faulty, first, second]) = start_with_stuck_leader(seed, trace);
    expect_service(&mut world, first);
    world.read_at(second).expect("[liveness] the new leader serves reads");
    for _ in 0..3 {
        let leader = world.newest_leader().expect("a leader has served a write");
        assert_ne!(leader, faulty, "[elections] the faulty node is the leader");
        // Force an election between the two remaining nodes. The faulty node may campaign first.
        assert!(world.crash_for(leader, 5_000_000), "the node was running");
        world.run_for(Duration::from_secs(3));
        assert_ne!(
            world.newest_leader(),
            Some(faulty),
            "[elections] the faulty node was re-elected"
        );
        world.run_for(Duration::from_secs(4));
        expect_service(&mut world, first);
    }
}

/// A leader that cannot send large packets must step down, so that another node serves requests.
pub fn a_leader_that_gets_nothing_chosen_gives_way(runner: &Runner) {
    runner.for_each_seed(SEEDS, schedule);
}

/// A follower cannot send large packets to the leader. A large write at that follower must still
/// succeed, without a change of leader.
pub fn large_writes_go_around_a_lane_that_delivers_nothing(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, [leader, follower, _]) = start_cluster(seed, trace);
        world.network.loses_large_packets.insert((follower, leader));
        let written = world.write_at(follower, put("large", vec![0; LARGE_BYTES]));
        assert!(written.is_ok(), "[liveness] {written:?}: {:?}", world.statuses());
        assert_eq!(world.newest_leader(), Some(leader));
    });
}

/// Replacing the leader helps even if all bulk lanes fail: the new leader has never seen the large
/// value, so it can serve small writes.
pub fn a_stuck_leader_is_replaced_although_all_lanes_are_stalled(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, nodes @ [leader, follower, _]) = start_cluster(seed, trace);
        world.write_at(leader, put("small", "v")).expect("the cluster is healthy");
        let links = nodes.into_iter().flat_map(|from| nodes.map(|to| (from, to)));
        world.network.loses_large_packets.extend(links);
        world.send_write(leader, put("large", vec![0; LARGE_BYTES]), None, TIMEOUT / 5);
        world.run_for(Duration::from_millis(10));
        expect_service(&mut world, follower);
    });
}
