//! Serves a node's snapshot files to peers, verifies the files, and deletes old files.
//!
//! This node sends chunks without verifying them, because the receiving peer does that. A peer that
//! finds corruption restarts the transfer. So when a peer starts to fetch the same file a second
//! time, this node verifies its own copy of the file.
//!
//! The newest file is also verified periodically, which is called *scrubbing* (see `scrub`).

use super::folder::{SnapshotFolder, failed};
use super::reader::{Purpose, SnapshotError, SnapshotReader};
use super::{PIECE_BYTES, PieceWanted, SnapshotEvent, SnapshotPiece};
use crate::disk::files::Handle;
use crate::disk::scrub::ScrubPace;
use crate::telemetry::throttle::throttled;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{NodeId, Slot};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long an obsolete snapshot is kept after a peer last requested a chunk of it. This is long
/// enough for the peer to reconnect. Without this grace period, a busy cluster would delete a large
/// snapshot before its transfer could finish.
const PEER_PAUSE_MAX: Duration = Duration::from_secs(60);

/// How long a file stays marked as damaged before a peer's request triggers another verification.
///
/// A file marked as damaged is not sent to peers, but the mark may be due to a transient read
/// error. Without a second verification, transfers would stay blocked until this node manages to
/// write a new snapshot.
const CHECK_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The delay before a verification is retried after an *obstacle*: an I/O error that does not
/// indicate damage, such as a lack of file descriptors.
const POSTPONED_FOR: Duration = Duration::from_secs(10);

/// Reads chunks of snapshots for peers.
pub(crate) struct SnapshotSender {
    folder: SnapshotFolder,
    /// The snapshot files, sorted by slot.
    held: Vec<ServedSnapshot>,
    pace: ScrubPace,
}

/// The state of one snapshot file.
struct ServedSnapshot {
    slot: Slot,
    bytes: u64,
    file: Option<Arc<dyn Handle>>,
    /// When a peer last requested a chunk of the file.
    last_read: Option<Duration>,
    /// The peers that have started a transfer of the file.
    readers: BTreeSet<NodeId>,
    state: FileState,
    /// Whether the current verification is a periodic scrub. If false, a peer's request triggered
    /// the verification.
    is_scrubbed: bool,
    /// Whether the file has disappeared, because the node found it damaged at startup and renamed
    /// it.
    is_gone: bool,
}

enum FileState {
    Valid,
    /// The file is being verified. The fields are the reader, which is `None` before the first
    /// chunk, and the offset up to which the file has been verified.
    Checking(Option<Box<SnapshotReader>>, u64),
    /// An obstacle interrupted the verification at this time. The file is still sent to peers.
    Postponed(Duration),
    /// The file is damaged. The field is the time at which this was detected. The file is kept
    /// until there is a newer snapshot, because the node can still restart from it if its metadata
    /// is intact.
    Damaged(Duration),
}

impl SnapshotSender {
    /// Creates a sender for the snapshots in `folder`.
    pub(crate) fn new(folder: SnapshotFolder) -> Result<SnapshotSender, SnapshotError> {
        let mut sender = SnapshotSender { folder, held: Vec::new(), pace: ScrubPace::default() };
        for slot in sender.folder.slots()? {
            let (_, bytes) = sender.folder.open(slot)?;
            sender.add(slot, bytes);
        }
        Ok(sender)
    }

    /// Registers a new file for this slot.
    pub(crate) fn add(&mut self, slot: Slot, bytes: u64) {
        self.held.retain(|held| held.slot != slot);
        let position = self.held.partition_point(|held| held.slot < slot);
        let held = ServedSnapshot {
            slot,
            bytes,
            file: None,
            last_read: None,
            readers: BTreeSet::new(),
            state: FileState::Valid,
            is_scrubbed: false,
            is_gone: false,
        };
        self.held.insert(position, held);
        self.pace = ScrubPace::default();
    }

    /// Starts scrubbing the newest file, if a scrub is due, and repeats postponed verifications.
    pub(crate) fn scrub(&mut self, now: Duration) {
        for held in &mut self.held {
            if matches!(held.state, FileState::Postponed(at) if now >= at + POSTPONED_FOR) {
                held.state = FileState::Checking(None, 0);
            }
        }
        if self.pace.is_due(now)
            && let Some(newest) = self.held.iter_mut().rfind(|held| !held.is_gone)
        {
            self.pace.finish_pass(newest.bytes, now);
            if !newest.is_verifying() {
                newest.state = FileState::Checking(None, 0);
                newest.is_scrubbed = true;
            }
        }
    }

    /// Returns whether the only verification in progress is a periodic scrub.
    pub(crate) fn is_scrubbing(&self) -> bool {
        let mut checked = self.held.iter().filter(|held| held.is_verifying());
        self.is_checking() && checked.all(|held| held.is_scrubbed)
    }

    /// Reads the size of each file again. When the node loads a snapshot at startup, it may replace
    /// or rename damaged files, which makes the recorded sizes outdated. Returns `false` if an
    /// obstacle kept it from reading a size.
    pub(super) fn refresh_sizes(&mut self) -> bool {
        let mut is_complete = true;
        for held in &mut self.held {
            match self.folder.open(held.slot) {
                Ok((_, bytes)) => held.bytes = bytes,
                Err(error) if error.is_obstacle() => is_complete = false,
                Err(_) => held.is_gone = true,
            }
        }
        is_complete
    }

    /// Returns the slots of all files, oldest first.
    pub(crate) fn slots(&self) -> impl DoubleEndedIterator<Item = Slot> {
        self.held.iter().map(|held| held.slot)
    }

    /// Reads a chunk of at most `bytes_max` bytes for a peer.
    pub(crate) fn read(
        &mut self,
        PieceWanted { to, slot, offset }: PieceWanted,
        bytes_max: usize,
        now: Duration,
    ) -> SnapshotEvent {
        if let Some(newest) = self.held.last_mut()
            && matches!(newest.state, FileState::Damaged(at) if now >= at + CHECK_AGAIN_AFTER)
        {
            newest.state = FileState::Checking(None, 0);
        }
        let is_wanted =
            |held: &&mut ServedSnapshot| held.is_served() && slot.is_none_or(|s| held.slot == s);
        let chunk = self.held.iter_mut().rfind(is_wanted).and_then(|held| {
            held.last_read = Some(now);
            let read = held.read(&self.folder, offset, bytes_max);
            // A request without a slot starts a transfer. `insert` returns false if this peer has
            // started one before.
            let is_restart = slot.is_none() && !held.readers.insert(to);
            if is_restart || read.is_err() {
                held.is_scrubbed = false;
                if !held.is_verifying() {
                    held.state = FileState::Checking(None, 0);
                }
            }
            Some((held.slot, held.bytes, read.ok()?))
        });
        // If the file is unavailable, send an empty chunk that names the newest usable snapshot.
        let (slot, file_bytes, bytes) = chunk.unwrap_or_else(|| {
            let newest = self.held.iter().rfind(|held| held.is_served());
            let (slot, bytes) = newest.map_or((Slot(0), 0), |held| (held.slot, held.bytes));
            (slot, bytes, Bytes::new())
        });
        SnapshotEvent::Piece(
            to,
            SnapshotPiece { slot, file_bytes, offset, bytes, entry_checksums: Bytes::new() },
        )
    }

    /// Returns whether [`SnapshotSender::check`] has work to do.
    pub(super) fn is_checking(&self) -> bool {
        self.held.iter().any(ServedSnapshot::is_verifying)
    }

    /// Verifies the next chunk of a file that is marked for verification. Returns an event if the
    /// file is damaged.
    pub(crate) fn check(&mut self, now: Duration) -> Option<SnapshotEvent> {
        let held = self.held.iter_mut().rfind(|held| held.is_verifying())?;
        let error = held.check(&self.folder).err()?;
        if error.is_obstacle() {
            throttled!(warn, %error, "cannot verify a snapshot now; retrying later");
            held.state = FileState::Postponed(now);
            return None;
        }
        held.state = FileState::Damaged(now);
        Some(SnapshotEvent::Damaged { slot: held.slot, why: error.to_string() })
    }

    /// Removes the snapshots whose slots are greater than `base` and at most `last`.
    pub(super) fn remove_between(&mut self, base: Slot, last: Slot) {
        for held in self.held.extract_if(.., |held| base < held.slot && held.slot <= last) {
            self.folder.remove_snapshot(held.slot);
        }
    }

    /// Removes obsolete snapshots. The node needs the newest snapshot at or before the slot
    /// `needed`, as the starting point for replaying its log. All snapshots older than that one are
    /// removed, unless a peer is still reading them.
    pub(super) fn remove_before(&mut self, needed: Slot, now: Duration) {
        let Some(needed) = self.slots().rfind(|slot| *slot <= needed) else { return };
        let is_obsolete = |held: &mut ServedSnapshot| {
            let is_in_use =
                held.last_read.is_some_and(|last_read| now < last_read + PEER_PAUSE_MAX);
            held.slot < needed && !is_in_use
        };
        for held in self.held.extract_if(.., is_obsolete) {
            self.folder.remove_snapshot(held.slot);
        }
    }
}

impl ServedSnapshot {
    fn is_served(&self) -> bool {
        !matches!(self.state, FileState::Damaged(_))
    }

    fn is_verifying(&self) -> bool {
        matches!(self.state, FileState::Checking(..))
    }

    /// Reads a chunk starting at `offset`.
    fn read(
        &mut self,
        folder: &SnapshotFolder,
        offset: u64,
        bytes_max: usize,
    ) -> Result<Bytes, SnapshotError> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(folder.open(self.slot)?.0),
        };
        let left = usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut chunk = vec![0; left.min(bytes_max)];
        file.read(&mut chunk, offset).map_err(failed("read", &folder.path(self.slot)))?;
        Ok(Bytes::from(chunk))
    }

    /// Verifies the next chunk. After the last chunk, the state returns to `Valid`.
    fn check(&mut self, folder: &SnapshotFolder) -> Result<(), SnapshotError> {
        let FileState::Checking(reader, end) = std::mem::replace(&mut self.state, FileState::Valid)
        else {
            return Ok(());
        };
        let mut reader = match reader {
            Some(reader) => reader,
            None => {
                let path = folder.path(self.slot);
                let file = folder.open(self.slot)?.0;
                file.drop_cache();
                let expected = Some((folder.cluster, self.slot));
                Box::new(SnapshotReader::new(path, file, self.bytes, Purpose::Check, expected))
            }
        };
        let end = self.bytes.min(end + PIECE_BYTES as u64);
        if reader.read_up_to(end)? || end == self.bytes {
            return reader.finish().map(drop);
        }
        self.state = FileState::Checking(Some(reader), end);
        Ok(())
    }
}
