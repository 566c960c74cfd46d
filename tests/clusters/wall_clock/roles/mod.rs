//! Tests nodes with a single role or any mix of roles: every node serves clients, the expected
//! failures are tolerated, and no write is lost, duplicated or misreported.
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `PAXOS_TEST_ROLE_SECONDS` | 10 | how long clients write while nodes are killed in turn |
//! | `PAXOS_TEST_DEADLOCKS` | 3 | how often all proposers are restarted at once |
//! | `PAXOS_TEST_HISTORIES` | 1 | how often each fault happens while a history is recorded |

mod kills;
mod losses;
mod serving;

use crate::{history, linearizable, number_from_environment, permit, stable_leader};
use std::time::Duration;
use support::{ALL_ROLES, Cluster, Quorums};

/// An allowance for the round trip on a busy machine, added to a request's timeout.
const ON_THE_WAY: Duration = Duration::from_secs(4);

/// Nine nodes with one role each at most, as in `inventory/local-roles.yaml`.
const APART: [(&str, &str); 9] = [
    ("p1", "proposer"),
    ("p2", "proposer"),
    ("p3", "proposer"),
    ("a1", "acceptor"),
    ("a2", "acceptor"),
    ("a3", "acceptor"),
    ("l1", "learner"),
    ("l2", "learner"),
    ("c1", ""),
];

const PROPOSERS: [&str; 3] = ["p1", "p2", "p3"];
const ACCEPTORS: [&str; 3] = ["a1", "a2", "a3"];
const LEARNERS: [&str; 2] = ["l1", "l2"];

/// Five nodes with all roles and a small quorum for writes, as in `inventory/local-five.yaml`.
const FIVE: [(&str, &str); 5] = [
    ("node1", ALL_ROLES),
    ("node2", ALL_ROLES),
    ("node3", ALL_ROLES),
    ("node4", ALL_ROLES),
    ("node5", ALL_ROLES),
];

#[test]
#[ignore = "long, so .ci/run runs it; see a_cluster_with_separate_roles_passes"]
fn every_node_serves_whatever_its_role() {
    let _permit = permit::timed();
    let cluster = Cluster::start_with(&APART, Quorums::Majority);
    serving::every_node_says_what_it_is(&cluster);
    serving::every_node_takes_and_gives(&cluster);
    serving::long_lists_are_whole(&cluster);
    losses::any_one_node_may_die(&cluster);
    losses::a_leader_and_an_acceptor_may_die(&cluster);
    losses::without_learners_requests_wait(&cluster);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the flexible quorums of the model checker"]
fn a_small_quorum_keeps_writing_but_cannot_elect_a_leader() {
    let _permit = permit::timed();
    let quorums = Quorums::Sizes { phase1: 4, phase2: 2 };
    losses::two_of_five_write_on(&stable_leader::start(&FIVE, quorums));
}

#[test]
#[ignore = "slow, so .ci/run runs it; see a_leader_may_die_hang_or_resign"]
fn writes_happen_once_while_nodes_of_every_role_die() {
    let _permit = permit::timed();
    kills::one_after_the_other();
}

#[test]
#[ignore = "long, so .ci/run runs it; see the simulator, and the other tests of roles"]
fn a_request_outlives_all_proposers() {
    let _permit = permit::ordinary();
    kills::all_proposers_at_once(&Cluster::start_with(&APART, Quorums::Majority));
}

#[test]
#[ignore = "long, so .ci/run runs it; see the simulator, and the other tests of roles"]
fn client_histories_are_linearizable() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&APART, Quorums::Majority);
    let nodes = ["c1", "a1", "l1", "p1", "l2", "p2"];
    let rounds = number_from_environment("PAXOS_TEST_HISTORIES", 1);
    let mut record = history::Clients::record(&cluster, &nodes, |clients| {
        (0..rounds).for_each(|_| kills::disturb(&cluster, clients));
    });
    let events = &mut record.events;
    let unknown = events.iter().filter(|event| event.ended.is_none()).count();
    println!(
        "history: {} operations on {} keys, {unknown} of them with unknown outcome; {} refused",
        events.len(),
        linearizable::by_key(events).len(),
        record.refused
    );
    assert_eq!(linearizable::unexplained(events), Vec::<&str>::new());
    // The checker must reject the same history with one stale read injected.
    let planted = linearizable::plant_stale_read(events).expect("values were read twice");
    assert_eq!(linearizable::unexplained(events), [planted]);
}
