//! Authenticates the remote end of a connection. Both clients and servers check certificates and
//! keys here.
//!
//! russh verifies that the remote end holds the private key. For a client certificate, russh also
//! checks the signature and the validity dates, although its date check is off by one second. This
//! module repeats those two checks, in case a future russh omits them. It also checks what russh
//! does not: the CA, certificate type, principals, critical options, revocations and algorithms.
//! The checks never block and never query the cluster, because peers must authenticate each other
//! before a quorum exists.
//!
//! Certificates have these principals:
//!
//! * a node's client (peer) certificate: `node:CLUSTER:ID`;
//! * a node's host certificate: `NODE.CLUSTER.paxos`;
//! * a user's certificate: `person:CLUSTER:NAME`, and one `right:CLUSTER:WORD` per permission.
//!
//! Every principal contains the cluster name, so a certificate for one cluster is not valid in
//! another, even if they share a CA.
//!
//! A [`Trust`] holds the *trust bundle* (the signed list of CAs and revocations) and the authorized
//! keys. It is immutable. A reload builds a new value and installs it in
//! [`LiveTrust`](super::live::LiveTrust), which then verifies the open connections again.

use super::bundle::{self, CaRole};
use super::checks::{
    FORCE_COMMAND, SOURCE_ADDRESS, check_dates, check_options, check_signature, check_type,
};
use super::key_types::{self, check_algorithms, check_node_key};
use super::keyfiles::{load_bundle, load_root, read_optional};
use super::logins::{self, ACCOUNTS, Accounts, CaPrincipal, USER_CAS};
use super::rights::Rights;
use super::trust_bundle::Bundle;
use paxos_ssh_core::paxos::ballot::NodeId;
use russh::keys::ssh_key::certificate::CertType;
use russh::keys::ssh_key::{HashAlg, public::KeyData};
use russh::keys::{Certificate, PublicKey};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

pub use super::keyfiles::{
    BUNDLE, HOST_CERTIFICATE, MEMBERS, NODE_KEY, NodeKeys, PEER_CERTIFICATE, PEOPLE, ROOT,
    TrustError, load_key_file, load_private_key,
};
pub use super::refusal::Refusal;

/// The identity at the other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// A node of the cluster.
    Node {
        /// The node ID in its certificate.
        id: NodeId,
    },
    /// A person or an application.
    Person {
        /// The user's name.
        name: String,
        /// The certificate's serial number, or `None` for a plain key.
        serial: Option<u64>,
        /// The user's permissions.
        rights: Rights,
        /// If set, the only command that the user may run.
        force_command: Option<String>,
    },
    /// A user who may open the node's own socket on this machine.
    Local,
}

impl Principal {
    /// Returns the principal's name, which appears in the log and identifies the owner of a client
    /// session. Names of different kinds cannot collide: the user names that the cluster issues
    /// contain no colon, and all other names have a prefix such as `node:`, `ca:` or `unix:`.
    pub fn label(&self) -> String {
        match self {
            Principal::Node { id } => format!("node:{}", id.0),
            Principal::Person { name, .. } => name.clone(),
            Principal::Local => "local:".to_owned(),
        }
    }

    /// Returns the name of an SSH client as `paxos users` shows it.
    pub fn tenant_name(&self) -> String {
        paxos_ssh_core::store::tenant::person_name(&self.label()).to_owned()
    }
}

/// How to treat a current member whose certificate has expired but is not revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PeerExpiry {
    /// Accept the certificate with a warning, because rejecting members could cause an outage.
    #[default]
    Warn,
    /// Reject the certificate.
    Enforce,
}

/// A plain key that is accepted without a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedKey {
    /// The holder's name.
    pub name: String,
    /// The holder's permissions.
    pub rights: Rights,
    /// The key.
    pub key: PublicKey,
}

/// The CAs, keys and revocations that this node trusts. Immutable.
#[derive(Debug, Clone)]
pub struct Trust {
    pub(super) bundle: Bundle,
    /// The users who may log in with a plain key.
    pub people: BTreeMap<KeyData, ListedKey>,
    accounts: Accounts,
    /// The external CAs, with one entry for each principal that gets permissions.
    pub user_cas: Vec<CaPrincipal>,
    member_certificates: Vec<Certificate>,
    members: BTreeMap<NodeId, String>,
    peer_expiry: PeerExpiry,
}

/// Returns the principal of a node's host certificate.
pub fn host_principal(node: &str, cluster: &str) -> String {
    format!("{node}.{cluster}.paxos")
}

/// Returns the principal of a node's client certificate.
pub fn node_principal(id: NodeId, cluster: &str) -> String {
    format!("node:{cluster}:{}", id.0)
}

/// Returns the principal that identifies a user.
pub fn person_principal(name: &str, cluster: &str) -> String {
    format!("person:{cluster}:{name}")
}

/// Returns the principal that grants the permission `word` to a user.
pub fn right_principal(word: &str, cluster: &str) -> String {
    format!("right:{cluster}:{word}")
}

/// Verifies a host certificate against the given CAs. Use [`Trust::accept_host`] to check
/// revocations as well.
///
/// # Errors
/// Returns the first check that failed.
pub fn accept_host(
    certificate: &Certificate,
    ca_keys: &[PublicKey],
    expected_principal: &str,
    now: SystemTime,
) -> Result<(), Refusal> {
    let key_id = certificate.key_id().to_owned();
    check_signature(certificate, ca_keys.iter(), "host", expected_principal)?;
    check_type(certificate, CertType::Host)?;
    check_algorithms(certificate, check_node_key)?;
    if let Some((option, _)) = certificate.critical_options().iter().next() {
        return Err(Refusal::CriticalOption { key_id, option: option.clone() });
    }
    // Wildcards are not supported, because the dialler knows the exact name.
    if !certificate.valid_principals().iter().any(|name| name == expected_principal) {
        let found = certificate.valid_principals().to_vec();
        return Err(Refusal::WrongPrincipal {
            key_id,
            found,
            wanted: expected_principal.to_owned(),
        });
    }
    check_dates(certificate, now)
}

impl Trust {
    /// Creates a `Trust` from a bundle and the authorized plain keys. The bundle must come from
    /// `Bundle::verify`.
    pub fn from_bundle(bundle: Bundle, people: Vec<ListedKey>) -> Trust {
        // If a key is listed twice, the first entry wins.
        let mut by_key = BTreeMap::new();
        for listed in people {
            by_key.entry(listed.key.key_data().clone()).or_insert(listed);
        }
        Trust {
            bundle,
            people: by_key,
            accounts: Accounts::default(),
            user_cas: Vec::new(),
            member_certificates: Vec::new(),
            members: BTreeMap::new(),
            peer_expiry: PeerExpiry::default(),
        }
    }

    /// Loads [`ROOT`], [`BUNDLE`], [`PEOPLE`] and [`MEMBERS`] from a node's keys directory.
    ///
    /// # Errors
    /// Fails if a required file is missing, a file is invalid, or the root key did not sign the
    /// bundle.
    pub fn load(directory: &Path) -> Result<Trust, TrustError> {
        let (bundle, _) = load_bundle(&directory.join(BUNDLE), &[&load_root(directory)?])?;
        Trust::load_with_bundle(bundle, directory)
    }

    /// Like [`Trust::load`], but uses `bundle` instead of the bundle in the directory.
    pub fn load_with_bundle(bundle: Bundle, directory: &Path) -> Result<Trust, TrustError> {
        let mut people = Vec::new();
        let path = directory.join(PEOPLE);
        for line in read_optional(&path)?.lines() {
            let listed = ListedKey::parse(line).map_err(|e| TrustError::malformed(&path, e))?;
            people.extend(listed);
        }
        let mut trust = Trust::from_bundle(bundle, people);
        let path = directory.join(ACCOUNTS);
        let accounts = Accounts::parse(&read_optional(&path)?);
        trust.accounts = accounts.map_err(|error| TrustError::malformed(&path, error))?;
        let path = directory.join(USER_CAS);
        let user_cas = CaPrincipal::parse_all(&read_optional(&path)?);
        trust.user_cas = user_cas.map_err(|error| TrustError::malformed(&path, error))?;
        let path = directory.join(MEMBERS);
        for line in read_optional(&path)?.lines().filter(|line| !line.trim().is_empty()) {
            let certificate = Certificate::from_openssh(line)
                .map_err(|error| TrustError::malformed(&path, error))?;
            trust.member_certificates.push(certificate);
        }
        Ok(trust)
    }

    /// Sets the IDs and names of the current members. Call this whenever the membership changes,
    /// because expired certificates are only accepted from known members.
    pub fn with_members(mut self, members: BTreeMap<NodeId, String>) -> Trust {
        self.members = members;
        self
    }

    /// Returns the node's name if `principal` is a current member.
    pub fn member(&self, principal: &Principal) -> Option<&str> {
        let Principal::Node { id } = principal else { return None };
        self.members.get(id).map(String::as_str)
    }

    /// Replaces the bundle.
    pub fn with_bundle(self, bundle: Bundle) -> Trust {
        Trust { bundle, ..self }
    }

    /// Copies the members and the expiry policy from `old`, which this value is about to replace.
    pub fn in_place_of(self, old: &Trust) -> Trust {
        self.with_members(old.members.clone()).with_peer_expiry(old.peer_expiry)
    }

    /// Sets this node's copies of the members' peer certificates. If a member logs in with its key
    /// alone, `accept_key` identifies the member by finding that key in these certificates.
    pub fn with_member_certificates(mut self, certificates: Vec<Certificate>) -> Trust {
        self.member_certificates = certificates;
        self
    }

    /// Sets the policy for members whose certificates have expired.
    pub fn with_peer_expiry(mut self, peer_expiry: PeerExpiry) -> Trust {
        self.peer_expiry = peer_expiry;
        self
    }

    /// Sets the external CAs whose user certificates are accepted.
    pub fn with_user_cas(self, user_cas: Vec<CaPrincipal>) -> Trust {
        Trust { user_cas, ..self }
    }

    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Returns the name of the external CA that signed `certificate`. Returns `None` if the signer
    /// is unknown or is one of the cluster's own CAs.
    pub(crate) fn user_ca_of(&self, certificate: &Certificate) -> Option<&str> {
        let signer = certificate.signature_key();
        let is_own = self.bundle.ca_keys.iter().any(|ca| ca.key.key_data() == signer);
        let listed = self.user_cas.iter().find(|it| !is_own && it.key.key_data() == signer)?;
        Some(&listed.ca)
    }

    /// Returns the bundle's epoch (version number).
    pub fn epoch(&self) -> u64 {
        self.bundle.epoch
    }

    /// Returns the cluster's name.
    pub fn cluster(&self) -> &str {
        &self.bundle.cluster
    }

    /// Returns the trust bundle.
    pub fn trust_bundle(&self) -> &Bundle {
        &self.bundle
    }

    /// Returns how long ago a member's certificate expired, according to this node's copy of the
    /// certificate. Returns `None` if it has not expired. Callers use this to warn when they admit
    /// such a member.
    pub fn overdue(&self, id: NodeId, now: SystemTime) -> Option<Duration> {
        let principal = node_principal(id, self.cluster());
        let ages = (self.member_certificates.iter())
            .filter(|certificate| certificate.valid_principals() == [principal.as_str()])
            .map(|certificate| match check_dates(certificate, now) {
                Err(Refusal::Expired { since, .. }) => Some(since),
                _ => None,
            });
        // If the member has several certificates, use the one that expires last. `None` (not
        // expired) is less than any duration, so `min` prefers it.
        ages.min().flatten()
    }

    /// Verifies the certificate of a client or peer that connects from `source` at the time `now`.
    ///
    /// # Errors
    /// Returns the first check that failed.
    pub fn accept_certificate(
        &self,
        certificate: &Certificate,
        source: IpAddr,
        now: SystemTime,
    ) -> Result<Principal, Refusal> {
        let signer = certificate.signature_key();
        let has_signed = |role| self.bundle.ca_keys(role).any(|key| key.key_data() == signer);
        if has_signed(CaRole::Peer) {
            self.accept_node(certificate, source, now)
        } else if has_signed(CaRole::Operator) {
            self.accept_person(certificate, source, now)
        } else if let Some(ca) = self.user_ca_of(certificate) {
            self.accept_external(ca, certificate, source, now)
        } else {
            let key_id = certificate.key_id().to_owned();
            let ca = signer.fingerprint(HashAlg::Sha256).to_string();
            let role = "peer or operator";
            let cluster = self.cluster().to_owned();
            Err(Refusal::UnknownCa { key_id, ca, role, cluster })
        }
    }

    fn accept_node(
        &self,
        certificate: &Certificate,
        source: IpAddr,
        now: SystemTime,
    ) -> Result<Principal, Refusal> {
        self.check_issue(certificate, CaRole::Peer, CertType::User)?;
        check_algorithms(certificate, check_node_key)?;
        check_options(certificate, source, &[SOURCE_ADDRESS])?;
        let prefix = format!("node:{}:", self.cluster());
        let id = match certificate.valid_principals() {
            [name] => name.strip_prefix(&prefix).and_then(decimal),
            _ => None,
        };
        let id = id.map(NodeId).ok_or_else(|| Refusal::WrongPrincipal {
            key_id: certificate.key_id().to_owned(),
            found: certificate.valid_principals().to_vec(),
            wanted: format!("exactly {prefix}ID"),
        })?;
        let is_member = self.members.contains_key(&id);
        self.check_member_dates(certificate, is_member, now)?;
        Ok(Principal::Node { id })
    }

    fn accept_person(
        &self,
        certificate: &Certificate,
        source: IpAddr,
        now: SystemTime,
    ) -> Result<Principal, Refusal> {
        self.check_issue(certificate, CaRole::Operator, CertType::User)?;
        check_algorithms(certificate, key_types::check_person_key)?;
        check_options(certificate, source, &[SOURCE_ADDRESS, FORCE_COMMAND])?;
        check_dates(certificate, now)?;
        let person = person_principal("", self.cluster());
        let permission = right_principal("", self.cluster());
        let key_id = || certificate.key_id().to_owned();
        let wrong = || Refusal::WrongPrincipal {
            key_id: key_id(),
            found: certificate.valid_principals().to_vec(),
            wanted: format!("one {person}NAME, and {permission}WORD for each permission"),
        };
        let mut names = Vec::new();
        let mut words = Vec::new();
        for principal in certificate.valid_principals() {
            if let Some(name) = principal.strip_prefix(&person) {
                names.push(name);
            } else if let Some(word) = principal.strip_prefix(&permission) {
                words.push(word);
            } else {
                return Err(wrong());
            }
        }
        let [name] = names[..] else { return Err(wrong()) };
        if !is_person_name(name) {
            return Err(wrong());
        }
        let rights = Rights::from_words(words)
            .map_err(|source| Refusal::WrongRights { key_id: key_id(), source })?;
        Ok(Principal::Person {
            name: name.to_owned(),
            serial: Some(certificate.serial()),
            rights,
            force_command: certificate.critical_options().get(FORCE_COMMAND).cloned(),
        })
    }

    /// Verifies a user certificate from an external CA. Revocations by serial number or key ID do
    /// not apply, because the cluster did not assign those values.
    fn accept_external(
        &self,
        ca: &str,
        certificate: &Certificate,
        source: IpAddr,
        now: SystemTime,
    ) -> Result<Principal, Refusal> {
        let listed = || self.user_cas.iter().filter(|listed| listed.ca == ca);
        check_signature(certificate, listed().map(|it| &it.key), "listed", self.cluster())?;
        check_type(certificate, CertType::User)?;
        self.check_key_revocation(certificate.public_key())?;
        self.check_key_revocation(certificate.signature_key())?;
        check_algorithms(certificate, key_types::check_person_key)?;
        check_options(certificate, source, &[SOURCE_ADDRESS, FORCE_COMMAND])?;
        check_dates(certificate, now)?;
        let found = certificate.valid_principals();
        let key_id = certificate.key_id();
        let is_named = |listed: &&CaPrincipal| {
            found.contains(&listed.principal) && !logins::is_own_principal(&listed.principal)
        };
        let rights =
            Rights::sum(listed().filter(is_named).map(|it| &it.rights)).ok_or_else(|| {
                let names: Vec<&str> = listed().map(|it| it.principal.as_str()).collect();
                let wanted = format!("a principal that is listed for {ca}: {}", names.join(", "));
                Refusal::WrongPrincipal { key_id: key_id.to_owned(), found: found.to_vec(), wanted }
            })?;
        Ok(Principal::Person {
            name: logins::certificate_user(ca, key_id),
            serial: Some(certificate.serial()),
            rights,
            force_command: certificate.critical_options().get(FORCE_COMMAND).cloned(),
        })
    }

    /// Verifies a key that was presented without a certificate. The key must belong to a user in
    /// the inventory, or match one of the member certificates that this node has stored.
    ///
    /// A member logs in this way once its certificate has expired. Presenting the expired
    /// certificate does not work, because this node's russh rejects it before the `PeerExpiry`
    /// policy can be applied.
    ///
    /// # Errors
    /// Fails if the key is not listed, or is revoked.
    pub fn accept_key(
        &self,
        key: &PublicKey,
        source: IpAddr,
        now: SystemTime,
    ) -> Result<Principal, Refusal> {
        if let Some(listed) = self.people.get(key.key_data()) {
            check_person_key(key)?;
            self.check_key_revocation(key.key_data())?;
            return Ok(Principal::Person {
                name: listed.name.clone(),
                serial: None,
                rights: listed.rights.clone(),
                force_command: None,
            });
        }
        let held = self.member_certificates.iter().find(|c| c.public_key() == key.key_data());
        match held {
            Some(certificate) => self.accept_certificate(certificate, source, now),
            None => Err(Refusal::UnknownKey(bundle::fingerprint(key))),
        }
    }

    /// Verifies the host certificate of a dialled node, which must list `expected_principal`.
    ///
    /// # Errors
    /// Returns the first check that failed.
    pub fn accept_host(
        &self,
        certificate: &Certificate,
        expected_principal: &str,
        now: SystemTime,
    ) -> Result<(), Refusal> {
        self.check_issue(certificate, CaRole::Host, CertType::Host)?;
        let ca_keys: Vec<_> = self.bundle.ca_keys(CaRole::Host).cloned().collect();
        match accept_host(certificate, &ca_keys, expected_principal, now) {
            Err(Refusal::Expired { .. }) => {
                let is_member = (self.members.values())
                    .any(|name| host_principal(name, self.cluster()) == expected_principal);
                self.check_member_dates(certificate, is_member, now)
            }
            result => result,
        }
    }

    /// Checks that a certificate issued by the cluster has a trusted signer and the expected type,
    /// and is not revoked.
    fn check_issue(
        &self,
        certificate: &Certificate,
        role: CaRole,
        wanted: CertType,
    ) -> Result<(), Refusal> {
        let ca_keys = self.bundle.ca_keys(role);
        check_signature(certificate, ca_keys, role.name(), self.cluster())?;
        check_type(certificate, wanted)?;
        let key_id = certificate.key_id();
        if self.bundle.revokes_certificate(role, certificate).is_some() {
            return Err(Refusal::Revoked(format!("certificate {key_id:?}")));
        }
        self.check_key_revocation(certificate.public_key())?;
        self.check_key_revocation(certificate.signature_key())
    }

    fn check_key_revocation(&self, key: &KeyData) -> Result<(), Refusal> {
        let print = key.fingerprint(HashAlg::Sha256).to_string();
        match self.bundle.revokes_key(&print) {
            Some(_) => Err(Refusal::Revoked(format!("key {print}"))),
            None => Ok(()),
        }
    }

    /// Checks the dates, but accepts a member's expired certificate under `PeerExpiry::Warn`.
    fn check_member_dates(
        &self,
        certificate: &Certificate,
        is_member: bool,
        now: SystemTime,
    ) -> Result<(), Refusal> {
        match check_dates(certificate, now) {
            Err(Refusal::Expired { .. }) if is_member && self.peer_expiry == PeerExpiry::Warn => {
                Ok(())
            }
            result => result,
        }
    }
}

/// Parses a node ID. Rejects a sign or leading zeros, so that `node:CLUSTER:07` is not a second
/// name for `node:CLUSTER:7`.
fn decimal(text: &str) -> Option<u64> {
    text.parse::<u64>().ok().filter(|number| number.to_string() == text)
}

/// Returns whether `name` is a valid user name: up to 64 letters, digits and `. _ @ + -`, starting
/// with a letter or digit. Such names are safe in file names, principals and text files.
pub fn is_person_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "._@+-".contains(c);
    name.len() <= 64
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(plain)
}

impl ListedKey {
    /// Parses a line of the form `NAME RIGHTS KEY`. Returns `None` for a blank line or a comment.
    ///
    /// # Errors
    /// Returns a message that identifies the invalid field.
    pub fn parse(line: &str) -> Result<Option<ListedKey>, String> {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            return Ok(None);
        }
        let mut words = line.splitn(3, ' ');
        let mut word = || words.next().unwrap_or_default();
        let name = word();
        let rights = word();
        let key = word();
        if !is_person_name(name) {
            return Err(format!("invalid name {name:?}; use letters, digits and . _ @ + -"));
        }
        let rights = rights.parse().map_err(|error| format!("{name}: {error}"))?;
        let key =
            PublicKey::from_openssh(key).map_err(|e| format!("{name}: invalid public key: {e}"))?;
        Ok(Some(ListedKey { name: name.to_owned(), rights, key }))
    }

    /// Checks that nodes accept this key's algorithm. Call this before adding a key to the list,
    /// because a node loads an unsupported key without an error, and only rejects it at login.
    ///
    /// # Errors
    /// Fails if the algorithm is not supported.
    pub fn check_algorithm(&self) -> Result<(), Refusal> {
        check_person_key(&self.key)
    }
}

/// Checks that nodes accept this key's algorithm for users, with or without a certificate.
///
/// # Errors
/// Fails if the algorithm is not supported.
pub fn check_person_key(key: &PublicKey) -> Result<(), Refusal> {
    key_types::check_person_key("the key", key.key_data())
}
