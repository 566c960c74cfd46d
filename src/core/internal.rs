//! Lets tests build log commands and apply them to a store.

use crate::paxos::ballot::{ClusterTime, Slot};
use crate::store::Store;
use crate::store::command::Condition;
use crate::store::engine::Engine;
use crate::store::leases::scope::LoginName;
use crate::store::machine::Contents;
use crate::store::operation::{Command, Operation};
use crate::store::outcome::Outcome;
use crate::store::outcome::code::OutcomeCode;
use crate::store::range::{Item, Items};
use crate::store::request::Request;
use crate::store::tenant::Tenant;
use crate::store::txn::Attach;
use crate::store::txn::{OpResult, TxnResult};
use crate::store::versions::NEWEST;
use bytes::Bytes;

impl Operation {
    /// Creates a put without a lease.
    pub fn put(key: Bytes, value: Bytes, condition: Condition) -> Operation {
        Operation::Request(Request::Put { key, value, condition, lease: Attach::None })
    }

    /// Creates a delete of one key.
    pub fn delete(key: Bytes, condition: Condition) -> Operation {
        Operation::Request(Request::Delete { key, condition })
    }
}

impl Tenant {
    /// Returns the tenant of a user who connects through a sidecar with this certificate.
    pub fn via(certificate: &str, user: &str) -> Tenant {
        Tenant::of(&certificate.into(), LoginName::new(user.as_bytes()).as_ref())
    }
}

/// Applies the next log slot, with `command` as the slot's only content.
pub fn apply<E: Engine>(
    store: &mut Store<E>,
    slot: Slot,
    stamp: ClusterTime,
    command: Option<Command>,
) -> Option<Outcome> {
    store.apply_slot(slot, stamp, &Contents { command, ..Contents::default() })
}

/// Encodes an outcome in the form that nodes store and send at the newest cluster version.
pub fn outcome_code(outcome: Outcome) -> OutcomeCode {
    OutcomeCode::of(outcome, NEWEST)
}

/// Builds the result of a transaction that reads one range of `count` keys, and returns `items`.
pub fn read_result(revision: u64, items: Vec<Item>, count: u64) -> TxnResult {
    let found = Items { more: count > items.len() as u64, items, count };
    TxnResult { succeeded: true, revision, results: Some(vec![OpResult::Get(found)]) }
}
