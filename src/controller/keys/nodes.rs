//! Manages `nodes/NAME/` in the cluster's keys directory, which holds a node's public key and its
//! two certificates. The node presents its *host* certificate when it accepts a connection, and its
//! *peer* certificate when it logs in to another node.

use super::files::{
    list, make_directory, parse_public, read_certificate, read_optional, write_text,
};
use super::issuer::{Issuer, new_serial};
use super::newer::text_in;
use super::record::{Subject, is_accepted};
use super::{ClusterKeys, DAY, KeyFile, KeysError, has_begun, is_valid_for, time_with_left};
use crate::host::HostState;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::{self, Certificate, PublicKey, Validity};
use paxos_ssh_interface::transport::pki::identity;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

/// The file that holds the node's most recently certified public key.
pub const NODE_KEY: &str = "node_key.pub";

/// A node's certificates, and the CAs that sign them.
const CERTIFICATES: [(CaRole, &str); 2] =
    [(CaRole::Host, identity::HOST_CERTIFICATE), (CaRole::Peer, identity::PEER_CERTIFICATE)];

/// The lifetime of node certificates. Each lifetime is shortened by a random amount of up to 10%,
/// so that the certificates of different nodes do not all expire together.
const LIFETIME: Duration = DAY.saturating_mul(90);

/// A node certificate is due for renewal when its remaining lifetime is less than this. Expiry
/// warnings use the same threshold.
const RENEW_LEFT: Duration = DAY.saturating_mul(30);

impl ClusterKeys {
    /// Returns whether both of the node's certificates are valid, are not due for renewal, and
    /// certify `public_line`, a public key in OpenSSH format.
    pub fn node_is_current(
        &self,
        name: &str,
        id: NodeId,
        public_line: &str,
        now: SystemTime,
    ) -> Result<bool, KeysError> {
        let subject = parse_public(&self.node_path(name, NODE_KEY), public_line)?;
        for (role, file) in CERTIFICATES {
            let principal = match role {
                CaRole::Host => identity::host_principal(name, &self.bundle.cluster),
                _ => identity::node_principal(id, &self.bundle.cluster),
            };
            let certificate = read_certificate(&self.node_path(name, file))?;
            let is_current = certificate.is_some_and(|certificate| {
                certificate.public_key() == subject.key_data()
                    && certificate.valid_principals() == [principal]
                    && self.is_from_current_ca(role, &certificate)
                    && is_valid_for(&certificate, now, RENEW_LEFT)
            });
            if !is_current {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`ClusterKeys::node_is_current`], for the node's most recently certified key.
    pub(crate) fn is_certified(
        &self,
        name: &str,
        id: NodeId,
        now: SystemTime,
    ) -> Result<bool, KeysError> {
        let line = read_optional(&self.node_path(name, NODE_KEY))?;
        line.map_or(Ok(false), |line| self.node_is_current(name, id, &line, now))
    }

    /// Returns when a node's certificates are due for renewal, or `None` if they are missing or
    /// revoked.
    pub(crate) fn node_is_due_at(&self, name: &str) -> Result<Option<SystemTime>, KeysError> {
        let mut first = None;
        for (role, file) in CERTIFICATES {
            let certificate = read_certificate(&self.node_path(name, file))?;
            let renewable = certificate.filter(|one| self.revocation(role, one).is_none());
            let time = renewable.and_then(|one| time_with_left(&one, RENEW_LEFT));
            first = first.into_iter().chain(time).min();
        }
        Ok(first)
    }

    /// Returns the serials of a node's host and peer certificates, or `None` if either is missing
    /// or does not match the key `public_line`.
    pub(crate) fn node_serials(
        &self,
        node: &str,
        public_line: &str,
    ) -> Result<Option<(u64, u64)>, KeysError> {
        let subject = parse_public(&self.node_path(node, NODE_KEY), public_line)?;
        let serial = |file| -> Result<Option<u64>, KeysError> {
            let certificate = read_certificate(&self.node_path(node, file))?;
            let ours = certificate.filter(|c| c.public_key() == subject.key_data());
            Ok(ours.map(|certificate| certificate.serial()))
        };
        let host = serial(identity::HOST_CERTIFICATE)?;
        Ok(host.zip(serial(identity::PEER_CERTIFICATE)?))
    }

    /// Returns whether the key `public_line` is known to belong to the node. Either this directory
    /// has recorded the key, or the node's host (`found`) has a trusted peer certificate for it.
    pub(crate) fn knows_node_key(
        &self,
        name: &str,
        id: NodeId,
        public_line: &str,
        found: &HostState,
    ) -> bool {
        let Ok(key) = PublicKey::from_openssh(public_line.trim()) else { return false };
        let recorded = [self.node_key(name), self.replaced(name)];
        let installed = text_in(found, identity::PEER_CERTIFICATE);
        let certified = installed.and_then(|line| self.peer_certificate(line, id));
        recorded.iter().flatten().flatten().any(|it| it.key_data() == key.key_data())
            || certified.is_some_and(|it| it.public_key() == key.key_data())
    }

    /// Returns all keys that were certified for the node `name`, with its current key last.
    pub(crate) fn node_keys(&self, name: &str) -> Result<Vec<PublicKey>, KeysError> {
        let record = self.record()?;
        let subject = Subject::Host(name.to_owned());
        let mut certificates = Vec::from_iter(record.of(&subject));
        // A compromised host may once have presented the public key of another node or of a user.
        certificates.retain(|own| {
            let mut others =
                record.all().filter(|(of, _)| **of != subject && of.role() != CaRole::Peer);
            others.all(|(_, other)| other.public_key() != own.public_key())
        });
        certificates.sort_by_key(|it| it.valid_after());
        let recorded = certificates.iter().map(|it| PublicKey::from(it.public_key().clone()));
        let current = self.node_key(name)?;
        let replaced = if current.is_some() { self.replaced(name)? } else { None };
        let mut keys: Vec<PublicKey> = Vec::new();
        for key in recorded.chain(replaced).chain(current) {
            keys.retain(|it| it.key_data() != key.key_data());
            keys.push(key);
        }
        Ok(keys)
    }

    /// Returns the node's last key that is not revoked.
    pub(crate) fn unrevoked_key(&self, name: &str) -> Option<PublicKey> {
        self.node_keys(name).ok()?.into_iter().rfind(|key| !self.revokes(key))
    }

    /// Returns the key in the newest certificate of the node `id` that the other nodes accept.
    pub(crate) fn certified_key(&self, id: NodeId) -> Result<Option<PublicKey>, KeysError> {
        let record = self.record()?;
        let all = record.of(&Subject::Peer(id.0));
        let accepted = all.filter(|it| is_accepted(&self.bundle, CaRole::Peer, it));
        Ok(accepted.max_by_key(|it| it.valid_after()).map(|it| it.public_key().clone().into()))
    }

    /// Returns whether the node has a trusted peer certificate for one of `ids`.
    pub(crate) fn is_trusted_as(&self, name: &str, ids: &BTreeSet<u64>) -> bool {
        let line = read_optional(&self.node_path(name, identity::PEER_CERTIFICATE));
        let Ok(Some(line)) = line else { return false };
        ids.iter().any(|id| self.peer_certificate(&line, NodeId(*id)).is_some())
    }

    /// Parses a peer certificate, if it is trusted and belongs to the node `id`.
    fn peer_certificate(&self, line: &str, id: NodeId) -> Option<Certificate> {
        let principal = [identity::node_principal(id, &self.bundle.cluster)];
        let certificate = Certificate::from_openssh(line.trim()).ok();
        certificate
            .filter(|it| it.valid_principals() == principal && self.is_trusted(CaRole::Peer, it))
    }

    /// Returns whether either of the node's certificates is not yet valid.
    pub(crate) fn node_is_not_yet_valid(
        &self,
        node: &str,
        now: SystemTime,
    ) -> Result<bool, KeysError> {
        for (_, file) in CERTIFICATES {
            if read_certificate(&self.node_path(node, file))?
                .is_some_and(|one| !has_begun(&one, now))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the files to install on a node, in the order in which to write them. The trust
    /// bundle (the list of trusted CAs and revocations) comes before the certificates, because a CA
    /// must be trusted before its certificates are used.
    ///
    /// One of the files lists the peer certificates of all members. Call [`Issuer::ensure_node`]
    /// for every node first, so that this list is complete.
    pub(crate) fn credentials(&self, name: &str) -> Result<Vec<KeyFile>, KeysError> {
        let file = |name, text| KeyFile { name, mode: 0o644, text };
        let members = file(identity::MEMBERS, self.members_text()?);
        let mut files = vec![self.bundle_file(), self.root_file(), members];
        for (_, certificate) in CERTIFICATES {
            let path = self.node_path(name, certificate);
            let text = read_optional(&path)?;
            let missing = || KeysError::malformed(&path, "it is missing: deploy issues it");
            files.push(file(certificate, text.ok_or_else(missing)?));
        }
        Ok(files)
    }

    /// Returns the files to install on a node whose host already has the files `found`. Each
    /// operator may have a separate copy of the keys directory. If another operator has installed
    /// better certificates on the host (see `best_certificates`), those are kept.
    pub(crate) fn credentials_for(
        &self,
        name: &str,
        found: &HostState,
    ) -> Result<Vec<KeyFile>, KeysError> {
        let mut files = self.bundle_files_for(found);
        for file in self.credentials(name)? {
            let role = match file.name {
                identity::HOST_CERTIFICATE => CaRole::Host,
                identity::PEER_CERTIFICATE | identity::MEMBERS => CaRole::Peer,
                _ => continue,
            };
            let installed = text_in(found, file.name).unwrap_or_default();
            let keeps_others = file.name == identity::MEMBERS;
            let text = self.best_certificates(role, &file.text, installed, keeps_others);
            files.push(KeyFile { text, ..file });
        }
        Ok(files)
    }

    /// Returns the bundle and the root key, unless they must not be delivered to this host.
    pub(crate) fn bundle_files_for(&self, found: &HostState) -> Vec<KeyFile> {
        let installed = text_in(found, identity::BUNDLE).filter(|it| *it != self.signed_bundle);
        if self.withholds_from(installed.and_then(|it| self.verify(it)).as_ref()) {
            return Vec::new();
        }
        vec![self.bundle_file(), self.root_file()]
    }

    /// Merges two files of certificates: `local` from this directory, and `installed` from a host.
    /// For each node in `local`, keeps the better certificate. With `keeps_others`, also keeps the
    /// trusted certificates of nodes that occur only in `installed`.
    fn best_certificates(
        &self,
        role: CaRole,
        local: &str,
        installed: &str,
        keeps_others: bool,
    ) -> String {
        let now = SystemTime::now();
        let local_lines: BTreeSet<&str> = local.lines().collect();
        let parse = |line: &str| Certificate::from_openssh(line.trim()).ok();
        // The trusted certificates that only the host has, by their principals.
        let mut host_only: BTreeMap<_, _> = installed
            .lines()
            .filter(|line| !local_lines.contains(line))
            .filter_map(parse)
            .filter(|it| self.is_trusted(role, it))
            .map(|it| (it.valid_principals().to_vec(), it))
            .collect();
        // A certificate is better if it is trusted, valid, from the current CA, and not due for
        // renewal, in that order of importance.
        let rank = |it: &Certificate| {
            let is_valid = is_valid_for(it, now, Duration::ZERO);
            let is_fresh = is_valid_for(it, now, RENEW_LEFT);
            (self.is_trusted(role, it), is_valid, self.is_from_current_ca(role, it), is_fresh)
        };
        let mut text = String::new();
        for line in local.split_inclusive('\n') {
            let better = parse(line).and_then(|ours| {
                host_only
                    .remove(ours.valid_principals())
                    .filter(|theirs| rank(theirs) > rank(&ours))
            });
            text.push_str(&better.map_or(line.to_owned(), |it| certify::certificate_line(&it)));
        }
        if keeps_others {
            text.extend(host_only.values().map(certify::certificate_line));
        }
        text
    }

    /// Concatenates all nodes' peer certificates, sorted by node name.
    fn members_text(&self) -> Result<String, KeysError> {
        let mut text = String::new();
        for node in self.node_directories()? {
            let path = node.join(identity::PEER_CERTIFICATE);
            text.push_str(&read_optional(&path)?.unwrap_or_default());
        }
        Ok(text)
    }

    /// Returns the directories of the nodes that have keys here, sorted by name.
    pub(crate) fn node_directories(&self) -> Result<Vec<PathBuf>, KeysError> {
        list(&self.directory.join("nodes"))
    }

    pub fn node_path(&self, node: &str, file: &str) -> PathBuf {
        self.directory.join("nodes").join(node).join(file)
    }
}

impl Issuer {
    /// Saves the key that a node has now, if another copy of the keys directory has added the node
    /// or replaced its key.
    pub(crate) fn learn_node_key(&self, name: &str, id: NodeId) -> Result<(), KeysError> {
        let path = self.keys.node_path(name, NODE_KEY);
        if read_optional(&path)?.is_some_and(|line| !self.keys.is_revoked(&line)) {
            return Ok(());
        }
        match self.keys.certified_key(id)? {
            Some(key) => self.record_node_key(name, &key),
            None => Ok(()),
        }
    }

    /// Records `key` as the node's current key.
    pub(crate) fn record_node_key(&self, name: &str, key: &PublicKey) -> Result<(), KeysError> {
        make_directory(&self.keys.directory.join("nodes").join(name))?;
        write_text(&self.keys.node_path(name, NODE_KEY), &certify::public_line(key))
    }

    /// Signs a node's host and peer certificates, unless the existing certificates are current.
    /// `public_line` is the public key that the node's host reported. Returns whether anything was
    /// signed.
    pub fn ensure_node(
        &self,
        name: &str,
        id: NodeId,
        public_line: &str,
        now: SystemTime,
    ) -> Result<bool, KeysError> {
        let is_due = !self.keys.node_is_current(name, id, public_line, now)?;
        if is_due {
            self.certify_node(None, name, id, public_line, now)?;
        }
        Ok(is_due)
    }

    /// Signs new host and peer certificates for the key `public_line`. Fails if that key is
    /// revoked.
    ///
    /// If `only` names a CA, just that CA's certificate is replaced. `only` is ignored unless both
    /// certificates already exist for this key.
    pub(crate) fn certify_node(
        &self,
        only: Option<CaRole>,
        name: &str,
        id: NodeId,
        public_line: &str,
        now: SystemTime,
    ) -> Result<(), KeysError> {
        make_directory(&self.keys.directory.join("nodes").join(name))?;
        let key_path = self.keys.node_path(name, NODE_KEY);
        let subject = parse_public(&key_path, public_line)?;
        let next = "`paxos-ctl keys rotate --node NODE` creates a new key";
        self.must_not_be_revoked(name, &subject, next)?;
        let cluster = &self.keys.bundle.cluster;
        let jitter = rand::rng().random_range(0.0..0.1);
        let valid = Validity::starting(now, LIFETIME.mul_f64(1.0 - jitter));
        let only = match only {
            Some(_) if self.keys.node_serials(name, public_line)?.is_none() => None,
            only => only,
        };
        let mut signed = Vec::new();
        for (role, file) in CERTIFICATES {
            if only.is_some_and(|only| only != role) {
                continue;
            }
            let signer = self.ca(role)?;
            let serial = new_serial();
            let certificate = match role {
                CaRole::Host => {
                    certify::host_certificate(&signer, &subject, name, cluster, serial, valid)?
                }
                _ => certify::peer_certificate(&signer, &subject, id, cluster, serial, valid)?,
            };
            signed.push((file, certificate));
        }
        write_text(&key_path, &certify::public_line(&subject))?;
        for (file, certificate) in signed {
            self.save_certificate(&self.keys.node_path(name, file), &certificate)?;
        }
        Ok(())
    }
}
