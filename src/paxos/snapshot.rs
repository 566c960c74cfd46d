//! The snapshot metadata that the protocol needs: the snapshot's last slot, and the configurations
//! for the slots after it. The protocol never reads a snapshot's data.

use super::ballot::Slot;
use super::configuration::Configuration;

/// A snapshot's slot, and the configurations after it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SnapshotPoint {
    /// The last slot that the snapshot includes.
    pub slot: Slot,
    /// The configurations for later slots, in order, each with the first slot to which it applies.
    /// This includes a configuration that is chosen but not yet in effect.
    pub configurations: Vec<(Slot, Configuration)>,
}
