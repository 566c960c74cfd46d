//! A follower behind a thin line. A burst leaves it behind, and the writes then use two fifths of
//! the line. It gets level only if each value crosses the line about once.

use super::large_packets::cluster;
use crate::runner::Runner;
use crate::tape::Tape;
use crate::world::requests::put;
use std::time::Duration;

const BYTES_PER_SECOND: u64 = 1_000_000;

/// One is written in each second after the burst.
const VALUE_BYTES: u64 = 400_000;

/// Values of a burst, by seed: the leader's queue for the line holds the first and not the second.
const BURSTS: [u64; 2] = [30, 100];

/// Of the bytes written, in percent.
const RECEIVED_MAX: u64 = 120;

pub fn schedule(seed: u64, tape: &Tape) {
    let (mut world, [leader, follower, _]) = cluster(seed, tape);
    world.network.thin_lines.insert(follower, BYTES_PER_SECOND);
    let burst = BURSTS[seed as usize % BURSTS.len()];
    let large = || put("large", vec![0; VALUE_BYTES as usize]);
    for _ in 0..burst {
        world.write_at(leader, large()).expect("the other two are a quorum");
    }
    // With the most that it may receive for each value.
    let cost = VALUE_BYTES * RECEIVED_MAX / 100;
    let seconds_max = burst * cost / (BYTES_PER_SECOND - cost) + 1;
    let mut written = burst;
    while world.applied(follower) < world.applied(leader) {
        let seconds = written - burst;
        assert!(
            seconds <= seconds_max,
            "[liveness] {follower} stays behind: {:?}",
            world.statuses()
        );
        world.write_at(leader, large()).expect("the other two are a quorum");
        world.rest(Duration::from_secs(1));
        written += 1;
    }
    let percent = world.network.thin_line_bytes[&follower] * 100 / (written * VALUE_BYTES);
    assert!(percent <= RECEIVED_MAX, "[liveness] {follower} got {percent} % of what was written");
    assert_eq!(world.newest_leader(), Some(leader));
}

pub fn each_value_crosses_a_thin_line_about_once(runner: &Runner) {
    runner.for_each_seed(BURSTS.len() as u64, schedule);
}
