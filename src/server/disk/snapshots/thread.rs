//! A node's snapshots on disk, and the thread that works on them.

use super::checksums;
use super::folder::SnapshotFolder;
use super::queue::SnapshotQueue;
use super::reader::SnapshotError;
use super::set_aside::{self, SetAsideRequest};
use super::store_notes::StoreNotes;
use super::worker::SnapshotWorker;
use super::{Loaded, PieceWanted, RebuildStep, Snapshot, SnapshotEvent, SnapshotPiece, Snapshots};
use crate::disk::files::Storage;
use crate::disk::log::prepare_directory;
use crate::disk::log::thread::AbortOnPanic;
use crate::telemetry::watchdog::{Beat, Watched, Work};
use paxos_ssh_core::paxos::ballot::{ClusterId, Slot};
use paxos_ssh_interface::log::warn;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long one step of the worker may take before the watchdog reports a stall. This is enough
/// time to write and sync 1 MiB, and to free the in-memory view of a large store once its snapshot
/// has been written.
const STEP_MAX: Duration = Duration::from_secs(5);

/// How long shutdown waits for the current step. Unfinished files are deleted at the next startup.
const JOIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the watchdog settings for the snapshot thread.
pub fn watched() -> Watched {
    Watched {
        name: "snapshots".to_owned(),
        limit: STEP_MAX,
        next: "check the disk of the data directory (dmesg, iostat); the log grows until snapshots \
               can be written",
    }
}

/// The node's handle to its snapshots. Dropping it stops the thread.
pub struct DiskSnapshots {
    requests: Arc<SnapshotQueue>,
    folder: SnapshotFolder,
    /// The results of earlier comparisons between this node's store and its peers' stores. They are
    /// read from disk at startup.
    notes: StoreNotes,
    /// When the log and store were set aside, according to the files at startup.
    set_aside_at: Option<Duration>,
    /// The worker's thread, or `None` if the caller drives the worker.
    thread: Option<Thread>,
}

struct Thread {
    thread: JoinHandle<()>,
    /// Disconnects when the thread exits.
    ended: Receiver<()>,
}

/// Opens the snapshots in `directory`, which is created if it is missing, and starts the snapshot
/// thread. The directory has no lock of its own. The lock on the node's log keeps other processes
/// out.
///
/// `keeps_store` is whether this node stores data. `beat` is the thread's watchdog heartbeat (see
/// [`watched`]). `on_event` is called from the thread and must not block.
///
/// # Errors
/// Fails if the directory is writable by other users, or cannot be read or written.
pub fn open(
    directory: &Path,
    cluster: ClusterId,
    keeps_store: bool,
    storage: Arc<dyn Storage>,
    beat: Beat,
    on_event: impl Fn(SnapshotEvent) + Send + 'static,
) -> Result<DiskSnapshots, SnapshotError> {
    prepare_directory(directory)?;
    let (mut snapshots, worker) = open_stepped(directory, cluster, keeps_store, storage)?;
    let requests = Arc::clone(&snapshots.requests);
    let thread = Thread::start(move || run(&requests, worker, &beat, on_event));
    let path = directory.to_owned();
    let no_thread = |source| SnapshotError::Io { action: "start a thread for", path, source };
    snapshots.thread = Some(thread.map_err(no_thread)?);
    Ok(snapshots)
}

/// Like [`open`], but starts no thread. The caller must call `step` on the returned worker. The
/// directory must exist.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn open_stepped(
    directory: &Path,
    cluster: ClusterId,
    keeps_store: bool,
    storage: Arc<dyn Storage>,
) -> Result<(DiskSnapshots, SnapshotWorker), SnapshotError> {
    let folder = SnapshotFolder { directory: directory.to_owned(), cluster, keeps_store, storage };
    let requests = Arc::<SnapshotQueue>::default();
    let worker = SnapshotWorker::new(Arc::clone(&requests), folder.clone())?;
    let notes = StoreNotes::read(&folder)?;
    let set_aside_at = set_aside::time(&folder)?;
    Ok((DiskSnapshots { requests, folder, notes, set_aside_at, thread: None }, worker))
}

impl DiskSnapshots {
    /// Loads the newest valid snapshot at or below slot `up_to`, or returns `None` if there is no
    /// snapshot. This blocks on the disk, so it is only for startup.
    ///
    /// If all snapshots are damaged but the node may be able to fetch the data from another
    /// learner, this falls back to loading only the metadata of the newest snapshot.
    ///
    /// # Errors
    /// Fails if all snapshots are unusable and that fallback is not possible.
    pub fn load_newest(&self, up_to: Slot) -> Result<Option<Loaded>, SnapshotError> {
        let loaded = self.folder.load_newest(up_to);
        self.requests.files_changed();
        loaded
    }

    /// Durably removes the snapshots that are ahead of the log, that is, after `chosen`, the last
    /// slot that the log records as chosen.
    ///
    /// Such a snapshot exists if the node received it from a peer, but stopped before recording its
    /// installation in the log. Keeping it would be dangerous. If an operator forces a recovery
    /// from a lost quorum, the cluster may choose new values for the slots after `chosen`. The
    /// snapshot would still reflect the old values.
    ///
    /// # Errors
    /// Fails if the files cannot be removed.
    pub fn remove_after(&self, chosen: Slot) -> Result<(), SnapshotError> {
        self.folder.remove_after(chosen)?;
        checksums::remove_orphans(&self.folder)
    }
}

impl Snapshots for DiskSnapshots {
    fn take(&mut self, snapshot: Snapshot) {
        self.requests.push_snapshot(snapshot);
    }

    fn read_for_peer(&mut self, wanted: PieceWanted) {
        self.requests.read(wanted);
    }

    fn receive(&mut self, chunk: SnapshotPiece) {
        self.requests.receive(chunk);
    }

    fn keep_from(&mut self, slot: Slot) {
        self.requests.keep_from(slot);
    }

    fn logged(&mut self, bytes: u64) {
        self.requests.set_logged(bytes);
    }

    fn rebuild(&mut self, step: RebuildStep) {
        self.requests.rebuild(step);
    }

    fn reject(&mut self, slot: Slot) {
        self.requests.reject(slot);
    }

    fn notes(&self) -> StoreNotes {
        self.notes.clone()
    }

    fn note(&mut self, notes: StoreNotes) {
        self.requests.set_notes(notes);
    }

    fn set_aside(&mut self, request: SetAsideRequest) -> bool {
        self.requests.set_aside(request);
        true
    }

    fn set_aside_at(&self) -> Option<Duration> {
        self.set_aside_at
    }
}

impl Drop for DiskSnapshots {
    fn drop(&mut self) {
        self.requests.end();
        if let Some(thread) = self.thread.take() {
            thread.join();
        }
    }
}

impl Thread {
    fn start(work: impl FnOnce() + Send + 'static) -> io::Result<Thread> {
        let (ends, ended) = sync_channel(1);
        let thread = std::thread::Builder::new().name("snapshots".into()).spawn(move || {
            let _guard = AbortOnPanic;
            let _ends = ends;
            work();
        })?;
        Ok(Thread { thread, ended })
    }

    /// Joins the thread. Gives up after `JOIN_TIMEOUT` if the disk hangs.
    fn join(self) {
        if self.ended.recv_timeout(JOIN_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            warn!("stopping while a snapshot read or write is stuck; check the disk");
            return;
        }
        // This cannot fail, because a panic in the thread aborts the process.
        let _ = self.thread.join();
    }
}

/// Runs the worker until the node drops its `DiskSnapshots`.
fn run(
    requests: &SnapshotQueue,
    mut worker: SnapshotWorker,
    beat: &Beat,
    on_event: impl Fn(SnapshotEvent),
) {
    let clock = Instant::now();
    let mut is_running = true;
    while is_running {
        beat.busy(Work::Snapshot);
        let begun = clock.elapsed();
        if let Some(event) = worker.step(begun) {
            on_event(event);
        }
        let took = clock.elapsed() - begun;
        beat.idle();
        is_running = match worker.pause(took) {
            Some(pause) => requests.sleep(pause),
            None => requests.wait(),
        };
    }
}
