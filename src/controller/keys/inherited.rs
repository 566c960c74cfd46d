//! Carries revocations over to a cluster that is restored from a backup.
//!
//! The inventory still lists the same plain public keys and external user CAs, which would let a
//! revoked key log in again. If the new cluster reuses a CA of the old one, it would also accept
//! the revoked certificates. Revocations are recorded in *bundles*, the signed lists of CAs and
//! revocations.

use super::files::read_public;
use super::issuer::ca_file;
use super::{ClusterKeys, Issuer, KeysError, OPERATOR, read_keys};
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use bytes::Bytes;
use paxos_ssh_core::paxos::ballot::ClusterId;
use paxos_ssh_interface::transport::pki::bundle::{CaRole, fingerprint};
use paxos_ssh_interface::transport::pki::certify::load_key_file;
use paxos_ssh_interface::transport::pki::revocations::merged_revocations;
use paxos_ssh_interface::transport::pki::revoked_names::RevokedName;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use paxos_ssh_interface::wire::error::{Code, Failure};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

/// Returns whether `word` is a key's SHA-256 fingerprint. A bundle's parser checks only its prefix.
pub fn is_fingerprint(word: &str) -> bool {
    let digest = word.strip_prefix("SHA256:").and_then(|it| BASE64_STANDARD_NO_PAD.decode(it).ok());
    digest.is_some_and(|digest| digest.len() == Sha256::output_size())
}

fn revoked_keys(bundle: &Bundle) -> impl Iterator<Item = String> {
    bundle.revocations.iter().filter_map(|line| match line {
        Revocation::Fingerprint(print) if is_fingerprint(print) => Some(print.clone()),
        _ => None,
    })
}

/// Returns the bundles in a backup whose signatures are valid, and the number of signed chains that
/// they form. A chain begins with a bundle that is signed by its own root key.
///
/// Each later bundle is signed by a root key that its predecessor lists. A second chain can only
/// come from a compromised node. The backup cannot show which chain is the forged one, so all of
/// them count: a forgery can then revoke keys, but cannot hide a revocation.
pub fn bundles_in_backup(cluster: ClusterId, published: &[(u64, Bytes)]) -> (Vec<Bundle>, usize) {
    let mut verified_bundles = Vec::new();
    // The newest bundle of each chain.
    let mut chains: Vec<Bundle> = Vec::new();
    for text in published.iter().filter_map(|(_, signed)| std::str::from_utf8(signed).ok()) {
        // Find the chain that this bundle continues, or else accept the bundle as the start of a
        // new chain (`last` is then `None`).
        let continued = chains.iter_mut().find_map(|last| {
            let roots = Vec::from_iter(last.ca_keys(CaRole::Root));
            Some((Bundle::verify_by_any(text, &roots).ok()?, Some(last)))
        });
        let verified = continued.or_else(|| Some((Bundle::verify_self_signed(text)?, None)));
        let Some((bundle, last)) = verified.filter(|(it, _)| it.cluster_id == cluster) else {
            continue;
        };
        verified_bundles.push(bundle.clone());
        match last {
            Some(last) if bundle.epoch > last.epoch => *last = bundle,
            Some(_) => {}
            None => chains.push(bundle),
        }
    }
    (verified_bundles, chains.len())
}

/// Searches the subdirectories of `folder` for keys directories of `cluster`, and returns their
/// bundles.
pub fn bundles_in_folder(cluster: ClusterId, folder: &Path) -> Vec<Bundle> {
    let directories = super::files::list(folder).unwrap_or_default();
    let all = directories.iter().filter_map(|directory| read_keys(directory).ok().flatten());
    all.filter(|keys| keys.cluster_id() == cluster).map(|keys| keys.bundle).collect()
}

/// Returns a new revocation for each person or application (a *name*) whose revocations are ordered
/// differently in different bundles. Each revocation is one line of a bundle. A name is affected if
/// its last line in `merged` is followed, in one of the `old` bundles, by another line for the same
/// name.
///
/// Nodes enforce only a name's last line. Without the new revocation, a forged bundle could undo a
/// revocation by moving an earlier line to the end.
fn disputed_names(old: &[Bundle], merged: &[Revocation]) -> Vec<Revocation> {
    // Collect the lines that a later line for the same name supersedes. `revoked_names` yields the
    // newest line first.
    let mut superseded = BTreeSet::new();
    for bundle in old {
        let mut seen = BTreeSet::new();
        superseded.extend(bundle.revoked_names().filter(|line| !seen.insert(&line.name)));
    }

    // `seen.insert` returns true only for the newest line of each name.
    let mut seen = BTreeSet::new();
    let newest_first = merged.iter().rev().filter_map(Revocation::as_name);
    let disputed = newest_first.filter(|line| seen.insert(&line.name) && superseded.contains(line));
    disputed.map(|line| Revocation::Name(RevokedName::new(&line.name, 1))).collect()
}

/// The revocations that a restored cluster takes over.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inheritance {
    /// The fingerprints of revoked keys.
    pub keys: BTreeSet<String>,
    /// The revocations of names, serial numbers and key IDs. Empty unless a CA is reused.
    pub certificates: Vec<Revocation>,
}

impl Inheritance {
    /// Collects the revocations of the `old` bundles for the cluster whose keys are, or will be, in
    /// `directory`. Fails if that cluster would use a CA that the old one has revoked.
    pub fn of(old: &[Bundle], directory: &Path) -> Result<Inheritance, Failure> {
        let keys: BTreeSet<String> = old.iter().flat_map(revoked_keys).collect();
        let mut reuses_ca = false;
        for role in CaRole::ALL {
            let path = directory.join(ca_file(role));
            let private = || Some(load_key_file(&path).ok()?.public_key().clone());
            let Some(key) = read_public(directory, &ca_file(role))?.or_else(private) else {
                continue;
            };
            if keys.contains(&fingerprint(&key)) {
                let path = path.display();
                let message = format!("the backup's cluster has revoked the {role} key in {path}");
                let hint = "supply the keys that the cluster used last, or none, in a new keys \
                    directory";
                return Err(Failure::new(Code::BadSettings, message, hint));
            }
            let mut old_cas = old.iter().flat_map(|bundle| &bundle.ca_keys);
            reuses_ca |= old_cas.any(|ca| ca.key.key_data() == key.key_data());
        }
        let mut certificates = Vec::new();
        if reuses_ca {
            certificates = merged_revocations(&Vec::from_iter(old));
            certificates.retain(|line| !matches!(line, Revocation::Fingerprint(_)));
            certificates.extend(disputed_names(old, &certificates));
        }
        Ok(Inheritance { keys, certificates })
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.certificates.is_empty()
    }
}

impl ClusterKeys {
    /// Returns the fingerprints of the revoked keys that could log in to another cluster. The keys
    /// of this cluster's nodes and CAs are left out, as far as this directory knows them.
    pub fn revoked_user_keys(&self) -> Result<BTreeSet<String>, KeysError> {
        let mut own = self.past_signers()?;
        own.extend(self.issued()?.into_iter().filter(|it| it.person.is_none()).map(|it| it.key));
        Ok(revoked_keys(&self.bundle).filter(|print| !own.contains(print)).collect())
    }
}

impl Issuer {
    /// Signs the revocations of `inheritance` that the bundle lacks.
    pub(crate) fn take_over(&mut self, inheritance: &Inheritance) -> Result<(), KeysError> {
        self.inherit(&inheritance.keys)?;
        let own = &self.keys.bundle;
        let old = Bundle { revocations: inheritance.certificates.clone(), ..own.clone() };
        if own.lacks_revocation_of(&old).is_some() {
            let merged = merged_revocations(&[own, &old]);
            self.advance(|bundle| bundle.revocations = merged)?;
        }
        // These revocations may cover the operator's existing certificate. The deployment plan does
        // not replace that certificate, so do it here if necessary.
        if self.keys.last_certificate(OPERATOR).is_some() {
            self.ensure_operator(SystemTime::now())?;
        }
        Ok(())
    }

    /// Signs a bundle that revokes the fingerprints in `prints`. Skips those that are already
    /// revoked or belong to a CA of this cluster.
    pub(crate) fn inherit(&mut self, prints: &BTreeSet<String>) -> Result<(), KeysError> {
        let known: BTreeSet<String> = revoked_keys(&self.keys.bundle).collect();
        let new = prints.difference(&known).filter(|print| self.keys.role_of(print).is_none());
        let new: Vec<Revocation> = new.cloned().map(Revocation::Fingerprint).collect();
        if new.is_empty() { Ok(()) } else { self.advance(|bundle| bundle.revocations.extend(new)) }
    }
}
