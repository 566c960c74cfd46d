//! Why the store refuses one of the requests of cluster version 4, and what a transaction came to.
//!
//! [`Outcome`] is released and gets no new variants, so both are kept in its numbers: a refusal in
//! that of `BundleEpoch`, which no client's request has, and a transaction in that of `Put`.

use super::command::Outcome;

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
}

/// A refusal's kind stands above its number. Revisions stay below 2⁵³.
const KIND_SHIFT: u32 = 56;

impl Refusal {
    /// Stored and sent: a kind keeps its meaning.
    pub(crate) fn number(self) -> u64 {
        let (kind, number): (u64, u64) = match self {
            Refusal::Compacted { oldest } => (1, oldest),
            Refusal::Future { newest } => (2, newest),
            Refusal::NoLease => (3, 0),
            Refusal::LeaseExists => (4, 0),
            Refusal::NoKey => (5, 0),
            Refusal::NoSession => (6, 0),
            Refusal::Version(version) => (7, version.into()),
        };
        kind << KIND_SHIFT | number.min((1 << KIND_SHIFT) - 1)
    }

    pub(crate) fn from_number(both: u64) -> Option<Refusal> {
        let number = both & ((1 << KIND_SHIFT) - 1);
        Some(match both >> KIND_SHIFT {
            1 => Refusal::Compacted { oldest: number },
            2 => Refusal::Future { newest: number },
            3 => Refusal::NoLease,
            4 => Refusal::LeaseExists,
            5 => Refusal::NoKey,
            6 => Refusal::NoSession,
            7 => Refusal::Version(u16::try_from(number).ok()?),
            _ => return None,
        })
    }

    /// The refusal in the outcome of a client's request, if it holds one.
    pub fn of(outcome: &Outcome) -> Option<Refusal> {
        match outcome {
            Outcome::BundleEpoch(number) => Refusal::from_number(*number),
            Outcome::ClusterVersion(version) => Some(Refusal::Version(*version)),
            _ => None,
        }
    }
}

impl From<Refusal> for Outcome {
    fn from(refusal: Refusal) -> Outcome {
        Outcome::BundleEpoch(refusal.number())
    }
}

/// All that is kept of a transaction. Its results are computed from the history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TxnOutcome {
    /// The store's revision after it.
    pub(crate) revision: u64,
    pub(crate) succeeded: bool,
    /// Whether it made that revision.
    pub(crate) wrote: bool,
}

impl TxnOutcome {
    pub(crate) fn number(self) -> u64 {
        self.revision << 2 | u64::from(self.succeeded) << 1 | u64::from(self.wrote)
    }

    pub(crate) fn from_number(number: u64) -> TxnOutcome {
        TxnOutcome { revision: number >> 2, succeeded: number & 2 != 0, wrote: number & 1 != 0 }
    }
}
