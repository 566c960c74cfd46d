//! Implements the product's file system traits for [`SimDisk`]. Every operation fails while the
//! power is off, and the modifying operations also suffer the faults that were set on the disk.
//!
//! `names` maps each path to an index into `files`, and a file's `cache` is what reads return.
//! `run_operation` and `run_sync` may interrupt an operation with a scheduled power cut.

use super::file::File;
use super::{DirectoryChange, simulated_error};
use crate::checks::violated;
use crate::world::disk::SimDisk;
use paxos_ssh_server::disk::files::{Handle, Storage};
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::Arc;

impl Storage for SimDisk {
    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        let state = self.state();
        state.check_power()?;
        state.check_directory(Some(directory))?;
        let within = state.names.keys().filter(|name| name.parent() == Some(directory));
        Ok(within.filter_map(|name| name.file_name()).map(OsString::from).collect())
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let state = self.state();
        state.check_power()?;
        let missing = || io::Error::from(io::ErrorKind::NotFound);
        let file = *state.names.get(path).ok_or_else(missing)?;
        Ok(Box::new(OpenFile {
            disk: self.clone(),
            file,
            _handle: state.files[file].handles.clone(),
        }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let name = path.to_owned();
        let handles = Arc::new(());
        let file = self.state().run_operation(|state| {
            state.check_directory(path.parent())?;
            state.free_deleted();
            let file = state.files.len();
            state.files.push(File { handles: handles.clone(), ..File::default() });
            state.names.insert(name.clone(), file);
            state.directory_changes.push(DirectoryChange::Create(name, file));
            Ok(file)
        })?;
        Ok(Box::new(OpenFile { disk: self.clone(), file, _handle: handles }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        // A log segment must be durable before it gets its final name.
        if to.extension().is_some_and(|extension| extension == "log")
            && self.state().has_unsynced_writes(from)
        {
            violated("durability", &format!("{} is renamed before it is synced", to.display()));
        }
        let (from, to) = (from.to_owned(), to.to_owned());
        self.state().run_operation(|state| {
            let missing = || io::Error::from(io::ErrorKind::NotFound);
            let file = state.names.remove(&from).ok_or_else(missing)?;
            state.names.insert(to.clone(), file);
            state.directory_changes.push(DirectoryChange::Move(from, to));
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let name = path.to_owned();
        self.state().run_operation(|state| {
            let missing = || io::Error::from(io::ErrorKind::NotFound);
            state.names.remove(&name).ok_or_else(missing)?;
            state.directory_changes.push(DirectoryChange::Remove(name));
            Ok(())
        })
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.state().run_sync(|state| {
            state.check_directory(Some(directory))?;
            if std::mem::take(&mut state.sync_fails) {
                return Err(simulated_error("input/output error"));
            }
            if !state.ignores_syncs {
                let is_in_directory =
                    |change: &mut DirectoryChange| change.directory() == Some(directory);
                let durable: Vec<DirectoryChange> =
                    state.directory_changes.extract_if(.., is_in_directory).collect();
                durable
                    .into_iter()
                    .for_each(|change| change.make_durable(&mut state.durable_names));
            }
            Ok(())
        })
    }

    fn seed(&self) -> u64 {
        self.state().random.next()
    }
}

/// An open file. `file` is its index on the disk, and `_handle` marks it as open, so that its
/// contents are kept even if it is removed.
struct OpenFile {
    disk: SimDisk,
    file: usize,
    _handle: Arc<()>,
}

impl Handle for OpenFile {
    fn length(&self) -> io::Result<u64> {
        let state = self.disk.state();
        state.check_power()?;
        Ok(state.files[self.file].cache.len() as u64)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.disk.state().run_operation(|state| {
            if state.full || !state.fits(self.file, bytes as usize) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let cache = &mut state.files[self.file].cache;
            let length = cache.len().max(bytes as usize);
            cache.resize(length, 0);
            Ok(())
        })
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.disk.state();
        state.check_power()?;
        let from = offset as usize;
        let found = state.files[self.file].cache.get(from..from + buffer.len());
        buffer.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.state().run_operation(|state| {
            if state.full {
                // Sometimes a prefix is written before the error.
                let part = state.random.below(2 * bytes.len() as u64) as usize;
                let part = if part < bytes.len() { part } else { 0 };
                state.files[self.file].write(&bytes[..part], offset as usize);
                return Err(io::ErrorKind::StorageFull.into());
            }
            if !state.fits(self.file, offset as usize + bytes.len()) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            state.files[self.file].write(bytes, offset as usize);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.state().run_sync(|state| {
            if std::mem::take(&mut state.sync_fails) {
                // As in Linux, some unsynced pages are marked clean without being written.
                state.files[self.file].drop_pages(&mut state.random);
                return Err(simulated_error("input/output error"));
            }
            if !state.ignores_syncs {
                state.files[self.file].sync();
            }
            Ok(())
        })
    }
}
