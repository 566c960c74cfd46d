//! The outcome of applying a command, from which a node builds the response to the client.

pub mod code;

use super::command::SessionId;
use super::range::LeaseId;

/// The result of applying a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The session is open.
    SessionOpened(SessionId),
    /// The session is closed.
    SessionClosed,
    /// The write was applied.
    Written {
        /// The revision that the write created.
        revision: u64,
    },
    /// The key was deleted.
    Deleted {
        /// The revision that the deletion created.
        revision: u64,
    },
    /// A transaction, or the deletion of a range, was applied.
    Txn(TxnOutcome),
    /// The lease was granted.
    Granted(LeaseId),
    /// The store refused the request.
    Refused(Refusal),
    /// There was no such key to delete.
    NotFound,
    /// The condition did not hold; nothing changed.
    ConditionFailed {
        /// The revision of the key's last change, or `None` if the key does not exist.
        revision: Option<u64>,
    },
    /// Not executed: the session does not exist, has expired, or belongs to another node or user.
    SessionUnknown,
    /// Not executed: the command is a duplicate. The original outcome cannot be returned, because
    /// the store deleted it when the sender acknowledged receiving it.
    SequenceAcknowledged,
    /// Not executed: the sequence number is too far ahead of the last outcome that the sender has
    /// acknowledged. The sender must acknowledge more outcomes, and then retry with the same
    /// sequence number.
    WindowFull,
    /// Not executed: the request ID was already used for a different operation.
    RequestIdReused,
    /// The cluster version after a request to raise it.
    ClusterVersion(u16),
    /// A trust bundle (a signed list of trusted keys) was published. The field is the version
    /// number that the bundle claims.
    BundleEpoch(u64),
    /// Not executed: the request ID is new, and the table of request IDs is full.
    RequestIdsFull,
}

/// The reason why the store rejected a request. A rejected request changes nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The requested revision has been compacted.
    Compacted {
        /// The first revision for which the request would work.
        oldest: u64,
    },
    /// The store has not reached the requested revision.
    Future {
        /// The store's revision.
        newest: u64,
    },
    /// The lease does not exist, or has expired or been revoked.
    NoLease,
    /// The ID requested for a new lease is already in use.
    LeaseExists,
    /// A put tried to keep a key's current value or lease, but the key does not exist.
    NoKey,
    /// The request ID refers to a client session that has been closed or has expired.
    NoSession,
    /// The request needs a newer cluster version. The field is the current version.
    Version(u16),
    /// The transaction would cost more than this budget allows.
    OverBudget(Budget),
    /// The client may not use this lease. Either the lease has keys that the client may not write,
    /// or it has no keys and belongs to another user.
    ForeignLease(LeaseId),
    /// The write was delayed for so long that the store may already have applied a duplicate of it,
    /// and since forgotten the request ID. Requires cluster version 8.
    TooLate,
}

/// A limit on the cost of one transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Budget {
    /// The number of keys that the comparisons cover.
    ComparedRows,
    /// The number of value bytes that the comparisons examine.
    ComparedBytes,
    /// The total size of the values that the transaction copies. A put copies a value if it keeps
    /// the key's current value instead of supplying a new one.
    KeptBytes,
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Outcome {
        Outcome::Refused(refusal)
    }
}

/// The outcome of a transaction, as the store records it. It omits the results of the individual
/// operations, which are reconstructed from the store's history of changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TxnOutcome {
    /// The store's revision after the transaction.
    pub revision: u64,
    pub succeeded: bool,
    /// Whether the transaction changed any key, and so created `revision`.
    pub wrote: bool,
}
