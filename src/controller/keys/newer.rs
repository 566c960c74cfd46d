//! Detects, from the files on a host, that the local keys directory is outdated.

use super::ClusterKeys;
use crate::host::{HostState, names};
use crate::transport::pki::certify::PublicKey;
use crate::transport::pki::identity;
use crate::transport::pki::trust_bundle::Bundle;
use std::fmt;

/// Evidence that a host has newer keys than the local keys directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Newer {
    /// The host's trust bundle (its signed list of CAs and revocations) has changes that the local
    /// bundle lacks. There are three cases:
    ///
    /// * Its epoch (version number) is higher.
    /// * Its epoch is the same, but its content differs.
    /// * Its epoch is lower, but it has an additional revocation.
    Bundle {
        /// The epoch of the host's bundle.
        there: u64,
        /// The epoch of the local bundle.
        here: u64,
    },
    /// The host's node has a root key that is unknown locally.
    Root,
}

impl fmt::Display for Newer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Newer::Bundle { there, here } if there == here => write!(
                f,
                "its bundle of epoch {there} differs from the local one: two copies of the keys \
                 directory were used to sign"
            ),
            Newer::Bundle { there, here } if there < here => write!(
                f,
                "its bundle of epoch {there} has a revocation that the local bundle of epoch \
                 {here} lacks: this keys directory is outdated, because another copy signed that \
                 revocation"
            ),
            Newer::Bundle { there, here } => write!(
                f,
                "its bundle has epoch {there}, but the newest local bundle has epoch {here}: this \
                 keys directory is an old copy"
            ),
            Newer::Root => write!(
                f,
                "it has an unknown root key: this keys directory is an old copy, or belongs to \
                 another cluster"
            ),
        }
    }
}

/// Returns the content of one of the key files on a host.
pub(crate) fn file_in<'a>(found: &'a HostState, name: &str) -> Option<&'a [u8]> {
    let at = names::delivered().position(|file| file == name)?;
    found.files.get(at)?.as_deref()
}

/// Compares the key files on a host with the local `keys`. Returns evidence that the host has newer
/// keys, if there is any.
pub(crate) fn newer(keys: &ClusterKeys, found: &HostState) -> Option<Newer> {
    let text = |name| std::str::from_utf8(file_in(found, name)?).ok();
    // Ignore an unknown root key on a host that has neither a log nor a running node. Such a key is
    // only left over from an earlier installation.
    let is_node = found.log || found.running.is_some();
    let root = text(identity::ROOT).and_then(|line| PublicKey::from_openssh(line.trim()).ok());
    if is_node && root.is_some_and(|root| !keys.had_root(&root)) {
        return Some(Newer::Root);
    }
    let ours = keys.trust_bundle();
    let there = Bundle::verify_by_any(text(identity::BUNDLE)?, &ours.roots(keys.root())).ok()?;
    // If two different bundles have the same epoch, each must have been signed from its own copy of
    // the keys directory.
    let is_other = there.epoch == ours.epoch && there != *ours;
    // A bundle keeps all revocations of its predecessors. If an older bundle has a revocation that
    // ours lacks, it must have been signed from another copy of the keys directory.
    let revokes_more = there.epoch < ours.epoch
        && there.revocations.iter().any(|line| !ours.revocations.contains(line));
    let (there, here) = (there.epoch, ours.epoch);
    (there > here || is_other || revokes_more).then_some(Newer::Bundle { there, here })
}

/// Clears every `Newer::Root` in `nodes`, unless a majority of the nodes report an unknown root
/// key. Such a report cannot be verified, and a single compromised node could fake it.
pub(crate) fn ignore_minority_roots<'a>(nodes: impl Iterator<Item = &'a mut Option<Newer>>) {
    let nodes: Vec<_> = nodes.collect();
    let claims = nodes.iter().filter(|newer| ***newer == Some(Newer::Root)).count();
    if claims * 2 <= nodes.len() {
        nodes.into_iter().filter(|newer| **newer == Some(Newer::Root)).for_each(|n| *n = None);
    }
}

impl super::KeyFile {
    /// Returns whether the host has this file with identical content.
    pub(crate) fn is_in(&self, found: &HostState) -> bool {
        let empty = names::LOGIN_FILES.contains(&self.name).then_some(&[][..]);
        file_in(found, self.name).or(empty) == Some(self.text.as_bytes())
    }
}
