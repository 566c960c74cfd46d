//! Snapshot metrics.

use super::histogram::Histogram;
use super::labelled::Seconds;
use super::metrics::register;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics for snapshots and snapshot transfers. Clones share the same underlying values.
#[derive(Debug, Clone, Default)]
pub struct SnapshotMetrics {
    /// The last slot included in the latest snapshot, or 0 if there is no snapshot.
    pub slot: Gauge,
    /// The Unix time at which the snapshot's last slot was applied.
    pub taken: Seconds,
    /// The file size of the latest snapshot.
    pub bytes: Gauge,
    /// The time to write a snapshot, including the final sync.
    pub write_seconds: Histogram,
    /// Snapshots that could not be written, read back, or received from a peer.
    pub failures: Counter,
    /// Snapshots that this node received from peers and installed.
    pub installed: Counter,
    /// Bytes of snapshots sent to peers.
    pub sent_bytes: Counter,
    /// Bytes of snapshots received from peers.
    pub received_bytes: Counter,
    /// The first slot that the log holds.
    pub log_first_slot: Gauge,
    /// The number of peers whose store differed from this node's store at the same slot.
    pub stores_differing: Gauge,
    /// How many times this node has discarded its store because the contents differed from the
    /// majority of stores.
    pub stores_discarded: Counter,
    /// 1 if too few learners (nodes that store data) have a copy of the data. Only the leader sets
    /// this gauge. It does so in two cases:
    ///
    /// * Some nodes of the cluster store no data, and fewer than two learners respond.
    /// * The log reached its size limit, and had to drop entries before enough learners had them.
    pub single_store: Gauge,
}

impl SnapshotMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "snapshot_slot", "last slot in the newest snapshot", &self.slot);
        register(
            r,
            "snapshot_timestamp_seconds",
            "when the last slot in the newest snapshot was applied, as Unix time",
            &self.taken,
        );
        register(r, "snapshot_bytes", "size of the newest snapshot", &self.bytes);
        register(r, "snapshot_write_seconds", "time to write one snapshot", &self.write_seconds);
        register(
            r,
            "snapshot_failures",
            "snapshots that could not be written or installed",
            &self.failures,
        );
        register(r, "snapshots_installed", "snapshots installed from peers", &self.installed);
        register(r, "snapshot_sent_bytes", "snapshot bytes sent to peers", &self.sent_bytes);
        register(
            r,
            "snapshot_received_bytes",
            "snapshot bytes received from peers",
            &self.received_bytes,
        );
        register(r, "log_first_slot", "first slot that the log holds", &self.log_first_slot);
        register(
            r,
            "stores_differing",
            "peers whose store was different at the same slot",
            &self.stores_differing,
        );
        register(
            r,
            "stores_discarded",
            "times this node discarded its store because it differed from the majority",
            &self.stores_discarded,
        );
        register(
            r,
            "single_store",
            "1 on the leader if logs are being truncated and fewer than two learners respond",
            &self.single_store,
        );
    }
}
