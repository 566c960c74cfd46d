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
    directory_changes: Vec<DirectoryChange>,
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
    ignores_syncs: bool,
    /// The number of operations until a power cut, which interrupts the last of them.
    operations_left: Option<u64>,
}

enum DirectoryChange {
    Create(PathBuf, usize),
    /// A rename within one directory.
    Move(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl DirectoryChange {
    fn directory(&self) -> Option<&Path> {
        let (DirectoryChange::Create(name, _)
        | DirectoryChange::Move(name, _)
        | DirectoryChange::Remove(name)) = self;
        name.parent()
    }

    fn make_durable(self, durable_names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            DirectoryChange::Create(name, file) => {
                durable_names.insert(name, file);
            }
            DirectoryChange::Move(from, to) => {
                if let Some(file) = durable_names.remove(&from) {
                    durable_names.insert(to, file);
                }
            }
            DirectoryChange::Remove(name) => _ = durable_names.remove(&name),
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
    is_initialized: bool,
    /// The end of the data written since initialization.
    data_end: usize,
    /// How long the file is after a power cut.
    synced_length: usize,
    /// The offset and the previous contents for each write since the last sync, oldest first.
    unsynced: Vec<(usize, Vec<u8>)>,
    /// The on-disk contents of the pages that a failed sync has dropped.
    dropped: BTreeMap<usize, Vec<u8>>,
}

fn simulated_error(what: &str) -> io::Error {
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
            if let Some(old_bytes) = self.dropped.remove(&page) {
                self.unsynced.push((page * PAGE_BYTES, old_bytes));
            }
        }
        match self.unsynced.last_mut() {
            // Merge this write with the previous write at the same offset.
            Some((at, old_bytes)) if *at == offset => {
                let from = (offset + old_bytes.len()).min(end);
                old_bytes.extend_from_slice(&self.cache[from..end]);
            }
            _ => self.unsynced.push((offset, self.cache[offset..end].to_vec())),
        }
        self.cache[offset..end].copy_from_slice(bytes);
        // A sparse segment is not prefilled, so its header marks it as initialized.
        self.is_initialized |= bytes.starts_with(b"PAXOSLOG");
        if self.is_initialized {
            self.data_end = self.data_end.max(end);
        }
        self.is_initialized |= end == self.cache.len();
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
        for (offset, old_bytes) in std::mem::take(&mut self.unsynced).into_iter().rev() {
            if random.per_mille(500) {
                continue;
            }
            for page in
                offset / PAGE_BYTES..=(offset + old_bytes.len()).saturating_sub(1) / PAGE_BYTES
            {
                let (from, to) = (page * PAGE_BYTES, (page + 1) * PAGE_BYTES);
                let Some(cached) = self.cache.get(from..to.min(self.cache.len())) else { continue };
                let page_on_disk = self.dropped.entry(page).or_insert_with(|| cached.to_vec());
                let (first, last) = (offset.max(from), (offset + old_bytes.len()).min(to));
                page_on_disk[first - from..last - from]
                    .copy_from_slice(&old_bytes[first - offset..last - offset]);
            }
        }
        self.synced_length = self.cache.len();
    }

    /// Evicts the dropped pages from the cache, so that reads see the on-disk contents.
    fn evict(&mut self) {
        for (page, old_bytes) in std::mem::take(&mut self.dropped) {
            let from = page * PAGE_BYTES;
            self.cache[from..from + old_bytes.len()].copy_from_slice(&old_bytes);
        }
    }

    /// Applies a power cut to this file.
    fn apply_power_cut(&mut self, random: &mut Random) {
        for (offset, old_bytes) in std::mem::take(&mut self.unsynced).into_iter().rev() {
            match random.below(6) {
                0 | 1 => {}
                2 | 3 => self.undo_write(offset, &old_bytes, |_| true),
                4 => {
                    // A random subset of the sectors survives.
                    let survived = random.next();
                    self.undo_write(offset, &old_bytes, |at| {
                        survived >> (at / SECTOR_BYTES % 64) & 1 == 0
                    });
                }
                _ => {
                    let survived = offset + random.below(old_bytes.len() as u64 + 1) as usize;
                    self.undo_write(offset, &old_bytes, |at| at >= survived);
                }
            }
        }
        self.evict();
        if self.cache.len() > self.synced_length {
            self.cache.truncate(self.synced_length);
        }
    }

    fn undo_write(&mut self, offset: usize, old_bytes: &[u8], is_lost: impl Fn(usize) -> bool) {
        for (index, byte) in old_bytes.iter().enumerate() {
            if is_lost(offset + index) {
                self.cache[offset + index] = *byte;
            }
        }
    }
}

impl State {
    /// Returns the total size of all files that have not been removed.
    fn total_bytes(&self) -> usize {
        self.names.values().map(|file| self.files[*file].cache.len()).sum()
    }

    /// Frees the memory of removed files that are closed and cannot reappear after a power cut.
    fn free_deleted(&mut self) {
        let created = self.directory_changes.iter().filter_map(|change| match change {
            DirectoryChange::Create(_, file) => Some(file),
            DirectoryChange::Move(..) | DirectoryChange::Remove(_) => None,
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
    fn has_unsynced_writes(&self, path: &Path) -> bool {
        !self.ignores_syncs
            && self.names.get(path).is_some_and(|file| !self.files[*file].unsynced.is_empty())
    }

    /// Returns whether there is enough free space to extend the file to `length`.
    fn fits(&self, file: usize, length: usize) -> bool {
        let more = length.saturating_sub(self.files[file].cache.len());
        more == 0 || self.bytes_max.is_none_or(|bytes_max| self.total_bytes() + more <= bytes_max)
    }

    /// Counts a modifying operation, and returns whether the power fails during it.
    fn is_interrupted(&mut self) -> bool {
        let Some(left) = &mut self.operations_left else { return false };
        *left = left.saturating_sub(1);
        *left == 0
    }

    fn check_directory(&self, directory: Option<&Path>) -> io::Result<()> {
        let is_deleted = directory.is_some() && directory == self.deleted_directory.as_deref();
        if is_deleted { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    }

    fn check_power(&self) -> io::Result<()> {
        if self.operations_left == Some(0) {
            Err(simulated_error("the power is gone"))
        } else {
            Ok(())
        }
    }

    /// Runs a modifying operation, unless the power is off. If the power fails during the
    /// operation, its changes remain as unsynced data.
    fn run_operation<T>(
        &mut self,
        operation: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        self.check_power()?;
        let is_interrupted = self.is_interrupted();
        let done = operation(self)?;
        if is_interrupted { Err(simulated_error("the power is gone")) } else { Ok(done) }
    }

    /// Like [`State::run_operation`], but for syncs: a sync that a power cut interrupts has no
    /// effect.
    fn run_sync(&mut self, operation: impl FnOnce(&mut State) -> io::Result<()>) -> io::Result<()> {
        self.check_power()?;
        if self.is_interrupted() {
            Err(simulated_error("the power is gone"))
        } else {
            operation(self)
        }
    }
}

impl SimDisk {
    pub fn new(seed: u64) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(State {
            files: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            directory_changes: Vec::new(),
            deleted_directory: None,
            random: Random::new(seed),
            full: false,
            bytes_max: None,
            sync_fails: false,
            ignores_syncs: false,
            operations_left: None,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no method panics with the state in hand")
    }

    /// Handles the exit of the process. The cache survives, unless the power has already failed.
    pub fn process_exited(&self) {
        let mut state = self.state();
        if state.operations_left == Some(0) {
            drop(state);
            self.cut_power();
            return;
        }
        state.sync_fails = false;
        if state.random.per_mille(500) {
            state.files.iter_mut().for_each(File::evict);
        }
    }

    /// Simulates a power cut.
    pub fn cut_power(&self) {
        let state = &mut *self.state();
        let State { files, names, durable_names, directory_changes, random, .. } = state;
        files.iter_mut().for_each(|file| file.apply_power_cut(random));
        let kept = random.below(directory_changes.len() as u64 + 1) as usize;
        directory_changes
            .drain(..)
            .take(kept)
            .for_each(|change| change.make_durable(durable_names));
        names.clone_from(durable_names);
        (state.sync_fails, state.ignores_syncs, state.operations_left) = (false, false, None);
    }

    pub fn set_full(&self, full: bool) {
        self.state().full = full;
    }

    /// Sets the free space in bytes. `None` removes the limit.
    pub fn set_free_bytes(&self, free_bytes: Option<usize>) {
        let mut state = self.state();
        state.bytes_max = free_bytes.map(|free_bytes| state.total_bytes() + free_bytes);
    }

    pub fn fail_next_sync(&self) {
        self.state().sync_fails = true;
    }

    /// Stops injecting faults. Existing damage remains.
    pub fn heal(&self) {
        let state = &mut *self.state();
        if state.operations_left != Some(0) {
            (state.sync_fails, state.ignores_syncs, state.operations_left) = (false, false, None);
        }
        (state.full, state.bytes_max) = (false, None);
    }

    /// Makes the disk ignore syncs until the next power cut.
    pub fn ignore_syncs(&self) {
        self.state().ignores_syncs = true;
    }

    /// Whether syncs do nothing.
    pub fn is_ignoring_syncs(&self) -> bool {
        self.state().ignores_syncs
    }

    /// Schedules a power cut during the n-th modifying operation from now, where n is `operations`.
    pub fn cut_power_after(&self, operations: u64) {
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
    fn random_position(state: &mut State) -> Option<(usize, usize)> {
        // The file may have been truncated to less than `total_bytes`.
        let used_bytes_of =
            |file: usize| state.files[file].data_end.min(state.files[file].cache.len());
        let used: Vec<usize> =
            state.names.values().copied().filter(|file| used_bytes_of(*file) > 0).collect();
        let index = state.random.below(used.len() as u64) as usize;
        let file = *used.get(index)?;
        let (used, length) = (used_bytes_of(file), state.files[file].cache.len());
        let bound = if state.random.per_mille(950) { used } else { length };
        Some((file, state.random.below(bound as u64) as usize))
    }

    /// Flips a random bit, and returns a description of the damage.
    pub fn flip_bit(&self) -> Option<String> {
        let state = &mut *self.state();
        let (file, at) = SimDisk::random_position(state)?;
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
        let (file, at) = SimDisk::random_position(state)?;
        let (source, from) = SimDisk::random_position(state)?;
        let (at, from) = (at / SECTOR_BYTES * SECTOR_BYTES, from / SECTOR_BYTES * SECTOR_BYTES);
        if (file, at) == (source, from) {
            return None;
        }
        let sectors = state.random.between(1, 8) as usize;
        let bytes = &state.files[source].cache[from..];
        let space = state.files[file].cache.len() - at;
        let bytes = bytes[..bytes.len().min(sectors * SECTOR_BYTES).min(space)].to_vec();
        state.files[file].cache[at..at + bytes.len()].copy_from_slice(&bytes);
        let description = format!("{} bytes of byte {from} land on byte {at}", bytes.len());
        if state.random.per_mille(500) {
            return Some(description);
        }
        // Also remove the data from its intended location.
        state.files[source].cache[from..from + bytes.len()].fill(0);
        Some(description + ", and are not where they belong")
    }

    /// Deletes a directory as `rm -r` does. Open files lose their names, but can still be read,
    /// written and synced.
    pub fn delete_directory(&self, directory: &Path) {
        let state = &mut *self.state();
        state.names.retain(|name, _| name.parent() != Some(directory));
        state.durable_names.retain(|name, _| name.parent() != Some(directory));
        state.directory_changes.retain(|change| change.directory() != Some(directory));
        state.deleted_directory = Some(directory.to_owned());
    }

    /// Empties the directory.
    pub fn wipe(&self) {
        let state = &mut *self.state();
        state.files.clear();
        state.names.clear();
        state.durable_names.clear();
        state.directory_changes.clear();
        (state.sync_fails, state.ignores_syncs, state.operations_left) = (false, false, None);
    }

    /// Copies the durable contents of the directory.
    pub fn backup(&self) -> SimDisk {
        let state = self.state();
        let copy = SimDisk::new(0);
        *copy.state() = State {
            files: state.files.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            directory_changes: Vec::new(),
            deleted_directory: None,
            random: state.random.clone(),
            full: false,
            bytes_max: None,
            sync_fails: false,
            ignores_syncs: false,
            operations_left: None,
        };
        copy.cut_power();
        copy
    }

    /// Swaps the contents of two disks.
    pub fn swap(&self, other: &SimDisk) {
        let (mut first, mut second) = (self.state(), other.state());
        std::mem::swap(&mut *first, &mut *second);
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
        Ok(Box::new(OpenFile {
            disk: self.clone(),
            file,
            _open: state.files[file].handles.clone(),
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
        Ok(Box::new(OpenFile { disk: self.clone(), file, _open: handles }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if to.extension().is_some_and(|extension| extension == "log")
            && self.state().has_unsynced_writes(from)
        {
            violated("durability", &format!("{} is named before it is synced", to.display()));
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

struct OpenFile {
    disk: SimDisk,
    file: usize,
    _open: Arc<()>,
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
