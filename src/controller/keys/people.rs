//! The directory `people/`: the keys and certificates of people and applications.

use super::files::{exists, list, parse_public, read_certificate, read_optional, write_text};
use super::issuer::{Issuer, ensure_private, new_serial};
use super::{ClusterKeys, DAY, KeysError, OPERATOR, has_left, is_valid_for, time_with_left};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{
    self, BACKDATE, Certificate, IssueError, PersonGrant, PrivateKey, PublicKey, Validity,
};
use paxos_ssh_interface::transport::pki::identity::{self, ListedKey};
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Lifetime of the operator's certificate, which `paxos-ctl` itself uses.
const OPERATOR_LIFETIME: Duration = DAY.saturating_mul(30);

/// The operator's certificate is renewed when it will expire within this time.
const OPERATOR_RENEW_LEFT: Duration = DAY.saturating_mul(7);

/// All certificates except the operator's are renewed in the last `1 / RENEW_LEFT_PART` of their
/// lifetime, as node certificates are. This leaves time for many retries if a renewal fails.
const RENEW_LEFT_PART: u32 = 3;

/// Maximum lifetime of a person's certificate. For longer access, list a plain public key in the
/// inventory.
const LIFETIME_MAX: Duration = DAY.saturating_mul(366);

/// File name suffix of certificates.
pub(super) const CERTIFICATE: &str = "-cert.pub";

/// A certificate that was issued to a person or application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedPerson {
    /// Serial of the certificate.
    pub serial: u64,
    /// `NAME@CLUSTER/SERIAL`.
    pub key_id: String,
    /// Path of the private key, if it is in the keys directory.
    pub key: Option<PathBuf>,
    /// The certificate.
    pub certificate: PathBuf,
    /// When it expires.
    pub valid_before: SystemTime,
}

impl ClusterKeys {
    /// Returns the private key and certificate with which a client logs in as this person. Fails
    /// when they are missing, or the key is readable by others.
    pub fn person(&self, name: &str) -> Result<(PrivateKey, Certificate), KeysError> {
        let key = certify::load_private_key(&self.person_path(name, ""))?;
        let path = self.person_path(name, CERTIFICATE);
        let certificate = read_certificate(&path)?;
        Ok((key, certificate.ok_or_else(|| KeysError::malformed(&path, "it is missing"))?))
    }

    /// Returns whether the keys directory has a certificate for this person.
    pub fn has_person(&self, name: &str) -> Result<bool, KeysError> {
        // Validate the name before using it in a path.
        Ok(identity::is_person_name(name)
            && read_certificate(&self.person_path(name, CERTIFICATE))?.is_some())
    }

    /// Returns whether the operator has a valid certificate that is not due for renewal.
    pub fn operator_is_current(&self, now: SystemTime) -> Result<bool, KeysError> {
        self.operator_has_left(now, OPERATOR_RENEW_LEFT)
    }

    fn operator_has_left(&self, now: SystemTime, left: Duration) -> Result<bool, KeysError> {
        if !exists(&self.person_path(OPERATOR, ""))? {
            return Ok(false);
        }
        let key = certify::load_private_key(&self.person_path(OPERATOR, ""))?;
        let certificate = read_certificate(&self.person_path(OPERATOR, CERTIFICATE))?;
        Ok(certificate.is_some_and(|certificate| {
            certificate.public_key() == key.public_key().key_data()
                && self.is_from_current_ca(CaRole::Operator, &certificate)
                && is_valid_for(&certificate, now, left)
        }))
    }

    /// Returns when a person's certificate is due for renewal, or `None` if they have no
    /// certificate.
    pub(crate) fn person_is_due_at(&self, name: &str) -> Result<Option<SystemTime>, KeysError> {
        let certificate = read_certificate(&self.person_path(name, CERTIFICATE))?;
        Ok(certificate.and_then(|one| time_with_left(&one, left_when_due(name, &one))))
    }

    /// Returns the name and certificate of each person whose certificate is trusted and unexpired.
    fn valid_people(&self, now: SystemTime) -> Result<Vec<(String, Certificate)>, KeysError> {
        let mut valid = Vec::new();
        for path in list(&self.directory.join("people"))? {
            let name = path.file_name().and_then(|name| name.to_str());
            let Some(name) = name.and_then(|name| name.strip_suffix(CERTIFICATE)) else { continue };
            let Some(certificate) = read_certificate(&path)? else { continue };
            if has_left(&certificate, now, Duration::ZERO)
                && self.is_trusted(CaRole::Operator, &certificate)
            {
                valid.push((name.to_owned(), certificate));
            }
        }
        Ok(valid)
    }

    /// Returns the public half of the key that this directory has generated for a person.
    pub fn generated_key(&self, name: &str) -> Option<PublicKey> {
        let key = certify::load_key_file(&self.person_path(name, "")).ok()?;
        Some(key.public_key().clone())
    }

    /// Returns whether this directory has the private half of a person's `key`.
    pub(crate) fn has_private_key(&self, name: &str, key: &PublicKey) -> bool {
        self.generated_key(name).is_some_and(|own| own.key_data() == key.key_data())
    }

    /// Returns the file with the private half of a person's `key`, if this directory has it.
    pub(crate) fn private_key_text(
        &self,
        name: &str,
        key: &PublicKey,
    ) -> Result<Option<String>, KeysError> {
        let path = self.person_path(name, "");
        if !exists(&path)? {
            return Ok(None);
        }
        let own = certify::load_key_file(&path)?;
        if own.public_key().key_data() == key.key_data() { read_optional(&path) } else { Ok(None) }
    }

    /// Returns a person's newest certificate, for renewing it or handing it out. Fails if it is
    /// missing, revoked or from an untrusted CA.
    pub(crate) fn deliverable_certificate(&self, name: &str) -> Result<Certificate, KeysError> {
        // Validate the name before using it in a path.
        let newest = if identity::is_person_name(name) {
            read_certificate(&self.person_path(name, CERTIFICATE))?
        } else {
            None
        };
        let newest = newest.ok_or_else(|| KeysError::NotIssued(name.to_owned()))?;
        if !self.is_trusted(CaRole::Operator, &newest) {
            return Err(KeysError::Rejected(name.to_owned()));
        }
        Ok(newest)
    }

    /// Returns whether a person's next certificate needs a new key pair, because the key that this
    /// directory generated is revoked.
    ///
    /// The key also counts as revoked if its certificate was revoked by name. That revocation may
    /// have been signed in another copy of the keys directory, which did not know the key and so
    /// could not revoke it. This rule does not apply to a key in `plain_keys`, which logs in
    /// without a certificate.
    pub fn must_replace_key(&self, name: &str, plain_keys: &[ListedKey]) -> bool {
        let Some(key) = self.generated_key(name) else { return false };
        let certificate = read_certificate(&self.person_path(name, CERTIFICATE)).ok().flatten();
        let is_name_revoked = certificate.is_some_and(|it| {
            it.public_key() == key.key_data() && self.bundle.revokes_holder(&it).is_some()
        });
        let is_plain = plain_keys.iter().any(|it| it.key.key_data() == key.key_data());
        self.revokes(&key) || (is_name_revoked && !is_plain)
    }

    pub(super) fn person_path(&self, name: &str, suffix: &str) -> PathBuf {
        self.directory.join("people").join(format!("{name}{suffix}"))
    }
}

impl Issuer {
    /// Issues a new certificate for the operator, unless the existing certificate is valid and not
    /// due for renewal. Creates the operator's key if necessary. Returns whether a certificate was
    /// issued.
    pub fn ensure_operator(&self, now: SystemTime) -> Result<bool, KeysError> {
        self.ensure_operator_for(now, OPERATOR_RENEW_LEFT)
    }

    /// Like [`Issuer::ensure_operator`], but keeps the existing certificate if it will stay valid
    /// for longer than `left`. Urgent commands such as revocation pass zero, so that they replace
    /// the certificate only if it is unusable.
    pub(crate) fn ensure_operator_for(
        &self,
        now: SystemTime,
        left: Duration,
    ) -> Result<bool, KeysError> {
        let is_due = !self.keys.operator_has_left(now, left)?;
        if is_due {
            let name = OPERATOR.to_owned();
            let permissions = Rights::all();
            let grant = PersonGrant {
                name,
                rights: permissions,
                source_addresses: None,
                force_command: None,
            };
            self.issue(&grant, OPERATOR_LIFETIME, None, now)?;
        }
        Ok(is_due)
    }

    /// Issues a certificate to a person or application. `public_line` is their public key in
    /// OpenSSH format. If it is `None`, their key in the keys directory is used, and generated if
    /// necessary.
    ///
    /// Fails if the name, lifetime or key is invalid, the operator CA's key is missing or readable
    /// by others, or a file cannot be written.
    pub fn issue(
        &self,
        grant: &PersonGrant,
        lifetime: Duration,
        public_line: Option<&str>,
        now: SystemTime,
    ) -> Result<IssuedPerson, KeysError> {
        self.issue_after(&self.keys.bundle, grant, lifetime, public_line, now)
    }

    /// Like [`Issuer::issue`], but takes the revocations from `bundle`, which need not be saved
    /// yet. If `bundle` revokes the person's name, the new certificate is exempt from that
    /// revocation.
    pub(super) fn issue_after(
        &self,
        bundle: &Bundle,
        grant: &PersonGrant,
        lifetime: Duration,
        public_line: Option<&str>,
        now: SystemTime,
    ) -> Result<IssuedPerson, KeysError> {
        if lifetime < Duration::from_secs(1) || lifetime > LIFETIME_MAX {
            return Err(KeysError::Lifetime(lifetime));
        }
        let name = &grant.name;
        // Validate the name before using it in a path.
        if !identity::is_person_name(name) {
            return Err(IssueError::Name(name.clone()).into());
        }
        let (subject, key) = match public_line {
            Some(line) => (parse_public(&self.keys.person_path(name, ".pub"), line)?, None),
            None => {
                let path = self.keys.person_path(name, "");
                let comment = format!("{name}@{}", self.keys.bundle.cluster);
                if self.keys.must_replace_key(name, &self.plain_keys) {
                    certify::write_private_key(&path, &certify::new_key(&comment)?)?;
                }
                (ensure_private(&path, &comment)?.public_key().clone(), Some(path))
            }
        };
        self.must_not_be_revoked(name, &subject, "certify another key")?;
        let signed =
            self.sign_person(bundle, grant, &subject, Validity::starting(now, lifetime))?;
        let certificate = self.keys.person_path(name, CERTIFICATE);
        let serial = signed.serial();
        let key_id = signed.key_id().to_owned();
        Ok(IssuedPerson { serial, key_id, key, certificate, valid_before: now + lifetime })
    }

    /// Signs a person's certificate, and saves it with the public key in `people/`.
    fn sign_person(
        &self,
        bundle: &Bundle,
        grant: &PersonGrant,
        subject: &PublicKey,
        validity: Validity,
    ) -> Result<Certificate, KeysError> {
        let name = &grant.name;
        let cluster = &self.keys.bundle.cluster;
        let signer = self.ca(CaRole::Operator)?;
        let serial = new_serial();
        let stamps = bundle.revocation_stamps(name);
        let signed = certify::person_certificate_after(
            stamps, &signer, subject, grant, cluster, serial, validity,
        )?;
        self.save_person(name, &signed)?;
        Ok(signed)
    }

    /// Saves a person's newest certificate and its public key.
    pub(crate) fn save_person(
        &self,
        name: &str,
        certificate: &Certificate,
    ) -> Result<(), KeysError> {
        let key = PublicKey::from(certificate.public_key().clone());
        write_text(&self.keys.person_path(name, ".pub"), &certify::public_line(&key))?;
        self.save_certificate(&self.keys.person_path(name, CERTIFICATE), certificate)
    }

    /// Renews a certificate that is due or expired, keeping its permissions and lifetime. Returns
    /// whether it was renewed. Fails if the certificate is missing, revoked or from an untrusted
    /// CA.
    pub(crate) fn renew_person_if_due(
        &self,
        name: &str,
        now: SystemTime,
    ) -> Result<bool, KeysError> {
        let old = self.keys.deliverable_certificate(name)?;
        if is_valid_for(&old, now, left_when_due(name, &old)) {
            return Ok(false);
        }
        let signed = self.sign_again(&[(name.to_owned(), old)], |old| renewed(old, now))?;
        // `sign_again` skips a certificate if the name inside it does not match its file name.
        if signed.is_empty() { Err(KeysError::NotIssued(name.to_owned())) } else { Ok(true) }
    }

    /// Reissues the certificates that were not signed by the current CA, and returns their owners'
    /// names. Revoked and expired certificates are skipped.
    ///
    /// Each new certificate has the same permissions and validity dates as the old certificate. The
    /// start date is kept too, because a later renewal derives the lifetime from the two dates.
    pub(crate) fn recertify_people(&self, now: SystemTime) -> Result<Vec<String>, KeysError> {
        let mut outdated = self.keys.valid_people(now)?;
        outdated.retain(|(_, old)| !self.keys.is_from_current_ca(CaRole::Operator, old));
        let since_1970 = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let same_dates = |old: &Certificate| {
            let left = Duration::from_secs(old.valid_before()).saturating_sub(since_1970);
            let after = Duration::from_secs(old.valid_after()).min(since_1970);
            Validity { after: UNIX_EPOCH + after, before: now + left.min(LIFETIME_MAX) }
        };
        self.sign_again(&outdated, same_dates)
    }

    /// Renews all people's certificates, keeping their permissions and lifetimes, and returns the
    /// names. Revoked and expired certificates are skipped, and so are the names in `except`.
    pub(crate) fn renew_people(
        &self,
        except: &[String],
        now: SystemTime,
    ) -> Result<Vec<String>, KeysError> {
        let mut people = self.keys.valid_people(now)?;
        people.retain(|(name, _)| !except.contains(name));
        self.sign_again(&people, |old| renewed(old, now))
    }

    /// Reissues each certificate with the same key and permissions, and the dates that `validity`
    /// returns. Returns the names of the people whose certificates were reissued.
    fn sign_again(
        &self,
        people: &[(String, Certificate)],
        validity: impl Fn(&Certificate) -> Validity,
    ) -> Result<Vec<String>, KeysError> {
        let mut names = Vec::new();
        for (name, old) in people {
            let grant = PersonGrant::of(old, &self.keys.bundle.cluster);
            let Some(grant) = grant.filter(|grant| grant.name == *name) else { continue };
            let subject = PublicKey::from(old.public_key().clone());
            self.sign_person(&self.keys.bundle, &grant, &subject, validity(old))?;
            names.push(name.clone());
        }
        Ok(names)
    }
}

/// Tells the operator that [`ClusterKeys::must_replace_key`] applies to `name`.
pub fn new_key_note(name: &str) -> String {
    format!("{name} gets a new private key, because the previous one is revoked")
}

/// Returns a certificate's total lifetime.
fn lifetime_of(certificate: &Certificate) -> Duration {
    Duration::from_secs(certificate.valid_before().saturating_sub(certificate.valid_after()))
}

/// Returns the remaining lifetime at which a certificate becomes due for renewal.
fn left_when_due(name: &str, certificate: &Certificate) -> Duration {
    match name {
        OPERATOR => OPERATOR_RENEW_LEFT,
        _ => lifetime_of(certificate) / RENEW_LEFT_PART,
    }
}

/// Returns a validity period that starts at `now` and is as long as that of `old`.
fn renewed(old: &Certificate, now: SystemTime) -> Validity {
    Validity::starting(now, lifetime_of(old).saturating_sub(BACKDATE).min(LIFETIME_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::issued::Target;
    use crate::keys::tests::{issue, new_keys};

    #[test]
    fn a_certificate_is_renewed_in_the_last_third_of_its_life_and_after_it() {
        let (_folder, issuer, issued) = new_keys();
        issue(&issuer, "app", 90 * DAY, issued);
        let renew = |days: u32| issuer.renew_person_if_due("app", issued + days * DAY).unwrap();
        let due = issuer.keys.person_is_due_at("app").unwrap().unwrap();
        let due_after = due.duration_since(issued).unwrap();
        assert!(due_after > 59 * DAY && due_after < 61 * DAY, "{due_after:?}");
        let dates = || {
            let certificate = issuer.keys.person("app").unwrap().1;
            (certificate.valid_after(), certificate.valid_before())
        };
        let first = dates();
        assert_eq!((renew(1), renew(59), dates()), (false, false, first));
        assert!(renew(61) && !renew(61), "once");
        let second = dates();
        let whole = |(after, before): (u64, u64)| before - after;
        assert_eq!(whole(second), whole(first), "the lifetime is unchanged");
        assert_eq!(second.0 - first.0, 61 * DAY.as_secs());
        let certificate = issuer.keys.person("app").unwrap().1;
        let grant = PersonGrant::of(&certificate, "c").unwrap();
        assert_eq!(grant.rights, "read,write:/app1/".parse().unwrap());
        assert!(grant.source_addresses.is_some() && grant.force_command.is_some());
        // Renewal still works long after the certificate has expired.
        assert!(renew(240));
        assert_eq!(whole(dates()), whole(first));
    }

    #[test]
    fn another_ca_changes_no_dates() {
        let (_folder, mut issuer, issued) = new_keys();
        issue(&issuer, "app", 90 * DAY, issued);
        let before = issuer.keys.person("app").unwrap().1;
        issuer.begin_rotation(CaRole::Operator).unwrap();
        issuer.switch(CaRole::Operator).unwrap();
        assert_eq!(issuer.recertify_people(issued + 50 * DAY).unwrap(), ["app"]);
        let after = issuer.keys.person("app").unwrap().1;
        assert_ne!(after.signature_key(), before.signature_key());
        assert_eq!(after.valid_after(), before.valid_after());
        assert_eq!(after.valid_before(), before.valid_before());
    }

    #[test]
    fn what_was_revoked_or_never_issued_is_not_renewed() {
        let (_folder, mut issuer, now) = new_keys();
        issue(&issuer, "app", 90 * DAY, now);
        issuer.revoke(&Target::Name("app".to_owned()), "", now).unwrap();
        let renew = |name: &str| issuer.renew_person_if_due(name, now + 80 * DAY).unwrap_err();
        assert!(matches!(renew("app"), KeysError::Rejected(_)));
        for name in ["other", "../people/app"] {
            assert!(matches!(renew(name), KeysError::NotIssued(_)), "{name}");
        }
    }
}
