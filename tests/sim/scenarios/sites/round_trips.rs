//! Tests how many round trips a request takes on high-latency links, where a follower may learn
//! that a slot is chosen before the leader does.

use super::{MEASURED_AFTER, set_round_trips, start_with_latency};
use crate::checks::{Machine, violated};
use crate::runner::Runner;
use crate::trace::Trace;
use crate::world::World;
use crate::world::params::Params;
use crate::world::requests::{TIMEOUT, put};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_server::node::observe::status::Health;
use std::time::Duration;
use support::random::Random;

const ROUND_TRIP_MILLIS: u64 = 100;

/// Sends a write every `interval`, to each node in turn. Returns the highest latency, in round
/// trips.
fn slowest_write(world: &mut World, nodes: &[Machine], interval: Duration) -> f64 {
    // Warm up, because a node's first write must also open its session.
    for at in nodes {
        world.write_at(*at, put("k", "")).expect("[liveness] no fault is active");
    }
    let (mut pending, mut slowest) = (Vec::new(), Duration::ZERO);
    for at in nodes.iter().cycle().take(100) {
        pending.push((world.now(), world.send_write(*at, put("k", ""), None, TIMEOUT)));
        world.run(world.now() + interval, |world| {
            slowest = pending.iter().map(|(sent, _)| world.now() - *sent).fold(slowest, Ord::max);
            pending.retain(|(_, write)| write.take().map(Result::unwrap).is_none());
            false
        });
    }
    slowest.as_millis() as f64 / ROUND_TRIP_MILLIS as f64
}

/// Among three nodes, a follower's own vote and the leader's vote are a quorum, so the follower
/// need not wait for the leader's confirmation. A second round trip is needed with five nodes.
pub fn a_write_takes_one_round_trip_where_two_votes_are_a_quorum(runner: &Runner) {
    runner.for_each_seed(3, |seed, trace| {
        // Each case: the cluster size, the milliseconds between writes, and the round trips.
        for (count, interval, expected) in [(3, 70, 1.0), (5, 70, 2.0), (3, 7, 1.0)] {
            let params = Params::fault_free(count);
            let (mut world, nodes) =
                start_with_latency(seed, params, trace, |_, _| ROUND_TRIP_MILLIS);
            world.run_for(MEASURED_AFTER);
            let round_trips = slowest_write(&mut world, &nodes, Duration::from_millis(interval));
            let case = format!("{count} nodes, a write each {interval} ms");
            assert!(
                (expected..expected + 0.15).contains(&round_trips),
                "{case}: {round_trips} round trips"
            );
        }
    });
}

/// The link between the leader and a follower is cut in one or both directions, so another node
/// relays their messages. That may add only one round trip to a write.
pub fn a_relay_costs_one_hop_each_way(runner: &Runner) {
    runner.for_each_seed(3, |seed, trace| {
        // Each case: the cluster size, and the round trips of a write without a relay.
        for (count, direct) in [(3, 1.0), (5, 2.0)] {
            // `directions` selects the link from the leader, the link to the leader, or both.
            for directions in [0..1, 1..2, 0..2] {
                // The simulator reports delivery receipts only for links that have a bandwidth.
                let params =
                    Params { bytes_per_second: Some(100_000_000), ..Params::fault_free(count) };
                let (mut world, nodes) =
                    start_with_latency(seed, params, trace, |_, _| ROUND_TRIP_MILLIS);
                let (leader, follower) = (nodes[0], nodes[1]);
                let cuts = &[(leader, follower), (follower, leader)][directions];
                world.run_for(MEASURED_AFTER);
                cuts.iter().for_each(|link| world.network.cut(*link));
                world.run_for(MEASURED_AFTER);
                let round_trips = slowest_write(&mut world, &[follower], Duration::from_millis(70));
                assert!(
                    round_trips < direct + 1.15,
                    "{count} nodes without {cuts:?}: {round_trips} round trips"
                );
                let status = world.status_at(follower).expect("the node is running");
                assert!(status.health == Health::Degraded && status.relay.is_some(), "{status:?}");
                cuts.iter().for_each(|link| world.network.restore(*link));
                world.run_for(TIMEOUT);
                let status = world.status_at(follower).expect("the node is running");
                assert_eq!((status.health, status.relay), (Health::Healthy, None));
            }
        }
    });
}

/// A follower acknowledges a write before any follower's vote has reached the leader. A later read
/// at another node must still see the write.
pub fn read_after_an_early_response(seed: u64, trace: &Trace) {
    // The reader is the leader, and then the other follower.
    for reader in [0, 2] {
        let (mut world, nodes) =
            start_with_latency(seed, Params::fault_free(3), trace, |_, _| ROUND_TRIP_MILLIS);
        let (leader, writer, reader) = (nodes[0], nodes[1], nodes[reader]);
        world.write_at(writer, put("k", "old")).expect("[liveness] no fault is active");
        world.run_for(MEASURED_AFTER);
        // No vote reaches the leader in time: one follower syncs slowly, and the other is cut off.
        world.params.slow_disks.insert(nodes[2].0, 400_000);
        let write = world.send_write(writer, put("k", "new"), None, TIMEOUT);
        world.run_for(Duration::from_millis(ROUND_TRIP_MILLIS / 2));
        world.network.cut((writer, leader));
        write.wait(&mut world).expect("[liveness] two votes are a quorum");
        let written = world.applied(writer);
        assert!(world.applied(leader) < written, "the follower did not learn first");
        world.read_at(reader).expect("[liveness] a quorum answers the leader");
        if world.applied(reader) < written {
            violated("linearizable", &format!("{reader} serves a read before {written:?}"));
        }
    }
}

pub fn a_read_sees_a_write_that_the_leader_does_not_know_chosen(runner: &Runner) {
    runner.for_each_seed(5, read_after_an_early_response);
}

/// Returns whether a voter knows of more chosen slots than its leader does.
fn is_a_follower_ahead(world: &World) -> bool {
    let replica = |id| world.nodes.get(&id)?.driver.as_ref()?.replica();
    let Some(leader) = world.newest_leader().and_then(replica) else { return false };
    let followers =
        leader.governing().acceptors().filter_map(replica).map(|follower| follower.status());
    let leader = leader.status();
    let known =
        followers.filter(|status| status.ballot == leader.ballot).map(|status| status.chosen).max();
    known.unwrap_or(Slot(0)) > leader.chosen
}

/// The situations that one simulation reached.
pub struct Coverage {
    /// A follower learned that a slot was chosen before the leader did.
    learned_first: bool,
    /// The membership changed after that.
    members_changed: bool,
}

/// Runs a simulation with random faults on high-latency links. Even seeds also change the
/// membership or replace voters.
pub fn history(seed: u64, trace: &Trace) -> Coverage {
    let random = &mut Random::new(seed);
    // A follower can learn first only if its own vote and the leader's vote are a quorum.
    let is_suitable = |params: &Params| {
        params.phase2 == 2
            && params.member_changes.is_some() == seed.is_multiple_of(2)
            && params
                .roles
                .iter()
                .filter(|roles| roles.proposes && roles.accepts && roles.learns)
                .count()
                >= 2
    };
    let params = std::iter::repeat_with(|| Params::draw(random))
        .find(is_suitable)
        .expect("the draws never end");
    let mut world = World::new(seed, params, trace);
    let nodes: Vec<Machine> = world.nodes.keys().copied().collect();
    let millis: Vec<u64> = nodes.iter().map(|_| random.between(2, 15)).collect();
    set_round_trips(&mut world, &nodes, |low, high| millis[low] + millis[high]);
    let learned_first = world.run(Duration::from_secs(8), |world| is_a_follower_ahead(world));
    let members = world.checks.members.newest().1.number;
    if learned_first {
        world.run_faults();
    }
    world.heal_and_check();
    let members_changed = learned_first && world.checks.members.newest().1.number > members;
    Coverage { learned_first, members_changed }
}

pub fn followers_learn_first_among_random_faults(runner: &Runner) {
    let all = runner.for_each_seed(100, history);
    let first = all.iter().filter(|run| run.learned_first).count();
    let changed = all.iter().filter(|run| run.members_changed).count();
    println!("a follower learned first in {first} of {} histories", all.len());
    println!("the members changed after that in {changed}");
    assert!(
        all.len() < 100 || (first * 3 > all.len() && changed * 20 > all.len()),
        "too few simulations reach these situations"
    );
}
