//! The on-disk log: a directory of segment files that one process owns.
//!
//! ```text
//! <directory>/LOCK                       locked while the log is open; contains the process ID
//! <directory>/00000000000000000001.log   a segment; see `segment` for the format
//! <directory>/spare                      the next segment, while it is being prepared
//! ```
//!
//! The node's thread uses a [`DiskLog`], which blocks on the disk only in [`Log::read`] at startup.
//! A [`Writer`] and a [`Reader`] do all other I/O. [`open`] runs each on its own thread, whereas
//! [`open_stepped`] lets the caller drive them. Records that are still queued for writing can be
//! read from memory.
//!
//! * Files: `segment` defines the format, `segment_reader` reads a segment, and `spare` prepares
//!   the next segment. `recovery` replays the log at startup, and `retention` deletes segments that
//!   a snapshot covers.
//! * Writing: `queue` holds appended records, [`writer`] writes them, and `thread` runs the writer.
//! * Reading: `index` locates a slot's value, `entries` reads it, and [`reader`] serves peers at
//!   the rate that `reader_pace` sets.
//! * [`memory`] is an in-memory log for tests.

mod entries;
mod index;
pub mod memory;
pub(crate) mod queue;
pub mod reader;
mod reader_pace;
mod recovery;
mod retention;
pub(crate) mod segment;
pub(crate) mod segment_reader;
mod spare;
mod sparse;
pub(crate) mod thread;
pub mod writer;

use super::files::{Kernel, Storage};
use super::scrub::LogScrub;
use super::{Log, LogDamage, LogError, LogEvent, LogOwner, Obstacle, watched_reader};
use crate::telemetry::metrics::LogMetrics;
use crate::telemetry::watchdog::Beat;
use bytes::Bytes;
use entries::Entries;
use index::SlotIndex;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::effects::LogRead;
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_core::paxos::record::{LogPosition, Record, Recovered};
use paxos_ssh_interface::files::file_lock::FileLock;
use paxos_ssh_interface::files::pod::is_in_pod;
use queue::SharedLog;
use reader::{LogReadQueue, Reader, ReaderThread};
use recovery::{Replayed, Visit, read, replay};
use segment::{BLOCK_ALIGNMENT, HEADER_BYTES, NAME_BYTES_MAX, is_segment};
use spare::first_segment;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use writer::Writer;

/// The default segment size. One segment holds about 40,000 writes of 256 bytes.
///
/// The log can have up to three more segments than its entries need, and startup reads two of these
/// extra segments. Larger segments would therefore waste disk space and slow down startup.
const SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

/// The maximum segment size. Offsets within a segment must fit in 32 bits. The size also affects
/// memory usage, because crash recovery reads the whole remainder of a segment at once.
const SEGMENT_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The node should reject proposals while more than this many bytes are queued for writing.
///
/// A slow disk (30 MB/s) needs two seconds to write this much. A longer queue would not help
/// clients, because the cluster can elect another leader in less time.
const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

const LOCK_NAME: &str = "LOCK";

/// Only the node's user may enter the directory.
const DIRECTORY_MODE: u32 = 0o700;

/// The permission bits that give write access to the group and to other users. They must not be set
/// on the directory.
const EXPOSED_MODE: u32 = 0o022;

/// The mode that Kubernetes gives a volume when a pod has an `fsGroup`. Although it is
/// group-writable, this mode is accepted in a pod, because only that pod can access the volume.
const SHARED_IN_POD_MODE: u32 = 0o2770;

/// The settings of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSettings {
    /// The size of new segments in bytes. It must be a multiple of 32, from 8 KiB to 1 GiB. A
    /// record must fit in a segment, and the largest record that the store allows needs 4 MiB.
    pub segment_bytes: u64,
}

impl Default for LogSettings {
    fn default() -> LogSettings {
        LogSettings { segment_bytes: SEGMENT_BYTES }
    }
}

/// The location of the record that holds a slot's value, packed into eight bytes. While the record
/// is queued in memory, the location is its position in the log. Once the record is on disk, the
/// location is a segment number and an offset within that segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameLocation(u64);

impl FrameLocation {
    /// The bit that marks a record as still queued in memory.
    const WAITING: u64 = 1 << 63;

    #[inline]
    pub(super) fn waiting(position: LogPosition) -> FrameLocation {
        assert!(position.0 < FrameLocation::WAITING, "the log position must be below 2⁶³");
        FrameLocation(position.0 | FrameLocation::WAITING)
    }

    #[inline]
    pub(super) fn on_disk(segment: u64, offset: u64) -> FrameLocation {
        assert!(segment < 1 << 31 && offset < 1 << 32, "segment number or offset out of range");
        FrameLocation(segment << 32 | offset)
    }

    /// Returns the segment number and offset. The record must have been written.
    pub(super) fn in_file(self) -> (u64, u64) {
        (self.0 >> 32, self.0 & u64::from(u32::MAX))
    }

    /// Returns the log position of a queued record, or `None` if the record is on disk.
    fn position(self) -> Option<LogPosition> {
        (self.0 & FrameLocation::WAITING != 0)
            .then_some(LogPosition(self.0 & !FrameLocation::WAITING))
    }
}

/// The log of one node. Dropping it writes the queued records and stops the log's threads.
pub struct DiskLog {
    shared: Arc<SharedLog>,
    /// The position of the next record.
    end: LogPosition,
    /// Performs blocking reads.
    entries: Entries,
    /// Queues asynchronous reads for the reader.
    requests: Arc<LogReadQueue>,
    /// The scrubber, which checks segments for corruption. Each reader gets its own copy.
    scrub: LogScrub,
    /// The writer's thread, or `None` if the caller drives the writer.
    writer: Option<JoinHandle<()>>,
    /// The reader's thread, or `None` if the caller drives the reader.
    reader: Option<ReaderThread>,
    /// Keeps the directory locked until the log is dropped.
    _lock: Option<FileLock>,
}

/// Opens the log in `directory` and replays it. The directory is created if it is missing.
///
/// The writer thread reports its progress through `beat`, so that the watchdog can detect a stall
/// (see [`super::watched`]). `on_event` is called from the log's threads and must not block.
///
/// # Errors
/// Fails if the directory is in use, belongs to another node, is writable by other users, is
/// damaged, or cannot be read or written.
pub fn open(
    directory: &Path,
    owner: LogOwner,
    metrics: LogMetrics,
    beat: Beat,
    on_event: impl Fn(LogEvent) + Send + Sync + 'static,
) -> Result<(DiskLog, Recovered<Bytes>), LogError> {
    open_with(directory, owner, LogSettings::default(), Arc::new(Kernel), metrics, beat, on_event)
}

/// Like [`open`], but with the given settings and file system.
///
/// # Errors
/// See [`open`].
///
/// # Panics
/// Panics if the settings are out of range.
pub fn open_with(
    directory: &Path,
    owner: LogOwner,
    settings: LogSettings,
    storage: Arc<dyn Storage>,
    metrics: LogMetrics,
    beat: Beat,
    on_event: impl Fn(LogEvent) + Send + Sync + 'static,
) -> Result<(DiskLog, Recovered<Bytes>), LogError> {
    check_name(&owner)?;
    prepare_directory(directory)?;
    #[cfg(target_os = "linux")]
    super::overwrite::in_place(directory);
    let lock = lock(directory)?;
    let readers_beat = beat.beside(watched_reader());
    let (mut log, writer, recovered) =
        open_stepped(directory, owner, settings, storage, metrics, beat)?;
    let shared = Arc::clone(&log.shared);
    let on_event = Arc::new(on_event);
    let on_read = Arc::clone(&on_event);
    let no_thread = |source| {
        let action = "start a thread for";
        let path = directory.to_owned();
        LogError::Io { action, path, source }
    };
    let thread = std::thread::Builder::new().name("log-writer".into());
    let thread = thread.spawn(move || thread::run(&shared, writer, |event| on_event(event)));
    log.writer = Some(thread.map_err(no_thread)?);
    let reader = ReaderThread::start(log.reader(), readers_beat, move |event| on_read(event));
    log.reader = Some(reader.map_err(no_thread)?);
    log._lock = Some(lock);
    Ok((log, recovered))
}

/// Like [`open_with`], but starts no threads. Records are written only when the caller calls `step`
/// on the returned writer. To serve peers, the caller must also create a reader with
/// [`DiskLog::reader`], and call its `step`.
///
/// The directory is neither created nor locked, so it must exist and must not be used by another
/// process.
///
/// # Errors
/// Fails if the directory belongs to another node, is damaged, or cannot be read or written.
///
/// # Panics
/// Panics if the settings are out of range.
pub fn open_stepped(
    directory: &Path,
    owner: LogOwner,
    settings: LogSettings,
    storage: Arc<dyn Storage>,
    metrics: LogMetrics,
    beat: Beat,
) -> Result<(DiskLog, Writer, Recovered<Bytes>), LogError> {
    let bytes = settings.segment_bytes;
    assert!(bytes.is_multiple_of(BLOCK_ALIGNMENT as u64) && bytes <= SEGMENT_BYTES_MAX);
    assert!(bytes >= 2 * HEADER_BYTES as u64, "a segment must hold more than its header");
    check_name(&owner)?;
    let Replayed { recovered, index, mut retention, last } = replay(directory, &owner, &*storage)?;
    let segment = match last {
        Some(segment) => segment,
        None => {
            let segment = first_segment(directory, &owner, settings, &*storage)?;
            retention.add(&segment.header);
            segment
        }
    };
    let (segments, bytes) = retention.size();
    metrics.segments.set(i64::try_from(segments).unwrap_or(i64::MAX));
    metrics.bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
    let end = recovered.end;
    let shared = Arc::new(SharedLog::new(index, metrics, beat));
    let files = Arc::clone(&storage);
    let writer =
        Writer::new(Arc::clone(&shared), directory, segment, retention, end, settings, files);
    let entries = Entries::new(Arc::clone(&shared), directory, Arc::clone(&storage));
    let scrub = LogScrub::new(Arc::clone(&shared), directory.to_owned(), owner, storage);
    let requests = Arc::default();
    let _lock = None;
    let log = DiskLog { shared, end, entries, requests, scrub, writer: None, reader: None, _lock };
    Ok((log, writer, recovered))
}

fn check_name(owner: &LogOwner) -> Result<(), LogError> {
    let bytes = owner.cluster_name.len();
    let bytes_max = NAME_BYTES_MAX;
    if bytes > bytes_max {
        return Err(LogError::NameTooLong { bytes, bytes_max });
    }
    Ok(())
}

/// Creates the directory if it is missing, and checks that other users cannot write to it.
pub(super) fn prepare_directory(directory: &Path) -> Result<(), LogError> {
    let failed = |action| move |source| LogError::Io { action, path: directory.to_owned(), source };
    if !directory.exists() {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(DIRECTORY_MODE).create(directory).map_err(failed("create"))?;
        if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            let synced = File::open(parent).and_then(|parent| parent.sync_all());
            synced.map_err(failed("sync"))?;
        }
    }
    let permissions = std::fs::metadata(directory).map_err(failed("inspect"))?.permissions();
    let mode = permissions.mode() & 0o777;
    let is_pod_volume = permissions.mode() & 0o7777 == SHARED_IN_POD_MODE && is_in_pod();
    if mode & EXPOSED_MODE != 0 && !is_pod_volume {
        return Err(LogError::Exposed { path: directory.to_owned(), mode });
    }
    Ok(())
}

/// Replays a closed log without modifying it. Even a torn write at its end is not repaired.
///
/// # Errors
/// Fails if a process has the log open, and otherwise like [`open`].
pub fn survey(directory: &Path, owner: &LogOwner) -> Result<Recovered<Bytes>, LogError> {
    if is_in_use(directory) {
        return Err(LogError::InUse { path: directory.to_owned(), holder: None });
    }
    scan(directory, owner, &mut |_| {})
}

/// Replays a log without modifying it, and calls `visit` for each record. The log may be in use.
pub fn scan(
    directory: &Path,
    owner: &LogOwner,
    visit: Visit<'_>,
) -> Result<Recovered<Bytes>, LogError> {
    let (replayed, _last) = read(directory, owner, &Kernel, visit)?;
    Ok(replayed.recovered)
}

/// Returns whether `directory` contains a log. Also returns `true` if the directory exists but
/// cannot be read.
pub fn exists(directory: &Path) -> bool {
    match std::fs::read_dir(directory) {
        Ok(entries) => entries.flatten().any(|entry| is_segment(&entry.file_name())),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

/// Returns whether a process has the log in `directory` open. A killed process may keep the lock
/// briefly, until the kernel finishes its last write.
pub fn is_in_use(directory: &Path) -> bool {
    let lock = File::open(directory.join(LOCK_NAME)).and_then(FileLock::try_new);
    lock.is_ok_and(|acquired| acquired.is_none())
}

fn lock(directory: &Path) -> Result<FileLock, LogError> {
    let path = directory.join(LOCK_NAME);
    let failed = |action| {
        let path = path.clone();
        move |source| LogError::Io { action, path, source }
    };
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(&path).map_err(failed("open"))?;
    let Some(lock) = FileLock::try_new(file).map_err(failed("lock"))? else {
        // Ignore read errors, because the process ID is only used in the error message.
        let holder = std::fs::read_to_string(&path).unwrap_or_default();
        let holder = Some(holder.trim().to_owned()).filter(|holder| !holder.is_empty());
        return Err(LogError::InUse { path: directory.to_owned(), holder });
    };
    lock.file().set_len(0).map_err(failed("write"))?;
    let holder = format!("process {}\n", std::process::id());
    lock.file().write_all(holder.as_bytes()).map_err(failed("write"))?;
    Ok(lock)
}

impl Log for DiskLog {
    fn append(&mut self, records: Vec<Record<Bytes>>) {
        if !records.is_empty() {
            self.end = self.shared.append(self.end, records);
        }
    }

    fn sync(&mut self) {
        self.shared.sync();
    }

    fn is_full(&self) -> bool {
        self.shared.waiting_bytes() > QUEUE_BYTES_MAX
    }

    fn has_room(&self) -> bool {
        self.shared.has_space()
    }

    fn lacks_inodes(&self) -> bool {
        self.shared.lacks_inodes()
    }

    fn read(
        &mut self,
        first: Slot,
        last: Slot,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Entry<Bytes>>>, LogError> {
        self.entries.read(first, last, bytes_max)
    }

    fn read_for_peer(&mut self, read: LogRead) {
        self.requests.push(read);
    }

    fn allow_sparse_segments(&mut self) {
        self.shared.allow_sparse_segments();
    }

    fn expect_truncation(&mut self) {
        self.shared.expect_truncation();
    }

    fn damage(&self) -> Option<LogDamage> {
        self.shared.damage()
    }

    fn obstacle(&self) -> Option<Obstacle> {
        self.shared.obstacle()
    }
}

/// Where a slot's value was found.
pub(super) enum EntrySource {
    /// In the queue, not yet written.
    Waiting(Arc<Entry<Bytes>>),
    /// In a segment file.
    OnDisk(FrameLocation),
}

impl DiskLog {
    /// Returns the total number of records that have ever been appended.
    pub fn end(&self) -> LogPosition {
        self.end
    }

    /// Creates a reader that serves the requests of peers. The caller must drive it with `step`.
    pub fn reader(&self) -> Reader {
        Reader::new(
            self.entries.clone_handle(),
            Arc::clone(&self.requests),
            self.scrub.clone_handle(),
        )
    }
}

impl Drop for DiskLog {
    fn drop(&mut self) {
        self.requests.stop();
        self.shared.stop();
        if let Some(writer) = self.writer.take() {
            // This cannot fail, because a panic in the writer aborts the process.
            let _ = writer.join();
        }
        if let Some(reader) = self.reader.take() {
            reader.join();
        }
    }
}

/// The state that the node's thread and the writer share.
pub(super) struct LocationIndex {
    pub index: SlotIndex<FrameLocation>,
    /// The values of the queued records, in log order.
    pub waiting: std::collections::VecDeque<(LogPosition, Arc<Entry<Bytes>>)>,
}

impl LocationIndex {
    /// Indexes an appended record.
    #[inline]
    pub(super) fn index_queued(&mut self, position: LogPosition, record: &Record<Bytes>) {
        let LocationIndex { index, waiting } = self;
        index.apply(record, |entry| {
            waiting.push_back((position, entry.clone()));
            FrameLocation::waiting(position)
        });
    }

    /// Updates the index after a queued record has been written to disk. The record is at the log
    /// position `position`, and holds a value for `slot`.
    #[inline]
    pub(super) fn mark_durable(
        &mut self,
        slot: Slot,
        position: LogPosition,
        location: FrameLocation,
    ) {
        // A record that the index ignored when it was appended is not in `waiting`.
        if self.waiting.pop_front_if(|(first, _)| *first == position).is_none() {
            return;
        }
        // Leave the index unchanged if a later record for the slot has superseded this record.
        if let Some(current) = self.index.get_mut(slot)
            && *current == FrameLocation::waiting(position)
        {
            *current = location;
        }
    }

    /// Locates the chosen values of `first..=last`. Stops after `count_max` values or at the first
    /// slot that is not available.
    pub(super) fn look_up(&self, first: Slot, last: Slot, count_max: usize) -> Vec<EntrySource> {
        let mut found = Vec::new();
        let mut slot = first;
        while slot <= last && found.len() < count_max {
            let Some(location) = self.index.get_chosen(slot) else { break };
            found.push(match location.position() {
                Some(position) => {
                    let at = self.waiting.binary_search_by_key(&position, |(it, _)| *it);
                    let at = at.expect("an unwritten record is still in memory");
                    EntrySource::Waiting(self.waiting[at].1.clone())
                }
                None => EntrySource::OnDisk(*location),
            });
            slot = slot.next();
        }
        found
    }
}
