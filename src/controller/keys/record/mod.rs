//! The *record*: the set of certificates that any copy of the keys directory has signed. Who has
//! access follows from the record and the trust bundle alone, so all copies come to the same
//! result. This module does no I/O.
//!
//! Records merge by union. A certificate from a host is accepted only if a CA of the current bundle
//! has signed it. A compromised host can therefore withhold a certificate or repeat an old one, and
//! neither changes which certificate of a name is the newest.

#[cfg(test)]
mod tests;

use paxos_ssh_interface::command::show::access::SIDECAR_PREFIX;
use paxos_ssh_interface::transport::pki::bundle::{CaRole, fingerprint};
use paxos_ssh_interface::transport::pki::certify::{BACKDATE, Certificate};
use paxos_ssh_interface::transport::pki::checks::check_signature;
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::has_left;

/// The certificate extension that holds an [`Order`]. Nodes and OpenSSH ignore it.
pub(super) const ORDER_EXTENSION: &str = "issue-order@paxos";

/// Whom a certificate identifies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Subject {
    /// The node with this name, as a server.
    Host(String),
    /// The node with this ID, when it logs in to another node.
    Peer(u64),
    /// The person, application or sidecar with this name.
    User(String),
}

impl Subject {
    /// Returns `None` for a certificate that identifies no node or user of `cluster`.
    fn of(certificate: &Certificate, cluster: &str) -> Option<Subject> {
        let principals = || certificate.valid_principals().iter();
        if certificate.cert_type().is_host() {
            let suffix = identity::host_principal("", cluster);
            return Some(Subject::Host(principals().next()?.strip_suffix(&suffix)?.to_owned()));
        }
        let person = identity::person_principal("", cluster);
        if let Some(name) = principals().find_map(|it| it.strip_prefix(&person)) {
            return identity::is_person_name(name).then(|| Subject::User(name.to_owned()));
        }
        let id = principals().next()?.strip_prefix(&format!("node:{cluster}:"))?;
        Some(Subject::Peer(id.parse().ok()?))
    }

    /// Returns the role of the CA that certifies this subject.
    pub(crate) fn role(&self) -> CaRole {
        match self {
            Subject::Host(_) => CaRole::Host,
            Subject::Peer(_) => CaRole::Peer,
            Subject::User(_) => CaRole::Operator,
        }
    }

    pub(crate) fn user(&self) -> Option<&str> {
        match self {
            Subject::User(name) => Some(name),
            Subject::Host(_) | Subject::Peer(_) => None,
        }
    }
}

/// A certificate's position among the certificates of its name.
///
/// The validity dates cannot provide this. A job that has not seen an operator's change yet would
/// undo that change, simply by renewing the previous certificate later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Order {
    /// When an operator chose the key, the permissions and the lifetime, in milliseconds since
    /// 1970. A renewal keeps this value.
    chosen_at: u64,
    /// How often the certificate has been signed again since then.
    renewals: u64,
}

impl Order {
    /// A certificate without the extension counts as chosen in the second in which it was signed.
    pub(crate) fn of(certificate: &Certificate) -> Order {
        let parse = |text: &String| {
            let (chosen_at, renewals) = text.split_once('-')?;
            Some(Order { chosen_at: chosen_at.parse().ok()?, renewals: renewals.parse().ok()? })
        };
        certificate.extensions().get(ORDER_EXTENSION).and_then(parse).unwrap_or_else(|| {
            let signed = certificate.valid_after().saturating_add(BACKDATE.as_secs());
            Order { chosen_at: signed.saturating_mul(1000).saturating_add(999), renewals: 0 }
        })
    }

    /// Returns the position of a new choice. It follows `previous` even if a clock is wrong.
    /// Returns `None` if `previous` claims the last position, which only a forgery does.
    pub(super) fn chosen(now: SystemTime, previous: Option<&Certificate>) -> Option<Order> {
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let earliest = previous.map_or(Some(0), |it| Order::of(it).chosen_at.checked_add(1))?;
        Some(Order { chosen_at: u64::try_from(now).unwrap_or_default().max(earliest), renewals: 0 })
    }

    /// Returns the position of a renewal of `previous`.
    pub(super) fn renewed(previous: &Certificate) -> Order {
        let order = Order::of(previous);
        Order { renewals: order.renewals.saturating_add(1), ..order }
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.chosen_at, self.renewals)
    }
}

/// Returns whether the bundle lists the CA that a certificate names as its signer.
pub(crate) fn has_listed_ca(bundle: &Bundle, role: CaRole, certificate: &Certificate) -> bool {
    bundle.ca_keys(role).any(|ca| ca.key_data() == certificate.signature_key())
}

/// Returns the entry that revokes the certificate or its key, if any.
pub(super) fn revocation<'a>(
    bundle: &'a Bundle,
    role: CaRole,
    certificate: &Certificate,
) -> Option<&'a Revocation> {
    let by_key = || bundle.revokes_key(&fingerprint(&certificate.public_key().clone().into()));
    bundle.revokes_certificate(role, certificate).or_else(by_key)
}

/// Returns the bundle entry which states that the sidecar with this `newest` certificate has been
/// removed. It revokes a key ID that no certificate has, so it means nothing to a node.
///
/// A removed sidecar may be installed again. One that was only revoked may not, because its host
/// may be compromised, and could then have a new key certified by deleting the old one.
pub(super) fn removal_of(newest: &Certificate) -> Revocation {
    Revocation::KeyId(format!("{}/removed", newest.key_id()))
}

/// Returns whether nodes accept a recorded certificate, apart from its dates.
pub(crate) fn is_accepted(bundle: &Bundle, role: CaRole, certificate: &Certificate) -> bool {
    has_listed_ca(bundle, role, certificate) && revocation(bundle, role, certificate).is_none()
}

/// Sorts the certificates of one subject from old to new.
fn rank(bundle: &Bundle, role: CaRole, certificate: &Certificate) -> impl Ord + use<> {
    let signer = bundle.ca_keys(role).next();
    (
        // A certificate that escapes the revocation of its name was signed after that revocation.
        bundle.revokes_holder(certificate).is_none(),
        Order::of(certificate),
        signer.is_some_and(|ca| ca.key_data() == certificate.signature_key()),
        certificate.valid_before(),
        certificate.serial(),
    )
}

/// Returns whether two certificates give the same key the same permissions and restrictions.
fn grant_the_same(one: &Certificate, other: &Certificate) -> bool {
    one.public_key() == other.public_key()
        && one.valid_principals() == other.valid_principals()
        && one.critical_options() == other.critical_options()
}

/// Returns a certificate in OpenSSH format, without the comment, which is not signed.
fn bare_line(certificate: &Certificate) -> Option<String> {
    let line = certificate.to_openssh().ok()?;
    Some(Vec::from_iter(line.split(' ').take(2)).join(" "))
}

/// A subject's certificates, by their random nonces.
type Certificates = BTreeMap<Vec<u8>, Certificate>;

/// A set of certificates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Record(BTreeMap<Subject, Certificates>);

impl Record {
    /// Adds a certificate from the keys directory, which is trusted. Its CA may have been replaced.
    pub(super) fn add(&mut self, cluster: &str, certificate: Certificate) {
        if let Some(subject) = Subject::of(&certificate, cluster) {
            let known = self.0.entry(subject).or_default();
            known.entry(certificate.nonce().to_vec()).or_insert(certificate);
        }
    }

    /// Adds the genuine certificates in `text`, which comes from a host and has one on each line.
    pub(crate) fn merge(&mut self, bundle: &Bundle, text: &str) {
        for line in text.lines() {
            let Ok(offered) = Certificate::from_openssh(line.trim()) else { continue };
            let Some(subject) = Subject::of(&offered, &bundle.cluster) else { continue };
            let is_known = self.0.get(&subject).is_some_and(|it| it.contains_key(offered.nonce()));
            let role = subject.role();
            if is_known
                || offered.key_id().contains(char::is_control)
                || check_signature(&offered, bundle.ca_keys(role), role.name(), "").is_err()
            {
                continue;
            }
            // Replace the host's comment with the one that `paxos-ctl` writes.
            let line = bare_line(&offered).map(|it| format!("{it} {}", offered.key_id()));
            if let Some(certificate) = line.and_then(|it| Certificate::from_openssh(&it).ok()) {
                self.add(&bundle.cluster, certificate);
            }
        }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&Subject, &Certificate)> {
        self.0.iter().flat_map(|(subject, all)| all.values().map(move |it| (subject, it)))
    }

    pub(crate) fn of(&self, subject: &Subject) -> impl Iterator<Item = &Certificate> + use<'_> {
        self.0.get(subject).into_iter().flat_map(BTreeMap::values)
    }

    pub(crate) fn of_user(&self, name: &str) -> impl Iterator<Item = &Certificate> + use<'_> {
        self.of(&Subject::User(name.to_owned()))
    }

    /// Returns the certificate that decides a subject's key, permissions and lifetime. It may be
    /// expired or revoked, or from a CA that has been replaced.
    pub(crate) fn newest(&self, bundle: &Bundle, subject: &Subject) -> Option<&Certificate> {
        self.of(subject).max_by_key(|it| rank(bundle, subject.role(), it))
    }

    /// Returns the certificates that show who has access: those that nodes accept, except any that
    /// a renewal has replaced. An expired certificate is included only if it is the newest.
    pub(crate) fn current(
        &self,
        bundle: &Bundle,
        now: SystemTime,
    ) -> Vec<(&Subject, &Certificate)> {
        let mut current = Vec::new();
        for (subject, all) in &self.0 {
            let role = subject.role();
            let mut accepted = Vec::from_iter(all.values());
            accepted.retain(|it| is_accepted(bundle, role, it));
            accepted.sort_by_cached_key(|it| rank(bundle, role, it));
            let mut shown: Vec<&Certificate> = Vec::new();
            for certificate in accepted.into_iter().rev() {
                let is_valid = |it: &Certificate| has_left(it, now, Duration::ZERO);
                let is_shown = if is_valid(certificate) {
                    !shown.iter().any(|it| is_valid(it) && grant_the_same(it, certificate))
                } else {
                    self.newest(bundle, subject) == Some(certificate)
                };
                shown.extend(is_shown.then_some(certificate));
            }
            current.extend(shown.into_iter().map(|it| (subject, it)));
        }
        current
    }

    /// Drops each expired certificate that the same CA has renewed. Returns their key IDs.
    pub(super) fn prune(&mut self, bundle: &Bundle, now: SystemTime) -> BTreeSet<String> {
        let mut dropped = BTreeSet::new();
        for (subject, all) in &mut self.0 {
            let rank = |it: &Certificate| rank(bundle, subject.role(), it);
            let is_renewed = |old: &Certificate| {
                all.values().any(|new| {
                    new.signature_key() == old.signature_key()
                        && grant_the_same(new, old)
                        && rank(new) > rank(old)
                })
            };
            let expired = all.iter().filter(|(_, it)| !has_left(it, now, Duration::ZERO));
            let renewed = expired.filter(|(_, it)| is_renewed(it));
            for nonce in Vec::from_iter(renewed.map(|(nonce, _)| nonce.clone())) {
                dropped.extend(all.remove(&nonce).map(|it| it.key_id().to_owned()));
            }
        }
        dropped
    }

    /// Returns the lines that the hosts must have. They need no certificate of a replaced CA, which
    /// no copy would accept from them. They need an expired certificate of a revoked name only if
    /// it belongs to a sidecar that was revoked but not removed.
    pub(crate) fn lines_for_hosts(mut self, bundle: &Bundle, now: SystemTime) -> Vec<String> {
        self.prune(bundle, now);
        let is_installed_sidecar = |subject: &Subject| {
            let is_removed = |newest| bundle.revocations.contains(&removal_of(newest));
            subject.user().is_some_and(|name| name.starts_with(SIDECAR_PREFIX))
                && !self.newest(bundle, subject).is_some_and(is_removed)
        };
        let needed = self.all().filter(|(subject, it)| {
            has_listed_ca(bundle, subject.role(), it)
                && (has_left(it, now, Duration::ZERO)
                    || bundle.revokes_holder(it).is_none()
                    || is_installed_sidecar(subject))
        });
        needed.filter_map(|(_, it)| bare_line(it)).collect()
    }
}
