//! Stores the published trust bundles, which are signed lists of the keys that the cluster trusts.
//! Each bundle has an *epoch*, which is its version number.
//!
//! Old bundles are kept because they form a chain of trust. When the root key is replaced, one
//! bundle is signed by both the old and the new key, and later bundles by the new key alone. A node
//! that still trusts the old key needs that linking bundle to verify the later ones. If the node
//! catches up from a snapshot instead of the log, it must find the bundle in the store.
//!
//! Only these linking bundles and the few most recent bundles are kept. Deleting the rest loses no
//! revocation, because each bundle repeats all earlier revocations.
//!
//! **Older cluster versions.** Before [`FEW_BUNDLES_VERSION`], a bundle is deleted only when there
//! are [`BUNDLES_MAX`]. Before [`BUNDLES_VERSION`], the store's rows hold only the latest
//! bundle, because they must stay identical to the rows on nodes that run older releases. Earlier
//! bundles are kept in memory, and written to rows when the cluster version is raised. A restart
//! does not lose them, because at those versions a node replays its whole log at startup.

use super::engine::{Change, Engine, ReadEngine, Space};
use super::outcome::Outcome;
use super::rows::{BUNDLE_KEY, decode_bundle, encode_bundle, number_key};
pub use super::versions::{BUNDLES_VERSION, FEW_BUNDLES_VERSION};
use super::writer::Writer;
use crate::paxos::ballot::Slot;
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::ops::Bound;

/// The maximum number of stored bundles. Bundles that replace a root key are evicted last; see
/// [`place_to_drop`]. Each root key rotation publishes two such bundles, so the limit covers more
/// than a hundred rotations.
pub const BUNDLES_MAX: usize = 256;

/// How many of the most recently published bundles are kept even if they do not link two root keys.
/// Keeping only the last bundle is not enough, because an operator may have signed it with an
/// outdated copy of the controller's keys directory.
pub const RECENT_BUNDLES: usize = 3;

/// The prefix of a line in a bundle that lists a root key. The key's stage and the key follow.
const ROOT_LINE: &[u8] = b"authority root ";

/// The prefix of a line that lists a revocation. These lines follow those of the keys.
const REVOCATION_LINE: &[u8] = b"revoked ";

/// Returns the root keys that a bundle lists, without their stages.
fn root_keys(signed: &[u8]) -> BTreeSet<&[u8]> {
    let lines = signed.split(|byte| *byte == b'\n');
    let head = lines.take_while(|line| !line.starts_with(REVOCATION_LINE));
    let roots = head.filter_map(|line| line.strip_prefix(ROOT_LINE));
    roots.filter_map(|rest| rest.splitn(2, |byte| *byte == b' ').nth(1)).collect()
}

/// Returns the indexes of the obsolete bundles in `kept`, which is ordered oldest first. The
/// indexes are in descending order, so the caller can remove them one by one.
///
/// A bundle is needed if it is recent, or if it is the first or the last to list a certain set of
/// several root keys. There can be many bundles in between, because every revocation during a root
/// key rotation publishes another bundle with the same root keys.
///
/// Each bundle is given with its epoch. A bundle that is published again counts once, at its first
/// position, so that its copies cannot displace other bundles.
pub fn obsolete(kept: &[(u64, Bytes)]) -> Vec<usize> {
    let is_copy = |index: usize| kept[..index].contains(&kept[index]);
    let distinct: Vec<usize> = (0..kept.len()).filter(|index| !is_copy(*index)).collect();
    let roots: Vec<_> = distinct.iter().map(|index| root_keys(&kept[*index].1)).collect();
    let is_link = |position: usize| {
        let keys = &roots[position];
        let is_repeated = roots[..position].contains(keys) && roots[position + 1..].contains(keys);
        keys.len() > 1 && !is_repeated
    };
    let is_needed = |index: usize| match distinct.binary_search(&index) {
        Ok(position) => position + RECENT_BUNDLES >= distinct.len() || is_link(position),
        Err(_) => false,
    };
    (0..kept.len()).rev().filter(|index| !is_needed(*index)).collect()
}

/// Returns the index of the bundle to evict from `kept`, which is ordered oldest first.
///
/// This is the oldest bundle that lists only one root key, because newer bundles make it obsolete.
/// Bundles that list two root keys are kept if possible, because they link an old root key to its
/// replacement.
pub fn place_to_drop(mut kept: impl Iterator<Item = Bytes>) -> usize {
    let roots = |signed: &[u8]| {
        signed.split(|byte| *byte == b'\n').filter(|line| line.starts_with(ROOT_LINE)).count()
    };
    kept.position(|signed| roots(&signed) < 2).unwrap_or(0)
}

/// The bundles that were published while the cluster version was below `BUNDLES_VERSION`, oldest
/// first, each with its slot.
#[derive(Debug, Clone, Default)]
pub(super) struct EarlyBundles(VecDeque<(Slot, Bytes)>);

impl EarlyBundles {
    fn push(&mut self, slot: Slot, row: Bytes) {
        if self.0.len() == BUNDLES_MAX {
            self.0.remove(place_to_drop(self.0.iter().map(signed_in)));
        }
        self.0.push_back((slot, row));
    }

    pub(super) fn published(&self) -> Vec<(u64, Bytes)> {
        self.0.iter().map(|(_, row)| decode_bundle(row.clone())).collect()
    }
}

fn signed_in<K>((_, row): &(K, Bytes)) -> Bytes {
    decode_bundle(row.clone()).1
}

/// Returns the stored bundles, oldest first, each with the epoch that it claims. The store does not
/// verify the bundles or their epochs.
pub fn published(rows: &impl ReadEngine) -> Vec<(u64, Bytes)> {
    rows.range(Space::Bundles, Bound::Unbounded).map(|(_, row)| decode_bundle(row)).collect()
}

/// Converts bundles to rows, for the snapshot of a node that stores no data. A row's key is
/// normally the slot in which the bundle was published. Those slots are unknown here, so the keys
/// are 0, 1, 2, and so on.
pub fn rows_of(bundles: &[(u64, Bytes)]) -> Vec<Change> {
    let row = |(number, (epoch, signed)): (u64, &(u64, Bytes))| {
        let key = number_key(number);
        let value = Some(encode_bundle(*epoch, signed));
        Change { space: Space::Bundles, key, value }
    };
    (0..).zip(bundles).map(row).collect()
}

impl<E: Engine> Writer<'_, E> {
    pub(super) fn publish_bundle(&mut self, slot: Slot, epoch: u64, signed: &Bytes) -> Outcome {
        let row = encode_bundle(epoch, signed);
        if self.meta.cluster_version < BUNDLES_VERSION {
            self.early_bundles.push(slot, row.clone());
        } else {
            self.drop_a_bundle_if_full();
            self.put(Space::Bundles, &number_key(slot.0), &row);
            self.drop_obsolete_bundles();
        }
        self.put(Space::Meta, &BUNDLE_KEY, &row);
        Outcome::BundleEpoch(epoch)
    }

    fn drop_a_bundle_if_full(&mut self) {
        let kept: Vec<_> = self.range(Space::Bundles, Bound::Unbounded).collect();
        if kept.len() == BUNDLES_MAX {
            let index = place_to_drop(kept.iter().map(signed_in));
            self.delete(Space::Bundles, &kept[index].0);
        }
    }

    /// Deletes the obsolete bundles, if the cluster version allows it.
    pub(super) fn drop_obsolete_bundles(&mut self) {
        if self.meta.cluster_version < FEW_BUNDLES_VERSION {
            return;
        }
        let kept: Vec<_> = self.range(Space::Bundles, Bound::Unbounded).collect();
        let bundles: Vec<_> = kept.iter().map(|(_, row)| decode_bundle(row.clone())).collect();
        for index in obsolete(&bundles) {
            self.delete(Space::Bundles, &kept[index].0);
        }
    }

    /// Writes the in-memory bundles to rows when the cluster version reaches [`BUNDLES_VERSION`].
    pub(super) fn store_early_bundles(&mut self) {
        for (slot, row) in std::mem::take(&mut self.early_bundles.0) {
            self.put(Space::Bundles, &number_key(slot.0), &row);
        }
    }
}
