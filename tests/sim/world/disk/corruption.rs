//! Permanent damage to a simulated disk: hardware faults, and operator mistakes such as deleting a
//! directory.
//!
//! A file's `cache` holds its contents, so damage to `cache` is permanent. `data_end` is the end of
//! the records in the file, which may be followed by preallocated space.

use super::State;
use super::file::SECTOR_BYTES;
use crate::world::disk::SimDisk;
use std::path::Path;

impl SimDisk {
    /// Picks a random file that contains records, and an offset in it. The offset is usually within
    /// the records, and occasionally beyond them.
    fn random_position(state: &mut State) -> Option<(usize, usize)> {
        // The file may have been truncated to less than `data_end`.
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

    /// Flips a random bit, and returns a description of the damage, or `None` if no file has
    /// records.
    pub fn flip_bit(&self) -> Option<String> {
        let state = &mut *self.state();
        let (file, at) = SimDisk::random_position(state)?;
        state.files[file].cache[at] ^= 1 << state.random.below(8);
        Some(format!("a bit flips at offset {at}"))
    }

    /// Flips a bit in the last byte of a file.
    pub fn flip_last_bit_of(&self, path: &Path) {
        let state = &mut *self.state();
        let Some(&file) = state.names.get(path) else { return };
        *state.files[file].cache.last_mut().expect("the file is not empty") ^= 1;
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
    /// the disk. Returns a description of the damage, or `None` if it found nothing to damage.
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
        let description = format!("{} bytes are copied from {from} to {at}", bytes.len());
        if state.random.per_mille(500) {
            return Some(description);
        }
        // Also remove the data from its intended location.
        state.files[source].cache[from..from + bytes.len()].fill(0);
        Some(description + ", and zeroed at their source")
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

    /// Deletes all files on the disk.
    pub fn wipe(&self) {
        let state = &mut *self.state();
        state.files.clear();
        state.names.clear();
        state.durable_names.clear();
        state.directory_changes.clear();
        // Also cancel any pending faults.
        (state.sync_fails, state.ignores_syncs, state.operations_left) = (false, false, None);
    }

    /// Swaps the contents of two disks.
    pub fn swap(&self, other: &SimDisk) {
        let (mut first, mut second) = (self.state(), other.state());
        std::mem::swap(&mut *first, &mut *second);
    }
}
