//! The cases of an error code to which a program reacts in a special way.
//!
//! In JSON, a failure names its reason in the field `reason`. RPC frames and text output have no
//! such field. In those formats, the reason is recognized by fixed words in the message. Only this
//! file reads or defines those words. They must not change, because clients of 0.6.0 search for
//! them too.

use super::Code;

/// A special case of an error code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// A node of release 0.6.0 is at a cluster version without watches, transactions or leases.
    Deploying,
    /// The revision belongs to a cluster that a restore or a new deployment has replaced.
    Replaced,
    /// A rate limit refused the write.
    RateLimited,
    /// The node refused a watch's poll for events, because it has fallen behind another node.
    Behind,
    /// The request needs a higher cluster version than a node of release 0.6.0 has applied.
    Version,
}

impl Reason {
    pub(super) const ALL: [Reason; 5] =
        [Reason::Deploying, Reason::Replaced, Reason::RateLimited, Reason::Behind, Reason::Version];

    pub fn code(self) -> Code {
        match self {
            Reason::Deploying | Reason::Version => Code::ConditionFailed,
            Reason::Replaced => Code::Compacted,
            Reason::RateLimited => Code::Busy,
            Reason::Behind => Code::NoQuorum,
        }
    }

    /// Returns the words that every message with this reason contains.
    pub fn words(self) -> &'static str {
        match self {
            Reason::Deploying => "it is still being deployed, or was not fully upgraded",
            Reason::Replaced => "the cluster was replaced by a restore or a new deployment",
            Reason::RateLimited => "this user writes more than its rate allows (paxos_limits)",
            Reason::Behind => "this node has fallen behind the cluster",
            Reason::Version => "this request needs cluster version",
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Reason::Deploying => "deploying",
            Reason::Replaced => "replaced",
            Reason::RateLimited => "rate_limited",
            Reason::Behind => "behind",
            Reason::Version => "version",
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
