//! Pins the store's digest, a hash of all changes to its rows, for fixed sequences of commands.

use super::{Fixture, delete_if, from_alice, put, put_if};
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::sessions::SESSION_TTL;

/// Guards against accidental changes to the digest or the row format. Nodes of different versions
/// compare digests and exchange rows in snapshots.
#[test]
fn the_digest_of_a_short_history_never_changes() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    fixture.apply_empty_slot();
    let with_id = Command { request_id: Some("r".into()), ..from_alice(session, 0, put("k", "v")) };
    fixture.run(&with_id);
    fixture.now = 5;
    fixture.run(&Command {
        acknowledged_below: 1,
        ..from_alice(session, 1, delete_if("k", Condition::Always))
    });
    assert_eq!(fixture.store.digest(), 8_531_294_432_610_368_526);
}

/// Until the cluster version is raised above 1, nodes of the first release may run alongside newer
/// nodes and compare digests with them. The expected digests come from the first release.
#[test]
fn at_cluster_version_1_digests_match_those_of_the_first_release() {
    let mut fixture = Fixture::new();
    let mut sessions = vec![fixture.open_session("alice", 1), fixture.open_session("alice", 2)];
    let mut digests = Vec::new();
    // A linear congruential generator, so that no dependency update can change the commands.
    let mut state = 7_u64;
    let mut random_below = |below: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    for sequence in 0..100_000 {
        fixture.now += random_below(1_000_000);
        let session = sessions[random_below(2) as usize];
        let (key, value) = (format!("k{}", random_below(500)), format!("v{}", random_below(9)));
        let condition = match random_below(8) {
            0 => Condition::Absent,
            1 => Condition::Value(format!("v{}", random_below(9)).into()),
            2 => Condition::Revision(random_below(sequence + 1)),
            _ => Condition::Always,
        };
        let operation = match random_below(20) {
            0..4 => delete_if(&key, condition),
            // Only a raise to 2 would succeed, so the version stays at 1.
            4 => Operation::RaiseVersion { to: [0, 1, 3][random_below(3) as usize] },
            _ => put_if(&key, &value, condition),
        };
        // Nearly every write has a unique request id, so that many ids are evicted.
        let number = if random_below(50) == 0 { random_below(sequence + 1) } else { sequence };
        fixture.run(&Command {
            acknowledged_below: sequence.saturating_sub(random_below(20)),
            request_id: (random_below(10) > 0).then(|| number.to_string()),
            ..from_alice(session, sequence, operation)
        });
        if sequence % 10_000 == 9_999 {
            digests.push(fixture.store.digest());
            fixture.now += random_below(SESSION_TTL);
            sessions = vec![
                fixture.open_session("alice", sequence.into()),
                fixture.open_session("alice", 2),
            ];
        }
    }
    assert_eq!(fixture.store.cluster_version(), 1);
    let first_release = [
        1_213_064_720_481_066_491,
        1_012_694_606_946_380_396,
        14_973_230_480_174_871_788,
        13_985_467_849_449_494_858,
        3_484_949_272_855_021_278,
        16_860_791_537_343_491_207,
        3_612_411_140_518_760_148,
        14_944_849_149_867_713_231,
        17_434_454_458_509_667_682,
        8_995_732_857_595_247_079,
    ];
    assert_eq!(digests, first_release);
}
