//! What one slot of the log asks of the store, and the session under which it is executed once.

use super::command::{
    Condition, LimitError, PRINCIPAL_BYTES_MAX, SCOPED_ID_BYTES_MAX, SessionId, VALUE_BYTES_MAX,
};
use super::leases::scope::Requester;
use super::locks::lock_of;
use super::parts::limit;
use super::range::KeyRange;
use super::request::{Facts, Request};
use super::tenant::Tenant;
use super::txn::{Compare, Op, Target};
use bytes::Bytes;

/// One request as the log carries it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// [`SessionId::NONE`] for opening one.
    pub session: SessionId,
    /// Names the request within its session; unique, and issued in rising order.
    pub sequence: u64,
    /// The outcomes of all sequence numbers below this one have been seen.
    pub acknowledged_below: u64,
    /// The owner of the session: usually the node that took the request.
    pub principal: String,
    /// The client that asked. The log carries its name from cluster version 4 on, and from version
    /// 5 on its scope if the request is about leases.
    pub requester: Option<Requester>,
    /// Outlives the session, so that a retry at any node finds the first outcome.
    pub request_id: Option<String>,
    /// What is asked.
    pub operation: Operation,
}

/// What a command asks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// A client's write.
    Request(Request),
    /// The same principal and nonce again finds the same session.
    OpenSession {
        /// Drawn at random by the node that opens the session.
        nonce: u128,
    },
    /// Ends the command's session and forgets its outcomes.
    CloseSession,
    /// The cluster version rises by one at a time; for any other number nothing happens.
    RaiseVersion {
        /// The new version.
        to: u16,
    },
    /// Each node verifies the trust bundle by itself: it may be old, or signed with any key. So the
    /// store keeps the last ones, and not those with the highest epoch, which a forger could claim.
    PublishBundle {
        /// The epoch that the bundle claims.
        epoch: u64,
        /// The bundle as it is stored on disk.
        signed: Bytes,
    },
    /// Takes the place of a forwarded write whose request id has no room. It uses up the write's
    /// number in its session, so no other copy of the write is executed.
    RefuseId,
}

impl Operation {
    /// The facts of a client's request. No limit on load or space applies to the other operations.
    pub(crate) fn facts(&self) -> Option<Facts<'_>> {
        self.request().map(Request::facts)
    }

    /// Bytes of its keys and values.
    pub(crate) fn bytes(&self) -> usize {
        if let Operation::PublishBundle { signed, .. } = self {
            return signed.len();
        }
        self.request().map_or(0, Request::bytes)
    }

    pub(crate) fn request(&self) -> Option<&Request> {
        let Operation::Request(request) = self else { return None };
        Some(request)
    }

    pub(crate) fn check_limits(&self, value_bytes_max: usize) -> Result<(), LimitError> {
        let Some(request) = self.request() else {
            return limit("trust bundle", self.bytes(), VALUE_BYTES_MAX);
        };
        request.check_lengths(value_bytes_max)
    }
}

impl Command {
    /// A plain write from a node without a log has its user only in its request id.
    pub(crate) fn tenant(&self) -> Tenant {
        let by_id = || Some(Tenant::named(self.request_id.as_ref()?.split_once('\n')?.0));
        self.requester.as_ref().map(Requester::tenant).or_else(by_id).unwrap_or_default()
    }

    /// Checks every length. The decoder calls this, and the store relies on it.
    pub(crate) fn check_limits(&self, value_bytes_max: usize) -> Result<(), LimitError> {
        limit("principal's name", self.principal.len(), PRINCIPAL_BYTES_MAX)?;
        limit(
            "user's name",
            self.requester.as_ref().map_or(0, |it| it.user.len()),
            PRINCIPAL_BYTES_MAX,
        )?;
        limit("request id", self.request_id.as_deref().map_or(0, str::len), SCOPED_ID_BYTES_MAX)?;
        self.operation.check_limits(value_bytes_max)
    }
}

impl Request {
    /// Whether it ends a lease, or only deletes a key that has the form of a contender's. It may
    /// compare a number of one key.
    pub(crate) fn is_release(&self) -> bool {
        match self {
            Request::RevokeLease(_) => true,
            Request::Delete { key, condition } => {
                lock_of(key).is_some() && !matches!(condition, Condition::Value(_))
            }
            Request::Txn { txn, .. } => {
                let [Op::Delete { keys, previous: false }] = &txn.then[..] else { return false };
                let is_cheap = |it: &Compare| {
                    matches!(it.keys, KeyRange::Key(_)) && !matches!(it.target, Target::Value(_))
                };
                matches!(keys, KeyRange::Key(key) if lock_of(key).is_some())
                    && txn.otherwise.is_empty()
                    && txn.compares.len() <= 1
                    && txn.compares.iter().all(is_cheap)
            }
            _ => false,
        }
    }
}
