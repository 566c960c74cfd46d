//! Revokes every certificate that was issued for a name so far, without listing the certificates.
//!
//! Revocations are listed in the *trust bundle*, a signed file whose version number is called its
//! *epoch*. The line `revoked name alice before-epoch 5-1234` means that the bundle with epoch 5
//! revoked the name `alice`. `5-1234` is the revocation's *stamp*. A certificate that is issued for
//! her afterwards records the stamp in an extension. Nodes accept a certificate for `alice` only if
//! it has the stamp of her newest revocation.
//!
//! This needs no clock. It also protects against an operator who renews her certificate from an
//! outdated copy of the cluster's keys directory. That copy does not know the stamp, so the renewed
//! certificate is still rejected.
//!
//! The second number of a stamp is random, because the epoch alone is not unique. If bundle 5 never
//! reaches the nodes, an operator with another copy of the keys directory can create a different
//! bundle 5.

use super::bundle::CaRole;
use super::identity::{is_person_name, person_principal};
use super::trust_bundle::{Bundle, Revocation};
use rand::RngExt;
use russh::keys::Certificate;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::fmt;

/// The certificate extension that holds the stamps, separated by commas. OpenSSH and older nodes
/// ignore it.
pub const EPOCH_EXTENSION: &str = "revocation-epoch@paxos";

/// The maximum number of stamps in a certificate. If a name was revoked several times, a new
/// certificate also records the stamps of the earlier revocations. That keeps the certificate valid
/// on a node that has not received the newest revocation yet.
const STAMPS_MAX: usize = 16;

const SEPARATOR: &str = " before-epoch ";

/// The prefix of a stamp that was created by merging two bundles. No bundle has the epoch 0.
const MERGE_PREFIX: &str = "0-";

/// The revocation of a person's or an application's name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RevokedName {
    pub name: String,
    stamp: String,
}

impl RevokedName {
    /// Creates a revocation with a new stamp, for the bundle of `epoch`.
    pub fn new(name: &str, epoch: u64) -> RevokedName {
        let stamp = format!("{epoch}-{}", rand::rng().random::<u64>());
        RevokedName { name: name.to_owned(), stamp }
    }

    /// Creates the revocation that stands for all of `parts`. Its stamp depends only on theirs, so
    /// all copies of the keys directory derive the same one.
    pub(super) fn from_merge(name: &str, parts: BTreeSet<&RevokedName>) -> RevokedName {
        let stamps: Vec<&str> = parts.iter().map(|it| it.stamp.as_str()).collect();
        let digest = Sha256::digest(stamps.join(","));
        let number = u64::from_be_bytes(std::array::from_fn(|index| digest[index]));
        RevokedName { name: name.to_owned(), stamp: format!("{MERGE_PREFIX}{number}") }
    }

    /// Returns whether a merge has added this revocation.
    pub fn is_from_merge(&self) -> bool {
        self.stamp.starts_with(MERGE_PREFIX)
    }

    /// Parses `NAME before-epoch STAMP`.
    pub(super) fn parse(text: &str) -> Option<RevokedName> {
        let (name, stamp) = text.split_once(SEPARATOR)?;
        let is_stamp = stamp.splitn(2, '-').all(|number| number.parse::<u64>().is_ok());
        (is_person_name(name) && is_stamp)
            .then(|| RevokedName { name: name.to_owned(), stamp: stamp.to_owned() })
    }
}

impl fmt::Display for RevokedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{SEPARATOR}{}", self.name, self.stamp)
    }
}

impl Revocation {
    /// Returns the revoked name, or `None` for other kinds of revocation.
    pub fn as_name(&self) -> Option<&RevokedName> {
        match self {
            Revocation::Name(revoked) => Some(revoked),
            Revocation::Serial(..) | Revocation::KeyId(_) | Revocation::Fingerprint(_) => None,
        }
    }
}

impl Bundle {
    /// Returns the revocations of names, newest first.
    pub fn revoked_names(&self) -> impl Iterator<Item = &RevokedName> {
        self.revocations.iter().rev().filter_map(Revocation::as_name)
    }

    /// Returns the stamps that a new certificate of `name` must record, if the name was revoked.
    pub fn revocation_stamps(&self, name: &str) -> Option<String> {
        let newest = self.revoked_names().filter(|it| it.name == name).take(STAMPS_MAX);
        let stamps: Vec<&str> = newest.map(|it| it.stamp.as_str()).collect();
        (!stamps.is_empty()).then(|| stamps.join(","))
    }

    /// Returns the newest revocation of `name` if it applies to a certificate with these `stamps`.
    /// It applies unless its own stamp is among them.
    pub fn revokes_name(&self, name: &str, stamps: Option<&str>) -> Option<&Revocation> {
        let mut lines = self.revocations.iter();
        let newest = lines.rfind(|line| line.as_name().is_some_and(|it| it.name == name))?;
        let required = newest.as_name()?.stamp.as_str();
        stamps.unwrap_or_default().split(',').all(|stamp| stamp != required).then_some(newest)
    }

    /// Returns the revocation that matches the certificate's serial, key ID or name, if any. The
    /// certificate must be from one of the cluster's CAs. Check the certificate's keys separately
    /// with [`Bundle::revokes_key`].
    pub fn revokes_certificate(
        &self,
        role: CaRole,
        certificate: &Certificate,
    ) -> Option<&Revocation> {
        self.revokes_issue(role, certificate.serial(), certificate.key_id())
            .or_else(|| self.revokes_holder(certificate))
    }

    /// Returns the revocation of the certificate's name, if it covers the certificate.
    pub fn revokes_holder(&self, certificate: &Certificate) -> Option<&Revocation> {
        let prefix = person_principal("", &self.cluster);
        let mut principals = certificate.valid_principals().iter();
        let name = principals.find_map(|principal| principal.strip_prefix(&prefix))?;
        let stamps = certificate.extensions().get(EPOCH_EXTENSION);
        self.revokes_name(name, stamps.map(String::as_str))
    }
}
