//! Tests that an overloaded leader stays responsive to its peers and to the operator.
//!
//! `PAXOS_TEST_FLOOD_SECONDS` sets how long the overload lasts (5 by default).

use crate::wall_clock::ROUND_TRIP_MAX;
use crate::wall_clock::request_flood::RequestFlood;
use crate::{number_from_environment, permit};
use std::time::{Duration, Instant};
use support::failover::Pauses;
use support::{Cluster, NODES};

#[test]
#[ignore = "long, so .ci/run runs it; see the test of the health endpoints"]
fn a_leader_under_a_flood_of_requests_stays_leader() {
    let _permit = permit::exclusive();
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let ballots =
        || NODES.map(|node| cluster.status(node).expect("the node responds")["ballot"].clone());
    let before = ballots();
    let seconds = number_from_environment("PAXOS_TEST_FLOOD_SECONDS", 5);
    let flood = RequestFlood::start(&cluster, leader);
    let end = Instant::now() + Duration::from_secs(seconds.into());
    let mut health_latencies = Pauses::default();
    while Instant::now() < end {
        let health = cluster.ssh(leader, "paxos health").expect(0);
        health_latencies.add(health.took);
        let status = cluster.ssh(leader, "paxos status -o json").json();
        assert_eq!(status["state"], "leader", "{status}");
    }
    let outcomes = flood.stop();
    println!("{seconds} s of flood: {outcomes:?}");
    println!("{}", health_latencies.line("health of the flooded leader"));
    assert_eq!(ballots(), before, "the flood caused an election");
    assert!(
        outcomes.succeeded > 1000 && outcomes.peak_in_flight > 1000,
        "the flood was too weak: {outcomes:?}"
    );
    assert_eq!(outcomes.unexpected, Vec::<String>::new());
    assert!(health_latencies.longest() < ROUND_TRIP_MAX, "{health_latencies:?}");
    // The cluster must become healthy again after the flood.
    cluster.wait_healthy();
}
