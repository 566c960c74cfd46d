//! The error type of [`Client`](super::Client), with one variant for each case that an application
//! may want to handle separately.
//!
//! If a write fails, the variant shows whether it may have been applied:
//!
//! * [`Error::UnknownOutcome`]: the write may have been applied.
//! * [`Error::Other`]: no general rule applies, and the message explains what to do.
//! * All remaining variants: the write was not applied.
//!
//! Each variant contains a [`Failure`], whose fields applications can read. That type is part of
//! the stable API, unlike the internal type `wire::error::Failure`.

use crate::failure::Failure;
use paxos_ssh_interface::wire::error::{self, Code};
use thiserror::Error;

/// A failed call. The [`Failure`] describes what was tried, what went wrong and what to do next.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Error {
    /// The key or lease does not exist.
    #[error("{}", text(.0))]
    NotFound(Failure),
    /// The condition did not hold, because another write changed the key first. The failure's
    /// `revision` is the key's current revision, or `None` if the key does not exist.
    #[error("{}", text(.0))]
    ConditionFailed(Failure),
    /// No node could serve the call before its deadline. Nothing was written.
    #[error("{}", text(.0))]
    NoQuorum(Failure),
    /// The deadline passed without a response. The write may have been applied, or may be applied
    /// later.
    #[error("{}; retry the write with request id {request_id}", .failure.message)]
    UnknownOutcome {
        /// What went wrong.
        failure: Failure,
        /// The write's request id. If the write is retried with this id, it is applied only once.
        request_id: String,
    },
    /// The client's SSH key was rejected, or lacks the required permission.
    #[error("{}", text(.0))]
    Denied(Failure),
    /// The cluster is overloaded. Nothing was written; try again later.
    #[error("{}", text(.0))]
    Busy(Failure),
    /// There is no space for more data. Nothing was written. Deletes still work.
    #[error("{}", text(.0))]
    NoSpace(Failure),
    /// The request is invalid. For example, a key is empty, a key or value is too long, the request
    /// id was used for a different write, or a revision is in the future.
    #[error("{}", text(.0))]
    Invalid(Failure),
    /// The requested revision has been compacted. The failure's `revision` is the oldest one that
    /// is still available.
    #[error("{}", text(.0))]
    Compacted(Failure),
    /// The wait for a lock timed out while another client held it.
    #[error("{}", text(.0))]
    NotAcquired(Failure),
    /// A lease or lock has expired, or may be about to expire. The application must stop all work
    /// that relies on the lease or lock.
    #[error("{}", text(.0))]
    Lost(Failure),
    /// The ssh_config, or a file that it refers to, cannot be used.
    #[error("{}", text(.0))]
    Settings(Failure),
    /// Any other error, such as corrupt data or a bug.
    #[error("{}", text(.0))]
    Other(Failure),
}

fn text(failure: &Failure) -> String {
    format!("{}; {}", failure.message, failure.hint)
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::new(failure.internal(), None)
    }
}

impl From<error::Failure> for Error {
    fn from(failure: error::Failure) -> Error {
        Error::new(failure, None)
    }
}

impl Error {
    /// Converts an internal failure. `request_id` is the id of the request if it was a write.
    pub(super) fn new(failure: error::Failure, request_id: Option<String>) -> Error {
        let code = failure.code;
        let failure = Failure::from(failure);
        match (code, request_id) {
            (Code::Compacted, _) => Error::Compacted(failure),
            (Code::Lost, _) => Error::Lost(failure),
            (Code::NotAcquired, _) => Error::NotAcquired(failure),
            (Code::UnknownOutcome, Some(request_id)) => {
                Error::UnknownOutcome { failure, request_id }
            }
            (Code::NotFound | Code::NoLease, _) => Error::NotFound(failure),
            (Code::ConditionFailed, _) => Error::ConditionFailed(failure),
            (Code::NoQuorum | Code::SessionExpired, _) => Error::NoQuorum(failure),
            (Code::Denied, _) => Error::Denied(failure),
            (Code::Busy, _) => Error::Busy(failure),
            (Code::NoSpace, _) => Error::NoSpace(failure),
            (Code::Usage | Code::TooLarge | Code::FutureRevision, _) => Error::Invalid(failure),
            (Code::BadSettings, _) => Error::Settings(failure),
            _ => Error::Other(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_says_what_went_wrong_and_what_to_do() {
        for code in Code::GENERAL {
            let error = Error::new(error::Failure::new(code, "it broke", "mend it"), None);
            assert_eq!(error.to_string(), "it broke; mend it", "{code:?}");
        }
        let lost = error::Failure::new(Code::UnknownOutcome, "no answer came", "look");
        let error = Error::new(lost, Some("r1".to_owned())).to_string();
        assert!(error.starts_with("no answer came; ") && error.ends_with(" r1"), "{error}");
    }
}
