//! How a request fails: one code out of a closed list, what happened, and what to do next.
//!
//! The code and its exit status are a contract with scripts and never change their meaning. A
//! failure never claims more than is known: `no_quorum` means certainly not applied,
//! `unknown_outcome` means perhaps.

use super::show::redact::without_private_keys;
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};
use std::borrow::Cow;

/// What kind of failure it is, in the words that programs compare.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// A defect, or something that no other code names.
    Internal,
    /// There is no such key, member or file.
    NotFound,
    /// The condition of a write did not hold; nothing was written.
    #[serde(alias = "compacted", alias = "future_revision")]
    ConditionFailed,
    /// Another client holds it.
    NotAcquired,
    /// The request is not in the grammar.
    Usage,
    /// A key, a value or a line is over its limit.
    TooLarge,
    /// Stored or received bytes are damaged.
    Corrupt,
    /// The request could not be served in time; it was certainly not applied.
    NoQuorum,
    /// The request may have been applied.
    UnknownOutcome,
    /// Too much at once; certainly not applied, try again.
    #[serde(alias = "lost")]
    Busy,
    /// No space for more data; certainly not applied. Deletions work.
    NoSpace,
    /// The key that asks may not do this.
    Denied,
    /// The session is over; nothing was applied.
    SessionExpired,
    /// A file of settings, or an inventory, is missing or wrong.
    BadSettings,
    /// The user stopped it.
    Interrupted,
}

impl Code {
    /// Every code, in the order of their exit statuses.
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

    /// The code as programs see it.
    pub fn name(self) -> &'static str {
        match self {
            Code::Internal => "internal",
            Code::NotFound => "not_found",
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
        }
    }

    /// The code of that name.
    pub fn from_name(name: &str) -> Option<Code> {
        Code::ALL.into_iter().find(|code| code.name() == name)
    }

    /// The exit status that goes with the code. Never 255, which is ssh's own.
    pub fn exit(self) -> u8 {
        match self {
            Code::Internal => 1,
            Code::NotFound | Code::ConditionFailed | Code::NotAcquired => 3,
            Code::Usage | Code::TooLarge => 64,
            Code::Corrupt => 65,
            Code::NoQuorum => 69,
            Code::UnknownOutcome => 74,
            Code::Busy | Code::NoSpace => 75,
            Code::Denied | Code::SessionExpired => 77,
            Code::BadSettings => 78,
            Code::Interrupted => 130,
        }
    }
}

/// A request that was not granted.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Failure {
    /// What kind.
    pub code: Code,
    /// What was tried and what went wrong, as a sentence without a full stop.
    pub message: String,
    /// What to do next; never empty.
    pub hint: String,
    /// The key's revision now, for a condition that did not hold on a key that exists.
    #[serde(default)]
    pub revision: Option<u64>,
}

impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let count = 3 + usize::from(self.revision.is_some());
        let mut fields = serializer.serialize_struct("Failure", count)?;
        fields.serialize_field("code", self.name())?;
        fields.serialize_field("message", &self.message)?;
        fields.serialize_field("hint", &self.hint)?;
        if let Some(revision) = self.revision {
            fields.serialize_field("revision", &revision)?;
        }
        fields.end()
    }
}

/// A code of cluster version 4. [`Code`] is released and gets no new variants, so a failure has
/// the released code with the same exit status, and its message begins with fixed words.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NewCode {
    /// The history no longer has the revision.
    Compacted,
    /// The cluster has not reached the revision.
    FutureRevision,
    /// A lock or a lease ended while it was held.
    Lost,
}

impl NewCode {
    const ALL: [NewCode; 3] = [NewCode::Compacted, NewCode::FutureRevision, NewCode::Lost];

    /// Its name, its released code, and how its messages begin.
    fn row(self) -> (&'static str, Code, &'static str) {
        match self {
            NewCode::Compacted => ("compacted", Code::ConditionFailed, "the history is compacted"),
            NewCode::FutureRevision => {
                ("future_revision", Code::ConditionFailed, "the revision is in the future")
            }
            NewCode::Lost => ("lost", Code::Busy, "the lease or lock is lost"),
        }
    }

    pub(crate) fn failure(self, details: &str, hint: impl Into<String>) -> Failure {
        let (_, code, start) = self.row();
        Failure::new(code, format!("{start}: {details}"), hint)
    }
}

/// How a message of `not_found` begins that is about a lease.
pub(crate) const NO_LEASE: &str = "there is no lease";

/// How the text of a failure begins.
const START: &str = "paxos: ";

/// How the line begins that says what to do.
const HINT: &str = "hint: ";

impl Failure {
    /// Puts a failure together. Private keys that its texts quote are taken out.
    pub fn new(code: Code, message: impl Into<String>, hint: impl Into<String>) -> Failure {
        let hint = hint.into();
        assert!(!hint.is_empty(), "whoever fails says what to do next");
        let redacted = |text: String| match without_private_keys(&text) {
            Cow::Borrowed(_) => text,
            Cow::Owned(redacted) => redacted,
        };
        Failure { code, message: redacted(message.into()), hint: redacted(hint), revision: None }
    }

    /// Of an error whose text says what to do next behind its last semicolon; one that does not
    /// gets the hint given here.
    pub fn told(code: Code, text: &str, otherwise: &str) -> Failure {
        match text.rsplit_once("; ") {
            Some((message, hint)) if !hint.is_empty() => Failure::new(code, message, hint),
            _ => Failure::new(code, text, otherwise),
        }
    }

    /// A request that is not in the grammar.
    pub fn usage(message: impl Into<String>, hint: impl Into<String>) -> Failure {
        Failure::new(Code::Usage, message, hint)
    }

    pub(crate) fn new_code(&self) -> Option<NewCode> {
        NewCode::ALL.into_iter().find(|new| {
            let (_, code, start) = new.row();
            self.code == code && self.message.starts_with(start)
        })
    }

    /// The code as programs see it.
    fn name(&self) -> &'static str {
        self.new_code().map_or(self.code.name(), |new| new.row().0)
    }

    /// Two lines for a person: the message, and the hint below it.
    pub fn to_text(&self) -> String {
        format!("{START}{} ({})\n{HINT}{}\n", self.message, self.name(), self.hint)
    }

    /// The failure with which a text ends, as [`Failure::to_text`] writes it; none if it ends
    /// otherwise.
    pub fn from_text(text: &str) -> Option<Failure> {
        let line = |start: &str| text.starts_with(start).then_some(0);
        let last = |start: &str| text.rfind(&format!("\n{start}")).map(|at| at + 1);
        let at = last(START).or_else(|| line(START))?;
        let (head, hint) = text[at + START.len()..].split_once(&format!("\n{HINT}"))?;
        let (message, code) = head.strip_suffix(')')?.rsplit_once(" (")?;
        let hint = hint.trim_end();
        let code = Code::from_name(code)?;
        (!hint.is_empty()).then(|| Failure::new(code, message, hint))
    }
}

/// The exit status that goes with a health: 0 healthy, 2 degraded, 69 no quorum.
pub fn status_exit(health: &str) -> u8 {
    match health {
        "healthy" => 0,
        "no_quorum" => Code::NoQuorum.exit(),
        _ => 2,
    }
}

/// The exit status of `paxos health`: 0 while requests are served.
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
    fn names_are_those_of_the_json_form_and_lead_back() {
        for code in Code::ALL {
            let json = serde_json::to_string(&code).unwrap();
            assert_eq!(json, format!("\"{}\"", code.name()));
            assert_eq!(Code::from_name(code.name()), Some(code));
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
    fn what_to_do_stands_behind_the_last_semicolon() {
        let told = |text: &str| {
            let failure = Failure::told(Code::Internal, text, "ask");
            (failure.message, failure.hint)
        };
        let pair = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        assert_eq!(told("it broke; twice; mend it"), pair("it broke; twice", "mend it"));
        assert_eq!(told("it broke"), pair("it broke", "ask"));
        assert_eq!(told("it broke; "), pair("it broke; ", "ask"));
    }

    #[test]
    fn exit_statuses_are_the_contract() {
        let table: Vec<(&str, u8)> = Code::ALL.iter().map(|c| (c.name(), c.exit())).collect();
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
