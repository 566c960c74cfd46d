//! Issues and renews the certificates of people and applications.
//!
//! The [record](super::record) decides what a name's next certificate says. The directory `people/`
//! holds the generated keys, and the certificates that this copy has handed out.

use super::files::{exists, list, parse_public, read_certificate, read_optional};
use super::issuer::{Issuer, ensure_private, new_serial};
use super::record::{ORDER_EXTENSION, Order, Subject, has_listed_ca};
use super::{ClusterKeys, DAY, KeysError, OPERATOR, has_left, is_valid_for, time_with_left};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{
    self, BACKDATE, Certificate, IssueError, PersonGrant, PrivateKey, PublicKey, Validity,
};
use paxos_ssh_interface::transport::pki::checks::check_signature;
use paxos_ssh_interface::transport::pki::identity::{self, ListedKey};
use paxos_ssh_interface::transport::pki::revoked_names::EPOCH_EXTENSION;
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

/// The contents of a name's newest certificate.
pub struct Terms {
    pub grant: PersonGrant,
    pub lifetime: Duration,
    /// The certified key, unless it is revoked, or only a CA that was replaced has certified it.
    pub key: Option<PublicKey>,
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

    /// Returns whether the record has a certificate for this person.
    pub fn has_person(&self, name: &str) -> Result<bool, KeysError> {
        Ok(self.newest_certificate(name)?.is_some())
    }

    /// Returns the certificate that decides the key, the permissions and the lifetime of `name`.
    pub(crate) fn newest_certificate(&self, name: &str) -> Result<Option<Certificate>, KeysError> {
        // Each copy of the keys directory may have its own key for the operator.
        if name == OPERATOR {
            return self.handed_out(name);
        }
        Ok(self.record()?.newest(&self.bundle, &Subject::User(name.to_owned())).cloned())
    }

    /// Like [`ClusterKeys::newest_certificate`], but treats an unreadable record as empty.
    pub(crate) fn last_certificate(&self, name: &str) -> Option<Certificate> {
        self.newest_certificate(name).ok().flatten()
    }

    /// Reads the certificate of `name` in `people/`. The name must be valid.
    pub(crate) fn handed_out(&self, name: &str) -> Result<Option<Certificate>, KeysError> {
        read_certificate(&self.person_path(name, CERTIFICATE))
    }

    /// Returns what `name` has now, or `None` if the name is new or has been revoked.
    pub fn terms_of(&self, name: &str) -> Result<Option<Terms>, KeysError> {
        let newest = self.newest_certificate(name)?.filter(|it| !self.revokes_holder(it));
        Ok(newest.and_then(|it| {
            let is_listed = has_listed_ca(&self.bundle, CaRole::Operator, &it);
            let key = Some(PublicKey::from(it.public_key().clone()));
            let key = key.filter(|key| is_listed && !self.revokes(key));
            Some(Terms { grant: self.grant_of(&it)?, lifetime: chosen_lifetime(&it), key })
        }))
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
        let certificate = self.newest_certificate(name)?;
        Ok(certificate.and_then(|one| time_with_left(&one, left_when_due(name, &one))))
    }

    /// Returns the users whose certificates may be signed again without being named, each with
    /// the newest certificate. That certificate must be valid, and this copy must have handed out
    /// one for the same key with at least its permissions. Anything else in the record may have
    /// been signed with a stolen CA key.
    pub(crate) fn valid_people(
        &self,
        now: SystemTime,
    ) -> Result<Vec<(String, Certificate)>, KeysError> {
        let mut valid = Vec::new();
        for path in list(&self.directory.join("people"))? {
            let name = path.file_name().and_then(|name| name.to_str());
            let Some(name) = name.and_then(|name| name.strip_suffix(CERTIFICATE)) else { continue };
            let Some((own, newest)) = read_certificate(&path)?.zip(self.newest_certificate(name)?)
            else {
                continue;
            };
            let grants = self.grant_of(&own).zip(self.grant_of(&newest));
            if own.public_key() == newest.public_key()
                && grants.is_some_and(|(own, newest)| own.covers(&newest))
                && has_left(&newest, now, Duration::ZERO)
                && self.is_trusted(CaRole::Operator, &newest)
            {
                valid.push((name.to_owned(), newest));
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
    pub fn has_private_key(&self, name: &str, key: &PublicKey) -> bool {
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

    /// Returns a person's newest certificate, for renewing it. Fails if it is missing or revoked.
    /// Its CA may have been replaced.
    fn renewable_certificate(&self, name: &str) -> Result<Certificate, KeysError> {
        let newest = self.newest_certificate(name)?;
        let newest = newest.ok_or_else(|| KeysError::NotIssued(name.to_owned()))?;
        let role = CaRole::Operator;
        let signer = PublicKey::from(newest.signature_key().clone());
        let is_genuine = (has_listed_ca(&self.bundle, role, &newest) || self.revokes(&signer))
            && check_signature(&newest, [&signer].into_iter(), role.name(), "").is_ok();
        if !is_genuine || self.revocation(role, &newest).is_some() {
            return Err(KeysError::Rejected(name.to_owned()));
        }
        Ok(newest)
    }

    /// Returns a person's newest certificate, for handing it out. Fails if it is missing, revoked
    /// or from a CA that has been replaced.
    pub(crate) fn deliverable_certificate(&self, name: &str) -> Result<Certificate, KeysError> {
        let newest = self.renewable_certificate(name)?;
        if !has_listed_ca(&self.bundle, CaRole::Operator, &newest) {
            return Err(KeysError::CaReplaced(name.to_owned()));
        }
        Ok(newest)
    }

    /// Returns whether a person's next certificate needs a new key pair, because the key that this
    /// directory generated is revoked.
    ///
    /// The key also counts as revoked if all its certificates were revoked by name. That revocation
    /// may have been signed in another copy of the keys directory, which did not know the key and
    /// so could not revoke it. This rule does not apply to a key in `plain_keys`, which logs in
    /// without a certificate.
    pub fn must_replace_key(&self, name: &str, plain_keys: &[ListedKey]) -> bool {
        let Some(key) = self.generated_key(name) else { return false };
        let record = self.record().unwrap_or_default();
        let own =
            Vec::from_iter(record.of_user(name).filter(|it| it.public_key() == key.key_data()));
        let is_name_revoked = !own.is_empty() && own.iter().all(|it| self.revokes_holder(it));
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
        let previous = self.keys.newest_certificate(name)?;
        let previous = previous.filter(|it| bundle.revokes_holder(it).is_none());
        let order = match Order::chosen(now, previous.as_ref()) {
            // Each copy uses its own certificate of the operator, and needs that to recover from a
            // theft. A forged one must therefore not block it.
            None if name == OPERATOR => Order::chosen(now, None),
            order => order,
        };
        let order = order.ok_or_else(|| KeysError::Forged(name.clone()))?;
        let validity = Validity::starting(now, lifetime);
        let signed = self.sign_person(bundle, grant, &subject, validity, order)?;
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
        order: Order,
    ) -> Result<Certificate, KeysError> {
        let name = &grant.name;
        let cluster = &self.keys.bundle.cluster;
        let signer = self.ca(CaRole::Operator)?;
        let serial = new_serial();
        let mut extensions = vec![(ORDER_EXTENSION, order.to_string())];
        extensions.extend(bundle.revocation_stamps(name).map(|stamps| (EPOCH_EXTENSION, stamps)));
        let signed = certify::person_certificate_with(
            extensions, &signer, subject, grant, cluster, serial, validity,
        )?;
        self.archive(&signed)?;
        self.hand_out(name, &signed)?;
        Ok(signed)
    }

    /// Saves a person's certificate and its public key in `people/`.
    pub(crate) fn hand_out(&self, name: &str, certificate: &Certificate) -> Result<(), KeysError> {
        let key = PublicKey::from(certificate.public_key().clone());
        self.ensure_file(&format!("people/{name}.pub"), &certify::public_line(&key))?;
        let line = certify::certificate_line(certificate);
        self.ensure_file(&format!("people/{name}{CERTIFICATE}"), &line)
    }

    /// Renews a certificate that is due, expired or not from the current CA, keeping its
    /// permissions and lifetime. Returns whether it was renewed. Fails if the certificate is
    /// missing or revoked, or from a CA that has been replaced, and so may have been stolen.
    pub(crate) fn renew_person_if_due(
        &self,
        name: &str,
        now: SystemTime,
    ) -> Result<bool, KeysError> {
        let old = self.keys.deliverable_certificate(name)?;
        if !is_valid_for(&old, now, left_when_due(name, &old)) {
            self.sign_again(name, &old, renewed(&old, now))?;
        } else if !self.keys.is_from_current_ca(CaRole::Operator, &old) {
            self.sign_again(name, &old, same_dates(&old, now))?;
        } else {
            self.hand_out(name, &old)?;
            return Ok(false);
        }
        Ok(true)
    }

    /// Signs a person's certificate again if its CA has been replaced. Only an operator who has
    /// checked the certificate may ask for this. Fails if it is missing or revoked.
    pub(crate) fn recertify_person(&self, name: &str, now: SystemTime) -> Result<(), KeysError> {
        let old = self.keys.renewable_certificate(name)?;
        if has_listed_ca(&self.keys.bundle, CaRole::Operator, &old) {
            return Ok(());
        }
        self.sign_again(name, &old, renewed(&old, now))
    }

    /// Renews a certificate with a new `lifetime`. Fails if it is missing or revoked.
    pub(crate) fn renew_person(&self, name: &str, lifetime: Duration) -> Result<(), KeysError> {
        let old = self.keys.renewable_certificate(name)?;
        self.sign_again(name, &old, Validity::starting(SystemTime::now(), lifetime))
    }

    /// Gives the users in `people/` certificates from the current CA, and returns the names of
    /// those who had none. Revoked and expired certificates are skipped.
    pub(crate) fn recertify_people(&self, now: SystemTime) -> Result<Vec<String>, KeysError> {
        let is_current = |it: &Certificate| self.keys.is_from_current_ca(CaRole::Operator, it);
        let mut names = Vec::new();
        if self.keys.is_rotating_all() {
            return Ok(names);
        }
        for (name, newest) in self.keys.valid_people(now)? {
            if !is_current(&newest) {
                self.sign_again(&name, &newest, same_dates(&newest, now))?;
            } else if self.keys.handed_out(&name)?.is_some_and(|it| is_current(&it)) {
                continue;
            } else {
                self.hand_out(&name, &newest)?;
            }
            names.push(name);
        }
        Ok(names)
    }

    /// Renews the certificates of the users in `people/`, and returns the names. Revoked and
    /// expired certificates are skipped, and so are the names in `except`.
    pub(crate) fn renew_people(
        &self,
        except: &[String],
        now: SystemTime,
    ) -> Result<Vec<String>, KeysError> {
        let mut people = self.keys.valid_people(now)?;
        people.retain(|(name, _)| !except.contains(name));
        for (name, old) in &people {
            self.sign_again(name, old, renewed(old, now))?;
        }
        Ok(people.into_iter().map(|(name, _)| name).collect())
    }

    /// Signs a certificate with the same key, permissions and restrictions as `old`.
    fn sign_again(&self, name: &str, old: &Certificate, valid: Validity) -> Result<(), KeysError> {
        let grant = self.keys.grant_of(old).filter(|grant| grant.name == name);
        let grant = grant.ok_or_else(|| KeysError::NotIssued(name.to_owned()))?;
        let subject = PublicKey::from(old.public_key().clone());
        self.sign_person(&self.keys.bundle, &grant, &subject, valid, Order::renewed(old)).map(drop)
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
    Validity::starting(now, chosen_lifetime(old))
}

/// Returns the lifetime that was asked for, which does not include the backdating.
fn chosen_lifetime(certificate: &Certificate) -> Duration {
    lifetime_of(certificate).saturating_sub(BACKDATE).clamp(Duration::from_secs(1), LIFETIME_MAX)
}

/// Returns the validity period of `old`. The start is kept too, because a later renewal derives the
/// lifetime from the two dates.
fn same_dates(old: &Certificate, now: SystemTime) -> Validity {
    let since_1970 = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let left = Duration::from_secs(old.valid_before()).saturating_sub(since_1970);
    let after = Duration::from_secs(old.valid_after()).min(since_1970);
    Validity { after: UNIX_EPOCH + after, before: now + left.min(LIFETIME_MAX) }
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
