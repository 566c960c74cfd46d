//! Revokes every certificate that was issued for a name so far, without listing the certificates.
//!
//! The trust bundle line `revoked name alice before-epoch 5` means that bundle 5 revoked the name
//! `alice`. A certificate that is issued for her afterwards records that epoch in an extension.
//! Nodes refuse her certificates that record a lower epoch, or none. No clock is involved, and an
//! outdated copy of the keys directory cannot undo the revocation by renewing her certificate.
//!
//! A certificate records the epoch of the revocation rather than that of its issuer's bundle. The
//! latter may be ahead of the cluster's, if a command was interrupted before it delivered a bundle.

use super::bundle::CaRole;
use super::identity::{is_person_name, person_principal};
use super::trust_bundle::{Bundle, Revocation};
use russh::keys::Certificate;
use std::fmt;

/// The certificate extension that holds the epoch. OpenSSH and older nodes ignore it.
pub(super) const EPOCH_EXTENSION: &str = "revocation-epoch@paxos";

const SEPARATOR: &str = " before-epoch ";

/// The revocation of a person's or an application's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokedName {
    pub(crate) name: String,
    /// The epoch of the bundle that revoked the name.
    epoch: u64,
}

impl RevokedName {
    pub(crate) fn new(name: &str, epoch: u64) -> RevokedName {
        RevokedName { name: name.to_owned(), epoch }
    }

    /// Parses `NAME before-epoch EPOCH`.
    pub(super) fn parse(text: &str) -> Option<RevokedName> {
        let (name, epoch) = text.split_once(SEPARATOR)?;
        is_person_name(name).then_some(RevokedName::new(name, epoch.parse().ok()?))
    }
}

impl fmt::Display for RevokedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{SEPARATOR}{}", self.name, self.epoch)
    }
}

impl Revocation {
    /// Returns the revoked name, or `None` for other kinds of revocation.
    pub(crate) fn as_name(&self) -> Option<&RevokedName> {
        match self {
            Revocation::Name(revoked) => Some(revoked),
            Revocation::Serial(..) | Revocation::KeyId(_) | Revocation::Fingerprint(_) => None,
        }
    }
}

impl Bundle {
    /// Returns the revocations of names, newest first.
    pub(crate) fn revoked_names(&self) -> impl Iterator<Item = &RevokedName> {
        self.revocations.iter().rev().filter_map(Revocation::as_name)
    }

    /// Returns the epoch at which `name` was last revoked, which its new certificates must record.
    pub(crate) fn revocation_epoch(&self, name: &str) -> Option<u64> {
        self.revoked_names().filter(|it| it.name == name).map(|it| it.epoch).max()
    }

    /// Returns the revocation that covers the certificates of `name` that record `epoch`.
    pub(crate) fn revokes_name(&self, name: &str, epoch: Option<u64>) -> Option<&Revocation> {
        self.revocations.iter().find(|revocation| {
            revocation.as_name().is_some_and(|it| it.name == name && epoch < Some(it.epoch))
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
