//! Validity: a chosen command was asked by a client; everything else in the log is the protocol's
//! own.
//!
//! Source: Lamport, "Paxos Made Simple" (2001), §2.1: only a value that has been proposed may be
//! chosen. No-ops fill gaps (§3); sessions are opened by nodes in their own name.

use super::{digest, violated};
use bytes::Bytes;
use paxos_ssh::internal::store::Operation;
use paxos_ssh::internal::wire::decode_command;
use paxos_ssh::paxos::ballot::Slot;
use paxos_ssh::paxos::message::{Entry, Payload};
use paxos_ssh::store::request::Request;
use paxos_ssh::wire::log::command::refuses_request_id;
use paxos_ssh::wire::log::marks::{decode_upkeep, renewed_leases, split_mark};
use std::collections::{BTreeSet, HashSet};

/// See the module's documentation.
#[derive(Default)]
pub struct Validity {
    /// Digests, for many large values are refused and never stored.
    asked: HashSet<u64>,
    /// Slots that opened a session, as learned by any node.
    sessions: BTreeSet<Slot>,
    /// The last slot that was checked. `agreement.rs` shows that other nodes learn the same.
    checked: Slot,
}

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

    /// A client asks for this.
    pub fn asked(&mut self, operation: &Operation) {
        self.asked.insert(fingerprint(operation));
    }

    /// The same for a request.
    pub fn requested(&mut self, request: &Request) {
        self.asked(&Operation::Request(request.clone()));
    }

    /// A node learned that the slot holds this.
    pub fn learned(&mut self, slot: Slot, entry: &Entry<Bytes>) {
        if slot <= self.checked {
            return;
        }
        self.checked = slot;
        let bytes = match &entry.payload {
            Payload::Command(bytes) => bytes,
            // Operators decide on the members; `members.rs` checks that.
            Payload::Noop | Payload::Configuration(_) | Payload::TruncationPoint(_) => return,
        };
        // Ticks, and what else nodes propose by themselves.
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
        let made_by_node = matches!(command.operation, Operation::OpenSession { .. });
        if made_by_node {
            self.sessions.insert(slot);
        } else if !self.asked.contains(&fingerprint(&command.operation)) {
            let what = format!("slot {slot} holds {:?}; nobody asked that", command.operation);
            violated("validity", &what);
        }
    }
}
