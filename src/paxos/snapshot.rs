//! What the protocol knows of a snapshot: where it stands in the log, and which configurations
//! govern the slots after it. What it holds of the store is no business of the protocol.

use super::ballot::Slot;
use super::configuration::Configuration;

/// A snapshot's slot, and the configurations after it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SnapshotPoint {
    /// The last slot that the snapshot includes.
    pub slot: Slot,
    /// The configurations that govern later slots, each with the first slot that it governs, in
    /// order. One that is chosen and does not govern yet is among them.
    pub configurations: Vec<(Slot, Configuration)>,
}
