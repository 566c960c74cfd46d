//! The contents of one file of a simulated disk, and what a crash or a failed sync does to them.
//!
//! Reads see a file's *cache*, which models the page cache. In a power cut, each unsynced write may
//! survive completely, not at all, as a prefix, or in some sectors only. To be able to undo writes,
//! the file keeps a copy of all overwritten data until the next sync.
//!
//! A failed sync *drops* pages: they stay in the cache but are marked clean, so later syncs skip
//! them until they are written again. Source: Rebello et al., "Can Applications Recover from fsync
//! Failures?" (USENIX ATC 2020), §3.

use std::collections::BTreeMap;
use std::sync::Arc;
use support::random::Random;

/// The unit that is normally written atomically. Some simulated power cuts tear a sector too.
pub(super) const SECTOR_BYTES: usize = 512;

/// The unit of the page cache.
const PAGE_BYTES: usize = 4096;

#[derive(Clone, Default)]
pub(super) struct File {
    /// The contents that reads return.
    pub(super) cache: Vec<u8>,
    /// Each open handle holds a clone, so the reference count shows whether the file is open.
    pub(super) handles: Arc<()>,
    /// Whether the file has been initialized. A new log segment is initialized by filling it to its
    /// end. What is written afterwards is log data.
    pub(super) is_initialized: bool,
    /// The end of the data written since initialization. Random corruption is aimed at that data.
    pub(super) data_end: usize,
    /// How long the file is after a power cut.
    pub(super) synced_length: usize,
    /// The offset and the previous contents for each write since the last sync, oldest first.
    pub(super) unsynced: Vec<(usize, Vec<u8>)>,
    /// The on-disk contents of the pages that a failed sync has dropped, by page number.
    pub(super) dropped: BTreeMap<usize, Vec<u8>>,
}

impl File {
    pub(super) fn write(&mut self, bytes: &[u8], offset: usize) {
        let end = offset + bytes.len();
        if self.cache.len() < end {
            self.cache.resize(end, 0);
        }
        // A write makes a dropped page dirty again, so the next sync covers the whole page.
        for page in offset / PAGE_BYTES..=end.saturating_sub(1) / PAGE_BYTES {
            if let Some(old_bytes) = self.dropped.remove(&page) {
                self.unsynced.push((page * PAGE_BYTES, old_bytes));
            }
        }
        match self.unsynced.last_mut() {
            // The previous write began at the same offset, so only extend its undo copy.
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
        // This comes last, so that the write that fills the file does not count as data.
        self.is_initialized |= end == self.cache.len();
    }

    pub(super) fn sync(&mut self) {
        self.unsynced.clear();
        self.synced_length = self.cache.len();
    }

    pub(super) fn is_durable(&self) -> bool {
        let is_synced = self.unsynced.is_empty() && self.dropped.is_empty();
        is_synced && self.synced_length == self.cache.len()
    }

    /// Simulates a failed sync: some writes reach the disk, and the pages of the others are
    /// dropped.
    pub(super) fn drop_pages(&mut self, random: &mut Random) {
        for (offset, old_bytes) in std::mem::take(&mut self.unsynced).into_iter().rev() {
            if random.per_mille(500) {
                continue;
            }
            let end = offset + old_bytes.len();
            for page in offset / PAGE_BYTES..=end.saturating_sub(1) / PAGE_BYTES {
                let (from, to) = (page * PAGE_BYTES, (page + 1) * PAGE_BYTES);
                // On disk, the page equals the cached page with this write undone.
                let Some(cached) = self.cache.get(from..to.min(self.cache.len())) else { continue };
                let page_on_disk = self.dropped.entry(page).or_insert_with(|| cached.to_vec());
                let (first, last) = (offset.max(from), end.min(to));
                page_on_disk[first - from..last - from]
                    .copy_from_slice(&old_bytes[first - offset..last - offset]);
            }
        }
        self.synced_length = self.cache.len();
    }

    /// Evicts the dropped pages from the cache, so that reads see the on-disk contents.
    pub(super) fn evict(&mut self) {
        for (page, old_bytes) in std::mem::take(&mut self.dropped) {
            let from = page * PAGE_BYTES;
            self.cache[from..from + old_bytes.len()].copy_from_slice(&old_bytes);
        }
    }

    /// Applies a power cut to this file.
    pub(super) fn apply_power_cut(&mut self, random: &mut Random) {
        for (offset, old_bytes) in std::mem::take(&mut self.unsynced).into_iter().rev() {
            match random.below(6) {
                // The whole write survives.
                0 | 1 => {}
                // The whole write is lost.
                2 | 3 => self.undo_write(offset, &old_bytes, |_| true),
                // A random subset of the sectors survives.
                4 => {
                    // One random bit for each sector.
                    let survived = random.next();
                    self.undo_write(offset, &old_bytes, |at| {
                        survived >> (at / SECTOR_BYTES % 64) & 1 == 0
                    });
                }
                // A prefix survives.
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

    /// Restores the previous contents at each position for which `is_lost` returns true.
    fn undo_write(&mut self, offset: usize, old_bytes: &[u8], is_lost: impl Fn(usize) -> bool) {
        for (index, byte) in old_bytes.iter().enumerate() {
            if is_lost(offset + index) {
                self.cache[offset + index] = *byte;
            }
        }
    }
}
