//! The individual checks of a certificate.
//!
//! Each check tests one property, independently of the others, and returns its own kind of
//! `Refusal`. The `identity` module is responsible for running all of the checks in the right
//! order.

use super::refusal::Refusal;
use super::source::AddressList;
use russh::keys::ssh_key::HashAlg;
use russh::keys::ssh_key::certificate::CertType;
use russh::keys::{Certificate, PublicKey};
use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(super) const SOURCE_ADDRESS: &str = "source-address";
pub(crate) const FORCE_COMMAND: &str = "force-command";

/// Checks that one of `ca_keys` has signed the certificate. `role` and `cluster` are used only in
/// the error message.
pub fn check_signature<'a>(
    certificate: &Certificate,
    ca_keys: impl Iterator<Item = &'a PublicKey>,
    role: &'static str,
    cluster: &str,
) -> Result<(), Refusal> {
    let key_id = certificate.key_id().to_owned();
    let signer = certificate.signature_key();
    let print = signer.fingerprint(HashAlg::Sha256);
    if !ca_keys.into_iter().any(|ca| ca.key_data() == signer) {
        let ca = print.to_string();
        let cluster = cluster.to_owned();
        return Err(Refusal::UnknownCa { key_id, ca, role, cluster });
    }
    // `validate_at` checks both the signature and the dates, but the dates are left to
    // `check_dates`, which gives more specific errors. So pass the start of the validity period as
    // the time. (A certificate that is never valid is therefore reported as badly signed.)
    certificate
        .validate_at(certificate.valid_after(), [&print])
        .map_err(|_| Refusal::BadSignature(key_id))
}

pub(super) fn check_type(certificate: &Certificate, wanted: CertType) -> Result<(), Refusal> {
    let name = |kind| if kind == CertType::Host { "host" } else { "user" };
    if certificate.cert_type() == wanted {
        return Ok(());
    }
    Err(Refusal::WrongType {
        key_id: certificate.key_id().to_owned(),
        found: name(certificate.cert_type()),
        wanted: name(wanted),
    })
}

/// Checks that `valid_after <= now < valid_before`, in whole seconds.
pub fn check_dates(certificate: &Certificate, now: SystemTime) -> Result<(), Refusal> {
    let key_id = certificate.key_id().to_owned();
    // Clamp a time before 1970 to zero, so that certificates count as not yet valid.
    let now = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    if now < certificate.valid_after() {
        let wait = Duration::from_secs(certificate.valid_after() - now);
        return Err(Refusal::NotYetValid { key_id, wait });
    }
    if now >= certificate.valid_before() {
        let since = Duration::from_secs(now - certificate.valid_before());
        return Err(Refusal::Expired { key_id, since });
    }
    Ok(())
}

/// Rejects any critical option that is not in `known`, and enforces the `source-address` option.
pub(super) fn check_options(
    certificate: &Certificate,
    source: IpAddr,
    known: &[&str],
) -> Result<(), Refusal> {
    let key_id = || certificate.key_id().to_owned();
    for (option, value) in certificate.critical_options().iter() {
        if !known.contains(&option.as_str()) {
            return Err(Refusal::CriticalOption { key_id: key_id(), option: option.clone() });
        }
        if option == SOURCE_ADDRESS {
            // A malformed list allows no address.
            let allowed = value.parse::<AddressList>().is_ok_and(|list| list.contains(source));
            if !allowed {
                let allowed = value.clone();
                let source_ip = source;
                return Err(Refusal::WrongSource { key_id: key_id(), allowed, source_ip });
            }
        }
    }
    Ok(())
}
