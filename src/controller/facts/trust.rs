//! Compares the hosts with the controller's keys directory, and checks that they belong to the same
//! cluster. Operators may have separate copies of that directory, so the hosts may have a newer
//! trust bundle (the signed list of CAs and revocations). The directory then *catches up*: it
//! adopts that bundle, or merges it with its own.
//!
//! A compromised host can claim anything, so a bundle counts only if it is signed. A host may also
//! claim to hold another cluster or another root key. That stops a command only if most hosts make
//! such a claim.

use super::cluster::Cluster;
use super::record::HostRecords;
use crate::desired::NodeSpec;
use crate::host::error::HostError;
use crate::host::wait::in_parallel;
use crate::host::{HostState, NodePaths, Wanted, names};
use crate::keys::issued::IssuedState;
use crate::keys::newer::{Newer, bundles_in, text_in};
use crate::keys::people::new_key_note;
use crate::keys::{ClusterKeys, OPERATOR};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::transport::pki::trust_bundle::Revocation;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

/// The hint for a copy of the keys directory that cannot catch up.
pub(crate) const NEWEST_COPY: &str = "use the newest copy of the keys directory (--keys-dir)";

/// Returns the hint for a copy of the keys directory that lacks a key or is in conflict.
pub(crate) fn newest_copy_or_repair() -> String {
    ctl_hint!("{NEWEST_COPY}, or restore trust with the current root key: {}", "keys repair")
}

/// The hint for a cluster that exists without a keys directory.
pub(crate) const IF_KEYS_ARE_LOST: &str =
    "if every copy is lost, see docs/repair/recovery.md#the-keys-directory-is-lost";

/// The hosts that were reached, each inspected for [`names::of_trust`].
pub(crate) type Hosts<'a> = [(&'a NodeSpec, &'a HostState)];

pub(crate) fn nodes_of<'a>(hosts: &Hosts<'a>) -> Vec<&'a NodeSpec> {
    hosts.iter().map(|(node, _)| *node).collect()
}

/// The cluster that the node on a host belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Identity {
    /// The host holds a node of this cluster, or none.
    Ours,
    /// The node has the cluster's ID, but a root key that the keys directory does not know.
    UnknownRoot,
    /// The node belongs to the cluster with this ID.
    OtherCluster(u128),
}

impl Identity {
    pub(crate) fn of(keys: &ClusterKeys, found: &HostState) -> Identity {
        // Without a log or a process, any keys are only left over from an earlier installation.
        if !found.log && found.running.is_none() {
            return Identity::Ours;
        }
        let bundles = bundles_in(found);
        let claimed = bundles.iter().filter_map(|text| {
            let id = text.lines().find_map(|line| line.strip_prefix("cluster-id "))?;
            u128::from_str_radix(id, 16).ok()
        });
        let claimed: Vec<u128> = claimed.collect();
        if let Some(other) = claimed.first()
            && !claimed.contains(&keys.cluster_id().0)
        {
            return Identity::OtherCluster(*other);
        }
        let root = text_in(found, identity::ROOT);
        let root = root.and_then(|line| PublicKey::from_openssh(line.trim()).ok());
        let is_known = root.is_none_or(|root| keys.had_root(&root))
            || bundles.iter().any(|text| keys.verify(text).is_some());
        if is_known { Identity::Ours } else { Identity::UnknownRoot }
    }
}

impl Cluster {
    /// Inspects a node's host, including its key files and trust bundles.
    pub(crate) fn inspect_trust(&self, node: &NodeSpec) -> Result<HostState, HostError> {
        self.host
            .find(&NodePaths::of(node), &Wanted { executable: None, files: &names::of_trust() })
    }

    /// Returns the keys with the bundle that they would have after catching up with the hosts of
    /// `nodes`.
    pub fn current_trust(&self, nodes: &[&NodeSpec]) -> Result<ClusterKeys, Failure> {
        let keys = self.existing_keys()?;
        Ok(self.with_hosts(nodes, |hosts| compare(&keys, hosts, &BTreeMap::new()))?.keys)
    }

    /// Returns the keys with the bundle and the record that they would have after catching up with
    /// the hosts. Also returns the hosts' records.
    pub fn current_keys(&self) -> Result<(ClusterKeys, HostRecords), Failure> {
        let keys = self.existing_keys()?;
        self.with_hosts(&self.named_nodes(&[])?, |hosts| {
            let keys = compare(&keys, hosts, &BTreeMap::new())?.keys;
            let records = self.read_records(&keys, &nodes_of(hosts), &[]);
            Ok((keys.with_certificates(records.texts())?, records))
        })
    }

    /// Calls `read` with those of `nodes` whose hosts can be inspected.
    pub(crate) fn with_hosts<T>(
        &self,
        nodes: &[&NodeSpec],
        read: impl FnOnce(&Hosts<'_>) -> T,
    ) -> T {
        let found = in_parallel(nodes, |node| self.inspect_trust(node).ok());
        let reached = nodes.iter().zip(&found).filter_map(|(node, it)| Some((*node, it.as_ref()?)));
        read(&Vec::from_iter(reached))
    }
}

/// Checks that the hosts and the keys directory belong to one cluster. Fails if most hosts hold
/// another cluster. Otherwise returns an error for each such host, by node name.
pub(crate) fn must_be_one_cluster(
    keys: &ClusterKeys,
    hosts: &Hosts<'_>,
) -> Result<BTreeMap<String, Failure>, Failure> {
    let others = hosts.iter().filter_map(|(node, found)| match Identity::of(keys, found) {
        Identity::OtherCluster(id) => Some((node.name.as_str(), id)),
        Identity::Ours | Identity::UnknownRoot => None,
    });
    let others: Vec<(&str, u128)> = others.collect();
    if others.len() * 2 <= hosts.len() {
        let skipped = |(node, id): (&str, _)| (node.to_owned(), other_cluster(keys, node, id));
        return Ok(others.into_iter().map(skipped).collect());
    }
    let nodes: Vec<&str> = others.iter().map(|(node, _)| *node).collect();
    Err(other_cluster(keys, &nodes.join(", "), others[0].1))
}

pub(crate) fn other_cluster(keys: &ClusterKeys, nodes: &str, id: u128) -> Failure {
    let message = format!(
        "the keys in {} belong to the cluster with the ID {}, but the cluster with the ID \
         {id:032x} is installed for {nodes}: two clusters share a name or a keys directory",
        keys.directory().display(),
        keys.cluster_id()
    );
    let hint = "give each cluster its own keys directory, and specify the one that belongs to this \
        inventory with --keys-dir or PAXOS_KEYS_DIR; also check the hosts in the inventory";
    Failure::new(Code::BadSettings, message, hint)
}

/// Why a copy of the keys directory cannot catch up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stuck {
    /// Most hosts have an unknown root key. The string is the name of a node on one of these hosts.
    UnknownRoot(String),
    /// The local trust bundle and those of the hosts have CAs for this role that cannot be merged.
    Conflict(CaRole),
}

impl Stuck {
    pub(crate) fn to_failure(&self) -> Failure {
        let why = match self {
            Stuck::UnknownRoot(node) => format!("{node}: {}", Newer::Root),
            Stuck::Conflict(role) => {
                format!("this keys directory and the hosts disagree about the {role} CA")
            }
        };
        let message = format!("{why}; nothing was signed");
        Failure::new(Code::BadSettings, message, newest_copy_or_repair())
    }
}

/// The result of comparing the keys directory with the hosts.
#[derive(Debug, Clone)]
pub struct CatchUp {
    /// The keys with the bundle to continue with. They are unchanged if `stuck` is set.
    pub keys: ClusterKeys,
    pub(crate) stuck: Option<Stuck>,
    /// The error for each node whose host holds another cluster.
    pub(crate) strangers: BTreeMap<String, Failure>,
    /// A role whose CA another copy of the keys directory is replacing.
    pub(crate) foreign_rotation: Option<CaRole>,
    /// Tells the operator what changes, and which bundles were ignored.
    pub notes: Vec<String>,
}

/// Returns the signed bundles of each host, including the one that `from_log` has for its node.
pub(crate) fn offered_bundles<'a>(
    hosts: &Hosts<'a>,
    from_log: &'a BTreeMap<String, String>,
) -> Vec<BTreeSet<&'a str>> {
    let offered = hosts.iter().map(|&(node, found)| {
        let logged = from_log.get(&node.name).map(String::as_str);
        bundles_in(found).into_iter().chain(logged).collect()
    });
    offered.collect()
}

/// Computes the result of catching up with the hosts, without writing anything. `from_log` maps a
/// node's name to a bundle from the replicated log that the node refused to activate.
pub(crate) fn compare(
    keys: &ClusterKeys,
    hosts: &Hosts<'_>,
    from_log: &BTreeMap<String, String>,
) -> Result<CatchUp, Failure> {
    let strangers = must_be_one_cluster(keys, hosts)?;
    let mut ours = hosts.to_vec();
    ours.retain(|(node, _)| !strangers.contains_key(&node.name));

    // `texts` has the bundles of each host, and `verified` those with a valid signature.
    let texts = offered_bundles(&ours, from_log);
    let verified = keys.verify_all(&texts);
    let has_root_conflict = verified.is_none();
    let verified = verified.unwrap_or_default();
    let mut notes = Vec::new();
    for ((node, found), texts) in ours.iter().zip(&texts) {
        if (found.log || found.running.is_some())
            && texts.iter().any(|it| !verified.contains_key(it))
        {
            let name = &node.name;
            notes.push(ctl_hint!(
                "a trust bundle on {name} is ignored: no current root key signed it; if that node \
                 refuses newer bundles, run: {}",
                "keys repair"
            ));
        }
    }

    let with_unknown_root =
        ours.iter().filter(|(_, it)| Identity::of(keys, it) == Identity::UnknownRoot);
    let with_unknown_root: Vec<&String> = with_unknown_root.map(|(node, _)| &node.name).collect();
    let result = if has_root_conflict {
        Err(Stuck::Conflict(CaRole::Root))
    } else {
        keys.caught_up(&verified)?.map_err(|conflict| Stuck::Conflict(conflict.role))
    };

    // A host with an unknown root key may be the only sign that the local root key was retired.
    // Someone who stole that key could sign a bundle with any CAs. So if there is such a host, a
    // change of CAs is accepted only if most hosts have it.
    let is_vouched_for = |after: &ClusterKeys| {
        let cas = &after.trust_bundle().ca_keys;
        let lists = |text: &&str| verified.get(text).is_some_and(|it| it.ca_keys == *cas);
        let agreeing = texts.iter().filter(|texts| texts.iter().any(lists)).count();
        *cas == keys.trust_bundle().ca_keys || agreeing * 2 > hosts.len()
    };
    let is_outdated = (with_unknown_root.len() + strangers.len()) * 2 > hosts.len()
        || result.as_ref().is_ok_and(|after| !is_vouched_for(after));
    let result = match with_unknown_root.first() {
        Some(node) if is_outdated => Err(Stuck::UnknownRoot((*node).clone())),
        _ => result,
    };

    let stuck = result.as_ref().err().cloned();
    let after = result.unwrap_or_else(|_| keys.clone());
    if after.trust_bundle() != keys.trust_bundle() {
        notes.extend(describe(keys, &after)?);
    }
    if after.must_replace_key(OPERATOR, &[]) {
        notes.push(new_key_note(OPERATOR));
    }
    let foreign_rotation =
        verified.values().chain([after.trust_bundle()]).find_map(|it| after.foreign_rotation(it));
    Ok(CatchUp { keys: after, stuck, strangers, foreign_rotation, notes })
}

/// Describes the change from the keys `before` to the keys `after` catching up.
fn describe(before: &ClusterKeys, after: &ClusterKeys) -> Result<Vec<String>, Failure> {
    let old = before.trust_bundle().epoch;
    let new = after.trust_bundle().epoch;
    if !after.needs_merge {
        return Ok(vec![format!(
            "this keys directory catches up from trust bundle {old} to {new}"
        )]);
    }
    let mut notes = vec![format!(
        "this keys directory and the hosts have different revocations or CAs; trust bundle {new} \
         merges them"
    )];
    let now = SystemTime::now();
    let issued = before.issued()?;
    let known = &before.trust_bundle().revocations;
    let lines = after.trust_bundle().revoked_names().filter(|it| it.is_from_merge());
    for line in lines.filter(|line| !known.contains(&Revocation::Name((*line).clone()))) {
        let name = &line.name;
        let valid = issued
            .iter()
            .filter(|it| it.person.as_ref() == Some(name) && it.state(now) == IssuedState::Valid);
        let listed: String = valid.map(|it| format!("\n  {}", it.key_id)).collect();
        notes.push(format!(
            "two copies have revoked {name}, so every certificate that either has issued for that \
             name since then must be issued again{listed}"
        ));
    }
    Ok(notes)
}
