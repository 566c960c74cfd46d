//! Pins the store's digest after long command sequences.
//!
//! The digest covers every row change and the order of the changes. Nodes of different releases
//! compare digests, so the digests must never change. The tests cover a storage engine that writes
//! in place and an engine that commits one batch per slot.

use bytes::Bytes;
use paxos_ssh::disk::engine::MemoryEngine;
use paxos_ssh::internal::store::{Command, Operation, apply};
use paxos_ssh::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh::store::Store;
use paxos_ssh::store::command::{Condition, SessionId};
use paxos_ssh::store::engine::{Batch, Engine, ReadEngine, Space};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::store::sessions::{REQUEST_IDS_MAX, SESSION_TTL, SESSIONS_MAX};
use std::ops::Bound;

/// An engine that implements only the trait methods that the first release required.
#[derive(Clone, Default)]
struct Batched(MemoryEngine);

impl ReadEngine for Batched {
    fn get(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        self.0.get(space, key)
    }

    fn peek<T>(&self, space: Space, key: &[u8], look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.0.peek(space, key, look)
    }

    fn peek_first<T>(&self, space: Space, look: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.0.peek_first(space, look)
    }

    fn range(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        self.0.range(space, from)
    }
}

impl Engine for Batched {
    const ROW_OVERHEAD: u64 = MemoryEngine::ROW_OVERHEAD;

    type Snapshot = Batched;

    fn applied(&self) -> Slot {
        self.0.applied()
    }

    fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    fn count(&self) -> u64 {
        self.0.count()
    }

    fn commit(&mut self, batch: Batch) {
        assert_eq!(batch.applied, self.applied().next(), "one batch for each slot");
        self.0.commit(batch);
    }

    fn snapshot(&self) -> Batched {
        self.clone()
    }
}

/// Applies random commands to a store. It has its own random generator, so that a dependency update
/// cannot change the commands.
struct Run<E> {
    store: Store<E>,
    random: u64,
    now: u64,
    /// Sessions, and the last sequence number of each.
    sessions: [(SessionId, u64); 4],
    /// The last sequence number of one client's session.
    client: u64,
}

impl<E: Engine> Run<E> {
    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % end
    }

    fn apply(&mut self, at: usize, request_id: Option<String>, operation: Operation) -> Outcome {
        self.sessions[at].1 += 1;
        let (session, sequence) = self.sessions[at];
        let (acknowledged_below, principal) = (sequence.saturating_sub(self.below(6)), "n".into());
        let command = Command {
            session,
            sequence,
            acknowledged_below,
            principal,
            requester: None,
            request_id,
            operation,
        };
        let slot = self.store.applied().next();
        apply(&mut self.store, slot, ClusterTime(self.now), Some(command)).unwrap()
    }

    fn open(&mut self, at: usize) {
        let nonce = self.below(1 << 20).into();
        let Outcome::SessionOpened(id) = self.apply(at, None, Operation::OpenSession { nonce })
        else {
            panic!("a session always opens");
        };
        self.sessions[at] = (id, 0);
    }

    fn operation(&mut self) -> Operation {
        let key = Bytes::from(format!("key/{}", self.below(300)));
        let value = Bytes::from(vec![7; self.below(4) as usize * 9]);
        let conditions = [Condition::Absent, Condition::Value(value.clone())];
        let condition = conditions.get(self.below(5) as usize).cloned();
        let condition = condition.unwrap_or(Condition::Always);
        match self.below(200) {
            0 => Operation::CloseSession,
            1 => Operation::PublishBundle { epoch: self.now, signed: value },
            2..50 => Operation::delete(key, condition),
            _ => Operation::put(key, value, condition),
        }
    }

    fn request_id(&mut self) -> Option<String> {
        match self.below(10) {
            0 => None,
            1 => Some(format!("user\n{}", self.below(1000))),
            2 => {
                // Each session handles 100 requests, and its request number 0 opens it.
                let (nonce, number) = (self.client / 100, self.client % 100);
                self.client += 1;
                Some(format!("user\nsession-{nonce:032x}-{number}-{}", number / 3 * 3))
            }
            _ => Some(format!("user\nnew-{}", self.store.applied().0)),
        }
    }

    fn step(&mut self) {
        self.now += if self.below(20_000) == 0 { SESSION_TTL } else { 10_000_000 };
        let (at, request_id, operation) = (self.below(4), self.request_id(), self.operation());
        if self.apply(at as usize, request_id, operation) == Outcome::SessionUnknown {
            self.open(at as usize);
        }
    }
}

/// Applies enough commands to exceed the limits on request ids and sessions. Returns the store's
/// digest and size.
fn run(engine: impl Engine, version: u16) -> (u64, u64) {
    let (store, sessions) = (Store::new(engine), [(SessionId::NONE, 0); 4]);
    let mut run = Run { store, random: version.into(), now: 0, sessions, client: 0 };
    for to in 2..=version {
        (0..1000).for_each(|_| run.step());
        run.open(0);
        assert_eq!(run.apply(0, None, Operation::RaiseVersion { to }), Outcome::ClusterVersion(to));
    }
    (0..REQUEST_IDS_MAX * 3 / 2).for_each(|_| run.step());
    (0..SESSIONS_MAX + 100).for_each(|_| run.open(0));
    (0..1000).for_each(|_| run.step());
    assert!(run.store.request_ids().0 >= REQUEST_IDS_MAX);
    (run.store.digest(), run.store.bytes())
}

const FIXED: [(u64, u64); 4] = [
    (13_926_944_434_705_388_083, 4_410_471),
    (2_610_136_914_535_953_867, 4_927_743),
    (888_125_254_439_109_191, 4_940_303),
    (2_426_550_239_145_161_604, 4_353_072),
];

#[test]
fn digests_are_fixed_at_each_cluster_version() {
    assert_eq!([1, 2, 3, 4].map(|version| run(MemoryEngine::new(), version)), FIXED);
}

#[test]
fn an_engine_that_takes_batches_gets_the_same_digests() {
    assert_eq!([1, 2, 3, 4].map(|version| run(Batched::default(), version)), FIXED);
}
