//! `Failure`, the error that users see: a code from a fixed list, a message, and a hint on what to
//! do next.
//!
//! Scripts depend on the codes and their exit statuses, so their meanings never change. In
//! particular, `no_quorum` is used only if the request was definitely not applied. If the request
//! may have been applied, the code is `unknown_outcome`.

pub mod general;
mod reason;

use crate::advice::{self, Advise};
use crate::command::show::redact::without_private_keys;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::borrow::Cow;

pub use reason::Reason;

/// The text at the end of every error message about an internal bug. `share/doc/paxos-ssh` is the
/// directory in which the packages install the documentation.
pub const REPORT_DEFECT: &str =
    "report this as a defect (see CONTRIBUTING.md in the sources or in share/doc/paxos-ssh)";

/// The machine-readable error code of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Code {
    /// A bug, or an error that no other code covers.
    Internal,
    /// There is no such key, member or file.
    NotFound,
    /// The condition of a write did not hold; nothing was written.
    ConditionFailed,
    /// Another client holds the lock.
    NotAcquired,
    /// The request's syntax or arguments are invalid.
    Usage,
    /// A key, a value or an input line exceeds its size limit.
    TooLarge,
    /// Stored or received bytes are damaged.
    Corrupt,
    /// The request could not be served in time; it was certainly not applied.
    NoQuorum,
    /// The request may have been applied.
    UnknownOutcome,
    /// The node is overloaded. The request was not applied, and can be retried.
    Busy,
    /// There is no space for more data, and the request was not applied. Deletes still work.
    NoSpace,
    /// The client does not have permission for this request.
    Denied,
    /// The session has expired, and the request was not applied.
    SessionExpired,
    /// A settings file or an inventory is missing or invalid.
    BadSettings,
    /// The user interrupted the command.
    Interrupted,
    /// The requested revision has been compacted out of the history.
    Compacted,
    /// The requested revision is newer than the cluster's current revision.
    FutureRevision,
    /// A lock or a lease expired or was revoked while the client was holding it.
    Lost,
    /// There is no such lease.
    NoLease,
}

impl Code {
    /// The *general* codes, ordered by exit status. Every other code is a special case of a general
    /// code. For example, `NoLease` is a special case of `NotFound`.
    pub const GENERAL: [Code; 15] = [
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

    /// The remaining codes, each of which is a special case of a general code.
    pub const EXACT: [Code; 4] = [Code::Compacted, Code::FutureRevision, Code::Lost, Code::NoLease];

    /// Returns the general form of this code, such as `NotFound` for `NoLease`. A general code
    /// returns itself. Metrics are labelled with the general code.
    pub fn general(self) -> Code {
        match self {
            Code::Compacted | Code::FutureRevision => Code::ConditionFailed,
            Code::Lost => Code::Busy,
            Code::NoLease => Code::NotFound,
            general => general,
        }
    }

    /// Returns the code's name in JSON and text output. `NoLease` is shown as `not_found`, because
    /// scripts expect that name for a missing lease.
    pub fn name(self) -> &'static str {
        match self {
            Code::Internal => "internal",
            Code::NotFound | Code::NoLease => "not_found",
            Code::ConditionFailed => "condition_failed",
            Code::NotAcquired => "not_acquired",
            Code::Usage => "usage",
            Code::TooLarge => "too_large",
            Code::Corrupt => "corrupt",
            Code::NoQuorum => "no_quorum",
            Code::UnknownOutcome => "unknown_outcome",
            Code::Busy => "busy",
            Code::NoSpace => "no_space",
            Code::Denied => "denied",
            Code::SessionExpired => "session_expired",
            Code::BadSettings => "bad_settings",
            Code::Interrupted => "interrupted",
            Code::Compacted => "compacted",
            Code::FutureRevision => "future_revision",
            Code::Lost => "lost",
        }
    }

    /// Looks up a code by its name.
    pub fn from_name(name: &str) -> Option<Code> {
        Code::GENERAL.into_iter().chain(Code::EXACT).find(|code| code.name() == name)
    }

    /// Returns the code's name in RPC frames. Unlike `name`, it is unique for every code.
    pub fn exact_name(self) -> &'static str {
        if self == Code::NoLease { "no_lease" } else { self.name() }
    }

    pub fn from_exact_name(name: &str) -> Option<Code> {
        Code::GENERAL.into_iter().chain(Code::EXACT).find(|code| code.exact_name() == name)
    }

    /// Returns the process exit status for this code. It is never 255, which `ssh` uses for its own
    /// errors.
    pub fn exit(self) -> u8 {
        match self {
            Code::Internal => 1,
            Code::NotFound | Code::NoLease | Code::NotAcquired => 3,
            Code::ConditionFailed | Code::Compacted | Code::FutureRevision => 3,
            Code::Usage | Code::TooLarge => 64,
            Code::Corrupt => 65,
            Code::NoQuorum => 69,
            Code::UnknownOutcome => 74,
            Code::Busy | Code::Lost | Code::NoSpace => 75,
            Code::Denied | Code::SessionExpired => 77,
            Code::BadSettings => 78,
            Code::Interrupted => 130,
        }
    }
}

/// The error of a failed request or command.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Failure {
    /// The error code.
    pub code: Code,
    /// What was tried and what went wrong, as a sentence without a full stop.
    pub message: String,
    /// What to do next; never empty.
    pub hint: String,
    /// The key's current revision, if a conditional write failed and the key exists.
    pub revision: Option<u64>,
    /// The special case of `code` that occurred, if any, such as a rate limit.
    pub reason: Option<Reason>,
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let count = 3 + usize::from(self.revision.is_some()) + usize::from(self.reason.is_some());
        let mut fields = serializer.serialize_struct("Failure", count)?;
        fields.serialize_field("code", self.code.name())?;
        fields.serialize_field("message", &self.message)?;
        fields.serialize_field("hint", &self.hint)?;
        if let Some(revision) = self.revision {
            fields.serialize_field("revision", &revision)?;
        }
        if let Some(reason) = self.reason {
            fields.serialize_field("reason", reason.name())?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for Failure {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Failure, D::Error> {
        #[derive(Deserialize)]
        struct Fields {
            code: String,
            message: String,
            hint: String,
            #[serde(default)]
            revision: Option<u64>,
            #[serde(default)]
            reason: Option<String>,
        }
        let Fields { code, message, hint, revision, reason } = Fields::deserialize(deserializer)?;
        let unknown = || de::Error::custom(format!("unknown error code {code}"));
        let code = general::exact(Code::from_name(&code).ok_or_else(unknown)?, &message);
        let failure = Failure::decoded(code, message, hint, revision);
        // Without a field `reason`, keep the reason that `decoded` has inferred from the message.
        let reason = reason.map_or(failure.reason, |name| Reason::from_name(&name));
        Ok(Failure { reason, ..failure })
    }
}

/// The prefix of the message line in text output.
const START: &str = "paxos: ";

/// The prefix of the hint line in text output.
const HINT: &str = "hint: ";

impl Failure {
    /// Returns whether a rate limit refused the write. In that case, nothing was written.
    pub fn is_rate_limited(&self) -> bool {
        self.reason == Some(Reason::RateLimited)
    }

    /// Creates a failure with a reason. `message` must contain the text of `Reason::words`.
    pub fn because(reason: Reason, message: String, hint: impl Into<String>) -> Failure {
        assert!(message.contains(reason.words()), "released clients look for these words");
        Failure { reason: Some(reason), ..Failure::new(reason.code(), message, hint) }
    }

    /// Creates a failure from a format that has no field for the reason.
    pub fn decoded(code: Code, message: String, hint: String, revision: Option<u64>) -> Failure {
        Failure { reason: Reason::in_message(code, &message), code, message, hint, revision }
    }

    /// Creates a failure. Any private key in the message or the hint is redacted.
    pub fn new(code: Code, message: impl Into<String>, hint: impl Into<String>) -> Failure {
        let hint = hint.into();
        assert!(!hint.is_empty(), "every failure needs a hint");
        let redacted = |text: String| match without_private_keys(&text) {
            Cow::Borrowed(_) => text,
            Cow::Owned(redacted) => redacted,
        };
        let message = redacted(message.into());
        let hint = redacted(hint);
        Failure { code, message, hint, revision: None, reason: None }
    }

    /// Creates a failure from an error that has its own hint. If the error's text ends with the
    /// hint, that suffix is removed from the message.
    pub fn of(code: Code, error: &impl Advise) -> Failure {
        let text = error.to_string();
        let hint = error.hint();
        Failure::new(code, text.strip_suffix(&format!("; {hint}")).unwrap_or(&text), hint)
    }

    /// Creates a failure from text of the form `message; hint`, split at the last semicolon. If the
    /// text has no hint, uses `otherwise` as the hint.
    pub fn told(code: Code, text: &str, otherwise: &str) -> Failure {
        match text.rsplit_once("; ") {
            Some((message, hint)) if !hint.is_empty() => Failure::new(code, message, hint),
            _ => Failure::new(code, text, otherwise),
        }
    }

    /// Creates a failure with the code `usage`, for invalid syntax or arguments.
    pub fn usage(message: impl Into<String>, hint: impl Into<String>) -> Failure {
        Failure::new(Code::Usage, message, hint)
    }

    /// Replaces the code.
    pub fn with_code(self, code: Code) -> Failure {
        Failure { code, reason: self.reason.filter(|it| it.code() == code), ..self }
    }

    /// Replaces the message.
    pub fn with_message(self, message: String) -> Failure {
        Failure { message, ..self }
    }

    /// Replaces the hint.
    pub fn with_hint(self, hint: String) -> Failure {
        Failure { hint, ..self }
    }

    /// Replaces the revision.
    pub fn with_revision(self, revision: Option<u64>) -> Failure {
        Failure { revision, ..self }
    }

    /// Adapts the hint of a failure that was received from a node. The hint may suggest a command,
    /// but the node does not know which flags the user needs in order to reach the cluster. This
    /// method adds those flags from this process's command line.
    pub fn received(self) -> Failure {
        Failure { hint: advice::decode(&self.hint), ..self }
    }

    /// Formats the failure as two lines: the message with its code, and then the hint.
    pub fn to_text(&self) -> String {
        format!("{START}{} ({})\n{HINT}{}\n", self.message, self.code.name(), self.hint)
    }

    /// Splits `text` in two at the start of its last `hint:` line. Unlike `from_text`, this works
    /// even if the text has an error code that this version does not know.
    pub fn split_at_hint(text: &str) -> Option<(&str, &str)> {
        text.rfind(&format!("\n{HINT}")).map(|at| text.split_at(at))
    }

    /// Parses a failure at the end of `text`, in the format of [`Failure::to_text`]. Returns `None`
    /// if the text does not end with a failure.
    pub fn from_text(text: &str) -> Option<Failure> {
        // Find the last line that begins with `START`.
        let first_line = |start: &str| text.starts_with(start).then_some(0);
        let later_line = |start: &str| text.rfind(&format!("\n{start}")).map(|at| at + 1);
        let at = later_line(START).or_else(|| first_line(START))?;
        let (head, hint) = text[at + START.len()..].split_once(&format!("\n{HINT}"))?;
        let (message, code) = head.strip_suffix(')')?.rsplit_once(" (")?;
        let hint = hint.trim_end();
        let code = general::exact(Code::from_name(code)?, message);
        let reason = Reason::in_message(code, message);
        (!hint.is_empty()).then(|| Failure { reason, ..Failure::new(code, message, hint) })
    }
}

/// Returns the exit status of `paxos status`: 0 if healthy, 2 if degraded, 69 without a quorum.
pub fn status_exit(health: &str) -> u8 {
    match health {
        "healthy" => 0,
        "no_quorum" => Code::NoQuorum.exit(),
        _ => 2,
    }
}

/// Returns the exit status of `paxos health`: 0 if requests are being served, even when degraded.
pub fn health_exit(health: &str) -> u8 {
    match health {
        "no_quorum" => Code::NoQuorum.exit(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_statuses_follow_health() {
        assert_eq!(["healthy", "degraded", "no_quorum"].map(status_exit), [0, 2, 69]);
        assert_eq!(["healthy", "degraded", "no_quorum"].map(health_exit), [0, 0, 69]);
    }

    #[test]
    fn a_failure_comes_back_from_json_and_from_text() {
        for code in Code::GENERAL.into_iter().chain(Code::EXACT) {
            let failure = Failure::new(code, "there is no lease 7", "go on");
            let code = if code == Code::NotFound { Code::NoLease } else { code };
            let read = Some(Failure { code, ..failure.clone() });
            assert_eq!(serde_json::from_str(&serde_json::to_string(&failure).unwrap()).ok(), read);
            assert_eq!(Failure::from_text(&failure.to_text()), read);
        }
    }

    #[test]
    fn a_reason_survives_every_format() {
        use crate::wire::rpc::{decode_response, encode_response};
        for reason in Reason::ALL {
            let failure = Failure::because(reason, format!("so {}", reason.words()), "wait");
            let mut json = serde_json::to_value(&failure).unwrap();
            let read = |json: &serde_json::Value| Failure::deserialize(json).unwrap().reason;
            let mut reworded = json.clone();
            reworded["message"] = "other words".into();
            assert_eq!(read(&reworded), Some(reason));
            json.as_object_mut().unwrap().remove("reason");
            assert_eq!(read(&json), Some(reason), "without the field");
            assert_eq!(Failure::from_text(&failure.to_text()).unwrap().reason, Some(reason));
            let mut body = Vec::new();
            encode_response(1, Err(&failure), &mut body);
            let (_, result) = decode_response(&body.into()).unwrap();
            assert_eq!(result.unwrap_err().reason, Some(reason));
        }
    }

    #[test]
    fn the_failure_at_the_end_of_a_text_is_found_again() {
        let failure = Failure::new(Code::Corrupt, "it is damaged\n(twice); alas", "restore it");
        let older = Failure::new(Code::BadSettings, "older", "forget it").to_text();
        for before in ["", "2026-01-01 INFO ready\n", &*older] {
            let text = format!("{before}{}", failure.to_text());
            assert_eq!(Failure::from_text(&text), Some(failure.clone()), "{text}");
        }
        for text in ["", "paxos: x", "paxos: x (corrupt)\n", "paxos: x (odd)\nhint: y\n", "hint: y"]
        {
            assert_eq!(Failure::from_text(text), None, "{text}");
        }
    }

    #[test]
    fn an_error_gives_its_own_hint_whatever_its_text_holds() {
        #[derive(Debug, thiserror::Error)]
        #[error("{0}")]
        struct Broken(&'static str);
        impl Advise for Broken {
            fn hint(&self) -> String {
                "fix it; go on".to_owned()
            }
        }
        for text in ["a; b broke", "a; b broke; fix it; go on"] {
            let expected = Failure::new(Code::Internal, "a; b broke", "fix it; go on");
            assert_eq!(Failure::of(Code::Internal, &Broken(text)), expected);
        }
    }

    #[test]
    fn exit_statuses_are_the_contract() {
        let table: Vec<(&str, u8)> = Code::GENERAL.iter().map(|c| (c.name(), c.exit())).collect();
        assert_eq!(
            table,
            [
                ("internal", 1),
                ("not_found", 3),
                ("condition_failed", 3),
                ("not_acquired", 3),
                ("usage", 64),
                ("too_large", 64),
                ("corrupt", 65),
                ("no_quorum", 69),
                ("unknown_outcome", 74),
                ("busy", 75),
                ("no_space", 75),
                ("denied", 77),
                ("session_expired", 77),
                ("bad_settings", 78),
                ("interrupted", 130),
            ]
        );
    }
}
