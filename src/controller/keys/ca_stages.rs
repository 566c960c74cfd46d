//! The changes that each stage of a CA rotation makes to the keys directory.
//!
//! The trust bundle is the signed list of CAs and revocations. Only the bundle determines which CAs
//! the nodes accept and which CA signs; the names of the key files do not.
//!
//! Throughout a rotation, the new key is stored next to the old key as `ROLE-authority.new` (or
//! `root.new`). The rotation is unfinished for as long as the matching `.new.pub` file exists and
//! the bundle lists or revokes that key. Otherwise the key is waiting for the next rotation.
//! Switching to the new CA for signing changes only the bundle, and renames no file. A crash during
//! the switch therefore cannot lose either key.
//!
//! A key must never be deleted while the bundle lists it.
//!
//! Each operator may have a separate *copy* of the keys directory. Only the copy in which a
//! rotation was started has the new CA's private key.

use super::files::{exists, read_key, read_public, write_text};
use super::issuer::{Issuer, ca_file};
use super::supplied::{is_supplied, set_aside};
use super::{ClusterKeys, KeysError};
use crate::host::unless_missing;
use paxos_ssh_interface::transport::pki::bundle::{Ca, CaRole, CaStage};
use paxos_ssh_interface::transport::pki::certify::{self, PublicKey};
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use std::fs::{self, File};

/// The file that records that a rotation has paused. A rotation pauses before a stage that would
/// lock users out, and lists those users so that they can get new files first. The file holds the
/// new CA's public key, which identifies the rotation.
pub(crate) const PAUSED: &str = "paused";

/// The file that exists while `keys rotate --all` is unfinished.
pub(crate) const ROTATING_ALL: &str = "rotating-all";

/// The stage of a CA rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// There is one CA, and no rotation.
    Settled,
    /// Nodes start to accept the new CA. The old CA still signs.
    Learning,
    /// The new CA signs. Nodes still accept the old CA.
    Switched,
    /// During a rollback, the old CA signs again. Nodes still accept the new CA.
    Returning,
    /// Nodes stop accepting the old CA.
    DroppingOld,
    /// At the end of a rollback, nodes stop accepting the new CA.
    DroppingNew,
}

impl Phase {
    /// Returns whether nodes drop one of the two CAs.
    pub(crate) fn drops_ca(self) -> bool {
        matches!(self, Phase::DroppingOld | Phase::DroppingNew)
    }

    /// Returns whether this stage makes nodes close connections. Dropping a root key does not,
    /// because root keys do not authenticate connections.
    pub(crate) fn closes_connections(self, role: CaRole) -> bool {
        self.drops_ca() && role != CaRole::Root
    }
}

pub(crate) fn new_ca_file(role: CaRole) -> String {
    format!("{}.new", ca_file(role))
}

impl ClusterKeys {
    /// Returns the rotation stage of the `role` CA.
    pub(crate) fn phase(&self, role: CaRole) -> Result<Phase, KeysError> {
        let has_ca_in = |stage| self.at(role, stage).is_some();
        // The new CA's key, while a rotation is unfinished.
        let new = read_public(&self.directory, &new_ca_file(role))?.filter(|it| self.has_used(it));
        let is_signing = |new: &PublicKey| Ok(new.key_data() == self.signing_key(role)?.key_data());
        let is_new_signing = new.as_ref().map_or(Ok::<_, KeysError>(false), is_signing)?;
        Ok(match (has_ca_in(CaStage::Next), has_ca_in(CaStage::Retiring), new) {
            (true, _, _) => Phase::Learning,
            (false, true, _) if is_new_signing => Phase::Switched,
            (false, true, _) => Phase::Returning,
            (false, false, None) => Phase::Settled,
            (false, false, Some(_)) if is_new_signing => Phase::DroppingOld,
            (false, false, Some(_)) => Phase::DroppingNew,
        })
    }

    /// Returns whether the bundle lists or revokes the key.
    pub(super) fn has_used(&self, key: &PublicKey) -> bool {
        self.role_of(&certify::print(key)).is_some() || self.revokes(key)
    }

    /// Returns whether the unfinished rotation has already paused; see [`PAUSED`].
    pub(crate) fn has_paused(&self, role: CaRole) -> Result<bool, KeysError> {
        let paused = read_key(&self.directory.join(PAUSED))?;
        let new = read_public(&self.directory, &new_ca_file(role))?;
        Ok(paused.zip(new).is_some_and(|(paused, new)| paused.key_data() == new.key_data()))
    }

    /// Returns whether `keys rotate --all` is unfinished. Its rotations neither pause for users nor
    /// certify them.
    pub(crate) fn is_rotating_all(&self) -> bool {
        self.directory.join(ROTATING_ALL).exists()
    }

    /// Returns the CA that is being rotated, if any, and its stage.
    pub(crate) fn rotating(&self) -> Result<Option<(CaRole, Phase)>, KeysError> {
        for role in CaRole::ALL {
            let phase = self.phase(role)?;
            if phase != Phase::Settled {
                return Ok(Some((role, phase)));
            }
        }
        Ok(None)
    }

    /// Returns a role whose CA is being rotated by another copy of the keys directory, judging by
    /// `bundle`. This copy lacks the new key, so it must not advance that rotation.
    pub(crate) fn foreign_rotation(&self, bundle: &Bundle) -> Option<CaRole> {
        CaRole::ALL.into_iter().find(|role| {
            // Whether the bundle lists the CA that this directory has in the key file `name`.
            let lists = |bundle: &Bundle, name: String| {
                let own = read_public(&self.directory, &name).ok().flatten();
                own.is_some_and(|own| {
                    bundle.ca_keys(*role).any(|it| it.key_data() == own.key_data())
                })
            };
            let is_rotating = |bundle: &Bundle| bundle.ca_keys(*role).count() > 1;
            // If this copy has started the rotation, one of the two bundles lists its `.new` key.
            let is_own =
                || lists(bundle, new_ca_file(*role)) || lists(&self.bundle, new_ca_file(*role));
            // `bundle` might be a leftover from a rotation that this copy has already completed.
            let has_finished = || !is_rotating(&self.bundle) && lists(&self.bundle, ca_file(*role));
            is_rotating(bundle) && !is_own() && !has_finished()
        })
    }

    /// Returns whether the local bundle must be withheld from a host whose bundle is `installed`.
    /// There are two cases:
    ///
    /// * The local bundle is a merge that has not been signed yet.
    /// * The node would drop a CA that another copy of the keys directory is rotating. That is left
    ///   to the other copy, which updates one node at a time. A bundle with further revocations is
    ///   urgent, however, and is delivered anyway.
    pub(super) fn withholds_from(&self, installed: Option<&Bundle>) -> bool {
        if self.needs_merge {
            return true;
        }
        let Some(installed) = installed else { return false };
        // Dropping a CA revokes its key, which must not count as a further revocation. So compare
        // with a copy of the installed bundle in which all CAs are revoked.
        let mut baseline = installed.clone();
        let cas = installed.ca_keys.iter();
        baseline.revocations.extend(cas.map(|ca| Revocation::Fingerprint(certify::print(&ca.key))));
        // The host has two CAs for the rotated role, so a local bundle with only one drops a CA.
        let drops_rotated_ca = self
            .foreign_rotation(installed)
            .is_some_and(|role| self.bundle.ca_keys(role).count() == 1);
        let has_further_revocation = baseline.lacks_revocation_of(&self.bundle).is_some();
        drops_rotated_ca && !has_further_revocation
    }

    /// Returns the current signing key for `role`. Bundles from older releases list no root key, in
    /// which case the cluster's original root key applies.
    pub fn signing_key(&self, role: CaRole) -> Result<&PublicKey, KeysError> {
        match role {
            CaRole::Root => Ok(self.root()),
            role => self.at(role, CaStage::Current).ok_or_else(|| self.no_signer(role)),
        }
    }

    fn no_signer(&self, role: CaRole) -> KeysError {
        let path = self.directory.join(identity::BUNDLE);
        KeysError::malformed(&path, format!("it lists no signing {role} CA"))
    }

    /// Returns the key of the `role` CA that the bundle lists in this stage.
    fn at(&self, role: CaRole, stage: CaStage) -> Option<&PublicKey> {
        let ca = self.bundle.ca_keys.iter().find(|ca| ca.role == role && ca.stage == stage)?;
        Some(&ca.key)
    }
}

/// Replaces the stage of every CA of `role` with the result of the function `stage`. If the result
/// is `None`, removes the CA and revokes its key, so that no outdated copy of the keys directory
/// can bring it back.
pub(super) fn restage(
    bundle: &mut Bundle,
    role: CaRole,
    stage: impl Fn(CaStage) -> Option<CaStage>,
) {
    bundle.ca_keys.retain_mut(|ca| {
        if ca.role != role {
            return true;
        }
        let next = stage(ca.stage);
        match next {
            Some(next) => ca.stage = next,
            None => bundle.revocations.push(Revocation::Fingerprint(certify::print(&ca.key))),
        }
        next.is_some()
    });
}

impl Issuer {
    /// Creates the new CA, and signs a bundle that trusts it without making it the signer.
    pub fn begin_rotation(&mut self, role: CaRole) -> Result<(), KeysError> {
        let key = self.create_successor(role)?;
        let root = self.keys.root().clone();
        self.advance(|bundle| {
            // Bundles from older releases do not list the root key, so add it.
            if role == CaRole::Root && bundle.ca_keys(role).next().is_none() {
                let stage = CaStage::Current;
                bundle.ca_keys.push(Ca { role, stage, key: root });
            }
            bundle.ca_keys.push(Ca { role, stage: CaStage::Next, key });
        })
    }

    /// Returns the key that the operator has supplied as the role's next key, or generates one.
    pub(super) fn create_successor(&self, role: CaRole) -> Result<PublicKey, KeysError> {
        let directory = &self.keys.directory;
        let name = new_ca_file(role);
        let comment = certify::ca_comment(role, &self.keys.bundle.cluster);
        let private = directory.join(&name);
        let key = match read_public(directory, &name)? {
            // The operator has supplied a key that is only in an ssh-agent.
            Some(key) if !exists(&private)? && is_supplied(&private, &comment) => {
                self.signers.find(role, &key)?;
                key
            }
            _ => {
                let own = read_public(directory, &ca_file(role))?;
                let replaces = Vec::from_iter(self.keys.bundle.ca_keys(role).chain(&own));
                self.signers.successor(role, &comment, &replaces)?
            }
        };
        self.must_not_be_revoked(&name, &key, "move that file away, and repeat the command")?;
        write_text(&directory.join(format!("{name}.pub")), &certify::public_line(&key))?;
        Ok(key)
    }

    /// Records that the rotation has paused; see [`PAUSED`].
    pub(crate) fn record_pause(&self, role: CaRole) -> Result<(), KeysError> {
        let Some(new) = read_public(&self.keys.directory, &new_ca_file(role))? else {
            return Ok(());
        };
        write_text(&self.keys.directory.join(PAUSED), &certify::public_line(&new))
    }

    /// Makes the new CA the signer. Fails if its private key cannot be found.
    pub(crate) fn switch(&mut self, role: CaRole) -> Result<(), KeysError> {
        self.must_be_able_to_sign(role, CaStage::Next)?;
        // The operator may have added a passphrase to the old key after the new key was created. If
        // so, encrypt the new key with the same passphrase.
        self.signers.protect_successor(role)?;
        self.advance(|bundle| {
            restage(bundle, role, |stage| match stage {
                CaStage::Next => Some(CaStage::Current),
                CaStage::Current => Some(CaStage::Retiring),
                CaStage::Retiring => None,
            });
        })
    }

    /// Fails if the CA's private key is unavailable. A root key is not checked here: the caller
    /// signs a bundle next, and that step fails if the root key is unavailable.
    fn must_be_able_to_sign(&self, role: CaRole, stage: CaStage) -> Result<(), KeysError> {
        match (role, self.keys.at(role, stage)) {
            (CaRole::Root, _) => Ok(()),
            (role, Some(key)) => self.signers.find(role, key).map(|_| ()),
            (role, None) => Err(self.keys.no_signer(role)),
        }
    }

    /// Removes the CA of `role` that is not the signer from the bundle. This is the old CA, or the
    /// new CA in a rollback.
    pub(crate) fn drop_ca(&mut self, role: CaRole) -> Result<(), KeysError> {
        self.advance(|bundle| {
            restage(bundle, role, |stage| (stage == CaStage::Current).then_some(stage));
        })
    }

    /// Undoes one stage of a rotation. If the new CA is already the signer, the old CA becomes the
    /// signer again. Otherwise the new CA is removed from the bundle.
    pub(crate) fn revert_rotation(&mut self, role: CaRole) -> Result<(), KeysError> {
        let has_switched = self.keys.at(role, CaStage::Retiring).is_some();
        if has_switched {
            self.must_be_able_to_sign(role, CaStage::Retiring)?;
        }
        // The rollback has not listed the users that it would lock out.
        let paused = self.keys.directory.join(PAUSED);
        unless_missing(fs::remove_file(&paused)).map_err(KeysError::file("remove", &paused))?;
        self.advance(|bundle| {
            restage(bundle, role, |stage| match stage {
                CaStage::Next => None,
                CaStage::Current if has_switched => Some(CaStage::Retiring),
                CaStage::Current | CaStage::Retiring => Some(CaStage::Current),
            });
        })
    }

    /// Finishes a rotation by keeping only the signing key's files. The other key must already have
    /// been removed from the bundle.
    pub(crate) fn settle(&self, role: CaRole) -> Result<(), KeysError> {
        let directory = &self.keys.directory;
        let signer = self.keys.signing_key(role)?;
        let is_signer = |key: &PublicKey| key.key_data() == signer.key_data();
        let old = ca_file(role);
        let new = new_ca_file(role);
        let promote = |suffix: &str| {
            let [old, new] = [&old, &new].map(|name| directory.join(format!("{name}{suffix}")));
            fs::rename(&new, old).map_err(KeysError::file("move", &new))
        };

        // Either private key file may be missing, because the key is in an ssh-agent or because an
        // interrupted command has already moved it.
        if self.key_in(&new).is_some_and(|key| is_signer(&key)) {
            self.discard(role, &old)?;
            promote("")?;
        } else if self.key_in(&old).is_some_and(|key| !is_signer(&key)) {
            self.discard(role, &old)?;
        }

        // Handle the `.pub` file last, because it marks the rotation as unfinished.
        if read_public(directory, &new)?.is_some_and(|key| is_signer(&key)) {
            promote(".pub")?;
        } else if read_public(directory, &old)?.is_none_or(|key| !is_signer(&key)) {
            write_text(&directory.join(format!("{old}.pub")), &certify::public_line(signer))?;
        }
        self.discard_used_successor(role)?;
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.map_err(KeysError::file("flush", directory))
    }

    /// Removes the role's `.new` files, unless they hold a key that has not been used yet.
    pub(super) fn discard_used_successor(&self, role: CaRole) -> Result<(), KeysError> {
        let name = new_ca_file(role);
        if self.key_in(&name).is_some_and(|key| self.keys.has_used(&key)) {
            self.discard(role, &name)?;
        }
        if read_public(&self.keys.directory, &name)?.is_some_and(|key| self.keys.has_used(&key)) {
            let path = self.keys.directory.join(format!("{name}.pub"));
            fs::remove_file(&path).map_err(KeysError::file("remove", &path))?;
        }
        Ok(())
    }

    /// Returns the public half of the private key file `name`, if that file is readable.
    fn key_in(&self, name: &str) -> Option<PublicKey> {
        let key = certify::load_key_file(&self.keys.directory.join(name)).ok()?;
        Some(key.public_key().clone())
    }

    /// Deletes the private key file `name` if `paxos-ctl` generated the key and has revoked it. Any
    /// other file is only renamed, because it may be the only copy of a key that is still needed.
    fn discard(&self, role: CaRole, name: &str) -> Result<(), KeysError> {
        let path = self.keys.directory.join(name);
        let is_revoked = self.key_in(name).is_some_and(|key| self.keys.revokes(&key));
        let generated = certify::ca_comment(role, &self.keys.bundle.cluster);
        if is_revoked && !is_supplied(&path, &generated) {
            fs::remove_file(&path).map_err(KeysError::file("remove", &path))
        } else if exists(&path)? {
            set_aside(std::slice::from_ref(&path)).map_err(KeysError::file("rename", &path))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::tests::{issue, issuer, new_keys};
    use paxos_ssh_interface::transport::pki::certify::Certificate;
    use std::time::Duration;

    const ROLE: CaRole = CaRole::Operator;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn each_stage_follows_from_the_bundle_and_has_a_signer() {
        let (folder, mut stages, now) = new_keys();
        let old = stages.keys().signing_key(ROLE).unwrap().clone();
        let phase = |issuer: &Issuer| issuer.keys().phase(ROLE).unwrap();
        assert_eq!((phase(&stages), stages.keys().rotating().unwrap()), (Phase::Settled, None));
        let signs = |stages: &Issuer| {
            // Issuing a certificate succeeds only if the signer's private key can be found.
            issue(stages, "alice", HOUR, now);
            stages.keys().signing_key(ROLE).unwrap().clone()
        };
        stages.begin_rotation(ROLE).unwrap();
        assert_eq!((phase(&stages), signs(&stages)), (Phase::Learning, old.clone()));
        stages.switch(ROLE).unwrap();
        assert_eq!(phase(&stages), Phase::Switched);
        let new = signs(&stages);
        assert_ne!(new, old);
        stages.revert_rotation(ROLE).unwrap();
        assert_eq!((phase(&stages), signs(&stages)), (Phase::Returning, old.clone()));
        stages.drop_ca(ROLE).unwrap();
        assert_eq!((phase(&stages), signs(&stages)), (Phase::DroppingNew, old.clone()));
        stages.settle(ROLE).unwrap();
        assert_eq!((phase(&stages), signs(&stages)), (Phase::Settled, old.clone()));

        stages.begin_rotation(ROLE).unwrap();
        stages.revert_rotation(ROLE).unwrap();
        assert_eq!(phase(&stages), Phase::DroppingNew);
        assert!(stages.begin_rotation(ROLE).is_err(), "the abandoned CA is revoked");
        stages.settle(ROLE).unwrap();
        stages.begin_rotation(ROLE).unwrap();
        stages.switch(ROLE).unwrap();
        stages.drop_ca(ROLE).unwrap();
        assert_eq!(phase(&stages), Phase::DroppingOld);
        let new = signs(&stages);
        assert_ne!(new, old);
        // Simulate a crash between renaming the private key and the public key.
        let file = |name: &str| folder.path().join(name);
        fs::rename(file("operator-authority.new"), file("operator-authority")).unwrap();
        drop(stages);
        let stages = issuer(folder.path());
        assert_eq!((phase(&stages), signs(&stages)), (Phase::DroppingOld, new.clone()));
        stages.settle(ROLE).unwrap();
        assert_eq!((phase(&stages), signs(&stages)), (Phase::Settled, new));
        assert!(!file("operator-authority.new.pub").exists());
        assert_eq!(stages.keys().trust_bundle().ca_keys.len(), CaRole::ALL.len());
    }

    #[test]
    fn a_root_key_is_replaced_by_bundles_that_both_of_them_sign() {
        let (folder, mut stages, _) = new_keys();
        let role = CaRole::Root;
        let file = |name: &str| folder.path().join(name);
        let signed_by = |issuer: &Issuer, roots: [&PublicKey; 2]| {
            let signed = issuer.keys().bundle_file().text;
            roots.map(|root| Bundle::verify(&signed, root).is_ok())
        };
        let old = stages.keys().root().clone();
        let before = stages.keys().bundle_file().text;
        stages.begin_rotation(role).unwrap();
        let new = read_public(folder.path(), "root.new").unwrap().unwrap();
        assert_eq!(stages.keys().root().key_data(), old.key_data());
        let kept = [stages.keys().bundle_file().text.into(), before.into()].into_iter();
        assert_eq!(
            paxos_ssh_core::store::bundles::place_to_drop(kept),
            1,
            "stores keep this one longest"
        );
        assert_eq!(signed_by(&stages, [&old, &new]), [true, true]);
        stages.switch(role).unwrap();
        assert_eq!(stages.keys().root().key_data(), new.key_data(), "nodes are given this one");
        assert_eq!(signed_by(&stages, [&old, &new]), [true, true]);
        stages.revert_rotation(role).unwrap();
        assert_eq!(stages.keys().root().key_data(), old.key_data());
        assert_eq!(signed_by(&stages, [&old, &new]), [true, true]);
        stages.drop_ca(role).unwrap();
        assert_eq!(signed_by(&stages, [&old, &new]), [true, false]);
        stages.settle(role).unwrap();

        stages.begin_rotation(role).unwrap();
        let new = read_public(folder.path(), "root.new").unwrap().unwrap();
        stages.switch(role).unwrap();
        stages.drop_ca(role).unwrap();
        assert_eq!(signed_by(&stages, [&old, &new]), [false, true]);
        assert!(stages.keys().trust_bundle().revokes_key(&certify::print(&old)).is_some());
        assert!(stages.keys().had_root(&old), "the old root is still recognised");
        // Simulate a crash between renaming the private key and the public key.
        fs::rename(file("root.new"), file("root")).unwrap();
        drop(stages);
        let mut stages = issuer(folder.path());
        assert_eq!(stages.keys().rotating().unwrap(), Some((role, Phase::DroppingOld)));
        stages.settle(role).unwrap();
        assert_eq!(stages.keys().rotating().unwrap(), None);
        assert!(!file("root.new.pub").exists());
        // Without the private root key, no new bundle can be signed.
        fs::rename(file("root"), file("aside")).unwrap();
        assert!(stages.begin_rotation(role).is_err());
        drop(stages);
        assert_eq!(issuer(folder.path()).keys().phase(role).unwrap(), Phase::Settled);
    }

    #[test]
    fn a_ca_without_its_private_key_does_not_become_the_signer() {
        let (folder, mut issuer, _) = new_keys();
        let file = |name: &str| folder.path().join(name);
        let phase = |issuer: &Issuer| issuer.keys().phase(ROLE).unwrap();
        issuer.begin_rotation(ROLE).unwrap();
        for name in ["operator-authority.new", "operator-authority.new.pub"] {
            fs::rename(file(name), file(&format!("aside-{name}"))).unwrap();
        }
        let error = issuer.switch(ROLE).unwrap_err();
        assert!(error.to_string().contains("operator-authority.new"), "{error}");
        assert_eq!((phase(&issuer), issuer.keys().trust_bundle().epoch), (Phase::Learning, 2));
        for name in ["operator-authority.new", "operator-authority.new.pub"] {
            fs::rename(file(&format!("aside-{name}")), file(name)).unwrap();
        }
        issuer.switch(ROLE).unwrap();
        fs::rename(file("operator-authority"), file("aside")).unwrap();
        let error = issuer.revert_rotation(ROLE).unwrap_err();
        assert!(error.to_string().contains("operator-authority"), "{error}");
        assert_eq!((phase(&issuer), issuer.keys().trust_bundle().epoch), (Phase::Switched, 3));
        // A rotation can be undone even if the new key is lost, provided that the new key has not
        // become the signer.
        fs::rename(file("aside"), file("operator-authority")).unwrap();
        issuer.revert_rotation(ROLE).unwrap();
        issuer.drop_ca(ROLE).unwrap();
        issuer.settle(ROLE).unwrap();
        issuer.begin_rotation(ROLE).unwrap();
        fs::remove_file(file("operator-authority.new")).unwrap();
        issuer.revert_rotation(ROLE).unwrap();
        issuer.settle(ROLE).unwrap();
        assert_eq!(phase(&issuer), Phase::Settled);
    }

    #[test]
    fn people_keep_their_rights_and_what_is_revoked_stays_so() {
        let (_folder, mut issuer, now) = new_keys();
        issue(&issuer, "alice", HOUR, now);
        issue(&issuer, "former", HOUR, now - 2 * HOUR);
        let bob = issue(&issuer, "bob", HOUR, now);
        issuer.revoke(&crate::keys::issued::Target::Serial(bob), "", now).unwrap();
        assert!(issuer.recertify_people(now).unwrap().is_empty());
        let (_, before) = issuer.keys().person("alice").unwrap();
        issuer.begin_rotation(ROLE).unwrap();
        assert!(issuer.recertify_people(now).unwrap().is_empty());
        issuer.switch(ROLE).unwrap();
        assert_eq!(issuer.recertify_people(now).unwrap(), ["alice"]);
        assert!(issuer.recertify_people(now).unwrap().is_empty(), "once is enough");
        let (_, after) = issuer.keys().person("alice").unwrap();
        let contents = |certificate: &Certificate| {
            let valid_before = certificate.valid_before();
            let principals = certificate.valid_principals().to_vec();
            (principals, certificate.critical_options().clone(), valid_before)
        };
        assert_eq!(contents(&after), contents(&before));
        assert_ne!(after.signature_key(), before.signature_key());
        assert_ne!(after.serial(), before.serial());

        let later = now + Duration::from_secs(600);
        assert_eq!(issuer.renew_people(&[], later).unwrap(), ["alice"], "only valid ones");
        let (_, renewed) = issuer.keys().person("alice").unwrap();
        assert_eq!(renewed.valid_principals(), after.valid_principals());
        let span =
            |certificate: &Certificate| certificate.valid_before() - certificate.valid_after();
        assert_eq!(span(&renewed), span(&after), "the lifetime is unchanged");
        assert_eq!(renewed.valid_before(), after.valid_before() + 600);
    }
}
