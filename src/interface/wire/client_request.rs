//! Defines `ClientRequest`, and checks requests against the size limits. Every client interface,
//! such as the command line or RPC, converts its requests to this type. This module also re-exports
//! the store's request and response types.

use super::error::{Code, Failure};
use crate::command::show::escape::printable;
use crate::command::words::operands::{
    check_key_length, check_note_length, empty_key, large_value,
};
use paxos_ssh_core::paxos::ballot::ClusterTime;
pub(crate) use paxos_ssh_core::store::answer::{HOLDERS_BYTES_MAX, RESPONSE_BYTES_MAX};
pub use paxos_ssh_core::store::command::Condition;
pub(crate) use paxos_ssh_core::store::command::LARGE_VALUE_BYTES_MAX;
pub(crate) use paxos_ssh_core::store::command::PRINCIPAL_BYTES_MAX;
pub use paxos_ssh_core::store::command::VALUE_BYTES_MAX;
use paxos_ssh_core::store::command::{LimitError, REQUEST_ID_BYTES_MAX};
pub use paxos_ssh_core::store::events::Event;
pub use paxos_ssh_core::store::events::{Events, Poll, Position};
pub(crate) use paxos_ssh_core::store::history::CHANGE_OVERHEAD;
pub use paxos_ssh_core::store::history::lookback::Change;
pub use paxos_ssh_core::store::history::lookback::{Changes, Lookback};
pub(crate) use paxos_ssh_core::store::history::undo::{
    Goal, Part as UndoPart, Step, Undo, Verdict,
};
pub use paxos_ssh_core::store::import::{ImportSize, ImportStep, Imported};
pub use paxos_ssh_core::store::leases::LeaseInfo;
use paxos_ssh_core::store::leases::TTL_SECONDS_MAX;
pub(crate) use paxos_ssh_core::store::leases::filter::LeaseFilter;
pub use paxos_ssh_core::store::leases::holders::LeaseHolder;
pub(crate) use paxos_ssh_core::store::leases::holders::NOTE_BYTES_MAX;
pub use paxos_ssh_core::store::leases::scope::{LoginName, Scope};
pub(crate) use paxos_ssh_core::store::locks::RANDOM_LEASE_IDS;
pub use paxos_ssh_core::store::locks::{
    Contender, Standing, first_of, holder_count, is_candidate, lock_of, lock_prefix,
    queue_position, trusted_millis,
};
pub(crate) use paxos_ssh_core::store::past::sort;
pub use paxos_ssh_core::store::range::{Detail, Item, Items, KeyRange, LeaseId, RangeRead, SortBy};
pub(crate) use paxos_ssh_core::store::request::bytes_of_results;
pub use paxos_ssh_core::store::request::{At, Consistency, Effect, Kind, Request, Response, Scan};
use paxos_ssh_core::store::request::{Part, TXN_BYTES_MAX};
pub use paxos_ssh_core::store::sessions::ClientSequence;
pub use paxos_ssh_core::store::tenant::{LOCAL, Tenant, person_name};
pub use paxos_ssh_core::store::txn::TXN_OPERATIONS_MAX;
pub use paxos_ssh_core::store::txn::{
    Attach, Compare, Op, OpResult, Relation, Target, Txn, TxnResult,
};
use paxos_ssh_core::store::txn::{TXN_DEPTH_MAX, TxnError};

/// A client's request, with an optional id that makes a write safe to retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientRequest {
    /// The operation to perform.
    pub request: Request,
    /// An idempotency key. A retry with the same id returns the result of the first attempt.
    pub request_id: Option<String>,
    /// A replicated time that the client had learned before its first attempt. With it, the cluster
    /// recognizes a copy of the write that was delayed for longer than request ids are kept.
    pub sent_after: Option<ClusterTime>,
}

impl From<Request> for ClientRequest {
    fn from(request: Request) -> ClientRequest {
        ClientRequest { request, request_id: None, sent_after: None }
    }
}

impl ClientRequest {
    pub fn writes(&self) -> bool {
        self.request.properties().writes()
    }

    /// Returns whether the request can be retried, even on another node, without being applied
    /// twice.
    pub fn is_retryable(&self) -> bool {
        self.request_id.is_some() || !self.writes()
    }

    /// Returns whether the client should set `sent_after`. That is the case for a write whose
    /// request id the store keeps only for a limited time (see `is_stored_id`), because a delayed
    /// duplicate could arrive after the store has forgotten the id. A write in a client session
    /// needs no such protection, because the session refuses the sequence numbers that it has
    /// forgotten.
    pub fn needs_date(&self) -> bool {
        self.request_id.as_deref().is_some_and(is_stored_id) && self.writes()
    }

    /// Validates the request against the limits. Fails with the error code `usage` or `too_large`.
    pub fn check(&self) -> Result<(), Failure> {
        self.request.check_lengths(LARGE_VALUE_BYTES_MAX).map_err(too_long)?;
        // Plain requests have no transactions or leases.
        if !self.request.properties().is_plain {
            check_txn_and_leases(&self.request)?;
        }
        let id = self.request_id.as_deref();
        if id.is_some_and(|id| id.is_empty() || id.len() > REQUEST_ID_BYTES_MAX) {
            return Err(Failure::usage(
                "the request id is empty or too long",
                format!("use 1 to {REQUEST_ID_BYTES_MAX} bytes"),
            ));
        }
        Ok(())
    }
}

/// Returns whether the store deduplicates `id` with its table of request ids. The other ids have
/// the form of a `ClientSequence`, and are deduplicated by their client session. The write with
/// sequence number 0 opens that session, so its id goes into the table too.
pub fn is_stored_id(id: &str) -> bool {
    ClientSequence::parse(id).is_none_or(|numbers| numbers.sequence == 0)
}

/// Converts a limit error to a failure. Keys, notes and values have messages of their own.
fn too_long(error: LimitError) -> Failure {
    let LimitError::TooLong { what, bytes, bytes_max } = error else { return empty_key() };
    let specific = match what {
        "key" => check_key_length(bytes),
        "note" => check_note_length(bytes),
        "request" => Ok(()),
        _ => Err(large_value(&bytes.to_string())),
    };
    specific.err().unwrap_or_else(|| {
        let message = format!("the {what} has {bytes} bytes, more than {bytes_max}");
        let hint = format!("split it: a transaction is limited to {TXN_BYTES_MAX} bytes in total");
        Failure::new(Code::TooLarge, message, hint)
    })
}

/// Validates the transactions and leases in a request.
fn check_txn_and_leases(request: &Request) -> Result<(), Failure> {
    if let Request::Txn { txn, .. } = request {
        txn.check().map_err(refused_txn)?;
    }
    if matches!(request, Request::GrantLease { id: Some(LeaseId(0)), .. })
        || matches!(request, Request::Contend { contender, .. } if contender.lease().0 == 0)
    {
        return Err(Failure::usage(
            "invalid lease id 0",
            "choose another id, or let the cluster assign one",
        ));
    }
    let mut longest = 0;
    request.parts(&mut |part| {
        if let Part::Grants(seconds) = part {
            longest = longest.max(seconds);
        }
    });
    if longest > TTL_SECONDS_MAX {
        let message =
            format!("a lease TTL of {longest} s exceeds the maximum of {TTL_SECONDS_MAX} s");
        return Err(Failure::usage(message, "use a shorter TTL, or no lease"));
    }
    Ok(())
}

pub(crate) fn refused_txn(error: TxnError) -> Failure {
    let too_large =
        |message| Failure::new(Code::TooLarge, message, "split it into several requests");
    match error {
        TxnError::TooManyOperations => too_large(format!(
            "the transaction has more than {TXN_OPERATIONS_MAX} comparisons, or operations in one \
             branch; a nested transaction shares this limit with its parent"
        )),
        TxnError::TooDeep => {
            too_large(format!("the transaction is nested more than {TXN_DEPTH_MAX} levels deep"))
        }
        TxnError::ChangedTwice(key) => Failure::usage(
            format!("a branch of the transaction may change \"{}\" twice", printable(&key)),
            "put a key once, and do not delete it in the same branch",
        ),
    }
}
