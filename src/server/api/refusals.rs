//! Builds the error messages and hints for requests that the store rejects.

use crate::store::command::VALUE_BYTES_MAX;
use crate::store::cost::{COMPARED_BYTES_MAX, COMPARED_ROWS_MAX, KEPT_BYTES_MAX};
use crate::store::outcome::Outcome;
use crate::store::outcome::{Budget, Refusal};
use crate::store::range::LeaseId;
use crate::store::request::{Kind, Part, Request};
use crate::store::versions::HISTORY_VERSION;
use crate::wire::error::{Code, Failure, REPORT_DEFECT, Reason};
use crate::wire::show::answer::not_found;
use crate::wire::show::escape::printable;
use bytes::Bytes;

/// The details of a request that are needed to build an error message. They are copied before the
/// request is submitted, because the node takes ownership of the request.
pub(super) struct RequestSummary {
    pub(super) key: Bytes,
    kind: Kind,
    /// The cluster version that the error names if the cluster's version is too low.
    needs_version: u16,
    /// The lease that the request refers to, if there is exactly one.
    lease: Option<LeaseId>,
    /// Whether a value exceeds `VALUE_BYTES_MAX`, the limit below `HISTORY_VERSION`.
    has_large_value: bool,
    /// Whether the request concerns the resource usage of the cluster's users.
    is_about_tenants: bool,
}

impl RequestSummary {
    pub(super) fn of(request: &Request) -> RequestSummary {
        let facts = request.properties();
        let (mut lease, mut has_several, mut has_large_value) = (None, false, false);
        // `facts.cluster_version` is the lowest cluster version that supports the request. Leases
        // and large values require `HISTORY_VERSION`, so a request that needs less has neither.
        if facts.cluster_version >= HISTORY_VERSION {
            request.parts(&mut |part| match part {
                Part::UsesLease(id) => has_several |= *lease.get_or_insert(id) != id,
                Part::Adds(_, value) | Part::Compares(value) => {
                    has_large_value |= value.len() > VALUE_BYTES_MAX;
                }
                _ => {}
            });
        }
        if let Request::ShowLease { id, .. } = request {
            lease = Some(*id);
        }
        let lease = lease.filter(|_| !has_several);
        let needs_version = facts.cluster_version.max(HISTORY_VERSION);
        RequestSummary {
            key: facts.key.clone(),
            kind: facts.kind,
            needs_version,
            lease,
            has_large_value,
            is_about_tenants: request.is_about_tenants(),
        }
    }

    /// Returns whether `--consistency` applies to the request.
    pub(super) fn is_about_keys(&self) -> bool {
        self.kind != Kind::Lease && !self.is_about_tenants
    }

    #[deny(clippy::wildcard_enum_match_arm, reason = "a new variant needs its own arm")]
    fn refused(&self, refusal: Refusal) -> Failure {
        match refusal {
            Refusal::Compacted { oldest } => {
                let why = format!(
                    "the history is compacted: this request needs revision {oldest} or later"
                );
                #[expect(clippy::wildcard_enum_match_arm, reason = "the hint fits any request")]
                let hint = match self.kind {
                    Kind::Watch => {
                        "read the keys again and resume from there: `paxos watch --initial`"
                    }
                    Kind::History => "start at that revision, or omit the revision",
                    Kind::Compact => "nothing is left to do",
                    _ => "read at a newer revision, or without one",
                };
                Failure::new(Code::Compacted, why, hint).with_revision(Some(oldest))
            }
            Refusal::Future { newest } => {
                let why = format!("the revision is in the future: the cluster is at {newest}");
                let hint = "use an earlier revision";
                Failure::new(Code::FutureRevision, why, hint).with_revision(Some(newest))
            }
            Refusal::NoLease => {
                let which = self.lease.map_or("with the given id".to_owned(), |id| id.to_string());
                let message = format!(
                    "there is no lease {which}; it has expired, was revoked, or never existed"
                );
                Failure::new(Code::NoLease, message, "make a new one: `paxos lease grant 30s`")
            }
            Refusal::LeaseExists => Failure::new(
                Code::ConditionFailed,
                "a lease with this id already exists",
                "choose another id",
            ),
            Refusal::NoKey => {
                let message = "cannot keep the value or the lease of a key that does not exist";
                Failure::new(Code::NotFound, message, "specify both the value and the lease")
            }
            Refusal::NoSession => no_client_session(),
            Refusal::OverBudget(budget) => over_budget(budget),
            Refusal::ForeignLease(id) => Failure::new(
                Code::Denied,
                format!(
                    "this user may not use the lease {id}: it has other users' keys attached, or \
                     it has no keys and was granted to another user"
                ),
                "use a lease of your own (`paxos lease grant 30s`), or a certificate with all the \
                 write permissions of the lease's holder",
            ),
            Refusal::Version(version) => self.too_new(version),
            // The node reports `TooLate` as an error, and never as an outcome.
            Refusal::TooLate => unknown_result(),
            _ => unknown_result(),
        }
    }

    /// Builds the error for a request that the cluster does not support at its current `version`.
    fn too_new(&self, version: u16) -> Failure {
        match self.kind {
            // Transactions and lease requests need a higher version whatever the size of their
            // values, so the advice to split the value would not help them.
            kind if self.has_large_value && !matches!(kind, Kind::Txn | Kind::Lease) => {
                let message = format!(
                    "the value has more than {VALUE_BYTES_MAX} bytes, the limit of cluster version \
                     {version}"
                );
                Failure::new(Code::TooLarge, message, format!("split it, or {RAISE}"))
            }
            // For these requests, the error has two possible causes: the cluster version is too
            // low, or the node that served the request runs an older release. The message covers
            // both.
            kind if kind == Kind::History || self.is_about_tenants => {
                let what = if self.is_about_tenants {
                    "this request needs"
                } else {
                    "history and undo need"
                };
                let message = format!(
                    "{what} cluster version {HISTORY_VERSION}, and a learner that runs this \
                     release"
                );
                Failure::new(Code::ConditionFailed, message, format!("upgrade, and {RAISE}"))
            }
            // The version may be this low only because a running deployment has not raised it yet.
            // `Reason::Deploying` tells the client that a retry may succeed.
            _ if version < HISTORY_VERSION => {
                let message = format!(
                    "this request needs cluster version {}, and the cluster is at {version}: \
                     {}; nothing was written",
                    self.needs_version,
                    Reason::Deploying.words()
                );
                let hint = format!("let the deployment finish; after an upgrade, {RAISE}");
                Failure::because(Reason::Deploying, message, hint)
            }
            _ => {
                let message = format!(
                    "{} {}, and the cluster is at {version}; nothing was written",
                    Reason::Version.words(),
                    self.needs_version
                );
                Failure::because(Reason::Version, message, RAISE)
            }
        }
    }
}

const RAISE: &str = "raise the version: paxos-ctl upgrade INVENTORY --raise";

#[deny(clippy::wildcard_enum_match_arm, reason = "a new variant needs its own arm")]
fn over_budget(budget: Budget) -> Failure {
    let (what, hint) = match budget {
        Budget::ComparedRows => (
            format!(
                "compares more than {COMPARED_ROWS_MAX} keys (a key counts once for each \
                 comparison that covers it)"
            ),
            "compare fewer or narrower ranges",
        ),
        Budget::ComparedBytes => (
            format!(
                "compares more than {COMPARED_BYTES_MAX} bytes (a compared value counts once for \
                 each key in its range)"
            ),
            "compare revisions instead of values, or use narrower ranges",
        ),
        Budget::KeptBytes => (
            format!("rewrites more than {KEPT_BYTES_MAX} bytes of existing values"),
            "split it into several transactions",
        ),
        _ => return unknown_result(),
    };
    Failure::new(Code::TooLarge, format!("the transaction {what}; nothing was written"), hint)
}

/// The error for a variant that a match in this file does not list. Rust requires a wildcard arm
/// for the non-exhaustive enums of another crate, and clippy checks that the arm is never reached.
fn unknown_result() -> Failure {
    Failure::new(Code::Internal, "the request has an unknown result", "report this as a defect")
}

/// The error for a request id that refers to an invalid session of the client.
fn no_client_session() -> Failure {
    Failure::new(
        Code::SessionExpired,
        "the request id refers to an expired or unknown session, or to a sequence number outside \
         the session's window; this attempt wrote nothing",
        "use an id of another form: session-HEX-N-M is reserved for client libraries",
    )
}

/// The error for a write that the node proposed in its own session, after that session had expired.
fn session_expired() -> Failure {
    let message = "the session of this write has expired; nothing was written";
    Failure::new(Code::SessionExpired, message, "retry the write")
}

/// Converts an unsuccessful outcome into an error for the client.
#[deny(clippy::wildcard_enum_match_arm, reason = "a new variant needs its own arm")]
pub(super) fn refused(outcome: Outcome, summary: &RequestSummary) -> Failure {
    match outcome {
        Outcome::Refused(refusal) => summary.refused(refusal),
        Outcome::NotFound => not_found(&summary.key),
        Outcome::ConditionFailed { revision } => condition_failed(&summary.key, revision),
        Outcome::SessionUnknown => session_expired(),
        Outcome::WindowFull => Failure::new(
            Code::Busy,
            "too many writes are in progress; this write was not applied",
            "retry in a moment",
        ),
        Outcome::RequestIdReused => Failure::usage(
            "this request id was used for another request; nothing was written",
            "use a new id; reuse an id only to retry the identical request",
        ),
        Outcome::RequestIdsFull => Failure::new(
            Code::Busy,
            "the write was not applied: the cluster holds too many recent request ids to accept a \
             new one",
            "retry with the same id in a few seconds",
        ),
        Outcome::Written { .. }
        | Outcome::Deleted { .. }
        | Outcome::Txn(_)
        | Outcome::Granted(_)
        | Outcome::ClusterVersion(_)
        | Outcome::SessionOpened(_)
        | Outcome::SessionClosed
        | Outcome::BundleEpoch(_)
        | Outcome::SequenceAcknowledged => Failure::new(
            Code::Internal,
            format!("unexpected outcome of the write: {outcome:?}"),
            format!("retry with the same --request-id, and {REPORT_DEFECT}"),
        ),
        _ => unknown_result(),
    }
}

pub(crate) fn condition_failed(key: &[u8], revision: Option<u64>) -> Failure {
    let key = printable(key);
    let now = match revision {
        Some(revision) => format!("it was last changed at revision {revision}"),
        None => "it does not exist".to_owned(),
    };
    let message = format!("the condition on \"{key}\" does not hold: {now}; nothing was written");
    let hint = "read the key again, and retry based on its current state";
    Failure::new(Code::ConditionFailed, message, hint).with_revision(revision)
}
