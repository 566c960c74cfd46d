//! Tests request ids, with which a client can safely retry a write, even in another session.
//!
//! The store keeps the outcomes of the newest `REQUEST_IDS_MAX` ids. From cluster version
//! `TIMED_IDS_VERSION` on, it also keeps every id for at least `REQUEST_ID_KEPT_MIN`, and rejects
//! new ids while it holds `REQUEST_IDS_FULL`. The tests tell whether an id was kept by retrying its
//! write: a kept id returns the original revision, and an evicted id creates a new revision.

use super::{Fixture, delete_if, from_alice, put, put_if, written};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::{Condition, SESSION_WINDOW, SessionId};
use paxos_ssh_core::store::engine::{Batch, Change, Engine, Space};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::sessions::{
    REQUEST_ID_KEPT_MIN, REQUEST_IDS_FULL, REQUEST_IDS_MAX, SESSION_TTL, TIMED_IDS_VERSION,
};
use paxos_ssh_server::disk::engine::MemoryEngine;

/// Builds a write with request id `number` that acknowledges all earlier sequence numbers.
fn put_with_id(session: SessionId, number: u64, sequence: u64) -> Command {
    Command {
        request_id: Some(number.to_string()),
        acknowledged_below: sequence,
        ..from_alice(session, sequence, put("k", "v"))
    }
}

/// Raises the cluster version to the first version in which request ids expire by age.
fn enable_expiry_by_age(fixture: &mut Fixture, session: SessionId, sequence: u64) {
    let raise = from_alice(session, sequence, Operation::RaiseVersion { to: TIMED_IDS_VERSION });
    assert_eq!(fixture.run(&raise), Outcome::ClusterVersion(TIMED_IDS_VERSION));
}

#[test]
fn a_retry_in_another_session_returns_the_original_outcome() {
    let mut fixture = Fixture::new();
    let (first, second) = (fixture.open_session("alice", 1), fixture.open_session("alice", 2));
    let with_id = |session, sequence, value| Command {
        request_id: Some("deploy-7".into()),
        ..from_alice(session, sequence, put("k", value))
    };
    assert_eq!(fixture.run(&with_id(first, 0, "v")), written(1));
    assert_eq!(fixture.run(&with_id(second, 0, "v")), written(1));
    fixture.run(&from_alice(first, 1, Operation::CloseSession));
    assert_eq!(fixture.run(&with_id(second, 1, "v")), written(1));
    let bob = fixture.open_session("bob", 1);
    let other = Command { principal: "bob".into(), ..with_id(bob, 0, "v") };
    // A retry may come through another node, whose session belongs to another principal.
    assert_eq!(fixture.run(&other), written(1));
}

#[test]
fn reusing_a_request_id_for_another_operation_is_rejected() {
    let mut fixture = Fixture::new();
    let (first, second) = (fixture.open_session("alice", 1), fixture.open_session("alice", 2));
    let with_id = |session, sequence, operation| Command {
        request_id: Some("r1".into()),
        ..from_alice(session, sequence, operation)
    };
    assert_eq!(fixture.run(&with_id(first, 0, put("k", "z"))), written(1));
    let others = [
        put("k", "other"),
        put("other", "z"),
        put_if("k", "z", Condition::Revision(1)),
        delete_if("k", Condition::Always),
    ];
    for (sequence, operation) in others.into_iter().enumerate() {
        let reused = with_id(second, sequence as u64, operation);
        assert_eq!(fixture.run(&reused), Outcome::RequestIdReused, "{reused:?}");
        assert_eq!(fixture.run(&reused), Outcome::RequestIdReused, "a duplicate of {reused:?}");
    }
    assert_eq!(fixture.store.view().get(b"k").unwrap().value, "z");
    assert_eq!(fixture.store.view().revision(), 1);
    let retried = with_id(second, 9, put("k", "z"));
    assert_eq!(fixture.run(&retried), written(1), "the id belongs to the first operation");
}

#[test]
fn a_command_that_its_session_rejects_does_not_use_up_its_request_id() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    let with_id = |session| Command {
        request_id: Some("r".into()),
        ..from_alice(session, SESSION_WINDOW as u64, put("k", "v"))
    };
    assert_eq!(fixture.run(&with_id(SessionId(77))), Outcome::SessionUnknown);
    assert_eq!(fixture.run(&with_id(session)), Outcome::WindowFull);
    let acknowledging = Command { acknowledged_below: 1, ..with_id(session) };
    assert_eq!(fixture.run(&acknowledging), written(1));
}

#[test]
fn cluster_version_1_keeps_only_the_newest_request_ids() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    let with_id = |number, sequence| put_with_id(session, number, sequence);
    for number in 0..=REQUEST_IDS_MAX {
        fixture.run(&with_id(number, number));
    }
    let next = REQUEST_IDS_MAX + 1;
    assert_eq!(fixture.run(&with_id(1, next)), written(2), "id 1 is kept");
    let retried = fixture.run(&with_id(0, next + 1));
    assert_eq!(retried, written(next + 1), "id 0 was evicted");
}

#[test]
fn a_request_id_is_kept_for_a_minimum_time_however_many_follow() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    enable_expiry_by_age(&mut fixture, session, 0);
    fixture.now = SESSION_TTL / 2;
    let first_used = fixture.now;
    let later_ids = REQUEST_IDS_MAX + 100;
    for number in 0..=later_ids {
        assert_eq!(fixture.run(&put_with_id(session, number, 1 + number)), written(1 + number));
    }
    let mut sequence = later_ids + 1;
    let mut retry = |fixture: &mut Fixture, number| {
        sequence += 1;
        fixture.run(&put_with_id(session, number, sequence))
    };
    fixture.now = first_used + REQUEST_ID_KEPT_MIN;
    assert_eq!(retry(&mut fixture, 0), written(1), "id 0 is not too old yet");
    // The ids now expire, a few per slot, until only the newest `REQUEST_IDS_MAX` remain.
    fixture.now += 1;
    for _ in 0..100 {
        fixture.apply_empty_slot();
    }
    let revision = fixture.store.revision();
    let first_kept = later_ids + 1 - REQUEST_IDS_MAX;
    let kept = written(1 + first_kept);
    assert_eq!(retry(&mut fixture, first_kept), kept, "the id is among the newest");
    let retried = retry(&mut fixture, first_kept - 1);
    assert_eq!(retried, written(revision + 1), "the id is old and was evicted");
}

#[test]
fn the_age_of_existing_ids_counts_from_when_the_version_was_raised() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    for number in 0..REQUEST_IDS_MAX {
        fixture.run(&put_with_id(session, number, number));
    }
    fixture.now = SESSION_TTL / 2;
    let (raised_at, mut sequence) = (fixture.now, REQUEST_IDS_MAX);
    enable_expiry_by_age(&mut fixture, session, sequence);
    let mut write_with_id = |fixture: &mut Fixture, number| {
        sequence += 1;
        fixture.run(&put_with_id(session, number, sequence))
    };
    for number in 0..10 {
        write_with_id(&mut fixture, REQUEST_IDS_MAX + number);
    }
    fixture.now = raised_at + REQUEST_ID_KEPT_MIN;
    assert_eq!(write_with_id(&mut fixture, 0), written(1));
    fixture.now += 1;
    let revision = fixture.store.revision();
    assert_eq!(write_with_id(&mut fixture, 0), written(revision + 1), "id 0 has expired");
    assert_eq!(write_with_id(&mut fixture, 20), written(21), "the id is among the newest");
}

/// Builds an empty store whose metadata row claims that it holds `count` request ids.
fn store_with_request_ids(count: u64) -> Store<MemoryEngine> {
    const ROWS_VERSION: u8 = 1;
    let [applied, time, revision, digest, keys, sessions] = [0_u64; 6];
    let mut row = vec![ROWS_VERSION];
    for field in [applied, time, revision, digest, keys, sessions, count] {
        row.extend(field.to_be_bytes());
    }
    row.extend(TIMED_IDS_VERSION.to_be_bytes());
    let (key, value) = (Bytes::from_static(b"meta"), Some(Bytes::from(row)));
    let changes = vec![Change { space: Space::Meta, key, value }];
    let mut engine = MemoryEngine::new();
    engine.commit(Batch { applied: Slot(0), changes });
    Store::new(engine)
}

#[test]
fn a_write_with_a_new_id_is_rejected_while_the_table_of_ids_is_full() {
    let mut fixture = Fixture { store: store_with_request_ids(REQUEST_IDS_FULL - 1), now: 0 };
    let session = fixture.open_session("alice", 1);
    assert_eq!(fixture.run(&put_with_id(session, 0, 0)), written(1));
    let rejected = put_with_id(session, 1, 1);
    assert_eq!(fixture.run(&rejected), Outcome::RequestIdsFull);
    assert_eq!(fixture.store.revision(), 1);
    let retry = Command { acknowledged_below: 1, ..put_with_id(session, 0, 2) };
    assert_eq!(fixture.run(&retry), written(1));
    assert_eq!(
        fixture.run(&from_alice(session, 3, put("k", "w"))),
        written(2),
        "a write without an id succeeds"
    );
    // The first id expires, which frees capacity. A duplicate of the rejected command must still be
    // rejected, because the client was told that the write had not been executed.
    fixture.now = REQUEST_ID_KEPT_MIN + 1;
    fixture.apply_empty_slot();
    assert_eq!(fixture.run(&rejected), Outcome::RequestIdsFull);
    assert_eq!(fixture.run(&put_with_id(session, 1, 4)), written(3), "a new attempt succeeds");
}
