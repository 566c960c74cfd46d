//! The mark that identifies which leader originally proposed an entry. The `stamps` module adds it
//! to entries.

use crate::paxos::ballot::{Ballot, Slot};
use crate::paxos::configuration::ConfigurationNumber;

/// A leader's term. Later terms compare higher. The configuration is compared first, because
/// ballots increase only within a configuration, and may start lower in the next one.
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
    /// A slot that the leader had already applied when it proposed the entry. The leader thereby
    /// asserts that the log up to this slot contains no entry from a newer leader.
    pub applied: Slot,
}
