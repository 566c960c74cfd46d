//! What became of a command. The node that answers makes the client's response from it.

pub mod code;

use super::command::SessionId;
use super::range::LeaseId;

/// What became of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The session is open.
    SessionOpened(SessionId),
    /// The session is closed.
    SessionClosed,
    /// The change is made.
    Written {
        /// The revision that this change made.
        revision: u64,
    },
    /// The key is gone.
    Deleted {
        /// The revision that this change made.
        revision: u64,
    },
    /// A transaction, or the deletion of a range, was applied.
    Txn(TxnOutcome),
    /// The lease exists.
    Granted(LeaseId),
    /// The store refused the request.
    Refused(Refusal),
    /// There was no such key to delete.
    NotFound,
    /// The condition did not hold; nothing changed.
    ConditionFailed {
        /// At which revision the key was last changed; none if it does not exist.
        revision: Option<u64>,
    },
    /// Not executed: no such session, or it expired, or it is another principal's.
    SessionUnknown,
    /// Not executed now: its outcome was acknowledged before and is forgotten.
    SequenceAcknowledged,
    /// Not executed: a whole window ahead of what the session acknowledged.
    /// Acknowledge, and send it again under the same sequence number.
    WindowFull,
    /// Not executed: its request id was used before, and for another operation.
    RequestIdReused,
    /// The cluster version is this now.
    ClusterVersion(u16),
    /// The bundle was published; it says that this is its epoch.
    BundleEpoch(u64),
    /// Not executed: its request id is new, and the store keeps as many as it can.
    RequestIdsFull,
}

/// Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refusal {
    /// The history no longer reaches back that far.
    Compacted {
        /// The first revision for which the request would work.
        oldest: u64,
    },
    /// The store has not reached the revision.
    Future {
        /// The store's revision.
        newest: u64,
    },
    /// The lease does not exist, or has ended.
    NoLease,
    /// The id of a new lease is in use.
    LeaseExists,
    /// A put keeps the value or the lease of a key that does not exist.
    NoKey,
    /// The request id names a client's session that has ended.
    NoSession,
    /// The request needs a newer cluster version than this one.
    Version(u16),
    /// The transaction would cost more than this budget allows.
    OverBudget(Budget),
    /// The lease has keys that the client may not write, or has none and is another user's.
    ForeignLease(LeaseId),
}

/// A limit on what one transaction may cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Budget {
    /// The keys in the ranges of its compares.
    ComparedRows,
    /// The bytes of the values that its compares look at.
    ComparedBytes,
    /// The bytes of the values that its puts keep.
    KeptBytes,
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Outcome {
        Outcome::Refused(refusal)
    }
}

/// All that is kept of a transaction. Its results are computed from the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnOutcome {
    /// The store's revision after it.
    pub(crate) revision: u64,
    pub(crate) succeeded: bool,
    /// Whether it made that revision.
    pub(crate) wrote: bool,
}
