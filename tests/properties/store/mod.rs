//! Tests the store, the state machine that applies the commands of the replicated log. This file
//! has the fixture and the command builders that the tests share.

mod bundles;
mod digests;
mod engines;
mod keys;
mod model;
mod past;
mod request_ids;
mod sessions;

use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::ClusterTime;
use paxos_ssh_core::store::command::{Condition, SessionId};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::{KeyValue, Store};
use paxos_ssh_server::disk::engine::MemoryEngine;

/// A store and a clock. Each command is applied in the next slot, with `now` as its timestamp.
struct Fixture {
    store: Store<MemoryEngine>,
    now: u64,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture { store: Store::new(MemoryEngine::new()), now: 0 }
    }

    /// Applies a slot without a command, which tells the store the current time.
    fn apply_empty_slot(&mut self) {
        let slot = self.store.applied().next();
        apply(&mut self.store, slot, ClusterTime(self.now), None);
    }

    fn run(&mut self, command: &Command) -> Outcome {
        let slot = self.store.applied().next();
        apply(&mut self.store, slot, ClusterTime(self.now), Some(command.clone()))
            .expect("a command has an outcome")
    }

    /// Opens a session. The nonce identifies the request, so that it can be retried.
    fn open_session(&mut self, principal: &str, nonce: u128) -> SessionId {
        match self.run(&open_command(principal, nonce)) {
            Outcome::SessionOpened(id) => id,
            other => panic!("the session did not open: {other:?}"),
        }
    }

    fn get(&self, key: &str) -> Option<KeyValue> {
        self.store.view().get(key.as_bytes())
    }
}

fn open_command(principal: &str, nonce: u128) -> Command {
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

/// Builds a command of the principal `alice`.
fn from_alice(session: SessionId, sequence: u64, operation: Operation) -> Command {
    command(session, sequence, "alice", operation)
}

/// The outcome of a put that created this revision.
fn written(revision: u64) -> Outcome {
    Outcome::Written { revision }
}
