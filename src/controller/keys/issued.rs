//! Lists and revokes certificates, using the records in the keys directory `keys/CLUSTER/`. Each
//! operator may have a separate copy of this directory.
//!
//! The certificates come from the [record](super::record). The oldest ones may have only a summary
//! line in the file `issued`. The file `revoked` has one line per revocation, with its reason.
//! `revoked` also has a line for each `keys revoke` command, so that an
//! interrupted command can be resumed without revoking twice.
//!
//! A line is written before its certificate or revocation is distributed. If a crash truncates the
//! line, nothing has been distributed yet, so readers can safely skip the line.
//!
//! Nodes never read these files. They receive only the *trust bundle*, which is the signed list of
//! CAs and revocations. The bundle's version number is called its *epoch*.

use super::files::{append, read_key, read_optional};
use super::issuer::{ISSUED, Issuer, RANDOM_SERIALS};
use super::nodes::NODE_KEY;
use super::record::{Order, has_listed_ca, removal_of};
use super::{ClusterKeys, DAY, KeysError};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PersonGrant, PublicKey};
use paxos_ssh_interface::transport::pki::diagnosis::Presented;
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::transport::pki::logins::is_company_user;
use paxos_ssh_interface::transport::pki::revoked_names::RevokedName;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_interface::transport::pki::trust_bundle::Revocation;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The file in the keys directory that records the reasons for revocations.
pub(crate) const REVOKED: &str = "revoked";

/// A certificate needs no revocation once it has been expired for this long. The delay allows for
/// nodes whose clocks are behind.
const EXPIRY_MARGIN: Duration = DAY;

/// The last second that RFC 3339 can write: the end of the year 9999.
pub const LAST_SECOND: u64 = 253_402_300_799;

/// A recorded certificate, with its status according to the trust bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    pub serial: u64,
    pub key_id: String,
    /// The role of the CA that signed it.
    pub role: CaRole,
    /// The person or application that owns the certificate. `None` for node certificates.
    pub person: Option<String>,
    /// Fingerprint of the key.
    pub key: String,
    pub(crate) valid_after: SystemTime,
    pub valid_before: SystemTime,
    /// The trust bundle entry that revokes the certificate, if any.
    pub revoked_by: Option<String>,
    /// The reason for the revocation, if one was given.
    pub reason: Option<String>,
    /// The permissions that the certificate grants. `None` for a node's certificate, or if the keys
    /// directory has no copy of the certificate.
    pub permissions: Option<Rights>,
    /// Whether the bundle still lists the CA that signed it, or `None` if that is unknown.
    is_ca_trusted: Option<bool>,
}

/// Whether nodes accept a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IssuedState {
    Valid,
    NotValidYet,
    Expired,
    Revoked,
    /// The CA that signed the certificate was removed from the bundle.
    CaDropped,
    /// A CA was rotated, and there is no record of which CA signed the certificate.
    CaUnknown,
}

impl Issued {
    pub fn state(&self, now: SystemTime) -> IssuedState {
        match self.is_ca_trusted {
            _ if self.revoked_by.is_some() => IssuedState::Revoked,
            _ if self.valid_before <= now => IssuedState::Expired,
            Some(false) => IssuedState::CaDropped,
            _ if self.valid_after > now => IssuedState::NotValidYet,
            None => IssuedState::CaUnknown,
            Some(true) => IssuedState::Valid,
        }
    }
}

/// The subject of a revocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// The certificate with this serial.
    Serial(u64),
    /// The certificate with this key ID, whichever copy of the keys directory issued it.
    KeyId(String),
    /// Every certificate of a person, or every key of a node.
    Name(String),
    /// Every key of the node with this name.
    Node(String),
    /// Every certificate of a person, who need not be known to this copy of the keys directory.
    Person(String),
    /// The key with this SHA-256 fingerprint.
    Fingerprint(String),
    /// A file with a certificate or a public key. Revoking a key invalidates all its certificates.
    File(PathBuf),
}

/// The result of a revocation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revoked {
    /// The trust bundle entries that revoke the target, including entries that already existed.
    pub revocations: Vec<Revocation>,
    /// Whether any entry was added.
    pub changed: bool,
    /// The bundle's epoch.
    pub epoch: u64,
}

impl Revoked {
    /// Returns the revocations in the trust bundle's text format.
    pub fn lines(&self) -> Vec<String> {
        self.revocations.iter().map(Revocation::to_string).collect()
    }
}

/// A line of [`REVOKED`].
#[derive(Debug, Serialize, Deserialize)]
struct RevocationRecord {
    at: String,
    /// The epoch of the first bundle with this revocation.
    epoch: u64,
    what: String,
    reason: String,
}

/// Why a revocation is made, and by which command.
#[derive(Debug, Clone, Copy)]
pub struct RevocationCause<'a> {
    pub reason: &'a str,
    /// Identifies a `keys revoke` command. It stays the same when the command is resumed.
    pub request: Option<&'a str>,
    /// Whether the target is a sidecar that is being removed, and so may be installed again.
    pub removes_sidecar: bool,
}

impl<'a> RevocationCause<'a> {
    /// The cause of a revocation that the command `request` signs.
    pub fn of_request(reason: &'a str, request: Option<&'a str>) -> Self {
        RevocationCause { reason, request, removes_sidecar: false }
    }

    pub(crate) fn of_sidecar_removal(reason: &'a str) -> Self {
        RevocationCause { reason, request: None, removes_sidecar: true }
    }
}

/// The reason with which a deployment revokes a sidecar that has left the inventory.
pub(crate) const SIDECAR_REMOVED: &str = "the sidecar was removed";

/// Returns a new value for [`RevocationCause::request`].
pub fn new_request() -> String {
    format!("request-{:x}", rand::random::<u64>())
}

impl<'a> From<&'a str> for RevocationCause<'a> {
    fn from(reason: &'a str) -> Self {
        RevocationCause::of_request(reason, None)
    }
}

/// A line of [`REVOKED`] that lists the trust bundle entries that one command asked for.
#[derive(Debug, Serialize, Deserialize)]
struct RevokeRequestRecord {
    request: String,
    lines: Vec<String>,
}

impl ClusterKeys {
    /// Returns all recorded certificates, oldest first.
    pub fn issued(&self) -> Result<Vec<Issued>, KeysError> {
        self.issued_where(|_| true)
    }

    /// Returns the certificates that show who has access, oldest first.
    pub fn issued_and_current(&self, now: SystemTime) -> Result<Vec<Issued>, KeysError> {
        let record = self.record()?;
        let recorded = BTreeSet::from_iter(record.all().map(|(_, it)| it.key_id()));
        let current = record.current(&self.bundle, now);
        let current = BTreeSet::from_iter(current.iter().map(|(_, it)| it.key_id()));
        let mut all = self.issued()?;
        all.retain(|it| match recorded.contains(&*it.key_id) {
            true => current.contains(&*it.key_id),
            false => it.revoked_by.is_none() && it.valid_before > now,
        });
        Ok(all)
    }

    /// Returns the certificates whose owner is wanted. The owner is `None` for a node.
    fn issued_where(
        &self,
        is_wanted: impl Fn(Option<&str>) -> bool,
    ) -> Result<Vec<Issued>, KeysError> {
        let revocations: Vec<RevocationRecord> = self.records()?;
        let record = self.record()?;
        let mut certificates = Vec::from_iter(record.all().filter(|(of, _)| is_wanted(of.user())));
        certificates.sort_by_cached_key(|(of, it)| (Order::of(it), of.role(), it.serial()));

        // Start with the certificates of which only a summary is left.
        let recorded = BTreeSet::from_iter(certificates.iter().map(|(_, it)| it.key_id()));
        let text = read_optional(&self.directory.join(ISSUED))?.unwrap_or_default();
        let mut all: Vec<Issued> = text.lines().filter_map(|line| self.issued_line(line)).collect();
        all.retain(|it| is_wanted(it.person.as_deref()) && !recorded.contains(&*it.key_id));
        // If a revocation is recorded for every epoch after the first, then no CA was ever rotated.
        let revoking: BTreeSet<u64> = revocations.iter().map(|it| it.epoch).collect();
        let was_never_rotated = (2..=self.bundle.epoch).all(|epoch| revoking.contains(&epoch));
        for issued in &mut all {
            issued.is_ca_trusted = was_never_rotated.then_some(true);
            let line = (self.bundle.revokes_issue(issued.role, issued.serial, &issued.key_id))
                .or_else(|| self.bundle.revokes_name(issued.person.as_deref()?, None))
                .or_else(|| self.bundle.revokes_key(&issued.key));
            issued.revoked_by = line.map(Revocation::to_string);
        }

        let time = |seconds: u64| UNIX_EPOCH + Duration::from_secs(seconds.min(LAST_SECOND));
        all.extend(certificates.into_iter().map(|(subject, it)| Issued {
            serial: it.serial(),
            key_id: it.key_id().to_owned(),
            role: subject.role(),
            person: subject.user().map(str::to_owned),
            key: certify::print(&it.public_key().clone().into()),
            valid_after: time(it.valid_after()),
            valid_before: time(it.valid_before()),
            revoked_by: self.revocation(subject.role(), it).map(Revocation::to_string),
            reason: None,
            permissions: self.grant_of(it).map(|grant| grant.rights),
            is_ca_trusted: Some(has_listed_ca(&self.bundle, subject.role(), it)),
        }));
        let reasons = BTreeMap::from_iter(revocations.iter().map(|it| (&it.what, &it.reason)));
        for issued in &mut all {
            let reason = issued.revoked_by.as_ref().and_then(|line| reasons.get(line));
            issued.reason = reason.filter(|it| !it.is_empty()).map(|it| it.to_string());
        }
        Ok(all)
    }

    /// Returns the name and permissions in a person's certificate, without verifying it.
    pub fn grant_of(&self, certificate: &Certificate) -> Option<PersonGrant> {
        PersonGrant::of(certificate, &self.bundle.cluster)
    }

    fn issued_to(&self, name: &str) -> Result<Vec<Issued>, KeysError> {
        self.issued_where(|owner| owner == Some(name))
    }

    /// Returns the lines of [`REVOKED`] that have the type `T`.
    fn records<T: DeserializeOwned>(&self) -> Result<Vec<T>, KeysError> {
        let text = read_optional(&self.directory.join(REVOKED))?.unwrap_or_default();
        Ok(text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
    }

    /// Returns the reason for which this copy of the keys directory has signed a revocation.
    pub(super) fn reason_of(&self, revocation: &Revocation) -> Result<Option<String>, KeysError> {
        let line = revocation.to_string();
        let records: Vec<RevocationRecord> = self.records()?;
        Ok(records.into_iter().rfind(|record| record.what == line).map(|record| record.reason))
    }

    /// Returns whether the sidecar with this `newest` certificate has been removed.
    pub(crate) fn is_removed(&self, newest: &Certificate) -> Result<bool, KeysError> {
        let Some(revocation) = self.revocation(CaRole::Operator, newest) else { return Ok(false) };
        // A keys directory of release 0.7.0 has only the reason.
        Ok(self.bundle.revocations.contains(&removal_of(newest))
            || self.reason_of(revocation)?.as_deref() == Some(SIDECAR_REMOVED))
    }

    /// Maps each epoch in which this copy of the keys directory has signed a revocation to one of
    /// the bundle entries that it added.
    pub(super) fn own_revocations(&self) -> Result<BTreeMap<u64, String>, KeysError> {
        Ok(self.records::<RevocationRecord>()?.into_iter().map(|it| (it.epoch, it.what)).collect())
    }

    /// Returns the revocations from an earlier attempt of the command `cause.request`. Returns
    /// `None` if there was no such attempt, or if the trust bundle lacks any of its revocations.
    pub(crate) fn signed_for(
        &self,
        cause: RevocationCause<'_>,
    ) -> Result<Option<Revoked>, KeysError> {
        let entry =
            |line: &String| self.bundle.revocations.iter().find(|it| it.to_string() == *line);
        // Collecting into an `Option` yields `None` if the bundle lacks one of a record's lines.
        let signed: Option<Vec<Revocation>> = (self.records::<RevokeRequestRecord>()?.iter().rev())
            .filter(|record| Some(record.request.as_str()) == cause.request)
            .find_map(|record| record.lines.iter().map(|line| entry(line).cloned()).collect());
        let Some(revocations) = signed else { return Ok(None) };
        let epoch = self.bundle.epoch;
        Ok(Some(Revoked { revocations, changed: false, epoch }))
    }

    fn issued_line(&self, line: &str) -> Option<Issued> {
        let [serial, key_id, key, after, before] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let serial: u64 = serial.parse().ok()?;
        let before: u64 = before.parse().ok()?;
        let cluster = &self.bundle.cluster;
        let person = key_id.strip_suffix(&format!("@{cluster}/{serial}"));
        // Infer the CA from the form of the key ID.
        let role = match (person, key_id.starts_with(&format!("node:{cluster}:"))) {
            (Some(_), _) => CaRole::Operator,
            (None, true) => CaRole::Peer,
            (None, false) => CaRole::Host,
        };
        Some(Issued {
            serial,
            key_id: key_id.to_owned(),
            role,
            person: person.map(str::to_owned),
            key: key.to_owned(),
            valid_after: UNIX_EPOCH.checked_add(Duration::from_secs(after.parse().ok()?))?,
            valid_before: UNIX_EPOCH.checked_add(Duration::from_secs(before))?,
            revoked_by: None,
            reason: None,
            permissions: None,
            is_ca_trusted: None,
        })
    }

    /// Returns whether `target` has a recorded certificate or key that the bundle does not revoke.
    pub(crate) fn would_change_bundle(
        &self,
        target: &Target,
        now: SystemTime,
    ) -> Result<bool, KeysError> {
        let wanted = self.revocations(target, now)?;
        Ok(wanted.iter().any(|line| !self.bundle.revocations.contains(line)))
    }

    /// Returns the person's name if `target` stands for all certificates of a person.
    pub(crate) fn person_in<'a>(&self, target: &'a Target) -> Result<Option<&'a str>, KeysError> {
        match target {
            Target::Person(name) if identity::is_person_name(name) => Ok(Some(name)),
            Target::Name(name) if !self.issued_to(name)?.is_empty() => {
                if !self.node_keys(name)?.is_empty() {
                    return Err(KeysError::Ambiguous(name.clone()));
                }
                Ok(Some(name))
            }
            _ => Ok(None),
        }
    }

    pub(super) fn node_key(&self, name: &str) -> Result<Option<PublicKey>, KeysError> {
        // Validate the name first, to prevent path traversal.
        if identity::is_person_name(name) {
            read_key(&self.node_path(name, NODE_KEY))
        } else {
            Ok(None)
        }
    }

    /// Returns the trust bundle entries that revoke the recorded certificates or keys of `target`.
    fn revocations(&self, target: &Target, now: SystemTime) -> Result<Vec<Revocation>, KeysError> {
        if let Some(name) = self.person_in(target)? {
            return self.revocations_of_person(name, now);
        }
        match target {
            Target::Serial(serial) => {
                let all = self.issued()?;
                let issued = all.iter().find(|issued| issued.serial == *serial);
                let issued =
                    issued.ok_or_else(|| KeysError::NotIssued(format!("serial {serial}")))?;
                Ok(vec![self.revocation_of_one(issued.role, *serial, &issued.key_id)])
            }
            Target::KeyId(key_id) => Ok(vec![Revocation::KeyId(key_id.clone())]),
            Target::Fingerprint(print) => Ok(vec![self.revocation_of_key(print.clone())?]),
            Target::Name(name) | Target::Node(name) => self.revocations_of_node(name),
            Target::Person(name) => Err(certify::IssueError::Name(name.clone()).into()),
            Target::File(path) => Ok(vec![self.revocation_of_file(path)?]),
        }
    }

    /// Returns the bundle entry that revokes a single certificate. If the bundle already has such
    /// an entry, that entry is returned.
    fn revocation_of_one(&self, role: CaRole, serial: u64, key_id: &str) -> Revocation {
        // Prefer the key ID (`NAME@CLUSTER/SERIAL`) if the serial may not be unique. Older releases
        // took serials from a counter, so two copies of the keys directory may have given the same
        // serial to different people. If the key ID does not have that form, as in a manually
        // signed certificate, use the serial anyway.
        let is_from_counter = serial < RANDOM_SERIALS.start
            && key_id.ends_with(&format!("/{serial}"))
            && !key_id.contains(char::is_whitespace);
        match self.bundle.revokes_issue(role, serial, key_id) {
            Some(existing) => existing.clone(),
            None if is_from_counter => Revocation::KeyId(key_id.to_owned()),
            None => Revocation::Serial(role, serial),
        }
    }

    fn revocation_of_file(&self, path: &Path) -> Result<Revocation, KeysError> {
        let malformed = |reason: String| KeysError::malformed(path, reason);
        let text = read_optional(path)?.ok_or_else(|| malformed("it is missing".to_owned()))?;
        let role_of = |key: &PublicKey| self.role_of(&certify::print(key));
        let key = match Presented::parse(&text).map_err(malformed)? {
            Presented::Key(key) => key,
            Presented::Certificate(it) => match role_of(&it.signature_key().clone().into()) {
                Some(role) => return Ok(self.revocation_of_one(role, it.serial(), it.key_id())),
                // The bundle cannot list serials from an external CA, so revoke the key instead.
                None if is_company_user(&it) => it.public_key().clone().into(),
                None => return Err(KeysError::NotIssued(format!("certificate {:?}", it.key_id()))),
            },
        };
        self.revocation_of_key(certify::print(&key))
    }

    fn revocation_of_key(&self, print: String) -> Result<Revocation, KeysError> {
        match self.role_of(&print) {
            Some(role) => Err(KeysError::RevokedCa { print, role }),
            None => Ok(Revocation::Fingerprint(print)),
        }
    }

    /// Returns the role of the cluster's CA that has this fingerprint.
    pub(super) fn role_of(&self, print: &str) -> Option<CaRole> {
        let ca = self.bundle.ca_keys.iter().find(|ca| certify::print(&ca.key) == print);
        // Bundles from older releases do not list the root key.
        let is_root = certify::print(self.root()) == print;
        ca.map(|ca| ca.role).or(is_root.then_some(CaRole::Root))
    }

    /// Returns the entries that revoke all keys of a node, and thereby all of its certificates. Of
    /// the keys that are already revoked, only the last one is included.
    fn revocations_of_node(&self, name: &str) -> Result<Vec<Revocation>, KeysError> {
        let mut keys = self.node_keys(name)?;
        let last = keys.pop().ok_or_else(|| KeysError::NotIssued(name.to_owned()))?;
        keys.retain(|key| !self.revokes(key));
        keys.push(last);
        keys.iter().map(|key| self.revocation_of_key(certify::print(key))).collect()
    }

    fn revocations_of_person(
        &self,
        name: &str,
        now: SystemTime,
    ) -> Result<Vec<Revocation>, KeysError> {
        let theirs = self.issued_to(name)?;
        let lines: Vec<Revocation> = (theirs.iter())
            .filter(|issued| issued.valid_before + EXPIRY_MARGIN > now)
            .map(|issued| self.revocation_of_one(issued.role, issued.serial, &issued.key_id))
            .collect();
        Ok(lines)
    }

    /// Returns whether a public key, given in OpenSSH format, is revoked.
    pub fn is_revoked(&self, public_line: &str) -> bool {
        let key = PublicKey::from_openssh(public_line.trim());
        key.is_ok_and(|key| self.revokes(&key))
    }
}

impl Issuer {
    /// Signs a new trust bundle that revokes `target`, unless it is already revoked. The caller
    /// must deliver the bundle to the nodes.
    pub(crate) fn revoke(
        &mut self,
        target: &Target,
        reason: &str,
        now: SystemTime,
    ) -> Result<Revoked, KeysError> {
        self.revoke_for(target, BTreeSet::new(), reason.into(), now)
    }

    /// Like [`Issuer::revoke`], and also revokes the keys with the fingerprints `prints`. If an
    /// interrupted command has already signed its revocation, resuming the command does not revoke
    /// certificates that were issued in the meantime.
    pub(crate) fn revoke_for(
        &mut self,
        target: &Target,
        mut prints: BTreeSet<String>,
        cause: RevocationCause<'_>,
        now: SystemTime,
    ) -> Result<Revoked, KeysError> {
        if let Some(earlier) = self.keys.signed_for(cause)? {
            return Ok(earlier);
        }
        let mut wanted = self.keys.revocations(target, now)?;
        if let Some(name) = self.keys.person_in(target)? {
            // This entry also covers certificates from other copies of the keys directory. Add it
            // even if the name was revoked before, because they may have issued more since then.
            let epoch = self.keys.bundle.epoch.saturating_add(1);
            wanted.push(Revocation::Name(RevokedName::new(name, epoch)));
            if cause.removes_sidecar {
                wanted.extend(self.keys.newest_certificate(name)?.as_ref().map(removal_of));
            }
        }

        // Also revoke the key that this directory has generated for the person. Otherwise the next
        // certificate would be for the same key, which may have leaked. A key that the inventory
        // lists as a plain key is exempt, because another name may use it.
        let generated = self.keys.person_in(target)?.and_then(|name| self.keys.generated_key(name));
        let is_plain =
            |key: &PublicKey| self.plain_keys.iter().any(|it| it.key.key_data() == key.key_data());
        let generated = generated.filter(|key| !is_plain(key));
        prints.extend(generated.map(|key| certify::print(&key)));
        // The cluster's own CAs are never revoked here. They must be rotated instead.
        prints.retain(|print| self.keys.role_of(print).is_none());
        let keys = prints.into_iter().map(Revocation::Fingerprint);
        wanted.extend(Vec::from_iter(keys.filter(|line| !wanted.contains(line))));

        let known = &self.keys.bundle.revocations;
        let new: Vec<_> = wanted.iter().filter(|line| !known.contains(line)).cloned().collect();
        let changed = !new.is_empty();
        let sign = || self.sign_next(|bundle| bundle.revocations.extend_from_slice(&new));
        let signed = changed.then(sign).transpose()?;
        let epoch = if changed { self.keys.bundle.epoch + 1 } else { self.keys.bundle.epoch };
        let revoked = Revoked { revocations: wanted, changed, epoch };
        self.record_revocations(&revoked, &new, cause, now)?;
        if let Some(signed) = signed {
            self.adopt(&signed)?;
        }
        Ok(revoked)
    }

    /// Records the command that asked for `revoked`, and the reason for its `new` entries. Call
    /// this before saving the bundle, so that a crash cannot lose the records.
    pub(super) fn record_revocations(
        &self,
        revoked: &Revoked,
        new: &[Revocation],
        cause: RevocationCause<'_>,
        now: SystemTime,
    ) -> Result<(), KeysError> {
        for line in new {
            self.record(&RevocationRecord {
                at: humantime::format_rfc3339_seconds(now).to_string(),
                epoch: revoked.epoch,
                what: line.to_string(),
                reason: cause.reason.into(),
            })?;
        }
        let Some(request) = cause.request else { return Ok(()) };
        self.record(&RevokeRequestRecord { request: request.to_owned(), lines: revoked.lines() })
    }

    /// Appends a line to [`REVOKED`].
    fn record(&self, record: &impl Serialize) -> Result<(), KeysError> {
        let path = self.keys.directory.join(REVOKED);
        let line = serde_json::to_string(record).map_err(std::io::Error::other);
        // Start with a line break, in case a crash left the file's last line unterminated.
        append(&path, &format!("\n{}\n", line.map_err(KeysError::file("write", &path))?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::tests::{issue, key_line, new_keys};
    use paxos_ssh_core::paxos::ballot::NodeId;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn what_was_issued_is_listed_with_what_revokes_it() {
        let (folder, mut issuer, now) = new_keys();
        issuer.ensure_node("n1", NodeId(1), &key_line(), now).unwrap();
        let old = issue(&issuer, "alice", HOUR, now - 3 * DAY);
        let one = issue(&issuer, "alice", HOUR, now);
        let two = issue(&issuer, "alice", 8 * HOUR, now);
        let bob = issue(&issuer, "bob", HOUR, now);
        let issued = issuer.keys().issued().unwrap();
        let roles: Vec<&str> = issued.iter().map(|issued| issued.role.name()).collect();
        assert_eq!(roles, ["operator", "operator", "operator", "operator", "host", "peer"]);
        assert_eq!(issued[0].person.as_deref(), Some("alice"));

        let target = Target::Name("alice".to_owned());
        let revoked = issuer.revoke(&target, "laptop lost", now).unwrap();
        let key = format!("key {}", issued[0].key);
        let name = revoked.lines()[2].clone();
        assert!(name.starts_with("name alice before-epoch 2-"), "{name}");
        let lines = [format!("serial operator {one}"), format!("serial operator {two}"), name, key];
        assert_eq!((revoked.lines(), revoked.changed, revoked.epoch), (lines.to_vec(), true, 2));
        let again = issuer.revoke(&Target::Serial(one), "", now).unwrap();
        assert_eq!((again.changed, again.epoch), (false, 2), "twice is fine");
        let reopened = ClusterKeys::open_existing(folder.path(), "c").unwrap();
        assert_eq!(reopened.trust_bundle().epoch, 2);
        let find = |serial| {
            let issued = reopened.issued().unwrap().into_iter().find(|i| i.serial == serial);
            let issued = issued.unwrap();
            (issued.revoked_by, issued.reason)
        };
        assert_eq!(find(one), (Some(lines[0].clone()), Some("laptop lost".to_owned())));
        assert_eq!(find(bob), (None, None));
        assert!(lines[2..].contains(&find(old).0.unwrap()));

        let by_serial = issuer.revoke(&Target::Serial(bob), "", now).unwrap();
        assert_eq!(
            (by_serial.lines(), by_serial.epoch),
            (vec![format!("serial operator {bob}")], 3)
        );
        let serial = issued[4].serial;
        let host = issuer.revoke(&Target::Serial(serial), "", now).unwrap();
        assert_eq!(
            host.lines(),
            [format!("serial host {serial}")],
            "the role is known by the serial"
        );
    }

    #[test]
    fn what_was_never_issued_cannot_be_revoked_and_changes_nothing() {
        let (folder, mut issuer, now) = new_keys();
        issuer.ensure_node("n1", NodeId(1), &key_line(), now).unwrap();
        let serial = issue(&issuer, "n1", HOUR, now);
        let name = |name: &str| Target::Name(name.to_owned());
        let mut refused = |target| issuer.revoke(&target, "", now).unwrap_err();
        assert!(matches!(refused(name("mallory")), KeysError::NotIssued(_)));
        assert!(matches!(refused(name("../..")), KeysError::NotIssued(_)));
        assert!(matches!(refused(Target::Serial(99)), KeysError::NotIssued(_)));
        assert!(matches!(refused(name("n1")), KeysError::Ambiguous(_)));
        let file = folder.path().join("nothing");
        assert!(matches!(refused(Target::File(file)), KeysError::Malformed { .. }));
        assert_eq!(issuer.keys().trust_bundle().epoch, 1);
        std::fs::remove_file(folder.path().join("root")).unwrap();
        let error = issuer.revoke(&Target::Serial(serial), "", now).unwrap_err();
        assert!(matches!(error, KeysError::NoSigner { .. }), "{error}");
        assert_eq!(issuer.keys().trust_bundle().epoch, 1);
    }

    #[test]
    fn a_revoked_key_is_not_certified_and_a_generated_one_is_replaced() {
        let (folder, mut issuer, now) = new_keys();
        let line = key_line();
        issuer.ensure_node("n1", NodeId(1), &line, now).unwrap();
        let node = issuer.revoke(&Target::Name("n1".to_owned()), "", now).unwrap();
        assert!(node.lines()[0].starts_with("key SHA256:"), "{:?}", node.lines());
        assert!(!issuer.keys().node_is_current("n1", NodeId(1), &line, now).unwrap());
        let error = issuer.ensure_node("n1", NodeId(1), &line, now).unwrap_err();
        assert!(matches!(error, KeysError::RevokedKey { .. }), "{error}");
        assert!(issuer.ensure_node("n1", NodeId(1), &key_line(), now).unwrap());

        issuer.ensure_operator(now).unwrap();
        let path = folder.path().join("people/operator.pub");
        let before = std::fs::read_to_string(&path).unwrap();
        issuer.revoke(&Target::File(path.clone()), "", now).unwrap();
        assert!(issuer.ensure_operator(now).unwrap(), "it is replaced");
        assert_ne!(std::fs::read_to_string(&path).unwrap(), before);
        let certificate = folder.path().join("people/operator-cert.pub");
        let one = issuer.revoke(&Target::File(certificate), "", now).unwrap();
        assert!(one.lines()[0].starts_with("serial operator "), "{:?}", one.lines());
        let name = "eve".to_owned();
        let permissions = Rights::default();
        let grant =
            PersonGrant { name, rights: permissions, source_addresses: None, force_command: None };
        let refused = issuer.issue(&grant, HOUR, Some(&before), now).unwrap_err();
        assert!(matches!(refused, KeysError::RevokedKey { .. }), "{refused}");
    }

    #[test]
    fn a_ca_is_replaced_and_not_revoked() {
        let (folder, mut issuer, now) = new_keys();
        let role = CaRole::Peer;
        let file = Target::File(folder.path().join("peer-authority.pub"));
        let refused = issuer.revoke(&file, "", now).unwrap_err();
        assert!(refused.to_string().contains("keys rotate --ca peer"), "{refused}");
        assert_eq!(issuer.keys().trust_bundle().epoch, 1);
        std::fs::copy(folder.path().join("peer-authority.pub"), folder.path().join("old.pub"))
            .unwrap();
        issuer.begin_rotation(role).unwrap();
        issuer.switch(role).unwrap();
        let old = Target::File(folder.path().join("old.pub"));
        assert!(issuer.revoke(&old, "", now).is_err(), "it is still trusted");
        issuer.drop_ca(role).unwrap();
        issuer.settle(role).unwrap();
        assert!(!issuer.revoke(&old, "", now).unwrap().changed, "dropping has revoked it");
    }

    #[test]
    fn a_serial_from_the_counter_is_revoked_only_for_its_owner() {
        for target in [Target::Serial(5), Target::Name("dave".to_owned())] {
            let (folder, mut issuer, now) = new_keys();
            append(&folder.path().join(ISSUED), "5 dave@c/5 SHA256:x 0 99999999999\n").unwrap();
            assert_eq!(issuer.keys().issued().unwrap()[0].state(now), IssuedState::Valid);
            assert_eq!(issuer.revoke(&target, "", now).unwrap().lines()[0], "key-id dave@c/5");
            assert!(RANDOM_SERIALS.contains(&issue(&issuer, "carol", HOUR, now)));
        }
    }

    /// Tries every sequence of four steps, each of which issues a certificate or revokes the name.
    #[test]
    fn revoking_a_name_covers_exactly_the_earlier_certificates() {
        let target = Target::Person("alice".to_owned());
        for sequence in 0..16_u32 {
            let (folder, mut issuer, now) = new_keys();
            let mut certificates = Vec::new();
            let mut revoked = 0;
            for step in 0..4_u32 {
                if sequence & (1 << step) == 0 {
                    // Simulate another copy of the keys directory: its clock is behind, and the
                    // certificate is missing from our records.
                    issue(&issuer, "alice", DAY, now - HOUR * step);
                    std::fs::remove_file(folder.path().join(ISSUED)).unwrap();
                    certificates.push(issuer.keys().person("alice").unwrap().1);
                } else {
                    issuer.revoke(&target, "", now).unwrap();
                    revoked = certificates.len();
                }
                for (index, certificate) in certificates.iter().enumerate() {
                    let line = issuer.keys().revocation(CaRole::Operator, certificate);
                    assert_eq!(line.is_some(), index < revoked, "{sequence:04b}, step {step}");
                }
            }
        }
    }

    #[test]
    fn a_certificate_is_not_valid_after_its_ca_was_dropped() {
        let (folder, mut issuer, now) = new_keys();
        append(&folder.path().join(ISSUED), "5 dave@c/5 SHA256:x 0 99999999999\n").unwrap();
        issue(&issuer, "alice", HOUR, now);
        issuer.begin_rotation(CaRole::Operator).unwrap();
        issuer.switch(CaRole::Operator).unwrap();
        issuer.recertify_people(now).unwrap();
        issuer.drop_ca(CaRole::Operator).unwrap();
        let issued = issuer.keys().issued().unwrap();
        let states: Vec<IssuedState> = issued.iter().map(|one| one.state(now)).collect();
        assert_eq!(states, [IssuedState::CaUnknown, IssuedState::CaDropped, IssuedState::Valid]);
    }

    #[test]
    fn a_truncated_line_does_not_damage_the_next() {
        let (folder, issuer, now) = new_keys();
        let alice = issue(&issuer, "alice", HOUR, now);
        append(&folder.path().join(ISSUED), "2 bob@c/2 SHA2").unwrap();
        let carol = issue(&issuer, "carol", HOUR, now + HOUR);
        let issued = issuer.keys().issued().unwrap();
        let serials: Vec<u64> = issued.iter().map(|issued| issued.serial).collect();
        assert_eq!(serials, [alice, carol]);
    }

    #[test]
    fn the_records_added_in_release_0_5_keep_their_format() {
        let (folder, issuer, _) = new_keys();
        let bob = include_str!("../../../tests/library/cluster_version_7/bob-cert.pub");
        append(&folder.path().join("certificates"), &format!("\n{bob}")).unwrap();
        let reopened = ClusterKeys::open_existing(folder.path(), "c").unwrap();
        assert_eq!(reopened.last_certificate("bob").unwrap().key_id(), "bob@c/1011848090374007");

        let sample = r#"{"request":"r","lines":["name alice before-epoch 2-9"]}"#;
        append(&folder.path().join("revoked"), &format!("\n{sample}\n")).unwrap();
        let records: Vec<RevokeRequestRecord> = issuer.keys().records().unwrap();
        assert_eq!(records[0].request, "r");
        assert_eq!(records[0].lines, ["name alice before-epoch 2-9"]);
    }
}
