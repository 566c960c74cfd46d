//! Computes the SHA-256 checksums of executables.
//!
//! A `paxos-ctl` command needs the checksums of many copies of the same executable. Comparing two
//! files is much cheaper than hashing a file. So this module remembers the files that it has
//! hashed, and reuses their checksum for any file with the same contents.

use super::protocol::Digest;
use aws_lc_rs::digest::{Context, SHA256};
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

/// The size of one read. It is small enough that the two buffers of a comparison fit in the CPU's
/// cache.
const CHUNK_BYTES: usize = 64 << 10;

/// The maximum number of files in the cache. An upgrade needs the checksums of the old and the new
/// executable, for each of a few CPU architectures.
const REMEMBERED_MAX: usize = 8;

/// The minimum age of a file whose checksum is cached. File timestamps have a coarse resolution, so
/// a very recent file could change again and keep the same timestamp. The cache would then return a
/// stale checksum.
const AGE_SECONDS_MIN: i64 = 3;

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

#[derive(Clone)]
struct HashedFile {
    path: PathBuf,
    stamp: Stamp,
    digest: Digest,
}

impl HashedFile {
    /// Returns whether `other` has the same contents as this file had when it was hashed. `stamp`
    /// is the metadata of `other`.
    fn equals(&self, other: &File, stamp: Stamp) -> io::Result<bool> {
        // Avoid reading if it is the same, unchanged file, or if the lengths differ.
        if stamp == self.stamp {
            return Ok(true);
        }
        if stamp.length != self.stamp.length {
            return Ok(false);
        }
        let file = File::open(&self.path)?;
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

    /// Returns the checksum of a file.
    pub(super) fn of(&self, path: &Path, now: SystemTime) -> io::Result<Digest> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let file = File::open(path)?;
        let stamp = Stamp::of(&file)?;
        let hashed = lock().clone();
        if let Some(same) = hashed.iter().find(|it| it.equals(&file, stamp).unwrap_or(false)) {
            return Ok(same.digest);
        }
        let digest = hash(&file)?;
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().cast_signed();
        let (changed_seconds, _) = stamp.changed;
        // The length check keeps pipes out of the cache. They report a length of 0, and cannot be
        // read a second time for a comparison.
        if stamp.length > 0 && changed_seconds <= now - AGE_SECONDS_MIN {
            let mut hashed = lock();
            hashed.insert(0, HashedFile { path: path.to_owned(), stamp, digest });
            hashed.truncate(REMEMBERED_MAX);
        }
        Ok(digest)
    }
}

fn hash(mut input: impl Read) -> io::Result<Digest> {
    let mut context = Context::new(&SHA256);
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        match input.read(&mut chunk)? {
            0 => return Ok(context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")),
            length => context.update(&chunk[..length]),
        }
    }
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
            check("copy", &original, later);
            let mut changed = original.clone();
            changed[position] = 1;
            let recent = check("recent", &changed, UNIX_EPOCH);
            assert_eq!(checksums.0.lock().unwrap().len(), 1, "only the first is remembered");
            check("shorter", &original[..position], later);
            fs::hard_link(&first, folder.path().join("keeps the inode in use")).unwrap();
            fs::rename(recent, &first).unwrap();
            check("equal to the replacement", &changed, later);
            fs::remove_file(first).unwrap();
            check("equal to a removed file", &original, later);
        }
    }
}
