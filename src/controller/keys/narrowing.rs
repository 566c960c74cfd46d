//! Revokes a user's earlier certificates when the user gets fewer permissions than before.
//!
//! A *name* is a person, application or sidecar to which certificates are issued. Each operator may
//! have a separate *copy* of the keys directory, so this copy may not know all certificates of a
//! name. Each node's host therefore keeps the certificate that `paxos-ctl keys issue` last signed
//! for the name, which is called a *record*.
//!
//! To *narrow* a name is to issue it a certificate with fewer permissions. The earlier certificates
//! would still grant the old permissions, so the name is revoked at the same time. That revocation
//! covers all earlier certificates, whichever copy issued them, but not the new certificate. The
//! holder keeps their key.

use super::files::read_certificate;
use super::issued::{RevocationCause, Revoked};
use super::people::{CERTIFICATE, IssuedPerson};
use super::{ClusterKeys, Issuer, KeysError, has_left};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{Certificate, PersonGrant, PublicKey};
use paxos_ssh_interface::transport::pki::identity::is_person_name;
use paxos_ssh_interface::transport::pki::revoked_names::RevokedName;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use paxos_ssh_interface::wire::error::Failure;
use std::time::{Duration, SystemTime};

/// The reason that is recorded for the revocation.
pub const REASON: &str = "its permissions were narrowed";

impl ClusterKeys {
    /// Returns the newest certificate of `name` in this directory, if it has a readable one.
    pub(crate) fn last_certificate(&self, name: &str) -> Option<Certificate> {
        if !is_person_name(name) {
            return None;
        }
        read_certificate(&self.person_path(name, CERTIFICATE)).ok().flatten()
    }

    /// Returns whether a revocation of the certificate's name covers the certificate.
    pub(crate) fn revokes_holder(&self, certificate: &Certificate) -> bool {
        self.bundle.revokes_holder(certificate).is_some()
    }

    /// Checks whether issuing `grant` would take a permission away from its holder. If so, returns
    /// an earlier, unrevoked certificate that has such a permission.
    ///
    /// The name's last certificate counts even if it has expired, because another copy of the
    /// directory may have renewed it. Expired certificates in `on_hosts`, the hosts' records, count
    /// too. This function verifies the records, so the caller need not.
    pub fn narrowed_by(
        &self,
        grant: &PersonGrant,
        on_hosts: &[Certificate],
        now: SystemTime,
    ) -> Result<Option<Certificate>, KeysError> {
        let is_wider = |certificate: &Certificate| {
            self.grant_of(certificate).is_some_and(|it| it.name == grant.name && !grant.covers(&it))
        };
        if let Some(last) = self.last_certificate(&grant.name)
            && is_wider(&last)
            && !self.revokes_holder(&last)
        {
            return Ok(Some(last));
        }
        let archive = self.certificates()?;
        let unexpired = archive.values().filter(|it| has_left(it, now, Duration::ZERO));
        let mut others = on_hosts.iter().chain(unexpired);
        Ok(others.find(|it| is_wider(it) && self.is_trusted(CaRole::Operator, it)).cloned())
    }

    /// Returns the newest revocation of `name` if it still has to be delivered: this directory has
    /// signed it to narrow the name, and one of the hosts' bundles (`on_hosts`) lacks it.
    pub fn undelivered_narrowing(
        &self,
        name: &str,
        on_hosts: &[Bundle],
    ) -> Result<Option<Revocation>, KeysError> {
        let Some(line) = self.bundle.revokes_name(name, None) else { return Ok(None) };
        let is_missing = on_hosts.iter().any(|bundle| !bundle.revocations.contains(line));
        let is_narrowing = self.reason_of(line)?.is_some_and(|reason| reason == REASON);
        Ok((is_missing && is_narrowing).then(|| line.clone()))
    }

    /// Returns the certificates of `name` among `on_hosts` that are genuine and not revoked.
    fn genuine<'a>(&self, name: &str, on_hosts: &'a [Certificate]) -> Vec<&'a Certificate> {
        let is_genuine = |it: &&Certificate| {
            self.grant_of(it).is_some_and(|grant| grant.name == name)
                && self.is_trusted(CaRole::Operator, it)
        };
        on_hosts.iter().filter(is_genuine).collect()
    }

    /// Returns the key to certify when `name` is narrowed. This is the key of the name's newest
    /// certificate, or the key of `wider` if there is none. `None` means that the key in this
    /// directory is certified, and generated if necessary.
    ///
    /// A compromised host can present an old certificate whose key has leaked. So a key that only
    /// the hosts know is refused if their records disagree or have expired.
    pub fn key_to_keep(
        &self,
        name: &str,
        wider: &Certificate,
        on_hosts: &[Certificate],
        now: SystemTime,
    ) -> Result<Option<PublicKey>, Failure> {
        let last = self.last_certificate(name).filter(|it| !self.revokes_holder(it));
        let records = self.genuine(name, on_hosts);
        // The local certificate comes last, so that it wins a tie.
        let candidates = records.iter().copied().chain(&last);
        let newest = candidates.max_by_key(|it| it.valid_after()).unwrap_or(wider);
        let key = PublicKey::from(newest.public_key().clone());
        if self.revokes(&key) || self.has_private_key(name, &key) {
            return Ok(None);
        }
        let has_same_key = |it: &Certificate| it.public_key() == newest.public_key();
        let is_local = records.is_empty() || last.as_ref().is_some_and(has_same_key);
        let is_agreed = records.iter().copied().all(has_same_key);
        if is_local || (is_agreed && has_left(newest, now, Duration::ZERO)) {
            return Ok(Some(key));
        }
        let message = format!(
            "cannot tell which key {name} uses, because the hosts' records of its certificate \
             disagree or have expired"
        );
        let hint = format!(
            "pass the public key with --public-key, or use the keys directory that issued {name}"
        );
        Err(Failure::usage(message, hint))
    }

    /// Checks whether another copy of the directory has changed the permissions of `name`, and kept
    /// the key. If so, returns that copy's certificate from `on_hosts`.
    pub(crate) fn successor<'a>(
        &self,
        name: &str,
        on_hosts: &'a [Certificate],
        now: SystemTime,
    ) -> Option<&'a Certificate> {
        let last = self.last_certificate(name)?;
        let ours = self.grant_of(&last)?;
        // A compromised host can present any old certificate, so only the newest record counts. A
        // record with more permissions must also be unexpired and at least as new as the local
        // certificate. Otherwise the host could restore permissions that were once removed without
        // a revocation.
        let newest = self.genuine(name, on_hosts).into_iter().max_by_key(|it| it.valid_after())?;
        let is_widened = !ours.covers(&self.grant_of(newest)?)
            && newest.valid_after() >= last.valid_after()
            && has_left(newest, now, Duration::ZERO);
        let is_changed = self.revokes_holder(&last) || is_widened;
        (is_changed && newest.public_key() == last.public_key()).then_some(newest)
    }
}

impl Issuer {
    /// Like [`Issuer::issue`], and also signs a trust bundle that revokes the name's earlier
    /// certificates. The caller must deliver that bundle. `request` identifies the command, as in
    /// [`RevocationCause`].
    pub fn issue_narrower(
        &mut self,
        grant: &PersonGrant,
        lifetime: Duration,
        public_line: Option<&str>,
        request: Option<&str>,
    ) -> Result<IssuedPerson, KeysError> {
        let now = SystemTime::now();
        let epoch = self.keys.bundle.epoch.saturating_add(1);
        let line = Revocation::Name(RevokedName::new(&grant.name, epoch));
        let signed = self.sign_next(|bundle| bundle.revocations.push(line.clone()))?;
        // The certificate is issued against a bundle that has the revocation, and so is exempt from
        // it.
        let mut next = self.keys.bundle.clone();
        next.revocations.push(line.clone());
        // Save the certificate before the bundle. A crash in the other order would leave a revoked
        // name without a certificate, which makes the next command replace the key.
        let issued = self.issue_after(&next, grant, lifetime, public_line, now)?;
        let revoked = Revoked { revocations: vec![line], changed: true, epoch };
        let cause = RevocationCause { reason: REASON, request };
        self.record_revocations(&revoked, &revoked.revocations, cause, now)?;
        self.adopt(&signed)?;
        Ok(issued)
    }

    /// Records that the command `request` takes over the delivery of the revocation `line`, which
    /// an earlier command has signed.
    pub fn resume_narrowing(&self, line: Revocation, request: &str) -> Result<(), KeysError> {
        let revoked =
            Revoked { revocations: vec![line], changed: false, epoch: self.keys.bundle.epoch };
        let cause = RevocationCause { reason: REASON, request: Some(request) };
        self.record_revocations(&revoked, &[], cause, SystemTime::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::DAY;
    use crate::keys::tests::new_keys;

    fn grant(role: &str) -> PersonGrant {
        let rights = role.parse().unwrap();
        PersonGrant { name: "bob".to_owned(), rights, source_addresses: None, force_command: None }
    }

    /// Tries every sequence of three of these permissions.
    #[test]
    fn no_valid_certificate_allows_more_than_the_last() {
        const ROLES: [&str; 3] = ["admin", "write:a/", "read"];
        for sequence in 0..ROLES.len().pow(3) {
            let (_folder, mut issuer, now) = new_keys();
            let mut certificates: Vec<Certificate> = Vec::new();
            for step in 0..3 {
                let wanted = grant(ROLES[sequence / ROLES.len().pow(step) % ROLES.len()]);
                let last = certificates.last().and_then(|it| issuer.keys.grant_of(it));
                let narrows = issuer.keys.narrowed_by(&wanted, &[], now).unwrap().is_some();
                assert_eq!(narrows, last.is_some_and(|it| !wanted.covers(&it)), "{sequence}");
                if narrows {
                    issuer.issue_narrower(&wanted, DAY, None, None).unwrap();
                } else {
                    issuer.issue(&wanted, DAY, None, now).unwrap();
                }
                let newest = issuer.keys.last_certificate("bob").unwrap();
                assert!(issuer.keys.is_trusted(CaRole::Operator, &newest), "{sequence}");
                for older in &certificates {
                    assert_eq!(older.public_key(), newest.public_key(), "{sequence}");
                    let is_covered = wanted.covers(&issuer.keys.grant_of(older).unwrap());
                    assert!(is_covered || issuer.keys.revokes_holder(older), "{sequence}");
                }
                certificates.push(newest);
            }
        }
    }

    #[test]
    fn an_expired_certificate_counts_only_if_it_is_the_last() {
        let (_folder, issuer, now) = new_keys();
        let narrows = || issuer.keys.narrowed_by(&grant("read"), &[], now).unwrap().is_some();
        issuer.issue(&grant("admin"), DAY, None, now - 9 * DAY).unwrap();
        assert!(narrows());
        issuer.issue(&grant("read"), DAY, None, now).unwrap();
        assert!(!narrows());
    }

    #[test]
    fn a_host_gains_nothing_by_presenting_an_old_or_foreign_certificate() {
        let (_folder, issuer, now) = new_keys();
        issuer.issue(&grant("admin"), 9 * DAY, None, now - DAY).unwrap();
        let old = [issuer.keys.last_certificate("bob").unwrap()];
        issuer.issue(&grant("read"), DAY, None, now).unwrap();
        assert_eq!(issuer.keys.successor("bob", &old, now), None);

        let (_other_folder, other, _) = new_keys();
        other.issue(&grant("read"), DAY, None, now).unwrap();
        assert_eq!(other.keys.narrowed_by(&grant("read"), &old, now).unwrap(), None);
    }
}
