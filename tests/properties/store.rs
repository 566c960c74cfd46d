//! Tests the rules of the store individually, and compares the store with a naive model.

use bytes::Bytes;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::internal::store::{Command, Operation, apply};
use paxos_ssh::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh::store::bundles::{BUNDLES_MAX, BUNDLES_VERSION};
use paxos_ssh::store::command::{Condition, SESSION_WINDOW, SessionId};
use paxos_ssh::store::engine::{Batch, Change, Engine, ReadEngine, Space};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::store::request::Request;
use paxos_ssh::store::sessions::{
    REQUEST_ID_KEPT_MIN, REQUEST_IDS_FULL, REQUEST_IDS_MAX, SESSION_TTL, SESSIONS_MAX,
    TIMED_IDS_VERSION,
};
use paxos_ssh::store::{KeyValue, Store, has_layout};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::Bound;

/// A store and a clock, with helpers that apply commands in consecutive slots.
struct Fed {
    store: Store<MemoryEngine>,
    now: u64,
}

impl Fed {
    fn new() -> Fed {
        Fed { store: Store::new(MemoryEngine::new()), now: 0 }
    }

    fn apply(&mut self, command: Option<&Command>) -> Option<Outcome> {
        let slot = self.store.applied().next();
        apply(&mut self.store, slot, ClusterTime(self.now), command.cloned())
    }

    fn run(&mut self, command: &Command) -> Outcome {
        self.apply(Some(command)).expect("a command has an outcome")
    }

    /// Raises the cluster version to the first version in which request ids expire by age.
    fn raise(&mut self, session: SessionId, sequence: u64) {
        let raise = alice(session, sequence, Operation::RaiseVersion { to: TIMED_IDS_VERSION });
        assert_eq!(self.run(&raise), Outcome::ClusterVersion(TIMED_IDS_VERSION));
    }

    fn open(&mut self, principal: &str, nonce: u128) -> SessionId {
        match self.run(&open(principal, nonce)) {
            Outcome::SessionOpened(id) => id,
            other => panic!("the session did not open: {other:?}"),
        }
    }

    fn get(&self, key: &str) -> Option<KeyValue> {
        self.store.view().get(key.as_bytes())
    }
}

fn open(principal: &str, nonce: u128) -> Command {
    command(SessionId::NONE, 0, principal, Operation::OpenSession { nonce })
}

fn command(session: SessionId, sequence: u64, principal: &str, operation: Operation) -> Command {
    let principal = principal.to_owned();
    let (acknowledged_below, request_id) = (0, None);
    Command {
        session,
        sequence,
        acknowledged_below,
        principal,
        requester: None,
        request_id,
        operation,
    }
}

fn put_if(key: &str, value: &str, condition: Condition) -> Operation {
    Operation::put(key.to_owned().into(), value.to_owned().into(), condition)
}

fn put(key: &str, value: &str) -> Operation {
    put_if(key, value, Condition::Always)
}

fn delete_if(key: &str, condition: Condition) -> Operation {
    Operation::delete(key.to_owned().into(), condition)
}

fn alice(session: SessionId, sequence: u64, operation: Operation) -> Command {
    command(session, sequence, "alice", operation)
}

#[test]
fn revisions_count_changes_and_versions_count_puts() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    assert_eq!(fed.store.revision(), 0);
    assert_eq!(fed.run(&alice(id, 0, put("k", "one"))), Outcome::Written { revision: 1 });
    assert_eq!(fed.run(&alice(id, 1, put("other", "x"))), Outcome::Written { revision: 2 });
    assert_eq!(fed.run(&alice(id, 2, put("k", "two"))), Outcome::Written { revision: 3 });
    let expected =
        KeyValue { value: "two".into(), create_revision: 1, mod_revision: 3, version: 2 };
    assert_eq!(fed.get("k"), Some(expected));
    assert_eq!(
        fed.run(&alice(id, 3, delete_if("k", Condition::Always))),
        Outcome::Deleted { revision: 4 }
    );
    assert_eq!(fed.run(&alice(id, 4, delete_if("k", Condition::Always))), Outcome::NotFound);
    assert_eq!(fed.get("k"), None);
    assert_eq!(fed.run(&alice(id, 5, put("k", "three"))), Outcome::Written { revision: 5 });
    let expected =
        KeyValue { value: "three".into(), create_revision: 5, mod_revision: 5, version: 1 };
    assert_eq!(fed.get("k"), Some(expected));
    assert_eq!((fed.store.view().count(), fed.store.revision()), (2, 5));
}

#[test]
fn conditions_hold_or_fail_with_the_current_revision() {
    use Condition::{Absent, Revision, Value};
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    let mut sequence = 0;
    let mut run = |fed: &mut Fed, operation| {
        sequence += 1;
        fed.run(&alice(id, sequence, operation))
    };
    let failed = |revision| Outcome::ConditionFailed { revision };
    assert_eq!(run(&mut fed, put_if("k", "a", Value("".into()))), failed(None));
    assert_eq!(run(&mut fed, put_if("k", "a", Revision(1))), failed(None));
    assert_eq!(run(&mut fed, put_if("k", "a", Absent)), Outcome::Written { revision: 1 });
    assert_eq!(run(&mut fed, put_if("k", "b", Absent)), failed(Some(1)));
    assert_eq!(run(&mut fed, put_if("k", "b", Revision(0))), failed(Some(1)));
    assert_eq!(run(&mut fed, put_if("k", "b", Value("b".into()))), failed(Some(1)));
    assert_eq!(
        run(&mut fed, put_if("k", "b", Value("a".into()))),
        Outcome::Written { revision: 2 }
    );
    assert_eq!(run(&mut fed, put_if("k", "c", Revision(2))), Outcome::Written { revision: 3 });
    assert_eq!(run(&mut fed, delete_if("k", Revision(2))), failed(Some(3)));
    assert_eq!(run(&mut fed, delete_if("k", Absent)), failed(Some(3)));
    assert_eq!(run(&mut fed, delete_if("k", Value("c".into()))), Outcome::Deleted { revision: 4 });
    assert_eq!(run(&mut fed, delete_if("k", Value("c".into()))), failed(None));
    assert_eq!(run(&mut fed, delete_if("k", Absent)), Outcome::NotFound);
    assert_eq!(run(&mut fed, put_if("k", "d", Revision(0))), Outcome::Written { revision: 5 });
    assert_eq!(fed.get("k").unwrap().value, "d");
}

#[test]
fn a_duplicate_finds_the_first_outcome() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    let once = alice(id, 7, put_if("k", "v", Condition::Absent));
    assert_eq!(fed.run(&once), Outcome::Written { revision: 1 });
    assert_eq!(fed.run(&once), Outcome::Written { revision: 1 });
    let failing = alice(id, 3, put_if("k", "w", Condition::Absent));
    assert_eq!(fed.run(&failing), Outcome::ConditionFailed { revision: Some(1) });
    assert_eq!(
        fed.run(&alice(id, 8, delete_if("k", Condition::Always))),
        Outcome::Deleted { revision: 2 }
    );
    assert_eq!(fed.run(&failing), Outcome::ConditionFailed { revision: Some(1) });
    assert_eq!(fed.get("k"), None);
}

#[test]
fn opening_twice_with_one_nonce_opens_once() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    assert_eq!(fed.open("alice", 1), id);
    assert_ne!(fed.open("alice", 2), id);
    assert_ne!(fed.open("bob", 1), id, "a nonce is its principal's own");
    assert_eq!(fed.store.view().sessions(), 3);
}

#[test]
fn a_session_answers_to_its_principal_only() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    assert_eq!(fed.run(&command(id, 0, "bob", put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fed.run(&command(id, 0, "bob", Operation::CloseSession)), Outcome::SessionUnknown);
    assert_eq!(fed.run(&alice(SessionId::NONE, 0, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fed.run(&alice(SessionId(99), 0, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fed.store.revision(), 0);
    assert_eq!(fed.run(&alice(id, 0, put("k", "v"))), Outcome::Written { revision: 1 });
}

#[test]
fn a_closed_session_executes_nothing_and_leaves_nothing() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    fed.run(&alice(id, 0, put("k", "v")));
    assert_eq!(fed.run(&alice(id, 1, Operation::CloseSession)), Outcome::SessionClosed);
    assert_eq!(fed.run(&alice(id, 1, Operation::CloseSession)), Outcome::SessionUnknown);
    assert_eq!(fed.run(&alice(id, 0, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fed.store.view().sessions(), 0);
    assert_ne!(fed.open("alice", 1), id, "its nonce went with it");
}

#[test]
fn an_acknowledged_command_is_refused_and_not_executed_again() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    fed.run(&alice(id, 0, put("k", "v")));
    let acknowledging = Command { acknowledged_below: 5, ..alice(id, 5, put("k", "w")) };
    assert_eq!(fed.run(&acknowledging), Outcome::Written { revision: 2 });
    for sequence in 0..5 {
        let late = alice(id, sequence, put("k", "late"));
        assert_eq!(fed.run(&late), Outcome::SequenceAcknowledged);
    }
    assert_eq!(fed.run(&acknowledging), Outcome::Written { revision: 2 });
    let nonsense = Command { acknowledged_below: 9, ..alice(id, 8, put("k", "x")) };
    assert_eq!(fed.run(&nonsense), Outcome::SequenceAcknowledged);
    assert_eq!(fed.store.revision(), 2);
}

#[test]
fn a_window_that_is_full_opens_by_acknowledging() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    let window = SESSION_WINDOW as u64;
    assert_eq!(fed.run(&alice(id, window - 1, put("k", "v"))), Outcome::Written { revision: 1 });
    let ahead = alice(id, window, put("k", "w"));
    assert_eq!(fed.run(&ahead), Outcome::WindowFull);
    assert_eq!(fed.run(&alice(id, u64::MAX, put("k", "w"))), Outcome::WindowFull);
    let acknowledging = Command { acknowledged_below: 1, ..ahead };
    assert_eq!(fed.run(&acknowledging), Outcome::Written { revision: 2 });
}

#[test]
fn an_absurd_acknowledgement_harms_only_its_own_session() {
    let mut fed = Fed::new();
    let (mine, other) = (fed.open("alice", 1), fed.open("alice", 2));
    fed.run(&alice(mine, 0, put("k", "v")));
    let absurd = Command { acknowledged_below: u64::MAX, ..alice(mine, 1, put("k", "w")) };
    assert_eq!(fed.run(&absurd), Outcome::SequenceAcknowledged);
    let last = Command { acknowledged_below: u64::MAX, ..alice(mine, u64::MAX, put("k", "w")) };
    assert_eq!(fed.run(&last), Outcome::Written { revision: 2 });
    assert_eq!(fed.run(&last), Outcome::Written { revision: 2 });
    assert_eq!(fed.run(&alice(other, 0, put("k", "x"))), Outcome::Written { revision: 3 });
    assert_eq!(fed.run(&alice(mine, 2, Operation::CloseSession)), Outcome::SequenceAcknowledged);
}

#[test]
fn a_retry_by_hand_finds_the_outcome_under_another_session() {
    let mut fed = Fed::new();
    let (first, second) = (fed.open("alice", 1), fed.open("alice", 2));
    let named = |session, sequence, value| Command {
        request_id: Some("deploy-7".into()),
        ..alice(session, sequence, put("k", value))
    };
    assert_eq!(fed.run(&named(first, 0, "v")), Outcome::Written { revision: 1 });
    assert_eq!(fed.run(&named(second, 0, "v")), Outcome::Written { revision: 1 });
    fed.run(&alice(first, 1, Operation::CloseSession));
    assert_eq!(fed.run(&named(second, 1, "v")), Outcome::Written { revision: 1 });
    let bob = fed.open("bob", 1);
    let other = Command { principal: "bob".into(), ..named(bob, 0, "v") };
    let elsewhere = "the retry came through another node, whose session is another principal's";
    assert_eq!(fed.run(&other), Outcome::Written { revision: 1 }, "{elsewhere}");
}

#[test]
fn a_request_id_with_another_operation_is_refused() {
    let mut fed = Fed::new();
    let (first, second) = (fed.open("alice", 1), fed.open("alice", 2));
    let named = |session, sequence, operation| Command {
        request_id: Some("r1".into()),
        ..alice(session, sequence, operation)
    };
    assert_eq!(fed.run(&named(first, 0, put("k", "z"))), Outcome::Written { revision: 1 });
    let others = [
        put("k", "other"),
        put("other", "z"),
        put_if("k", "z", Condition::Revision(1)),
        delete_if("k", Condition::Always),
    ];
    for (sequence, operation) in others.into_iter().enumerate() {
        let reused = named(second, sequence as u64, operation);
        assert_eq!(fed.run(&reused), Outcome::RequestIdReused, "{reused:?}");
        assert_eq!(fed.run(&reused), Outcome::RequestIdReused, "a duplicate of {reused:?}");
    }
    assert_eq!(fed.store.view().get(b"k").unwrap().value, "z");
    assert_eq!(fed.store.view().revision(), 1);
    let again = named(second, 9, put("k", "z"));
    assert_eq!(fed.run(&again), Outcome::Written { revision: 1 }, "the first one still has its id");
}

#[test]
fn refusals_are_not_remembered_under_a_request_id() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    let named = |session| Command {
        request_id: Some("r".into()),
        ..alice(session, SESSION_WINDOW as u64, put("k", "v"))
    };
    assert_eq!(fed.run(&named(SessionId(77))), Outcome::SessionUnknown);
    assert_eq!(fed.run(&named(id)), Outcome::WindowFull);
    let acknowledging = Command { acknowledged_below: 1, ..named(id) };
    assert_eq!(fed.run(&acknowledging), Outcome::Written { revision: 1 });
}

/// Builds a write with request id `number` that acknowledges all earlier sequence numbers.
fn numbered(session: SessionId, number: u64, sequence: u64) -> Command {
    Command {
        request_id: Some(number.to_string()),
        acknowledged_below: sequence,
        ..alice(session, sequence, put("k", "v"))
    }
}

#[test]
fn at_version_1_only_the_youngest_request_ids_are_remembered() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    let named = |number, sequence| numbered(id, number, sequence);
    for number in 0..=REQUEST_IDS_MAX {
        fed.run(&named(number, number));
    }
    let next = REQUEST_IDS_MAX + 1;
    assert_eq!(
        fed.run(&named(1, next)),
        Outcome::Written { revision: 2 },
        "the second is remembered"
    );
    let again = fed.run(&named(0, next + 1));
    assert_eq!(again, Outcome::Written { revision: next + 1 }, "the first is forgotten");
}

#[test]
fn a_request_id_is_kept_for_minutes_however_many_come_behind_it() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    fed.raise(id, 0);
    fed.now = SESSION_TTL / 2;
    let used = fed.now;
    let others = REQUEST_IDS_MAX + 100;
    for number in 0..=others {
        assert_eq!(
            fed.run(&numbered(id, number, 1 + number)),
            Outcome::Written { revision: 1 + number }
        );
    }
    let mut sequence = others + 1;
    let mut retry = |fed: &mut Fed, number| {
        sequence += 1;
        fed.run(&numbered(id, number, sequence))
    };
    fed.now = used + REQUEST_ID_KEPT_MIN;
    assert_eq!(retry(&mut fed, 0), Outcome::Written { revision: 1 }, "it is not older than that");
    // The ids now expire, a few per slot, until only the newest `REQUEST_IDS_MAX` remain.
    fed.now += 1;
    for _ in 0..100 {
        fed.apply(None);
    }
    let revision = fed.store.revision();
    let first_kept = others + 1 - REQUEST_IDS_MAX;
    let kept = Outcome::Written { revision: 1 + first_kept };
    assert_eq!(retry(&mut fed, first_kept), kept, "it is among the youngest");
    let again = retry(&mut fed, first_kept - 1);
    assert_eq!(again, Outcome::Written { revision: revision + 1 }, "it is old, and not among them");
}

#[test]
fn ids_from_before_the_version_was_raised_are_kept_as_if_they_came_then() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    for number in 0..REQUEST_IDS_MAX {
        fed.run(&numbered(id, number, number));
    }
    fed.now = SESSION_TTL / 2;
    let (raised, mut sequence) = (fed.now, REQUEST_IDS_MAX);
    fed.raise(id, sequence);
    let mut next = |fed: &mut Fed, number| {
        sequence += 1;
        fed.run(&numbered(id, number, sequence))
    };
    for number in 0..10 {
        next(&mut fed, REQUEST_IDS_MAX + number);
    }
    fed.now = raised + REQUEST_ID_KEPT_MIN;
    assert_eq!(next(&mut fed, 0), Outcome::Written { revision: 1 });
    fed.now += 1;
    let revision = fed.store.revision();
    assert_eq!(next(&mut fed, 0), Outcome::Written { revision: revision + 1 }, "its time is over");
    assert_eq!(next(&mut fed, 20), Outcome::Written { revision: 21 }, "it is among the youngest");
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
fn a_full_table_of_request_ids_takes_no_new_one_and_executes_nothing() {
    let mut fed = Fed { store: store_with_request_ids(REQUEST_IDS_FULL - 1), now: 0 };
    let id = fed.open("alice", 1);
    assert_eq!(fed.run(&numbered(id, 0, 0)), Outcome::Written { revision: 1 });
    let refused = numbered(id, 1, 1);
    assert_eq!(fed.run(&refused), Outcome::RequestIdsFull);
    assert_eq!(fed.store.revision(), 1);
    let known = Command { acknowledged_below: 1, ..numbered(id, 0, 2) };
    assert_eq!(fed.run(&known), Outcome::Written { revision: 1 });
    assert_eq!(
        fed.run(&alice(id, 3, put("k", "w"))),
        Outcome::Written { revision: 2 },
        "has no id"
    );
    // The first id expires, which frees capacity. A duplicate of the rejected command must still be
    // rejected, because the client was told that the write had not been executed.
    fed.now = REQUEST_ID_KEPT_MIN + 1;
    fed.apply(None);
    assert_eq!(fed.run(&refused), Outcome::RequestIdsFull);
    assert_eq!(fed.run(&numbered(id, 1, 4)), Outcome::Written { revision: 3 }, "it comes again");
}

#[test]
fn sessions_end_by_replicated_time_unless_used() {
    let mut fed = Fed::new();
    let (used, idle) = (fed.open("alice", 1), fed.open("alice", 2));
    fed.run(&alice(idle, 0, put("k", "v")));
    fed.now = SESSION_TTL / 2;
    fed.run(&alice(used, 0, put("k", "v")));
    fed.now = SESSION_TTL - 1;
    fed.apply(None);
    assert_eq!(fed.store.view().sessions(), 2);
    fed.now = SESSION_TTL;
    // The session expires first, before a command with exactly this timestamp is executed.
    assert_eq!(fed.run(&alice(idle, 1, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fed.run(&alice(used, 1, put("k", "v"))), Outcome::Written { revision: 3 });
    assert_eq!(fed.store.view().sessions(), 1);
    fed.now = SESSION_TTL / 4;
    fed.apply(None);
    assert_eq!(fed.store.time(), ClusterTime(SESSION_TTL), "time does not go back");
    fed.now = 3 * SESSION_TTL;
    fed.apply(None);
    assert_eq!(fed.store.view().sessions(), 0);
}

#[test]
fn too_many_sessions_end_the_one_that_was_idle_longest() {
    let mut fed = Fed::new();
    let first = fed.open("alice", 0);
    let second = fed.open("alice", 1);
    for nonce in 2..u128::from(SESSIONS_MAX) {
        fed.open("mallory", nonce);
    }
    fed.now = SESSION_TTL / 2;
    fed.run(&alice(first, 0, put("k", "v")));
    fed.open("mallory", 1 << 100);
    assert_eq!(fed.store.view().sessions(), SESSIONS_MAX);
    assert_eq!(fed.run(&alice(second, 0, put("k", "v"))), Outcome::SessionUnknown);
    assert_eq!(fed.run(&alice(first, 0, put("k", "v"))), Outcome::Written { revision: 1 });
}

#[test]
fn the_newest_bundles_are_kept_from_before_the_version_was_raised_as_well() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    let mut sequence = 0;
    let mut run = |fed: &mut Fed, operation| {
        sequence += 1;
        fed.run(&Command { acknowledged_below: sequence, ..alice(id, sequence, operation) })
    };
    let publish = |epoch| Operation::PublishBundle { epoch, signed: Bytes::from_static(b"s") };
    let epochs = |fed: &Fed| -> Vec<u64> {
        fed.store.bundles().into_iter().map(|(epoch, _)| epoch).collect()
    };
    let kept = BUNDLES_MAX as u64;
    (0..kept + 5).for_each(|epoch| _ = run(&mut fed, publish(epoch)));
    let before: Vec<u64> = (5..kept + 5).collect();
    assert_eq!(epochs(&fed), before);
    let bytes = fed.store.bytes();
    for to in 2..=BUNDLES_VERSION {
        run(&mut fed, Operation::RaiseVersion { to });
    }
    assert_eq!(epochs(&fed), before);
    assert!(fed.store.bytes() > bytes + kept * 17, "they are in rows now");
    run(&mut fed, publish(3));
    assert_eq!(epochs(&fed), [&before[1..], &[3]].concat());
    assert_eq!(fed.store.bundle(), Some((3, Bytes::from_static(b"s"))));
}

#[test]
fn a_bundle_that_replaces_the_root_key_outlasts_any_number_of_others() {
    for version in [1, BUNDLES_VERSION] {
        let mut fed = Fed::new();
        let id = fed.open("alice", 1);
        let roots = |epoch| if epoch == 3 { 2 } else { 1 };
        let publish = |epoch| {
            let signed = "authority root current ssh-ed25519 AAAA\n".repeat(roots(epoch)).into();
            Operation::PublishBundle { epoch, signed }
        };
        let last = 2 * BUNDLES_MAX as u64;
        let raises = (2..=version).map(|to| Operation::RaiseVersion { to });
        for (sequence, operation) in (1..).zip(raises.chain((1..=last).map(publish))) {
            fed.run(&Command { acknowledged_below: sequence, ..alice(id, sequence, operation) });
        }
        let epochs: Vec<u64> = fed.store.bundles().into_iter().map(|(epoch, _)| epoch).collect();
        let newest = last + 2 - BUNDLES_MAX as u64..=last;
        assert_eq!(epochs, [3].into_iter().chain(newest).collect::<Vec<_>>(), "version {version}");
    }
}

#[test]
fn a_list_is_ordered_bounded_and_resumable() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    for (sequence, key) in ["b", "a/2", "a/", "a/10", "a", "a/1", "a0"].iter().enumerate() {
        fed.run(&alice(id, sequence as u64, put(key, key)));
    }
    let view = fed.store.view();
    let keys = |prefix: &str, after: Option<&str>, limit| -> Vec<String> {
        let found = view.list(prefix.as_bytes(), after.map(str::as_bytes), limit);
        found.into_iter().map(|(key, _)| String::from_utf8(key.to_vec()).unwrap()).collect()
    };
    assert_eq!(keys("", None, 100), ["a", "a/", "a/1", "a/10", "a/2", "a0", "b"]);
    assert_eq!(keys("a/", None, 100), ["a/", "a/1", "a/10", "a/2"]);
    assert_eq!(keys("a/", None, 2), ["a/", "a/1"]);
    assert_eq!(keys("a/", Some("a/1"), 2), ["a/10", "a/2"]);
    assert_eq!(keys("a/", Some("a"), 1), ["a/"]);
    assert_eq!(keys("a/", Some("a0"), 9), Vec::<String>::new());
    assert_eq!(keys("c", None, 9), Vec::<String>::new());
}

#[test]
fn a_view_does_not_change() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    fed.run(&alice(id, 0, put("k", "old")));
    let view = fed.store.view();
    fed.run(&alice(id, 1, put("k", "new")));
    fed.run(&alice(id, 2, put("l", "new")));
    assert_eq!(view.get(b"k").unwrap().value, "old");
    assert_eq!((view.count(), view.revision(), view.applied()), (1, 1, Slot(2)));
    assert_eq!(fed.store.view().get(b"k").unwrap().value, "new");
}

#[test]
#[should_panic(expected = "in order and without gaps")]
fn a_gap_between_slots_is_a_fault() {
    apply(&mut Store::new(MemoryEngine::new()), Slot(2), ClusterTime(0), None);
}

/// Guards against accidental changes to the digest or the row format. Nodes of different versions
/// compare digests and exchange rows in snapshots.
#[test]
fn the_digest_of_a_fixed_history_is_fixed() {
    let mut fed = Fed::new();
    let id = fed.open("alice", 1);
    fed.apply(None);
    let named = Command { request_id: Some("r".into()), ..alice(id, 0, put("k", "v")) };
    fed.run(&named);
    fed.now = 5;
    fed.run(&Command { acknowledged_below: 1, ..alice(id, 1, delete_if("k", Condition::Always)) });
    assert_eq!(fed.store.digest(), 8_531_294_432_610_368_526);
}

/// Until the cluster version is raised above 1, nodes of the first release may run alongside newer
/// nodes and compare digests with them. The expected digests come from the first release.
#[test]
fn at_version_1_every_row_is_as_it_always_was() {
    let mut fed = Fed::new();
    let mut sessions = vec![fed.open("alice", 1), fed.open("alice", 2)];
    let mut digests = Vec::new();
    let mut state = 7_u64;
    let mut draw = |below: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    for sequence in 0..100_000 {
        fed.now += draw(1_000_000);
        let session = sessions[draw(2) as usize];
        let (key, value) = (format!("k{}", draw(500)), format!("v{}", draw(9)));
        let condition = match draw(8) {
            0 => Condition::Absent,
            1 => Condition::Value(format!("v{}", draw(9)).into()),
            2 => Condition::Revision(draw(sequence + 1)),
            _ => Condition::Always,
        };
        let operation = match draw(20) {
            0..4 => delete_if(&key, condition),
            4 => Operation::RaiseVersion { to: [0, 1, 3][draw(3) as usize] },
            _ => put_if(&key, &value, condition),
        };
        // Nearly every write has a unique request id, so that many ids are evicted.
        let number = if draw(50) == 0 { draw(sequence + 1) } else { sequence };
        fed.run(&Command {
            acknowledged_below: sequence.saturating_sub(draw(20)),
            request_id: (draw(10) > 0).then(|| number.to_string()),
            ..alice(session, sequence, operation)
        });
        if sequence % 10_000 == 9_999 {
            digests.push(fed.store.digest());
            fed.now += draw(SESSION_TTL);
            sessions = vec![fed.open("alice", sequence.into()), fed.open("alice", 2)];
        }
    }
    assert_eq!(fed.store.cluster_version(), 1);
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

// The reference model follows. It favours obvious correctness over speed.

#[derive(Default)]
struct Model {
    now: u64,
    slot: u64,
    revision: u64,
    /// How often the cluster version was raised.
    raised: u16,
    bundles: Vec<(u64, Bytes)>,
    keys: BTreeMap<Bytes, KeyValue>,
    sessions: BTreeMap<u64, ModelSession>,
    requests: BTreeMap<String, (Operation, Outcome)>,
}

struct ModelSession {
    principal: String,
    nonce: u128,
    /// When the session was last renewed. It expires `SESSION_TTL` later. Like the store, the model
    /// renews a session at most once per eighth of the TTL.
    used: u64,
    acknowledged_below: u64,
    outcomes: BTreeMap<u64, Outcome>,
}

impl Model {
    fn apply(&mut self, stamp: u64, command: Option<&Command>) -> Option<Outcome> {
        self.slot += 1;
        self.now = self.now.max(stamp);
        let now = self.now;
        self.sessions.retain(|_, session| session.used + SESSION_TTL > now);
        command.map(|command| self.run(command))
    }

    fn run(&mut self, command: &Command) -> Outcome {
        if let Operation::OpenSession { nonce } = command.operation {
            let open = self.sessions.iter_mut();
            let mut open =
                open.filter(|(_, s)| (s.nonce, &s.principal) == (nonce, &command.principal));
            if let Some((id, session)) = open.next() {
                session.renew(self.now);
                return Outcome::SessionOpened(SessionId(*id));
            }
            let session = ModelSession {
                principal: command.principal.clone(),
                nonce,
                used: self.now,
                acknowledged_below: 0,
                outcomes: BTreeMap::new(),
            };
            self.sessions.insert(self.slot, session);
            return Outcome::SessionOpened(SessionId(self.slot));
        }
        let Some(session) = self.sessions.get_mut(&command.session.0) else {
            return Outcome::SessionUnknown;
        };
        if session.principal != command.principal {
            return Outcome::SessionUnknown;
        }
        session.renew(self.now);
        session.acknowledged_below = session.acknowledged_below.max(command.acknowledged_below);
        session.outcomes.retain(|sequence, _| *sequence >= session.acknowledged_below);
        if command.sequence < session.acknowledged_below {
            return Outcome::SequenceAcknowledged;
        }
        if let Some(outcome) = session.outcomes.get(&command.sequence) {
            return *outcome;
        }
        if command.sequence >= session.acknowledged_below + SESSION_WINDOW as u64 {
            return Outcome::WindowFull;
        }
        let name = command.request_id.clone();
        let known = name.as_ref().and_then(|name| self.requests.get(name).cloned());
        let outcome = match known {
            None => self.execute(command),
            Some((operation, outcome)) if operation == command.operation => outcome,
            Some(_) => Outcome::RequestIdReused,
        };
        if let Some(name) = name {
            let first = || (command.operation.clone(), outcome);
            self.requests.entry(name).or_insert_with(first);
        }
        if let Some(session) = self.sessions.get_mut(&command.session.0)
            && outcome != Outcome::SessionClosed
        {
            session.outcomes.insert(command.sequence, outcome);
        }
        outcome
    }

    fn execute(&mut self, command: &Command) -> Outcome {
        let (key, condition) = match &command.operation {
            Operation::Request(
                Request::Put { key, condition, .. } | Request::Delete { key, condition },
            ) => (key, condition),
            Operation::CloseSession => {
                self.sessions.remove(&command.session.0);
                return Outcome::SessionClosed;
            }
            Operation::RaiseVersion { to } => {
                self.raised += u16::from(*to == self.raised + 2);
                return Outcome::ClusterVersion(self.raised + 1);
            }
            Operation::PublishBundle { epoch, signed } => {
                self.bundles.push((*epoch, signed.clone()));
                return Outcome::BundleEpoch(*epoch);
            }
            other => unreachable!("{other:?} is not generated, or is handled before"),
        };
        let current = self.keys.get(key).cloned();
        let revision = current.as_ref().map(|found| found.mod_revision);
        let holds = match condition {
            Condition::Always => true,
            Condition::Absent => revision.is_none(),
            Condition::Value(value) => current.as_ref().map(|found| &found.value) == Some(value),
            Condition::Revision(wanted) => revision.unwrap_or(0) == *wanted,
        };
        match (&command.operation, current) {
            _ if !holds => Outcome::ConditionFailed { revision },
            (Operation::Request(Request::Put { key, value, .. }), current) => {
                self.revision += 1;
                let current = current.unwrap_or(KeyValue {
                    value: Bytes::new(),
                    create_revision: self.revision,
                    mod_revision: 0,
                    version: 0,
                });
                let (value, mod_revision) = (value.clone(), self.revision);
                let version = current.version + 1;
                self.keys.insert(key.clone(), KeyValue { value, mod_revision, version, ..current });
                Outcome::Written { revision: self.revision }
            }
            (_, None) => Outcome::NotFound,
            (_, Some(_)) => {
                self.keys.remove(key);
                self.revision += 1;
                Outcome::Deleted { revision: self.revision }
            }
        }
    }
}

impl ModelSession {
    fn renew(&mut self, now: u64) {
        if now - self.used >= SESSION_TTL / 8 {
            self.used = now;
        }
    }
}

fn condition() -> impl Strategy<Value = Condition> {
    prop_oneof![
        4 => Just(Condition::Always),
        1 => Just(Condition::Absent),
        1 => "[ab]".prop_map(|value| Condition::Value(value.into())),
        1 => (0u64..20).prop_map(Condition::Revision),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        2 => (0u128..3).prop_map(|nonce| Operation::OpenSession { nonce }),
        1 => Just(Operation::CloseSession),
        1 => (0u16..5).prop_map(|to| Operation::RaiseVersion { to }),
        1 => (0u64..5, "[ab]").prop_map(|(epoch, signed)| {
            Operation::PublishBundle { epoch, signed: signed.into() }
        }),
        8 => ("[a-d]{1,2}", "[ab]", condition()).prop_map(|(k, v, c)| put_if(&k, &v, c)),
        4 => ("[a-d]{1,2}", condition()).prop_map(|(key, condition)| delete_if(&key, condition)),
    ]
}

prop_compose! {
    /// Generates a command. A session's id is the slot that opened it, so small ids often exist.
    /// Sequence numbers often repeat.
    fn any_command()(
        session in 0u64..12,
        sequence in prop_oneof![9 => 0u64..12, 1 => 8190u64..8210],
        acknowledged_below in prop_oneof![6 => Just(0u64), 3 => 0u64..6, 1 => 0u64..30],
        principal in prop_oneof![3 => Just("alice"), 1 => Just("bob")],
        request_id in option::weighted(0.2, "[xyz]"),
        operation in operation(),
    ) -> Command {
        let plain = command(SessionId(session), sequence, principal, operation);
        Command { acknowledged_below, request_id, ..plain }
    }
}

fn step() -> impl Strategy<Value = (u64, Option<Command>)> {
    let waits = prop_oneof![8 => Just(0), 3 => 0..SESSION_TTL / 4, 1 => 0..SESSION_TTL * 2];
    (waits, option::weighted(0.95, any_command()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]

    #[test]
    fn the_store_does_what_the_model_does(
        opening in vec(prop_oneof![Just("alice"), Just("bob")], 1..4),
        steps in vec(step(), 1..120),
    ) {
        let mut model = Model::default();
        let (mut store, mut twin) =
            (Store::new(MemoryEngine::new()), Store::new(MemoryEngine::new()));
        let opening = opening.iter().enumerate();
        let opening = opening.map(|(nonce, who)| (0, Some(open(who, 1000 + nonce as u128))));
        let mut now = 0;
        for (wait, command) in opening.chain(steps) {
            now += wait;
            let slot = store.applied().next();
            let expected = model.apply(now, command.as_ref());
            let outcome = apply(&mut store, slot, ClusterTime(now), command.clone());
            prop_assert_eq!(outcome, expected, "{:?}", command);
            apply(&mut twin, slot, ClusterTime(now), command.clone());
        }
        let view = store.view();
        let expected: Vec<_> = model.keys.into_iter().collect();
        prop_assert_eq!(view.list(b"", None, usize::MAX), expected);
        prop_assert_eq!(view.count(), view.list(b"", None, usize::MAX).len() as u64);
        prop_assert_eq!(view.revision(), model.revision);
        prop_assert_eq!(store.cluster_version(), model.raised + 1);
        prop_assert_eq!(store.bundle(), model.bundles.last().cloned());
        prop_assert_eq!(store.bundles(), model.bundles);
        let rows = Space::ALL.into_iter().flat_map(|space| {
            let rows = view.rows().range(space, Bound::Unbounded);
            rows.map(move |(key, value)| (space, key, value))
        });
        let mut bytes = 0;
        for (space, key, value) in rows {
            prop_assert!(has_layout(space, &key, &value), "{:?} {:?} {:?}", space, key, value);
            bytes += (key.len() + value.len()) as u64;
        }
        prop_assert_eq!(store.bytes(), bytes);
        prop_assert_eq!(view.sessions(), model.sessions.len() as u64);
        prop_assert_eq!(store.digest(), twin.digest());
    }
}
