//! The inputs from which a node's driver (its event loop) is built at startup.

use crate::config::TimeoutBounds;
use crate::disk::snapshots::{Loaded, Snapshots};
use crate::node::state::applied::BundleValidator;
use crate::telemetry::metrics::ConsensusMetrics;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_core::paxos::record::Recovered;

/// The arguments of `Driver::new`.
pub struct Parts<L, P, W> {
    /// This node's id.
    pub id: NodeId,
    /// The cluster's name. Together with `id`, it forms the user name under which the node submits
    /// writes.
    pub cluster: String,
    /// The acceptor's log.
    pub log: L,
    /// The state recovered from the log.
    pub recovered: Recovered<Bytes>,
    /// The links to other nodes.
    pub peers: P,
    /// Clock and randomness.
    pub world: W,
    /// The initial lower and upper bounds of the election timeout. Reloading the settings can
    /// change them.
    pub bounds: TimeoutBounds,
    /// The driver's metrics.
    pub metrics: ConsensusMetrics,
    /// Validates the trust bundles (signed lists of trusted CAs) that appear in the log.
    pub judge: BundleValidator,
    /// Writes and receives snapshots.
    pub snapshots: Box<dyn Snapshots>,
    /// The snapshot loaded at startup, if any. It is the newest snapshot for which the log holds
    /// all later entries.
    pub loaded: Option<Loaded>,
    /// The minimum total size, in bytes, of the log entries between two snapshots. It is normally
    /// [`SNAPSHOT_AFTER`](crate::node::snapshots::schedule::SNAPSHOT_AFTER), and must be the same
    /// on all nodes of a cluster.
    pub snapshot_after: u64,
}
