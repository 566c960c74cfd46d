//! In-memory file storage for the log, which uses no clock or disk. It remembers the last write, so
//! that a check can simulate a torn write.
//!
//! No I/O errors are injected. Checks simulate damage by editing the file contents.

use paxos_ssh_server::disk::files::{Handle, Storage};
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A set of in-memory files. Clones share the same files.
#[derive(Clone, Default)]
pub struct MemoryFiles(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    names: BTreeMap<OsString, usize>,
    contents: Vec<Vec<u8>>,
    last: Option<Write>,
    seeds: u64,
}

/// A write, with the bytes that it overwrote.
#[derive(Clone)]
pub struct Write {
    file: usize,
    /// The offset in the file.
    pub offset: usize,
    /// The previous bytes.
    pub before: Vec<u8>,
    /// The written bytes.
    pub after: Vec<u8>,
}

struct MemoryFile {
    files: MemoryFiles,
    index: usize,
}

impl MemoryFiles {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The names of all files, in order.
    pub fn names(&self) -> Vec<OsString> {
        self.state().names.keys().cloned().collect()
    }

    /// Returns a copy of all files, by name.
    pub fn contents(&self) -> BTreeMap<OsString, Vec<u8>> {
        let state = self.state();
        state.names.iter().map(|(name, i)| (name.clone(), state.contents[*i].clone())).collect()
    }

    /// Creates or replaces a file.
    pub fn put(&self, name: &OsStr, bytes: Vec<u8>) {
        let mut state = self.state();
        let index = state.contents.len();
        state.contents.push(bytes);
        state.names.insert(name.to_owned(), index);
    }

    /// Changes what a file holds.
    pub fn change(&self, name: &OsStr, how: impl FnOnce(&mut Vec<u8>)) {
        let mut state = self.state();
        if let Some(index) = state.names.get(name).copied() {
            how(&mut state.contents[index]);
        }
    }

    /// Deletes a file.
    pub fn remove(&self, name: &OsStr) {
        self.state().names.remove(name);
    }

    /// The last write.
    pub fn last_write(&self) -> Option<Write> {
        self.state().last.clone()
    }

    /// Tears a write by reverting each byte for whose file offset `arrived` returns false.
    pub fn tear(&self, write: &Write, arrived: impl Fn(usize) -> bool) {
        let mut state = self.state();
        for (i, (before, after)) in write.before.iter().zip(&write.after).enumerate() {
            let at = write.offset + i;
            state.contents[write.file][at] = if arrived(at) { *after } else { *before };
        }
    }
}

fn name_of(path: &Path) -> OsString {
    path.file_name().expect("the log's files have names").to_owned()
}

fn missing() -> io::Error {
    io::ErrorKind::NotFound.into()
}

impl Storage for MemoryFiles {
    fn list(&self, _directory: &Path) -> io::Result<Vec<OsString>> {
        Ok(self.names())
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let index = *self.state().names.get(&name_of(path)).ok_or_else(missing)?;
        Ok(Box::new(MemoryFile { files: self.clone(), index }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        self.put(&name_of(path), Vec::new());
        self.open(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let index = state.names.remove(&name_of(from)).ok_or_else(missing)?;
        state.names.insert(name_of(to), index);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.state().names.remove(&name_of(path)).map(drop).ok_or_else(missing)
    }

    fn sync_directory(&self, _directory: &Path) -> io::Result<()> {
        Ok(())
    }

    fn seed(&self) -> u64 {
        let mut state = self.state();
        state.seeds += 1;
        // Multiplying by an odd constant gives each segment a distinct, reproducible seed.
        state.seeds.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

impl Handle for MemoryFile {
    fn length(&self) -> io::Result<u64> {
        Ok(self.files.state().contents[self.index].len() as u64)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.files.state().contents[self.index].resize(bytes as usize, 0);
        Ok(())
    }

    fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.files.state();
        let from = offset as usize;
        let held = state.contents[self.index].get(from..from + buffer.len());
        buffer.copy_from_slice(held.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.files.state();
        let (from, to) = (offset as usize, offset as usize + bytes.len());
        let content = &mut state.contents[self.index];
        if content.len() < to {
            content.resize(to, 0);
        }
        let before = content[from..to].to_vec();
        content[from..to].copy_from_slice(bytes);
        state.last = Some(Write { file: self.index, offset: from, before, after: bytes.to_vec() });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
