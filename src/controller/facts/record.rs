//! Reads and writes the [record](crate::keys::record) of certificates on the nodes' hosts. It is a
//! file next to the trust bundle, which the node itself does not read.
//!
//! A certificate that grants access is written to a majority of the hosts, and a command that must
//! know all such certificates reads a majority.

use super::cluster::Cluster;
use super::trust::Identity;
use crate::desired::NodeSpec;
use crate::host::wait::in_parallel;
use crate::host::{NodePaths, Wanted, in_keys, names};
use crate::keys::ClusterKeys;
use crate::keys::archive::ARCHIVE;
use crate::keys::newer::text_in;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::identity::{self, is_person_name};
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

/// A host's agent refuses to read a larger file. It is enough for 25,000 certificates.
const RECORD_BYTES_MAX: usize = 16 << 20;

/// Returns the file in which release 0.7.0 looks for a user's last certificate on a host.
fn user_file(name: &str) -> String {
    in_keys(&format!("{}{name}-cert.pub", names::USER_FILE_PREFIX))
}

/// The certificates on the hosts, which have not been verified.
#[derive(Debug, Clone, Default)]
pub struct HostRecords {
    /// The record of each host that was reached.
    records: Vec<(NodePaths, String)>,
    /// The hosts' other files with certificates.
    others: Vec<String>,
    /// The nodes whose hosts may have a record, but whose record is not in `records`.
    missing: Vec<String>,
    /// Why a record could not be written.
    pub(crate) errors: Vec<String>,
}

impl HostRecords {
    /// Returns the texts to merge, without repeating those that are the same on several hosts.
    pub(crate) fn texts(&self) -> BTreeSet<&str> {
        self.records.iter().map(|(_, text)| text).chain(&self.others).map(String::as_str).collect()
    }

    /// Fails unless a majority of the hosts was reached.
    pub fn must_be_majority(&self) -> Result<(), Failure> {
        if self.missing.is_empty() || self.records.len() > self.missing.len() {
            return Ok(());
        }
        let mut message = format!(
            "the record of certificates needs a majority of the hosts, but is unavailable on {}",
            self.missing.join(", ")
        );
        message.extend(self.errors.iter().map(|error| format!("\n  {error}")));
        let hint = ctl_hint!("check the connections to the hosts: {}", "check");
        Err(Failure::new(Code::Internal, message, hint))
    }

    /// Returns whether a host lacks a certificate that `keys` has.
    pub fn lack_any_of(&self, keys: &ClusterKeys) -> Result<bool, Failure> {
        let lines = lines_for_hosts(keys)?;
        Ok(self.records.iter().any(|(_, text)| lacks_any(text, &lines)))
    }
}

fn lines_for_hosts(keys: &ClusterKeys) -> Result<Vec<String>, Failure> {
    let record = Arc::unwrap_or_clone(keys.record()?);
    Ok(record.lines_for_hosts(keys.trust_bundle(), SystemTime::now()))
}

fn lacks_any(text: &str, lines: &[String]) -> bool {
    let present = BTreeSet::from_iter(text.lines());
    lines.iter().any(|line| !present.contains(line.as_str()))
}

impl Cluster {
    /// Reads the records on the hosts of `nodes`, and the files in which release 0.7.0 has stored
    /// the certificates of users. A host that still runs that release cannot list those files, and
    /// returns only the ones of `users`, whom the command is about.
    pub(crate) fn read_records(
        &self,
        keys: &ClusterKeys,
        nodes: &[&NodeSpec],
        users: &[&str],
    ) -> HostRecords {
        let mut files = names::of_trust();
        let first = files.len();
        files.extend([in_keys(ARCHIVE), names::USER_CERTIFICATES.to_owned()]);
        files.extend(users.iter().filter(|it| is_person_name(it)).map(|name| user_file(name)));
        let wanted = Wanted { executable: None, files: &files };
        let results = in_parallel(nodes, |node| self.host.find(&NodePaths::of(node), &wanted));

        let mut read = HostRecords { missing: self.node_names(), ..HostRecords::default() };
        for (node, found) in nodes.iter().zip(results) {
            let Some(found) = found.ok().filter(|it| Identity::of(keys, it) == Identity::Ours)
            else {
                continue;
            };
            read.missing.retain(|name| *name != node.name);
            if found.node_key.is_none() {
                continue;
            }
            let mut texts = found.files.iter().skip(first).map(|bytes| {
                String::from_utf8_lossy(bytes.as_deref().unwrap_or_default()).into_owned()
            });
            read.records.push((NodePaths::of(node), texts.next().unwrap_or_default()));
            read.others.extend(texts);
            let of_nodes = [identity::MEMBERS, identity::HOST_CERTIFICATE];
            read.others
                .extend(of_nodes.iter().flat_map(|it| text_in(&found, it)).map(String::from));
        }
        // Before the first deployment, the keys directory is the only record.
        if read.records.is_empty() && matches!(self.state(), Ok(None)) {
            read.missing.clear();
        }
        read
    }

    /// Adds the certificates of `keys` to the record on each reachable host. Returns the records of
    /// the hosts that now have them all. `user` names a user who has just been issued a
    /// certificate.
    ///
    /// The hosts must be locked, or two commands could overwrite each other's certificates.
    pub fn write_records(
        &self,
        keys: &ClusterKeys,
        user: Option<&str>,
    ) -> Result<HostRecords, Failure> {
        let mut hosts = self.read_records(keys, &self.named_nodes(&[])?, &[]);
        let lines = lines_for_hosts(&keys.with_certificates(hosts.texts())?)?;
        let text = String::from_iter(lines.iter().flat_map(|line| [line, "\n"]));
        let of_user = user.and_then(|name| {
            Some((user_file(name), certify::certificate_line(&keys.last_certificate(name)?)))
        });

        let results = in_parallel(&hosts.records, |(paths, installed)| {
            let write = |name: &str, text: &str| {
                self.host.receive(paths, name, 0o644, text.as_bytes()).map_err(|it| it.to_string())
            };
            if lacks_any(installed, &lines) {
                if text.len() > RECORD_BYTES_MAX {
                    return Err(format!(
                        "{}: the record would exceed {} MiB; revoke the names that are unused",
                        paths.node,
                        RECORD_BYTES_MAX >> 20
                    ));
                }
                write(&in_keys(ARCHIVE), &text)?;
            }
            of_user.iter().try_for_each(|(name, line)| write(name, line))
        });
        for (record, result) in std::mem::take(&mut hosts.records).into_iter().zip(results) {
            match result {
                Ok(()) => hosts.records.push(record),
                Err(error) => {
                    hosts.missing.push(record.0.node);
                    hosts.errors.push(error);
                }
            }
        }
        Ok(hosts)
    }
}
