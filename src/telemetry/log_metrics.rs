//! Metrics of the log's threads.

use super::histogram::Histogram;
use super::metrics::register;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The acceptor's log. Cloning gives other handles to the same numbers.
#[derive(Debug, Clone, Default)]
pub struct LogMetrics {
    /// The time to make one block durable.
    pub sync_seconds: Histogram,
    /// Bytes of blocks that are durable.
    pub written_bytes: Counter,
    /// Records in those blocks.
    pub records: Counter,
    /// Bytes of records that were appended and are not durable yet.
    pub queued_bytes: Gauge,
    /// Segment files.
    pub segments: Gauge,
    /// Bytes of those files, with the room that they hold for later records.
    pub bytes: Gauge,
    /// 1 while the disk has no room.
    pub disk_full: Gauge,
    /// Entries that a peer wanted and that could not be read back.
    pub unreadable: Counter,
}

impl LogMetrics {
    pub(super) fn register(&self, r: &mut Registry) {
        register(r, "log_sync_seconds", "making one block of the log durable", &self.sync_seconds);
        register(r, "log_written_bytes", "bytes written to the log", &self.written_bytes);
        register(r, "log_records", "records written to the log", &self.records);
        register(r, "log_queued_bytes", "bytes that are not durable yet", &self.queued_bytes);
        register(r, "log_segments", "segment files of the log", &self.segments);
        register(r, "log_bytes", "size of the segment files", &self.bytes);
        register(r, "log_disk_full", "1 while the disk has no room", &self.disk_full);
        register(r, "log_unreadable", "Entries that could not be read back", &self.unreadable);
    }
}
