//! Recognises at startup that a log is a copy, or that its host has booted.
//!
//! The file `identity` in the log's directory records the host's boot ID, and the birth times of
//! the directory and of its newest segment. No tool can copy a birth time on Linux, whereas a
//! rename keeps it. The segment is included because some tools restore files into the existing
//! directory. Inode and device numbers are not used: a copy may reuse the former, and a remount may
//! change both. Without birth times, only a boot is recognised.
//!
//! The file must not be updated while the log is in doubt, or a restart would end that doubt.

use super::LogDoubts;
use crate::disk::log::segment::{segment_number, segment_path};
use crate::paxos::ballot::Slot;
use crate::paxos::rollback::wait::RollbackRisk;
use serde::{Deserialize, Serialize};
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

const NAME: &str = "identity";

/// The file's temporary name while it is written.
const WRITTEN: &str = "identity-written";

/// A random ID that Linux draws at each boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The contents of the file, as JSON. Birth times are in nanoseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogIdentity {
    boot: Option<String>,
    directory_birth: Option<u64>,
    segment: u64,
    segment_birth: Option<u64>,
    /// See [`LogDoubts::diverged_at`].
    diverged_at: Option<u64>,
}

/// Returns the birth time of a file, unless the file is gone or its file system keeps none.
fn birth(path: &Path) -> io::Result<Option<u64>> {
    match birth_since_epoch(path) {
        Ok(birth) => Ok(birth.and_then(|birth| u64::try_from(birth.as_nanos()).ok())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Unsupported) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// With musl, the standard library does not report birth times.
#[cfg(target_os = "linux")]
fn birth_since_epoch(path: &Path) -> io::Result<Option<Duration>> {
    use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME)?;
    let is_known = found.stx_mask & StatxFlags::BTIME.bits() != 0;
    let seconds = u64::try_from(found.stx_btime.tv_sec).ok().filter(|_| is_known);
    Ok(seconds.map(|seconds| Duration::new(seconds, found.stx_btime.tv_nsec)))
}

#[cfg(not(target_os = "linux"))]
fn birth_since_epoch(path: &Path) -> io::Result<Option<Duration>> {
    Ok(fs::metadata(path)?.created()?.duration_since(std::time::UNIX_EPOCH).ok())
}

/// Returns whether both values are known, and differ.
fn differ<T: PartialEq>(recorded: Option<T>, found: Option<T>) -> bool {
    recorded.zip(found).is_some_and(|(recorded, found)| recorded != found)
}

impl LogIdentity {
    /// Returns the current identity of the log in `directory`.
    ///
    /// # Errors
    /// Fails if the directory cannot be read.
    pub fn of(directory: &Path, diverged_at: Option<Slot>) -> io::Result<LogIdentity> {
        let mut segment = 0;
        for entry in fs::read_dir(directory)? {
            segment = segment.max(segment_number(&entry?.file_name()).unwrap_or(0));
        }
        let boot = match fs::read_to_string(BOOT_ID) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
            read => Some(read?.trim().to_owned()),
        };
        Ok(LogIdentity {
            boot,
            directory_birth: birth(directory)?,
            segment,
            segment_birth: birth(&segment_path(directory, segment))?,
            diverged_at: diverged_at.map(|slot| slot.0),
        })
    }

    /// Records this identity in `directory`, unless it is already recorded there.
    ///
    /// # Errors
    /// Any I/O error. The previous record then stays.
    pub fn record(&self, directory: &Path) -> io::Result<()> {
        let json = serde_json::to_vec(self)?;
        if fs::read(directory.join(NAME)).is_ok_and(|recorded| recorded == json) {
            return Ok(());
        }
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(directory.join(WRITTEN))?;
        file.write_all(&json)?;
        file.sync_all()?;
        fs::rename(directory.join(WRITTEN), directory.join(NAME))?;
        // Only the log's writer may sync the directory, or it could miss an error. On journalling
        // file systems, this sync commits the rename too.
        file.sync_all()
    }
}

/// Compares the log in `directory` with its recorded identity. A log without a record is trusted.
///
/// # Errors
/// Fails if the directory or the record cannot be read.
pub fn doubts(directory: &Path) -> io::Result<LogDoubts> {
    let json = match fs::read(directory.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(LogDoubts::default()),
        read => read?,
    };
    let Ok(recorded) = serde_json::from_slice::<LogIdentity>(&json) else {
        // A damaged record cannot show that the log is the original.
        return Ok(LogDoubts { risk: Some(RollbackRisk::Copy), diverged_at: None });
    };
    let found = LogIdentity::of(directory, None)?;
    let is_copy = differ(recorded.directory_birth, found.directory_birth)
        || differ(recorded.segment_birth, birth(&segment_path(directory, recorded.segment))?)
        || found.segment < recorded.segment;
    let risk = if is_copy {
        Some(RollbackRisk::Copy)
    } else {
        differ(recorded.boot, found.boot).then_some(RollbackRisk::Boot)
    };
    Ok(LogDoubts { risk, diverged_at: recorded.diverged_at.map(Slot) })
}

/// Deletes the record, so that the log in `directory` is trusted as it is.
///
/// # Errors
/// Fails if the record exists and cannot be deleted.
pub fn forget(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    /// Creates a log with two segments and a record, or returns `None` without birth times.
    #[expect(clippy::disallowed_methods, reason = "a later file must get a later birth time")]
    fn recorded_log(parent: &Path) -> Option<PathBuf> {
        let log = parent.join("log");
        fs::create_dir(&log).unwrap();
        for number in [1, 2] {
            fs::write(segment_path(&log, number), "records").unwrap();
        }
        let identity = LogIdentity::of(&log, None).unwrap();
        identity.record(&log).unwrap();
        // The kernel's clock for files advances in steps of up to 10 ms.
        std::thread::sleep(Duration::from_millis(20));
        identity.directory_birth.map(|_| log)
    }

    fn copy_over(file: &Path) {
        let copy = file.with_extension("copy");
        fs::copy(file, &copy).unwrap();
        fs::rename(copy, file).unwrap();
    }

    fn copy_directory(log: &Path) {
        let original = log.with_extension("original");
        fs::rename(log, &original).unwrap();
        fs::create_dir(log).unwrap();
        for entry in fs::read_dir(original).unwrap().flatten() {
            fs::copy(entry.path(), log.join(entry.file_name())).unwrap();
        }
    }

    fn rotate_and_truncate(log: &Path) {
        fs::write(segment_path(log, 3), "records").unwrap();
        for number in [1, 2] {
            fs::remove_file(segment_path(log, number)).unwrap();
        }
    }

    #[test]
    fn a_copy_is_told_from_the_original() {
        type Change = fn(&Path);
        let copy = Some(RollbackRisk::Copy);
        let cases: [(&str, Change, _); 8] = [
            ("nothing", |_| {}, None),
            ("the log grows", rotate_and_truncate, None),
            ("the record is deleted", |log| forget(log).unwrap(), None),
            ("the directory is copied", copy_directory, copy),
            ("a segment is restored", |log| copy_over(&segment_path(log, 2)), copy),
            ("a segment is lost", |log| fs::remove_file(segment_path(log, 2)).unwrap(), copy),
            ("the record is damaged", |log| fs::write(log.join(NAME), "{").unwrap(), copy),
            (
                "the log grows, and is then copied",
                |log| {
                    rotate_and_truncate(log);
                    copy_directory(log);
                },
                copy,
            ),
        ];
        for (name, change, expected) in cases {
            let parent = tempfile::tempdir().unwrap();
            let Some(log) = recorded_log(parent.path()) else { return };
            change(&log);
            // A rename alone changes nothing.
            let moved = parent.path().join("moved");
            fs::rename(log, &moved).unwrap();
            assert_eq!(doubts(&moved).unwrap().risk, expected, "{name}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_stored_record_shows_a_boot_and_a_divergence() {
        let log = tempfile::tempdir().unwrap();
        let stored = r#"{"boot":"another","directory_birth":null,"segment":0,
            "segment_birth":null,"diverged_at":17}"#;
        fs::write(log.path().join(NAME), stored).unwrap();
        let expected = LogDoubts { risk: Some(RollbackRisk::Boot), diverged_at: Some(Slot(17)) };
        assert_eq!(doubts(log.path()).unwrap(), expected);
    }
}
