//! The backward-compatible version of `wire::member_call`, which defines the membership messages
//! between nodes.

use super::wire_failure::Failure;
use crate::paxos::configuration::ConfigurationNumber;
use crate::paxos::members::change::MemberChange;
use crate::wire::peer::member_call as current;
pub use crate::wire::peer::member_call::{
    KnownMembers, MemberAddress, MemberSpace, MembersChanged,
};

/// The state of a membership change at the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangeProgress {
    /// The change is valid, but has not been proposed yet. To proceed, the caller must resend
    /// `MemberMessage::Change` with this configuration number in its `follows` field.
    Follows(ConfigurationNumber),
    /// The change is in progress, or cannot be proposed yet.
    Waits(String),
    /// The change has taken effect.
    Done(MembersChanged),
    /// The change is refused.
    Refused(Failure),
}

/// A message about cluster membership.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberMessage {
    /// The members that the sender knows.
    Known(KnownMembers),
    /// A request to the leader to change the membership.
    Change {
        /// Matches the response to this request.
        token: u64,
        /// The number of the configuration to apply the change to. It is `None` in the first
        /// request, and the leader supplies the number in `ChangeProgress::Follows`. The leader
        /// applies the change only to that configuration, so a retry cannot apply the change twice.
        follows: Option<ConfigurationNumber>,
        /// The requested change.
        change: MemberChange,
    },
    /// The leader's response to `Change`.
    Progress {
        /// The token of the request.
        token: u64,
        /// The state of the change.
        progress: ChangeProgress,
    },
    /// Asks the receiver to create a *voter generation*, the random log ID that every acceptor
    /// needs. The leader sends this before it promotes the receiver to acceptor, unless the
    /// receiver already has a generation.
    BecomeVoter,
    /// The sender is low on space, or has just recovered from being low on space.
    Space(MemberSpace),
}

/// Generates the conversion of `MemberMessage` from module `$from` to module `$to`. `$failure`
/// converts the error in `Refused`.
macro_rules! convert {
    ($from:ident => $to:ident, $failure:expr) => {
        impl From<$from::MemberMessage> for $to::MemberMessage {
            fn from(message: $from::MemberMessage) -> Self {
                use $from::{ChangeProgress as Progress, MemberMessage as Message};
                let converted = |progress| match progress {
                    Progress::Follows(number) => $to::ChangeProgress::Follows(number),
                    Progress::Waits(why) => $to::ChangeProgress::Waits(why),
                    Progress::Done(changed) => $to::ChangeProgress::Done(changed),
                    Progress::Refused(failure) => $to::ChangeProgress::Refused($failure(failure)),
                };
                match message {
                    Message::Known(known) => Self::Known(known),
                    Message::Change { token, follows, change } => {
                        Self::Change { token, follows, change }
                    }
                    Message::Progress { token, progress } => {
                        Self::Progress { token, progress: converted(progress) }
                    }
                    Message::BecomeVoter => Self::BecomeVoter,
                    Message::Space(space) => Self::Space(space),
                }
            }
        }
    };
}

convert!(self => current, |failure: Failure| failure.current());
convert!(current => self, Failure::from);
