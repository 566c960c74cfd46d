//! Manages a node's snapshot directory.
//!
//! ```text
//! <directory>/00000000000000012345.snapshot   the state up to and including slot 12345
//! <directory>/00000000000000012345.checksums  see `checksums`
//! <directory>/00000000000000012345.damaged    a damaged snapshot, kept for inspection
//! <directory>/discarded                       the last snapshot of a store that was discarded
//! <directory>/comparison                      see `store_notes`
//! <directory>/set-aside-*                     see `set_aside`
//! <directory>/snapshot-written                a snapshot that is being written
//! <directory>/snapshot-received               a snapshot that is being received from a peer
//! ```
//!
//! A file is renamed to `*.snapshot` once it is complete and durable. The last two files are
//! temporary, and are deleted at startup.
//!
//! A snapshot consists of a *head* (metadata such as the membership) and the store's *rows*. The
//! head alone is enough for a node to start and vote.

use super::reader::{Purpose, SnapshotError, SnapshotReader};
use super::worker::write_head;
use super::{Loaded, PIECE_BYTES, checksums};
use crate::disk::files::{Handle, RenameError, Storage, is_damage};
use paxos_ssh_core::paxos::ballot::{ClusterId, Slot};
use paxos_ssh_interface::log::{error, warn};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The temporary name of a snapshot that is being written.
pub(super) const WRITTEN: &str = "snapshot-written";

/// The temporary name of a snapshot that is being received from a peer.
pub(super) const RECEIVED: &str = "snapshot-received";

pub(super) const SNAPSHOT: &str = "snapshot";
const DAMAGED: &str = "damaged";

/// When a node discards its store as damaged, the store's last snapshot gets this file name. The
/// file is kept for inspection until a new snapshot needs the disk space.
pub(super) const DISCARDED: &str = "discarded";

/// The directory with a node's snapshots.
#[derive(Clone)]
pub(crate) struct SnapshotFolder {
    pub(crate) directory: PathBuf,
    pub(crate) cluster: ClusterId,
    /// Whether the node stores data. If it does not, only the heads of snapshots are loaded.
    pub(super) keeps_store: bool,
    pub(crate) storage: Arc<dyn Storage>,
}

fn slot_in(name: &Path) -> Option<Slot> {
    if name.extension()? != SNAPSHOT {
        return None;
    }
    let number = name.file_stem()?.to_str()?.parse();
    number.ok().map(Slot)
}

impl SnapshotFolder {
    pub(crate) fn path(&self, slot: Slot) -> PathBuf {
        self.directory.join(format!("{:020}.{SNAPSHOT}", slot.0))
    }

    /// Returns the slots of all snapshots in ascending order.
    pub(crate) fn slots(&self) -> Result<Vec<Slot>, SnapshotError> {
        let names = self.storage.list(&self.directory);
        let names = names.map_err(failed("list", &self.directory))?;
        let mut slots: Vec<Slot> = names.iter().filter_map(|name| slot_in(name.as_ref())).collect();
        slots.sort_unstable();
        Ok(slots)
    }

    /// Opens a snapshot, and returns the file and its length.
    pub(crate) fn open(&self, slot: Slot) -> Result<(Arc<dyn Handle>, u64), SnapshotError> {
        let path = self.path(slot);
        let file = self.storage.open(&path).map_err(failed("open", &path))?;
        let bytes = file.length().map_err(failed("measure", &path))?;
        Ok((Arc::from(file), bytes))
    }

    /// Creates a temporary file that will become a snapshot.
    pub(crate) fn create(&self, name: &str) -> Result<Arc<dyn Handle>, SnapshotError> {
        let path = self.directory.join(name);
        self.storage.create(&path).map(Arc::from).map_err(failed("create", &path))
    }

    /// Replaces a small file in one step, by way of the `temporary` name. The contents are synced,
    /// but the directory is not.
    pub(super) fn replace(
        &self,
        path: &Path,
        temporary: &str,
        bytes: &[u8],
    ) -> Result<(), SnapshotError> {
        let file = self.create(temporary)?;
        file.write(bytes, 0).and_then(|()| file.sync()).map_err(failed("write", path))?;
        let renamed = self.storage.rename(&self.directory.join(temporary), path);
        renamed.map_err(failed("rename a file to", path))
    }

    /// Reads up to `bytes_max` bytes of a file, or returns `None` if the file does not exist. A
    /// file that the device cannot read is returned as empty.
    pub(super) fn read_small(
        &self,
        path: &Path,
        bytes_max: u64,
    ) -> Result<Option<Vec<u8>>, SnapshotError> {
        let file = match self.storage.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(failed("open", path))?,
        };
        let length = file.length().map_err(failed("measure", path))?;
        let mut bytes = vec![0; length.min(bytes_max) as usize];
        match file.read(&mut bytes, 0) {
            Ok(()) => Ok(Some(bytes)),
            Err(error) if is_damage(&error) => Ok(Some(Vec::new())),
            Err(error) => Err(failed("read", path)(error)),
        }
    }

    /// Renames the synced file `name` to be the snapshot for `slot`, and syncs the directory.
    ///
    /// If the directory sync fails, the new snapshot is deleted, unless `may_replace` is set. Set
    /// that flag if a snapshot for `slot` may already exist. The rename overwrites such a snapshot,
    /// so deleting the new file would leave the log without a snapshot that it may depend on.
    pub(crate) fn commit(
        &self,
        name: &str,
        slot: Slot,
        may_replace: bool,
    ) -> Result<(), SnapshotError> {
        let path = self.path(slot);
        let unfinished = self.directory.join(name);
        let renamed = if planted!(SnapshotNameNotSynced) {
            self.storage.rename(&unfinished, &path).map_err(RenameError::of_rename)
        } else {
            self.storage.rename_durably(&self.directory, &unfinished, &path)
        };
        renamed.map_err(|error| match error {
            RenameError::NotRenamed(source) => failed("rename a file to", &path)(source),
            RenameError::Uncertain(source) => {
                if !may_replace {
                    self.remove(&path);
                }
                failed("sync", &path)(source)
            }
        })
    }

    /// Removes a file if it exists. A failure is only logged, because it merely wastes disk space.
    pub(crate) fn remove(&self, path: &Path) {
        match self.storage.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(path = %path.display(), %error, "could not remove a snapshot");
            }
            _ => {}
        }
    }

    /// Removes the snapshot for `slot`, and its checksums.
    pub(super) fn remove_snapshot(&self, slot: Slot) {
        self.remove(&self.path(slot));
        self.remove(&checksums::path(self, slot));
    }

    /// Hard-links the snapshot for `slot` as `discarded`, replacing any earlier file of that name.
    pub(super) fn keep_for_inspection(&self, slot: Slot) {
        let kept = self.directory.join(DISCARDED);
        self.remove(&kept);
        if let Err(error) = self.storage.link(&self.path(slot), &kept) {
            warn!(%error, "could not keep a copy of the damaged store");
        }
    }

    /// Removes the temporary file `name`, which may remain after a failed write or from an earlier
    /// process.
    pub(super) fn remove_unfinished(&self, name: &str) {
        self.remove(&self.directory.join(name));
    }

    /// Durably removes all snapshots after `slot`.
    pub(super) fn remove_after(&self, slot: Slot) -> Result<(), SnapshotError> {
        let later: Vec<Slot> = self.slots()?.into_iter().filter(|later| *later > slot).collect();
        for later in &later {
            let path = self.path(*later);
            self.storage.remove(&path).map_err(failed("remove", &path))?;
        }
        if later.is_empty() {
            Ok(())
        } else {
            self.storage.sync_directory(&self.directory).map_err(failed("sync", &self.directory))
        }
    }

    /// Returns a handle to the same directory that loads only the heads of snapshots.
    pub(super) fn heads_only(&self) -> SnapshotFolder {
        SnapshotFolder { keeps_store: false, ..self.clone() }
    }

    /// Loads the newest valid snapshot at or below `up_to`. If all are damaged, falls back to the
    /// head of the newest snapshot. Damaged files are renamed, so that they are not sent to peers.
    pub(super) fn load_newest(&self, up_to: Slot) -> Result<Option<Loaded>, SnapshotError> {
        let mut damaged = Vec::new();
        let mut loaded = None;
        for slot in self.slots()?.into_iter().rev().filter(|slot| *slot <= up_to) {
            match self.load(slot) {
                Ok(valid) => {
                    loaded = Some(valid);
                    break;
                }
                Err(error @ SnapshotError::Corrupt { .. }) => {
                    error!(%error, "a snapshot is damaged; check this node's disk");
                    damaged.push((slot, error));
                }
                Err(error) => return Err(error),
            }
        }
        if loaded.is_none()
            && let Some((newest, _)) = damaged.first()
            && let Some(head) = self.keep_head(*newest)?
        {
            loaded = Some(head);
            // That file has been replaced with its valid head, so it must not be renamed below.
            damaged.remove(0);
        }
        for (slot, _) in &damaged {
            let path = self.path(*slot);
            let renamed = self.storage.rename(&path, &path.with_extension(DAMAGED));
            renamed.map_err(failed("rename", &path))?;
        }
        match damaged.into_iter().next() {
            Some((_, error)) if loaded.is_none() => Err(error),
            _ => Ok(loaded),
        }
    }

    /// Replaces a damaged snapshot with just its head. The node can then start and vote, and
    /// fetches the rows from a peer. Returns `None` if the head is damaged too, or if the cluster
    /// has no second learner (a node that stores data) to supply the rows.
    fn keep_head(&self, slot: Slot) -> Result<Option<Loaded>, SnapshotError> {
        let has_peers = |loaded: &Loaded| {
            let members = loaded.head.point.configurations.last();
            members.is_some_and(|(_, members)| members.learners().count() > 1)
        };
        let loaded = match self.heads_only().load(slot) {
            Ok(loaded) if has_peers(&loaded) => loaded,
            Err(error) if error.is_obstacle() => return Err(error),
            Ok(_) | Err(_) => return Ok(None),
        };
        let path = self.path(slot);
        if let Err(error) = self.storage.link(&path, &path.with_extension(DAMAGED)) {
            warn!(%error, "could not keep a copy of the damaged snapshot");
        }
        write_head(self, loaded.head.clone(), PIECE_BYTES)?;
        Ok(Some(loaded))
    }

    pub(crate) fn load(&self, slot: Slot) -> Result<Loaded, SnapshotError> {
        let (file, bytes) = self.open(slot)?;
        let mut reader = self.reader(self.path(slot), slot, file, bytes);
        reader.read_up_to(bytes)?;
        let mut loaded = reader.finish()?.loaded;
        loaded.head.entry_checksums = checksums::read(self, &loaded.head)?;
        Ok(loaded)
    }

    /// Creates a reader for the snapshot of `slot`. On a node that stores no data, it reads only
    /// the head.
    pub(crate) fn reader(
        &self,
        path: PathBuf,
        slot: Slot,
        file: Arc<dyn Handle>,
        file_bytes: u64,
    ) -> SnapshotReader {
        let purpose = if self.keeps_store { Purpose::Load } else { Purpose::Head };
        SnapshotReader::new(path, file, file_bytes, purpose, Some((self.cluster, slot)))
    }
}

/// Wraps an I/O error with the operation and the file.
pub(crate) fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SnapshotError {
    move |source| SnapshotError::Io { action, path: path.to_owned(), source }
}
