//! Checks validity: every chosen command was requested by a client. The only exceptions are
//! internal entries, such as no-ops and the commands with which nodes open their sessions and raise
//! a new cluster to the version at which they serve.
//!
//! Source: Lamport, "Paxos Made Simple" (2001), §2.1: only a value that has been proposed may be
//! chosen. No-ops fill gaps (§3).

use super::{digest, violated};
use bytes::Bytes;
use paxos_ssh_core::codec::command::{decode_command, refuses_request_id};
use paxos_ssh_core::codec::marks::{decode_upkeep, renewed_leases, split_mark};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::request::Request;
use paxos_ssh_core::store::versions::SERVING_VERSION;
use std::collections::{BTreeSet, HashSet};

/// The operations that clients have requested.
#[derive(Default)]
pub struct Validity {
    /// The digests of the requested operations. Digests save memory, because many large values are
    /// rejected and never stored.
    requested: HashSet<u64>,
    /// Slots that opened a session, as learned by any node.
    sessions: BTreeSet<Slot>,
    /// The last slot that was checked. Each slot is checked once, because `agreement.rs` ensures
    /// that all nodes learn the same entry.
    checked: Slot,
}

/// Returns a hash that identifies an operation.
fn fingerprint(operation: &Operation) -> u64 {
    match operation {
        // Formatting large values would slow the simulation down.
        Operation::Request(Request::Put { key, value, condition, lease }) => {
            digest(&(key, value, condition, format!("{lease:?}")))
        }
        other => digest(&format!("{other:?}")),
    }
}

impl Validity {
    /// How many sessions were opened.
    pub fn sessions(&self) -> u64 {
        self.sessions.len() as u64
    }

    /// Records an operation that a client has requested.
    pub fn record_operation(&mut self, operation: &Operation) {
        self.requested.insert(fingerprint(operation));
    }

    /// Like `record_operation`, but takes a `Request`.
    pub fn record_request(&mut self, request: &Request) {
        self.record_operation(&Operation::Request(request.clone()));
    }

    /// Checks that a learned entry is internal or was requested.
    pub fn check_learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        if slot <= self.checked {
            return;
        }
        self.checked = slot;
        let bytes = match &entry.payload {
            Payload::Command(bytes) => bytes,
            // These entries do not come from clients. `members.rs` checks membership changes.
            Payload::Noop | Payload::Configuration(_) | Payload::TruncationPoint(_) => return,
        };
        // Skip the commands that nodes generate themselves: empty commands that advance the clock,
        // maintenance such as compactions, refusals of request ids, and batched lease renewals.
        if split_mark(bytes).1.is_empty()
            || decode_upkeep(bytes).is_ok()
            || refuses_request_id(bytes)
            || renewed_leases(bytes).is_some()
        {
            return;
        }
        let Ok(command) = decode_command(bytes) else {
            violated("validity", &format!("slot {slot} holds no command: {bytes:?}"));
        };
        if matches!(command.operation, Operation::RaiseVersion { to: ..=SERVING_VERSION }) {
            return;
        }
        let made_by_node = matches!(command.operation, Operation::OpenSession { .. });
        if made_by_node {
            self.sessions.insert(slot);
        } else if !self.requested.contains(&fingerprint(&command.operation)) {
            let message =
                format!("slot {slot} holds {:?}, which no client requested", command.operation);
            violated("validity", &message);
        }
    }
}
