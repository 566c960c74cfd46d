//! Why a call of [`Client`](super::Client) failed: one variant for each case that a program may
//! want to treat by itself.
//!
//! After [`Error::UnknownOutcome`] a write may have been applied. After all others that have a name
//! here it was not; [`Error::Other`] says in its text what to do.
//!
//! Programs read the fields of the [`Failure`] in each variant, so it is the released type.

use crate::wire::error::{self, Code};
use crate::wire::failure::Failure;
use thiserror::Error;

/// A failed call. The [`Failure`] says what was tried, what went wrong and what to do next.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Error {
    /// The key does not exist.
    #[error("{}", text(.0))]
    NotFound(Failure),
    /// Another write changed the key first; `revision` is the key's revision now, none if it does
    /// not exist.
    #[error("{}", text(.0))]
    ConditionFailed(Failure),
    /// No node could serve the call before its deadline. Nothing was written.
    #[error("{}", text(.0))]
    NoQuorum(Failure),
    /// The deadline came before the answer: the write may have been applied, or may still be.
    #[error("{}; to be sure, repeat the write with request id {request_id}", .failure.message)]
    UnknownOutcome {
        /// What went wrong.
        failure: Failure,
        /// The write's request id: the same write with the same id is applied once.
        request_id: String,
    },
    /// The program's SSH key is refused, or has no right to do this.
    #[error("{}", text(.0))]
    Denied(Failure),
    /// The cluster has too much to do. Nothing was written; try again later.
    #[error("{}", text(.0))]
    Busy(Failure),
    /// There is no space for more data. Nothing was written; deletions work.
    #[error("{}", text(.0))]
    NoSpace(Failure),
    /// A key, a value or a request id is not valid: empty, too long, or an id that another write
    /// had. Or a revision is in the future.
    #[error("{}", text(.0))]
    Invalid(Failure),
    /// The history no longer has the revision; `revision` is the oldest that would work.
    #[error("{}", text(.0))]
    Compacted(Failure),
    /// Another holds the lock, and the wait is over.
    #[error("{}", text(.0))]
    NotAcquired(Failure),
    /// A lease or a lock must count as ended; its holder has to stop.
    #[error("{}", text(.0))]
    Lost(Failure),
    /// The ssh_config, or a file that it names, cannot be used.
    #[error("{}", text(.0))]
    Settings(Failure),
    /// Anything else, such as damaged data or a defect.
    #[error("{}", text(.0))]
    Other(Failure),
}

fn text(failure: &Failure) -> String {
    format!("{}; {}", failure.message, failure.hint)
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::new(failure.current(), None)
    }
}

impl From<error::Failure> for Error {
    fn from(failure: error::Failure) -> Error {
        Error::new(failure, None)
    }
}

impl Error {
    /// The error for a failure; of a write, with the request id that it had.
    pub(super) fn new(failure: error::Failure, request_id: Option<String>) -> Error {
        let (code, failure) = (failure.code, Failure::from(failure));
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
