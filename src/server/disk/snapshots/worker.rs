//! The snapshot worker, which writes this node's snapshots, reads them for peers, and receives
//! snapshots from peers. It serves these three tasks round-robin, in steps of about 1 MiB or less.
//!
//! Like [`crate::disk::log::writer`], the worker is driven by its caller. [`SnapshotWorker::step`]
//! is called by a thread in production, and by the simulator in tests.
//!
//! An I/O error is not fatal: the worker just abandons the unfinished file. That is safe because
//! the log is truncated only after a snapshot is complete and durable.
//!
//! Each chunk is synced before the next is written. When the log syncs to the same disk, it
//! therefore waits for at most one chunk of snapshot data.
//!
//! A snapshot consists of a *head* (metadata) and the store's *rows*. The head alone is enough for
//! a node to start and vote.

use super::checksums;
use super::file::{Encoder, bytes_min};
use super::folder::{DISCARDED, RECEIVED, SnapshotFolder, WRITTEN, failed};
use super::pace::{Pace, Pacer};
use super::queue::SnapshotQueue;
use super::reader::{SnapshotError, SnapshotReader};
use super::sender::SnapshotSender;
use super::set_aside::{self, SetAsideRequest, SetAsideWriter};
use super::store_notes::StoreNotes;
use super::{
    Loaded, PIECE_BYTES, RebuildStep, Snapshot, SnapshotEvent, SnapshotHead, SnapshotPiece,
};
use crate::disk::files::{Handle, is_out_of_space};
use crate::disk::scrub::STEP_PAUSE;
use crate::telemetry::throttle::throttled;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_interface::log::{error, warn};
use std::sync::Arc;
use std::time::Duration;

/// How long a partly received snapshot is kept after its last chunk arrived. After such a long
/// pause, the node has probably caught up by other means and abandoned the transfer.
const TRANSFER_PAUSE_MAX: Duration = Duration::from_secs(600);

/// The delay before the worker retries a snapshot that it could not write, most likely because the
/// disk was full. There is no retry if a newer snapshot is requested first.
///
/// The node reports itself as degraded until a snapshot succeeds. Without retries that could last
/// for days, because a cluster with few writes rarely takes snapshots.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A snapshot of at least this size frees its rows as they are written, to save memory. It
/// therefore cannot be retried. To make a failure unlikely, its disk space is preallocated. If the
/// write fails anyway, the node has to wait until the next snapshot is taken.
const RESERVED_FROM_BYTES: u64 = 64 << 20;

/// Performs the background file I/O for a node's snapshots.
pub struct SnapshotWorker {
    requests: Arc<SnapshotQueue>,
    folder: SnapshotFolder,
    sender: SnapshotSender,
    /// The task that the last step served, as an index into the result of
    /// [`SnapshotQueue::waiting`].
    task: usize,
    writing: Option<Writing>,
    /// The newest snapshot, if it could not be written, and the time of the failure.
    failed: Option<(Snapshot, Duration)>,
    receiving: Option<Receiving>,
    setting_aside: Option<SetAsideWriter>,
    /// The slot of the last snapshot received. Late duplicates of its chunks are ignored.
    received: Option<Slot>,
    /// The chunk size for writing and sending snapshots.
    part_bytes: usize,
    /// Whether the node is rebuilding its store. See [`RebuildStep`].
    is_rebuilding: bool,
    /// Notes that could not be written to disk. Each step retries the write. The notes record
    /// whether this node's store was copied from a peer, and which peers have a different store.
    unwritten_notes: Option<StoreNotes>,
    /// Whether `sender` failed to refresh its recorded sizes of the snapshot files. Each step
    /// retries the refresh.
    are_sizes_outdated: bool,
    /// A [`RebuildStep::LoadOwn`] that failed with a retryable error, and the time of the failure.
    postponed_load: Option<(RebuildStep, Duration)>,
}

/// A snapshot that is being written.
pub(crate) struct Writing {
    head: SnapshotHead,
    /// The snapshot, kept so that it can be retried. It is dropped early if it is large (see
    /// [`RESERVED_FROM_BYTES`]).
    snapshot: Option<Snapshot>,
    encoder: Encoder,
    /// The file's temporary name.
    name: &'static str,
    file: Option<Arc<dyn Handle>>,
    /// The bytes written so far.
    bytes: u64,
    begun: Duration,
    /// Whether a snapshot file for this slot already exists.
    replaces: bool,
    /// The number of unwritten bytes in the encoder's current chunk.
    left: usize,
    pacer: Pacer,
    pace: Pace,
}

impl Writing {
    pub(crate) fn new(
        snapshot: Snapshot,
        part_bytes: usize,
        name: &'static str,
        begun: Duration,
    ) -> Writing {
        let head = snapshot.head.clone();
        let encoder = Encoder::new(snapshot.clone(), part_bytes);
        let snapshot = Some(snapshot);
        Writing {
            head,
            snapshot,
            encoder,
            name,
            file: None,
            bytes: 0,
            begun,
            replaces: false,
            left: 0,
            pacer: Pacer::new(begun),
            pace: Pace::Hurried,
        }
    }

    /// Writes the next chunk. Once all chunks are written, renames the file into place and returns
    /// `true`.
    pub(crate) fn step(&mut self, folder: &SnapshotFolder) -> Result<bool, SnapshotError> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(folder.create(self.name)?),
        };
        let store = self.snapshot.as_ref().and_then(|snapshot| snapshot.store.as_ref());
        if let Some(bytes @ RESERVED_FROM_BYTES..) = store.map(bytes_min) {
            file.allocate(bytes)
                .map_err(failed("allocate disk space for", &folder.directory.join(self.name)))?;
            // Drop the copy that is kept for a retry, but only if the disk space was really
            // allocated. Some file systems cannot preallocate.
            self.snapshot.take_if(|_| file.length().is_ok_and(|length| length >= bytes));
        }
        if self.left == 0 {
            let Some(part) = self.encoder.next() else {
                checksums::write(folder, &self.head)?;
                folder.commit(self.name, self.head.point.slot, self.replaces)?;
                return Ok(true);
            };
            self.left = part.len();
        }
        let part = self.encoder.part();
        let unwritten = &part[part.len() - self.left..];
        let bytes = &unwritten[..self.left.min(self.pace.write_bytes())];
        write(folder, self.name, &**file, bytes, self.bytes)?;
        self.left -= bytes.len();
        self.bytes += bytes.len() as u64;
        Ok(false)
    }
}

/// Replaces a snapshot with a file that contains only `head`. Returns the new file's length.
pub(super) fn write_head(
    folder: &SnapshotFolder,
    head: SnapshotHead,
    part_bytes: usize,
) -> Result<u64, SnapshotError> {
    let writing = Writing::new(Snapshot { head, store: None }, part_bytes, WRITTEN, Duration::ZERO);
    let mut writing = Writing { replaces: true, ..writing };
    while !writing.step(folder)? {}
    Ok(writing.bytes)
}

/// A peer's snapshot that is being received.
struct Receiving {
    slot: Slot,
    file_bytes: u64,
    /// The offset of the first missing byte.
    next: u64,
    /// When the last chunk arrived.
    since: Duration,
    file: Arc<dyn Handle>,
    reader: SnapshotReader,
    entry_checksums: Bytes,
}

impl Receiving {
    fn new(
        folder: &SnapshotFolder,
        slot: Slot,
        file_bytes: u64,
        entry_checksums: Bytes,
        since: Duration,
    ) -> Result<Receiving, SnapshotError> {
        let path = folder.directory.join(RECEIVED);
        let file = folder.create(RECEIVED)?;
        if folder.keeps_store {
            // Preallocate the file, so that a full disk is detected at the start of the transfer.
            file.allocate(file_bytes).map_err(failed("allocate disk space for", &path))?;
        }
        let reader = folder.reader(path, slot, Arc::clone(&file), file_bytes);
        Ok(Receiving { slot, file_bytes, next: 0, since, file, reader, entry_checksums })
    }

    /// Writes the next chunk and loads its rows. Returns `true` if this node needs no more chunks.
    fn add(
        &mut self,
        folder: &SnapshotFolder,
        bytes: &[u8],
        pace: Pace,
    ) -> Result<bool, SnapshotError> {
        if bytes.len() as u64 > self.file_bytes - self.next {
            return Err(refused(folder, self.next, "a chunk extends past the end of the file"));
        }
        for bytes in bytes.chunks(pace.write_bytes()) {
            write(folder, RECEIVED, &*self.file, bytes, self.next)?;
            self.next += bytes.len() as u64;
        }
        Ok(self.reader.read_up_to(self.next)? || self.next == self.file_bytes)
    }
}

/// Returns the error for an unusable snapshot from a peer.
fn refused(folder: &SnapshotFolder, offset: u64, why: &str) -> SnapshotError {
    SnapshotError::Corrupt { path: folder.directory.join(RECEIVED), offset, why: why.to_owned() }
}

/// Writes a part of a file and makes it durable.
fn write(
    folder: &SnapshotFolder,
    name: &str,
    file: &dyn Handle,
    bytes: &[u8],
    offset: u64,
) -> Result<(), SnapshotError> {
    let path = folder.directory.join(name);
    file.write(bytes, offset).map_err(failed("write to", &path))?;
    if planted!(SnapshotNotSynced) {
        return Ok(());
    }
    file.sync().map_err(failed("sync", &path))
}

impl SnapshotWorker {
    pub(crate) fn new(
        requests: Arc<SnapshotQueue>,
        folder: SnapshotFolder,
    ) -> Result<SnapshotWorker, SnapshotError> {
        folder.remove_unfinished(WRITTEN);
        folder.remove_unfinished(RECEIVED);
        let sender = SnapshotSender::new(folder.clone())?;
        Ok(SnapshotWorker {
            requests,
            folder,
            sender,
            task: 0,
            writing: None,
            failed: None,
            receiving: None,
            setting_aside: None,
            received: None,
            part_bytes: PIECE_BYTES,
            is_rebuilding: false,
            unwritten_notes: None,
            are_sizes_outdated: false,
            postponed_load: None,
        })
    }

    /// Sets the chunk size for writing and sending snapshots, instead of [`PIECE_BYTES`]. Nodes
    /// only produce identical files if they use the same size.
    pub fn with_parts_of(self, part_bytes: usize) -> SnapshotWorker {
        SnapshotWorker { part_bytes, ..self }
    }

    /// Returns whether the worker has work to do.
    pub fn is_wanted(&self) -> bool {
        let is_busy = self.is_writing() || self.setting_aside.is_some();
        is_busy || self.sender.is_checking() || !self.requests.is_idle()
    }

    /// Returns whether this node is writing its own snapshot.
    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Returns how long to pause after a step that lasted `took`, or `None` if no snapshot is being
    /// written or verified.
    pub(crate) fn pause(&self, took: Duration) -> Option<Duration> {
        if self.setting_aside.is_some() {
            return Some(Pace::Hurried.pause(took));
        }
        if !self.is_writing() && self.sender.is_scrubbing() && self.requests.is_idle() {
            return Some(STEP_PAUSE);
        }
        let checking = self.sender.is_checking().then_some(Pace::Hurried);
        let pace = self.writing.as_ref().map(|writing| writing.pace).or(checking);
        pace.map(|pace| pace.pause(took))
    }

    /// Performs the next step and returns the resulting event, if any. `now` must come from a
    /// monotonic clock.
    pub fn step(&mut self, now: Duration) -> Option<SnapshotEvent> {
        if self.requests.take_files_changed() || self.are_sizes_outdated {
            self.are_sizes_outdated = !self.sender.refresh_sizes();
        }
        if let Some(step) = self.requests.next_rebuild_step() {
            self.postponed_load = None;
            return self.rebuild(step, now);
        }
        if let Some((step, _)) = self.postponed_load.take_if(|(_, at)| now >= *at + RETRY_AFTER) {
            return self.rebuild(step, now);
        }

        match self.requests.next_set_aside() {
            Some(SetAsideRequest::Write(snapshot, time)) => {
                self.setting_aside = Some(SetAsideWriter::new(*snapshot, time));
            }
            Some(SetAsideRequest::Remove) => set_aside::remove(&self.folder),
            None => {}
        }
        // The node cannot catch up until the copy is complete, so the copy goes first.
        if let Some(writer) = self.setting_aside.take() {
            return self.set_aside(writer);
        }

        if let Some(slot) = self.requests.next_rejected() {
            self.received = None;
            self.sender.remove_between(slot.previous(), slot);
        }
        if let Err(error) = self.write_notes() {
            throttled!(warn, %error, "could not write the store's metadata; will retry");
        }
        self.remove_old(now);
        self.sender.scrub(now);
        self.give_up_transfer(now);

        // The three tasks, by index: 0 writes a snapshot, 1 reads or verifies one, and 2 receives
        // one.
        let mut has_work = self.requests.waiting();
        let is_due = |(_, when): &(Snapshot, Duration)| now >= *when + RETRY_AFTER;
        has_work[0] |= self.is_writing() || self.failed.as_ref().is_some_and(is_due);
        // Postpone verification while a new snapshot is being written, because the new snapshot may
        // replace the file that is to be verified.
        has_work[1] |= self.sender.is_checking() && !self.is_writing();
        let tasks = (1..=has_work.len()).map(|ahead| (self.task + ahead) % has_work.len());
        self.task = tasks.into_iter().find(|task| has_work[*task])?;
        match self.task {
            0 => self.write(now),
            1 => self.read(now),
            _ => self.receive(now),
        }
    }

    /// Writes the next part of the copy of the log and store.
    fn set_aside(&mut self, mut writer: SetAsideWriter) -> Option<SnapshotEvent> {
        let result = match writer.step(&self.folder) {
            Ok(false) => {
                self.setting_aside = Some(writer);
                return None;
            }
            Ok(true) => Ok(()),
            Err(error) if self.make_space_after(&error) => {
                error!(%error, "no space to set the log and store aside; keeping no copy");
                Ok(())
            }
            Err(error) => Err(error.to_string()),
        };
        Some(SnapshotEvent::SetAside(result))
    }

    /// Returns whether the error means that the disk is full. If so, deletes the files that are
    /// kept only for an operator.
    fn make_space_after(&self, error: &SnapshotError) -> bool {
        let is_full = matches!(error, SnapshotError::Io { source, .. } if is_out_of_space(source));
        if is_full {
            self.folder.remove_unfinished(DISCARDED);
            set_aside::remove(&self.folder);
        }
        is_full
    }

    fn write_notes(&mut self) -> Result<(), SnapshotError> {
        let earlier = self.unwritten_notes.take();
        let Some(notes) = self.requests.next_notes().or(earlier) else { return Ok(()) };
        notes.write(&self.folder).inspect_err(|_| self.unwritten_notes = Some(notes))
    }

    fn rebuild(&mut self, step: RebuildStep, now: Duration) -> Option<SnapshotEvent> {
        self.is_rebuilding =
            matches!(step, RebuildStep::Begin { .. } | RebuildStep::LoadOwn { .. });
        self.folder.keeps_store = step != RebuildStep::Cancel;
        match step {
            RebuildStep::Begin { was_damaged } => {
                self.writing = None;
                self.failed = None;
                self.receiving = None;
                self.received = None;
                drop(self.requests.next_snapshot());
                while self.requests.next_chunk().is_some() {}
                self.folder.remove_unfinished(RECEIVED);
                if was_damaged && let Err(error) = self.drop_rows() {
                    // A snapshot of the damaged store remains on disk, and a restart may load it.
                    // This is tolerable, because the node detects the damage again when it compares
                    // its store's digest with those of its peers.
                    warn!(%error, "a snapshot of the damaged store remains on disk");
                }
                self.folder.remove_unfinished(WRITTEN);
                return Some(SnapshotEvent::Cleared);
            }
            RebuildStep::Done { base, applied } => {
                self.sender.remove_between(base, applied);
                if let Err(error) = self.folder.storage.sync_directory(&self.folder.directory) {
                    warn!(%error, "sync failed; a power loss may cause another store \
                        rebuild");
                }
            }
            RebuildStep::LoadOwn { from } => {
                // Cancel any transfer from a peer. Otherwise the received rows and the rows loaded
                // below would be in memory at the same time.
                if self.receiving.take().is_some() {
                    self.folder.remove_unfinished(RECEIVED);
                }
                match self.load_own(from) {
                    Ok(loaded) => return loaded.map(Box::new).map(SnapshotEvent::Loaded),
                    Err(error) => {
                        warn!(%error, "cannot load a snapshot now; retrying later");
                        self.postponed_load = Some((step, now));
                    }
                }
            }
            RebuildStep::Cancel => {}
        }
        None
    }

    /// Loads the newest valid snapshot that has rows and includes the slot `from`. Fails only with
    /// an I/O error that is worth retrying, such as a lack of file descriptors.
    fn load_own(&self, from: Slot) -> Result<Option<Loaded>, SnapshotError> {
        for slot in self.sender.slots().rev().take_while(|slot| *slot >= from) {
            match self.folder.load(slot) {
                Ok(loaded) if loaded.store.is_some() => return Ok(Some(loaded)),
                Ok(_) => {}
                Err(error) if error.is_obstacle() => return Err(error),
                Err(error) => {
                    error!(%error, "cannot rebuild the store; it needs a peer's copy or a restart");
                }
            }
        }
        Ok(None)
    }

    /// Reduces each snapshot to its head.
    fn drop_rows(&mut self) -> Result<(), SnapshotError> {
        let heads = self.folder.heads_only();
        if let Some(newest) = self.sender.slots().next_back() {
            self.folder.keep_for_inspection(newest);
        }
        for slot in heads.slots()?.into_iter().rev() {
            let bytes = write_head(&heads, heads.load(slot)?.head, self.part_bytes)?;
            self.sender.add(slot, bytes);
        }
        Ok(())
    }

    /// Writes the next part of a snapshot.
    fn write(&mut self, now: Duration) -> Option<SnapshotEvent> {
        let mut writing = match self.writing.take() {
            Some(writing) => writing,
            None => {
                let failed = self.failed.take().map(|(snapshot, _)| snapshot);
                let snapshot = self.requests.next_snapshot().or(failed)?;
                let replaces = self.sender.slots().any(|slot| slot == snapshot.head.point.slot);
                Writing { replaces, ..Writing::new(snapshot, self.part_bytes, WRITTEN, now) }
            }
        };
        let slot = writing.head.point.slot;
        writing.pace = writing.pacer.pace(writing.bytes, self.requests.logged(), now);
        match writing.step(&self.folder) {
            Ok(false) => {
                self.writing = Some(writing);
                None
            }
            Ok(true) => {
                let Writing { encoder, bytes, begun, .. } = &writing;
                let digest = encoder.digest();
                let bytes = *bytes;
                let took = now.saturating_sub(*begun);
                self.sender.add(slot, bytes);
                Some(SnapshotEvent::Taken { slot, digest, bytes, took })
            }
            Err(error) => {
                self.folder.remove_unfinished(WRITTEN);
                self.make_space_after(&error);
                self.failed = writing.snapshot.map(|snapshot| (snapshot, now));
                Some(SnapshotEvent::Failed { slot, why: error.to_string() })
            }
        }
    }

    /// Reads a chunk for a peer. If there is no request, continues verifying a file instead.
    fn read(&mut self, now: Duration) -> Option<SnapshotEvent> {
        match self.requests.next_chunk_request() {
            Some(wanted) => Some(self.sender.read(wanted, self.part_bytes, now)),
            None => self.sender.check(now),
        }
    }

    /// Processes the next chunk received from a peer.
    fn receive(&mut self, now: Duration) -> Option<SnapshotEvent> {
        let chunk = self.requests.next_chunk()?;
        let slot = chunk.slot;
        // The node is fetching a peer's snapshot instead of waiting for its own.
        self.postponed_load = None;
        let taken = self.store_chunk(chunk, now);
        Some(taken.unwrap_or_else(|error| {
            self.receiving = None;
            self.folder.remove_unfinished(RECEIVED);
            self.make_space_after(&error);
            SnapshotEvent::Refused { slot, why: error.to_string() }
        }))
    }

    fn store_chunk(
        &mut self,
        chunk: SnapshotPiece,
        now: Duration,
    ) -> Result<SnapshotEvent, SnapshotError> {
        let SnapshotPiece { slot, file_bytes, offset, bytes, entry_checksums } = chunk;
        if self.received == Some(slot) {
            return Ok(SnapshotEvent::Received { slot, next: file_bytes });
        }
        let is_same =
            |receiving: &Receiving| (receiving.slot, receiving.file_bytes) == (slot, file_bytes);
        let mut receiving = match self.receiving.take() {
            Some(receiving) if is_same(&receiving) => receiving,
            _ if offset == 0 => {
                Receiving::new(&self.folder, slot, file_bytes, entry_checksums, now)?
            }
            // The chunk is from the middle of an unknown file, so ask for the file from its start.
            other => {
                self.receiving = other;
                return Ok(SnapshotEvent::Received { slot, next: 0 });
            }
        };
        receiving.since = now;
        // Small writes are the default. If more chunks are already queued, the disk is not keeping
        // up, so switch to large writes.
        let [_, _, has_more_chunks] = self.requests.waiting();
        let pace = if has_more_chunks { Pace::Hurried } else { Pace::Steady };
        if offset != receiving.next || !receiving.add(&self.folder, &bytes, pace)? {
            let next = receiving.next;
            self.receiving = Some(receiving);
            return Ok(SnapshotEvent::Received { slot, next });
        }
        let loaded = self.finish(receiving, now)?;
        self.received = Some(slot);
        Ok(SnapshotEvent::Loaded(Box::new(loaded)))
    }

    /// Installs a peer's snapshot as this node's own, once all needed parts have arrived.
    fn finish(&mut self, receiving: Receiving, now: Duration) -> Result<Loaded, SnapshotError> {
        let Receiving { slot, file_bytes, reader, entry_checksums, .. } = receiving;
        let mut loaded = reader.finish()?.loaded;
        loaded.head.entry_checksums = entry_checksums;
        if self.folder.keeps_store {
            if loaded.store.is_none() {
                return Err(refused(&self.folder, 0, "it comes from a node that stores no data"));
            }
            // The notes record that this store was copied from a peer. Write them before installing
            // the snapshot, so that a crash cannot leave the snapshot without that record.
            self.write_notes()?;
            checksums::write(&self.folder, &loaded.head)?;
            self.folder.commit(RECEIVED, slot, self.is_rebuilding)?;
            self.sender.add(slot, file_bytes);
        } else {
            // Only the start of the peer's file has arrived, so write a complete file with just the
            // head.
            let snapshot = Snapshot { head: loaded.head.clone(), store: None };
            let mut writing = Writing::new(snapshot, self.part_bytes, RECEIVED, now);
            while !writing.step(&self.folder)? {}
            self.sender.add(slot, writing.bytes);
        }
        Ok(loaded)
    }

    /// Frees the disk space and memory of a transfer that has stalled.
    fn give_up_transfer(&mut self, now: Duration) {
        let is_over = |receiving: &mut Receiving| now > receiving.since + TRANSFER_PAUSE_MAX;
        if self.receiving.take_if(is_over).is_some() {
            self.folder.remove_unfinished(RECEIVED);
        }
    }

    /// Removes the snapshots that neither the log nor a peer needs.
    fn remove_old(&mut self, now: Duration) {
        let needed = self.requests.needed();
        // Do not retry a failed snapshot if a newer snapshot from a peer has been installed since.
        self.failed.take_if(|(failed, _)| failed.head.point.slot < needed);
        if !self.is_rebuilding {
            self.sender.remove_before(needed, now);
        }
    }
}
