//! Detects at startup that a log is a copy, or that its host has rebooted. In both cases, the log
//! may have been rolled back to an older state.
//!
//! The file `identity` in the log's directory records the host's boot ID, and the birth times of
//! the directory and of its newest segment. No tool can copy a birth time on Linux, whereas a
//! rename keeps it. The segment is included because some tools restore files into the existing
//! directory. Inode and device numbers are not used: a copy may get the same inode number, and a
//! remount may change both numbers. On a file system without stable birth times, a reboot is
//! detected but a copy is not. If Linux hides the boot ID, every start counts as a reboot.
//!
//! Once a copy or a reboot has been detected, the file must not be updated until the node has
//! checked its log with its peers. Otherwise the file would match the log again, and after a
//! restart the node would trust the log without that check.

use super::LogDoubts;
use crate::disk::log::segment::{segment_number, segment_path};
use paxos_ssh_core::paxos::ballot::Slot;
use paxos_ssh_core::paxos::rollback::wait::RollbackRisk;
use paxos_ssh_interface::log::warn;
use serde::{Deserialize, Serialize};
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const NAME: &str = "identity";

/// The file's temporary name while it is written.
const WRITTEN: &str = "identity-written";

/// A random ID that Linux draws at each boot.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// A file system may store a birth time more coarsely than it first reports it, by up to this many
/// nanoseconds. A copy is always born later than its original.
const ROUNDING_MAX: u64 = 2_000_000_000;

/// A function that returns the birth time of a file.
type Birth = fn(&Path) -> io::Result<Option<u64>>;

/// The contents of the file, as JSON. Birth times are in nanoseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LogIdentity {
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
    if !is_known {
        return Ok(None);
    }
    let seconds = u64::try_from(found.stx_btime.tv_sec).ok();
    Ok(seconds.map(|seconds| Duration::new(seconds, found.stx_btime.tv_nsec)))
}

#[cfg(not(target_os = "linux"))]
fn birth_since_epoch(path: &Path) -> io::Result<Option<Duration>> {
    Ok(fs::metadata(path)?.created()?.duration_since(std::time::UNIX_EPOCH).ok())
}

fn boot_id() -> io::Result<String> {
    match fs::read_to_string(BOOT_ID)?.trim() {
        // A container may mask the file with `/dev/null`.
        "" => Err(io::Error::other("the file is empty")),
        id => Ok(id.to_owned()),
    }
}

/// Logs a warning for each kind of rollback that this host gives the node no way to recognise.
pub fn warn_of_missing_evidence(directory: &Path) {
    match boot_id() {
        Ok(_) => {}
        Err(error) if cfg!(target_os = "linux") => warn!(
            %error,
            "cannot read {BOOT_ID}, so this node treats every start as a boot of its host, and \
             waits for its peers before it votes; under systemd, remove ProcSubset=pid"
        ),
        Err(_) => warn!("this system has no boot ID, so a restored disk snapshot goes unnoticed"),
    }
    if let Ok(None) = birth(directory) {
        warn!("the log's file system reports no birth times, so a copied log goes unnoticed");
    }
}

/// Returns whether both birth times are known, and belong to different files.
fn is_reborn(recorded: Option<u64>, found: Option<u64>) -> bool {
    recorded.zip(found).is_some_and(|(recorded, found)| {
        !(recorded.saturating_sub(ROUNDING_MAX)..=recorded).contains(&found)
    })
}

/// Records the identity of a running node's log.
#[derive(Debug)]
pub struct Recorder {
    directory: PathBuf,
    birth: Birth,
}

impl Recorder {
    pub fn new(directory: PathBuf) -> Recorder {
        Recorder { directory, birth }
    }

    /// Updates the file `identity`. If writing it changes the directory's birth time, the file
    /// system has no stable birth times, and none are recorded from then on.
    ///
    /// # Errors
    /// Any I/O error. The previous record then stays.
    pub fn record(&mut self, diverged_at: Option<Slot>) -> io::Result<()> {
        let identity = LogIdentity::of(&self.directory, diverged_at, self.birth)?;
        identity.record(&self.directory)?;
        if is_reborn(identity.directory_birth, (self.birth)(&self.directory)?) {
            self.birth = |_| Ok(None);
            return self.record(diverged_at);
        }
        Ok(())
    }
}

impl LogIdentity {
    /// Returns the current identity of the log in `directory`.
    fn of(directory: &Path, diverged_at: Option<Slot>, birth: Birth) -> io::Result<LogIdentity> {
        let mut segment = 0;
        for entry in fs::read_dir(directory)? {
            segment = segment.max(segment_number(&entry?.file_name()).unwrap_or(0));
        }
        Ok(LogIdentity {
            boot: boot_id().ok(),
            directory_birth: birth(directory)?,
            segment,
            segment_birth: birth(&segment_path(directory, segment))?,
            diverged_at: diverged_at.map(|slot| slot.0),
        })
    }

    /// Records this identity in `directory`, unless it is already recorded there.
    fn record(&self, directory: &Path) -> io::Result<()> {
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
        // Sync the file again instead of the directory. On journalling file systems, that commits
        // the rename too. Only the log's writer thread may sync the directory: the kernel might
        // report a sync error to this thread alone, and the writer would miss it.
        file.sync_all()
    }
}

/// Compares the log in `directory` with its recorded identity. A log without the file `identity` is
/// trusted.
///
/// # Errors
/// Fails if the directory or the record cannot be read.
pub fn doubts(directory: &Path) -> io::Result<LogDoubts> {
    compare(directory, birth)
}

fn compare(directory: &Path, birth: Birth) -> io::Result<LogDoubts> {
    let json = match fs::read(directory.join(NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(LogDoubts::default()),
        read => read?,
    };
    let Ok(recorded) = serde_json::from_slice::<LogIdentity>(&json) else {
        // A damaged record cannot show that the log is the original.
        return Ok(LogDoubts { risk: Some(RollbackRisk::Copy), diverged_at: None });
    };
    let found = LogIdentity::of(directory, None, birth)?;
    let is_copy = is_reborn(recorded.directory_birth, found.directory_birth)
        || is_reborn(recorded.segment_birth, birth(&segment_path(directory, recorded.segment))?)
        || found.segment < recorded.segment;
    let risk = if is_copy {
        Some(RollbackRisk::Copy)
    } else {
        let has_booted = match recorded.boot.zip(found.boot) {
            Some((then, now)) => then != now,
            // Only Linux has a boot ID. If either is unknown there, a boot cannot be ruled out.
            None => cfg!(target_os = "linux"),
        };
        has_booted.then_some(RollbackRisk::Boot)
    };
    Ok(LogDoubts { risk, diverged_at: recorded.diverged_at.map(Slot) })
}

/// Deletes the file `identity`, so that the log in `directory` is trusted as it is.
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
    use std::os::unix::fs::MetadataExt;

    /// The kernel's clock for files advances in steps of up to 10 ms.
    #[expect(clippy::disallowed_methods, reason = "a later file must get a later birth time")]
    fn wait_for_file_clock() {
        std::thread::sleep(Duration::from_millis(20));
    }

    /// Creates a log with two segments and a record, or returns `None` without birth times.
    fn recorded_log(parent: &Path) -> Option<PathBuf> {
        let log = parent.join("log");
        fs::create_dir(&log).unwrap();
        for number in [1, 2] {
            fs::write(segment_path(&log, number), "records").unwrap();
        }
        let identity = LogIdentity::of(&log, None, birth).unwrap();
        identity.record(&log).unwrap();
        wait_for_file_clock();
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
    fn unstable_birth_times_do_not_make_a_restart_a_copy() {
        let time_of_change: Birth = |path| {
            let found = fs::metadata(path)?;
            Ok(Some(found.ctime() as u64 * 1_000_000_000 + found.ctime_nsec() as u64))
        };
        let after_remount: Birth = |path| Ok(birth(path)?.map(|it| it - it % ROUNDING_MAX));
        for (running, restarted) in [(time_of_change, time_of_change), (birth, after_remount)] {
            let parent = tempfile::tempdir().unwrap();
            let Some(log) = recorded_log(parent.path()) else { return };
            forget(&log).unwrap();
            let mut recorder = Recorder { birth: running, ..Recorder::new(log.clone()) };
            wait_for_file_clock();
            recorder.record(None).unwrap();
            wait_for_file_clock();
            fs::write(segment_path(&log, 2), "more records").unwrap();
            assert_eq!(compare(&log, restarted).unwrap().risk, None);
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
