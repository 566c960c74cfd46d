//! Reads entries from an open log. Entries that are still queued come from memory, and the others
//! from the log's segment files.
//!
//! Reads block on the disk, so [`super::reader`] performs the reads for peers on a separate thread.

use super::queue::SharedLog;
use super::segment::{FRAME_HEADER_BYTES, claimed_frame_bytes, read_frame, segment_path};
use super::{EntrySource, FrameLocation};
use crate::disk::files::{Handle, Storage};
use crate::disk::{LogError, command_bytes};
use crate::formats::log::record::decode_record;
use crate::telemetry::throttle::throttled;
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::message::Entry;
use paxos_ssh_core::paxos::record::Record;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size of one disk read. Reading this much also fetches the entries after the requested entry,
/// and those are usually needed next.
const READ_BYTES: usize = 256 * 1024;

/// The maximum number of slots whose locations one call to `Entries::read` looks up. This limits
/// how long the call holds the lock that it shares with the log's writer. A longer range takes
/// several calls.
const READ_SLOTS_MAX: usize = 16 * 1024;

/// The assumed size of an entry. `Entries::read` divides `bytes_max` by this size to estimate how
/// many slots to look up.
const ENTRY_BYTES: usize = 64;

/// Reads the entries of an open log.
pub(crate) struct Entries {
    shared: Arc<SharedLog>,
    directory: PathBuf,
    storage: Arc<dyn Storage>,
}

/// A cached byte range of a segment.
#[derive(Default)]
struct Chunk {
    segment: u64,
    offset: u64,
    bytes: Bytes,
    /// The open segment file. It is closed at the end of each `Entries::read`. If it stayed open,
    /// deleting the segment would not free its disk space.
    file: Option<Box<dyn Handle>>,
}

impl Chunk {
    /// Looks for the frame (encoded record) that starts at `offset` in the file `segment`. Returns
    /// the frame's start index in `bytes`, or `None` if this chunk does not contain the whole
    /// frame.
    fn find(&self, segment: u64, offset: u64) -> Option<usize> {
        if segment != self.segment {
            return None;
        }
        let at = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let end = at.checked_add(claimed_frame_bytes(&self.bytes, at)?)?;
        (end <= self.bytes.len()).then_some(at)
    }
}

impl Entries {
    pub(crate) fn new(
        shared: Arc<SharedLog>,
        directory: &Path,
        storage: Arc<dyn Storage>,
    ) -> Entries {
        let directory = directory.to_owned();
        Entries { shared, directory, storage }
    }

    /// Returns another handle to the same log, for use on another thread.
    pub(crate) fn clone_handle(&self) -> Entries {
        Entries::new(Arc::clone(&self.shared), &self.directory, Arc::clone(&self.storage))
    }

    /// Returns the number of bytes that this process has written to the log.
    pub(super) fn written_bytes(&self) -> u64 {
        self.shared.metrics.written_bytes.get()
    }

    /// Reads chosen entries. See [`crate::disk::Log::read`].
    pub(crate) fn read(
        &self,
        first: Slot,
        last: Slot,
        bytes_max: usize,
    ) -> Result<Vec<Arc<Entry<Bytes>>>, LogError> {
        let slots_max = (bytes_max / ENTRY_BYTES).clamp(READ_SLOTS_MAX / 8, READ_SLOTS_MAX);
        let sources = self.shared.look_up(first, last, slots_max);
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut chunk = Chunk::default();
        let mut slot = first;
        for source in sources {
            let entry = match source {
                EntrySource::Waiting(entry) => entry,
                EntrySource::OnDisk(location) => {
                    match self.read_entry(slot, location, &mut chunk) {
                        Ok(entry) => entry,
                        // The log was truncated after the lookup, which deleted the segment. This
                        // is not damage.
                        Err(_) if self.shared.is_dropped(slot) => break,
                        Err(error) => {
                            if error.as_obstacle().is_some() {
                                // The error does not indicate damage: the process may only lack a
                                // file descriptor, for example. The node that asked for the entry
                                // repeats its request.
                                throttled!(warn, %error, "cannot read an entry of the log now");
                            } else {
                                let (segment, _offset) = location.in_file();
                                self.shared.report_damage(segment, Some(slot), &error);
                            }
                            // Return the error only if no entry has been read yet.
                            if entries.is_empty() {
                                return Err(error);
                            }
                            break;
                        }
                    }
                }
            };
            bytes += command_bytes(&entry);
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
            slot = slot.next();
        }
        if entries.is_empty() {
            return Err(LogError::Missing { slot: first });
        }
        Ok(entries)
    }

    fn read_entry(
        &self,
        slot: Slot,
        location: FrameLocation,
        chunk: &mut Chunk,
    ) -> Result<Arc<Entry<Bytes>>, LogError> {
        let (segment, offset) = location.in_file();
        // Read a chunk that starts at the record. If the record is longer than that, read it again
        // in full.
        if chunk.find(segment, offset).is_none() {
            self.read_chunk(chunk, segment, offset, READ_BYTES)?;
            let claimed = claimed_frame_bytes(&chunk.bytes, 0).unwrap_or(FRAME_HEADER_BYTES);
            if claimed > READ_BYTES {
                self.read_chunk(chunk, segment, offset, claimed)?;
            }
        }
        let path = || segment_path(&self.directory, segment);
        let damaged = |why: &str| LogError::Corrupt { path: path(), offset, why: why.to_owned() };
        let at = chunk.find(segment, offset).ok_or_else(|| damaged("the record is truncated"))?;
        let bytes = read_frame(&chunk.bytes, at).map_err(damaged)?;
        let record = decode_record(&bytes).map_err(|error| LogError::Record {
            path: path(),
            offset,
            error,
        })?;
        match record {
            Record::Accepted(vote) if vote.slot == slot => Ok(vote.entry),
            Record::Learned { slot: found, entry } if found == slot => Ok(entry),
            _ => Err(damaged("the record at this offset does not match the slot")),
        }
    }

    /// Fills `chunk` with up to `bytes_max` bytes of `segment`, starting at `offset`.
    fn read_chunk(
        &self,
        chunk: &mut Chunk,
        segment: u64,
        offset: u64,
        bytes_max: usize,
    ) -> Result<(), LogError> {
        let path = segment_path(&self.directory, segment);
        let failed = |source| LogError::Io { action: "read", path: path.clone(), source };
        let file = match chunk.file.take() {
            Some(file) if chunk.segment == segment => file,
            _ => self.storage.open(&path).map_err(failed)?,
        };
        let left = file.length().map_err(failed)?.saturating_sub(offset);
        let mut bytes =
            vec![0; usize::try_from(left).map_or(bytes_max, |left| left.min(bytes_max))];
        file.read(&mut bytes, offset).map_err(failed)?;
        *chunk = Chunk { segment, offset, bytes: Bytes::from(bytes), file: Some(file) };
        Ok(())
    }
}
