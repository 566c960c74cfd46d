//! Implements OpenSSH's `RevokedHostKeys` option.
//!
//! A file is either a list of public keys, one on each line, or a binary key revocation list (KRL)
//! from `ssh-keygen -k`, whose format is specified in OpenSSH's `PROTOCOL.krl`. As in `ssh`, it is
//! an error if a file is missing or cannot be parsed completely. Ignoring the problem could make
//! the client accept a revoked host.

use crate::files::{bounded, encoding};
use arc_swap::ArcSwap;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use russh::keys::ssh_key::public::KeyData;
use russh::keys::ssh_key::{Certificate, PublicKey};
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const KRL_MAGIC: &[u8] = b"SSHKRL\n\0";
const KRL_VERSION: u32 = 1;

// The types of a KRL's sections.
const CERTIFICATES: u8 = 1;
const KEYS: u8 = 2;
const SHA1_HASHES: u8 = 3;
const SIGNATURE: u8 = 4;
const SHA256_HASHES: u8 = 5;
const EXTENSION: u8 = 255;

// The types of the subsections of `CERTIFICATES`.
const SERIAL_LIST: u8 = 0x20;
const SERIAL_RANGE: u8 = 0x21;
const SERIAL_BITMAP: u8 = 0x22;
const KEY_IDS: u8 = 0x23;
const CERTIFICATE_EXTENSION: u8 = 0x39;

/// The contents of the revocation files that are configured for a host. Clones of this value share
/// the contents. The default value revokes nothing.
#[derive(Clone, Default)]
pub struct RevokedHosts(Vec<(PathBuf, Arc<ArcSwap<Revocations>>)>);

/// Why a revocation file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum RevocationFileError {
    #[error("the file cannot be read: {0}; correct the path, or create an empty file")]
    Read(#[from] io::Error),
    #[error("line {0} of the file is not a public key; write each key as in its .pub file")]
    Line(usize),
    #[error("{0}; save the file as UTF-8")]
    Encoding(#[from] encoding::TextError),
    #[error("the file is a damaged or unsupported KRL; create it again with ssh-keygen -k")]
    Krl,
}

impl RevokedHosts {
    /// Adds the revocations in the file at `path`.
    pub fn add(&mut self, path: PathBuf) -> Result<(), RevocationFileError> {
        let revocations = Revocations::load(&path)?;
        self.0.push((path, Arc::new(ArcSwap::from_pointee(revocations))));
        Ok(())
    }

    /// Reads the files again. If a file has become unusable, its previous contents stay in force.
    pub fn reload(&self) {
        for (path, revocations) in &self.0 {
            if let Ok(current) = Revocations::load(path) {
                revocations.store(Arc::new(current));
            }
        }
    }

    pub fn paths(&self) -> Vec<PathBuf> {
        self.0.iter().map(|(path, _)| path.clone()).collect()
    }

    /// Returns the file that revokes `certificate`, its key or its CA, if there is one.
    pub(super) fn revoked_by(&self, certificate: &Certificate) -> Option<&Path> {
        let found = self.0.iter().find(|(_, revocations)| revocations.load().cover(certificate));
        found.map(|(path, _)| path.as_path())
    }
}

/// The contents of one file. Keys are in the SSH wire encoding.
#[derive(Default)]
struct Revocations {
    keys: Vec<Vec<u8>>,
    /// SHA-1 and SHA-256 hashes of keys.
    hashes: Vec<Vec<u8>>,
    certificates: Vec<RevokedCertificates>,
}

/// The revoked certificates of one CA.
#[derive(Default)]
struct RevokedCertificates {
    /// The CA's key. An empty key stands for every CA.
    ca: Vec<u8>,
    serials: Vec<RangeInclusive<u64>>,
    /// Each entry is a base serial number and a big-endian bitmap. If bit `n` is set, the serial
    /// number `base + n` is revoked.
    bitmaps: Vec<(u64, Vec<u8>)>,
    key_ids: Vec<Vec<u8>>,
}

fn encoded(key: &KeyData) -> Option<Vec<u8>> {
    PublicKey::from(key.clone()).to_bytes().ok()
}

impl Revocations {
    fn load(path: &Path) -> Result<Revocations, RevocationFileError> {
        let bytes = bounded::read_text(path)?;
        match bytes.strip_prefix(KRL_MAGIC) {
            Some(rest) => Revocations::from_krl(Fields(rest)).ok_or(RevocationFileError::Krl),
            None => Revocations::from_text(&encoding::decode_lossy(&bytes)),
        }
    }

    fn from_text(text: &str) -> Result<Revocations, RevocationFileError> {
        encoding::check_start(text.as_bytes())?;
        let mut all = Revocations::default();
        // Treat a carriage return without a line feed as a line ending too. Otherwise a file with
        // such line endings would be read as a single line, and every key after its first line
        // would be ignored.
        for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
            let line = line.split_whitespace().take(2).collect::<Vec<_>>().join(" ");
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let key = match Certificate::from_openssh(&line) {
                Ok(certificate) => encoded(certificate.public_key()),
                Err(_) => PublicKey::from_openssh(&line).and_then(|key| key.to_bytes()).ok(),
            };
            all.keys.push(key.ok_or(RevocationFileError::Line(number))?);
        }
        Ok(all)
    }

    fn from_krl(mut file: Fields<'_>) -> Option<Revocations> {
        if u32::from_be_bytes(file.array()?) != KRL_VERSION {
            return None;
        }
        let _edition_date_and_flags = (file.number()?, file.number()?, file.number()?);
        let _reserved_and_comment = (file.string()?, file.string()?);
        let mut all = Revocations::default();
        while let Some([kind]) = file.array::<1>() {
            let section = Fields(file.string()?);
            match kind {
                CERTIFICATES => all.certificates.push(RevokedCertificates::parse(section)?),
                KEYS => all.keys.extend(section.strings()?),
                SHA1_HASHES | SHA256_HASHES => all.hashes.extend(section.strings()?),
                // Unlike other sections, a signature section consists of two strings. The first,
                // the signer's key, is already in `section`. The second is the signature, which is
                // skipped without verification, as in OpenSSH.
                SIGNATURE => _ = file.string()?,
                EXTENSION => section.skip_extension()?,
                _ => return None,
            }
        }
        Some(all)
    }

    /// Returns whether this file revokes the certificate, its key or its CA.
    fn cover(&self, certificate: &Certificate) -> bool {
        let keys = [certificate.public_key(), certificate.signature_key()].map(encoded);
        // A key that cannot be encoded cannot be checked, so treat it as revoked.
        let [Some(key), Some(ca)] = keys else { return true };
        let mut of_ca = self.certificates.iter().filter(|it| it.ca.is_empty() || it.ca == ca);
        self.cover_key(&key) || self.cover_key(&ca) || of_ca.any(|it| it.cover(certificate))
    }

    fn cover_key(&self, key: &[u8]) -> bool {
        let hashes = [&SHA1_FOR_LEGACY_USE_ONLY, &SHA256].map(|kind| digest(kind, key));
        self.keys.iter().any(|revoked| revoked == key)
            || self.hashes.iter().any(|revoked| hashes.iter().any(|it| it.as_ref() == &revoked[..]))
    }
}

impl RevokedCertificates {
    fn parse(mut section: Fields<'_>) -> Option<RevokedCertificates> {
        let ca = section.string()?.to_vec();
        let _reserved = section.string()?;
        let mut all = RevokedCertificates { ca, ..RevokedCertificates::default() };
        while let Some([kind]) = section.array::<1>() {
            let mut part = Fields(section.string()?);
            match kind {
                SERIAL_LIST => {
                    while !part.0.is_empty() {
                        let serial = part.number()?;
                        all.serials.push(serial..=serial);
                    }
                }
                SERIAL_RANGE => all.serials.push(part.number()?..=part.number()?),
                SERIAL_BITMAP => all.bitmaps.push((part.number()?, part.string()?.to_vec())),
                KEY_IDS => all.key_ids.extend(part.strings()?),
                CERTIFICATE_EXTENSION => part.skip_extension()?,
                _ => return None,
            }
        }
        Some(all)
    }

    fn cover(&self, certificate: &Certificate) -> bool {
        let serial = certificate.serial();
        let is_set = |(lowest, bitmap): &(u64, Vec<u8>)| {
            let bit = usize::try_from(serial.checked_sub(*lowest)?).ok()?;
            bitmap.iter().nth_back(bit / 8).map(|byte| byte & (1 << (bit % 8)) != 0)
        };
        self.key_ids.iter().any(|id| id == certificate.key_id().as_bytes())
            || self.serials.iter().any(|range| range.contains(&serial))
            || self.bitmaps.iter().any(|bitmap| is_set(bitmap) == Some(true))
    }
}

/// The unread part of a KRL. Each method returns `None` if the data ends too early.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*field)
    }

    fn number(&mut self) -> Option<u64> {
        self.array().map(u64::from_be_bytes)
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(u32::from_be_bytes(self.array()?)).ok()?;
        let (field, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(field)
    }

    fn strings(mut self) -> Option<Vec<Vec<u8>>> {
        let mut all = Vec::new();
        while !self.0.is_empty() {
            all.push(self.string()?.to_vec());
        }
        Some(all)
    }

    /// Skips an extension, because this parser supports no extensions. Returns `None` if the
    /// extension is marked as critical, which forbids skipping it.
    fn skip_extension(mut self) -> Option<()> {
        let _name = self.string()?;
        let [is_critical] = self.array::<1>()?;
        (is_critical == 0).then_some(())
    }
}
