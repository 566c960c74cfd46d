//! Keeps copies of a cluster's current and previous `paxos` binaries in the controller's keys
//! directory. The previous binary is needed for a rollback. The current binary is kept so that an
//! operator can copy the keys directory to another machine, and deploy the same version from there.
//!
//! Until a cluster is first upgraded, `paxos-ctl deploy` selects the controller's own binary for
//! the nodes. An upgrade or a rollback selects a specific binary, whatever the version of the
//! controller. A host that has a working binary may keep it; see `facts::programs`.
//!
//! Each copy takes about 30 MB for each architecture.

use super::executable::{binary_info, copy, sha256};
use super::{release, unless_missing};
use paxos_ssh_interface::wire::build::Build;
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// The subdirectory of the keys directory that holds the copies.
pub const PROGRAMS: &str = "programs";

/// The number of checksum digits used to distinguish builds of the same version.
const SUM_CHARS: usize = 12;

/// A `paxos` binary that a cluster runs or has run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Program {
    pub version: String,
    /// The binary's SHA-256 checksum, as 64 hexadecimal digits.
    pub sum: String,
    /// The oldest and the newest cluster version that the binary supports.
    pub cluster_versions: (u16, u16),
}

impl Program {
    /// Reads the version and checksum of `file`. Fails if the file is unreadable or is not a
    /// `paxos` binary.
    pub fn of(file: &Path) -> Result<Program, Failure> {
        let unable = |error: io::Error| {
            let message = format!("cannot read the binary {}: {error}", file.display());
            Failure::new(Code::NotFound, message, "give the path of a paxos binary: --binary FILE")
        };
        let info = binary_info(file).map_err(unable)?;
        let Some(Build { version, cluster_versions }) = info.build else {
            let message = format!("{} is not a paxos binary", file.display());
            let hint = "use a paxos or paxos-ctl binary that was built for the hosts";
            return Err(Failure::new(Code::BadSettings, message, hint));
        };
        Ok(Program { version, sum: hex::encode(info.digest), cluster_versions })
    }

    /// Returns a display name that consists of the version and a prefix of the checksum.
    pub fn name(&self) -> String {
        format!("{}-{}", self.version, self.sum.get(..SUM_CHARS).unwrap_or(&self.sum))
    }

    /// Returns the path of the stored copy.
    pub fn path(&self, keys_dir: &Path) -> PathBuf {
        keys_dir.join(PROGRAMS).join(self.name()).join("paxos")
    }

    /// Copies `file` into the keys directory, together with the same release's binaries for other
    /// architectures. Skips copies that already exist. A failure never leaves a partial copy.
    pub(crate) fn store_copy(&self, file: &Path, keys_dir: &Path) -> Result<(), Failure> {
        let path = self.path(keys_dir);
        let unable = |error: io::Error| {
            let message = format!("cannot keep a copy of {}: {error}", file.display());
            let hint = format!("free up disk space for the keys directory {}", keys_dir.display());
            Failure::new(Code::Internal, message, hint)
        };
        let folder = path.parent().unwrap_or(keys_dir);
        DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(unable)?;
        for other in release::others(file) {
            let kept = folder.join(other.file_name().unwrap_or_default());
            if sha256(&kept).ok() != Some(sha256(&other).map_err(unable)?) {
                copy(&other, &kept, |_, _| {}).map_err(unable)?;
            }
        }
        if !path.exists() {
            copy(file, &path, |_, _| {}).map_err(unable)?;
        }
        self.verify_copy(keys_dir)
    }

    /// Checks that the stored copy exists and has the expected checksum.
    pub(crate) fn verify_copy(&self, keys_dir: &Path) -> Result<(), Failure> {
        let path = self.path(keys_dir);
        if Program::of(&path)?.sum == self.sum {
            return Ok(());
        }
        let what = format!("the contents of the binary {} do not match its name", path.display());
        Err(Failure::new(Code::Corrupt, what, "remove it and upgrade again"))
    }

    /// Removes all stored copies except those in `kept`.
    pub fn forget_others(keys_dir: &Path, kept: &[&Program]) -> io::Result<()> {
        for entry in unless_missing(fs::read_dir(keys_dir.join(PROGRAMS)))?.into_iter().flatten() {
            let entry = entry?;
            if !kept.iter().any(|program| *program.name() == *entry.file_name()) {
                fs::remove_dir_all(entry.path())?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_is_copied_whole_and_other_copies_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let keys = folder.path().join("keys");
        let make = |tail: &str| {
            let file = folder.path().join(format!("paxos{tail}"));
            let bytes = [fs::read(std::env::current_exe().unwrap()).unwrap(), tail.into()].concat();
            fs::write(&file, bytes).unwrap();
            (Program::of(&file).unwrap(), file)
        };
        let (one, one_file) = make("1");
        let (two, two_file) = make("2");
        assert_ne!(one.name(), two.name(), "two builds of one version");
        one.store_copy(&one_file, &keys).unwrap();
        one.store_copy(&one_file, &keys).unwrap();
        two.store_copy(&two_file, &keys).unwrap();
        assert_eq!(fs::read(two.path(&keys)).unwrap(), fs::read(&two_file).unwrap());
        for build in [&one_file, &two_file] {
            let other = release::file_name("aarch64");
            fs::copy(build, folder.path().join(&other)).unwrap();
            two.store_copy(&two_file, &keys).unwrap();
            assert_eq!(sha256(&two.path(&keys).with_file_name(other)).ok(), sha256(build).ok());
        }
        Program::forget_others(&keys, &[&two]).unwrap();
        assert!(!one.path(&keys).exists() && two.path(&keys).exists());
        fs::write(two.path(&keys), fs::read(&one_file).unwrap()).unwrap();
        assert_eq!(two.verify_copy(&keys).unwrap_err().code, Code::Corrupt);
        let text = folder.path().join("notes.txt");
        fs::write(&text, "no program").unwrap();
        assert_eq!(Program::of(&text).unwrap_err().code, Code::BadSettings);
        assert_eq!(Program::of(folder.path()).unwrap_err().code, Code::NotFound);
    }
}
