//! Scrubbing: periodically re-reads stored files, to find corruption while the node can still
//! replace them from its in-memory state.
//!
//! The log and the snapshots each have a [`ScrubPace`], which schedules the passes over their
//! files. [`LogScrub`] verifies the log's segment files with the same code as recovery. Snapshots
//! are verified in `snapshots::sender`.
//!
//! The log's writer would not notice if its file were deleted, because writes to an open file still
//! succeed. [`LogScrub`] therefore also checks every few seconds that the directory still lists all
//! segments.
//!
//! An error that does not indicate damage, such as a lack of file descriptors, is an [`Obstacle`].
//! It suspends the pass until the next check of the directory.

use super::files::{Storage, is_damage, is_missing};
use super::log::queue::SharedLog;
use super::log::segment::segment_path;
use super::log::segment_reader::SegmentReader;
use super::{LogError, LogOwner, Obstacle};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The minimum pause between two passes. On a busy node, a file may be created and deleted within
/// one pause, and is then never scrubbed.
const PASS_PAUSE_MIN: Duration = Duration::from_secs(30);

/// The limit on the average rate of scrubbing, which is about 1% of a slow disk's throughput. For
/// example, a pass that read 600 MiB is followed by a pause of 600 seconds.
const BYTES_PER_SECOND: u64 = 1 << 20;

/// The minimum pause between two checks that the directory still lists all segments.
const NAMES_PAUSE_MIN: Duration = Duration::from_secs(3);

/// A pass is divided into steps, each of which reads about this many bytes.
const STEP_BYTES: u64 = 1 << 20;

/// The pause between two steps. It limits the peak rate during a pass to 16 MiB/s.
pub(super) const STEP_PAUSE: Duration = Duration::from_millis(64);

/// Schedules the passes over a set of files.
#[derive(Debug, Default)]
pub(super) struct ScrubPace {
    /// When the next pass is due. It is `None` until the first call to `is_due`.
    next: Option<Duration>,
}

impl ScrubPace {
    pub(super) fn is_due(&mut self, now: Duration) -> bool {
        now >= *self.next.get_or_insert(now + PASS_PAUSE_MIN)
    }

    /// Records the end of a pass over this many bytes.
    pub(super) fn finish_pass(&mut self, bytes: u64, now: Duration) {
        let pause = Duration::from_secs(bytes / BYTES_PER_SECOND);
        self.next = Some(now + pause.max(PASS_PAUSE_MIN));
    }
}

/// The range of the log that is durable and still needed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Extent {
    pub first_segment: u64,
    pub last_segment: u64,
    /// Where the durable blocks of the last segment end.
    pub end: u64,
    /// The device and inode numbers of the file to which the writer appends, if known.
    pub open_file: Option<(u64, u64)>,
}

/// Periodically verifies all segments of a log.
pub(crate) struct LogScrub {
    shared: Arc<SharedLog>,
    directory: PathBuf,
    owner: LogOwner,
    storage: Arc<dyn Storage>,
    pace: ScrubPace,
    pass: Option<Pass>,
    /// When `check_names` last ran.
    names_checked: Duration,
    /// Whether an obstacle has suspended the scrubbing until `check_names` runs again.
    is_suspended: bool,
}

struct Pass {
    /// The segments that this pass has not finished. The first of them is being read.
    left: Extent,
    reader: Option<SegmentReader>,
    /// The bytes that this pass has read so far.
    bytes: u64,
}

impl LogScrub {
    pub(super) fn new(
        shared: Arc<SharedLog>,
        directory: PathBuf,
        owner: LogOwner,
        storage: Arc<dyn Storage>,
    ) -> LogScrub {
        LogScrub {
            shared,
            directory,
            owner,
            storage,
            pace: ScrubPace::default(),
            pass: None,
            names_checked: Duration::ZERO,
            is_suspended: false,
        }
    }

    /// Creates another scrubber for the same log, for use on another thread.
    pub(super) fn clone_handle(&self) -> LogScrub {
        let shared = Arc::clone(&self.shared);
        let storage = Arc::clone(&self.storage);
        LogScrub::new(shared, self.directory.clone(), self.owner.clone(), storage)
    }

    /// Verifies the next chunk, starting a pass if one is due. Returns whether a pass is still in
    /// progress and can continue at once.
    pub(super) fn step(&mut self, now: Duration) -> bool {
        let are_names_due = now >= self.names_checked + NAMES_PAUSE_MIN;
        if self.is_suspended && !are_names_due {
            return false;
        }
        let mut names = Ok(());
        if are_names_due {
            self.names_checked = now;
            names = self.check_names();
        }
        let continues = names.and_then(|()| self.continue_pass(now));
        self.is_suspended = continues.is_err();
        self.shared.set_scrub_obstacle(continues.clone().err());
        continues.unwrap_or(false)
    }

    /// Verifies the next chunk. After an obstacle, the next call starts that segment again.
    fn continue_pass(&mut self, now: Duration) -> Result<bool, Obstacle> {
        let mut pass = match self.pass.take() {
            Some(pass) => pass,
            None if self.pace.is_due(now) => {
                Pass { left: self.shared.extent(), reader: None, bytes: 0 }
            }
            None => return Ok(false),
        };
        let segment = pass.left.first_segment;
        let has_more = match self.read(&mut pass) {
            Ok(has_more) => has_more,
            Err(error) => {
                // Do not report the segment as damaged if the whole directory is missing. The
                // directory may only have been moved, with the segment intact. No repair is
                // possible without the directory anyway.
                let _ = self.check_names(); // The next periodic check reports any obstacle.
                if let Some(obstacle) = error.as_obstacle() {
                    self.pass = Some(pass);
                    return Err(obstacle);
                }
                if !self.shared.is_directory_missing() {
                    self.shared.report_damage(segment, None, &error);
                }
                false
            }
        };
        if !has_more {
            // Continue with the next segment, skipping any that have become obsolete meanwhile.
            pass.left.first_segment = self.shared.extent().first_segment.max(segment + 1);
        }
        if pass.left.first_segment > pass.left.last_segment {
            self.pace.finish_pass(pass.bytes, now);
            return Ok(false);
        }
        self.pass = Some(pass);
        Ok(true)
    }

    /// Checks that all segments still exist, and that the last segment is still the file that the
    /// writer has open. Reports the newest segment that fails the check as damaged.
    fn check_names(&self) -> Result<(), Obstacle> {
        let Extent { first_segment, last_segment, open_file, .. } = self.shared.extent();
        let names = match self.storage.list(&self.directory) {
            Err(error) if !is_damage(&error) => {
                return Err(Obstacle::new("list", &self.directory, &error));
            }
            names => names,
        };
        self.shared.set_directory_missing(names.as_ref().is_err_and(is_missing));
        // Report no damage if the directory cannot be listed. If the cause is a failing device, the
        // next pass finds and reports the unreadable segments.
        let Ok(names) = names.map(BTreeSet::from_iter) else { return Ok(()) };
        for number in (first_segment..=last_segment).rev() {
            let path = segment_path(&self.directory, number);
            let is_replaced = |written| {
                let named = self.storage.open(&path).ok().and_then(|file| file.identity());
                named.is_some_and(|named| named != written)
            };
            let is_deleted = path.file_name().is_some_and(|name| !names.contains(name));
            if is_deleted || (number == last_segment && open_file.is_some_and(is_replaced)) {
                let why = "the file was deleted or replaced".to_owned();
                self.shared.report_damage(
                    number,
                    None,
                    &LogError::Corrupt { path, offset: 0, why },
                );
                break;
            }
        }
        Ok(())
    }

    /// Reads the next chunk of the current segment. Returns whether the segment has more data.
    fn read(&self, pass: &mut Pass) -> Result<bool, LogError> {
        let Extent { first_segment: number, last_segment, end, .. } = pass.left;
        let mut reader = match pass.reader.take() {
            Some(reader) => reader,
            None => self.open(number)?,
        };
        let begun = reader.offset();
        while reader.offset() < begun + STEP_BYTES {
            let before = reader.offset();
            if number == last_segment && before >= end {
                return Ok(false);
            }
            if reader.next_block(false)?.is_none() {
                return if number < last_segment { Ok(false) } else { Err(reader.cut_short()) };
            }
            pass.bytes += reader.offset() - before;
        }
        pass.reader = Some(reader);
        Ok(true)
    }

    fn open(&self, number: u64) -> Result<SegmentReader, LogError> {
        // Ignore errors here, because `SegmentReader::open` reports them below.
        if let Ok(file) = self.storage.open(&segment_path(&self.directory, number)) {
            file.drop_cache();
        }
        let mut reader = SegmentReader::open(&self.directory, number, &self.owner, &*self.storage)?;
        reader.checkpoint()?;
        Ok(reader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_more_a_pass_reads_the_later_the_next_begins() {
        let mut pace = ScrubPace::default();
        let at = Duration::from_secs;
        assert_eq!([100, 129, 130].map(|now| pace.is_due(at(now))), [false, false, true]);
        pace.finish_pass(1 << 20, at(130));
        assert_eq!([159, 160].map(|now| pace.is_due(at(now))), [false, true]);
        pace.finish_pass(600 << 20, at(200));
        assert_eq!([799, 800].map(|now| pace.is_due(at(now))), [false, true]);
    }
}
