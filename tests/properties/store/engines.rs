//! Pins the store's digest after long command sequences, for each storage engine.
//!
//! The digest covers every row change and the order of the changes. Nodes of different releases
//! compare digests, so the digests must never change. The tests cover a storage engine that writes
//! in place and an engine that commits one batch per slot.

use bytes::Bytes;
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::{ClusterTime, Slot};
use paxos_ssh_core::store::Store;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::engine::{Batch, Engine, ReadEngine, Space};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::sessions::{REQUEST_IDS_MAX, SESSION_TTL, SESSIONS_MAX};
use paxos_ssh_server::disk::engine::MemoryEngine;
use std::ops::Bound;

/// An engine that implements only the required trait methods, so that the store must commit its
/// changes in batches.
#[derive(Clone, Default)]
struct BatchEngine(MemoryEngine);

impl ReadEngine for BatchEngine {
    fn get(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        self.0.get(space, key)
    }

    fn peek<T>(&self, space: Space, key: &[u8], inspect: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.0.peek(space, key, inspect)
    }

    fn peek_first<T>(&self, space: Space, inspect: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.0.peek_first(space, inspect)
    }

    fn range(&self, space: Space, from: Bound<&[u8]>) -> impl Iterator<Item = (Bytes, Bytes)> + '_ {
        self.0.range(space, from)
    }
}

impl Engine for BatchEngine {
    const ROW_OVERHEAD: u64 = MemoryEngine::ROW_OVERHEAD;

    type Snapshot = BatchEngine;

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
        assert_eq!(batch.applied, self.applied().next(), "each slot has exactly one batch");
        self.0.commit(batch);
    }

    fn snapshot(&self) -> BatchEngine {
        self.clone()
    }
}

/// Applies random commands to a store. It has its own random generator, so that a dependency update
/// cannot change the commands.
struct Workload<E> {
    store: Store<E>,
    /// The state of a linear congruential generator.
    random: u64,
    /// The cluster time, in nanoseconds.
    now: u64,
    /// Sessions, and the last sequence number of each.
    sessions: [(SessionId, u64); 4],
    /// The number of request ids generated so far in the `session-…` format of client sessions.
    client_requests: u64,
}

impl<E: Engine> Workload<E> {
    fn random_below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 33) % end
    }

    fn apply(
        &mut self,
        session_index: usize,
        request_id: Option<String>,
        operation: Operation,
    ) -> Outcome {
        self.sessions[session_index].1 += 1;
        let (session, sequence) = self.sessions[session_index];
        let (acknowledged_below, principal) =
            (sequence.saturating_sub(self.random_below(6)), "n".into());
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

    fn open_session(&mut self, session_index: usize) {
        let nonce = self.random_below(1 << 20).into();
        let Outcome::SessionOpened(id) =
            self.apply(session_index, None, Operation::OpenSession { nonce })
        else {
            panic!("the session did not open");
        };
        self.sessions[session_index] = (id, 0);
    }

    fn operation(&mut self) -> Operation {
        let key = Bytes::from(format!("key/{}", self.random_below(300)));
        let value = Bytes::from(vec![7; self.random_below(4) as usize * 9]);
        let conditions = [Condition::Absent, Condition::Value(value.clone())];
        let condition = conditions.get(self.random_below(5) as usize).cloned();
        let condition = condition.unwrap_or(Condition::Always);
        match self.random_below(200) {
            0 => Operation::CloseSession,
            1 => Operation::PublishBundle { epoch: self.now, signed: value },
            2..50 => Operation::delete(key, condition),
            _ => Operation::put(key, value, condition),
        }
    }

    /// Generates no id, an id that may repeat, an id of a client session, or a unique id. The store
    /// keeps ids in the form `USER\nID`.
    fn request_id(&mut self) -> Option<String> {
        match self.random_below(10) {
            0 => None,
            1 => Some(format!("user\n{}", self.random_below(1000))),
            2 => {
                // Each session handles 100 requests, and its request number 0 opens it.
                let (nonce, number) = (self.client_requests / 100, self.client_requests % 100);
                self.client_requests += 1;
                Some(format!("user\nsession-{nonce:032x}-{number}-{}", number / 3 * 3))
            }
            _ => Some(format!("user\nnew-{}", self.store.applied().0)),
        }
    }

    /// Advances the clock, and applies a random command. Replaces the session if it has ended.
    fn step(&mut self) {
        self.now += if self.random_below(20_000) == 0 { SESSION_TTL } else { 10_000_000 };
        let (session_index, request_id, operation) =
            (self.random_below(4), self.request_id(), self.operation());
        if self.apply(session_index as usize, request_id, operation) == Outcome::SessionUnknown {
            self.open_session(session_index as usize);
        }
    }
}

/// Applies enough commands to exceed the limits on request ids and sessions. Returns the store's
/// digest and size.
fn digest_and_size(engine: impl Engine, version: u16) -> (u64, u64) {
    let (store, sessions) = (Store::new(engine), [(SessionId::NONE, 0); 4]);
    let mut workload =
        Workload { store, random: version.into(), now: 0, sessions, client_requests: 0 };
    for to in 2..=version {
        (0..1000).for_each(|_| workload.step());
        workload.open_session(0);
        assert_eq!(
            workload.apply(0, None, Operation::RaiseVersion { to }),
            Outcome::ClusterVersion(to)
        );
    }
    (0..REQUEST_IDS_MAX * 3 / 2).for_each(|_| workload.step());
    (0..SESSIONS_MAX + 100).for_each(|_| workload.open_session(0));
    (0..1000).for_each(|_| workload.step());
    assert!(workload.store.request_ids().0 >= REQUEST_IDS_MAX);
    (workload.store.digest(), workload.store.bytes())
}

/// The digest and the size in bytes, for cluster versions 1 to 4.
const EXPECTED: [(u64, u64); 4] = [
    (13_926_944_434_705_388_083, 4_410_471),
    (2_610_136_914_535_953_867, 4_927_743),
    (888_125_254_439_109_191, 4_940_303),
    (2_426_550_239_145_161_604, 4_353_072),
];

#[test]
fn digests_never_change_at_any_cluster_version() {
    assert_eq!([1, 2, 3, 4].map(|version| digest_and_size(MemoryEngine::new(), version)), EXPECTED);
}

#[test]
fn an_engine_that_commits_batches_has_the_same_digests() {
    assert_eq!(
        [1, 2, 3, 4].map(|version| digest_and_size(BatchEngine::default(), version)),
        EXPECTED
    );
}
