//! The node's defences against a log that was rolled back to an older state.
//!
//! [`paxos_ssh_core::paxos::rollback`] keeps such a log from voting whenever the rollback can be
//! detected or suspected. `identity` supplies the suspicion: it recognises a copied log and a
//! reboot.
//!
//! Some rollbacks look exactly like an ordinary restart. Two *histories* may then arise, in which
//! the same slots hold different chosen entries. `comparison` finds that out when the nodes of the
//! two sides meet, from the digests in `history`. `gap` covers a peer that is too far ahead for
//! that. `problems` describes all of this to the operator.

pub mod comparison;
mod gap;
pub mod history;
pub mod identity;
mod peer;
pub(crate) mod problems;

use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;

/// The reasons to distrust a log. They must be kept across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogDoubts {
    /// Set until the acceptor has checked its log with its peers, and the result is durable.
    pub risk: Option<RollbackRisk>,
    /// The first slot at which the log contradicts the majority's history, if it does.
    pub diverged_at: Option<Slot>,
}
