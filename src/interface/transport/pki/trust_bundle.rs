//! The trust bundle, which lists a cluster's trusted CAs and its revocations, and is signed by the
//! root key.
//!
//! A bundle is a text with one entry per line, followed by an OpenSSH signature (SSHSIG). People
//! can read it, and `ssh-keygen -Y verify` can check it.
//!
//! Bundles are replicated through the log. Each node also keeps a bundle in a file, because the
//! node must authenticate its peers before a quorum exists. If the log and the file differ, the
//! node uses the bundle with the higher *epoch* (version number). That selection is implemented
//! outside this module. A node also refuses a newer bundle that lacks one of its
//! [revocations](super::revocations).
//!
//! The only way to parse a [`Bundle`] is through [`Bundle::verify`] and its variants, so an
//! unsigned bundle is never accepted.
//!
//! A bundle also lists the root keys. During a root key rotation, both the old and the new key sign
//! the bundle, so a node that trusts either key accepts it. Until the new key is the signer, its
//! signature may be missing.
//!
//! The format is specific to this project, and has its own parser. The parser is strict, so that a
//! bundle in a later format is rejected instead of being partly understood.

use super::ca_key::Signing;
use super::revoked_names::RevokedName;
use crate::advice::Advise;
use paxos_ssh_core::paxos::ballot::ClusterId;
use russh::keys::PublicKey;
use russh::keys::ssh_key::{HashAlg, LineEnding, SshSig};
use std::fmt::{self, Write};

/// The SSHSIG namespace, which is signed together with the text. If the root key also signs data
/// for another purpose, the namespace ensures that those signatures are not valid for a bundle.
pub const NAMESPACE: &str = "trust-bundle@paxos";

/// First line of a bundle; the number is the version of the format.
const HEADER: &str = "paxos-trust-bundle 1";

/// The size limit of a bundle. It is enough for a hundred thousand revocations.
const BUNDLE_BYTES_MAX: usize = 16 << 20;

const SIGNATURE_START: &str = "-----BEGIN SSH SIGNATURE-----";

/// The number of signatures that are checked. A bundle has two during a root key rotation.
const SIGNATURES_MAX: usize = 2;

/// The kind of object that a CA may sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CaRole {
    /// Signs trust bundles, and thereby authorizes the other CAs.
    Root,
    /// Signs host certificates of nodes.
    Host,
    /// Signs client certificates of nodes.
    Peer,
    /// Signs certificates of people and applications.
    Operator,
}

impl CaRole {
    /// All roles.
    pub const ALL: [CaRole; 4] = [CaRole::Root, CaRole::Host, CaRole::Peer, CaRole::Operator];

    /// Returns what the manual calls this key, such as `host CA`.
    pub fn title(self) -> String {
        match self {
            CaRole::Root => "root key".to_owned(),
            role => format!("{role} CA"),
        }
    }

    /// Returns the role's name as used in files and messages.
    pub fn name(self) -> &'static str {
        match self {
            CaRole::Root => "root",
            CaRole::Host => "host",
            CaRole::Peer => "peer",
            CaRole::Operator => "operator",
        }
    }

    /// Parses a role name.
    pub fn from_name(name: &str) -> Option<CaRole> {
        CaRole::ALL.into_iter().find(|role| role.name() == name)
    }
}

impl fmt::Display for CaRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The stage of a CA in a key rotation. CAs in all three stages are trusted, but only the current
/// CA signs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaStage {
    /// The CA that signs new certificates.
    Current,
    /// The new CA, which becomes current once every verifier trusts it.
    Next,
    /// The previous CA, whose certificates are still accepted.
    Retiring,
}

impl CaStage {
    const ALL: [CaStage; 3] = [CaStage::Current, CaStage::Next, CaStage::Retiring];

    fn name(self) -> &'static str {
        match self {
            CaStage::Current => "current",
            CaStage::Next => "next",
            CaStage::Retiring => "retiring",
        }
    }
}

impl fmt::Display for CaStage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// One key that may sign certificates of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ca {
    /// The kind of object that the CA may sign.
    pub role: CaRole,
    /// The CA's stage in a key rotation.
    pub stage: CaStage,
    /// The CA's public key.
    pub key: PublicKey,
}

/// A revoked certificate or key.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Revocation {
    /// The certificate with this serial number, issued by any CA that has this role.
    Serial(CaRole, u64),
    /// Certificates with this key id.
    KeyId(String),
    /// The key with this SHA-256 fingerprint (`SHA256:…`). This revokes the plain key and every
    /// certificate that contains the key.
    Fingerprint(String),
    /// Every certificate that was issued to one person or application before this revocation.
    Name(RevokedName),
}

impl fmt::Display for Revocation {
    /// Formats the revocation as it appears in a bundle.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Revocation::Serial(role, serial) => write!(f, "serial {role} {serial}"),
            Revocation::KeyId(id) => write!(f, "key-id {id}"),
            Revocation::Fingerprint(print) => write!(f, "key {print}"),
            Revocation::Name(revoked) => write!(f, "name {revoked}"),
        }
    }
}

/// A root key's signature of a bundle.
#[derive(Debug, Clone)]
pub struct Signature(SshSig);

/// A cluster's trusted CAs and revocations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bundle {
    /// The bundle's version number. A newer bundle always has a higher epoch.
    pub epoch: u64,
    /// The cluster's name, which is also part of the principals in the cluster's certificates.
    pub cluster: String,
    /// The cluster's identity.
    pub cluster_id: ClusterId,
    /// The CAs, and what each of them may sign.
    pub ca_keys: Vec<Ca>,
    /// The revoked keys and certificates.
    pub revocations: Vec<Revocation>,
}

/// Why a bundle was rejected or could not be signed.
#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    /// The bundle has no signature.
    #[error("the trust bundle has no signature; {}", self.hint())]
    Unsigned,
    /// The signature does not match the text, or was made by an untrusted key.
    #[error("the trust bundle is not signed by the root key {root}; {}", self.hint())]
    Forged {
        /// The fingerprints of the expected root keys.
        root: String,
    },
    /// The text cannot be parsed.
    #[error("line {line} of the trust bundle is invalid: {reason}; {}", self.hint())]
    Malformed {
        /// The line number, starting at 1.
        line: usize,
        /// What is wrong with the line.
        reason: String,
    },
    /// The signer failed.
    #[error("cannot sign the trust bundle with the root key: {0}; {hint}", hint = self.hint())]
    Signing(String),
}

impl Advise for BundleError {
    fn hint(&self) -> String {
        match self {
            Self::Unsigned => "sign it again with the root key".into(),
            Self::Forged { .. } => {
                "it was altered, or belongs to another cluster: deliver the cluster's own bundle \
                 again"
                    .into()
            }
            Self::Malformed { .. } => "deliver the bundle again, or upgrade paxos".into(),
            Self::Signing(_) => "check the key".into(),
        }
    }
}

/// Why a correctly signed bundle is still refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Replay {
    /// A newer bundle is active.
    #[error(
        "the bundle has epoch {epoch}, but this node's active bundle has epoch {active}; deliver \
         the newest bundle: `paxos-ctl keys resume`"
    )]
    Older {
        /// The epoch of the offered bundle.
        epoch: u64,
        /// The epoch of the active bundle.
        active: u64,
    },
    /// A different bundle with the same epoch is active. This happens if there are two copies of
    /// the cluster's keys directory, and each copy has signed its own bundle with that epoch.
    #[error(
        "another bundle of epoch {epoch} is active on this node, so there are two copies of the \
         cluster's keys; find the newest copy, and use it to sign a bundle with a higher epoch"
    )]
    Twice {
        /// The epoch of both bundles.
        epoch: u64,
    },
    /// The bundle belongs to another cluster that has the same root key.
    #[error(
        "the bundle (epoch {epoch}) belongs to another cluster; deliver this cluster's bundle: \
         `paxos-ctl keys resume`"
    )]
    OtherCluster {
        /// The epoch of the offered bundle.
        epoch: u64,
    },
}

fn malformed(line: usize, reason: impl Into<String>) -> BundleError {
    BundleError::Malformed { line, reason: reason.into() }
}

/// Returns the key's SHA-256 fingerprint as OpenSSH prints it.
pub fn fingerprint(key: &PublicKey) -> String {
    key.fingerprint(HashAlg::Sha256).to_string()
}

impl Bundle {
    /// Returns the keys of the CAs that have `role`, starting with the current CA.
    pub fn ca_keys(&self, role: CaRole) -> impl Iterator<Item = &PublicKey> {
        let in_stage =
            move |stage| self.ca_keys.iter().filter(move |ca| ca.role == role && ca.stage == stage);
        CaStage::ALL.into_iter().flat_map(in_stage).map(|ca| &ca.key)
    }

    /// Returns the revocation that applies to a certificate's serial number or key ID, if there is
    /// one. `role` is the role of the CA that issued the certificate.
    ///
    /// This function ignores revocations by name and by key fingerprint. Use
    /// [`Bundle::revokes_key`] to check the certificate's keys.
    pub fn revokes_issue(&self, role: CaRole, serial: u64, key_id: &str) -> Option<&Revocation> {
        self.revocations.iter().find(|revocation| match revocation {
            Revocation::Serial(of, revoked) => *of == role && *revoked == serial,
            Revocation::KeyId(id) => id == key_id,
            Revocation::Fingerprint(_) | Revocation::Name(_) => false,
        })
    }

    /// Returns the revocation for the key with the fingerprint `print`, if there is one.
    pub fn revokes_key(&self, print: &str) -> Option<&Revocation> {
        let hit = |r: &&Revocation| matches!(r, Revocation::Fingerprint(p) if p == print);
        self.revocations.iter().find(hit)
    }

    /// Checks that `other` may replace this bundle as a node's active bundle.
    ///
    /// # Errors
    /// Fails if `other` belongs to another cluster, is older, or has the same epoch but different
    /// contents.
    pub fn may_become(&self, other: &Bundle) -> Result<(), Replay> {
        let epoch = other.epoch;
        let active = self.epoch;
        if other.cluster_id != self.cluster_id {
            return Err(Replay::OtherCluster { epoch });
        }
        if epoch < active {
            return Err(Replay::Older { epoch, active });
        }
        // Compare the bundles as text. Comparing the structs would also compare the comment field
        // of each SSH key, which is not part of a signed bundle.
        if epoch > active || other.to_text() == self.to_text() {
            Ok(())
        } else {
            Err(Replay::Twice { epoch })
        }
    }

    fn to_text(&self) -> String {
        let mut text = String::new();
        let mut line = |words: fmt::Arguments<'_>| {
            writeln!(text, "{words}").expect("writing to a string cannot fail");
        };
        line(format_args!("{HEADER}"));
        line(format_args!("cluster {}", self.cluster));
        line(format_args!("cluster-id {}", self.cluster_id));
        line(format_args!("epoch {}", self.epoch));
        for Ca { role, stage, key } in &self.ca_keys {
            let key = PublicKey::new(key.key_data().clone(), "").to_openssh();
            let key = key.expect("a valid key can be encoded");
            line(format_args!("authority {role} {} {}", stage.name(), key.trim_end()));
        }
        for revocation in &self.revocations {
            line(format_args!("revoked {revocation}"));
        }
        text
    }

    /// Signs the bundle, and returns the text that is stored on disk and sent to nodes.
    ///
    /// # Errors
    /// Fails if the key cannot sign, or if the text would not parse back to the same bundle, for
    /// example because a name contains a line break.
    pub fn sign(&self, root: &impl Signing) -> Result<String, BundleError> {
        self.signed_by(&[self.signature(root)?])
    }

    /// Returns the signature of this bundle by the key `root`.
    ///
    /// # Errors
    /// See [`Bundle::sign`].
    pub fn signature(&self, root: &impl Signing) -> Result<Signature, BundleError> {
        let text = self.checked_text()?;
        let signature = SshSig::sign(root, NAMESPACE, HashAlg::Sha512, text.as_bytes());
        signature.map(Signature).map_err(|error| {
            BundleError::Signing(root.refusal().unwrap_or_else(|| error.to_string()))
        })
    }

    /// Returns the bundle's text followed by `signatures`. There is normally one signature, and two
    /// during a root key rotation.
    ///
    /// # Errors
    /// See [`Bundle::sign`].
    pub fn signed_by(&self, signatures: &[Signature]) -> Result<String, BundleError> {
        let mut signed = self.checked_text()?;
        for Signature(signature) in signatures {
            let signature = signature.to_pem(LineEnding::LF);
            let signature = signature.map_err(|error| BundleError::Signing(error.to_string()))?;
            signed.push_str(signature.trim_end());
            signed.push('\n');
        }
        Ok(signed)
    }

    /// Returns the bundle's text after checking that it parses back to the same bundle.
    fn checked_text(&self) -> Result<String, BundleError> {
        let text = self.to_text();
        // The text omits the comment field of each SSH key. Clear those fields here too, or the
        // comparison with the parsed bundle would fail.
        let mut plain = self.clone();
        for ca in &mut plain.ca_keys {
            ca.key.set_comment("");
        }
        if parse(&text)? != plain {
            return Err(BundleError::Signing(
                "a name or key id contains whitespace that the bundle format cannot store"
                    .to_owned(),
            ));
        }
        Ok(text)
    }

    /// Parses a signed bundle and accepts it only if `root` signed it.
    ///
    /// # Errors
    /// Fails if the bundle is unsigned, signed by another key, altered, or malformed.
    pub fn verify(signed: &str, root: &PublicKey) -> Result<Bundle, BundleError> {
        Bundle::verify_by_any(signed, &[root])
    }

    /// Like [`Bundle::verify`], but accepts a signature by any of `roots`.
    ///
    /// # Errors
    /// See [`Bundle::verify`].
    pub fn verify_by_any(signed: &str, roots: &[&PublicKey]) -> Result<Bundle, BundleError> {
        if signed.len() > BUNDLE_BYTES_MAX {
            return Err(malformed(1, format!("longer than {BUNDLE_BYTES_MAX} bytes")));
        }
        let start = signed.find(SIGNATURE_START).ok_or(BundleError::Unsigned)?;
        let (text, signatures) = signed.split_at(start);
        let is_signed = signatures_in(signatures).iter().any(|signature| {
            roots.iter().any(|root| root.verify(NAMESPACE, text.as_bytes(), signature).is_ok())
        });
        if !is_signed {
            let prints: Vec<_> = roots.iter().map(|root| fingerprint(root)).collect();
            return Err(BundleError::Forged { root: prints.join(" or ") });
        }
        parse(text)
    }

    /// Like [`Bundle::verify`], but also accepts a signature by any root key that the bundle itself
    /// lists. `pinned` is the root key that the caller already trusts.
    ///
    /// Anyone can pass this check by listing their own key in a bundle and signing it. So use this
    /// function only for a bundle from storage that others cannot write to.
    ///
    /// # Errors
    /// See [`Bundle::verify`].
    pub fn verify_own(signed: &str, pinned: &PublicKey) -> Result<Bundle, BundleError> {
        let Some(claimed) = parse_unverified(signed) else { return Bundle::verify(signed, pinned) };
        let mut roots = claimed.roots(pinned);
        roots.push(pinned);
        Bundle::verify_by_any(signed, &roots)
    }

    /// Like [`Bundle::verify_own`], for a caller that knows no root key.
    pub fn verify_self_signed(signed: &str) -> Option<Bundle> {
        let claimed = parse_unverified(signed)?;
        Bundle::verify_by_any(signed, &Vec::from_iter(claimed.ca_keys(CaRole::Root))).ok()
    }

    /// Returns the root keys that may sign the next bundle. These are the root keys listed in this
    /// bundle, or `pinned` if none are listed.
    pub fn roots<'a>(&'a self, pinned: &'a PublicKey) -> Vec<&'a PublicKey> {
        let named: Vec<_> = self.ca_keys(CaRole::Root).collect();
        if named.is_empty() { vec![pinned] } else { named }
    }
}

fn parse_unverified(signed: &str) -> Option<Bundle> {
    let text = &signed[..signed.find(SIGNATURE_START)?];
    (text.len() <= BUNDLE_BYTES_MAX).then(|| parse(text).ok())?
}

/// Parses the signatures in `text`. Malformed signatures are skipped, since they could never
/// verify.
fn signatures_in(text: &str) -> Vec<SshSig> {
    let starts = text.match_indices(SIGNATURE_START).map(|(start, _)| start);
    let mut starts: Vec<_> = starts.take(SIGNATURES_MAX).collect();
    starts.push(text.len());
    let ranges = starts.windows(2).map(|pair| &text[pair[0]..pair[1]]);
    ranges.filter_map(|signature| SshSig::from_pem(signature).ok()).collect()
}

fn parse(text: &str) -> Result<Bundle, BundleError> {
    let mut lines = text.lines().enumerate().map(|(index, line)| (index + 1, line));
    let mut field = |name: &str| {
        let (number, line) = lines.next().ok_or_else(|| malformed(1, "unexpected end of file"))?;
        let value = line.strip_prefix(name).and_then(|rest| rest.strip_prefix(' '));
        let value = value.filter(|value| !value.is_empty() && !value.contains(char::is_whitespace));
        value
            .map(|value| (number, value))
            .ok_or_else(|| malformed(number, format!("expected {name}")))
    };

    let (header, version) = HEADER.split_once(' ').expect("the header has two words");
    let (number, found) = field(header)?;
    if found != version {
        return Err(malformed(number, format!("unsupported format version {found}")));
    }
    let (_, cluster) = field("cluster")?;
    let (number, id) = field("cluster-id")?;
    let id = match u128::from_str_radix(id, 16) {
        Ok(parsed) if id.len() == 32 => parsed,
        _ => return Err(malformed(number, "the cluster id must be 32 hexadecimal digits")),
    };
    let (number, epoch) = field("epoch")?;
    let epoch = epoch
        .parse()
        .ok()
        .filter(|epoch| *epoch > 0)
        .ok_or_else(|| malformed(number, "the epoch must be a positive integer"))?;

    let mut bundle = Bundle {
        epoch,
        cluster: cluster.to_owned(),
        cluster_id: ClusterId(id),
        ca_keys: Vec::new(),
        revocations: Vec::new(),
    };
    for (number, line) in lines {
        match line.split_once(' ') {
            Some(("authority", rest)) => {
                let ca = parse_ca(rest).map_err(|why| malformed(number, why))?;
                bundle.ca_keys.push(ca);
            }
            Some(("revoked", rest)) => {
                let revocation = parse_revocation(rest).map_err(|why| malformed(number, why))?;
                bundle.revocations.push(revocation);
            }
            _ => return Err(malformed(number, "expected \"authority\" or \"revoked\"")),
        }
    }
    Ok(bundle)
}

fn parse_ca(text: &str) -> Result<Ca, String> {
    let mut words = text.splitn(3, ' ');
    let mut word = || words.next().unwrap_or_default();
    let role = word();
    let role = CaRole::from_name(role).ok_or(format!("unknown CA role {role:?}"))?;
    let stage = word();
    let stage = CaStage::ALL
        .into_iter()
        .find(|known| known.name() == stage)
        .ok_or(format!("unknown CA stage {stage:?}"))?;
    let key =
        PublicKey::from_openssh(word()).map_err(|error| format!("invalid public key: {error}"))?;
    Ok(Ca { role, stage, key })
}

fn parse_revocation(text: &str) -> Result<Revocation, String> {
    if let Some(revoked) = text.strip_prefix("name ").and_then(RevokedName::parse) {
        return Ok(Revocation::Name(revoked));
    }
    match text.split(' ').collect::<Vec<_>>()[..] {
        ["serial", role, serial] => {
            let role = CaRole::from_name(role).ok_or(format!("unknown CA role {role:?}"))?;
            let serial = serial.parse().map_err(|_| format!("invalid serial number {serial:?}"))?;
            Ok(Revocation::Serial(role, serial))
        }
        ["key-id", id] if !id.is_empty() => Ok(Revocation::KeyId(id.to_owned())),
        ["key", print] if print.starts_with("SHA256:") => {
            Ok(Revocation::Fingerprint(print.to_owned()))
        }
        _ => Err(format!("invalid revocation {text:?}")),
    }
}
