//! How a follower forwards writes and reads to the leader.

pub(crate) mod direct_read;
pub(super) mod forward;
pub(crate) mod two_votes;
