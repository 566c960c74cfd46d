//! Compares executables by checksum, and checks which CPU architecture they were built for.

use super::checksum::{BinaryInfo, Checksums};
use super::found::{FileState, OtherBinary};
use super::process::without_proc;
use super::protocol::Digest;
use paxos_ssh_interface::wire::build::Build;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The chunk size for reading and copying executables.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

/// Returns the checksum and the build marker of an executable. The result is cached, because the
/// same file is usually sent to many hosts.
pub(crate) fn binary_info(path: &Path) -> io::Result<BinaryInfo> {
    static CHECKSUMS: Checksums = Checksums::new();
    CHECKSUMS.of(path, SystemTime::now())
}

/// Returns the build marker of a file, or `None` if it is unreadable or not a `paxos` binary.
pub(crate) fn build_of(path: &Path) -> Option<Build> {
    binary_info(path).ok()?.build
}

/// Describes an installed binary. Returns `None` if the file is unreadable or not a `paxos` binary.
pub(crate) fn describe(path: &Path) -> Option<OtherBinary> {
    let Build { version, cluster_versions } = build_of(path)?;
    Some(OtherBinary { version, cluster_versions })
}

/// Returns the SHA-256 checksum of an executable.
pub fn sha256(path: &Path) -> io::Result<Digest> {
    Ok(binary_info(path)?.digest)
}

/// Checks whether the file `installed` has the checksum `wanted`. If `running` is the pid of a
/// process, the result is `Same` only if that process's executable has this checksum too.
pub(crate) fn compare(
    installed: &Path,
    running: Option<u32>,
    wanted: &Digest,
) -> io::Result<FileState> {
    if !installed.try_exists()? {
        return Ok(FileState::Absent);
    }
    let mut same = sha256(installed)? == *wanted;
    // Check the running process too. An interrupted deployment may have installed the new file
    // without restarting the node.
    if same
        && without_proc::IS_NEEDED
        && let Some(pid) = running
    {
        // Without `/proc`, the process's executable cannot be read. Assume that it is the installed
        // file if the process started after the file was written. Allow one second for rounding.
        let process_age =
            without_proc::find(pid).map(|it| it.age.saturating_sub(Duration::from_secs(1)));
        same = process_age <= fs::metadata(installed)?.modified()?.elapsed().ok();
    } else if same && let Some(pid) = running {
        let running_file = PathBuf::from(format!("/proc/{pid}/exe"));
        let inode = |path: &Path| fs::metadata(path).map(|found| (found.dev(), found.ino()));
        same = inode(&running_file)? == inode(installed)? || sha256(&running_file)? == *wanted;
    }
    Ok(if same { FileState::Same } else { FileState::Differs })
}

/// Copies an executable to `target` atomically and durably. Reports progress by calling `copied`
/// with the bytes copied so far and the total size.
pub(crate) fn copy(source: &Path, target: &Path, copied: impl Fn(u64, u64)) -> io::Result<()> {
    let temporary = target.with_file_name(".paxos.new");
    let mut from = File::open(source)?;
    let mut to =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o755).open(&temporary)?;
    let total = from.metadata()?.len();
    let mut done = 0;
    while let chunk @ 1.. = io::copy(&mut from.by_ref().take(CHUNK_BYTES as u64), &mut to)? {
        done += chunk;
        copied(done, total);
    }
    to.set_permissions(fs::Permissions::from_mode(0o755))?;
    to.sync_all()?;
    // Close the file before it gets its final name, because a file that is open for writing cannot
    // be executed.
    drop(to);
    fs::rename(&temporary, target)?;
    File::open(target.with_file_name("."))?.sync_all()
}

/// The number of bytes of an ELF header needed to identify the architecture.
pub(crate) const ELF_HEADER_BYTES: usize = 20;

/// Maps architecture names from `uname -m` to their `e_machine` values in the ELF header.
pub(crate) const MACHINES: [(&str, u16); 6] = [
    ("x86_64", 62),
    ("aarch64", 183),
    ("riscv64", 243),
    ("armv7l", 40),
    ("i686", 3),
    ("s390x", 22),
];

/// Returns the reason, if any, why an executable with this ELF `header` cannot run on
/// `architecture`.
pub(crate) fn arch_mismatch(header: &[u8; ELF_HEADER_BYTES], architecture: &str) -> Option<String> {
    if !header.starts_with(b"\x7fELF") {
        return Some("is not a Linux binary".to_owned());
    }
    let (_, wanted) = MACHINES.iter().find(|(name, _)| *name == architecture)?;
    // Byte 5 of the header gives the byte order, and bytes 18 and 19 hold `e_machine`.
    let number = match header[5] {
        // The file is big-endian.
        2 => u16::from_be_bytes([header[18], header[19]]),
        _ => u16::from_le_bytes([header[18], header[19]]),
    };
    if number == *wanted {
        return None;
    }
    let known = MACHINES.iter().find(|(_, known)| *known == number);
    let name = known.map_or("another architecture", |(name, _)| name);
    Some(format!("is built for {name}, but the host is {architecture}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_for_another_machine_is_not_sent() {
        let mut header = [0; ELF_HEADER_BYTES];
        assert_eq!(arch_mismatch(&header, "x86_64").as_deref(), Some("is not a Linux binary"));
        header[..6].copy_from_slice(b"\x7fELF\x02\x01");
        header[18] = 62;
        assert_eq!(arch_mismatch(&header, "x86_64"), None);
        let aarch64 = arch_mismatch(&header, "aarch64");
        assert_eq!(aarch64.as_deref(), Some("is built for x86_64, but the host is aarch64"));
        assert_eq!(arch_mismatch(&header, "future architecture"), None, "it may be compatible");
        header[18] = 243;
        assert_eq!(
            arch_mismatch(&header, "s390x").as_deref(),
            Some("is built for riscv64, but the host is s390x")
        );
    }
}
