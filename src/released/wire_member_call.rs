//! `wire::member_call` as it was released.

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
    /// The change is possible. The caller must request it again, to follow exactly this
    /// configuration.
    Follows(ConfigurationNumber),
    /// The change is in progress, or cannot be proposed yet.
    Waits(String),
    /// The change is in force.
    Done(MembersChanged),
    /// The change is refused.
    Refused(Failure),
}

/// A message about the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberMessage {
    /// The members that the sender knows.
    Known(KnownMembers),
    /// To the leader: change the members.
    Change {
        /// Matches the answer to the question.
        token: u64,
        /// The configuration that the change follows, once the leader has named it. It is made for
        /// no other, so that it is made once at most.
        follows: Option<ConfigurationNumber>,
        /// The requested change.
        change: MemberChange,
    },
    /// The leader's answer.
    Progress {
        /// The question's token.
        token: u64,
        /// The state of the change.
        progress: ChangeProgress,
    },
    /// The leader wants to make the receiver an acceptor, and the receiver's log has no voter
    /// generation yet.
    BecomeVoter,
    /// The sender is low on space, or was a moment ago.
    Space(MemberSpace),
}

/// Converts in one direction; `$failure` converts a refusal.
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
