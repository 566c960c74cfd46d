//! `paxos-ctl status`: the state of a cluster's hosts and nodes.
//!
//! `overview` summarizes the nodes' status reports. `advice` suggests disaster recovery if too many
//! nodes are lost. `access` reports nodes that admit different users. `logs` merges the logs of all
//! nodes, and those that `sidecar_logs` reads.

mod access;
pub(crate) mod advice;
pub mod logs;
pub(crate) mod overview;
pub mod sidecar_logs;
pub mod sidecars;

use super::status::advice::advise;
use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::found::{Facts, NodeFacts};
use crate::facts::observe::client::{NodeClient, NodeResponse, QUERY_TIMEOUT, access_reports};
use crate::facts::observe::differences;
use crate::facts::observe::differences::Difference;
use crate::facts::observe::membership::Membership;
use crate::facts::observe::starting::{LINES, progress};
use crate::facts::old_releases::must_be_supported;
use crate::facts::placement::homes::{Location, elsewhere};
use crate::facts::placement::locate::recorded_members;
use crate::facts::placement::mismatch::Mismatch;
use crate::facts::state::KnownMember;
use crate::facts::trust::{Hosts, IF_KEYS_ARE_LOST, compare, must_be_one_cluster};
use crate::host::wait::in_parallel;
use crate::host::{HostState, NodePaths};
use crate::plan::planner::plan_nodes;
use crate::plan::scale::scaled;
use overview::{Observed, Overview, overview};
use paxos_ssh_interface::transport::pki::bundle::CaRole;
use paxos_ssh_interface::wire::error::{Code, Failure};
use std::collections::BTreeMap;

/// Returns a warning if a CA rotation is unfinished, whichever copy of the keys directory began it.
/// `epoch` is that of the newest trust bundle that a node reports.
pub fn unfinished_rotation(cluster: &Cluster, epoch: Option<u64>) -> Option<String> {
    let mut keys = cluster.existing_keys().ok()?;
    if epoch > Some(keys.trust_bundle().epoch) {
        keys = cluster.current_trust(&cluster.named_nodes(&[]).ok()?).ok()?;
    }
    let role = CaRole::ALL.into_iter().find(|it| keys.trust_bundle().ca_keys(*it).count() > 1)?;
    Some(ctl_hint!(
        "warning: the rotation of the {role} CA is unfinished; when the users have their new \
         files, run this with the keys directory that began it: {}",
        "keys resume"
    ))
}

/// Each host's state, or the error from inspecting it, by node name.
type HostStates = BTreeMap<String, Result<HostState, String>>;

fn runs(found: &Result<HostState, String>) -> bool {
    found.as_ref().is_ok_and(|found| found.running.is_some())
}

/// Returns the nodes whose hosts could be inspected, with their states.
fn reached<'a>(
    nodes: &[&'a NodeSpec],
    found: &'a HostStates,
) -> Vec<(&'a NodeSpec, &'a HostState)> {
    nodes.iter().filter_map(|node| Some((*node, found.get(&node.name)?.as_ref().ok()?))).collect()
}

/// The node-related output of `paxos-ctl status`.
pub struct Status {
    pub overview: Overview,
    /// Where the cluster's members differ from the inventory.
    pub differences: Vec<Difference>,
    pub responses: BTreeMap<String, NodeResponse>,
}

/// Collects the status of all hosts and nodes, with a five-second timeout for nodes. Works even if
/// everything is down.
///
/// Fails if nodes may be running but the operator's credentials are unusable, because the nodes'
/// health cannot be queried.
pub fn gather(cluster: &Cluster) -> Result<Status, Failure> {
    let nodes = cluster.named_nodes(&[])?;
    let mut seen = Observed { found: inspect_hosts(cluster), ..Observed::default() };
    if let Ok(Some(keys)) = cluster.open_keys() {
        for (node, failure) in must_be_one_cluster(&keys, &reached(&nodes, &seen.found))? {
            seen.found.insert(node, Err(format!("{}; {}", failure.message, failure.hint)));
        }
    }

    let client = client_after_catching_up(cluster, &reached(&nodes, &seen.found));
    if let Ok(client) = &client {
        seen.responses = client.query_all(&cluster.contacts(), QUERY_TIMEOUT);
    }
    seen.elsewhere = elsewhere(cluster, &reached(&nodes, &seen.found));
    if let Err(failure) = client {
        // Without credentials, we cannot query the health of running nodes.
        if let Some(elsewhere) = seen.elsewhere.first() {
            return Err(elsewhere.failure());
        }
        if seen.found.values().any(runs) {
            return Err(credentials_error(cluster, failure));
        }
    }

    // A running node that does not respond may still be starting. Its log shows the progress.
    let is_silent = |node: &&&NodeSpec| {
        seen.found.get(&node.name).is_some_and(runs)
            && seen.responses.get(&node.name).is_some_and(Result::is_err)
    };
    let silent: Vec<&NodeSpec> = nodes.iter().filter(is_silent).copied().collect();
    let logs = in_parallel(&silent, |node| cluster.host.log_tail(&NodePaths::of(node), LINES));
    for (node, lines) in silent.into_iter().zip(logs) {
        let progress = lines.ok().and_then(|lines| progress(&lines));
        seen.starting.extend(progress.map(|progress| (node.name.clone(), progress)));
    }

    seen.exists = exists(cluster, &seen.found);
    let mut differences = Vec::new();
    match facts(cluster, &seen) {
        Ok(facts) => {
            seen.blockers = plan_nodes(&cluster.topology, &facts).blockers;
            let wanted = Membership::from(&*scaled(&cluster.topology, &facts));
            differences
                .extend(facts.reported.iter().flat_map(|it| differences::between(it, &wanted)));
        }
        Err(failure) => seen.failure = Some(failure),
    }
    // Do not report a node as installed elsewhere just because the login account cannot read its
    // files. Such a node can still be queried, so show the health that it reports.
    seen.elsewhere.retain(|it| !matches!(it.place, Location::Mismatch(Mismatch::NoAccess(_))));

    let mut overview = overview(&cluster.topology, &seen);
    if !seen.has_quorum() && has_moved(cluster, &seen) {
        overview.next = ctl_hint!("{} moves the nodes to the addresses in the inventory", "deploy");
    }
    if overview.health != "healthy" {
        advise(cluster, &seen, &mut overview);
    }
    access::check(cluster, &access_reports(&seen.responses), &mut overview);
    if overview.health == "healthy"
        && let Some(advice) = raise_advice(&seen)
    {
        overview.next = advice;
    }
    if let Err(Failure { message, hint, .. }) = must_be_supported(seen.responses.values().flatten())
    {
        overview.next = format!("{message}; {hint}");
    }
    Ok(Status { overview, differences, responses: seen.responses })
}

/// Returns a client for querying the nodes. Fails if the hosts' trust bundles show that the nodes
/// would refuse it, because their silence would then be mistaken for an outage.
fn client_after_catching_up(cluster: &Cluster, hosts: &Hosts<'_>) -> Result<NodeClient, Failure> {
    let catch_up = compare(&cluster.existing_keys()?, hosts, &BTreeMap::new())?;
    NodeClient::new(&catch_up.keys, &cluster.topology.cluster)
}

/// Suggests raising the cluster version if all nodes support a higher one. The cluster version
/// determines which features are enabled.
fn raise_advice(seen: &Observed) -> Option<String> {
    let all = || seen.responses.values().flatten();
    let version = all().filter_map(|status| status.cluster_version).max()?;
    let supported = all().map(|status| status.cluster_versions.1).min()?;
    (supported > version).then(|| {
        ctl_hint!(
            "the cluster is at version {version} and lacks the features of version {supported}, \
             which all nodes support; once no rollback is needed: {}",
            "upgrade --raise"
        )
    })
}

/// Returns whether a deployment would move a member to a new address. That is the case if the
/// member's address in the inventory differs from its last known address, and nothing blocks the
/// deployment.
fn has_moved(cluster: &Cluster, seen: &Observed) -> bool {
    let moves = |member: &KnownMember| {
        cluster.topology.node(&member.name).is_some_and(|node| node.address() != member.address)
    };
    seen.blockers.is_empty()
        && seen.failure.is_none()
        && recorded_members(cluster).iter().any(moves)
}

fn inspect_hosts(cluster: &Cluster) -> HostStates {
    let found = in_parallel(&cluster.topology.nodes, |node| {
        cluster.inspect_trust(node).map_err(|error| error.to_string())
    });
    cluster.node_names().into_iter().zip(found).collect()
}

/// Returns whether any trace of the cluster exists, locally or on its hosts.
pub fn is_known(cluster: &Cluster) -> bool {
    exists(cluster, &inspect_hosts(cluster))
}

/// Returns whether the cluster may exist. If a host cannot be inspected, the result is true,
/// because a node may be installed there.
fn exists(cluster: &Cluster, found: &HostStates) -> bool {
    let has_trace = |found: &HostState| {
        let others = found.held.iter().filter_map(|holder| holder.node.as_ref());
        let mut others = others.map(|other| &other.cluster);
        found.directory
            || found.running.is_some()
            || others.any(|other| *other == cluster.topology.cluster)
    };
    found.values().any(|found| found.as_ref().map_or(true, has_trace))
        || !matches!(cluster.state(), Ok(None))
        || !matches!(cluster.open_keys(), Ok(None))
}

/// Builds the error for running nodes that cannot be queried because the credentials are unusable.
fn credentials_error(cluster: &Cluster, failure: Failure) -> Failure {
    if !matches!(cluster.open_keys(), Ok(None)) {
        return failure.with_code(Code::BadSettings);
    }
    let name = &cluster.topology.cluster;
    let directory = cluster.keys_dir.display();
    let message = format!(
        "cluster {name} is running, but {directory} lacks its CAs, so its nodes cannot be queried"
    );
    let hint = format!("specify its keys directory with --keys-dir; {IF_KEYS_ARE_LOST}");
    Failure::new(Code::BadSettings, message, hint)
}

/// Converts the observations into input for the deployment planner.
fn facts(cluster: &Cluster, seen: &Observed) -> Result<Facts, Failure> {
    let state = cluster.state()?;
    let keys = cluster.open_keys()?.is_some();
    let nodes = seen.found.iter().map(|(name, found)| {
        let unknown = |why: &String| {
            let hint = ctl_hint!("{} shows what to do about its host", "plan");
            NodeFacts { unreachable: Some((why.clone(), hint)), ..NodeFacts::default() }
        };
        (name.clone(), found.as_ref().map_or_else(unknown, NodeFacts::from))
    });
    let nodes = nodes.collect();
    let elsewhere = seen.elsewhere.clone();
    let version =
        seen.responses.values().flatten().filter_map(|status| status.cluster_version).max();
    let reported = Membership::reported(&seen.responses);
    let mut facts = Facts { state, keys, nodes, elsewhere, version, reported, ..Facts::default() };
    facts.add_voters_if_scaled(cluster);
    Ok(facts)
}
