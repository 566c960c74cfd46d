//! A status report for the unit tests of several crates.

use crate::command::show::report::{
    BallotReport, JsonId, MemberReport, QuorumReport, StatusReport, UnreachableMember,
};

/// Returns the status of the leader of three nodes, one of which is down. It is `#[inline]` so that
/// only the tests that call it compile it.
#[inline]
pub fn sample() -> StatusReport {
    StatusReport {
        cluster: "local".into(),
        cluster_id: Some("00000000000000000000000000abcdef".into()),
        node: "node1".into(),
        id: JsonId(1),
        roles: vec!["proposer".into(), "acceptor".into(), "learner".into()],
        state: "leader".into(),
        leader: Some("node1".into()),
        ballot: BallotReport { number: JsonId(301), counter: 3, proposer: 1 },
        chosen_slot: 121,
        applied_slot: 120,
        durable_slot: 7,
        revision: Some(57),
        quorum: QuorumReport {
            phase1: 2,
            phase2: 2,
            acceptors: 3,
            reachable: 2,
            unreachable_members: vec![UnreachableMember {
                name: "node3".into(),
                since_seconds: Some(73.0),
                error: Some("connection refused".into()),
            }],
        },
        voteless: Vec::new(),
        members: vec![
            member("node1", 1, "up"),
            member("node2", 2, "up"),
            member("node3", 3, "down"),
        ],
        health: "degraded".into(),
        why: "node3 cannot be reached".into(),
        next: "start node3".into(),
        stalled: Vec::new(),
        bundle: None,
        certificates: None,
        http: None,
        snapshot: None,
        snapshot_transfer: None,
        store: None,
        log_first_slot: 1,
        stores_differing: Vec::new(),
        autopilot: None,
        age_seconds: 0.01,
        uptime_seconds: 3725.0,
        version: "0.1.0".into(),
        cluster_version: Some(1),
        cluster_versions: (1, 1),
        access: None,
        last_backup: None,
        relay: None,
        margin: None,
        placement: None,
        coordination: None,
        vote_wait: None,
        differing_history_slot: None,
    }
}

#[inline]
fn member(name: &str, id: u64, state: &str) -> MemberReport {
    MemberReport {
        name: name.to_owned(),
        id: JsonId(id),
        roles: vec!["proposer".into(), "acceptor".into(), "learner".into()],
        address: format!("127.0.0.1:710{id}"),
        state: state.to_owned(),
        rtt_seconds: (id == 2).then_some(0.000_180),
        chosen_slot: Some(121),
        applied_slot: (id == 1).then_some(120),
        last_heard_seconds: Some(if state == "up" { 0.02 } else { 73.0 }),
        gossip: None,
    }
}
