//! Durable state: the acceptor's log, and snapshots of the store.
//!
//! The log is asynchronous. [`Log::append`] queues records and returns. A background thread writes
//! them in order, syncs them, and sends [`LogEvent::Durable`]. Records appended during one write
//! share the next sync (group commit). The protocol layer is responsible for holding back promises
//! and votes until their records are durable.
//!
//! The log must never:
//!
//! * report a record as durable if a power failure could lose it;
//! * lose a record that it has reported as durable;
//! * continue after a failed sync. The kernel may have discarded the dirty pages, so a second sync
//!   could succeed although the data is lost.
//!
//! Only bad or missing bytes, and errors of the device, count as *damage*. Any other error, such as
//! a lack of file descriptors, is an [`Obstacle`]: it is reported, and the operation is retried.
//!
//! The log is stored in files called *segments*. Old segments are deleted once a snapshot covers
//! them, and `log::retention` explains why that is safe.
//!
//! * `log` and `snapshots` manage their files, and `engine` holds the store in memory.
//! * `files` abstracts the file system, and `large_files` deletes large files gradually.
//! * `overwrite` turns off the file system's copy-on-write for the log.
//! * `scrub` checks stored files for corruption, and `read_ahead` speeds up startup.

pub mod engine;
pub mod files;
mod large_files;
pub mod log;
#[cfg(target_os = "linux")]
mod overwrite;
pub mod read_ahead;
mod scrub;
pub mod snapshots;

use crate::telemetry::watchdog::Watched;
use bytes::Bytes;
use paxos_ssh_core::codec::DecodeError;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use paxos_ssh_core::paxos::effects::LogRead;
use paxos_ssh_core::paxos::message::{Entry, Payload};
use paxos_ssh_core::paxos::record::{LogPosition, Record, ReplayError};
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::wire::error::REPORT_DEFECT;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How long records may stay queued if no sync is requested. Such records are safe to lose in a
/// crash, because the node can learn their contents from its peers again.
pub const LAZY_SYNC: Duration = Duration::from_secs(1);

/// The watchdog reports the log's writer as stalled if one iteration of its loop takes longer than
/// this. A sync on a healthy disk takes less time. An idle writer does not reach the limit either,
/// because it wakes at least once per [`LAZY_SYNC`].
const WRITER_STEP_MAX: Duration = Duration::from_secs(2);

/// The name of the log's writer in the watchdog.
pub const LOG_WRITER_LOOP: &str = "log-writer";

/// Returns the watchdog settings for the log's writer.
pub fn watched() -> Watched {
    Watched {
        name: LOG_WRITER_LOOP.to_owned(),
        limit: WRITER_STEP_MAX,
        next: "check the disk of the data directory (dmesg, iostat); the node resumes \
            automatically once the disk works",
    }
}

/// The watchdog limit for one step of the log's reader. A step reads 1 MiB, which takes a tenth of
/// a second on a slow disk.
const READER_STEP_MAX: Duration = Duration::from_secs(2);

/// Returns the watchdog settings for the log's reader.
pub fn watched_reader() -> Watched {
    Watched {
        name: "log-reader".to_owned(),
        limit: READER_STEP_MAX,
        next: "check the disk of the data directory (dmesg, iostat); meanwhile, lagging peers \
            catch up from other nodes",
    }
}

/// The interface through which a node uses its log.
pub trait Log: Send {
    /// Queues records to be written in order, and returns immediately. It never rejects records,
    /// because the protocol has already acted on them. Use [`Log::is_full`] for backpressure.
    fn append(&mut self, records: Vec<Record<Bytes>>);

    /// Requests that all appended records be synced as soon as possible. Call this when an outgoing
    /// message depends on them. Without a request, records are written with the next sync or after
    /// [`LAZY_SYNC`], which is enough for records that only mark values as chosen.
    fn sync(&mut self);

    /// Returns whether the write queue is so long that the node should reject proposals.
    fn is_full(&self) -> bool;

    /// Returns whether there is disk space for the next segment. If not, the node should reject
    /// writes that add data. The space left in the current segment is then available for logging
    /// the commands that delete keys.
    fn has_room(&self) -> bool {
        true
    }

    /// Returns whether the disk is full because the file system has no free inodes.
    fn lacks_inodes(&self) -> bool {
        false
    }

    /// Reads consecutive chosen entries from `first..=last`. Returns as many as fit in `bytes_max`,
    /// but at least one. This may block on the disk, so it is only for startup. A running node uses
    /// [`Log::read_for_peer`].
    ///
    /// # Errors
    /// Fails if the log has no chosen value for `first`, for example because that slot has been
    /// truncated, or if its record is unreadable.
    fn read(
        &mut self,
        first: Slot,
        last: Slot,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Entry<Bytes>>>, LogError>;

    /// Queues a read for a lagging peer, and returns immediately. The entries are delivered as
    /// [`LogEvent::ReadBack`]. The request may be dropped, in which case the peer retries here or
    /// at another node. The default implementation drops every request.
    fn read_for_peer(&mut self, _read: LogRead) {}

    /// Informs the log that it will be truncated.
    ///
    /// From now on, each new segment starts with a *checkpoint*, a summary of the earlier segments.
    /// A segment can only be deleted if a later segment has a checkpoint. Checkpoints are written
    /// in advance because, when it is time to truncate, the disk may be too full for a new segment.
    fn expect_truncation(&mut self) {}

    /// Lets the log use *sparse* segments, which are faster for large values. A regular segment is
    /// written twice: first with filler bytes that help to detect torn writes, and then with the
    /// records. A sparse segment is not filled in advance.
    fn allow_sparse_segments(&mut self) {}

    /// Returns any known damage in a segment that the log still needs.
    fn damage(&self) -> Option<LogDamage> {
        None
    }

    /// Returns what currently keeps the log from checking its files or from adding a segment, apart
    /// from damage and a full disk.
    fn obstacle(&self) -> Option<Obstacle> {
        None
    }
}

/// An I/O error that the log retries, such as a lack of file descriptors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Obstacle {
    /// What failed.
    pub why: String,
    /// What the operator can do.
    pub next: &'static str,
}

impl Obstacle {
    fn new(action: &str, path: &Path, error: &io::Error) -> Obstacle {
        let usual = if files::is_missing(error) { LOG_IS_GONE } else { "check the disk" };
        Obstacle {
            why: format!("this node cannot {action} {}: {error}", path.display()),
            next: files::advice(error, path, usual),
        }
    }
}

/// The advice for a running node whose log directory is missing. A restart would not help it.
pub(crate) const LOG_IS_GONE: &str = "if the directory of the log was moved, move it back; \
    otherwise the node has to be replaced: see PaxosLogDamaged in docs/runbooks.md";

/// Describes an unreadable segment. The segment is deleted once a snapshot covers its entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogDamage {
    /// The highest slot whose entry was unreadable when a peer requested it, or 0 if no such read
    /// has failed.
    pub(crate) unreadable: Slot,
    /// The slot that a snapshot must cover before the segment can be deleted. It is `None` if the
    /// segment cannot be deleted yet, because no later segment starts with a checkpoint.
    pub(crate) last: Option<Slot>,
    /// Whether the whole directory is missing, in which case no snapshot can repair the log.
    pub(crate) is_directory_missing: bool,
}

/// The node and cluster that own a log. Opening the log with a different owner fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOwner {
    /// The cluster's name.
    pub cluster_name: String,
    /// The node.
    pub node: NodeId,
}

/// Chosen entries that were read for a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadBack {
    /// The peer that asked.
    pub to: NodeId,
    /// The slot of the first entry.
    pub first: Slot,
    /// One entry per slot from `first` on.
    pub entries: Vec<Arc<Entry<Bytes>>>,
    /// The slot up to which all slots were chosen at the time of the request.
    pub chosen: Slot,
    /// Whether more entries will follow for the same request.
    pub more: bool,
}

/// Events that the log sends to its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogEvent {
    /// Every record before `position` will survive a crash.
    Durable {
        /// How many records are durable.
        position: LogPosition,
        /// How long the sync took, which is used to monitor the disk's health.
        took: Duration,
    },
    /// The disk is full. The log keeps the queued records and retries, and nothing becomes durable
    /// in the meantime.
    Full,
    /// The disk has free space again.
    Room,
    /// Some or all of the entries requested with [`Log::read_for_peer`].
    ReadBack(ReadBack),
}

/// Why a log cannot be opened or read.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// An I/O error.
    #[error("could not {action} {}: {source}; {}", path.display(), self.hint())]
    Io {
        /// The operation that failed, as a verb.
        action: &'static str,
        /// The path that it failed on.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another process has the directory open.
    #[error(
        "the log in {} is in use by another process{}; {}",
        path.display(),
        holder.as_ref().map(|pid| format!(" ({pid})")).unwrap_or_default(),
        self.hint()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The process id in the lock file.
        holder: Option<String>,
    },
    /// The directory holds the log of another node or cluster.
    #[error(
        "{} is the log of node {} of cluster {}, not of node {} of cluster {}; {}",
        path.display(),
        found.node.0, found.cluster_name, wanted.node.0, wanted.cluster_name,
        self.hint()
    )]
    Foreign {
        /// The segment whose header contains the owner.
        path: PathBuf,
        /// The actual owner.
        found: LogOwner,
        /// The expected owner.
        wanted: LogOwner,
    },
    /// The directory is writable by other users.
    #[error("{} has mode {mode:03o}, so others may write to it; {}", path.display(), self.hint())]
    Exposed {
        /// The directory.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The cluster's name does not fit in a segment's header.
    #[error("the cluster name is too long ({bytes} bytes); {}", self.hint())]
    NameTooLong {
        /// The name's length in bytes.
        bytes: usize,
        /// The longest name allowed, in bytes.
        bytes_max: usize,
    },
    /// Data that was durable is missing or corrupted.
    #[error("{} is damaged at byte {offset}: {why}; {}", path.display(), self.hint())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// What is wrong.
        why: String,
    },
    /// This release does not support the file's format version.
    #[error(
        "{} has layout version {found}, but this binary supports version {known}; {}",
        path.display(), self.hint()
    )]
    Version {
        /// The file.
        path: PathBuf,
        /// The file's layout version.
        found: u32,
        /// The newest format version that this release supports.
        known: u32,
    },
    /// An intact record that cannot be decoded.
    #[error("this version cannot read {} at byte {offset}: {error}", path.display())]
    Record {
        /// The file.
        path: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// What is wrong.
        error: DecodeError,
    },
    /// Intact records that contradict each other.
    #[error("the log in {} is inconsistent: {error}; {}", path.display(), self.hint())]
    Contradiction {
        /// The directory.
        path: PathBuf,
        /// The contradiction.
        error: ReplayError,
    },
    /// No chosen value is known for this slot, or only a snapshot holds it.
    #[error("the log has no chosen value for slot {slot}; {}", self.hint())]
    Missing {
        /// The slot.
        slot: Slot,
    },
}

impl LogError {
    /// Returns the error as an obstacle, unless it means that a file is damaged.
    fn as_obstacle(&self) -> Option<Obstacle> {
        match self {
            Self::Io { action, path, source } if !files::is_damage(source) => {
                Some(Obstacle::new(action, path, source))
            }
            _ => None,
        }
    }
}

impl Advise for LogError {
    fn hint(&self) -> String {
        match self {
            Self::Io { source, path, .. } => {
                files::advice(source, path, "check the disk and the directory's owner").into()
            }
            Self::InUse { .. } => "stop that process first".into(),
            Self::Foreign { .. } => "give this node a directory of its own".into(),
            Self::Exposed { path, .. } => format!("run: chmod 700 {}", path.display()),
            Self::NameTooLong { bytes_max, .. } => format!("use at most {bytes_max} bytes"),
            Self::Corrupt { .. } => {
                "never repair it, because votes may be missing: move log/ out of the data \
                 directory, and replace the node: `paxos-ctl deploy --replace NODE`"
                    .into()
            }
            Self::Version { .. } => "run the version that wrote it".into(),
            Self::Contradiction { .. } => REPORT_DEFECT.into(),
            Self::Missing { .. } => "a snapshot or a peer may have it".into(),
            Self::Record { .. } => {
                "leave the log as it is, and run the version that wrote it".into()
            }
        }
    }
}

/// Returns the size of an entry for the purpose of byte limits. Only its command is counted.
fn command_bytes(entry: &Entry<Bytes>) -> usize {
    match &entry.payload {
        Payload::Command(command) => command.len(),
        Payload::Noop | Payload::Configuration(_) | Payload::TruncationPoint(_) => 0,
    }
}
