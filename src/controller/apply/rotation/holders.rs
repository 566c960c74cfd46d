//! Lists the *holders*: the users whose credentials depend on a CA, and whose files `paxos-ctl`
//! cannot update. Every user has a `known_hosts` with the host CA, and those with a certificate
//! also depend on the operator CA.

use super::commands::KeyManager;
use super::sidecar_discovery::discover;
use crate::facts::access::AccessLists;
use crate::facts::cluster::Cluster;
use crate::facts::sidecars::Sidecar;
use crate::keys::{ClusterKeys, Issuer, KNOWN_HOSTS, OPERATOR};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::BTreeSet;
use std::time::SystemTime;

/// The users who need new files when a CA is replaced.
#[derive(Debug, Clone, Default)]
pub struct Holders {
    /// People and applications with a certificate from this keys directory.
    certified: BTreeSet<String>,
    /// The users who log in with an authorized key instead of a certificate, and the external CAs,
    /// which are listed as `ca:NAME`. They need only `known_hosts`.
    uncertified: BTreeSet<String>,
    /// The sidecars that could not be updated.
    sidecars: BTreeSet<String>,
    /// Why these sidecars could not be updated.
    reasons: Vec<String>,
}

impl Holders {
    pub fn is_empty(&self) -> bool {
        self.names().is_empty() && self.reasons.is_empty()
    }

    pub fn names(&self) -> BTreeSet<&String> {
        self.certified.iter().chain(&self.uncertified).chain(&self.sidecars).collect()
    }

    /// Returns indented lines that list the holders, and say what to send them.
    pub fn describe(&self, cluster: &Cluster) -> String {
        let mut lines = Vec::new();
        let on_pods = cluster.topology.nodes.iter().any(|node| node.connection.pod().is_some());
        for name in &self.certified {
            let folder = ctl_hint!(
                "{name}: send the folder that this command writes: {}",
                "keys renew --write-to {name}={name}-credentials"
            );
            let secret = ctl_hint!("or update its Secret: {}", "keys renew --secret {name}=SECRET");
            lines.push(if on_pods { format!("{folder}\n    {secret}") } else { folder });
        }
        let known_hosts = cluster.keys_dir.join(KNOWN_HOSTS);
        lines.extend(
            self.uncertified.iter().map(|it| format!("{it}: send {}", known_hosts.display())),
        );
        lines.extend(self.reasons.iter().cloned());
        if !self.reasons.is_empty() {
            lines.push(ctl_hint!("then update the sidecars: {}", "keys renew"));
        }
        lines.iter().map(|line| format!("  {line}\n")).collect()
    }
}

impl KeyManager<'_> {
    /// Returns the holders for the host CA or the operator CA, without sidecars.
    pub(super) fn holders(&self, keys: &ClusterKeys, role: CaRole) -> Result<Holders, Failure> {
        let now = SystemTime::now();
        let mut issued = keys.issued()?;
        issued.retain(|it| it.revoked_by.is_none() && it.valid_before > now);
        let mut certified: BTreeSet<String> =
            issued.into_iter().filter_map(|it| it.person).collect();
        certified.remove(OPERATOR);
        // Ignore an error here. If the sidecars' records are unreadable, that is reported when
        // credentials are delivered to the sidecars.
        for sidecar in Sidecar::all(self.cluster).unwrap_or_default() {
            certified.remove(&sidecar.key_name());
        }
        let mut uncertified = BTreeSet::new();
        if role == CaRole::Host {
            // Read the hosts' lists, because the inventory may have changes that are not deployed.
            let lists: Vec<AccessLists> =
                self.cluster.with_hosts(&self.nodes_not_left_out(), |hosts| {
                    hosts.iter().map(|(_, found)| AccessLists::of(found)).collect()
                });
            for list in &lists {
                uncertified.extend(unrevoked_names(keys, &list.people).map(str::to_owned));
                uncertified
                    .extend(unrevoked_names(keys, &list.user_cas).map(|it| format!("ca:{it}")));
            }
        }
        Ok(Holders { certified, uncertified, ..Holders::default() })
    }

    /// Returns all holders, including sidecars. A sidecar is a holder if it is in `missed`, the
    /// failures of the last delivery, or if it cannot be found. If there are any holders, records
    /// that the rotation has paused.
    pub(super) fn announce_holders(
        &self,
        issuer: &Issuer,
        role: CaRole,
        missed: Vec<(String, Failure)>,
    ) -> Result<Holders, Failure> {
        let mut holders = self.holders(issuer.keys(), role)?;
        holders.reasons = discover(self.cluster, issuer, self.left_out);
        for (name, Failure { message, hint, .. }) in missed {
            holders.reasons.push(format!("{name}: {message}; {hint}"));
            holders.sidecars.insert(name);
        }
        if !holders.is_empty() {
            issuer.record_pause(role)?;
        }
        Ok(holders)
    }
}

/// Returns the first word of each line of an access list, unless the key in that line is revoked.
fn unrevoked_names<'a>(keys: &'a ClusterKeys, list: &'a str) -> impl Iterator<Item = &'a str> {
    // The position of the key depends on the kind of list, so try the text after every space.
    let is_revoked =
        |line: &str| line.match_indices(' ').any(|(at, _)| keys.is_revoked(&line[at..]));
    let entries = list.lines().filter(move |line| !line.starts_with('#') && !is_revoked(line));
    entries.filter_map(|line| line.split_whitespace().next())
}
