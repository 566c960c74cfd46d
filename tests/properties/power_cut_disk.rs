//! An in-memory disk with a single directory, which simulates power cuts.
//!
//! After a power cut, each unsynced write survives completely, not at all, as a prefix, or in some
//! sectors only. Of the unsynced changes to the directory, the first few survive.
//!
//! The simulator's disk in `tests/sim` can also fake syncs, return errors and fill up. This simpler
//! disk takes its random numbers from proptest, so that failing cases can be shrunk.

use paxos_ssh_server::disk::files::{Handle, Storage};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

const SECTOR_BYTES: usize = 512;

/// Maps each file name to an index into `State::files`.
type Directory = BTreeMap<OsString, usize>;

/// A handle to the in-memory disk. Clones share the same disk.
#[derive(Clone, Default)]
pub(crate) struct PowerCutDisk(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    files: Vec<File>,
    directory: Directory,
    /// The directory as of its last sync.
    durable_directory: Directory,
    /// The directory's contents after each change since the directory was last synced.
    unsynced_directories: Vec<Directory>,
    seed_count: u64,
}

#[derive(Default)]
struct File {
    content: Vec<u8>,
    /// The content as of the last sync.
    durable: Vec<u8>,
    /// The offset and bytes of each write since the last sync.
    unsynced: Vec<(usize, Vec<u8>)>,
}

struct OpenFile {
    disk: PowerCutDisk,
    index: usize,
}

fn not_found() -> io::Error {
    io::ErrorKind::NotFound.into()
}

fn file_name_of(path: &Path) -> OsString {
    path.file_name().expect("the path has a file name").to_owned()
}

impl PowerCutDisk {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    pub(crate) fn file_count(&self) -> usize {
        self.state().directory.len()
    }

    /// Simulates a power cut. Random numbers from `random` decide which unsynced changes survive.
    pub(crate) fn cut_power(&self, mut random: impl FnMut() -> u16) {
        let mut state = self.state();
        let surviving_changes = usize::from(random()) % (state.unsynced_directories.len() + 1);
        if let Some(directory) =
            surviving_changes.checked_sub(1).map(|last| state.unsynced_directories[last].clone())
        {
            state.durable_directory = directory;
        }
        state.unsynced_directories.clear();
        state.directory = state.durable_directory.clone();
        for file in &mut state.files {
            for (offset, bytes) in std::mem::take(&mut file.unsynced) {
                let outcome = usize::from(random());
                let prefix_length = usize::from(random()) % (bytes.len() + 1);
                let survives = |at: usize| match outcome % 4 {
                    0 => false,
                    1 => true,
                    2 => at < offset + prefix_length,
                    // One bit of the random number decides for each sector.
                    _ => outcome >> (at / SECTOR_BYTES % 16) & 1 == 1,
                };
                if file.durable.len() < offset + bytes.len() {
                    file.durable.resize(offset + bytes.len(), 0);
                }
                for (i, byte) in bytes.into_iter().enumerate() {
                    if survives(offset + i) {
                        file.durable[offset + i] = byte;
                    }
                }
            }
            file.content = file.durable.clone();
        }
    }
}

impl State {
    fn change_directory(&mut self, change: impl FnOnce(&mut Directory)) {
        change(&mut self.directory);
        self.unsynced_directories.push(self.directory.clone());
    }
}

impl Storage for PowerCutDisk {
    fn list(&self, _directory: &Path) -> io::Result<Vec<OsString>> {
        Ok(self.state().directory.keys().cloned().collect())
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let index = *self.state().directory.get(&file_name_of(path)).ok_or_else(not_found)?;
        Ok(Box::new(OpenFile { disk: self.clone(), index }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let mut state = self.state();
        let index = state.files.len();
        state.files.push(File::default());
        state.change_directory(|directory| _ = directory.insert(file_name_of(path), index));
        Ok(Box::new(OpenFile { disk: self.clone(), index }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let index = *state.directory.get(&file_name_of(from)).ok_or_else(not_found)?;
        state.change_directory(|directory| {
            directory.remove(&file_name_of(from));
            directory.insert(file_name_of(to), index);
        });
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        if !state.directory.contains_key(&file_name_of(path)) {
            return Err(not_found());
        }
        state.change_directory(|directory| _ = directory.remove(&file_name_of(path)));
        Ok(())
    }

    fn sync_directory(&self, _directory: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.unsynced_directories.clear();
        state.durable_directory = state.directory.clone();
        Ok(())
    }

    fn seed(&self) -> u64 {
        let mut state = self.state();
        state.seed_count += 1;
        state.seed_count.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

impl Handle for OpenFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.disk.state().files[self.index].content.len() as u64)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        // The new length is durable immediately, because no test here covers losing it.
        let file = &mut self.disk.state().files[self.index];
        file.content.resize(bytes as usize, 0);
        file.durable.resize(bytes as usize, 0);
        Ok(())
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.disk.state();
        let from = offset as usize;
        let stored = state.files[self.index].content.get(from..from + buffer.len());
        buffer.copy_from_slice(stored.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let file = &mut self.disk.state().files[self.index];
        let (from, to) = (offset as usize, offset as usize + bytes.len());
        if file.content.len() < to {
            file.content.resize(to, 0);
        }
        file.content[from..to].copy_from_slice(bytes);
        file.unsynced.push((from, bytes.to_vec()));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let file = &mut self.disk.state().files[self.index];
        file.unsynced.clear();
        file.durable = file.content.clone();
        Ok(())
    }
}
