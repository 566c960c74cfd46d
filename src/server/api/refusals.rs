//! Builds the error messages and hints for requests that the store rejects.

use bytes::Bytes;
use paxos_ssh_core::store::cost::{COMPARED_BYTES_MAX, COMPARED_ROWS_MAX, KEPT_BYTES_MAX};
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::outcome::{Budget, Refusal};
use paxos_ssh_core::store::range::LeaseId;
use paxos_ssh_core::store::request::{Kind, Part, Request};
use paxos_ssh_interface::command::show::answer::not_found;
use paxos_ssh_interface::command::show::escape::printable;
use paxos_ssh_interface::wire::error::{Code, Failure, REPORT_DEFECT};

/// The details of a request that are needed to build an error message. They are copied before the
/// request is submitted, because the node takes ownership of the request.
pub(super) struct RequestSummary {
    pub(super) key: Bytes,
    kind: Kind,
    /// The lease that the request refers to, if there is exactly one.
    lease: Option<LeaseId>,
    /// Whether the request concerns the resource usage of the cluster's users.
    is_about_tenants: bool,
}

impl RequestSummary {
    pub(super) fn of(request: &Request) -> RequestSummary {
        let facts = request.properties();
        let mut lease = None;
        let mut has_several = false;
        request.parts(&mut |part| {
            if let Part::UsesLease(id) = part {
                has_several |= *lease.get_or_insert(id) != id;
            }
        });
        if let Request::ShowLease { id, .. } = request {
            lease = Some(*id);
        }
        if has_several {
            lease = None;
        }
        RequestSummary {
            key: facts.key.clone(),
            kind: facts.kind,
            lease,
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
                Failure::new(
                    Code::NotFound,
                    message,
                    "create the key with a put that keeps neither",
                )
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
            Refusal::Version(version) => Failure::new(
                Code::NoQuorum,
                format!("the store is still at cluster version {version}; nothing was written"),
                "retry, or use another node",
            ),
            // The node reports `TooLate` as an error, and never as an outcome.
            Refusal::TooLate => unknown_result(),
        }
    }
}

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
    };
    Failure::new(Code::TooLarge, format!("the transaction {what}; nothing was written"), hint)
}

/// The internal error for a refusal that should never reach this module. The only such refusal is
/// `Refusal::TooLate`, which the node converts to a `RequestError` before it replies.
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
