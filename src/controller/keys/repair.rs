//! Builds the repaired trust bundle (the signed list of CAs and revocations) for `keys repair`. A
//! repair is needed if CA keys were lost, or if copies of the keys directory have diverged. The
//! root key signs the repaired bundle, which has every verified revocation and one CA per role.
//!
//! A CA stays only if its private key is available here, so a host cannot add one.

use super::ca_stages::restage;
use super::issuer::ca_file;
use super::merge::merge;
use super::{ClusterKeys, Issuer, KeysError};
use paxos_ssh_interface::transport::pki::bundle::{Ca, CaRole, CaStage, fingerprint};
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::transport::pki::identity::TrustError;
use paxos_ssh_interface::transport::pki::revoked_names::RevokedName;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// The changes that a repair makes to the trust bundle.
pub(crate) struct TrustRepair {
    /// The repaired bundle, except that it lacks the new CAs and lists the dropped ones as
    /// `Retiring`.
    bundle: Bundle,
    pub(crate) root: PublicKey,
    /// The roles that get a new CA.
    pub(crate) created: Vec<CaRole>,
    /// The CAs that the repair revokes, by fingerprint.
    pub(crate) dropped: BTreeMap<String, CaRole>,
    /// The revocations that only a retired root key has signed.
    pub(crate) taken_over: Vec<(Revocation, Source)>,
}

/// Where a bundle of a retired root key comes from.
#[derive(Clone)]
pub(crate) struct Source {
    pub(crate) node: String,
    /// The fingerprint of the key that has signed the bundle.
    pub(crate) signer: String,
}

/// Who has signed a bundle that does not verify.
pub(crate) enum Signer {
    /// A revoked root key, given by its fingerprint. It may have been stolen since.
    Retired {
        signer: String,
        bundle: Bundle,
    },
    /// A root key that replaces the local one, according to the bundle. `is_proven` is set if a
    /// verified bundle lists that key.
    Successor {
        is_proven: bool,
    },
    Unknown,
}

impl TrustRepair {
    pub(crate) fn epoch(&self) -> u64 {
        self.bundle.epoch
    }

    /// Returns `keys` as they are in the middle of the repair, when the dropped CAs still count.
    pub(crate) fn applied_to(&self, keys: &ClusterKeys) -> ClusterKeys {
        keys.with_bundle(self.bundle.clone(), None)
    }

    /// Returns whether the nodes stop trusting a CA of this role.
    pub(crate) fn changes(&self, role: CaRole) -> bool {
        self.created.contains(&role) || self.dropped.values().any(|it| *it == role)
    }

    /// Adds the revocations from bundles that retired root keys have signed. A revocation of a key
    /// that the repair keeps, whether the root key or a CA, is skipped.
    pub(crate) fn take_over(&mut self, retired: &[(Bundle, Source)]) {
        // `seen` holds the revocations to skip: those that the bundle already has, and those of the
        // keys that stay.
        let staying = self.bundle.ca_keys.iter().filter(|ca| ca.stage == CaStage::Current);
        let staying: Vec<_> =
            staying.map(|ca| Revocation::Fingerprint(fingerprint(&ca.key))).collect();
        let mut seen: HashSet<Revocation> = self.bundle.revocations.iter().cloned().collect();
        seen.extend(staying);

        let mut names = BTreeSet::new();
        for (bundle, source) in retired {
            for line in bundle.revocations.iter().filter(|line| seen.insert((*line).clone())) {
                names.extend(line.as_name().map(|it| &it.name));
                self.bundle.revocations.push(line.clone());
                self.taken_over.push((line.clone(), source.clone()));
            }
        }
        // Nodes enforce only a name's last revocation. Add a fresh one for each name, so that a
        // retired key, which may be stolen, cannot determine which revocation comes last.
        for name in names {
            let fresh = RevokedName::new(name, self.bundle.epoch);
            self.bundle.revocations.push(Revocation::Name(fresh));
        }
    }
}

impl Issuer {
    /// Classifies a bundle that is not among the `verified` ones. `root` signs the repair.
    pub(crate) fn signer_of(
        &self,
        signed: &str,
        verified: &[&Bundle],
        root: &PublicKey,
    ) -> Result<Signer, KeysError> {
        let claimed = Bundle::verify_self_signed(signed);
        let Some(claimed) = claimed.filter(|it| it.cluster_id == self.keys.cluster_id()) else {
            return Ok(Signer::Unknown);
        };
        let signers = claimed.ca_keys(CaRole::Root).filter(|it| Bundle::verify(signed, it).is_ok());
        let signers: BTreeSet<String> = signers.map(fingerprint).collect();
        let known = [&[&self.keys.bundle], verified].concat();
        for signer in &signers {
            if self.may_be_retired_root(signer, &known)? {
                return Ok(Signer::Retired { signer: signer.clone(), bundle: claimed });
            }
        }
        Ok(if claimed.revokes_key(&fingerprint(root)).is_some() {
            let mut listed = known.iter().flat_map(|it| it.ca_keys(CaRole::Root));
            Signer::Successor { is_proven: listed.any(|it| signers.contains(&fingerprint(it))) }
        } else {
            Signer::Unknown
        })
    }

    /// Returns whether the key with the fingerprint `print` is revoked, and may have been a root
    /// key. A revocation does not record the key's purpose, so this rules out the other known uses.
    fn may_be_retired_root(&self, print: &str, known: &[&Bundle]) -> Result<bool, KeysError> {
        let Some(revocation) = known.iter().find_map(|it| it.revokes_key(print)) else {
            return Ok(false);
        };
        let mut cas = known.iter().flat_map(|it| &it.ca_keys);
        if let Some(ca) = cas.find(|ca| fingerprint(&ca.key) == print) {
            return Ok(ca.role == CaRole::Root);
        }
        let is_other_key = self.keys.issued()?.iter().any(|it| it.key == print)
            || self.keys.past_signers()?.contains(print)
            || self.plain_keys.iter().any(|it| fingerprint(&it.key) == print)
            // A recorded reason shows that a command such as `keys revoke` has revoked the key.
            // Those commands refuse to revoke a root key.
            || self.keys.reason_of(revocation)?.is_some();
        Ok(!is_other_key)
    }

    /// Plans the repair, and writes nothing. `verified` has the hosts' verified bundles. Fails if
    /// no unrevoked root key is available.
    pub(crate) fn plan_repair(&self, verified: &[&Bundle]) -> Result<TrustRepair, KeysError> {
        let local = &self.keys.bundle;
        // A conflict does not stop a repair, which chooses the CAs itself below.
        let mut bundle =
            merge(local, &self.keys.history()?, verified).unwrap_or_else(|it| *it.merged);
        let known = [&[local], verified].concat();
        bundle.epoch = known.iter().map(|it| it.epoch).max().unwrap_or_default().saturating_add(1);

        let roots = bundle.roots(&self.keys.root);
        let root = self.first_available(CaRole::Root, &roots)?.unwrap_or(roots[0]).clone();
        let print = fingerprint(&root);
        if bundle.revokes_key(&print).is_some() {
            let next = "use the keys directory that has replaced it";
            return Err(KeysError::RevokedKey { name: "the root".to_owned(), print, next });
        }
        self.signers.find(CaRole::Root, &root)?;

        // For each role, keep one CA whose private key is available, and mark the others as
        // retiring. A role without such a CA gets a new one.
        let mut created = Vec::new();
        for role in CaRole::ALL {
            let kept = match role {
                CaRole::Root => Some(root.clone()),
                _ => self.first_available(role, &Vec::from_iter(bundle.ca_keys(role)))?.cloned(),
            };
            restage(&mut bundle, role, |_| Some(CaStage::Retiring));
            match kept {
                Some(key) => {
                    bundle.ca_keys.retain(|ca| ca.key.key_data() != key.key_data());
                    bundle.ca_keys.push(Ca { role, stage: CaStage::Current, key });
                }
                None => created.push(role),
            }
        }

        // Revoke all other CAs that any of the bundles lists.
        let stays = |ca: &Ca| {
            bundle.ca_keys(ca.role).next().is_some_and(|it| it.key_data() == ca.key.key_data())
                && !created.contains(&ca.role)
        };
        let unused = known.iter().flat_map(|it| &it.ca_keys).filter(|ca| !stays(ca));
        let mut dropped: BTreeMap<_, _> =
            unused.map(|ca| (fingerprint(&ca.key), ca.role)).collect();
        dropped.retain(|print, _| known.iter().all(|it| it.revokes_key(print).is_none()));
        let unrevoked = dropped.keys().filter(|print| bundle.revokes_key(print).is_none());
        let lines = Vec::from_iter(unrevoked.cloned().map(Revocation::Fingerprint));
        bundle.revocations.extend(lines);
        Ok(TrustRepair { bundle, root, created, dropped, taken_over: Vec::new() })
    }

    /// Returns the first of `keys` whose private key is available. A missing or damaged file counts
    /// as a lost key, but a file with a passphrase does not.
    fn first_available<'a>(
        &self,
        role: CaRole,
        keys: &[&'a PublicKey],
    ) -> Result<Option<&'a PublicKey>, KeysError> {
        for key in keys {
            match self.signers.find(role, key) {
                Ok(_) => return Ok(Some(key)),
                Err(KeysError::NoSigner { .. } | KeysError::Load(TrustError::Malformed { .. })) => {
                }
                Err(error) => return Err(advise_if_forgotten(role, error)),
            }
        }
        Ok(None)
    }

    /// Creates the new CAs, and returns the signed bundle for [`Issuer::finish_repair`].
    ///
    /// Until that call, the issuer also trusts the CAs that are being dropped, so that the caller
    /// can reissue their certificates. That state exists only in memory.
    pub(crate) fn begin_repair(&mut self, repair: &TrustRepair) -> Result<String, KeysError> {
        let mut bundle = repair.bundle.clone();
        self.keys = self.keys.with_bundle(bundle.clone(), None);
        for role in repair.created.iter().copied() {
            self.discard_used_successor(role)?;
            let key = self.create_successor(role).map_err(|it| advise_if_forgotten(role, it))?;
            bundle.ca_keys.push(Ca { role, stage: CaStage::Current, key });
        }
        self.keys = self.keys.with_bundle(bundle.clone(), None);
        bundle.ca_keys.retain(|ca| ca.stage == CaStage::Current);
        self.sign(&bundle)
    }

    /// Saves the repaired bundle, and removes the files of the dropped CAs.
    pub(crate) fn finish_repair(&mut self, signed: &str) -> Result<(), KeysError> {
        self.adopt(signed)?;
        CaRole::ALL.into_iter().try_for_each(|role| self.settle(role))
    }
}

/// Extends an error about a CA's passphrase with advice for a forgotten passphrase. The advice does
/// not apply to the root key, which a repair cannot replace.
fn advise_if_forgotten(role: CaRole, error: KeysError) -> KeysError {
    match error {
        KeysError::Locked { path, why, .. }
            if role != CaRole::Root && !path.ends_with(ca_file(CaRole::Root)) =>
        {
            let next = "retry in a terminal, or with SSH_ASKPASS; if the passphrase is forgotten, \
                move that file away, and repeat the repair to replace the CA";
            KeysError::Locked { path, why, next }
        }
        error => error,
    }
}
