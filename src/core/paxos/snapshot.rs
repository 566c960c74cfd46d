//! The snapshot metadata that the protocol needs: the snapshot's last slot, and the configurations
//! (members and quorums) that apply to later slots. The protocol never reads a snapshot's data.

use super::ballot::Slot;
use super::configuration::Configuration;

/// The position of a snapshot in the log, and the configurations that apply from there on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SnapshotPoint {
    /// The last slot that the snapshot includes.
    pub slot: Slot,
    /// The configurations for later slots, in order, each with the first slot to which it applies.
    /// This includes a configuration that is chosen but not yet in effect.
    pub configurations: Vec<(Slot, Configuration)>,
}
