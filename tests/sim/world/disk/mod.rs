//! An in-memory disk for a simulated machine's log and snapshots. It can lose unsynced data as a
//! real disk may.
//!
//! Killing a process leaves the page cache intact, so the next process may read data that is not
//! yet durable. A power cut loses a random part of the unsynced data. Creating, renaming or
//! removing a file becomes durable when its directory is synced. A power cut keeps a prefix of the
//! unsynced directory changes.
//!
//! This file holds the directory state and the transient faults. `file` models the contents of a
//! file, `storage` is the interface that the product uses, and `corruption` damages durable data.

mod corruption;
mod file;
mod storage;

use file::File;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use support::random::Random;

/// A handle to a simulated disk. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk(Arc<Mutex<State>>);

struct State {
    /// All files that were ever created. An index serves as the inode number.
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
    /// The number of operations until a power cut, which interrupts the last of them. `Some(0)`
    /// means that the power is off, and `None` that no power cut is scheduled.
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

fn simulated_error(what: &str) -> io::Error {
    io::Error::other(format!("{what} (simulated)"))
}

fn power_error() -> io::Error {
    simulated_error("the power is gone")
}

impl State {
    fn new(random: Random) -> State {
        State {
            files: Vec::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            directory_changes: Vec::new(),
            deleted_directory: None,
            random,
            full: false,
            bytes_max: None,
            sync_fails: false,
            ignores_syncs: false,
            operations_left: None,
        }
    }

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
        let growth = length.saturating_sub(self.files[file].cache.len());
        growth == 0
            || self.bytes_max.is_none_or(|bytes_max| self.total_bytes() + growth <= bytes_max)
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
        if self.operations_left == Some(0) { Err(power_error()) } else { Ok(()) }
    }

    /// Runs a modifying operation, unless the power is off. If the power fails during the
    /// operation, its changes remain as unsynced data.
    fn run_operation<T>(
        &mut self,
        operation: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        self.check_power()?;
        let is_interrupted = self.is_interrupted();
        let result = operation(self)?;
        if is_interrupted { Err(power_error()) } else { Ok(result) }
    }

    /// Like [`State::run_operation`], but for syncs: a sync that a power cut interrupts has no
    /// effect.
    fn run_sync(&mut self, operation: impl FnOnce(&mut State) -> io::Result<()>) -> io::Result<()> {
        self.check_power()?;
        if self.is_interrupted() { Err(power_error()) } else { operation(self) }
    }
}

impl SimDisk {
    pub fn new(seed: u64) -> SimDisk {
        SimDisk(Arc::new(Mutex::new(State::new(Random::new(seed)))))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the mutex is not poisoned")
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
        // Before the next start, the kernel may evict the pages whose sync failed. Reads then
        // return the older contents that are on the disk.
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
        // A power cut that has already happened must still take effect.
        if state.operations_left != Some(0) {
            (state.sync_fails, state.ignores_syncs, state.operations_left) = (false, false, None);
        }
        (state.full, state.bytes_max) = (false, None);
    }

    /// Makes the disk ignore syncs until the next power cut.
    pub fn ignore_syncs(&self) {
        self.state().ignores_syncs = true;
    }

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
    /// Returns whether the power has failed, and `cut_power` has not been called yet.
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

    /// Returns a copy of the disk, in the state that a power cut would leave.
    pub fn backup(&self) -> SimDisk {
        let state = self.state();
        let copy = SimDisk(Arc::new(Mutex::new(State {
            files: state.files.clone(),
            names: state.names.clone(),
            durable_names: state.durable_names.clone(),
            ..State::new(state.random.clone())
        })));
        copy.cut_power();
        copy
    }
}
