//! Tests a follower on a low-bandwidth link. A burst of writes makes it fall behind, and later
//! writes use 40% of the bandwidth. It can catch up only if each value is sent to it about once.

use super::large_packets::start_cluster;
use crate::runner::Runner;
use crate::scenarios::FOREVER_MICROS;
use crate::trace::Trace;
use crate::world::requests::{TIMEOUT, put};
use std::time::Duration;

const BYTES_PER_SECOND: u64 = 1_000_000;

/// The size of each value. After the burst, one value is written per second.
const VALUE_BYTES: u64 = 400_000;

/// The number of values in the burst, selected by seed. The smaller burst fits in the leader's send
/// queue, and the larger burst overflows it.
const BURSTS: [u64; 2] = [30, 100];

/// The limit on the bytes sent to the follower, as a percentage of the bytes written.
const SENT_PERCENT_MAX: u64 = 120;

/// Runs the catch-up scenario for one seed, and panics on failure.
pub fn schedule(seed: u64, trace: &Trace) {
    let (mut world, [leader, follower, _]) = start_cluster(seed, trace);
    world.network.downlink_limits.insert(follower, BYTES_PER_SECOND);
    let burst = BURSTS[seed as usize % BURSTS.len()];
    let large_put = || put("large", vec![0; VALUE_BYTES as usize]);
    for _ in 0..burst {
        world.write_at(leader, large_put()).expect("the other two nodes are a quorum");
    }
    let refusal = world.read_at(follower).expect_err("the follower is far behind").to_string();
    assert!(refusal.contains("s behind the others); use another node"), "{refusal}");
    // Each second, one new value may use `bytes_per_value` of the link. The deadline is the time
    // that the burst needs with the remaining bandwidth.
    let bytes_per_value = VALUE_BYTES * SENT_PERCENT_MAX / 100;
    let seconds_max = burst * bytes_per_value / (BYTES_PER_SECOND - bytes_per_value) + 1;
    let mut written = burst;
    while world.applied(follower) < world.applied(leader) {
        let seconds = written - burst;
        assert!(
            seconds <= seconds_max,
            "[liveness] {follower} stays behind: {:?}",
            world.statuses()
        );
        world.write_at(leader, large_put()).expect("the other two nodes are a quorum");
        world.run_for(Duration::from_secs(1));
        written += 1;
    }
    let percent = world.network.downlink_bytes[&follower] * 100 / (written * VALUE_BYTES);
    assert!(
        percent <= SENT_PERCENT_MAX,
        "[liveness] {follower} got {percent} % of the bytes written"
    );
    assert_eq!(world.newest_leader(), Some(leader));
}

/// After a burst of writes, the follower must catch up without receiving many values twice.
pub fn each_value_crosses_a_thin_line_about_once(runner: &Runner) {
    runner.for_each_seed(BURSTS.len() as u64, schedule);
}

/// The leader crashes after both followers have accepted a large value, and their links then become
/// very slow. The value may be sent only twice: in a promise, and in the new leader's proposal.
pub fn large_promise(seed: u64, trace: &Trace) {
    const BYTES_PER_SECOND: u64 = 100_000;
    const VALUE_BYTES: u64 = 1_000_000;
    let (mut world, [leader, first, second]) = start_cluster(seed, trace);
    world.write_at(leader, put("small", "v")).expect("the cluster is healthy");
    // Drop the followers' votes, so that the leader never learns that the value is chosen.
    [first, second].into_iter().for_each(|follower| world.network.cut((follower, leader)));
    world.send_write(leader, put("large", vec![0; VALUE_BYTES as usize]), None, TIMEOUT);
    world.run_for(Duration::from_millis(50));
    let chosen = world.applied(first);
    world.network.downlink_limits.extend([(first, BYTES_PER_SECOND), (second, BYTES_PER_SECOND)]);
    assert!(world.crash_for(leader, FOREVER_MICROS), "the node was running");
    let bytes_max = 2 * VALUE_BYTES * SENT_PERCENT_MAX / 100;
    let deadline = world.now() + Duration::from_secs(bytes_max / BYTES_PER_SECOND);
    let is_chosen = world.run(deadline, |world| world.applied(first) > chosen);
    assert!(is_chosen, "[liveness] the value is not chosen: {:?}", world.statuses());
    let bytes: u64 = world.network.downlink_bytes.values().sum();
    assert!(bytes <= bytes_max, "[liveness] {bytes} bytes were sent");
}

/// A candidate must wait for a promise that takes ten seconds to arrive, and not request it again.
pub fn a_campaign_waits_for_a_large_promise(runner: &Runner) {
    runner.for_each_seed(10, large_promise);
}
