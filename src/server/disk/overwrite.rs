//! Makes btrfs overwrite the log's files in place.
//!
//! The log reserves disk space by filling each of its files in advance. It then writes records over
//! that filler, which works even if the disk has become full. But btrfs is copy-on-write by
//! default, and needs free blocks even to overwrite data. The file attribute `C` of chattr(1) turns
//! copy-on-write off. It also turns off the checksums of btrfs, but the log has its own checksums.

use paxos_ssh_interface::log::warn;
use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags};
use std::fs::File;
use std::io;
use std::path::Path;

/// The magic number of btrfs in statfs(2).
const BTRFS: u32 = 0x9123_683e;

/// The attribute `m` of chattr(1), for which rustix has no constant.
const NOT_COMPRESSED: IFlags = IFlags::from_bits_retain(0x400);

/// Turns off copy-on-write for the files that are created in this directory from now on.
pub(super) fn in_place(directory: &Path) {
    if let Err(error) = set_attribute(directory) {
        let directory = directory.display();
        warn!(%directory, %error, "cannot disable copy-on-write; deletes will fail on a full disk");
    }
}

fn set_attribute(directory: &Path) -> io::Result<()> {
    let directory = File::open(directory)?;
    // The type of `f_type` depends on the platform, but magic numbers always have 32 bits.
    if fstatfs(&directory)?.f_type as u32 != BTRFS {
        return Ok(());
    }
    let flags = ioctl_getflags(&directory)?;
    if !flags.contains(IFlags::NOCOW) {
        // Compression requires copy-on-write, and btrfs rejects `NOCOW` in combination with either
        // of the two compression attributes. Clear both.
        let others = flags.difference(IFlags::COMPRESSED | NOT_COMPRESSED);
        ioctl_setflags(&directory, others | IFlags::NOCOW)?;
    }
    Ok(())
}
