//! Metrics for the write-ahead log.

use super::histogram::Histogram;
use super::metrics::register;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The metrics of a node's write-ahead log. Clones share the same underlying values.
#[derive(Debug, Clone, Default)]
pub struct LogMetrics {
    /// The time to make one block of records durable.
    pub sync_seconds: Histogram,
    /// The total size of the blocks written durably, in bytes.
    pub written_bytes: Counter,
    /// The number of records written durably.
    pub records: Counter,
    /// Bytes of records that were appended and are not durable yet.
    pub queued_bytes: Gauge,
    /// The number of segment files.
    pub segments: Gauge,
    /// The total size of the segment files, including preallocated space.
    pub bytes: Gauge,
    /// 1 while the disk is full.
    pub disk_full: Gauge,
    /// How often the log was found to be unreadable. This counts reads of entries that failed
    /// because of damage, damage found by the scrubber (the background check of the segment files),
    /// and each time that the log's directory is found to have gone missing.
    pub unreadable: Counter,
}

impl LogMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "log_sync_seconds", "time to make one log block durable", &self.sync_seconds);
        register(r, "log_written_bytes", "bytes written to the log", &self.written_bytes);
        register(r, "log_records", "records written to the log", &self.records);
        register(r, "log_queued_bytes", "bytes that are not durable yet", &self.queued_bytes);
        register(r, "log_segments", "segment files of the log", &self.segments);
        register(r, "log_bytes", "size of the segment files", &self.bytes);
        register(r, "log_disk_full", "1 while the disk is full", &self.disk_full);
        register(r, "log_unreadable", "entries that could not be read back", &self.unreadable);
    }
}
