//! Applies random commands to the store and to a reference model, and compares the results. The
//! model favours obvious correctness over speed.

use super::{command, delete_if, open_command, put_if};
use bytes::Bytes;
use paxos_ssh_core::internal::apply;
use paxos_ssh_core::paxos::ballot::ClusterTime;
use paxos_ssh_core::store::command::{Condition, SESSION_WINDOW, SessionId};
use paxos_ssh_core::store::engine::{ReadEngine, Space};
use paxos_ssh_core::store::operation::{Command, Operation};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::sessions::SESSION_TTL;
use paxos_ssh_core::store::{KeyValue, Store, has_layout};
use paxos_ssh_server::disk::engine::MemoryEngine;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::Bound;

#[derive(Default)]
struct Model {
    now: u64,
    slot: u64,
    revision: u64,
    /// How often the cluster version was raised.
    version_raises: u16,
    bundles: Vec<(u64, Bytes)>,
    keys: BTreeMap<Bytes, KeyValue>,
    sessions: BTreeMap<u64, ModelSession>,
    /// The first operation and its outcome, by request id.
    requests: BTreeMap<String, (Operation, Outcome)>,
}

struct ModelSession {
    principal: String,
    nonce: u128,
    /// When the session was last renewed. It expires `SESSION_TTL` later. Like the store, the model
    /// renews a session at most once per eighth of the TTL.
    renewed_at: u64,
    acknowledged_below: u64,
    outcomes: BTreeMap<u64, Outcome>,
}

impl Model {
    fn apply(&mut self, stamp: u64, command: Option<&Command>) -> Option<Outcome> {
        self.slot += 1;
        self.now = self.now.max(stamp);
        let now = self.now;
        self.sessions.retain(|_, session| session.renewed_at + SESSION_TTL > now);
        command.map(|command| self.run(command))
    }

    fn run(&mut self, command: &Command) -> Outcome {
        if let Operation::OpenSession { nonce } = command.operation {
            let existing = self.sessions.iter_mut().find(|(_, session)| {
                session.nonce == nonce && session.principal == command.principal
            });
            if let Some((id, session)) = existing {
                session.renew(self.now);
                return Outcome::SessionOpened(SessionId(*id));
            }
            let session = ModelSession {
                principal: command.principal.clone(),
                nonce,
                renewed_at: self.now,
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
        let request_id = command.request_id.clone();
        let earlier =
            request_id.as_ref().and_then(|request_id| self.requests.get(request_id).cloned());
        let outcome = match earlier {
            None => self.execute(command),
            Some((operation, outcome)) if operation == command.operation => outcome,
            Some(_) => Outcome::RequestIdReused,
        };
        if let Some(request_id) = request_id {
            let first = || (command.operation.clone(), outcome);
            self.requests.entry(request_id).or_insert_with(first);
        }
        if let Some(session) = self.sessions.get_mut(&command.session.0)
            && outcome != Outcome::SessionClosed
        {
            session.outcomes.insert(command.sequence, outcome);
        }
        outcome
    }

    /// Executes a command that has passed the checks for sessions and duplicates.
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
                // The version starts at 1, and can only be raised to the next version.
                self.version_raises += u16::from(*to == self.version_raises + 2);
                return Outcome::ClusterVersion(self.version_raises + 1);
            }
            Operation::PublishBundle { epoch, signed } => {
                self.bundles.push((*epoch, signed.clone()));
                return Outcome::BundleEpoch(*epoch);
            }
            other => unreachable!("{other:?} is not generated, or is handled before"),
        };
        let current = self.keys.get(key).cloned();
        let revision = current.as_ref().map(|item| item.mod_revision);
        let condition_holds = match condition {
            Condition::Always => true,
            Condition::Absent => revision.is_none(),
            Condition::Value(value) => current.as_ref().map(|item| &item.value) == Some(value),
            Condition::Revision(expected_revision) => revision.unwrap_or(0) == *expected_revision,
        };
        match (&command.operation, current) {
            _ if !condition_holds => Outcome::ConditionFailed { revision },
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
        if now - self.renewed_at >= SESSION_TTL / 8 {
            self.renewed_at = now;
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
        // The high numbers are around the end of the session window.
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

/// Generates the time that passes before a slot, and the command in the slot.
fn step() -> impl Strategy<Value = (u64, Option<Command>)> {
    let delay = prop_oneof![8 => Just(0), 3 => 0..SESSION_TTL / 4, 1 => 0..SESSION_TTL * 2];
    (delay, option::weighted(0.95, any_command()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1500))]

    #[test]
    fn the_store_behaves_like_the_model(
        initial_sessions in vec(prop_oneof![Just("alice"), Just("bob")], 1..4),
        steps in vec(step(), 1..120),
    ) {
        let mut model = Model::default();
        // The second store shows that the digest depends only on the commands.
        let (mut store, mut second_store) =
            (Store::new(MemoryEngine::new()), Store::new(MemoryEngine::new()));
        let first_steps = initial_sessions.iter().enumerate().map(|(index, principal)| {
            (0, Some(open_command(principal, 1000 + index as u128)))
        });
        let mut now = 0;
        for (delay, command) in first_steps.chain(steps) {
            now += delay;
            let slot = store.applied().next();
            let expected = model.apply(now, command.as_ref());
            let outcome = apply(&mut store, slot, ClusterTime(now), command.clone());
            prop_assert_eq!(outcome, expected, "{:?}", command);
            apply(&mut second_store, slot, ClusterTime(now), command.clone());
        }
        let view = store.view();
        let expected: Vec<_> = model.keys.into_iter().collect();
        prop_assert_eq!(view.list(b"", None, usize::MAX), expected);
        prop_assert_eq!(view.count(), view.list(b"", None, usize::MAX).len() as u64);
        prop_assert_eq!(view.revision(), model.revision);
        prop_assert_eq!(store.cluster_version(), model.version_raises + 1);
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
        prop_assert_eq!(store.digest(), second_store.digest());
    }
}
