//! The compact encoding of a command's outcome, for storage and for messages. It consists of a
//! *kind* (a one-byte tag) and one number, such as a revision.
//!
//! Before cluster version 5, some nodes may know only the kinds that existed in the first release.
//! Outcomes that were added later are then encoded with one of those old kinds: transactions and
//! lease grants use `WRITTEN`, and refusals use `BUNDLE_EPOCH`. This makes the two kinds ambiguous,
//! so the decoder also needs the original request.

use super::{Budget, Outcome, Refusal, TxnOutcome};
use crate::store::command::SessionId;
use crate::store::range::LeaseId;
use crate::store::request::Request;
use crate::store::versions::BUDGET_VERSION;

// These values are stored and sent to peers, so they must never change.
const SESSION_OPENED: u8 = 0;
const SESSION_CLOSED: u8 = 1;
const WRITTEN: u8 = 2;
const DELETED: u8 = 3;
const NOT_FOUND: u8 = 4;
const CONDITION_FAILED: u8 = 5;
const CONDITION_FAILED_ABSENT: u8 = 6;
const SESSION_UNKNOWN: u8 = 7;
const SEQUENCE_ACKNOWLEDGED: u8 = 8;
const WINDOW_FULL: u8 = 9;
const REQUEST_ID_REUSED: u8 = 10;
const CLUSTER_VERSION: u8 = 11;
const BUNDLE_EPOCH: u8 = 12;
const REQUEST_IDS_FULL: u8 = 13;
const TXN: u8 = 14;
const GRANTED: u8 = 15;
/// From cluster version 5 on, a refusal is encoded as this offset plus the refusal's own kind (see
/// `Refusal::numbers`). The offset avoids collisions with the kinds above.
const REFUSED: u8 = 32;

/// Before cluster version 5, a refusal's kind is stored in the top byte of `OutcomeCode::number`.
/// The refusal's number never needs that byte, because the largest such numbers are revisions,
/// which stay below 2⁵³.
const REFUSAL_SHIFT: u32 = 56;

/// An encoded outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OutcomeCode {
    pub kind: u8,
    pub number: u64,
}

impl OutcomeCode {
    /// Returns the code, or `None` if it does not represent a valid outcome.
    pub fn new(kind: u8, number: u64) -> Option<OutcomeCode> {
        let code = OutcomeCode { kind, number };
        code.outcome().map(|_| code)
    }

    /// Encodes `outcome` in a form that every node at `cluster_version` can decode.
    #[inline]
    pub fn of(outcome: Outcome, cluster_version: u16) -> OutcomeCode {
        // `BUDGET_VERSION` is cluster version 5, which also introduced the newer kinds.
        let has_own_kinds = cluster_version >= BUDGET_VERSION;
        let own_or_written = |kind| if has_own_kinds { kind } else { WRITTEN };
        let (kind, number) = match outcome {
            Outcome::SessionOpened(id) => (SESSION_OPENED, id.0),
            Outcome::SessionClosed => (SESSION_CLOSED, 0),
            Outcome::Written { revision } => (WRITTEN, revision),
            Outcome::Deleted { revision } => (DELETED, revision),
            Outcome::Txn(txn) => (own_or_written(TXN), txn.number()),
            Outcome::Granted(id) => (own_or_written(GRANTED), id.0.cast_unsigned()),
            Outcome::Refused(refusal) if has_own_kinds => {
                let (kind, number) = refusal.numbers();
                (REFUSED + kind, number)
            }
            Outcome::Refused(refusal) => (BUNDLE_EPOCH, refusal.packed()),
            Outcome::NotFound => (NOT_FOUND, 0),
            Outcome::ConditionFailed { revision: Some(revision) } => (CONDITION_FAILED, revision),
            Outcome::ConditionFailed { revision: None } => (CONDITION_FAILED_ABSENT, 0),
            Outcome::SessionUnknown => (SESSION_UNKNOWN, 0),
            Outcome::SequenceAcknowledged => (SEQUENCE_ACKNOWLEDGED, 0),
            Outcome::WindowFull => (WINDOW_FULL, 0),
            Outcome::RequestIdReused => (REQUEST_ID_REUSED, 0),
            Outcome::ClusterVersion(version) => (CLUSTER_VERSION, version.into()),
            Outcome::BundleEpoch(epoch) => (BUNDLE_EPOCH, epoch),
            Outcome::RequestIdsFull => (REQUEST_IDS_FULL, 0),
        };
        OutcomeCode { kind, number }
    }

    /// Decodes the outcome. `request` is the client request that produced it, or `None` if the
    /// operation was not a client request.
    pub fn read(self, request: Option<&Request>) -> Outcome {
        let ambiguous = match (self.kind, request) {
            (WRITTEN, Some(Request::Txn { .. } | Request::DeleteRange(_))) => {
                OutcomeCode { kind: TXN, ..self }.outcome()
            }
            (WRITTEN, Some(Request::GrantLease { .. })) => {
                OutcomeCode { kind: GRANTED, ..self }.outcome()
            }
            (BUNDLE_EPOCH, Some(_)) => Refusal::unpacked(self.number).map(Outcome::Refused),
            _ => None,
        };
        ambiguous.or_else(|| self.outcome()).expect("codes are validated on construction")
    }

    fn outcome(self) -> Option<Outcome> {
        let OutcomeCode { kind, number } = self;
        Some(match kind {
            SESSION_OPENED => Outcome::SessionOpened(SessionId(number)),
            SESSION_CLOSED => Outcome::SessionClosed,
            WRITTEN => Outcome::Written { revision: number },
            DELETED => Outcome::Deleted { revision: number },
            NOT_FOUND => Outcome::NotFound,
            CONDITION_FAILED => Outcome::ConditionFailed { revision: Some(number) },
            CONDITION_FAILED_ABSENT => Outcome::ConditionFailed { revision: None },
            SESSION_UNKNOWN => Outcome::SessionUnknown,
            SEQUENCE_ACKNOWLEDGED => Outcome::SequenceAcknowledged,
            WINDOW_FULL => Outcome::WindowFull,
            REQUEST_ID_REUSED => Outcome::RequestIdReused,
            CLUSTER_VERSION => Outcome::ClusterVersion(u16::try_from(number).ok()?),
            BUNDLE_EPOCH => Outcome::BundleEpoch(number),
            REQUEST_IDS_FULL => Outcome::RequestIdsFull,
            TXN => Outcome::Txn(TxnOutcome::from_number(number)),
            GRANTED => Outcome::Granted(LeaseId(number.cast_signed())),
            _ => Outcome::Refused(Refusal::from_numbers(kind.checked_sub(REFUSED)?, number)?),
        })
    }
}

impl Refusal {
    /// Returns the refusal's kind and number. The kinds must never change.
    pub fn numbers(self) -> (u8, u64) {
        match self {
            Refusal::Compacted { oldest } => (1, oldest),
            Refusal::Future { newest } => (2, newest),
            Refusal::NoLease => (3, 0),
            Refusal::LeaseExists => (4, 0),
            Refusal::NoKey => (5, 0),
            Refusal::NoSession => (6, 0),
            Refusal::Version(version) => (7, version.into()),
            Refusal::OverBudget(Budget::ComparedRows) => (8, 0),
            Refusal::OverBudget(Budget::ComparedBytes) => (9, 0),
            Refusal::OverBudget(Budget::KeptBytes) => (10, 0),
            Refusal::ForeignLease(id) => (11, id.0.cast_unsigned()),
            Refusal::TooLate => (12, 0),
        }
    }

    pub fn from_numbers(kind: u8, number: u64) -> Option<Refusal> {
        Some(match kind {
            1 => Refusal::Compacted { oldest: number },
            2 => Refusal::Future { newest: number },
            3 => Refusal::NoLease,
            4 => Refusal::LeaseExists,
            5 => Refusal::NoKey,
            6 => Refusal::NoSession,
            7 => Refusal::Version(u16::try_from(number).ok()?),
            8 => Refusal::OverBudget(Budget::ComparedRows),
            9 => Refusal::OverBudget(Budget::ComparedBytes),
            10 => Refusal::OverBudget(Budget::KeptBytes),
            11 => Refusal::ForeignLease(LeaseId(number.cast_signed())),
            12 => Refusal::TooLate,
            _ => return None,
        })
    }

    /// Packs the kind and the number into one `u64`, which is the format of cluster version 4.
    pub(crate) fn packed(self) -> u64 {
        let (kind, number) = self.numbers();
        u64::from(kind) << REFUSAL_SHIFT | number.min((1 << REFUSAL_SHIFT) - 1)
    }

    pub(crate) fn unpacked(packed: u64) -> Option<Refusal> {
        Refusal::from_numbers((packed >> REFUSAL_SHIFT) as u8, packed & ((1 << REFUSAL_SHIFT) - 1))
    }
}

impl TxnOutcome {
    /// Packs the revision and the two flags into one number, with the flags in the lowest bits.
    pub(crate) fn number(self) -> u64 {
        self.revision << 2 | u64::from(self.succeeded) << 1 | u64::from(self.wrote)
    }

    pub(crate) fn from_number(number: u64) -> TxnOutcome {
        TxnOutcome { revision: number >> 2, succeeded: number & 2 != 0, wrote: number & 1 != 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::txn::Txn;

    #[test]
    fn each_cluster_version_has_its_codes_and_reads_them_back() {
        let txn = Request::txn(Txn::default());
        let grant = Request::grant(9);
        let applied = Outcome::Txn(TxnOutcome { revision: 5, succeeded: true, wrote: false });
        for (request, outcome, codes) in [
            (&txn, applied, [(2, 22), (14, 22)]),
            (&grant, Outcome::Granted(LeaseId(-1)), [(2, u64::MAX), (15, u64::MAX)]),
            (&txn, Refusal::NoLease.into(), [(12, 3 << 56), (35, 0)]),
            (&txn, Refusal::Compacted { oldest: 7 }.into(), [(12, 1 << 56 | 7), (33, 7)]),
            (&Request::Begin, Outcome::Written { revision: 7 }, [(2, 7), (2, 7)]),
        ] {
            for (version, (kind, number)) in [4, 5].into_iter().zip(codes) {
                let code = OutcomeCode::of(outcome, version);
                assert_eq!(Some(code), OutcomeCode::new(kind, number));
                assert_eq!(code.read(Some(request)), outcome);
            }
        }
        let bundle = Outcome::BundleEpoch(3 << 56);
        assert_eq!(OutcomeCode::of(bundle, 4).read(None), bundle);
        assert_eq!(OutcomeCode::new(REFUSED, 0), None);
    }
}
