//! Parses the fields of certificates and revocation lists (RFC 5280 §4.1, §5.1) that rustls does
//! not expose. This module does not verify signatures.

use der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use der::{Decode, Reader, SliceReader, Tag, Tagged};
use std::ops::RangeInclusive;

/// The object identifiers 2.5.4.3, 2.5.29.19 and 1.2.840.113549.1.1.1.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];

/// The smallest RSA key size that rustls accepts.
const RSA_BYTES_MIN: usize = 2048 / 8;

/// The unverified fields of a certificate.
#[derive(Debug)]
pub(crate) struct Facts<'a> {
    pub(crate) serial: &'a [u8],
    /// The validity period, in seconds since the Unix epoch.
    pub(crate) validity: RangeInclusive<u64>,
    /// The subject's common name. If there are several, the last is used, as in etcd.
    pub(crate) common_name: Option<&'a str>,
    /// Whether the certificate may act as a CA. True for `CA:TRUE`, and for version 1 certificates,
    /// which have no extensions.
    pub(crate) may_sign: bool,
    issuer: AnyRef<'a>,
    subject: AnyRef<'a>,
    key: AnyRef<'a>,
}

fn parts(whole: AnyRef<'_>) -> Option<Vec<AnyRef<'_>>> {
    let (mut reader, mut parts) = (SliceReader::new(whole.value()).ok()?, Vec::new());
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
    str::from_utf8(name.value()).ok().filter(|_| name.tag() != Tag::BmpString)
}

fn is_authority(extensions: AnyRef<'_>) -> Option<bool> {
    let mut all = parts(*parts(extensions)?.first()?)?.into_iter().filter_map(parts);
    let found = all.find(|it| it.first().is_some_and(|kind| kind.value() == BASIC_CONSTRAINTS))?;
    parts(AnyRef::from_der(found.last()?.value()).ok()?)?.first()?.decode_as().ok()
}

impl<'a> Facts<'a> {
    pub(crate) fn of(certificate: &'a [u8]) -> Option<Facts<'a>> {
        let fields = signed_fields(certificate)?;
        let is_version_1 = fields.first()?.tag() == Tag::Integer;
        let [serial, _, issuer, validity, subject, key, ..] = fields[usize::from(!is_version_1)..]
        else {
            return None;
        };
        let [from, until] = parts(validity)?[..] else { return None };
        let validity = seconds(from).unwrap_or(0)..=seconds(until)?;
        let (serial, common_name) = (serial.value(), common_name(subject));
        let may_sign = is_version_1 || is_authority(*fields.last()?) == Some(true);
        Some(Facts { serial, validity, common_name, may_sign, issuer, subject, key })
    }

    /// Returns whether this certificate issued `other`, comparing names only. A certificate does
    /// not count as its own issuer.
    pub(crate) fn is_issuer_of(&self, other: &Facts<'_>) -> bool {
        other.issuer == self.subject && other.subject != self.subject
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    pub(crate) fn has_short_key(&self) -> bool {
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

/// Returns the serial numbers in a version 1 or 2 revocation list, or `None` if the list cannot be
/// parsed.
pub(crate) fn revoked_serials(list: &[u8]) -> Option<Vec<Vec<u8>>> {
    let fields = signed_fields(list)?;
    let dated = fields.iter().position(|field| seconds(*field).is_some())?;
    let Some(entries) = fields[dated..].iter().find(|field| field.tag() == Tag::Sequence) else {
        return Some(Vec::new());
    };
    let serial = |entry| Some(parts(entry)?.first()?.value().to_vec());
    parts(*entries)?.into_iter().map(serial).collect()
}
