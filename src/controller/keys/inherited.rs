//! Carries revoked keys over to a cluster that is restored from a backup.
//!
//! The new cluster has new CAs, so it rejects the old cluster's certificates. But the inventory
//! still lists the same plain public keys and external user CAs, which would let a revoked key log
//! in again. Revocations are recorded in *bundles*, the signed lists of CAs and revocations.

use super::{ClusterKeys, Issuer, KeysError, read_keys};
use crate::paxos::ballot::ClusterId;
use crate::transport::pki::bundle::CaRole;
use crate::transport::pki::trust_bundle::{Bundle, Revocation};
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::path::Path;

/// Returns whether `word` is a key's SHA-256 fingerprint. A bundle's parser checks only its prefix.
pub(crate) fn is_fingerprint(word: &str) -> bool {
    let digest = word.strip_prefix("SHA256:").and_then(|it| BASE64_STANDARD_NO_PAD.decode(it).ok());
    digest.is_some_and(|digest| digest.len() == Sha256::output_size())
}

fn revoked_keys(bundle: &Bundle) -> impl Iterator<Item = String> {
    bundle.revocations.iter().filter_map(|line| match line {
        Revocation::Fingerprint(print) if is_fingerprint(print) => Some(print.clone()),
        _ => None,
    })
}

/// Returns the fingerprints that a backup's bundles revoke, and the number of signed chains that
/// the bundles form. A chain begins with a bundle that is signed by its own root key.
///
/// Each later bundle is signed by a root key that its predecessor lists. A second chain can only
/// come from a compromised node. The backup cannot show which chain is the forged one, so all of
/// them count: a forgery can then revoke keys, but cannot hide a revocation.
pub(crate) fn revoked_in_backup(
    cluster: ClusterId,
    published: &[(u64, Bytes)],
) -> (BTreeSet<String>, usize) {
    let (mut revoked, mut chains) = (BTreeSet::new(), Vec::<Bundle>::new());
    for text in published.iter().filter_map(|(_, signed)| std::str::from_utf8(signed).ok()) {
        // `chains` holds the newest bundle of each chain. Find the chain that this bundle
        // continues, or else accept it as the start of a new chain (`last` is then `None`).
        let continued = chains.iter_mut().find_map(|last| {
            let roots = Vec::from_iter(last.ca_keys(CaRole::Root));
            Some((Bundle::verify_by_any(text, &roots).ok()?, Some(last)))
        });
        let verified = continued.or_else(|| Some((Bundle::verify_self_signed(text)?, None)));
        let Some((bundle, last)) = verified.filter(|(it, _)| it.cluster_id == cluster) else {
            continue;
        };
        revoked.extend(revoked_keys(&bundle));
        match last {
            Some(last) if bundle.epoch > last.epoch => *last = bundle,
            Some(_) => {}
            None => chains.push(bundle),
        }
    }
    (revoked, chains.len())
}

/// Searches the subdirectories of `folder` for the keys directory of `cluster`, and returns the
/// fingerprints that its bundle revokes.
pub(crate) fn revoked_in_folder(cluster: ClusterId, folder: &Path) -> BTreeSet<String> {
    let directories = super::files::list(folder).unwrap_or_default();
    let all = directories.iter().filter_map(|directory| read_keys(directory).ok().flatten());
    let own: Vec<ClusterKeys> = all.filter(|keys| keys.cluster_id() == cluster).collect();
    own.iter().flat_map(|keys| revoked_keys(&keys.bundle)).collect()
}

impl ClusterKeys {
    /// Returns the fingerprints of the revoked keys that could log in to another cluster. The keys
    /// of this cluster's nodes and CAs are left out, as far as this directory knows them.
    pub(crate) fn revoked_user_keys(&self) -> Result<BTreeSet<String>, KeysError> {
        let mut own = self.past_signers()?;
        own.extend(self.issued()?.into_iter().filter(|it| it.person.is_none()).map(|it| it.key));
        Ok(revoked_keys(&self.bundle).filter(|print| !own.contains(print)).collect())
    }
}

impl Issuer {
    /// Signs a bundle that revokes the fingerprints in `prints`. Skips those that are already
    /// revoked or belong to a CA of this cluster.
    pub(crate) fn inherit(&mut self, prints: &BTreeSet<String>) -> Result<(), KeysError> {
        let known: BTreeSet<String> = revoked_keys(&self.keys.bundle).collect();
        let new = prints.difference(&known).filter(|print| self.keys.role_of(print).is_none());
        let new: Vec<Revocation> = new.cloned().map(Revocation::Fingerprint).collect();
        if new.is_empty() { Ok(()) } else { self.advance(|bundle| bundle.revocations.extend(new)) }
    }
}
