//! The properties of a directory's file system that matter to a node.

use rustix::fs::statfs;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// The file systems that operators should be warned about before a node stores data on them. Each
/// entry starts with the magic number from statfs(2).
const KINDS: [(u32, &str, MountKind); 16] = [
    (0x0102_1994, "tmpfs", MountKind::Memory),
    (0x8584_58f6, "ramfs", MountKind::Memory),
    (0x0000_6969, "nfs", MountKind::Network),
    (0x0000_517b, "smb", MountKind::Network),
    (0xff53_4d42, "cifs", MountKind::Network),
    (0xfe53_4d42, "smb2", MountKind::Network),
    (0x0102_1997, "9p", MountKind::Network),
    (0x5346_414f, "afs", MountKind::Network),
    (0x6b41_4653, "afs", MountKind::Network),
    (0x00c3_6400, "ceph", MountKind::Network),
    (0x0bd0_0bd0, "lustre", MountKind::Network),
    (0x6573_5546, "fuse", MountKind::Program),
    (0x794c_7630, OVERLAY, MountKind::Disk),
    // The remaining entries are copy-on-write file systems. btrfs is one too, but is not listed,
    // because it lets the node disable copy-on-write for the write-ahead log.
    (0x2fc1_2fc1, "zfs", MountKind::Disk),
    (0xca45_1a4e, "bcachefs", MountKind::Disk),
    (0x0000_3434, "nilfs2", MountKind::Disk),
];

/// The type name of a container's root file system. Operators are warned about it because its data
/// is lost when the container is removed. The other [`MountKind::Disk`] entries in `KINDS` get a
/// warning about copy-on-write instead.
pub(crate) const OVERLAY: &str = "overlayfs";

/// Where a file system stores its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountKind {
    /// On a local disk. This is also assumed for unrecognised file systems.
    Disk,
    /// In memory, so the data is lost on reboot.
    Memory,
    /// On another host.
    Network,
    /// In a location chosen by a user-space process (FUSE).
    Program,
}

/// The file system that contains a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The file system type, such as `tmpfs`. It is empty for types that need no warning.
    pub name: String,
    /// Where the file system stores its data.
    pub kind: MountKind,
    /// Whether the file system is mounted with `noexec`.
    pub noexec: bool,
}

impl Mount {
    /// Examines the file system of an existing directory.
    pub fn of(directory: &Path) -> io::Result<Mount> {
        #[cfg(target_os = "linux")]
        let noexec =
            rustix::fs::statvfs(directory)?.f_flag.contains(rustix::fs::StatVfsMountFlags::NOEXEC);
        #[cfg(not(target_os = "linux"))]
        let noexec = false;
        // The type of `f_type` depends on the platform, but all magic numbers fit in 32 bits.
        let number = statfs(directory)?.f_type as u32;
        let known = KINDS.iter().find(|(known, _, _)| *known == number);
        let (name, kind) = known.map_or(("", MountKind::Disk), |(_, name, kind)| (name, *kind));
        Ok(Mount { name: name.to_owned(), kind, noexec })
    }
}

/// Returns whether the file system type `name`, as `stat -f` prints it, keeps its data in memory.
pub(crate) fn is_in_memory(name: &str) -> bool {
    KINDS.iter().any(|(_, known, kind)| *known == name && *kind == MountKind::Memory)
}

/// Returns an error message if `directory` is on a file system that is mounted with `noexec`.
pub(crate) fn noexec(directory: &Path) -> Option<String> {
    let mount = Mount::of(directory).ok()?;
    mount.noexec.then(|| {
        format!(
            "the file system of {} is mounted noexec, so binaries there cannot be run",
            directory.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_file_systems_count_as_disks_and_missing_paths_fail() {
        let proc = Mount::of(Path::new("/proc")).unwrap();
        assert_eq!(
            (proc.name.as_str(), proc.kind),
            ("", MountKind::Disk),
            "procfs is not in KINDS"
        );
        let folder = tempfile::tempdir().unwrap();
        assert!(!Mount::of(folder.path()).unwrap().noexec);
        assert_eq!(noexec(folder.path()), None);
        assert!(Mount::of(&folder.path().join("missing")).is_err());
    }
}
