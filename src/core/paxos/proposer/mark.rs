//! Defines the *mark* of a log entry, which identifies the leader that originally proposed the
//! entry. The `stamps` module adds a mark to new entries. The state machine uses the marks to skip
//! an old leader's entry if it follows a newer leader's entry in the log.

use crate::paxos::ballot::{Ballot, Slot};
use crate::paxos::configuration::ConfigurationNumber;

/// A leader's term. Later terms compare as greater.
///
/// Terms are ordered by configuration number first, and then by ballot. The ballot alone would not
/// be enough, because a leader in a new configuration may have a lower ballot than its predecessor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Leadership {
    /// The configuration that elected the leader.
    pub configuration: ConfigurationNumber,
    /// The leader's ballot.
    pub ballot: Ballot,
}

/// Identifies the leader that originally proposed an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Mark {
    /// The leader's term.
    pub leadership: Leadership,
    /// A slot that the leader had already applied when it proposed the entry. The leader guarantees
    /// that no entry up to this slot comes from a newer leader. A node that has never seen those
    /// entries therefore still knows that none of them has a later term than `leadership`.
    pub applied: Slot,
}
