//! The log on disk: a directory of segment files that one process owns.
//!
//! ```text
//! <directory>/LOCK                       held while open, names the process
//! <directory>/00000000000000000001.log   segments; see `segment` for what is in them
//! <directory>/spare                      the next segment, while it is prepared
//! ```
//! [`DiskLog`] is the handle of the node's thread. It waits for the disk only in [`Log::read`],
//! which is used at startup. The other parts are [`Writer`] and [`Reader`]: [`open`] gives each a
//! thread of its own, and [`open_stepped`] leaves them to the caller. Appended records that are not
//! yet written stay readable from memory.
//!
//! Segments whose entries are in snapshots are deleted; see `retention`.
//!
//! * Files: `segment` is their layout, `segment_reader` reads one, `spare` prepares the next, and
//!   `recovery` replays them all at startup.
//! * Writing: `queue` holds appended records, [`writer`] writes them, and `thread` runs the writer.
//! * Reading: `index` locates a slot's value, `entries` reads it, and [`reader`] serves peers at
//!   the rate that `reader_pace` sets.
//! * [`memory`] is a log without a disk, for tests.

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
use super::{Log, LogDamage, LogError, LogEvent, LogOwner, watched_reader};
use crate::files::file_lock::FileLock;
use crate::files::pod::is_in_pod;
use crate::paxos::ballot::Slot;
use crate::paxos::effects::LogRead;
use crate::paxos::message::Entry;
use crate::paxos::record::{LogPosition, Record, Recovered};
use crate::telemetry::metrics::LogMetrics;
use crate::telemetry::watchdog::Beat;
use bytes::Bytes;
use entries::Entries;
use index::SlotIndex;
use queue::Shared;
use reader::{Reader, ReaderThread, Requests};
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

/// A segment's length by default: a new one every 40,000 writes of 256 bytes. The log takes up to
/// three segments more than it needs, and a start reads two of them.
const SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

/// Offsets are kept in 32 bits, and a segment's tail is read whole when it is checked.
const SEGMENT_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// Once this much waits to be written, the node should accept no more proposals. It is two seconds'
/// worth for a slow disk (30 MB/s), which is beyond any election timeout: another leader answers
/// requests that wait longer.
const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;

const LOCK_NAME: &str = "LOCK";

/// Only the node's user may enter the directory.
const DIRECTORY_MODE: u32 = 0o700;

/// Group and others may not write.
const EXPOSED_MODE: u32 = 0o022;

/// What the kubelet makes of the directory for a pod's `fsGroup`. Only that pod sees the volume.
const SHARED_IN_POD_MODE: u32 = 0o2770;

/// The settings of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogSettings {
    /// The length of new segments, in bytes: a multiple of 32, from 8 KiB to 1 GiB. It bounds the
    /// size of a record; what the store allows needs 4 MiB.
    pub segment_bytes: u64,
}

impl Default for LogSettings {
    fn default() -> LogSettings {
        LogSettings { segment_bytes: SEGMENT_BYTES }
    }
}

/// Where a value is, in eight bytes: the position of its record while that waits to be written,
/// then the segment and the offset of its frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameLocation(u64);

impl FrameLocation {
    const WAITING: u64 = 1 << 63;

    pub(super) fn waiting(position: LogPosition) -> FrameLocation {
        assert!(position.0 < FrameLocation::WAITING, "2⁶³ records are never written");
        FrameLocation(position.0 | FrameLocation::WAITING)
    }

    pub(super) fn on_disk(segment: u64, offset: u64) -> FrameLocation {
        assert!(segment < 1 << 31 && offset < 1 << 32, "a log has under 2³¹ segments of 1 GiB");
        FrameLocation(segment << 32 | offset)
    }

    /// The segment number and offset of a record that was written.
    pub(super) fn in_file(self) -> (u64, u64) {
        (self.0 >> 32, self.0 & u64::from(u32::MAX))
    }

    fn position(self) -> Option<LogPosition> {
        (self.0 & FrameLocation::WAITING != 0)
            .then_some(LogPosition(self.0 & !FrameLocation::WAITING))
    }
}

/// The log of one node. Dropping it writes what waits, then ends.
pub struct DiskLog {
    shared: Arc<Shared>,
    /// The position of the next record.
    end: LogPosition,
    /// For reads that may wait for the disk.
    entries: Entries,
    /// For reads that must not wait for the disk.
    requests: Arc<Requests>,
    /// Each reader gets a copy.
    scrub: LogScrub,
    /// None if the caller steps the writer.
    writer: Option<JoinHandle<()>>,
    /// None if the caller steps the reader.
    reader: Option<ReaderThread>,
    /// Held, never read.
    _lock: Option<FileLock>,
}

/// Opens the log in `directory`, which is created if missing, and replays it. Writes are counted in
/// `metrics`; `beat` is the writer's (see [`super::watched`]); `on_event` is called from the log's
/// thread and must not wait.
///
/// # Errors
/// When the directory is in use, another node's, open to other users, damaged, or cannot be read or
/// written.
pub fn open(
    directory: &Path,
    owner: LogOwner,
    metrics: LogMetrics,
    beat: Beat,
    on_event: impl Fn(LogEvent) + Send + Sync + 'static,
) -> Result<(DiskLog, Recovered<Bytes>), LogError> {
    open_with(directory, owner, LogSettings::default(), Arc::new(Kernel), metrics, beat, on_event)
}

/// As [`open`], with the caller's settings and file system.
///
/// # Errors
/// As [`open`].
///
/// # Panics
/// When the settings are out of range.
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
        let (action, path) = ("start a thread for", directory.to_owned());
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

/// As [`open_with`], but nothing is written unless the caller lets the writer take its steps, and
/// nothing is read for peers unless the reader does (see [`DiskLog::reader`]). The directory must
/// exist, and only the caller may use it: it is neither created nor locked.
///
/// # Errors
/// When the directory is another node's, damaged, or cannot be read or written.
///
/// # Panics
/// When the settings are out of range.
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
    let shared = Arc::new(Shared::new(index, metrics, beat));
    let files = Arc::clone(&storage);
    let writer =
        Writer::new(Arc::clone(&shared), directory, segment, retention, end, settings, files);
    let entries = Entries::new(Arc::clone(&shared), directory, Arc::clone(&storage));
    let scrub = LogScrub::new(Arc::clone(&shared), directory.to_owned(), owner, storage);
    let (requests, _lock) = (Arc::default(), None);
    let log = DiskLog { shared, end, entries, requests, scrub, writer: None, reader: None, _lock };
    Ok((log, writer, recovered))
}

fn check_name(owner: &LogOwner) -> Result<(), LogError> {
    let (bytes, bytes_max) = (owner.cluster_name.len(), NAME_BYTES_MAX);
    if bytes > bytes_max {
        return Err(LogError::NameTooLong { bytes, bytes_max });
    }
    Ok(())
}

pub(super) fn prepare_directory(directory: &Path) -> Result<(), LogError> {
    let failed = |action| move |source| LogError::Io { action, path: directory.to_owned(), source };
    if !directory.exists() {
        let mut builder = DirBuilder::new();
        builder.recursive(true).mode(DIRECTORY_MODE).create(directory).map_err(failed("create"))?;
        if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            let synced = File::open(parent).and_then(|parent| parent.sync_all());
            synced.map_err(failed("make durable"))?;
        }
    }
    let permissions = std::fs::metadata(directory).map_err(failed("inspect"))?.permissions();
    let mode = permissions.mode() & 0o777;
    let is_of_pod = permissions.mode() & 0o7777 == SHARED_IN_POD_MODE && is_in_pod();
    if mode & EXPOSED_MODE != 0 && !is_of_pod {
        return Err(LogError::Exposed { path: directory.to_owned(), mode });
    }
    Ok(())
}

/// Reads a log that no process uses. Changes nothing, not even a tail that a crash tore.
///
/// # Errors
/// When a process uses the log, and as [`open`].
pub fn survey(directory: &Path, owner: &LogOwner) -> Result<Recovered<Bytes>, LogError> {
    if is_in_use(directory) {
        return Err(LogError::InUse { path: directory.to_owned(), holder: None });
    }
    scan(directory, owner, &mut |_| {})
}

/// Reads a log, also one that is in use, and changes nothing.
pub(crate) fn scan(
    directory: &Path,
    owner: &LogOwner,
    visit: Visit<'_>,
) -> Result<Recovered<Bytes>, LogError> {
    let (replayed, _last) = read(directory, owner, &Kernel, visit)?;
    Ok(replayed.recovered)
}

/// Whether a log was begun in this directory. A directory that cannot be examined counts as a log.
pub fn exists(directory: &Path) -> bool {
    match std::fs::read_dir(directory) {
        Ok(entries) => entries.flatten().any(|entry| is_segment(&entry.file_name())),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

/// Whether a process has the log in this directory open. A killed process may hold it briefly after
/// it has disappeared, until the kernel finishes its last write.
pub fn is_in_use(directory: &Path) -> bool {
    let lock = File::open(directory.join(LOCK_NAME)).and_then(FileLock::try_new);
    lock.is_ok_and(|free| free.is_none())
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
        // Only for the message, which is also correct without the process id.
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
        self.shared.has_room()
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
}

/// Where a slot's value was found.
pub(super) enum Found {
    /// In the queue, not yet written.
    Waiting(Arc<Entry<Bytes>>),
    /// In a segment file.
    OnDisk(FrameLocation),
}

impl DiskLog {
    /// How many records were ever appended.
    pub fn end(&self) -> LogPosition {
        self.end
    }

    /// A reader for peers, for a caller that steps it.
    pub fn reader(&self) -> Reader {
        Reader::new(self.entries.again(), Arc::clone(&self.requests), self.scrub.again())
    }
}

impl Drop for DiskLog {
    fn drop(&mut self) {
        self.requests.stop();
        self.shared.stop();
        if let Some(writer) = self.writer.take() {
            // A panic of the writer has ended the process already.
            let _ = writer.join();
        }
        if let Some(reader) = self.reader.take() {
            reader.end();
        }
    }
}

/// The state that the node's thread and the writer share.
pub(super) struct Books {
    pub index: SlotIndex<FrameLocation>,
    /// Values of records that wait to be written, in the order in which they will be.
    pub waiting: std::collections::VecDeque<(LogPosition, Arc<Entry<Bytes>>)>,
}

impl Books {
    /// Indexes an appended record.
    pub(super) fn hand_over(&mut self, position: LogPosition, record: &Record<Bytes>) {
        let Books { index, waiting } = self;
        index.note(record, |entry| {
            waiting.push_back((position, entry.clone()));
            FrameLocation::waiting(position)
        });
    }

    /// Notes that the record of `slot` at `position` is in a file now.
    pub(super) fn settle(&mut self, slot: Slot, position: LogPosition, place: FrameLocation) {
        if self.waiting.pop_front_if(|(first, _)| *first == position).is_none() {
            return;
        }
        // A later record of the slot may have taken its place meanwhile.
        if let Some(current) = self.index.get_mut(slot)
            && *current == FrameLocation::waiting(position)
        {
            *current = place;
        }
    }

    /// Where the chosen values of `first..=last` are, up to `count_max` of them, without gaps.
    pub(super) fn look_up(&self, first: Slot, last: Slot, count_max: usize) -> Vec<Found> {
        let mut found = Vec::new();
        let mut slot = first;
        while slot <= last && found.len() < count_max {
            let Some(place) = self.index.get_chosen(slot) else { break };
            found.push(match place.position() {
                Some(position) => {
                    let at = self.waiting.binary_search_by_key(&position, |(it, _)| *it);
                    let at = at.expect("what is not in a file waits in memory");
                    Found::Waiting(self.waiting[at].1.clone())
                }
                None => Found::OnDisk(*place),
            });
            slot = slot.next();
        }
        found
    }
}
