//! Finds the keys that are revoked together with a *name*: a person, application or sidecar to
//! which certificates are issued.

use super::commands::{KeyManager, Signing};
use super::sidecars;
use crate::facts::access::AccessLists;
use crate::facts::cluster::StepCallback;
use crate::facts::trust::Identity;
use crate::keys::issued::Target;
use crate::keys::nodes::NODE_KEY;
use crate::keys::{ClusterKeys, Issuer, KeysError};
use paxos_ssh_interface::command::show::access::SIDECAR_PREFIX;
use paxos_ssh_interface::transport::pki::bundle::{CaRole, fingerprint};
use paxos_ssh_interface::transport::pki::identity::ListedKey;
use paxos_ssh_interface::wire::error::Failure;
use std::collections::{BTreeMap, BTreeSet};

impl KeyManager<'_> {
    /// Resolves the target of a revocation. For a person's name, also returns the fingerprints of
    /// the keys that are revoked with it: its plain keys (which log in without a certificate), and
    /// a sidecar's key.
    pub(super) fn with_keys_of_name(
        &self,
        issuer: &Issuer,
        target: &Target,
        on_step: StepCallback<'_>,
    ) -> Result<(Target, BTreeSet<String>), Failure> {
        let (Target::Name(name) | Target::Person(name)) = target else {
            return Ok((target.clone(), BTreeSet::new()));
        };
        let keys = issuer.keys();
        let mut fingerprints = self.plain_keys_of(keys, name, on_step)?;
        if name.starts_with(SIDECAR_PREFIX) {
            sidecars::merge_certificates(self.cluster, issuer, |it| it.key_name() == *name)?;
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
        let lists: Vec<String> =
            self.cluster.with_hosts(&self.cluster.named_nodes(&[])?, |hosts| {
                let ours = hosts.iter().filter(|(_, it)| Identity::of(keys, it) == Identity::Ours);
                ours.map(|(_, found)| AccessLists::of(found).people).collect()
            });
        for people in lists {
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

    /// Returns the fingerprints of the keys that were certified for the sidecar `name`.
    fn sidecar_keys_of(&self, keys: &ClusterKeys, name: &str) -> Result<Vec<String>, Failure> {
        let (own, others): (Vec<_>, Vec<_>) =
            keys.issued()?.into_iter().partition(|it| it.person.as_deref() == Some(name));
        let mut prints: Vec<String> = own.into_iter().map(|it| it.key).collect();
        // A compromised host may have presented someone else's public key as its own.
        prints.retain(|print| others.iter().all(|other| other.key != *print));
        let plain_keys = &self.cluster.plain_keys;
        prints.retain(|print| plain_keys.iter().all(|it| fingerprint(&it.key) != *print));
        Ok(prints)
    }
}

impl Issuer {
    /// Loads the operator CA's key, so that its passphrase is not asked for with the hosts locked.
    pub fn prepare_to_issue(&self) -> Result<(), KeysError> {
        self.ca(CaRole::Operator).map(drop)
    }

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
