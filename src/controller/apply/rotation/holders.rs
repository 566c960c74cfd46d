//! Lists the *holders*: the users whose credentials depend on a CA, and whose files `paxos-ctl`
//! cannot update. Every user has a `known_hosts` with the host CA, and those with a certificate
//! also depend on the operator CA.

use super::commands::KeyManager;
use super::sidecars::Updated;
use crate::facts::access::AccessLists;
use crate::facts::cluster::Cluster;
use crate::facts::sidecars::Sidecar;
use crate::keys::ca_stages::Phase;
use crate::keys::record::is_accepted;
use crate::keys::{ClusterKeys, Issuer, KNOWN_HOSTS, OPERATOR, has_left};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

/// The users who need new files when a CA is replaced.
#[derive(Debug, Clone, Default)]
pub struct Holders {
    /// People and applications with a valid certificate.
    certified: BTreeSet<String>,
    /// The users who log in with an authorized key instead of a certificate, and the external CAs,
    /// which are listed as `ca:NAME`. They need only `known_hosts`.
    uncertified: BTreeSet<String>,
    /// Those of `certified` whom a repair does not certify again by itself.
    unconfirmed: BTreeSet<String>,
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

    /// Notes the users who need `--recertify` once a repair has dropped the operator CA.
    pub(super) fn note_unconfirmed(&mut self, keys: &ClusterKeys) -> Result<(), Failure> {
        self.unconfirmed.clone_from(&self.certified);
        for (name, _) in keys.valid_people(SystemTime::now())? {
            self.unconfirmed.remove(&name);
        }
        Ok(())
    }

    pub fn without_certificate(self) -> Holders {
        Holders { certified: BTreeSet::new(), ..self }
    }

    /// Returns indented lines that list the holders, and say what to send them.
    pub fn describe(&self, cluster: &Cluster) -> String {
        let mut lines = Vec::new();
        let on_pods = cluster.topology.nodes.iter().any(|node| node.connection.pod().is_some());
        for name in &self.certified {
            let flag = if self.unconfirmed.contains(name) { " --recertify" } else { "" };
            let folder = ctl_hint!(
                "{name}: send the folder that this command writes: {}",
                "keys renew --write-to {name}={name}-credentials{flag}"
            );
            let secret =
                ctl_hint!("or update its Secret: {}", "keys renew --secret {name}=SECRET{flag}");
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
    pub fn holders(&self, keys: &ClusterKeys, role: CaRole) -> Result<Holders, Failure> {
        let now = SystemTime::now();
        let mut issued = keys.issued_and_current(now)?;
        issued.retain(|it| it.valid_before > now);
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

    /// Returns the users who would be locked out by rolling back the operator CA: those with a
    /// valid certificate from the new CA. `keys` may be in any stage of the rotation.
    pub(super) fn holders_of_new_ca(&self, keys: &ClusterKeys) -> Result<Holders, Failure> {
        let role = CaRole::Operator;
        let mut holders = self.holders(keys, role)?;
        let is_new_signing = keys.phase(role)? == Phase::Switched;
        let signer = keys.signing_key(role)?.key_data();
        let record = keys.record()?;
        holders.certified.retain(|name| {
            record.of_user(name).any(|it| {
                (it.signature_key() == signer) == is_new_signing
                    && is_accepted(keys.trust_bundle(), role, it)
                    && has_left(it, SystemTime::now(), Duration::ZERO)
            })
        });
        Ok(holders)
    }

    /// Returns all holders, including the sidecars that the last delivery has missed. If there are
    /// any holders, records that the rotation has paused.
    pub(super) fn announce_holders(
        &self,
        issuer: &Issuer,
        role: CaRole,
        sidecars: Updated,
    ) -> Result<Holders, Failure> {
        let keys = issuer.keys();
        let mut holders = match keys.phase(role)? {
            Phase::Returning => self.holders_of_new_ca(keys)?,
            _ => self.holders(keys, role)?,
        };
        for (name, Failure { message, hint, .. }) in [sidecars.missed, sidecars.unsure].concat() {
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
