//! A disk on which one kind of operation fails with a chosen error.

use paxos_ssh_server::disk::files::{Handle, Kernel, Storage};
use rustix::io::Errno;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Mutex;
use support::disk::Faults;

/// The errors that say nothing about a file: a lack of descriptors, memory or permissions.
pub const SHORTAGES: [Errno; 5] =
    [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::ACCESS, Errno::PERM];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    List,
    Open,
    Read,
    Create,
    Allocate,
    Write,
    Sync,
    Rename,
    SyncDirectory,
    Remove,
}

#[derive(Default)]
pub struct RefusingDisk(Mutex<Option<(Call, Errno)>>);

impl RefusingDisk {
    pub fn refuse(&self, call: Call, errno: Errno) {
        *self.0.lock().unwrap() = Some((call, errno));
    }

    pub fn recover(&self) {
        *self.0.lock().unwrap() = None;
    }

    fn check(&self, call: Call) -> io::Result<()> {
        match *self.0.lock().unwrap() {
            Some((refused, errno)) if refused == call => Err(errno.into()),
            _ => Ok(()),
        }
    }
}

impl Faults for RefusingDisk {
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        self.check(Call::List)?;
        Kernel.list(directory)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.check(Call::Open)?;
        Kernel.open(path)
    }

    fn read(&self, file: &dyn Handle, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.check(Call::Read)?;
        file.read(buffer, offset)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.check(Call::Create)?;
        Kernel.create(path)
    }

    fn allocate(&self, file: &dyn Handle, bytes: u64) -> io::Result<()> {
        self.check(Call::Allocate)?;
        file.allocate(bytes)
    }

    fn write(&self, file: &dyn Handle, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.check(Call::Write)?;
        file.write(bytes, offset)
    }

    fn sync(&self, file: &dyn Handle) -> io::Result<()> {
        self.check(Call::Sync)?;
        file.sync()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.check(Call::Rename)?;
        Kernel.rename(from, to)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.check(Call::SyncDirectory)?;
        Kernel.sync_directory(directory)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.check(Call::Remove)?;
        Kernel.remove(path)
    }
}
