//! Tests the basic operations on keys: revisions, conditional writes, lists and read-only views.

use super::{Fixture, delete_if, from_alice, put, put_if, written};
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::{KeyValue, Store};
use paxos_ssh_server::disk::engine::MemoryEngine;

#[test]
fn the_revision_counts_all_changes_and_a_version_counts_the_puts_of_a_key() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    assert_eq!(fixture.store.revision(), 0);
    assert_eq!(fixture.run(&from_alice(session, 0, put("k", "one"))), written(1));
    assert_eq!(fixture.run(&from_alice(session, 1, put("other", "x"))), written(2));
    assert_eq!(fixture.run(&from_alice(session, 2, put("k", "two"))), written(3));
    let expected =
        KeyValue { value: "two".into(), create_revision: 1, mod_revision: 3, version: 2 };
    assert_eq!(fixture.get("k"), Some(expected));
    assert_eq!(
        fixture.run(&from_alice(session, 3, delete_if("k", Condition::Always))),
        Outcome::Deleted { revision: 4 }
    );
    assert_eq!(
        fixture.run(&from_alice(session, 4, delete_if("k", Condition::Always))),
        Outcome::NotFound
    );
    assert_eq!(fixture.get("k"), None);
    assert_eq!(fixture.run(&from_alice(session, 5, put("k", "three"))), written(5));
    let expected =
        KeyValue { value: "three".into(), create_revision: 5, mod_revision: 5, version: 1 };
    assert_eq!(fixture.get("k"), Some(expected));
    assert_eq!((fixture.store.view().count(), fixture.store.revision()), (2, 5));
}

#[test]
fn a_failed_condition_changes_nothing_and_reports_the_revision_of_the_key() {
    use Condition::{Absent, Revision, Value};
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    let mut sequence = 0;
    let mut run = |fixture: &mut Fixture, operation| {
        sequence += 1;
        fixture.run(&from_alice(session, sequence, operation))
    };
    let failed = |revision| Outcome::ConditionFailed { revision };
    assert_eq!(run(&mut fixture, put_if("k", "a", Value("".into()))), failed(None));
    assert_eq!(run(&mut fixture, put_if("k", "a", Revision(1))), failed(None));
    assert_eq!(run(&mut fixture, put_if("k", "a", Absent)), written(1));
    assert_eq!(run(&mut fixture, put_if("k", "b", Absent)), failed(Some(1)));
    assert_eq!(run(&mut fixture, put_if("k", "b", Revision(0))), failed(Some(1)));
    assert_eq!(run(&mut fixture, put_if("k", "b", Value("b".into()))), failed(Some(1)));
    assert_eq!(run(&mut fixture, put_if("k", "b", Value("a".into()))), written(2));
    assert_eq!(run(&mut fixture, put_if("k", "c", Revision(2))), written(3));
    assert_eq!(run(&mut fixture, delete_if("k", Revision(2))), failed(Some(3)));
    assert_eq!(run(&mut fixture, delete_if("k", Absent)), failed(Some(3)));
    assert_eq!(
        run(&mut fixture, delete_if("k", Value("c".into()))),
        Outcome::Deleted { revision: 4 }
    );
    assert_eq!(run(&mut fixture, delete_if("k", Value("c".into()))), failed(None));
    assert_eq!(run(&mut fixture, delete_if("k", Absent)), Outcome::NotFound);
    assert_eq!(run(&mut fixture, put_if("k", "d", Revision(0))), written(5));
    assert_eq!(fixture.get("k").unwrap().value, "d");
}

#[test]
fn a_list_is_ordered_bounded_and_resumable() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    for (sequence, key) in ["b", "a/2", "a/", "a/10", "a", "a/1", "a0"].iter().enumerate() {
        fixture.run(&from_alice(session, sequence as u64, put(key, key)));
    }
    let view = fixture.store.view();
    let keys = |prefix: &str, after: Option<&str>, limit| -> Vec<String> {
        let items = view.list(prefix.as_bytes(), after.map(str::as_bytes), limit);
        items.into_iter().map(|(key, _)| String::from_utf8(key.to_vec()).unwrap()).collect()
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
fn a_view_does_not_see_later_writes() {
    let mut fixture = Fixture::new();
    let session = fixture.open_session("alice", 1);
    fixture.run(&from_alice(session, 0, put("k", "old")));
    let view = fixture.store.view();
    fixture.run(&from_alice(session, 1, put("k", "new")));
    fixture.run(&from_alice(session, 2, put("l", "new")));
    assert_eq!(view.get(b"k").unwrap().value, "old");
    assert_eq!((view.count(), view.revision(), view.applied()), (1, 1, Slot(2)));
    assert_eq!(fixture.store.view().get(b"k").unwrap().value, "new");
}

#[test]
#[should_panic(expected = "in order and without gaps")]
fn skipping_a_slot_panics() {
    apply(&mut Store::new(MemoryEngine::new()), Slot(2), ClusterTime(0), None);
}
