//! Reads the SHA-256 checksum and the build marker of an executable, in one pass.
//!
//! A `paxos-ctl` command needs these for many copies of the same executable. Comparing two files is
//! much cheaper than hashing a file. So this module remembers the files that it has read, and
//! reuses their result for any file with the same contents.

use super::protocol::Digest;
use aws_lc_rs::digest::{Context, SHA256};
use paxos_ssh_interface::files::bounded::open_executable;
use paxos_ssh_interface::wire::build::Build;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

/// The size of one read. It is small enough that the two buffers of a comparison fit in the CPU's
/// cache.
const CHUNK_BYTES: usize = 64 << 10;

/// The maximum number of files in the cache. An upgrade needs the old and the new executable for
/// each of a few CPU architectures, and each local node has a copy of its own.
const REMEMBERED_MAX: usize = 32;

/// The minimum age of a file whose checksum is cached. File timestamps have a coarse resolution, so
/// a very recent file could change again and keep the same timestamp. The cache would then return a
/// stale checksum. A timestamp that is at least this far in the future is safe too.
const AGE_SECONDS_MIN: u64 = 3;

/// The metadata that shows whether a file has been modified or replaced.
#[derive(Clone, Copy, PartialEq)]
struct Stamp {
    /// The device and inode numbers.
    inode: (u64, u64),
    length: u64,
    /// The file's `ctime`, as seconds and nanoseconds.
    changed: (i64, i64),
}

impl Stamp {
    fn of(file: &File) -> io::Result<Stamp> {
        let found = file.metadata()?;
        let changed = (found.ctime(), found.ctime_nsec());
        Ok(Stamp { inode: (found.dev(), found.ino()), length: found.len(), changed })
    }
}

/// What identifies the contents of an executable.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct BinaryInfo {
    pub(crate) digest: Digest,
    /// `None` if the file is not a `paxos` binary.
    pub(crate) build: Option<Build>,
}

struct HashedFile {
    path: PathBuf,
    stamp: Stamp,
    info: BinaryInfo,
}

impl HashedFile {
    /// Returns whether `other` has the same contents as this file had when it was hashed. `stamp`
    /// is the metadata of `other`.
    fn equals(&self, other: &File, stamp: Stamp) -> io::Result<bool> {
        if stamp.length != self.stamp.length {
            return Ok(false);
        }
        let file = open_executable(&self.path)?;
        let mut ours = vec![0; CHUNK_BYTES];
        let mut theirs = vec![0; CHUNK_BYTES];
        for offset in (0..stamp.length).step_by(CHUNK_BYTES) {
            let length = (stamp.length - offset).min(CHUNK_BYTES as u64) as usize;
            file.read_exact_at(&mut ours[..length], offset)?;
            other.read_exact_at(&mut theirs[..length], offset)?;
            if ours[..length] != theirs[..length] {
                return Ok(false);
            }
        }
        // The comparison counts only if this file has not changed since it was hashed.
        Ok(Stamp::of(&file)? == self.stamp)
    }
}

/// The files that have been hashed, the most recent one first.
pub(super) struct Checksums(Mutex<Vec<HashedFile>>);

impl Checksums {
    pub(super) const fn new() -> Checksums {
        Checksums(Mutex::new(Vec::new()))
    }

    /// Returns the checksum and the build marker of a file.
    pub(super) fn of(&self, path: &Path, now: SystemTime) -> io::Result<BinaryInfo> {
        // Keep the lock while reading. The threads of all hosts ask for the same file at once, and
        // the others can then use the cached result of the first.
        let mut hashed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let file = open_executable(path)?;
        let stamp = Stamp::of(&file)?;
        if let Some(unchanged) = hashed.iter().find(|it| it.stamp == stamp) {
            return Ok(unchanged.info.clone());
        }
        let info = match hashed.iter().find(|it| it.equals(&file, stamp).unwrap_or(false)) {
            Some(copy) => copy.info.clone(),
            None => hash(&file)?,
        };
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
        let (changed_seconds, _) = stamp.changed;
        if changed_seconds.abs_diff(now) >= AGE_SECONDS_MIN {
            hashed.insert(0, HashedFile { path: path.to_owned(), stamp, info: info.clone() });
            hashed.truncate(REMEMBERED_MAX);
        }
        Ok(info)
    }
}

fn hash(input: impl Read) -> io::Result<BinaryInfo> {
    let mut context = Context::new(&SHA256);
    let build = Build::of(input, |chunk| context.update(chunk))?;
    let digest = context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes");
    Ok(BinaryInfo { digest, build })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::time::Duration;

    #[test]
    fn a_checksum_is_reused_only_for_the_contents_that_were_hashed() {
        let later = SystemTime::now() + Duration::from_secs(3600);
        let original = vec![0_u8; 2 * CHUNK_BYTES + 1];
        for position in [0, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES] {
            let folder = tempfile::tempdir().unwrap();
            let checksums = Checksums::new();
            let check = |name: &str, bytes: &[u8], now: SystemTime| {
                let path = folder.path().join(name);
                fs::write(&path, bytes).unwrap();
                assert_eq!(checksums.of(&path, now).unwrap(), hash(bytes).unwrap(), "{name}");
                path
            };
            let first = check("first", &original, later);
            check("copy from the future", &original, UNIX_EPOCH);
            let mut changed = original.clone();
            changed[position] = 1;
            let recent = check("recent", &changed, SystemTime::now());
            assert_eq!(checksums.0.lock().unwrap().len(), 2, "the recent file is not remembered");
            check("shorter", &original[..position], later);
            fs::hard_link(&first, folder.path().join("keeps the inode in use")).unwrap();
            fs::rename(recent, &first).unwrap();
            check("equal to the replacement", &changed, later);
            fs::remove_file(first).unwrap();
            check("equal to a removed file", &original, later);
        }
    }
}
