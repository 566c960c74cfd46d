//! Loads or verifies a snapshot file. Reading can begin while the file is still being received from
//! a peer.
//!
//! A file starts with a block of metadata, called the *head*. The following blocks hold the *rows*
//! (key-value pairs) of the store's tables, which are called *spaces*.
//!
//! The input is not trusted. The reader validates every length before using it. It also checks the
//! checksum of every block, the layout of every row, and the totals in the last block. Errors
//! include the byte offset. Apart from the loaded rows, only a few blocks are in memory at a time.

use super::file::{
    BLOCK_BYTES_MAX, BLOCK_HEADER_BYTES, END, HEAD, HISTORY, LAYOUT_VERSION, MAGIC, SPACES,
    START_BYTES, TIME, Totals, file_start, split_first,
};
use super::{Loaded, SnapshotHead};
use crate::disk::LogError;
use crate::disk::engine::MemoryEngine;
use crate::disk::files::{Handle, advice, is_damage};
use crate::disk::read_ahead::read_ahead;
use crate::formats::log::snapshot_head::{FileHead, decode_head};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::{ClusterId, Slot};
use paxos_ssh_core::store::bundles::published;
use paxos_ssh_core::store::engine::Space;
use paxos_ssh_core::store::history::HistoryLoader;
use paxos_ssh_core::store::{Store, has_layout};
use paxos_ssh_interface::advice::Advise;
use paxos_ssh_interface::wire::build::Build;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Files above this size are verified on one thread while their rows are loaded on another. Smaller
/// files load in a few milliseconds anyway.
const READ_AHEAD_FROM_BYTES: u64 = 16 << 20;

/// The start of the year 10000 in Unix seconds. Later dates cannot be formatted.
const YEAR_10000: u64 = 253_402_300_800;

/// Why a snapshot cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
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
    /// The directory cannot be used.
    #[error(transparent)]
    Directory(#[from] LogError),
    /// The file is damaged or not a snapshot.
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
        "{} has layout version {found}, but this binary supports version {LAYOUT_VERSION}; {}",
        path.display(), self.hint()
    )]
    Layout {
        /// The file.
        path: PathBuf,
        /// The file's layout version.
        found: u32,
    },
    /// This release does not support the snapshot's cluster version.
    #[error(
        "{} has cluster version {found}, but this binary supports cluster versions {} to {}; {}",
        path.display(), .runs.0, .runs.1, self.hint()
    )]
    ClusterVersion {
        /// The file.
        path: PathBuf,
        /// The cluster's version.
        found: u16,
        /// The oldest and the newest supported version.
        runs: (u16, u16),
    },
    /// The snapshot belongs to another cluster.
    #[error(
        "{} is a snapshot of cluster {found}, not of cluster {wanted}; {}",
        path.display(), self.hint()
    )]
    Foreign {
        /// The file.
        path: PathBuf,
        /// The snapshot's cluster.
        found: ClusterId,
        /// The node's cluster.
        wanted: ClusterId,
    },
}

impl SnapshotError {
    /// Returns whether this is an I/O error that does not indicate a damaged file, such as a lack
    /// of file descriptors. A later attempt may then succeed.
    pub(super) fn is_obstacle(&self) -> bool {
        matches!(self, Self::Io { source, .. } if !is_damage(source))
    }
}

impl Advise for SnapshotError {
    fn hint(&self) -> String {
        match self {
            Self::Io { source, path, .. } => {
                advice(source, path, "check the disk, its free space, and the file's owner").into()
            }
            Self::Corrupt { .. } => "use a snapshot from another node".into(),
            Self::Layout { .. } => "run the version that wrote it".into(),
            Self::ClusterVersion { .. } => "run a newer version".into(),
            Self::Foreign { .. } => "give this node a directory of its own".into(),
            Self::Directory(error) => error.hint(),
        }
    }
}

/// Selects how much of a file is read, and which rows are loaded into memory. The trust bundles
/// (signed lists of CAs) are loaded in every mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Load all rows into a store.
    Load,
    /// Verify all rows, but load only the trust bundles and the store's metadata.
    Check,
    /// Read only the head and the trust bundles.
    Head,
}

/// The contents of a file.
pub struct Contents {
    pub loaded: Loaded,
    /// The store's revision, unless only the head was read.
    pub revision: Option<u64>,
    pub totals: Totals,
    /// When a backup was taken, in seconds since 1970.
    pub taken: Option<u64>,
}

/// Reads and checks a snapshot's file.
pub(crate) struct SnapshotReader {
    path: PathBuf,
    file: Arc<dyn Handle>,
    /// The size of the complete file.
    file_bytes: u64,
    purpose: Purpose,
    /// The required cluster and slot, or `None` to accept any snapshot.
    expected: Option<(ClusterId, Slot)>,
    /// Where the next block begins.
    offset: u64,
    /// The block that was read last: its kind byte, followed by its body.
    block: Vec<u8>,
    head: Option<FileHead>,
    rows: MemoryEngine,
    /// The loader for the history of past revisions. It is `None` until the first history block is
    /// read. The history follows all ordinary rows in a file, so an ordinary row is an error once
    /// this is `Some`.
    history: Option<HistoryLoader>,
    /// The index in [`SPACES`] of the most recently read space.
    space_index: usize,
    /// The last key read in that space, for checking that the rows are sorted.
    last_key: Option<Vec<u8>>,
    totals: Totals,
    taken: Option<u64>,
    is_complete: bool,
}

impl SnapshotReader {
    /// Creates a reader. `file_bytes` is the final size of the file, which may still be incomplete.
    pub(crate) fn new(
        path: PathBuf,
        file: Arc<dyn Handle>,
        file_bytes: u64,
        purpose: Purpose,
        expected: Option<(ClusterId, Slot)>,
    ) -> SnapshotReader {
        SnapshotReader {
            path,
            file,
            file_bytes,
            purpose,
            expected,
            offset: 0,
            block: Vec::new(),
            head: None,
            rows: MemoryEngine::new(),
            history: None,
            space_index: 0,
            last_key: None,
            totals: Totals::default(),
            taken: None,
            is_complete: false,
        }
    }

    /// Reads all complete blocks before the offset `end`. Returns `true` once everything that the
    /// reader's `Purpose` requires has been read.
    pub(super) fn read_up_to(&mut self, end: u64) -> Result<bool, SnapshotError> {
        if self.offset == 0 {
            if end < START_BYTES as u64 {
                return Ok(false);
            }
            self.check_start()?;
        }
        let is_large = self.purpose == Purpose::Load && end > self.offset + READ_AHEAD_FROM_BYTES;
        // Move the rows out of `self`, so that one thread can load them while another uses `self`
        // to read.
        let mut rows = std::mem::take(&mut self.rows);
        let take = |block| {
            load(&mut rows, &block);
            Ok(())
        };
        let read = read_ahead(is_large, || self.next_kept(end), take);
        self.rows = rows;
        read.map(|()| self.is_complete)
    }

    /// Verifies blocks until it finds one whose rows must be loaded, and returns that block.
    fn next_kept(&mut self, end: u64) -> Result<Option<(Space, Vec<u8>)>, SnapshotError> {
        while !self.is_complete && self.read_block(end)? {
            let space = SPACES[self.space_index];
            let is_kept =
                self.purpose == Purpose::Load || matches!(space, Space::Bundles | Space::Meta);
            if is_kept && self.block[0] == space as u8 {
                return Ok(Some((space, std::mem::take(&mut self.block))));
            }
        }
        Ok(None)
    }

    /// Returns the contents that were read.
    pub(crate) fn finish(self) -> Result<Contents, SnapshotError> {
        if !self.is_complete {
            return Err(self.damaged(self.offset, "the file is truncated"));
        }
        let path = self.path;
        let offset = self.offset;
        let damaged = |why: &str| SnapshotError::Corrupt { path, offset, why: why.to_owned() };
        let Some(head) = self.head else { return Err(damaged("the file has no header")) };
        let FileHead { cluster, time, cluster_version, has_store, point, counted } = head;
        let bundles = published(&self.rows);
        let has_rows = has_store && self.purpose != Purpose::Head;
        let rows = self.rows.loaded(point.slot);
        let load = || Store::load(rows)?.with_history(self.history.unwrap_or_default());
        let store = has_rows.then(load).transpose().map_err(damaged)?;
        let revision = store.as_ref().map(Store::revision);
        let store = if self.purpose == Purpose::Load { store } else { None };
        let head = SnapshotHead {
            cluster,
            point,
            time,
            cluster_version,
            bundles,
            counted,
            entry_checksums: Bytes::new(),
        };
        let digest = self.totals.digest.value();
        let loaded = Loaded { head, store, digest };
        Ok(Contents { loaded, revision, totals: self.totals, taken: self.taken })
    }

    fn damaged(&self, offset: u64, why: impl ToString) -> SnapshotError {
        SnapshotError::Corrupt { path: self.path.clone(), offset, why: why.to_string() }
    }

    fn fill(&self, buffer: &mut [u8], offset: u64) -> Result<(), SnapshotError> {
        let failed = |source| {
            let action = "read";
            let path = self.path.clone();
            SnapshotError::Io { action, path, source }
        };
        self.file.read(buffer, offset).map_err(failed)
    }

    fn check_start(&mut self) -> Result<(), SnapshotError> {
        let mut start = [0; START_BYTES];
        self.fill(&mut start, 0)?;
        let found = read_u32(&start, MAGIC.len());
        if start == file_start(found) && found != LAYOUT_VERSION {
            return Err(SnapshotError::Layout { path: self.path.clone(), found });
        }
        if start != file_start(LAYOUT_VERSION) {
            return Err(self.damaged(0, "the file is not a snapshot"));
        }
        self.offset = START_BYTES as u64;
        Ok(())
    }

    /// Reads and verifies the next block. Returns `false` if the block extends beyond `end` or is
    /// not needed.
    fn read_block(&mut self, end: u64) -> Result<bool, SnapshotError> {
        let content_at = self.offset + BLOCK_HEADER_BYTES as u64;
        // Read the block header and the byte that gives the block's kind.
        let mut start = [0; BLOCK_HEADER_BYTES + 1];
        if self.offset + start.len() as u64 > end {
            return Ok(false);
        }
        self.fill(&mut start, self.offset)?;
        let length = read_u32(&start, 0) as usize;
        let block_end = content_at + length as u64;
        if length == 0 || length > BLOCK_BYTES_MAX || block_end > self.file_bytes {
            return Err(self.damaged(self.offset, "invalid block length"));
        }
        let kind = start[BLOCK_HEADER_BYTES];
        if self.purpose == Purpose::Head && kind != HEAD && kind != Space::Bundles as u8 {
            self.is_complete = true;
            return Ok(false);
        }
        if block_end > end {
            return Ok(false);
        }

        let mut block = std::mem::take(&mut self.block);
        block.resize(length, 0);
        self.fill(&mut block, content_at)?;
        if crc32c::crc32c(&block) != read_u32(&start, 4) {
            return Err(self.damaged(self.offset, "the checksum of a block does not match"));
        }

        let body_at = content_at + 1;
        match (kind, &self.head) {
            (HEAD, None) => self.take_head(body_at, &block[1..])?,
            (HEAD, Some(_)) => return Err(self.damaged(self.offset, "duplicate header")),
            (_, None) => return Err(self.damaged(self.offset, "the header is missing")),
            (END, Some(_)) => self.take_end(block_end, &block[1..])?,
            (TIME, Some(_)) => self.take_time(body_at, &block[1..])?,
            (HISTORY, Some(_)) => self.take_history(body_at, &block[1..])?,
            (_, Some(_)) => self.check_rows(body_at, kind, &block[1..])?,
        }
        self.block = block;
        self.offset = block_end;
        Ok(true)
    }

    fn take_head(&mut self, at: u64, body: &[u8]) -> Result<(), SnapshotError> {
        let head = decode_head(body).map_err(|error| self.damaged(at, error))?;
        let path = || self.path.clone();
        if let Some((wanted, slot)) = self.expected {
            if wanted != head.cluster {
                return Err(SnapshotError::Foreign { path: path(), found: head.cluster, wanted });
            }
            if slot != head.point.slot {
                return Err(self.damaged(at, "the snapshot is for a different slot"));
            }
        }
        if !Build::own().runs(head.cluster_version) {
            let found = head.cluster_version;
            let runs = Build::own().cluster_versions;
            return Err(SnapshotError::ClusterVersion { path: path(), found, runs });
        }
        self.head = Some(head);
        Ok(())
    }

    fn check_rows(&mut self, at: u64, kind: u8, rows: &[u8]) -> Result<(), SnapshotError> {
        let index = SPACES.iter().position(|space| *space as u8 == kind);
        let is_in_order = |index: &usize| *index >= self.space_index && self.history.is_none();
        let Some(index) = index.filter(is_in_order) else {
            return Err(self.damaged(at, "unexpected block type"));
        };
        let is_same_space = index == self.space_index;
        let space = SPACES[index];
        let last_key = self.last_key.take();
        let before = if is_same_space { last_key } else { None };
        let mut last = before.as_deref();
        let mut left = rows;
        while !left.is_empty() {
            let row_at = at + (rows.len() - left.len()) as u64;
            let Some((row, rest)) = split_first(left) else {
                return Err(self.damaged(row_at, "a row extends past the end of its block"));
            };
            let key = split_first(row).filter(|(key, value)| has_layout(space, key, value));
            let Some((key, _)) = key else {
                return Err(self.damaged(row_at, "invalid store row"));
            };
            if last.is_some_and(|last| last >= key) {
                return Err(self.damaged(row_at, "the rows are not sorted by key"));
            }
            self.totals.add(space, row);
            last = Some(key);
            left = rest;
        }
        self.space_index = index;
        self.last_key = last.map(<[u8]>::to_vec);
        Ok(())
    }

    fn take_history(&mut self, at: u64, rows: &[u8]) -> Result<(), SnapshotError> {
        let mut left = rows;
        let is_kept = self.purpose == Purpose::Load;
        while !left.is_empty() {
            let history = self.history.get_or_insert_default();
            let taken = split_first(left).filter(|(row, _)| history.add(row, is_kept).is_some());
            let Some((row, rest)) = taken else {
                let row_at = at + (rows.len() - left.len()) as u64;
                return Err(self.damaged(row_at, "invalid history row"));
            };
            self.totals.add_history(row);
            left = rest;
        }
        Ok(())
    }

    fn take_time(&mut self, at: u64, body: &[u8]) -> Result<(), SnapshotError> {
        let seconds = body.try_into().ok().map(u64::from_le_bytes);
        let seconds = seconds.filter(|seconds| *seconds < YEAR_10000 && self.taken.is_none());
        self.taken = Some(seconds.ok_or_else(|| self.damaged(at, "invalid backup timestamp"))?);
        Ok(())
    }

    fn take_end(&mut self, end: u64, body: &[u8]) -> Result<(), SnapshotError> {
        if *body != self.totals.encode() {
            return Err(self.damaged(self.offset, "the rows do not match the recorded totals"));
        }
        if end != self.file_bytes {
            return Err(self.damaged(end, "unexpected data after the end of the snapshot"));
        }
        self.is_complete = true;
        Ok(())
    }
}

/// Decodes the head from the first bytes of a file. Returns `None` if it is incomplete or damaged.
pub fn head_in(start: &[u8]) -> Option<FileHead> {
    let (header, content) = start.get(START_BYTES..)?.split_at_checked(BLOCK_HEADER_BYTES)?;
    let block = content.get(..read_u32(header, 0) as usize)?;
    if crc32c::crc32c(block) != read_u32(header, 4) {
        return None;
    }
    decode_head(block.get(1..)?).ok()
}

/// Returns whether a snapshot file holds only metadata, without the store's data. `start` is the
/// first bytes of the file.
pub fn lacks_rows(start: &[u8]) -> bool {
    head_in(start).is_some_and(|head| !head.has_store)
}

/// Adds the rows of a verified block to the engine.
fn load(rows: &mut MemoryEngine, (space, block): &(Space, Vec<u8>)) {
    let mut left = &block[1..];
    let mut found = Vec::new();
    while let Some((row, rest)) = split_first(left) {
        found.extend(split_first(row));
        left = rest;
    }
    rows.load(*space, &found);
}

/// A summary of a verified snapshot file.
#[derive(Debug)]
pub struct Checked {
    /// The snapshot's metadata.
    pub head: SnapshotHead,
    /// The store's revision, or `None` if the file has only a head.
    pub revision: Option<u64>,
    /// The file's size.
    pub file_bytes: u64,
    /// The number of keys that are visible to clients.
    pub keys: u64,
    /// The total size of the keys and values of all rows.
    pub row_bytes: u64,
    /// The digest of the rows. Equal stores have equal digests.
    pub digest: u64,
}

/// Verifies a whole snapshot file without loading its rows. The file may belong to any cluster.
///
/// # Errors
/// Fails if the file is unreadable, is damaged, or has an unsupported version.
pub fn check(path: &Path) -> Result<Checked, SnapshotError> {
    let failed = |source| SnapshotError::Io { action: "read", path: path.to_owned(), source };
    let file = File::open(path).map_err(failed)?;
    let bytes = file.length().map_err(failed)?;
    let Contents { loaded, revision, totals, .. } =
        read_whole(path, Arc::new(file), Purpose::Check)?;
    let Totals { keys, bytes: row_bytes, digest, .. } = totals;
    let digest = digest.value();
    Ok(Checked { head: loaded.head, revision, file_bytes: bytes, keys, row_bytes, digest })
}

/// Reads a complete snapshot file, without checking which cluster it belongs to.
pub fn read_whole(
    path: &Path,
    file: Arc<dyn Handle>,
    purpose: Purpose,
) -> Result<Contents, SnapshotError> {
    let failed = |source| SnapshotError::Io { action: "read", path: path.to_owned(), source };
    let bytes = file.length().map_err(failed)?;
    let mut reader = SnapshotReader::new(path.to_owned(), file, bytes, purpose, None);
    reader.read_up_to(bytes)?;
    reader.finish()
}

fn read_u32(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}
