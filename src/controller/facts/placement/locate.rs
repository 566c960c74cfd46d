//! Finds the actual locations of a cluster's nodes, without relying on the inventory.
//!
//! The inventory can be wrong. For example, an operator may copy it and change the hosts, while the
//! copy still refers to the keys of the original cluster. So a destructive command first checks the
//! running cluster and the controller's records. These show which nodes are members, where each was
//! deployed, and which node owns a data directory.

use super::host_records::recorded_paths;
use crate::desired::Connection;
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::{Contact, NodeClient, QUERY_TIMEOUT};
use crate::facts::state::{GenesisDelivery, KnownMember};
use crate::host::agent::ports::SettingsOwner;
use crate::host::error::HostError;
use crate::host::wait::in_parallel;
use crate::host::{HostState, NodePaths, Wanted, in_keys, names};
use paxos_ssh_interface::transport::pki::certify::PublicKey;
use paxos_ssh_interface::transport::pki::identity;
use std::fmt;

/// The owner of the files in a node's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The directory belongs to the expected node, or is unused.
    ThisNode,
    /// The directory belongs to another node of this cluster, with the given name.
    OtherNode(String),
    /// The directory belongs to another cluster, with the given name.
    OtherCluster(String),
    /// The directory belongs to a cluster with the same name but different keys. The value is that
    /// cluster's public root key.
    OtherRoot(Vec<u8>),
}

/// Inspects a node's directory, and finds its owner.
pub(crate) fn owner(cluster: &Cluster, paths: &NodePaths) -> Result<(HostState, Owner), HostError> {
    let files = [in_keys(identity::ROOT), names::SETTINGS.to_owned()];
    let found = cluster.host.find(paths, &Wanted { executable: None, files: &files })?;
    let file = |at: usize| found.files.get(at).and_then(Option::as_deref);
    let root = file(0).unwrap_or_default();
    let is_node = found.running.is_some() || (found.log && !root.is_empty());
    let owner = match SettingsOwner::of(file(1)) {
        Some(named) if named.cluster != cluster.topology.cluster => {
            Owner::OtherCluster(named.cluster)
        }
        _ if is_node && !knows_root(cluster, root) => Owner::OtherRoot(root.to_vec()),
        Some(named) if named.node != paths.node => Owner::OtherNode(named.node),
        _ => Owner::ThisNode,
    };
    Ok((found, owner))
}

/// Returns whether `line`, a node's public root key, is a current or former root key of this
/// cluster.
fn knows_root(cluster: &Cluster, line: &[u8]) -> bool {
    let there = std::str::from_utf8(line).ok();
    let there = there.and_then(|line| PublicKey::from_openssh(line.trim()).ok());
    match (there, cluster.open_keys()) {
        (Some(there), Ok(Some(keys))) => keys.had_root(&there),
        // The controller's keys or the node's root key are unreadable. Assume a match if the
        // controller has saved state for the cluster.
        _ => matches!(cluster.state(), Ok(Some(_))),
    }
}

/// Returns the host state if the node's process or log exists at `paths`.
fn node_at(cluster: &Cluster, paths: &NodePaths) -> Result<Option<HostState>, HostError> {
    let (found, owner) = owner(cluster, &NodePaths { listen: Vec::new(), ..paths.clone() })?;
    let is_there = found.log || found.running.is_some();
    Ok((is_there && owner == Owner::ThisNode).then_some(found))
}

/// A node that exists, or may exist, somewhere other than its inventory location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stray {
    pub(crate) name: String,
    pub(crate) evidence: Evidence,
    /// A description of the location for messages: a directory and a host, or a network address.
    location: String,
}

/// The evidence for a [`Stray`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    Runs,
    HasData,
    /// The node may or may not be elsewhere. There are two cases:
    ///
    /// * The host on which the node was deployed cannot be inspected.
    /// * The node was found at both locations, but they may be one host under two names.
    Unknown,
}

impl Stray {
    /// Returns whether the node was actually observed at the other location.
    pub(crate) fn is_certain(&self) -> bool {
        self.evidence != Evidence::Unknown
    }
}

impl fmt::Display for Stray {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self.evidence {
            Evidence::Runs => "runs",
            Evidence::HasData => "has its data",
            Evidence::Unknown => "may still be running",
        };
        write!(f, "{} {what} {}", self.name, self.location)
    }
}

/// Describes a node's location for a message, as "in DIRECTORY on HOST".
pub(super) fn describe(paths: &NodePaths) -> String {
    let host = match &paths.connection {
        Connection::Local => "this machine".to_owned(),
        Connection::Ssh(login) => format!("the host of \"{}\"", login.to_command()),
        Connection::Kubectl(pod) => format!("pod {}", pod.name),
    };
    format!("in {} on {host}", paths.directory.display())
}

/// Returns the members that may have been started, according to the controller's saved state.
pub(crate) fn recorded_members(cluster: &Cluster) -> Vec<KnownMember> {
    let Ok(Some(state)) = cluster.state() else { return Vec::new() };
    let mut members = state.known().members;
    members.retain(|member| {
        let founder = state.node(&member.name).filter(|founder| founder.id == member.id);
        founder.is_none_or(|founder| founder.genesis == GenesisDelivery::Given)
    });
    members
}

/// Returns the members among `names` that were observed somewhere other than their inventory
/// location.
pub(crate) fn found_elsewhere(cluster: &Cluster, names: &[String]) -> Vec<Stray> {
    let mut members = recorded_members(cluster);
    members.retain(|member| names.contains(&member.name));
    let strays = in_parallel(&members, |one| stray(cluster, &one.name, Some(&one.address)));
    strays.into_iter().flatten().filter(Stray::is_certain).collect()
}

/// The result of looking for a node at the location that was recorded when it was deployed.
enum AtRecord<'a> {
    NoRecord,
    /// The recorded host cannot be inspected.
    Unreachable,
    Absent,
    Found(&'a HostState),
}

/// Checks whether a node is somewhere other than its inventory location. Two places are searched:
/// the host and directory that were recorded when the node was deployed, and `address`, the node's
/// address in the cluster's membership. Returns `None` if the node is where the inventory expects
/// it, or does not exist anywhere.
pub(crate) fn stray(cluster: &Cluster, name: &str, address: Option<&str>) -> Option<Stray> {
    let node = cluster.topology.node(name);
    let inventory_paths = node.map(NodePaths::of);
    let recorded = recorded_paths(cluster, name);
    if let (Some(expected), Some(recorded)) = (&inventory_paths, &recorded)
        && expected.connection == recorded.connection
        && expected.directory == recorded.directory
    {
        return None;
    }

    // The node's state at its inventory location, if it exists there.
    let here = inventory_paths.and_then(|paths| node_at(cluster, &paths).ok().flatten());
    let inspected = recorded.as_ref().map(|paths| node_at(cluster, paths));
    let there = match &inspected {
        None => AtRecord::NoRecord,
        Some(Err(_)) => AtRecord::Unreachable,
        Some(Ok(None)) => AtRecord::Absent,
        Some(Ok(Some(state))) => AtRecord::Found(state),
    };
    let at_address = address.map(|address| format!("at {address}"));
    let location = recorded.as_ref().map(describe).or(at_address.clone())?;
    let stray = |evidence, location| Some(Stray { name: name.to_owned(), evidence, location });
    match (there, here) {
        // The two locations may be the same host under different names, so compare the processes.
        (AtRecord::Found(there), Some(here)) if there.running.is_some() => {
            let is_same = (there.running, there.began) == (here.running, here.began);
            if is_same { None } else { stray(Evidence::Runs, location) }
        }
        (AtRecord::Found(_), Some(_)) => stray(Evidence::Unknown, location),
        (AtRecord::Found(there), None) if there.running.is_some() => {
            stray(Evidence::Runs, location)
        }
        (AtRecord::Found(_), None) => stray(Evidence::HasData, location),
        (_, Some(_)) => None,
        _ if address.is_some_and(|address| responds(cluster, name, address)) => {
            stray(Evidence::Runs, at_address?)
        }
        (AtRecord::Absent, None) => None,
        // There is no record, and the inventory has the member's address, so nothing has moved.
        (AtRecord::NoRecord, None)
            if node.is_some_and(|node| Some(&*node.address()) == address) =>
        {
            None
        }
        (AtRecord::Unreachable | AtRecord::NoRecord, None) => stray(Evidence::Unknown, location),
    }
}

/// Returns whether the node responds at `address` with a host certificate of this cluster.
fn responds(cluster: &Cluster, name: &str, address: &str) -> bool {
    // Do not use `Cluster::node_client`, which fails if the inventory's hosts hold another cluster.
    // This query goes to `address`, and does not involve those hosts.
    let client =
        cluster.existing_keys().and_then(|it| NodeClient::new(&it, &cluster.topology.cluster));
    let (Ok(client), Some(contact)) = (client, Contact::at(name, address)) else { return false };
    client.query_all(&[contact], QUERY_TIMEOUT).values().any(Result::is_ok)
}

/// Formats the strays as a semicolon-separated list for a message.
pub(crate) fn listed<'a>(strays: impl IntoIterator<Item = &'a Stray>) -> String {
    strays.into_iter().map(Stray::to_string).collect::<Vec<_>>().join("; ")
}
