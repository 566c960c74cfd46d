//! The snapshot thread's work, as a sequence of steps: it writes this node's snapshots, reads them
//! for peers, and receives a peer's. The three take turns, and a step handles a mebibyte or less.
//!
//! As with [`crate::disk::log::writer`], the caller of [`SnapshotWorker::step`] decides when the
//! next step happens: a thread in production, the simulator in a simulation.
//!
//! An error aborts only the file that is being written: the log does not know of a snapshot before
//! it is complete and durable. Each part is synced before the next is written, so that the log's
//! own syncs never wait behind more than one.

use super::file::{Encoder, bytes_min};
use super::folder::{DISCARDED, RECEIVED, SnapshotFolder, WRITTEN, failed};
use super::pace::{Pace, Pacer};
use super::queue::Requests;
use super::reader::{SnapshotError, SnapshotReader};
use super::sender::SnapshotSender;
use super::store_notes::StoreNotes;
use super::{
    Loaded, PIECE_BYTES, RebuildStep, Snapshot, SnapshotEvent, SnapshotHead, SnapshotPiece,
};
use crate::disk::files::{Handle, is_no_room};
use crate::disk::scrub::STEP_PAUSE;
use crate::paxos::ballot::Slot;
use std::sync::Arc;
use std::time::Duration;

/// How long a partly received snapshot is kept when no more pieces arrive: the node may have caught
/// up another way. A live transfer resumes sooner.
const TRANSFER_PAUSE_MAX: Duration = Duration::from_secs(600);

/// How long after a failure the same snapshot is tried again, unless a newer one is due before. The
/// likely cause is a full disk: the node is degraded until an attempt finds room again, and a quiet
/// cluster has no newer snapshot for days.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// A snapshot of this size reserves its room first, and then releases each row that is written. If
/// it fails after that, the next one takes its place.
const RESERVED_FROM_BYTES: u64 = 64 << 20;

/// The part of the snapshots that owns the files.
pub struct SnapshotWorker {
    requests: Arc<Requests>,
    folder: SnapshotFolder,
    held: SnapshotSender,
    /// What the last step did, as an index into [`Requests::waiting`].
    turn: usize,
    writing: Option<Writing>,
    /// The newest snapshot, if it could not be written, and the time of the failure.
    failed: Option<(Snapshot, Duration)>,
    receiving: Option<Receiving>,
    /// The slot of the last snapshot received; late copies of its pieces are ignored.
    received: Option<Slot>,
    part_bytes: usize,
    /// See [`RebuildStep`].
    is_rebuilding: bool,
    /// Notes that could not be written; each step tries again.
    unwritten_notes: Option<StoreNotes>,
}

/// A snapshot that is being written.
pub(crate) struct Writing {
    slot: Slot,
    /// Kept for a retry; see [`RESERVED_FROM_BYTES`].
    snapshot: Option<Snapshot>,
    encoder: Encoder,
    name: &'static str,
    file: Option<Arc<dyn Handle>>,
    bytes: u64,
    begun: Duration,
    /// There is a snapshot of this slot already.
    replaces: bool,
    /// Bytes of the encoder's part that are not yet written.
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
        let slot = snapshot.head.point.slot;
        let encoder = Encoder::new(snapshot.clone(), part_bytes);
        let snapshot = Some(snapshot);
        Writing {
            slot,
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

    /// Writes the next bytes. After the last, the file becomes a snapshot, and the result is true.
    pub(crate) fn step(&mut self, folder: &SnapshotFolder) -> Result<bool, SnapshotError> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(folder.create(self.name)?),
        };
        let store = self.snapshot.as_ref().and_then(|snapshot| snapshot.store.as_ref());
        if let Some(bytes @ RESERVED_FROM_BYTES..) = store.map(bytes_min) {
            file.allocate(bytes)
                .map_err(failed("make room for", &folder.directory.join(self.name)))?;
            // Not every file system can reserve.
            self.snapshot.take_if(|_| file.length().is_ok_and(|length| length >= bytes));
        }
        if self.left == 0 {
            let Some(part) = self.encoder.next() else {
                folder.take_into_use(self.name, self.slot, self.replaces)?;
                return Ok(true);
            };
            self.left = part.len();
        }
        let part = self.encoder.part();
        let bytes = &part[part.len() - self.left..][..self.left.min(self.pace.write_bytes())];
        write(folder, self.name, &**file, bytes, self.bytes)?;
        self.left -= bytes.len();
        self.bytes += bytes.len() as u64;
        Ok(false)
    }
}

/// Replaces a snapshot by this head of it. Returns the length of the file.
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
    /// The first byte that is missing.
    next: u64,
    /// When a piece came last.
    since: Duration,
    file: Arc<dyn Handle>,
    reader: SnapshotReader,
}

impl Receiving {
    fn new(
        folder: &SnapshotFolder,
        slot: Slot,
        file_bytes: u64,
        since: Duration,
    ) -> Result<Receiving, SnapshotError> {
        let path = folder.directory.join(RECEIVED);
        let file = folder.create(RECEIVED)?;
        if folder.keeps_store {
            // Reserve room first, so that a full disk shows before the whole transfer.
            file.allocate(file_bytes).map_err(failed("make room for", &path))?;
        }
        let reader = folder.reader(path, slot, Arc::clone(&file), file_bytes);
        Ok(Receiving { slot, file_bytes, next: 0, since, file, reader })
    }

    /// Writes the next piece and reads the rows in it. Returns whether this node has all it needs.
    fn add(
        &mut self,
        folder: &SnapshotFolder,
        bytes: &[u8],
        pace: Pace,
    ) -> Result<bool, SnapshotError> {
        if bytes.len() as u64 > self.file_bytes - self.next {
            return Err(refused(folder, self.next, "a piece goes beyond the end of the file"));
        }
        for bytes in bytes.chunks(pace.write_bytes()) {
            write(folder, RECEIVED, &*self.file, bytes, self.next)?;
            self.next += bytes.len() as u64;
        }
        Ok(self.reader.read_up_to(self.next)? || self.next == self.file_bytes)
    }
}

/// The error for an unusable snapshot from a peer.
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
    file.sync().map_err(failed("make durable", &path))
}

impl SnapshotWorker {
    pub(crate) fn new(
        requests: Arc<Requests>,
        folder: SnapshotFolder,
    ) -> Result<SnapshotWorker, SnapshotError> {
        folder.remove_unfinished(WRITTEN);
        folder.remove_unfinished(RECEIVED);
        let held = SnapshotSender::new(folder.clone())?;
        let (writing, failed, receiving, received) = (None, None, None, None);
        let (turn, part_bytes) = (0, PIECE_BYTES);
        Ok(SnapshotWorker {
            requests,
            folder,
            held,
            turn,
            writing,
            failed,
            receiving,
            received,
            part_bytes,
            is_rebuilding: false,
            unwritten_notes: None,
        })
    }

    /// Writes and sends snapshots in parts of about this many bytes, in place of [`PIECE_BYTES`].
    /// Only nodes with the same length have equal files.
    pub fn with_parts_of(self, part_bytes: usize) -> SnapshotWorker {
        SnapshotWorker { part_bytes, ..self }
    }

    /// Whether there is something to do.
    pub fn is_wanted(&self) -> bool {
        self.is_writing() || self.held.is_checking() || !self.requests.is_idle()
    }

    /// Whether a snapshot of this node's is being written.
    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// How long to pause after a step of this duration; none unless a snapshot is being written or
    /// checked.
    pub(crate) fn pause(&self, took: Duration) -> Option<Duration> {
        if !self.is_writing() && self.held.is_scrubbing() && self.requests.is_idle() {
            return Some(STEP_PAUSE);
        }
        let checking = self.held.is_checking().then_some(Pace::Hurried);
        let pace = self.writing.as_ref().map(|writing| writing.pace).or(checking);
        pace.map(|pace| pace.pause(took))
    }

    /// Takes the next step and returns its result. `now` is read from a clock that never goes back.
    pub fn step(&mut self, now: Duration) -> Option<SnapshotEvent> {
        if self.requests.take_files_changed() {
            self.held.measure();
        }
        if let Some(step) = self.requests.next_rebuild_step() {
            return self.rebuild(step);
        }
        if let Some(slot) = self.requests.next_rejected() {
            self.received = None;
            self.held.remove_between(slot.previous(), slot);
        }
        if let Err(error) = self.write_notes() {
            tracing::debug!(%error, "the next step tries again");
        }
        self.remove_old(now);
        self.held.scrub(now);
        self.give_up_transfer(now);
        let mut has_work = self.requests.waiting();
        let is_due = |(_, when): &(Snapshot, Duration)| now >= *when + RETRY_AFTER;
        has_work[0] |= self.is_writing() || self.failed.as_ref().is_some_and(is_due);
        // The snapshot that is being written may take the place of the one in doubt.
        has_work[1] |= self.held.is_checking() && !self.is_writing();
        let turns = (1..=has_work.len()).map(|ahead| (self.turn + ahead) % has_work.len());
        self.turn = turns.into_iter().find(|turn| has_work[*turn])?;
        match self.turn {
            0 => self.write(now),
            1 => self.read(now),
            _ => self.receive(now),
        }
    }

    fn write_notes(&mut self) -> Result<(), SnapshotError> {
        let earlier = self.unwritten_notes.take();
        let Some(notes) = self.requests.next_notes().or(earlier) else { return Ok(()) };
        notes.write(&self.folder).inspect_err(|_| self.unwritten_notes = Some(notes))
    }

    fn rebuild(&mut self, step: RebuildStep) -> Option<SnapshotEvent> {
        self.is_rebuilding =
            matches!(step, RebuildStep::Begin { .. } | RebuildStep::LoadOwn { .. });
        self.folder.keeps_store = step != RebuildStep::Cancel;
        match step {
            RebuildStep::Begin { was_damaged } => {
                (self.writing, self.failed) = (None, None);
                (self.receiving, self.received) = (None, None);
                drop(self.requests.next_snapshot());
                while self.requests.next_piece().is_some() {}
                self.folder.remove_unfinished(RECEIVED);
                if was_damaged && let Err(error) = self.drop_rows() {
                    // A node that starts with it compares its digest again.
                    tracing::warn!(%error, "a snapshot of the damaged store stays on the disk");
                }
                self.folder.remove_unfinished(WRITTEN);
                return Some(SnapshotEvent::Cleared);
            }
            RebuildStep::Done { base, applied } => {
                self.held.remove_between(base, applied);
                if let Err(error) = self.folder.storage.sync_directory(&self.folder.directory) {
                    tracing::warn!(%error, "after a power cut the store may be built again");
                }
            }
            RebuildStep::LoadOwn { from } => {
                // Its rows would take the memory of a second store.
                if self.receiving.take().is_some() {
                    self.folder.remove_unfinished(RECEIVED);
                }
                let held = self.held.slots().rev().take_while(|slot| *slot >= from);
                let unread = |error: &SnapshotError| {
                    tracing::error!(%error, "the store must come from a peer, or with a restart");
                };
                let mut sound =
                    held.filter_map(|slot| self.folder.load(slot).inspect_err(unread).ok());
                let loaded = sound.find(|loaded| loaded.store.is_some())?;
                return Some(SnapshotEvent::Loaded(Box::new(loaded)));
            }
            RebuildStep::Cancel => {}
        }
        None
    }

    /// Replaces each snapshot by its head, with which the node can start and vote.
    fn drop_rows(&mut self) -> Result<(), SnapshotError> {
        let heads = self.folder.of_heads();
        if let Some(newest) = self.held.slots().next_back() {
            self.folder.keep_for_inspection(newest);
        }
        for slot in heads.slots()?.into_iter().rev() {
            let bytes = write_head(&heads, heads.load(slot)?.head, self.part_bytes)?;
            self.held.add(slot, bytes);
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
                let replaces = self.held.slots().any(|slot| slot == snapshot.head.point.slot);
                Writing { replaces, ..Writing::new(snapshot, self.part_bytes, WRITTEN, now) }
            }
        };
        let slot = writing.slot;
        writing.pace = writing.pacer.pace(writing.bytes, self.requests.logged(), now);
        match writing.step(&self.folder) {
            Ok(false) => {
                self.writing = Some(writing);
                None
            }
            Ok(true) => {
                let Writing { encoder, bytes, begun, .. } = &writing;
                let (digest, bytes, took) = (encoder.digest(), *bytes, now.saturating_sub(*begun));
                self.held.add(slot, bytes);
                Some(SnapshotEvent::Taken { slot, digest, bytes, took })
            }
            Err(error) => {
                self.folder.remove_unfinished(WRITTEN);
                if matches!(&error, SnapshotError::Io { source, .. } if is_no_room(source)) {
                    self.folder.remove_unfinished(DISCARDED);
                }
                self.failed = writing.snapshot.map(|snapshot| (snapshot, now));
                Some(SnapshotEvent::Failed { slot, why: error.to_string() })
            }
        }
    }

    /// Reads a piece for a peer, or checks one if no peer waits.
    fn read(&mut self, now: Duration) -> Option<SnapshotEvent> {
        match self.requests.next_wanted() {
            Some(wanted) => Some(self.held.read(wanted, self.part_bytes, now)),
            None => self.held.check(now),
        }
    }

    /// Takes in the next piece of a peer's snapshot.
    fn receive(&mut self, now: Duration) -> Option<SnapshotEvent> {
        let piece = self.requests.next_piece()?;
        let slot = piece.slot;
        let taken = self.take_in(piece, now);
        Some(taken.unwrap_or_else(|error| {
            self.receiving = None;
            self.folder.remove_unfinished(RECEIVED);
            SnapshotEvent::Refused { slot, why: error.to_string() }
        }))
    }

    fn take_in(
        &mut self,
        piece: SnapshotPiece,
        now: Duration,
    ) -> Result<SnapshotEvent, SnapshotError> {
        let SnapshotPiece { slot, file_bytes, offset, bytes } = piece;
        if self.received == Some(slot) {
            return Ok(SnapshotEvent::Received { slot, next: file_bytes });
        }
        let is_same =
            |receiving: &Receiving| (receiving.slot, receiving.file_bytes) == (slot, file_bytes);
        let mut receiving = match self.receiving.take() {
            Some(receiving) if is_same(&receiving) => receiving,
            _ if offset == 0 => Receiving::new(&self.folder, slot, file_bytes, now)?,
            other => {
                self.receiving = other;
                return Ok(SnapshotEvent::Received { slot, next: 0 });
            }
        };
        receiving.since = now;
        // A disk that is too slow for small writes lets pieces pile up.
        let [_, _, more_wait] = self.requests.waiting();
        let pace = if more_wait { Pace::Hurried } else { Pace::Steady };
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
        let Receiving { slot, file_bytes, reader, .. } = receiving;
        let loaded = reader.finish()?.loaded;
        if self.folder.keeps_store {
            if loaded.store.is_none() {
                return Err(refused(&self.folder, 0, "it comes from a node without a store"));
            }
            // A start must know that this store is a copy.
            self.write_notes()?;
            self.folder.take_into_use(RECEIVED, slot, self.is_rebuilding)?;
            self.held.add(slot, file_bytes);
        } else {
            let snapshot = Snapshot { head: loaded.head.clone(), store: None };
            let mut writing = Writing::new(snapshot, self.part_bytes, RECEIVED, now);
            while !writing.step(&self.folder)? {}
            self.held.add(slot, writing.bytes);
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
        // The log has meanwhile continued from a peer's snapshot.
        self.failed.take_if(|(failed, _)| failed.head.point.slot < needed);
        if !self.is_rebuilding {
            self.held.remove_before(needed, now);
        }
    }
}
