//! Reads what the hosts know about the permissions and keys of a *name*: a person, application or
//! sidecar to which certificates are issued. Each operator may have a separate copy of the keys
//! directory, so this copy may not know all certificates of a name.
//!
//! Each node's host keeps the certificate that `keys issue` last signed for a name. That file is
//! the name's *record*, and the node itself does not read it. A host cannot forge a record, because
//! the certificate is signed by the operator CA.

use super::commands::{KeyManager, Signing};
use crate::desired::NodeSpec;
use crate::facts::access::AccessLists;
use crate::facts::cluster::StepCallback;
use crate::facts::sidecar_files::certificate_in;
use crate::facts::sidecars::Sidecar;
use crate::facts::trust::Identity;
use crate::host::wait::in_parallel;
use crate::host::{HostState, NodePaths, Wanted, in_keys, names};
use crate::keys::issued::Target;
use crate::keys::newer::bundles_in;
use crate::keys::nodes::NODE_KEY;
use crate::keys::{ClusterKeys, Issuer, KeysError};
use paxos_ssh_interface::command::show::access::SIDECAR_PREFIX;
use paxos_ssh_interface::transport::pki::bundle::{CaRole, fingerprint};
use paxos_ssh_interface::transport::pki::certify::{self, Certificate};
use paxos_ssh_interface::transport::pki::identity::{ListedKey, is_person_name};
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

/// What [`KeyManager::catch_up_with_names`] has read from the hosts.
#[derive(Default)]
pub struct Records<'a> {
    /// The nodes whose hosts were read.
    nodes: Vec<&'a NodeSpec>,
    /// The recorded certificates, which have not been verified.
    pub certificates: Vec<Certificate>,
    /// The newest genuine trust bundle of each host.
    pub bundles: Vec<Bundle>,
}

/// Returns the path of a name's record on a host.
fn record_file(name: &str) -> String {
    in_keys(&format!("person.{name}-cert.pub"))
}

impl<'a> KeyManager<'a> {
    /// Inspects the reachable hosts that hold a node of this cluster. Reads the files listed by
    /// [`names::of_trust`], and then the files in `more`. Each result has their contents in that
    /// order.
    fn installed(&self, keys: &ClusterKeys, more: Vec<String>) -> Vec<(&'a NodeSpec, HostState)> {
        let files = [names::of_trust(), more].concat();
        let nodes = &self.cluster.topology.nodes;
        let found = in_parallel(nodes, |node| {
            let wanted = Wanted { executable: None, files: &files };
            self.cluster.host.find(&NodePaths::of(node), &wanted).ok()
        });
        let reached = nodes.iter().zip(found).filter_map(|(node, found)| Some((node, found?)));
        reached
            .filter(|(_, it)| it.node_key.is_some() && Identity::of(keys, it) == Identity::Ours)
            .collect()
    }

    /// Reads the hosts' records of `people`. If another copy of the keys directory has changed a
    /// person's permissions, saves that certificate in this copy.
    pub fn catch_up_with_names(
        &self,
        issuer: &Issuer,
        people: &[&str],
    ) -> Result<Records<'a>, KeysError> {
        let mut records = Records::default();
        let valid = people.iter().filter(|name| is_person_name(name));
        let files: Vec<String> = valid.map(|name| record_file(name)).collect();
        if files.is_empty() {
            return Ok(records);
        }
        let parse =
            |bytes: &Vec<u8>| Certificate::from_openssh(str::from_utf8(bytes).ok()?.trim()).ok();
        for (node, found) in self.installed(issuer.keys(), files) {
            let texts = found.files.iter().skip(names::of_trust().len()).flatten();
            records.certificates.extend(texts.filter_map(parse));
            let bundles = bundles_in(&found).into_iter().filter_map(|it| issuer.keys().verify(it));
            records.bundles.extend(bundles.max_by_key(|bundle| bundle.epoch));
            records.nodes.push(node);
        }
        for name in people {
            let successor = issuer.keys().successor(name, &records.certificates, SystemTime::now());
            if let Some(certificate) = successor {
                issuer.save_person(name, certificate)?;
            }
        }
        Ok(records)
    }

    /// Records the newest certificate of `name` on the hosts. One record is enough for the other
    /// copies of the keys directory, so this returns a warning only if every host has failed.
    pub fn record_on_hosts(
        &self,
        keys: &ClusterKeys,
        name: &str,
        records: &Records<'_>,
    ) -> Option<String> {
        let line = certify::certificate_line(&keys.last_certificate(name)?);
        let results = in_parallel(&records.nodes, |node| {
            let paths = NodePaths::of(node);
            self.cluster.host.receive(&paths, &record_file(name), 0o644, line.as_bytes())
        });
        // `Result::or` yields an error only if all results are errors.
        let error = results.into_iter().reduce(Result::or)?.err()?;
        Some(format!("other copies of the keys directory cannot see this certificate: {error}"))
    }

    /// Resolves the target of a revocation. For a person's name, also returns the fingerprints of
    /// the keys that are revoked with it: its plain keys (which log in without a certificate), and
    /// a sidecar's key.
    pub(super) fn with_keys_of_name(
        &self,
        keys: &ClusterKeys,
        target: &Target,
        on_step: StepCallback<'_>,
    ) -> Result<(Target, BTreeSet<String>), Failure> {
        let (Target::Name(name) | Target::Person(name)) = target else {
            return Ok((target.clone(), BTreeSet::new()));
        };
        let mut fingerprints = self.plain_keys_of(keys, name, on_step)?;
        if name.starts_with(SIDECAR_PREFIX) {
            fingerprints.extend(self.sidecar_keys_of(keys, name)?);
        }
        if fingerprints.is_empty() {
            return Ok((target.clone(), fingerprints));
        }
        if matches!(target, Target::Name(_)) && keys.node_path(name, NODE_KEY).exists() {
            return Err(KeysError::Ambiguous(name.clone()).into());
        }
        Ok((Target::Person(name.clone()), fingerprints))
    }

    /// Returns the fingerprints of the plain keys that the inventory, or most hosts, list under
    /// `name`. A key that too few hosts list only causes a warning. Otherwise a single compromised
    /// host could get any key revoked by listing it.
    fn plain_keys_of(
        &self,
        keys: &ClusterKeys,
        name: &str,
        on_step: StepCallback<'_>,
    ) -> Result<BTreeSet<String>, Failure> {
        let print_of = |it: &ListedKey| (it.name == name).then(|| fingerprint(&it.key));
        // The number of hosts that list each fingerprint.
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for (_, found) in self.installed(keys, Vec::new()) {
            let people = AccessLists::of(&found).people;
            let listed = people.lines().filter_map(|line| print_of(&ListedKey::parse(line).ok()??));
            for print in listed.collect::<BTreeSet<String>>() {
                *counts.entry(print).or_default() += 1;
            }
        }

        let mut prints: BTreeSet<String> =
            self.cluster.plain_keys.iter().filter_map(print_of).collect();
        for (print, count) in counts {
            if 2 * count > self.cluster.topology.nodes.len() {
                prints.insert(print);
            } else if !prints.contains(&print) && keys.trust_bundle().revokes_key(&print).is_none()
            {
                on_step(&ctl_hint!(
                    "warning: a plain key of {name} stays valid, because only {count} of the hosts \
                     reported it. If the key belongs to {name}, run: {}",
                    "keys revoke {print}"
                ))?;
            }
        }
        Ok(prints)
    }

    /// Returns the fingerprints of the keys that were certified for the sidecar `name`. Both this
    /// keys directory and the certificate on the sidecar's host are consulted.
    fn sidecar_keys_of(&self, keys: &ClusterKeys, name: &str) -> Result<Vec<String>, Failure> {
        let (own, others): (Vec<_>, Vec<_>) =
            keys.issued()?.into_iter().partition(|it| it.person.as_deref() == Some(name));
        let mut prints: Vec<String> = own.into_iter().map(|it| it.key).collect();
        // Neither a damaged record nor an unreachable host may block a revocation.
        let sidecars = Sidecar::all(self.cluster).unwrap_or_default();
        if let Some(sidecar) = sidecars.iter().find(|it| it.key_name() == name)
            && let Ok(installed) = sidecar.read_installed(self.cluster, keys)
            && let Some(certificate) = certificate_in(&installed.files)
            && keys.is_trusted(CaRole::Operator, &certificate)
            && keys.grant_of(&certificate).is_some_and(|grant| grant.name == name)
        {
            prints.push(fingerprint(&certificate.public_key().clone().into()));
        }
        // A compromised host may have presented someone else's public key as its own.
        prints.retain(|print| others.iter().all(|other| other.key != *print));
        let plain_keys = &self.cluster.plain_keys;
        prints.retain(|print| plain_keys.iter().all(|it| fingerprint(&it.key) != *print));
        Ok(prints)
    }
}

impl Issuer {
    /// Loads the root key, which [`Issuer::issue_narrower`] needs.
    pub fn prepare_to_narrow(&self, name: &str) -> Result<(), Failure> {
        self.prepare(Signing::Bundle).map_err(|error| {
            let failure = Failure::from(error);
            let message = format!(
                "{name} keeps its permissions, because its earlier certificates cannot be revoked: \
                 {}",
                failure.message
            );
            failure.with_message(message)
        })
    }
}
