//! The cases of an error code to which a program reacts in a special way.
//!
//! In JSON, a failure names its reason in the field `reason`. RPC frames and text output have no
//! such field. In those formats, the reason is recognized by fixed words in the message. Only this
//! file reads or defines those words. They must not change, because released clients search for
//! them too.

use super::Code;

/// A special case of an error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The revision belongs to a cluster that a restore or a new deployment has replaced.
    Replaced,
    /// A rate limit refused the write.
    RateLimited,
    /// The node refused a watch's poll for events, because it has fallen behind another node.
    Behind,
    /// The store refused a write that may have been delayed for longer than request ids are kept.
    Late,
}

impl Reason {
    pub(super) const ALL: [Reason; 4] =
        [Reason::Replaced, Reason::RateLimited, Reason::Behind, Reason::Late];

    pub fn code(self) -> Code {
        match self {
            Reason::Replaced => Code::Compacted,
            Reason::RateLimited => Code::Busy,
            Reason::Behind => Code::NoQuorum,
            Reason::Late => Code::UnknownOutcome,
        }
    }

    /// Returns the words that every message with this reason contains.
    pub fn words(self) -> &'static str {
        match self {
            Reason::Replaced => "the cluster was replaced by a restore or a new deployment",
            Reason::RateLimited => "this user writes more than its rate allows (paxos_limits)",
            Reason::Behind => "this node has fallen behind the cluster",
            Reason::Late => "delayed for longer than the cluster keeps request ids",
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Reason::Replaced => "replaced",
            Reason::RateLimited => "rate_limited",
            Reason::Behind => "behind",
            Reason::Late => "late",
        }
    }

    pub(super) fn from_name(name: &str) -> Option<Reason> {
        Reason::ALL.into_iter().find(|reason| reason.name() == name)
    }

    /// Recovers the reason of a failure whose format has no field for it.
    pub(crate) fn in_message(code: Code, message: &str) -> Option<Reason> {
        Reason::ALL.into_iter().find(|it| it.code() == code && message.contains(it.words()))
    }
}
