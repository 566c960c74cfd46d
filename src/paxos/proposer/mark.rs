//! The mark that says which leader proposed an entry first. `stamps` puts it on entries.

use crate::paxos::ballot::{Ballot, Slot};
use crate::paxos::configuration::ConfigurationNumber;

/// One term of a leader. A later one compares higher: ballots rise within a configuration, and the
/// acceptors of the next one may begin with lower ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Leadership {
    /// The configuration that elected the leader.
    pub configuration: ConfigurationNumber,
    /// Its ballot.
    pub ballot: Ballot,
}

/// Says which leader proposed an entry first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Mark {
    /// The leader's term.
    pub leadership: Leadership,
    /// The leader's node had applied this slot, and no slot up to it names a later term.
    pub applied: Slot,
}
