//! Parses the fields of certificates and revocation lists (RFC 5280 §4.1, §5.1) that rustls does
//! not expose. This module does not verify signatures.
//!
//! The crate `x509-cert` is not used, because it rejects revocation lists of version 1 and dates
//! before 1970, both of which etcd accepts.

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, Tagged};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// The object identifiers 2.5.4.3, 2.5.29.19 and 1.2.840.113549.1.1.1.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];

/// The object identifiers 2.5.29.15 and 2.5.29.37.
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];

/// The bit `keyCertSign` in the first byte of a key usage.
const KEY_CERT_SIGN: u8 = 0x04;

/// The extended key usages `clientAuth` (1.3.6.1.5.5.7.3.2) and "any" (2.5.29.37.0).
pub(super) const CLIENT_PURPOSES: [&[u8]; 2] = [&[0x2b, 6, 1, 5, 5, 7, 3, 2], &[0x55, 29, 37, 0]];

/// The smallest RSA key size that rustls accepts.
const RSA_BYTES_MIN: usize = 2048 / 8;

/// The unverified fields of a certificate.
#[derive(Debug)]
pub struct CertFields<'a> {
    serial: &'a [u8],
    /// The validity period, in seconds since the Unix epoch.
    pub(crate) validity: RangeInclusive<u64>,
    /// The subject's common name. If there are several, the last is used, as in etcd.
    pub common_name: Option<&'a str>,
    /// Whether the certificate may act as a CA. True for `CA:TRUE`, and for version 1 certificates,
    /// which have no extensions.
    pub(crate) may_sign: bool,
    issuer: AnyRef<'a>,
    subject: AnyRef<'a>,
    key: AnyRef<'a>,
    extensions: Vec<Extension<'a>>,
}

#[derive(Debug)]
struct Extension<'a> {
    id: &'a [u8],
    is_critical: bool,
    value: &'a [u8],
}

/// A reason why a certificate cannot be used for client authentication. etcd rejects a client if
/// any certificate in the client's chain has such a restriction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Restriction {
    #[error("has an extendedKeyUsage without clientAuth")]
    NotForClients,
    #[error("has a keyUsage without keyCertSign")]
    MayNotSign,
    #[error("allows at most {0} intermediate CAs below it (pathlen)")]
    PathLength(usize),
    #[error("has an unknown critical extension")]
    UnknownExtension,
}

/// Returns the elements of an ASN.1 sequence or set, or `None` if it is malformed.
fn parts(whole: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let mut reader = SliceReader::new(whole.value()).ok()?;
    let mut parts = Vec::new();
    while !reader.is_finished() {
        parts.push(AnyRef::decode(&mut reader).ok()?);
    }
    Some(parts)
}

/// Returns the fields of the signed part of a certificate or revocation list.
fn signed_fields(der: &[u8]) -> Option<Vec<AnyRef<'_>>> {
    parts(*parts(AnyRef::from_der(der).ok()?)?.first()?)
}

fn seconds(time: AnyRef<'_>) -> Option<u64> {
    let short = time.decode_as::<UtcTime>().map(|it| it.to_unix_duration());
    let any = short.or_else(|_| time.decode_as().map(|it: GeneralizedTime| it.to_unix_duration()));
    Some(any.ok()?.as_secs())
}

fn common_name(subject: AnyRef<'_>) -> Option<&str> {
    let attributes = parts(subject)?.into_iter().filter_map(parts).flatten().filter_map(parts);
    let name = attributes.rev().find_map(|attribute| match attribute[..] {
        [kind, name] if kind.value() == COMMON_NAME => Some(name),
        _ => None,
    })?;
    if name.tag() == Tag::BmpString {
        return None;
    }
    str::from_utf8(name.value()).ok()
}

fn extensions(field: AnyRef<'_>) -> Option<Vec<Extension<'_>>> {
    let mut all = Vec::new();
    for fields in parts(*parts(field)?.first()?)?.into_iter().filter_map(parts) {
        let is_critical = fields.get(1)?.decode_as().unwrap_or(false);
        let id = fields.first()?.value();
        let value = fields.last()?.value();
        all.push(Extension { id, is_critical, value });
    }
    Some(all)
}

/// Parses the value of the extension `id` as an ASN.1 sequence, and returns its elements. Returns
/// `None` if the extension is absent. Returns an empty vector if the value is malformed.
fn sequence<'a>(extensions: &[Extension<'a>], id: &[u8]) -> Option<Vec<AnyRef<'a>>> {
    let value = extensions.iter().find(|it| it.id == id)?.value;
    Some(AnyRef::from_der(value).ok().and_then(parts).unwrap_or_default())
}

impl Extension<'_> {
    /// Returns whether etcd understands the extension. etcd understands the standard extensions for
    /// key identifiers, usages, alternative names, constraints, CRL locations and policies.
    fn is_known(&self) -> bool {
        matches!(self.id, [0x55, 29, 14 | 15 | 17 | 19 | 30..=33 | 35..=37 | 54])
    }

    fn forbids_signing(&self) -> bool {
        // The key usage is a DER bit string. Skip its first byte, which only holds the number of
        // padding bits. As in etcd, a key usage with no bits set forbids nothing.
        let bits = || AnyRef::from_der(self.value).ok()?.value().get(1..);
        let forbids = |bits: &[u8]| bits.iter().any(|it| *it != 0) && bits[0] & KEY_CERT_SIGN == 0;
        self.id == KEY_USAGE && bits().is_none_or(forbids)
    }
}

impl<'a> CertFields<'a> {
    pub fn of(certificate: &'a [u8]) -> Option<CertFields<'a>> {
        let fields = signed_fields(certificate)?;
        // Version 1 omits the version field, so it starts with the serial number.
        let is_version_1 = fields.first()?.tag() == Tag::Integer;
        let serial_at = if is_version_1 { 0 } else { 1 };
        let [serial, _, issuer, validity, subject, key, ..] = fields[serial_at..] else {
            return None;
        };
        let [from, until] = parts(validity)?[..] else { return None };
        let validity = seconds(from).unwrap_or(0)..=seconds(until)?;
        let serial = serial.value();
        let common_name = common_name(subject);
        let extensions = extensions(*fields.last()?).unwrap_or_default();
        let is_ca = sequence(&extensions, BASIC_CONSTRAINTS)
            .and_then(|fields| fields.first()?.decode_as::<bool>().ok());
        let may_sign = is_version_1 || is_ca == Some(true);
        Some(CertFields {
            serial,
            validity,
            common_name,
            may_sign,
            issuer,
            subject,
            key,
            extensions,
        })
    }

    /// Checks the restrictions that apply to every certificate in a client's chain, whether it is
    /// the client's own certificate or a CA's.
    pub(crate) fn check_for_clients(&self) -> Result<(), Restriction> {
        let purposes = sequence(&self.extensions, EXTENDED_KEY_USAGE);
        if purposes.is_some_and(|all| !all.iter().any(|it| CLIENT_PURPOSES.contains(&it.value()))) {
            return Err(Restriction::NotForClients);
        }
        if self.extensions.iter().any(|it| it.is_critical && !it.is_known()) {
            return Err(Restriction::UnknownExtension);
        }
        Ok(())
    }

    /// Checks that this CA may be part of a client's chain. `intermediates` is the number of CAs
    /// between this CA and the client's certificate.
    pub(crate) fn check_as_client_ca(&self, intermediates: usize) -> Result<(), Restriction> {
        self.check_for_clients()?;
        if self.extensions.iter().any(Extension::forbids_signing) {
            return Err(Restriction::MayNotSign);
        }
        let limit = sequence(&self.extensions, BASIC_CONSTRAINTS)
            .and_then(|fields| fields.get(1)?.decode_as::<u16>().ok());
        match limit.map(usize::from) {
            Some(limit) if intermediates > limit => Err(Restriction::PathLength(limit)),
            _ => Ok(()),
        }
    }

    /// Identifies the certificate in a message, by its common name or else by its serial number.
    pub(crate) fn label(&self) -> String {
        match self.common_name {
            Some(name) => format!("{name:?}"),
            None => format!("with serial number {}", hex::encode_upper(self.serial)),
        }
    }

    /// Returns whether this certificate's subject is the issuer of `other`. The signature is not
    /// checked. Returns false if both have the same subject, so that a self-signed certificate does
    /// not count as its own issuer.
    pub fn is_issuer_of(&self, other: &CertFields<'_>) -> bool {
        other.issuer == self.subject && other.subject != self.subject
    }

    /// Returns whether the extended key usage is absent, or includes `serverAuth` or "any".
    pub(crate) fn allows_servers(&self) -> bool {
        /// The object identifiers 1.3.6.1.5.5.7.3.1 and 2.5.29.37.0.
        const PURPOSES: [&[u8]; 2] = [&[0x2b, 6, 1, 5, 5, 7, 3, 1], &[0x55, 29, 37, 0]];
        sequence(&self.extensions, EXTENDED_KEY_USAGE)
            .is_none_or(|all| all.iter().any(|it| PURPOSES.contains(&it.value())))
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Returns whether the certificate has an RSA key that is too short for rustls.
    pub fn has_short_key(&self) -> bool {
        let fields = parts(self.key).unwrap_or_default();
        let [algorithm, key] = fields[..] else { return false };
        let kind = parts(algorithm).and_then(|it| it.first().map(|kind| kind.value()));
        kind == Some(RSA) && key.value().len() < RSA_BYTES_MIN
    }

    /// Returns whether the certificate's public key is `key`, a DER-encoded `SubjectPublicKeyInfo`.
    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        AnyRef::from_der(key).is_ok_and(|key| key == self.key)
    }
}

/// The attributes of a name, each as its object identifier and its value in lower case.
type Attributes = BTreeSet<(Vec<u8>, String)>;

/// Parses an X.509 name. Returns `None` if a value is not in ASCII or UTF-8, and so cannot be
/// compared.
fn attributes(name: AnyRef<'_>) -> Option<Attributes> {
    let all = parts(name)?.into_iter().filter_map(parts).flatten().filter_map(parts);
    all.map(|attribute| match attribute[..] {
        [kind, value] if value.tag() != Tag::BmpString => {
            Some((kind.value().to_vec(), str::from_utf8(value.value()).ok()?.to_lowercase()))
        }
        _ => None,
    })
    .collect()
}

/// A version 1 or 2 revocation list. As in etcd, its signature and dates are not checked.
#[derive(Debug)]
pub struct RevocationList {
    issuer: Attributes,
    serials: BTreeSet<Vec<u8>>,
}

impl RevocationList {
    /// Returns `None` if the list cannot be parsed.
    pub(crate) fn of(list: &[u8]) -> Option<RevocationList> {
        let fields = signed_fields(list)?;
        // The issuer precedes the first date, and the revoked entries are the first sequence after
        // it.
        let dated = fields.iter().position(|field| seconds(*field).is_some())?;
        let issuer = attributes(*fields[..dated].last()?).unwrap_or_default();
        let entries = fields[dated..].iter().find(|field| field.tag() == Tag::Sequence);
        let serial = |entry| Some(parts(entry)?.first()?.value().to_vec());
        let entries = entries.map_or(Some(Vec::new()), |entries| parts(*entries))?;
        let serials = entries.into_iter().map(serial).collect::<Option<_>>()?;
        Some(RevocationList { issuer, serials })
    }

    /// Returns whether the list revokes `certificate`. A serial number is unique only for one
    /// issuer, so a list does not apply to the certificates of another CA.
    ///
    /// Issuer names are compared by attribute, because Go's `CreateCRL` re-encodes the name and
    /// omits attributes such as the email address. If they cannot be compared, the list applies.
    pub(crate) fn revokes(&self, certificate: &CertFields<'_>) -> bool {
        self.serials.contains(certificate.serial)
            && attributes(certificate.issuer).is_none_or(|issuer| self.issuer.is_subset(&issuer))
    }
}
