//! How a follower forwards writes and reads to the leader.

pub mod direct_read;
pub(super) mod forward;
mod relay;
pub mod two_votes;
