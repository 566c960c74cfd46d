//! The version 0.4 API of the *trust bundle*, the signed list of a cluster's trusted CAs and
//! revocations. It is kept for backward compatibility.
//!
//! Newer bundles can also contain *name revocations*, which revoke all certificates issued to a
//! user so far. The types in this file cannot represent them.

use crate::paxos::ballot::ClusterId;
use crate::transport::pki::bundle::{BundleError, Ca, CaRole, CaStage, Replay, Signature};
use crate::transport::pki::ca_key::Signing;
use crate::transport::pki::certify::PublicKey;
use crate::transport::pki::identity::{ListedKey, Trust};
use crate::transport::pki::trust_bundle as current;
use std::fmt;

/// A revoked certificate or key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Revocation {
    /// The certificate with this serial number, issued by any CA that has this role.
    Serial(CaRole, u64),
    /// Certificates with this key id.
    KeyId(String),
    /// The key with this SHA-256 fingerprint (`SHA256:…`). This revokes the plain key and every
    /// certificate that contains the key.
    Fingerprint(String),
}

impl Revocation {
    fn to_current(&self) -> current::Revocation {
        match self.clone() {
            Self::Serial(role, serial) => current::Revocation::Serial(role, serial),
            Self::KeyId(id) => current::Revocation::KeyId(id),
            Self::Fingerprint(print) => current::Revocation::Fingerprint(print),
        }
    }

    fn from_current(revocation: current::Revocation) -> Option<Self> {
        match revocation {
            current::Revocation::Serial(role, serial) => Some(Self::Serial(role, serial)),
            current::Revocation::KeyId(id) => Some(Self::KeyId(id)),
            current::Revocation::Fingerprint(print) => Some(Self::Fingerprint(print)),
            current::Revocation::Name(_) => None,
        }
    }
}

impl fmt::Display for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.to_current(), f)
    }
}

/// A cluster's trusted CAs and revocations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bundle {
    /// The bundle's version number.
    pub epoch: u64,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's identity.
    pub cluster_id: ClusterId,
    /// The trusted CAs.
    pub ca_keys: Vec<Ca>,
    /// The revoked keys and certificates.
    pub revocations: Vec<Revocation>,
}

impl Bundle {
    fn into_current(self) -> current::Bundle {
        let Bundle { epoch, cluster, cluster_id, ca_keys, revocations } = self;
        let revocations = revocations.iter().map(Revocation::to_current).collect();
        current::Bundle { epoch, cluster, cluster_id, ca_keys, revocations }
    }

    #[doc(hidden)] // Internal.
    pub fn without_names(bundle: current::Bundle) -> Bundle {
        let current::Bundle { epoch, cluster, cluster_id, ca_keys, revocations } = bundle;
        let revocations = revocations.into_iter().filter_map(Revocation::from_current).collect();
        Bundle { epoch, cluster, cluster_id, ca_keys, revocations }
    }

    /// Converts `bundle` to the version 0.4 type. `signed` is the text from which it was parsed.
    ///
    /// Fails if the bundle contains a name revocation, as the parser of version 0.4 did. Silently
    /// dropping that revocation would make the caller accept revoked certificates.
    fn from_parsed(bundle: current::Bundle, signed: &str) -> Result<Bundle, BundleError> {
        match signed.lines().position(|line| line.starts_with("revoked name ")) {
            Some(index) => {
                let reason = "the API of version 0.4 cannot represent a revoked name".to_owned();
                Err(BundleError::Malformed { line: index + 1, reason })
            }
            None => Ok(Bundle::without_names(bundle)),
        }
    }

    /// Returns the keys of the CAs that have `role`, starting with the current CA.
    pub fn ca_keys(&self, role: CaRole) -> impl Iterator<Item = &PublicKey> {
        [CaStage::Current, CaStage::Next, CaStage::Retiring].into_iter().flat_map(move |stage| {
            let cas = self.ca_keys.iter().filter(move |ca| ca.role == role && ca.stage == stage);
            cas.map(|ca| &ca.key)
        })
    }

    /// Returns the revocation that matches a certificate by role and serial number, or by key ID.
    pub fn revokes_issue(&self, role: CaRole, serial: u64, key_id: &str) -> Option<&Revocation> {
        let matching = [Revocation::Serial(role, serial), Revocation::KeyId(key_id.to_owned())];
        self.revocations.iter().find(|revocation| matching.contains(revocation))
    }

    /// Returns the revocation for the key with the fingerprint `print`, if there is one.
    pub fn revokes_key(&self, print: &str) -> Option<&Revocation> {
        let matching = Revocation::Fingerprint(print.to_owned());
        self.revocations.iter().find(|revocation| **revocation == matching)
    }

    /// Checks that `other` may replace this bundle as a node's active bundle.
    pub fn may_become(&self, other: &Bundle) -> Result<(), Replay> {
        self.clone().into_current().may_become(&other.clone().into_current())
    }

    /// Signs the bundle, and returns the text that is stored on disk and sent to nodes.
    pub fn sign(&self, root: &impl Signing) -> Result<String, BundleError> {
        self.clone().into_current().sign(root)
    }

    /// Returns the signature of this bundle by the key `root`.
    pub fn signature(&self, root: &impl Signing) -> Result<Signature, BundleError> {
        self.clone().into_current().signature(root)
    }

    /// Returns the bundle's text followed by `signatures`.
    pub fn signed_by(&self, signatures: &[Signature]) -> Result<String, BundleError> {
        self.clone().into_current().signed_by(signatures)
    }

    /// Parses a signed bundle. Fails if `root` did not sign it, or if it contains a name
    /// revocation.
    pub fn verify(signed: &str, root: &PublicKey) -> Result<Bundle, BundleError> {
        Bundle::verify_by_any(signed, &[root])
    }

    /// Like [`Bundle::verify`], but accepts a signature by any of `roots`.
    pub fn verify_by_any(signed: &str, roots: &[&PublicKey]) -> Result<Bundle, BundleError> {
        Bundle::from_parsed(current::Bundle::verify_by_any(signed, roots)?, signed)
    }

    /// Like [`Bundle::verify`], but also accepts a signature by a root key listed in the bundle
    /// itself. Anyone can create such a self-signed bundle, so use this only for bundles from
    /// trusted storage.
    pub fn verify_own(signed: &str, pinned: &PublicKey) -> Result<Bundle, BundleError> {
        Bundle::from_parsed(current::Bundle::verify_own(signed, pinned)?, signed)
    }

    /// Returns the root keys that this bundle lists, or `pinned` if it lists none.
    pub fn roots<'a>(&'a self, pinned: &'a PublicKey) -> Vec<&'a PublicKey> {
        let listed: Vec<_> = self.ca_keys(CaRole::Root).collect();
        if listed.is_empty() { vec![pinned] } else { listed }
    }
}

impl Trust {
    /// Creates a `Trust` from a verified bundle and the authorized plain keys.
    pub fn new(bundle: Bundle, people: Vec<ListedKey>) -> Trust {
        Trust::from_bundle(bundle.into_current(), people)
    }

    /// Returns the trust bundle without its name revocations. This `Trust` still enforces them.
    pub fn bundle(&self) -> &Bundle {
        let convert = || Box::new(Bundle::without_names(self.trust_bundle().clone()));
        self.released_bundle.get_or_init(convert)
    }
}
