//! Brings a copy of the keys directory up to date with the trust bundles on the hosts.
//!
//! Each operator may have a separate copy of that directory. A copy that is only behind adopts the
//! newer bundle, which needs no private key. If the bundles have diverged, the copy continues with
//! their [merge](super::merge). That bundle exists only in memory, and is not delivered, until the
//! root key has signed it.

use super::ca_stages::new_ca_file;
use super::files::read_public;
use super::merge::{Conflict, OwnHistory, merge};
use super::{ClusterKeys, Issuer, KeysError};
use crate::host::{HostState, names};
use paxos_ssh_interface::transport::pki::bundle::{CaRole, fingerprint};
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Evidence that a host has keys with which the local keys directory cannot catch up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Newer {
    /// The host's trust bundle has changes that the local bundle lacks, because it was changed
    /// after this keys directory caught up with the hosts.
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
            Newer::Bundle { there, here } => write!(
                f,
                "its trust bundle of epoch {there} has changes that the local bundle of epoch \
                 {here} lacks"
            ),
            Newer::Root => f.write_str(
                "it has an unknown root key, so this keys directory is an old copy from before the \
                 root key was replaced",
            ),
        }
    }
}

/// Returns the content of a file on a host that was inspected for [`names::of_trust`].
pub(crate) fn file_in<'a>(found: &'a HostState, name: &str) -> Option<&'a [u8]> {
    let at = names::delivered().chain([names::BUNDLE]).position(|file| file == name)?;
    found.files.get(at)?.as_deref()
}

pub(crate) fn text_in<'a>(found: &'a HostState, name: &str) -> Option<&'a str> {
    std::str::from_utf8(file_in(found, name)?).ok()
}

/// Returns the bundle that was delivered to a host, and the one that its node has activated.
pub(crate) fn bundles_in(found: &HostState) -> BTreeSet<&str> {
    [identity::BUNDLE, names::BUNDLE].into_iter().filter_map(|it| text_in(found, it)).collect()
}

impl super::KeyFile {
    /// Returns whether the host has this file with identical content.
    pub(crate) fn is_in(&self, found: &HostState) -> bool {
        // For these optional files, a missing file is equivalent to an empty one.
        let empty = names::LOGIN_FILES.contains(&self.name).then_some(&[][..]);
        file_in(found, self.name).or(empty) == Some(self.text.as_bytes())
    }
}

impl ClusterKeys {
    /// Parses a bundle of this cluster, if one of `roots` has signed it.
    fn verify_by(&self, signed: &str, roots: &[&PublicKey]) -> Option<Bundle> {
        let bundle = Bundle::verify_by_any(signed, roots).ok()?;
        (bundle.cluster_id == self.cluster_id()).then_some(bundle)
    }

    /// Parses a bundle of this cluster, if a root key of the local bundle has signed it.
    pub(crate) fn verify(&self, signed: &str) -> Option<Bundle> {
        self.verify_by(signed, &self.bundle.roots(&self.root))
    }

    /// Parses the hosts' bundles, and keeps those that a trusted root key has signed. `hosts` has
    /// the signed bundles of each host. The root keys in the local bundle are trusted, unless a
    /// bundle signed by one of them revokes the key.
    ///
    /// If two root keys revoke each other, one of them is stolen. The key whose bundles are on more
    /// than half of the hosts is then trusted. Returns `None` if neither key or both keys qualify.
    pub(crate) fn verify_all<'a>(
        &self,
        hosts: &[BTreeSet<&'a str>],
    ) -> Option<BTreeMap<&'a str, Bundle>> {
        let texts: BTreeSet<&str> = hosts.iter().flatten().copied().collect();
        let signed_by = |roots: &[&PublicKey]| -> BTreeMap<&'a str, Bundle> {
            texts.iter().filter_map(|text| Some((*text, self.verify_by(text, roots)?))).collect()
        };

        let listed = self.bundle.roots(&self.root);
        let verified = signed_by(&listed);
        let mut unrevoked = listed.clone();
        unrevoked.retain(|root| {
            verified.values().all(|it| it.revokes_key(&fingerprint(root)).is_none())
        });
        if !unrevoked.is_empty() {
            return Some(if unrevoked.len() == listed.len() {
                verified
            } else {
                signed_by(&unrevoked)
            });
        }
        // Every listed root key is revoked, so the majority of the hosts decides.
        let is_on_most_hosts = |signed: &BTreeMap<&str, Bundle>| {
            let having = hosts.iter().filter(|it| it.iter().any(|text| signed.contains_key(text)));
            having.count() * 2 > hosts.len()
        };
        let mut candidates: Vec<_> =
            listed.iter().map(|root| signed_by(&[root])).filter(is_on_most_hosts).collect();
        if candidates.len() == 1 { candidates.pop() } else { None }
    }

    /// Returns the fingerprints of the CAs that have signed the recorded certificates.
    pub(crate) fn past_signers(&self) -> Result<BTreeSet<String>, KeysError> {
        let record = self.record()?;
        let signers: BTreeSet<_> = record.all().map(|(_, it)| it.signature_key().clone()).collect();
        Ok(signers.into_iter().map(|key| fingerprint(&key.into())).collect())
    }

    pub(super) fn history(&self) -> Result<OwnHistory, KeysError> {
        let mut created = BTreeSet::new();
        for role in CaRole::ALL {
            created.extend(
                read_public(&self.directory, &new_ca_file(role))?.map(|it| fingerprint(&it)),
            );
        }
        Ok(OwnHistory { revocations: self.own_revocations()?, created })
    }

    /// Returns these keys as they are after catching up, and writes nothing. `verified` is the
    /// result of `verify_all`.
    pub(crate) fn caught_up(
        &self,
        verified: &BTreeMap<&str, Bundle>,
    ) -> Result<Result<ClusterKeys, Conflict>, KeysError> {
        if verified.values().all(|bundle| *bundle == self.bundle) {
            return Ok(Ok(self.clone()));
        }
        let hosts = Vec::from_iter(verified.values());
        Ok(merge(&self.bundle, &self.history()?, &hosts).map(|bundle| {
            if bundle == self.bundle {
                return self.clone();
            }
            let signed = verified.iter().find(|(_, it)| **it == bundle).map(|(text, _)| *text);
            self.with_bundle(bundle, signed)
        }))
    }

    /// Returns these keys with another bundle. `signed` is that bundle's signed text, or `None` if
    /// the bundle has not been signed yet.
    pub(super) fn with_bundle(&self, bundle: Bundle, signed: Option<&str>) -> ClusterKeys {
        ClusterKeys {
            directory: self.directory.clone(),
            root: PublicKey::clone(bundle.roots(&self.root)[0]),
            bundle,
            signed_bundle: signed.unwrap_or(&self.signed_bundle).to_owned(),
            needs_merge: signed.is_none(),
            record: self.record.clone(),
        }
    }
}

impl Issuer {
    /// Continues with the result of [`ClusterKeys::caught_up`], and saves its bundle if it is
    /// signed.
    pub(crate) fn continue_with(&mut self, keys: ClusterKeys) -> Result<(), KeysError> {
        if keys.needs_merge {
            self.keys = keys;
        } else if keys.bundle != self.keys.bundle {
            self.adopt(&keys.signed_bundle)?;
        }
        Ok(())
    }

    /// Signs and saves the merged bundle, if there is one.
    pub(crate) fn sign_merge(&mut self) -> Result<(), KeysError> {
        if !self.keys.needs_merge {
            return Ok(());
        }
        let signed = self.sign(&self.keys.bundle)?;
        self.adopt(&signed)
    }
}
