//! An in-memory disk for a simulated machine's log and snapshots. It can lose unsynced data as a
//! real disk may, and can also simulate hardware faults.
//!
//! Reads see a file's *cache*, which models the page cache. In a power cut, each unsynced write may
//! survive completely, not at all, as a prefix, or in some sectors only. Killing a process leaves
//! the cache intact, so the next process may read data that is not yet durable.
//!
//! A failed sync *drops* pages: they stay in the cache but are marked clean, so later syncs skip
//! them until they are written again. Source: Rebello et al., "Can Applications Recover from fsync
//! Failures?" (USENIX ATC 2020), §3.
//!
//! Creating, renaming or removing a file becomes durable when its directory is synced. A power cut
//! keeps a prefix of the unsynced directory changes.
//!
//! To be able to undo writes, the disk keeps a copy of all overwritten data until the next sync.

use crate::checks::violated;
use paxos_ssh::disk::files::{Handle, Storage};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use support::random::Random;

/// The unit that is normally written atomically. Some simulated power cuts tear a sector too.
const SECTOR_BYTES: usize = 512;

/// The unit of the page cache.
const PAGE_BYTES: usize = 4096;

/// A handle to a simulated disk. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<State>>);

struct State {
    files: Vec<File>,
    /// The paths that a process sees, each mapped to an index into `files`.
    names: BTreeMap<PathBuf, usize>,
    /// The paths that are certain to survive a power cut.
    durable_names: BTreeMap<PathBuf, usize>,
    /// The unsynced directory changes, which turn `durable_names` into `names`.
    renames: Vec<Rename>,
    /// A directory that was deleted while the process was running.
    deleted_directory: Option<PathBuf>,
    random: Random,
    /// If set, all writes fail for lack of space.
    full: bool,
    /// The limit on the total size of all files. Overwriting existing bytes is allowed even at the
    /// limit.
    bytes_max: Option<usize>,
    /// The next sync fails.
    sync_fails: bool,
    /// If set, syncs report success but do nothing.
    lies: bool,
    /// The number of operations until a power cut, which interrupts the last of them.
    operations_left: Option<u64>,
}

enum Rename {
    Create(PathBuf, usize),
    /// A rename within one directory.
    Move(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl Rename {
    fn directory(&self) -> Option<&Path> {
        let (Rename::Create(name, _) | Rename::Move(name, _) | Rename::Remove(name)) = self;
        name.parent()
    }

    fn settle(self, durable_names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            Rename::Create(name, file) => {
                durable_names.insert(name, file);
            }
            Rename::Move(from, to) => {
                if let Some(file) = durable_names.remove(&from) {
                    durable_names.insert(to, file);
                }
            }
            Rename::Remove(name) => _ = durable_names.remove(&name),
        }
    }
}

#[derive(Clone, Default)]
struct File {
    cache: Vec<u8>,
    /// Each open handle holds a clone.
    handles: Arc<()>,
    /// Whether the file has been initialized. A new log segment is initialized by writing it to its
    /// end.
    filled: bool,
    /// The end of the data written since initialization.
    used: usize,
    /// How long the file is after a power cut.
    synced_length: usize,
    /// The offset and the previous contents for each write since the last sync, oldest first.
    unsynced: Vec<(usize, Vec<u8>)>,
    /// The on-disk contents of the pages that a failed sync has dropped.
    dropped: BTreeMap<usize, Vec<u8>>,
}

fn gone(what: &str) -> io::Error {
    io::Error::other(format!("{what} (simulated)"))
}

impl File {
    fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if self.cache.len() < end {
            self.cache.resize(end, 0);
        }
        // A write to a page makes the whole page dirty.
        for page in offset / PAGE_BYTES..=end.saturating_sub(1) / PAGE_BYTES {
            if let Some(held) = self.dropped.remove(&page) {
                self.unsynced.push((page * PAGE_BYTES, held));
            }
        }
        match self.unsynced.last_mut() {
            // Merge this write with the previous write at the same offset.
            Some((at, held)) if *at == offset => {
                let from = (offset + held.len()).min(end);
                held.extend_from_slice(&self.cache[from..end]);
            }
            _ => self.unsynced.push((offset, self.cache[offset..end].to_vec())),
        }
        self.cache[offset..end].copy_from_slice(bytes);
        // A sparse segment is not prefilled, so its header marks it as initialized.
        self.filled |= bytes.starts_with(b"PAXOSLOG");
        if self.filled {
            self.used = self.used.max(end);
        }
        self.filled |= end == self.cache.len();
    }

    fn sync(&mut self) {
        self.unsynced.clear();
        self.synced_length = self.cache.len();
    }

    fn is_durable(&self) -> bool {
        let is_synced = self.unsynced.is_empty() && self.dropped.is_empty();
        is_synced && self.synced_length == self.cache.len()
    }

    /// Simulates a failed sync: some writes reach the disk, and the pages of the others are
    /// dropped.
    fn drop_pages(&mut self, random: &mut Random) {
        for (offset, held) in std::mem::take(&mut self.unsynced).into_iter().rev() {
            if random.per_mille(500) {
                continue;
            }
            for page in offset / PAGE_BYTES..=(offset + held.len()).saturating_sub(1) / PAGE_BYTES {
                let (from, to) = (page * PAGE_BYTES, (page + 1) * PAGE_BYTES);
                let Some(shown) = self.cache.get(from..to.min(self.cache.len())) else { continue };
                let page_held = self.dropped.entry(page).or_insert_with(|| shown.to_vec());
                let (first, last) = (offset.max(from), (offset + held.len()).min(to));
                page_held[first - from..last - from]
                    .copy_from_slice(&held[first - offset..last - offset]);
            }
        }
        self.synced_length = self.cache.len();
    }

    /// Evicts the dropped pages from the cache, so that reads see the on-disk contents.
    fn evict(&mut self) {
        for (page, held) in std::mem::take(&mut self.dropped) {
            let from = page * PAGE_BYTES;
            self.cache[from..from + held.len()].copy_from_slice(&held);
        }
    }

    /// Applies a power cut to this file.
    fn cut(&mut self, random: &mut Random) {
        for (offset, held) in std::mem::take(&mut self.unsynced).into_iter().rev() {
            match random.below(6) {
                0 | 1 => {}
                2 | 3 => self.put_back(offset, &held, |_| true),
                4 => {
                    // A random subset of the sectors survives.
                    let arrived = random.next();
                    self.put_back(offset, &held, |at| arrived >> (at / SECTOR_BYTES % 64) & 1 == 0);
                }
                _ => {
                    let arrived = offset + random.below(held.len() as u64 + 1) as usize;
                    self.put_back(offset, &held, |at| at >= arrived);
                }
            }
        }
        self.evict();
        if self.cache.len() > self.synced_length {
            self.cache.truncate(self.synced_length);
        }
    }

    fn put_back(&mut self, offset: usize, held: &[u8], lost: impl Fn(usize) -> bool) {
        for (index, byte) in held.iter().enumerate() {
            if lost(offset + index) {
                self.cache[offset + index] = *byte;
            }
        }
    }
}

impl State {
    /// Returns the total size of all files that have not been removed.
    fn used(&self) -> usize {
        self.names.values().map(|file| self.files[*file].cache.len()).sum()
    }

    /// Frees the memory of removed files that are closed and cannot reappear after a power cut.
    fn free_deleted(&mut self) {
        let created = self.renames.iter().filter_map(|rename| match rename {
            Rename::Create(_, file) => Some(file),
            Rename::Move(..) | Rename::Remove(_) => None,
        });
        let named = self.names.values().chain(self.durable_names.values()).chain(created);
        let named: BTreeSet<usize> = named.copied().collect();
        for (number, file) in self.files.iter_mut().enumerate() {
            let is_closed = Arc::strong_count(&file.handles) == 1;
            if !file.cache.is_empty() && is_closed && !named.contains(&number) {
                *file = File::default();
            }
        }
    }

    /// Returns whether a file has unsynced writes. Always false while the disk ignores syncs.
    fn awaits_sync(&self, path: &Path) -> bool {
        !self.lies
            && self.names.get(path).is_some_and(|file| !self.files[*file].unsynced.is_empty())
    }

    /// Returns whether there is enough free space to extend the file to `length`.
    fn fits(&self, file: usize, length: usize) -> bool {
        let more = length.saturating_sub(self.files[file].cache.len());
        more == 0 || self.bytes_max.is_none_or(|bytes_max| self.used() + more <= bytes_max)
    }

    /// Counts a modifying operation, and returns whether the power fails during it.
    fn is_last(&mut self) -> bool {
        let Some(left) = &mut self.operations_left else { return false };
        *left = left.saturating_sub(1);
        *left == 0
    }

    fn check_directory(&self, directory: Option<&Path>) -> io::Result<()> {
        let is_deleted = directory.is_some() && directory == self.deleted_directory.as_deref();
        if is_deleted { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    }

    fn check_power(&self) -> io::Result<()> {
        if self.operations_left == Some(0) { Err(gone("the power is gone")) } else { Ok(()) }
    }

    /// Runs a modifying operation, unless the power is off. If the power fails during the
    /// operation, its changes remain as unsynced data.
    fn change<T>(&mut self, what: impl FnOnce(&mut State) -> io::Result<T>) -> io::Result<T> {
        self.check_power()?;
        let is_last = self.is_last();
        let done = what(self)?;
        if is_last { Err(gone("the power is gone")) } else { Ok(done) }
    }

    /// Like [`State::change`], but for syncs: a sync that a power cut interrupts has no effect.
    fn settle(&mut self, what: impl FnOnce(&mut State) -> io::Result<()>) -> io::Result<()> {
        self.check_power()?;
        if self.is_last() { Err(gone("the power is gone")) } else { what(self) }
    }
}

impl SimDisk {
    pub fn new(seed: u64) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(State {
            files: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            renames: Vec::new(),
            deleted_directory: None,
            random: Random::new(seed),
            full: false,
            bytes_max: None,
            sync_fails: false,
            lies: false,
            operations_left: None,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no method panics with the state in hand")
    }

    /// Handles the exit of the process. The cache survives, unless the power has already failed.
    pub fn kill(&self) {
        let mut state = self.state();
        if state.operations_left == Some(0) {
            drop(state);
            self.cut();
            return;
        }
        state.sync_fails = false;
        if state.random.per_mille(500) {
            state.files.iter_mut().for_each(File::evict);
        }
    }

    /// Simulates a power cut.
    pub fn cut(&self) {
        let state = &mut *self.state();
        let State { files, names, durable_names, renames, random, .. } = state;
        files.iter_mut().for_each(|file| file.cut(random));
        let kept = random.below(renames.len() as u64 + 1) as usize;
        renames.drain(..).take(kept).for_each(|rename| rename.settle(durable_names));
        names.clone_from(durable_names);
        (state.sync_fails, state.lies, state.operations_left) = (false, false, None);
    }

    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    /// Sets the free space in bytes. `None` removes the limit.
    pub fn set_room(&self, room: Option<usize>) {
        let mut state = self.state();
        state.bytes_max = room.map(|room| state.used() + room);
    }

    pub fn fail_next_sync(&self) {
        self.state().sync_fails = true;
    }

    /// Stops injecting faults. Existing damage remains.
    pub fn heal(&self) {
        let state = &mut *self.state();
        if state.operations_left != Some(0) {
            (state.sync_fails, state.lies, state.operations_left) = (false, false, None);
        }
        (state.full, state.bytes_max) = (false, None);
    }

    /// Makes the disk ignore syncs until the next power cut.
    pub fn lie(&self) {
        self.state().lies = true;
    }

    /// Whether syncs do nothing.
    pub fn is_lying(&self) -> bool {
        self.state().lies
    }

    /// Schedules a power cut during the n-th modifying operation from now, where n is `operations`.
    pub fn cut_after(&self, operations: u64) {
        self.state().operations_left = Some(operations.max(1));
    }
}

/// Inspection methods for the checks.
impl SimDisk {
    /// Whether there was a power cut that has not been handled yet.
    pub fn is_without_power(&self) -> bool {
        self.state().operations_left == Some(0)
    }

    /// Returns the files in a directory that would survive a power cut intact.
    pub fn durable_files(&self, directory: &Path) -> Vec<PathBuf> {
        let state = self.state();
        let is_durable = |(name, file): &(&PathBuf, &usize)| {
            name.parent() == Some(directory) && state.files[**file].is_durable()
        };
        state.durable_names.iter().filter(is_durable).map(|(name, _)| name.clone()).collect()
    }

    /// Returns a file's contents as a process would read them.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.state();
        state.names.get(path).map(|file| state.files[*file].cache.clone())
    }

    /// Returns the total size of the files in a directory.
    pub fn used_bytes(&self, directory: &Path) -> u64 {
        let state = self.state();
        let within = state.names.iter().filter(|(name, _)| name.parent() == Some(directory));
        within.map(|(_, file)| state.files[*file].cache.len() as u64).sum()
    }
}

/// Hardware faults and operator mistakes.
impl SimDisk {
    /// Picks a random file that contains records, and an offset in it. The offset is usually within
    /// the records, and occasionally beyond them.
    fn any_place(state: &mut State) -> Option<(usize, usize)> {
        // The file may have been truncated to less than `used`.
        let used_of = |file: usize| state.files[file].used.min(state.files[file].cache.len());
        let used: Vec<usize> =
            state.names.values().copied().filter(|file| used_of(*file) > 0).collect();
        let place = state.random.below(used.len() as u64) as usize;
        let file = *used.get(place)?;
        let (used, all) = (used_of(file), state.files[file].cache.len());
        let within = if state.random.per_mille(950) { used } else { all };
        Some((file, state.random.below(within as u64) as usize))
    }

    /// Flips a random bit, and returns a description of the damage.
    pub fn flip_bit(&self) -> Option<String> {
        let state = &mut *self.state();
        let (file, at) = SimDisk::any_place(state)?;
        state.files[file].cache[at] ^= 1 << state.random.below(8);
        Some(format!("a bit of byte {at} flips"))
    }

    /// Flips a bit in the last byte of a file.
    pub fn flip_last_bit_of(&self, path: &Path) {
        let state = &mut *self.state();
        let Some(&file) = state.names.get(path) else { return };
        *state.files[file].cache.last_mut().expect("it is not empty") ^= 1;
    }

    /// In each file of a directory, flips a bit in the first occurrence of `bytes`. Returns whether
    /// any file contained them.
    pub fn flip_bit_in(&self, directory: &Path, bytes: &[u8]) -> bool {
        let State { names, files, .. } = &mut *self.state();
        let mut is_found = false;
        for (_, file) in names.iter().filter(|(name, _)| name.parent() == Some(directory)) {
            let cache = &mut files[*file].cache;
            if let Some(at) = cache.windows(bytes.len()).position(|found| found == bytes) {
                cache[at] ^= 1;
                is_found = true;
            }
        }
        is_found
    }

    /// Simulates a misdirected write, which overwrites a few sectors with data from elsewhere on
    /// the disk.
    pub fn misdirect(&self) -> Option<String> {
        let state = &mut *self.state();
        let (file, at) = SimDisk::any_place(state)?;
        let (source, from) = SimDisk::any_place(state)?;
        let (at, from) = (at / SECTOR_BYTES * SECTOR_BYTES, from / SECTOR_BYTES * SECTOR_BYTES);
        if (file, at) == (source, from) {
            return None;
        }
        let sectors = state.random.between(1, 8) as usize;
        let bytes = &state.files[source].cache[from..];
        let room = state.files[file].cache.len() - at;
        let bytes = bytes[..bytes.len().min(sectors * SECTOR_BYTES).min(room)].to_vec();
        state.files[file].cache[at..at + bytes.len()].copy_from_slice(&bytes);
        let what = format!("{} bytes of byte {from} land on byte {at}", bytes.len());
        if state.random.per_mille(500) {
            return Some(what);
        }
        // Also remove the data from its intended location.
        state.files[source].cache[from..from + bytes.len()].fill(0);
        Some(what + ", and are not where they belong")
    }

    /// Deletes a directory as `rm -r` does. Open files lose their names, but can still be read,
    /// written and synced.
    pub fn delete_directory(&self, directory: &Path) {
        let state = &mut *self.state();
        state.names.retain(|name, _| name.parent() != Some(directory));
        state.durable_names.retain(|name, _| name.parent() != Some(directory));
        state.renames.retain(|rename| rename.directory() != Some(directory));
        state.deleted_directory = Some(directory.to_owned());
    }

    /// Empties the directory.
    pub fn wipe(&self) {
        let state = &mut *self.state();
        state.files.clear();
        state.names.clear();
        state.durable_names.clear();
        state.renames.clear();
        (state.sync_fails, state.lies, state.operations_left) = (false, false, None);
    }

    /// Copies the durable contents of the directory.
    pub fn backup(&self) -> SimDisk {
        let state = self.state();
        let copy = SimDisk::new(0);
        *copy.state() = State {
            files: state.files.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            renames: Vec::new(),
            deleted_directory: None,
            random: state.random.clone(),
            full: false,
            bytes_max: None,
            sync_fails: false,
            lies: false,
            operations_left: None,
        };
        copy.cut();
        copy
    }

    /// Swaps the contents of two disks.
    pub fn swap(&self, other: &SimDisk) {
        let (mut mine, mut others) = (self.state(), other.state());
        std::mem::swap(&mut *mine, &mut *others);
    }
}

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
        Ok(Box::new(Opened { disk: self.clone(), file, _open: state.files[file].handles.clone() }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Handle>> {
        let name = path.to_owned();
        let handles = Arc::new(());
        let file = self.state().change(|state| {
            state.check_directory(path.parent())?;
            state.free_deleted();
            let file = state.files.len();
            state.files.push(File { handles: handles.clone(), ..File::default() });
            state.names.insert(name.clone(), file);
            state.renames.push(Rename::Create(name, file));
            Ok(file)
        })?;
        Ok(Box::new(Opened { disk: self.clone(), file, _open: handles }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if to.extension().is_some_and(|it| it == "log") && self.state().awaits_sync(from) {
            violated("durability", &format!("{} is named before it is synced", to.display()));
        }
        let (from, to) = (from.to_owned(), to.to_owned());
        self.state().change(|state| {
            let missing = || io::Error::from(io::ErrorKind::NotFound);
            let file = state.names.remove(&from).ok_or_else(missing)?;
            state.names.insert(to.clone(), file);
            state.renames.push(Rename::Move(from, to));
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let name = path.to_owned();
        self.state().change(|state| {
            let missing = || io::Error::from(io::ErrorKind::NotFound);
            state.names.remove(&name).ok_or_else(missing)?;
            state.renames.push(Rename::Remove(name));
            Ok(())
        })
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.state().settle(|state| {
            state.check_directory(Some(directory))?;
            if std::mem::take(&mut state.sync_fails) {
                return Err(gone("input/output error"));
            }
            if !state.lies {
                let of_it = |rename: &mut Rename| rename.directory() == Some(directory);
                let durable: Vec<Rename> = state.renames.extract_if(.., of_it).collect();
                durable.into_iter().for_each(|rename| rename.settle(&mut state.durable_names));
            }
            Ok(())
        })
    }

    fn seed(&self) -> u64 {
        self.state().random.next()
    }
}

struct Opened {
    disk: SimDisk,
    file: usize,
    _open: Arc<()>,
}

impl Handle for Opened {
    fn length(&self) -> io::Result<u64> {
        let state = self.disk.state();
        state.check_power()?;
        Ok(state.files[self.file].cache.len() as u64)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.disk.state().change(|state| {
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
        self.disk.state().change(|state| {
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
        self.disk.state().settle(|state| {
            if std::mem::take(&mut state.sync_fails) {
                state.files[self.file].drop_pages(&mut state.random);
                return Err(gone("input/output error"));
            }
            if !state.lies {
                state.files[self.file].sync();
            }
            Ok(())
        })
    }
}
