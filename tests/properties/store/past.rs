//! Tests the reads that take a shortcut through the history or the leases: one key at an old
//! revision, and the queue of a lock among other keys.

use super::{Fixture, delete_if, from_alice, put};
use bytes::Bytes;
use paxos_ssh_core::store::answer::{Answer, Purpose, Question};
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::cost::Meter;
use paxos_ssh_core::store::locks::{Contender, Standing};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::range::{KeyRange, LeaseId};
use paxos_ssh_core::store::request::{At, Consistency, Request, Response};
use paxos_ssh_core::store::txn::{Attach, Op, Txn};
use paxos_ssh_core::store::versions::NEWEST;
use proptest::prelude::*;

/// A store at the newest cluster version, and a session on it.
struct Client {
    fixture: Fixture,
    session: SessionId,
    sequence: u64,
}

impl Client {
    fn new() -> Client {
        let mut fixture = Fixture::new();
        let session = fixture.open_session("alice", 1);
        let mut client = Client { fixture, session, sequence: 0 };
        for to in 2..=NEWEST {
            client.run(Operation::RaiseVersion { to });
        }
        client
    }

    fn run(&mut self, operation: Operation) -> Outcome {
        self.sequence += 1;
        let command = from_alice(self.session, self.sequence, operation);
        self.fixture.run(&Command { acknowledged_below: self.sequence, ..command })
    }

    /// Returns the response to a query, and the work that it took.
    fn ask(&self, request: Request, purpose: Purpose) -> (Response, u64) {
        let question = Question::new(request, purpose, Default::default(), Default::default());
        let meter = Meter::new(&|_| false);
        match self.fixture.store.view().execute(&question, &meter) {
            Some(Answer::Response(response)) => (response, meter.work()),
            other => panic!("{other:?}"),
        }
    }

    fn value_at(&self, key: &str, revision: u64) -> (Option<Bytes>, u64) {
        let (key, at) = (key.to_owned().into(), At::Revision(revision));
        let get = Request::Get { key, consistency: Consistency::Local, at };
        match self.ask(get, Purpose::Respond) {
            (Response::Value(found), work) => (Some(found.value), work),
            (_, work) => (None, work),
        }
    }

    /// Joins the queue of the lock `job`. Returns a function that computes the contender's status
    /// at that moment from a later state of the store, and the work that this took.
    fn contend(&mut self, lease: i64) -> impl Fn(&Client) -> (Standing, u64) + use<> {
        let contender = Contender::new(b"job", LeaseId(lease), Bytes::new());
        let request = Request::contend(contender.clone(), 600, "");
        let Outcome::Txn(outcome) = self.run(Operation::Request(request.clone())) else {
            panic!("the contender has not joined");
        };
        move |client| match client.ask(request.clone(), Purpose::Results(outcome)) {
            (Response::Txn(result), work) => (contender.clone().judge(&result), work),
            other => panic!("{other:?}"),
        }
    }
}

proptest! {
    #[test]
    fn a_key_has_its_old_value_at_every_revision(
        writes in prop::collection::vec(prop::collection::vec((0..4_u8, 0..8_u8), 1..4), 1..120),
    ) {
        let mut client = Client::new();
        let keys = ["a", "b", "c", "d"];
        let mut states = Vec::new();
        for (number, mut changes) in writes.into_iter().enumerate() {
            changes.sort_unstable();
            changes.dedup_by_key(|(key, _)| *key);
            let value = Bytes::from(number.to_string());
            let operation = |(key, kind): (u8, u8)| match Bytes::from(keys[usize::from(key)]) {
                key if kind == 0 => Op::delete(&key),
                key => Op::put_with(&key, &value, Attach::None),
            };
            let txn = Txn::of(changes.into_iter().map(operation).collect());
            client.run(Operation::Request(Request::txn(txn)));
            let values = keys.map(|key| client.fixture.get(key).map(|it| it.value));
            states.push((client.fixture.store.revision(), values));
        }
        for (revision, values) in states {
            prop_assert_eq!(keys.map(|key| client.value_at(key, revision).0), values);
        }
    }

    #[test]
    fn a_contender_waits_for_the_last_key_of_the_queue_whatever_happens_later(
        steps in prop::collection::vec((0..6_u8, 0..6_usize), 1..40),
    ) {
        let mut client = Client::new();
        for number in 0..50 {
            client.run(put(&format!("job/{number}/data"), "v"));
        }
        let mut queue: Vec<i64> = Vec::new();
        let mut expected = Vec::new();
        let key_of = |lease: i64| format!("job/{lease:x}");
        for (lease, (kind, position)) in (1..).zip(steps) {
            let leaving = (kind < 3 && position < queue.len()).then(|| queue.remove(position));
            match (kind, leaving) {
                (0, Some(left)) => _ = client.run(delete_if(&key_of(left), Condition::Always)),
                (_, Some(left)) => _ = client.run(put(&key_of(left), "without a lease")),
                (3, None) => {
                    let (key, value) = (Bytes::from("job/20270109"), Bytes::new());
                    let leased = Txn::of(vec![Op::put_with(&key, &value, Attach::Ttl(600))]);
                    client.run(Operation::Request(Request::txn(leased)));
                }
                (_, None) => {
                    let lease = lease << 32;
                    let standing = client.contend(lease);
                    let ahead = queue.last().map(|ahead| KeyRange::Key(key_of(*ahead).into()));
                    let token = client.fixture.store.revision();
                    let status = ahead.map_or(Standing::Holds(token), Standing::Waits);
                    expected.push((standing, status));
                    queue.push(lease);
                }
            }
        }
        for (standing, expected) in expected {
            prop_assert_eq!(standing(&client).0, expected);
        }
    }
}

#[test]
fn the_work_of_these_reads_does_not_grow_with_other_keys_and_their_changes() {
    let work_with = |other_keys: u64| {
        let mut client = Client::new();
        client.run(put("changed", "old"));
        client.run(put("unchanged", "old"));
        let revision = client.fixture.store.revision();
        for number in 0..other_keys {
            client.run(put(&format!("job/{number}/data"), "v"));
        }
        client.run(put("changed", "newer"));
        client.run(put("changed", "newest"));
        let (standing, lock_work) = client.contend(1 << 32)(&client);
        assert!(matches!(standing, Standing::Holds(_)), "{standing:?}");
        let reads = ["changed", "unchanged"].map(|key| client.value_at(key, revision));
        assert!(reads.iter().all(|(value, _)| value.as_deref() == Some(b"old")));
        (lock_work, reads.map(|(_, work)| work))
    };
    assert_eq!(work_with(2000), work_with(10));
}
