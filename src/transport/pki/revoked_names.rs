//! Revokes every certificate that was issued for a name so far, without listing the certificates.
//!
//! The trust bundle line `revoked name alice before-epoch 5` means that bundle 5 revoked the name
//! `alice`. A certificate that is issued for her afterwards records that epoch in an extension.
//! Nodes refuse her certificates that record a lower epoch, or none. No clock is involved, and an
//! outdated copy of the keys directory cannot undo the revocation by renewing her certificate.
//!
//! A certificate records the epoch of the revocation rather than that of its issuer's bundle. The
//! latter may be ahead of the cluster's, if a command was interrupted before it delivered a bundle.

use super::bundle::{Bundle, CaRole, Revocation};
use super::identity::{is_person_name, person_principal};
use russh::keys::Certificate;

/// The certificate extension that holds the epoch. OpenSSH and older nodes ignore it.
pub(super) const EPOCH_EXTENSION: &str = "revocation-epoch@paxos";

const SEPARATOR: &str = " before-epoch ";

/// The revocation of a person's or an application's name.
///
/// The released type [`Revocation`] cannot get another variant, so it holds this revocation as a
/// [`Revocation::KeyId`] with the text `NAME before-epoch EPOCH`. That is unambiguous, because a
/// key ID in a bundle cannot contain a space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RevokedName<'a> {
    pub(crate) name: &'a str,
    /// The epoch of the bundle that revoked the name.
    pub(crate) epoch: u64,
}

impl<'a> RevokedName<'a> {
    /// Parses `NAME before-epoch EPOCH`.
    pub(super) fn parse(text: &'a str) -> Option<RevokedName<'a>> {
        let (name, epoch) = text.split_once(SEPARATOR)?;
        is_person_name(name).then_some(RevokedName { name, epoch: epoch.parse().ok()? })
    }

    /// Returns the name that `revocation` revokes, or `None` for other kinds of revocation.
    pub(crate) fn of(revocation: &'a Revocation) -> Option<RevokedName<'a>> {
        match revocation {
            Revocation::KeyId(text) => RevokedName::parse(text),
            Revocation::Serial(..) | Revocation::Fingerprint(_) => None,
        }
    }

    pub(crate) fn to_revocation(self) -> Revocation {
        Revocation::KeyId(format!("{}{SEPARATOR}{}", self.name, self.epoch))
    }
}

impl Bundle {
    pub(crate) fn revoked_names(&self) -> impl Iterator<Item = RevokedName<'_>> {
        self.revocations.iter().filter_map(RevokedName::of)
    }

    /// Returns the epoch at which `name` was last revoked, which its new certificates must record.
    pub(crate) fn revocation_epoch(&self, name: &str) -> Option<u64> {
        self.revoked_names().filter(|it| it.name == name).map(|it| it.epoch).max()
    }

    /// Returns the revocation that covers the certificates of `name` that record `epoch`.
    pub(crate) fn revokes_name(&self, name: &str, epoch: Option<u64>) -> Option<&Revocation> {
        self.revocations.iter().find(|revocation| {
            RevokedName::of(revocation).is_some_and(|it| it.name == name && epoch < Some(it.epoch))
        })
    }

    /// Returns the revocation that matches a certificate from one of the cluster's CAs by serial,
    /// key ID or name. Check the certificate's keys separately with [`Bundle::revokes_key`].
    pub(crate) fn revokes_certificate(
        &self,
        role: CaRole,
        certificate: &Certificate,
    ) -> Option<&Revocation> {
        self.revokes_issue(role, certificate.serial(), certificate.key_id()).or_else(|| {
            let prefix = person_principal("", &self.cluster);
            let mut principals = certificate.valid_principals().iter();
            let name = principals.find_map(|principal| principal.strip_prefix(&prefix))?;
            let epoch = certificate.extensions().get(EPOCH_EXTENSION);
            self.revokes_name(name, epoch.and_then(|text| text.parse().ok()))
        })
    }
}
