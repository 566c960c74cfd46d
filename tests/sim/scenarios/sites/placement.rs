//! Tests automatic leader placement: when leadership moves to a node with lower latency, and when
//! it stays.
//!
//! In each test, `nodes[0]` is the first leader. Round-trip times are in milliseconds, and are
//! given as a function of two indexes into `nodes`, `low < high`. The last argument of
//! `leader_after_load` is in seconds.

use super::{MEASURED_AFTER, set_round_trips, start_with_latency};
use crate::checks::Machine;
use crate::runner::Runner;
use crate::world::World;
use crate::world::params::{LARGE_VALUE_SEGMENT_BYTES, NodeRoles, Params};
use crate::world::requests::{Pending, TIMEOUT, put};
use paxos_ssh_server::config::autopilot::AutopilotSettings;
use paxos_ssh_server::config::leader::LeaderSettings;
use paxos_ssh_server::node::state::events::{Event, Transfer};
use std::time::Duration;

const SEEDS: u64 = 3;

/// The values of the setting `leader.moves`.
const MOVES_ON: bool = true;
const MOVES_OFF: bool = false;

/// Returns round-trip times in which the node at `index` is far from all others.
fn far_node(index: usize) -> impl Fn(usize, usize) -> u64 {
    move |low, high| if low == index || high == index { 150 } else { 20 }
}

/// Sends writes and reads to `nodes` for `seconds`, and returns the leader afterwards. Panics if a
/// request fails.
fn leader_after_load(world: &mut World, nodes: &[Machine], seconds: u64) -> Machine {
    let end = world.now() + Duration::from_secs(seconds);
    while world.now() < end {
        for at in nodes {
            world.write_at(*at, put("k", "")).expect("[liveness] no node has failed");
            world.read_at(*at).expect("[liveness] no node has failed");
        }
        world.run_for(Duration::from_millis(100));
    }
    world.newest_leader().expect("[liveness] no node has failed")
}

/// Asserts that every node's explanation of the leader's placement contains `expected`.
fn assert_placement_text(world: &World, expected: &str) {
    for node in world.nodes.values() {
        let text = node.driver.as_ref().unwrap().placement_text().unwrap_or_default();
        assert!(text.contains(expected), "{} reports {text:?}, which lacks {expected:?}", node.id);
    }
}

/// Requests a leadership transfer at the node `at`, and returns the new leader. Without `to`, the
/// leader chooses its successor.
fn transfer(world: &mut World, at: Machine, to: Option<Machine>) -> Machine {
    let ((pending, reply), deadline) = (Pending::new(), world.deadline_in(at, TIMEOUT));
    world.deliver_event(at, Event::Transfer(Transfer { to, deadline, reply }));
    pending.wait(world).expect("[liveness] no node has failed")
}

/// Applies the leader placement settings, with each node in its own zone. `zone` is the node whose
/// zone is preferred.
fn configure(world: &mut World, nodes: &[Machine], moves: bool, zone: Option<Machine>) {
    let mut leader = LeaderSettings::default();
    (leader.moves, leader.zone) = (moves, zone.map(|id| id.to_string()).unwrap_or_default());
    for at in nodes {
        let zones = nodes.iter().map(|id| (format!("node{}", id.0), id.to_string())).collect();
        world.deliver_event(
            *at,
            Event::Autopilot(AutopilotSettings { zones, ..Default::default() }),
        );
        world.deliver_event(*at, Event::Leader(leader.clone()));
    }
}

pub fn the_leader_leaves_the_worst_site_after_a_minute(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        // Each case: the cluster size, the number of nodes that get requests, and the maximum
        // jitter.
        for (count, busy, delay_max_micros) in [(3, 3, 500), (3, 0, 500), (5, 2, 10_000)] {
            let params = Params { delay_max_micros, ..Params::fault_free(count) };
            let (mut world, nodes) = start_with_latency(seed, params, trace, far_node(0));
            let busy = &nodes[nodes.len() - busy..];
            assert_eq!(leader_after_load(&mut world, busy, 59), nodes[0]);
            assert_ne!(leader_after_load(&mut world, busy, 60), nodes[0]);
            // The explanation compares the latency with that under the old leader.
            assert_placement_text(&world, &format!("ms under node{}", nodes[0].0));
        }
    });
}

pub fn the_leader_follows_the_requests_once_in_ten_minutes(runner: &Runner) {
    runner.for_each_seed(1, |seed, trace| {
        let (mut world, nodes) = start_with_latency(seed, Params::fault_free(5), trace, |_, _| 50);
        assert_eq!(leader_after_load(&mut world, &nodes[1..2], 120), nodes[1]);
        // The load moves to another node. The leader follows ten minutes after its last move.
        assert_eq!(leader_after_load(&mut world, &nodes[2..3], 530), nodes[1]);
        assert_eq!(leader_after_load(&mut world, &nodes[2..3], 70), nodes[2]);
    });
}

pub fn without_a_lasting_gain_the_leader_stays_for_half_an_hour(runner: &Runner) {
    runner.for_each_seed(1, |seed, trace| {
        // The cases: heavy jitter, equidistant sites, and a single site in which the leader is
        // slightly further away than the other nodes.
        for (count, delay_max_micros, far, near) in
            [(3, 40_000, 10, 10), (5, 500, 100, 100), (3, 500, 4, 0)]
        {
            let params = Params { delay_max_micros, ..Params::fault_free(count) };
            let round_trip = |low, _| if low == 0 { far } else { near };
            let (mut world, nodes) = start_with_latency(seed, params, trace, round_trip);
            let before = world.common_leader();
            for _ in 0..3 {
                leader_after_load(&mut world, &nodes, 570);
                // Raise the leader's latency, but too briefly to trigger a move.
                set_round_trips(&mut world, &nodes, |low, high| {
                    if low == 0 { 100 } else { round_trip(low, high) }
                });
                leader_after_load(&mut world, &nodes, 30);
                set_round_trips(&mut world, &nodes, round_trip);
            }
            assert_eq!(world.common_leader(), before);
        }
    });
}

pub fn a_leader_that_an_operator_named_stays_until_the_next_election(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, nodes) =
            start_with_latency(seed, Params::fault_free(3), trace, far_node(1));
        world.run_for(MEASURED_AFTER);
        transfer(&mut world, nodes[seed as usize % 3], Some(nodes[1]));
        assert_eq!(leader_after_load(&mut world, &nodes, 150), nodes[1]);
        assert_placement_text(&world, "an operator chose it");
        // After another election, the leader may be moved again.
        let next = transfer(&mut world, nodes[1], None);
        set_round_trips(&mut world, &nodes, far_node(if next == nodes[0] { 0 } else { 2 }));
        assert_ne!(leader_after_load(&mut world, &nodes, 120), next);
    });
}

pub fn settings_keep_the_leader_or_bring_it_to_a_zone(runner: &Runner) {
    runner.for_each_seed(1, |seed, trace| {
        let (mut world, nodes) =
            start_with_latency(seed, Params::fault_free(3), trace, far_node(0));
        // The leader stays at its distant site if moves are off, or if its zone is preferred.
        configure(&mut world, &nodes, MOVES_OFF, Some(nodes[1]));
        assert_eq!(leader_after_load(&mut world, &nodes, 120), nodes[0]);
        configure(&mut world, &nodes, MOVES_ON, Some(nodes[0]));
        assert_eq!(leader_after_load(&mut world, &nodes, 120), nodes[0]);
        // It moves to the preferred zone even if that gains no latency.
        set_round_trips(&mut world, &nodes, |_, _| 0);
        configure(&mut world, &nodes, MOVES_ON, Some(nodes[2]));
        assert_eq!(leader_after_load(&mut world, &nodes, 120), nodes[2]);
        assert_placement_text(&world, "leader.zone");
    });
}

pub fn a_leader_that_resigns_picks_the_best_placed_node(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        for (far, near) in [(1, 2), (2, 1)] {
            let (mut world, nodes) =
                start_with_latency(seed, Params::fault_free(3), trace, far_node(far));
            world.run_for(2 * MEASURED_AFTER);
            assert_eq!(transfer(&mut world, nodes[0], None), nodes[near]);
        }
    });
}

/// The preferred node steps down because its link is throttled or loses large packets. Leadership
/// must return to that node only after the link has recovered.
pub fn the_leader_returns_to_a_node_that_gave_way_only_when_its_line_is_good(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        for is_throttled in [false, true] {
            let params = Params {
                bytes_per_second: Some(100_000_000),
                segment_bytes: LARGE_VALUE_SEGMENT_BYTES,
                ..Params::fault_free(3)
            };
            let (mut world, nodes) = start_with_latency(seed, params, trace, |_, _| 10);
            configure(&mut world, &nodes, MOVES_ON, Some(nodes[0]));
            if is_throttled {
                world.network.uplink_limits.insert(nodes[0], 100_000);
            } else {
                world.network.loses_large_packets.extend(nodes.iter().map(|to| (nodes[0], *to)));
            }
            world.send_write(nodes[1], put("big", vec![7; 1 << 19]), None, 4 * TIMEOUT);
            world.run_for(4 * TIMEOUT);
            for _ in 0..20 {
                assert_ne!(
                    leader_after_load(&mut world, &nodes[1..], 10),
                    nodes[0],
                    "throttled: {is_throttled}"
                );
            }
            world.network.remove_bandwidth_limits();
            world.network.loses_large_packets.clear();
            assert_eq!(
                leader_after_load(&mut world, &nodes, 200),
                nodes[0],
                "throttled: {is_throttled}"
            );
        }
    });
}

/// Moving the leader to the voter next to the learner would gain nothing. The learner needs the
/// votes of both that voter and the current leader, whichever of the two leads.
pub fn writes_at_a_learner_beside_a_voter_move_no_leader(runner: &Runner) {
    runner.for_each_seed(1, |seed, trace| {
        let params = Params {
            roles: vec![NodeRoles::ALL, NodeRoles::ALL, NodeRoles::ALL, NodeRoles::LEARNER],
            ..Params::fault_free(3)
        };
        let round_trip = |low, high| if (low, high) == (1, 3) { 0 } else { 100 };
        let (mut world, nodes) = start_with_latency(seed, params, trace, round_trip);
        while world.now() < Duration::from_secs(120) {
            world.write_at(nodes[3], put("k", "")).expect("[liveness] no node has failed");
        }
        assert_eq!(world.newest_leader(), Some(nodes[0]));
    });
}

/// Returns the round-trip times of two sites with two nodes each, and a distant fifth node.
fn two_sites(low: usize, high: usize) -> u64 {
    match (low / 2, high / 2) {
        (_, 2) => 100,
        (one, other) if one == other => 0,
        _ => 60,
    }
}

/// The second site gets about 2,000 writes within at most 45 s. The site of the leader gets one
/// write per second.
pub fn a_burst_of_requests_moves_no_leader(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, nodes) = start_with_latency(seed, Params::fault_free(5), trace, two_sites);
        // The burst lasts from 4 to 45 s, depending on the seed.
        let (before, seconds) = (world.common_leader(), 45 - seed * 17 % 42);
        for second in 0..100 {
            let is_burst = (10..10 + seconds).contains(&second);
            for _ in 0..if is_burst { 2000 / seconds } else { 0 } {
                world.send_write(nodes[2], put("job", ""), None, TIMEOUT);
            }
            world.send_write(nodes[0], put("steady", ""), None, TIMEOUT);
            world.run_for(Duration::from_secs(1));
        }
        assert_eq!(world.common_leader(), before, "a burst of {seconds} s");
    });
}

/// Delays a quarter of the round trips on some links, as retransmissions or queues do. In the first
/// case, the delays hide the gain of a move. In the second, only the delays suggest a gain. The
/// leader must stay in both.
pub fn slow_tails_can_prevent_a_move_but_cannot_cause_one(runner: &Runner) {
    runner.for_each_seed(1, |seed, trace| {
        // Each case: the round trip to the leader, and the pairs of nodes whose link is delayed.
        for (to_leader, delayed) in [(150, vec![(1, 2)]), (20, vec![(0, 1), (0, 2)])] {
            let round_trip = |low, _| if low == 0 { to_leader } else { 20 };
            let (mut world, nodes) =
                start_with_latency(seed, Params::fault_free(3), trace, round_trip);
            for _ in 0..25 {
                for (extra, seconds) in [(0, 3), (120, 1)] {
                    set_round_trips(&mut world, &nodes, |low, high| {
                        round_trip(low, high)
                            + if delayed.contains(&(low, high)) { extra } else { 0 }
                    });
                    assert_eq!(leader_after_load(&mut world, &nodes[1..2], seconds), nodes[0]);
                }
            }
        }
    });
}

pub fn a_move_that_slows_requests_is_reverted_and_not_repeated(runner: &Runner) {
    runner.for_each_seed(1, |seed, trace| {
        let (mut world, nodes) = start_with_latency(
            seed,
            Params::fault_free(3),
            trace,
            |low, _| if low == 0 { 30 } else { 0 },
        );
        let busy = &nodes[1..2];
        // The leader moves to the site of the two other nodes.
        assert!((0..90).any(|_| leader_after_load(&mut world, busy, 1) != nodes[0]));
        leader_after_load(&mut world, busy, 6);
        assert_placement_text(&world, "estimated");
        // Requests become slower than before the move, so the leader moves back.
        set_round_trips(&mut world, &nodes, |_, _| 60);
        assert_ne!(leader_after_load(&mut world, busy, 45), nodes[0]);
        assert_eq!(leader_after_load(&mut world, busy, 20), nodes[0]);
        assert_placement_text(&world, "moved back");
        // Both nodes of the other site now promise a gain again.
        set_round_trips(&mut world, &nodes, |low, _| if low == 0 { 30 } else { 0 });
        assert_eq!(leader_after_load(&mut world, &[], 620), nodes[0]);
    });
}

/// The node with the clients loses its link to the leader, in one or both directions. Leadership
/// must move to the third node, which relays between them.
pub fn the_leader_moves_towards_clients_that_it_has_no_link_to(runner: &Runner) {
    runner.for_each_seed(SEEDS, |seed, trace| {
        let (mut world, nodes) = start_with_latency(seed, Params::fault_free(3), trace, |_, _| 40);
        world.run_for(MEASURED_AFTER);
        let links = [(nodes[0], nodes[2]), (nodes[2], nodes[0])];
        let cut = [&links[..], &links[..1]][seed as usize % 2];
        cut.iter().for_each(|link| world.network.cut(*link));
        world.run_for(TIMEOUT);
        assert_eq!(leader_after_load(&mut world, &nodes[2..], 75), nodes[1], "{cut:?}");
        assert_eq!(leader_after_load(&mut world, &nodes[2..], 65), nodes[1]);
        assert_placement_text(&world, "the measured request latency is");
    });
}
