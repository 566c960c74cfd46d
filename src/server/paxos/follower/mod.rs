//! How a follower forwards writes and reads to the leader.

pub(crate) mod direct_read;
pub(super) mod forward;
mod relay;
pub(crate) mod two_votes;
