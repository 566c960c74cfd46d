//! Exports a snapshot as a backup, and restores a node's initial snapshot from a backup.

use super::file::{Encoder, MAGIC};
use super::folder::{SnapshotFolder, WRITTEN, failed};
use super::reader::{Purpose, SnapshotError, read_whole};
use super::worker::Writing;
use super::{PIECE_BYTES, Snapshot, SnapshotHead};
use crate::disk::engine::MemoryEngine;
use crate::disk::files::{Handle, Storage};
use crate::disk::log::prepare_directory;
use bytes::Bytes;
use paxos_ssh_core::store::Store;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Encodes a snapshot file incrementally while it is being sent. It keeps a copy-on-write view of
/// the store in memory.
pub struct SnapshotStream(Encoder);

impl SnapshotStream {
    /// Creates a stream for a snapshot, omitting the store's history of past revisions.
    pub fn new(Snapshot { head, store }: Snapshot) -> SnapshotStream {
        let store = store.map(|view| view.without_history());
        SnapshotStream(Encoder::new(Snapshot { head, store }, PIECE_BYTES))
    }

    /// Records in the file the time at which the backup was taken.
    pub(crate) fn taken_at(mut self, time: SystemTime) -> SnapshotStream {
        self.0.set_time(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
        self
    }
}

impl Iterator for SnapshotStream {
    type Item = Bytes;

    /// Returns the next chunk of about 1 MiB, or `None` when the file is complete.
    fn next(&mut self) -> Option<Bytes> {
        self.0.next().map(Bytes::copy_from_slice)
    }
}

/// Formats a digest as 16 hexadecimal digits.
pub fn digest_text(digest: u64) -> String {
    format!("{digest:016x}")
}

/// Returns whether a file starts with the magic number of a snapshot. The rest is not checked.
///
/// # Errors
/// Fails if the file cannot be read.
pub fn is_snapshot(path: &Path) -> io::Result<bool> {
    let mut start = Vec::new();
    File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    Ok(start == MAGIC)
}

/// A backup file on this machine.
#[derive(Debug, Clone, Copy)]
pub struct BackupFile<'a> {
    /// The file's path.
    pub path: &'a Path,
    /// The expected digest, as [`digest_text`] formats it.
    pub digest: &'a str,
}

/// Writes the initial snapshot for a node of a restored cluster into `directory`, which is created
/// if it is missing.
///
/// The snapshot contains the metadata in `head` and the data in `backup`. Pass no backup for a node
/// that stores no data. The revision of the store is raised to `revision`, if that is given. The
/// snapshot is durable when this function returns, and the call can safely be repeated.
///
/// # Errors
/// Fails if the backup is damaged or has the wrong digest, or if the snapshot cannot be written.
pub fn restore(
    directory: &Path,
    head: SnapshotHead,
    backup: Option<BackupFile<'_>>,
    revision: Option<u64>,
    storage: Arc<dyn Storage>,
) -> Result<(), SnapshotError> {
    prepare_directory(directory)?;
    let store = backup.map(|backup| load(backup, &*storage)).transpose()?;
    let store = store.map(|store| {
        // Keep the keys, but drop the old cluster's sessions, request IDs and trust bundles.
        let store = store.begin_anew(head.cluster_version);
        store.continue_at_revision(revision.unwrap_or_default()).view()
    });
    let folder = SnapshotFolder {
        directory: directory.to_owned(),
        cluster: head.cluster,
        keeps_store: store.is_some(),
        storage,
    };
    let mut writing = Writing::new(Snapshot { head, store }, PIECE_BYTES, WRITTEN, Duration::ZERO);
    while !writing.step(&folder)? {}
    Ok(())
}

fn load(
    BackupFile { path, digest }: BackupFile<'_>,
    storage: &dyn Storage,
) -> Result<Store<MemoryEngine>, SnapshotError> {
    let file = storage.open(path).map_err(failed("open", path))?;
    let (store, found) = store_in(path, Arc::from(file))?;
    if digest_text(found) == digest {
        return Ok(store);
    }
    let why = format!("the digest of its rows is {}, not {digest}", digest_text(found));
    Err(SnapshotError::Corrupt { path: path.to_owned(), offset: 0, why })
}

/// Loads the store from a snapshot file. Returns the store and the digest of its rows.
pub fn store_in(
    path: &Path,
    file: Arc<dyn Handle>,
) -> Result<(Store<MemoryEngine>, u64), SnapshotError> {
    let loaded = read_whole(path, file, Purpose::Load)?.loaded;
    let why = "it has no data, because it comes from a node that is not a learner".to_owned();
    let store =
        loaded.store.ok_or(SnapshotError::Corrupt { path: path.to_owned(), offset: 0, why });
    Ok((store?, loaded.digest))
}
