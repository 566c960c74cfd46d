//! Keeps one copy of a node's log and store. The node makes it before it follows a history that it
//! cannot compare with its own, because its data may be the only copy of acknowledged writes.
//!
//! ```text
//! <directory>/set-aside-TIME.backup      the store, in the format of a backup
//! <directory>/set-aside-TIME.segment-N   a hard link to segment N of the log
//! <directory>/set-aside-TIME.part        the store, while it is being written
//! ```
//!
//! `TIME` is in seconds since 1970. The node never reads these files. They are for an operator, and
//! they are the first to go when the disk is full.

use super::Snapshot;
use super::backup::SnapshotStream;
use super::file::bytes_min;
use super::folder::{SnapshotFolder, failed};
use super::reader::SnapshotError;
use crate::disk::files::Handle;
use crate::disk::log::segment::segment_number;
use paxos_ssh_interface::log::{info, warn};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

const PREFIX: &str = "set-aside-";

/// The name of the log's directory, which is next to the snapshot directory.
const LOG: &str = "log";

/// A copy is made only if the disk has space for it, for a peer's snapshot, and for this much log.
const SPARE_BYTES: u64 = 64 << 20;

/// What the node wants to be done with the copy.
#[derive(Debug)]
pub enum SetAsideRequest {
    /// Replaces the copy with the log and this state, at this wall-clock time.
    Write(Box<Snapshot>, Duration),
    /// Removes the copy.
    Remove,
}

/// Returns the files of the copy, each with its time.
fn files(folder: &SnapshotFolder) -> Result<Vec<(PathBuf, Duration)>, SnapshotError> {
    let directory = &folder.directory;
    let names = folder.storage.list(directory).map_err(failed("list", directory))?;
    let files = names.iter().filter_map(|name| {
        let (seconds, _) = name.to_str()?.strip_prefix(PREFIX)?.split_once('.')?;
        Some((directory.join(name), Duration::from_secs(seconds.parse().ok()?)))
    });
    Ok(files.collect())
}

/// Returns when the copy was made, if there is one.
pub(super) fn time(folder: &SnapshotFolder) -> Result<Option<Duration>, SnapshotError> {
    Ok(files(folder)?.into_iter().map(|(_, time)| time).max())
}

/// Removes the copy, if there is one.
pub(super) fn remove(folder: &SnapshotFolder) {
    match files(folder) {
        Ok(files) if files.is_empty() => {}
        Ok(files) => {
            info!("removing the log and store that were set aside");
            files.iter().for_each(|(path, _)| folder.remove(path));
        }
        Err(error) => warn!(%error, "cannot remove the log and store that were set aside"),
    }
}

/// A copy that is being written.
pub(super) struct SetAsideWriter {
    seconds: u64,
    /// About the size of a snapshot, if the node has a store.
    store_bytes: Option<u64>,
    stream: SnapshotStream,
    file: Option<Arc<dyn Handle>>,
    written: u64,
}

impl SetAsideWriter {
    pub(super) fn new(snapshot: Snapshot, time: Duration) -> SetAsideWriter {
        let store_bytes = snapshot.store.as_ref().map(bytes_min);
        let stream = SnapshotStream::new(snapshot).taken_at(UNIX_EPOCH + time);
        SetAsideWriter { seconds: time.as_secs(), store_bytes, stream, file: None, written: 0 }
    }

    fn name(&self, extension: &str) -> String {
        format!("{PREFIX}{}.{extension}", self.seconds)
    }

    /// Removes the remains of failed attempts, and checks that the copy will not fill the disk.
    fn prepare(&self, folder: &SnapshotFolder) -> Result<(), SnapshotError> {
        for (path, _) in files(folder)? {
            if path.extension().is_some_and(|extension| extension == "part") {
                folder.remove(&path);
            }
        }
        let needed = self.store_bytes.unwrap_or(0).saturating_mul(2) + SPARE_BYTES;
        if folder.storage.free_bytes(&folder.directory).is_some_and(|free| free < needed) {
            let error = io::Error::from(io::ErrorKind::StorageFull);
            return Err(failed("find space for a copy in", &folder.directory)(error));
        }
        Ok(())
    }

    /// Writes the next chunk, and returns whether the copy is complete and durable. Only then is an
    /// earlier copy removed.
    pub(super) fn step(&mut self, folder: &SnapshotFolder) -> Result<bool, SnapshotError> {
        let part_name = self.name("part");
        let part = folder.directory.join(&part_name);
        let file = match &self.file {
            Some(file) => file,
            None => {
                self.prepare(folder)?;
                self.file.insert(folder.create(&part_name)?)
            }
        };
        if let Some(chunk) = self.stream.next() {
            let written = file.write(&chunk, self.written).and_then(|()| file.sync());
            written.map_err(failed("write to", &part))?;
            self.written += chunk.len() as u64;
            return Ok(false);
        }

        if let Err(error) = self.link_log(folder) {
            warn!(%error, "cannot create hard links to the log, so the log is not set aside");
        }
        let path = folder.directory.join(self.name("backup"));
        let renamed = folder.storage.rename_durably(&folder.directory, &part, &path);
        renamed.map_err(|error| failed("rename a file to", &path)(error.into()))?;
        let is_earlier = |(_, time): &(PathBuf, Duration)| time.as_secs() != self.seconds;
        files(folder)?.into_iter().filter(is_earlier).for_each(|(path, _)| folder.remove(&path));
        let synced = folder.storage.sync_directory(&folder.directory);
        synced.map_err(failed("sync", &folder.directory))?;
        warn!(
            path = %path.display(), has_store = self.store_bytes.is_some(),
            "this node was too far behind to compare its history with its peers', so it has set \
             its log and store aside before catching up; that matters only if a disk was rolled \
             back"
        );
        Ok(true)
    }

    /// Segments are only appended to, so a link keeps their present contents.
    fn link_log(&self, folder: &SnapshotFolder) -> io::Result<()> {
        let log = folder.directory.with_file_name(LOG);
        for name in folder.storage.list(&log)? {
            let Some(number) = segment_number(&name) else { continue };
            let link = folder.directory.join(self.name(&format!("segment-{number}")));
            match folder.storage.link(&log.join(name), &link) {
                // A snapshot covers a segment that was deleted in the meantime.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                linked => linked?,
            }
        }
        Ok(())
    }
}
