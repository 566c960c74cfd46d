//! The error codes and failures that applications see. The internal types are in `wire::error`.
//!
//! Applications may match [`Code`] exhaustively, so it has fewer variants than the internal type. A
//! more specific code becomes a general one, and a fixed prefix in the message preserves the exact
//! error. For example, `Lost` becomes `Busy` with the prefix "the lease or lock is lost".

use paxos_ssh_interface::wire::error::{self, general};
use serde::{Deserialize, Serialize, Serializer};

/// A machine-readable error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// A bug, or an error that no other code covers.
    Internal,
    /// There is no such key, member or file.
    NotFound,
    /// The condition of a write did not hold; nothing was written.
    #[serde(alias = "compacted", alias = "future_revision")]
    ConditionFailed,
    /// Another client holds the lock.
    NotAcquired,
    /// The request has invalid syntax.
    Usage,
    /// A key, a value or a command line exceeds its size limit.
    TooLarge,
    /// Stored or received bytes are damaged.
    Corrupt,
    /// The request could not be served in time; it was certainly not applied.
    NoQuorum,
    /// The request may have been applied.
    UnknownOutcome,
    /// The node is overloaded. The request was not applied and can be retried.
    #[serde(alias = "lost")]
    Busy,
    /// There is no space for more data. The request was not applied. Deletes still work.
    NoSpace,
    /// The client lacks permission for the request.
    Denied,
    /// The session has expired. The request was not applied.
    SessionExpired,
    /// A settings file or an inventory is missing or invalid.
    BadSettings,
    /// The user interrupted the operation.
    Interrupted,
}

impl Code {
    /// All codes, ordered by exit status.
    pub const ALL: [Code; 15] = [
        Code::Internal,
        Code::NotFound,
        Code::ConditionFailed,
        Code::NotAcquired,
        Code::Usage,
        Code::TooLarge,
        Code::Corrupt,
        Code::NoQuorum,
        Code::UnknownOutcome,
        Code::Busy,
        Code::NoSpace,
        Code::Denied,
        Code::SessionExpired,
        Code::BadSettings,
        Code::Interrupted,
    ];

    /// Returns the code's machine-readable name, such as `not_found`.
    pub fn name(self) -> &'static str {
        self.internal().name()
    }

    /// Returns the code with the given name.
    pub fn from_name(name: &str) -> Option<Code> {
        Code::ALL.into_iter().find(|code| code.name() == name)
    }

    /// Returns the exit status for the code. It is never 255, which `ssh` uses for its own errors.
    pub fn exit(self) -> u8 {
        self.internal().exit()
    }

    fn internal(self) -> error::Code {
        match self {
            Code::Internal => error::Code::Internal,
            Code::NotFound => error::Code::NotFound,
            Code::ConditionFailed => error::Code::ConditionFailed,
            Code::NotAcquired => error::Code::NotAcquired,
            Code::Usage => error::Code::Usage,
            Code::TooLarge => error::Code::TooLarge,
            Code::Corrupt => error::Code::Corrupt,
            Code::NoQuorum => error::Code::NoQuorum,
            Code::UnknownOutcome => error::Code::UnknownOutcome,
            Code::Busy => error::Code::Busy,
            Code::NoSpace => error::Code::NoSpace,
            Code::Denied => error::Code::Denied,
            Code::SessionExpired => error::Code::SessionExpired,
            Code::BadSettings => error::Code::BadSettings,
            Code::Interrupted => error::Code::Interrupted,
        }
    }
}

impl From<error::Code> for Code {
    fn from(code: error::Code) -> Code {
        let is_equivalent = |public: &Code| public.internal() == code.general();
        Code::ALL.into_iter().find(is_equivalent).unwrap_or(Code::Internal)
    }
}

/// The error returned for a failed request.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Failure {
    /// The error code.
    pub code: Code,
    /// Describes the operation and why it failed, without a final full stop.
    pub message: String,
    /// Advice on what to do next. Never empty.
    pub hint: String,
    /// The key's current revision, if a write condition failed and the key exists.
    #[serde(default)]
    pub revision: Option<u64>,
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.internal().serialize(serializer)
    }
}

impl From<error::Failure> for Failure {
    fn from(failure: error::Failure) -> Failure {
        let message = general::message(&failure).into_owned();
        Failure {
            code: failure.code.into(),
            message,
            hint: failure.hint,
            revision: failure.revision,
        }
    }
}

impl Failure {
    /// Creates a failure, redacting any private keys in the message and the hint.
    pub fn new(code: Code, message: impl Into<String>, hint: impl Into<String>) -> Failure {
        error::Failure::new(code.internal(), message, hint).into()
    }

    /// Creates a failure from text of the form `message; hint`, split at the last semicolon. If the
    /// text has no hint, uses `otherwise` as the hint.
    pub fn told(code: Code, text: &str, otherwise: &str) -> Failure {
        error::Failure::told(code.internal(), text, otherwise).into()
    }

    /// Creates the failure for a request with invalid syntax.
    pub fn usage(message: impl Into<String>, hint: impl Into<String>) -> Failure {
        Failure::new(Code::Usage, message, hint)
    }

    /// Formats the failure as two human-readable lines: the message and the hint.
    pub fn to_text(&self) -> String {
        self.internal().to_text()
    }

    /// Parses a failure from the end of `text`, in the format of [`Failure::to_text`].
    pub fn from_text(text: &str) -> Option<Failure> {
        error::Failure::from_text(text).map(Failure::from)
    }

    #[doc(hidden)]
    pub fn internal(&self) -> error::Failure {
        let Failure { code, message, hint, revision } = self.clone();
        error::Failure::decoded(general::exact(code.internal(), &message), message, hint, revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_specific_code_becomes_a_general_one_with_a_prefix() {
        let lost = Failure::from(error::Failure::new(error::Code::Lost, "reworded", "stop"));
        assert_eq!(
            (lost.code, &*lost.message),
            (Code::Busy, "the lease or lock is lost: reworded")
        );
        let json = serde_json::to_string(&lost).unwrap();
        assert!(json.starts_with(r#"{"code":"lost","#), "{json}");
        assert_eq!(serde_json::from_str::<Failure>(&json).unwrap(), lost);
    }
}
