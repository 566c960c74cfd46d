//! Checks that loads which saturate disks and links cause neither a leader change nor the loss of a
//! lease.

use super::clients::NodeClients;
use super::partial_failures::{Layout, start_cluster};
use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::requests::{Pending, TIMEOUT, put};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::store::outcome::Outcome;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

fn node_ids(world: &World) -> Vec<NodeId> {
    world.nodes.keys().copied().collect()
}

/// Runs `writers` clients per node that continuously write values of `bytes` bytes. Returns the
/// highest latency of a lease renewal.
fn longest_renewal(world: &mut World, writers: usize, bytes: usize, length: Duration) -> Duration {
    let nodes = node_ids(world);
    let mut holders: Vec<NodeClients> =
        nodes.iter().map(|at| NodeClients::start(world, *at)).collect();
    let mut writes: Vec<Option<Pending<Outcome>>> = Vec::new();
    writes.resize_with(writers * nodes.len(), || None);
    let (value, end) = (Bytes::from(vec![7; bytes]), world.now() + length);
    let mut longest = Duration::ZERO;
    while world.now() < end {
        for (write, at) in writes.iter_mut().zip(nodes.iter().cycle()) {
            if write.as_ref().is_none_or(Pending::is_finished) {
                *write =
                    Some(world.send_write(*at, put("large", value.clone()), None, TIMEOUT * 2));
            }
        }
        world.run_for(POLL_INTERVAL);
        longest = holders
            .iter_mut()
            .filter_map(|holder| holder.renew(world))
            .fold(longest, Duration::max);
    }
    longest
}

/// On slow disks, a lease renewal may wait only for the sync in progress and for its own sync.
pub fn renew_on_slow_disks(seed: u64, trace: &Trace) {
    const SYNC: Duration = Duration::from_millis(200);
    let (mut world, _) = start_cluster(seed, Layout::ThreeNodes, trace);
    world.params.slow_disks.extend((1..=3).map(|id| (id, SYNC.as_micros() as u64)));
    let longest = longest_renewal(&mut world, 30, 60_000, Duration::from_secs(20));
    assert!(longest < 3 * SYNC, "[leases] a renewal took {longest:?}");
}

pub fn a_renewal_takes_a_few_syncs_under_overload(runner: &Runner) {
    runner.for_each_seed(2, renew_on_slow_disks);
}

/// On saturated links, a lease renewal may wait only for two large values: the value being sent,
/// and the previous value if a slower follower is still receiving it.
pub fn renew_on_saturated_links(seed: u64, trace: &Trace) {
    // The time to send 400 KB to both followers at 500 KB/s.
    const VALUE_SEND_TIME: Duration = Duration::from_millis(1_600);
    let (mut world, leader) = start_cluster(seed, Layout::ThreeNodes, trace);
    world.network.uplink_limits.extend(node_ids(&world).into_iter().map(|id| (id, 500_000)));
    // Odd seeds add router queues of 400 ms.
    world.network.router_queue_micros = seed % 2 * 400_000;
    let longest = longest_renewal(&mut world, 3, 400_000, Duration::from_secs(30));
    // Four messages each wait in a router queue: the forwarded renewal, the proposal, the vote and
    // the commit notification.
    let queued = 4 * Duration::from_micros(world.network.router_queue_micros);
    assert!(longest <= 2 * VALUE_SEND_TIME + queued, "[leases] a renewal took {longest:?}");
    assert_eq!(world.newest_leader(), Some(leader));
}

pub fn a_renewal_waits_for_few_values_on_a_full_line(runner: &Runner) {
    runner.for_each_seed(4, renew_on_saturated_links);
}

/// The leader must stay even though heartbeats wait in router queues for longer than an election
/// timeout.
pub fn the_largest_values_on_thin_lines_cost_no_leader(runner: &Runner) {
    runner.for_each_seed(4, |seed, trace| {
        let (mut world, _) = start_cluster(seed, Layout::ThreeNodes, trace);
        let leadership = world.common_leader();
        world.network.uplink_limits.extend(node_ids(&world).into_iter().map(|id| (id, 100_000)));
        world.network.router_queue_micros = 400_000;
        for at in node_ids(&world) {
            let write = world.send_write(at, put("large", vec![7; 1 << 20]), None, LONG_TIMEOUT);
            world.run(world.now() + 2 * LONG_TIMEOUT, |_| write.is_finished());
            let outcome = write.take();
            assert!(matches!(outcome, Some(Ok(_))), "[liveness] at {at}: {outcome:?}");
            assert_eq!(world.common_leader(), leadership, "[elections] the leader changed");
        }
    });
}

/// A follower must not resend a large write while the leader is still replicating it, because the
/// duplicate would saturate the follower's link.
pub fn a_large_write_on_thin_lines_is_forwarded_once(runner: &Runner) {
    const BYTES: usize = 1 << 20;
    runner.for_each_seed(4, |seed, trace| {
        let (mut world, leader) = start_cluster(seed, Layout::ThreeNodes, trace);
        // The four seeds cover both followers, with and without router queues.
        let at = NodeId((leader.0 + seed % 2) % 3 + 1);
        world.write_at(at, put("small", "v")).expect("no fault is active yet");
        world.network.uplink_limits.extend(node_ids(&world).into_iter().map(|id| (id, 100_000)));
        world.network.router_queue_micros = seed / 2 % 2 * 400_000;
        let write = world.send_write(at, put("large", vec![7; BYTES]), None, LONG_TIMEOUT);
        world.run(world.now() + LONG_TIMEOUT, |_| write.is_finished());
        assert!(matches!(write.take(), Some(Ok(_))), "[liveness] the write at {at} failed");
        let sent = world.network.uplink_bytes[&at];
        assert!(sent < 2 * BYTES as u64, "[liveness] {at} sent {sent} bytes");
    });
}

/// All disks become slow in turn, starting with the leader's. The leader must not change.
pub fn disks_that_all_become_slow_cost_no_leader(runner: &Runner) {
    runner.for_each_seed(10, |seed, trace| {
        let (mut world, leader) = start_cluster(seed, Layout::ThreeNodes, trace);
        let leadership = world.common_leader();
        for step in 0..3 {
            world.params.slow_disks.insert((leader.0 - 1 + step) % 3 + 1, 500_000);
            world
                .write_at(leader, put("small", "v"))
                .expect("[liveness] a write needs only one sync");
            world.run_for(Duration::from_millis(300));
        }
        longest_renewal(&mut world, 1, 100, Duration::from_secs(20));
        assert_eq!(world.common_leader(), leadership, "[elections] the leader changed");
    });
}

/// A lagging node must switch to fetching from the other follower when the leader's uplink is slow.
/// There are no writes in the meantime, so the leader does not step down.
pub fn a_slow_source_of_entries_is_replaced(runner: &Runner) {
    const VALUES: u32 = 30;
    runner.for_each_seed(4, |seed, trace| {
        let (mut world, leader) = start_cluster(seed, Layout::ThreeNodes, trace);
        let behind = NodeId(leader.0 % 3 + 1);
        assert!(world.crash_for(behind, 5_000_000), "the node was running");
        for _ in 0..VALUES {
            world
                .write_at(leader, put("large", vec![7; 1_000_000]))
                .expect("two nodes are a quorum");
        }
        world.network.uplink_limits.insert(leader, 250_000);
        // At the leader's rate, each value takes 4 s.
        let (deadline, goal) =
            (world.now() + Duration::from_secs(2) * VALUES, world.applied(leader));
        let has_caught_up = world.run(deadline, |world| world.applied(behind) >= goal);
        assert!(
            has_caught_up,
            "[liveness] {behind} still uses the slow source: {:?}",
            world.statuses()
        );
    });
}

/// A follower receives entries, but cannot apply them. The leader's status must report that.
pub fn the_leader_reports_a_store_that_is_behind_its_log(runner: &Runner) {
    runner.for_each_seed(4, |seed, trace| {
        let (mut world, leader) = start_cluster(seed, Layout::ThreeNodes, trace);
        let follower = NodeId(leader.0 % 3 + 1);
        let driver = world.nodes.get_mut(&follower).and_then(|node| node.driver.as_mut());
        // The follower applies every entry on a background thread, which gets no CPU for 60 s.
        driver.expect("the node is running").set_pacing(1_000, Some(1));
        world.starved_until.insert(follower, world.now_micros() + 60_000_000);
        world.write_at(leader, put("key", "value")).expect("two nodes are a quorum");
        world.run_for(Duration::from_secs(10));
        let status = world.status_at(leader).expect("the node is running");
        let lag = format!("node{} is lagging by more than", follower.0);
        assert!(status.why.contains(&lag) && status.why.contains("behind its log"), "{status:?}");
    });
}
