//! Revokes a user's earlier certificates when the user gets fewer permissions than before.
//!
//! A *name* is a person, application or sidecar to which certificates are issued.
//!
//! To *narrow* a name is to issue it a certificate with fewer permissions. The earlier certificates
//! would still grant the old permissions, so the name is revoked at the same time. That revocation
//! covers all earlier certificates, whichever copy of the keys directory issued them, but not the
//! new certificate. The holder keeps their key.

use super::issued::{RevocationCause, Revoked};
use super::people::IssuedPerson;
use super::record::is_accepted;
use super::{ClusterKeys, Issuer, KeysError};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{Certificate, PersonGrant};
use paxos_ssh_interface::transport::pki::revoked_names::RevokedName;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use std::time::{Duration, SystemTime};

/// The reason that is recorded for the revocation.
pub const REASON: &str = "its permissions were narrowed";

impl ClusterKeys {
    /// Returns whether a revocation of the certificate's name covers the certificate.
    pub(crate) fn revokes_holder(&self, certificate: &Certificate) -> bool {
        self.bundle.revokes_holder(certificate).is_some()
    }

    /// Checks whether issuing `grant` would take a permission away from its holder. If so, returns
    /// an earlier, unrevoked certificate that has such a permission.
    ///
    /// Expired certificates count too, because a renewal job may still be renewing them.
    pub fn narrowed_by(&self, grant: &PersonGrant) -> Result<Option<Certificate>, KeysError> {
        let record = self.record()?;
        let newest = self.last_certificate(&grant.name).filter(|it| !self.revokes_holder(it));
        let all = record.of_user(&grant.name);
        let accepted = all.filter(|it| is_accepted(&self.bundle, CaRole::Operator, it));
        let is_wider = |it: &&Certificate| self.grant_of(it).is_none_or(|old| !grant.covers(&old));
        Ok(newest.iter().chain(accepted).find(is_wider).cloned())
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
        let cause = RevocationCause::of_request(REASON, request);
        self.record_revocations(&revoked, &revoked.revocations, cause, now)?;
        self.adopt(&signed)?;
        Ok(issued)
    }

    /// Records that the command `request` takes over the delivery of the revocation `line`, which
    /// an earlier command has signed.
    pub fn resume_narrowing(&self, line: Revocation, request: &str) -> Result<(), KeysError> {
        let revoked =
            Revoked { revocations: vec![line], changed: false, epoch: self.keys.bundle.epoch };
        let cause = RevocationCause::of_request(REASON, Some(request));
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
                let narrows = issuer.keys.narrowed_by(&wanted).unwrap().is_some();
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
    fn an_expired_certificate_counts_until_it_is_revoked() {
        let (_folder, mut issuer, now) = new_keys();
        issuer.issue(&grant("admin"), DAY, None, now - 9 * DAY).unwrap();
        issuer.issue(&grant("read"), DAY, None, now).unwrap();
        assert!(issuer.keys.narrowed_by(&grant("read")).unwrap().is_some());
        issuer.issue_narrower(&grant("read"), DAY, None, None).unwrap();
        assert!(issuer.keys.narrowed_by(&grant("read")).unwrap().is_none());
    }
}
