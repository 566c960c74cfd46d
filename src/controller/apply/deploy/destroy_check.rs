//! Safety checks for `paxos-ctl destroy`, which deletes a cluster's data and keys. The inventory
//! must describe the cluster that the keys belong to. The data directories in the inventory must
//! not hold another cluster's data.
//!
//! A definite mismatch is an error. In doubtful cases, the operator must confirm with
//! `--confirm NAME:MARK`, where the *mark* is a short fingerprint of the root key. A case is
//! doubtful if a member may still exist at a location that is not in the inventory, or if a host
//! holds a cluster with the same name but different keys.

use crate::desired::NodeSpec;
use crate::facts::cluster::Cluster;
use crate::facts::observe::client::QUERY_TIMEOUT;
use crate::facts::observe::membership::newest;
use crate::facts::placement::host_records::recorded_nodes;
use crate::facts::placement::locate::{
    Evidence, Owner, Stray, listed, owner, recorded_members, stray,
};
use crate::facts::state::{KnownMember, KnownMembers};
use crate::facts::trust::Identity;
use crate::host::NodePaths;
use crate::host::wait::in_parallel;
use paxos_ssh_interface::transport::pki::identity;
use paxos_ssh_interface::wire::error::{Code, Failure};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// The length of the mark in bytes. It is shown as eight hex digits, so an operator cannot enter
/// the correct mark by accident.
const MARK_BYTES: usize = 4;

/// Checks that the inventory describes this cluster.
///
/// Returns the nodes that may still exist at a location that is not in the inventory. `destroy`
/// will not remove them. They are normally former members, which must not be running. If one is a
/// current member, the check fails unless the operator has confirmed with the correct `mark`.
pub(crate) fn check_destroy_target(cluster: &Cluster, mark: &str) -> Result<Vec<Stray>, Failure> {
    let remembered = recorded_members(cluster);
    let members = reported_members(cluster).unwrap_or_else(|| remembered.clone());
    let strays =
        in_parallel(&members, |member| stray(cluster, &member.name, Some(&member.address)));
    let mut strays: Vec<Stray> = strays.into_iter().flatten().collect();
    // Nodes that have a record in the keys directory but are not members are former members.
    let mut former_names = recorded_nodes(cluster);
    former_names.retain(|name| members.iter().all(|member| member.name != *name));
    let mut former: Vec<Stray> = in_parallel(&former_names, |name| stray(cluster, name, None))
        .into_iter()
        .flatten()
        .collect();
    if members.is_empty() {
        // The membership is unknown, so treat every node in the keys directory as a current member.
        strays.append(&mut former);
    }

    if strays.iter().any(Stray::is_certain) {
        return Err(inventory_mismatch(cluster, &listed(&strays)));
    }
    must_not_run(&former)?;
    must_have_same_identities(cluster, &members, &remembered)?;
    must_be_confirmed(cluster, mark, &strays)?;
    Ok([strays, former].concat())
}

/// Fails if a former member still runs. After `destroy`, nothing would record where it is.
fn must_not_run(former: &[Stray]) -> Result<(), Failure> {
    let running = Vec::from_iter(former.iter().filter(|it| it.evidence == Evidence::Runs));
    if running.is_empty() {
        return Ok(());
    }
    let names = Vec::from_iter(running.iter().map(|it| it.name.as_str())).join(",");
    let message =
        format!("a former member would be left running: {}; nothing was changed", listed(running));
    let hint = ctl_hint!(
        "stop it on its host, or stop it and delete its data: {}",
        "deploy --remove {names} --purge"
    );
    Err(Failure::new(Code::BadSettings, message, hint))
}

/// Returns the members that the running nodes report, except members that never got a certificate.
fn reported_members(cluster: &Cluster) -> Option<Vec<KnownMember>> {
    let responses = cluster.node_client().ok()?.query_all(&cluster.contacts(), QUERY_TIMEOUT);
    // Ignore the report of a node that has no leader, because it may have missed membership
    // changes.
    let status = newest(&responses).filter(|status| status.leader.is_some())?;
    let mut members = KnownMembers::from(status).members;
    members.retain(|member| cluster.keys_dir.join("nodes").join(&member.name).is_dir());
    Some(members)
}

/// Checks that the inventory has each member's real ID and address. This catches a copied inventory
/// that has new ports or IDs but still points to the original cluster's directories.
///
/// Until the first deployment has finished, a different address is accepted, because the operator
/// may have corrected it.
fn must_have_same_identities(
    cluster: &Cluster,
    members: &[KnownMember],
    remembered: &[KnownMember],
) -> Result<(), Failure> {
    let is_unfinished = matches!(cluster.state(), Ok(Some(state)) if state.raise_to.is_some());
    let differs = |member: &KnownMember| {
        let node = cluster.topology.node(&member.name)?;
        let is_same = |known: &KnownMember| {
            known.id == node.id.0 && (is_unfinished || known.address == node.address())
        };
        if is_same(member) || remembered.iter().any(is_same) {
            return None;
        }
        // A mismatch matters only if the directory holds a node that `destroy` would delete.
        let found = cluster.inspect(node).ok()?;
        (found.log || found.running.is_some()).then(|| {
            let KnownMember { name, id, address, .. } = member;
            let other_id = node.id.0;
            let other_address = node.address();
            format!("{name} has id {id} at {address}, not id {other_id} at {other_address}")
        })
    };
    let differences: Vec<String> = members.iter().filter_map(differs).collect();
    if differences.is_empty() {
        return Ok(());
    }
    Err(inventory_mismatch(cluster, &differences.join("; ")))
}

fn inventory_mismatch(cluster: &Cluster, why: &str) -> Failure {
    let message = format!(
        "this inventory does not describe cluster {}, whose keys are in {}: {why}; nothing was \
         changed",
        cluster.topology.cluster,
        cluster.keys_dir.display()
    );
    let hint = "to destroy that cluster, use an inventory that lists all its members as they were \
        deployed; for a second cluster, give this inventory another paxos_cluster";
    Failure::new(Code::BadSettings, message, hint)
}

/// Fails if a data directory belongs to a cluster with another name. Requires the mark in two
/// cases:
///
/// * A data directory belongs to a cluster with the same name but different keys.
/// * `unseen` is not empty. It lists members that could not be located and may still be running.
fn must_be_confirmed(cluster: &Cluster, mark: &str, unseen: &[Stray]) -> Result<(), Failure> {
    let name = &cluster.topology.cluster;
    let nodes = &cluster.topology.nodes;
    let owners = in_parallel(nodes, |node| owner(cluster, &NodePaths::of(node)));
    let own_root = || std::fs::read(cluster.keys_dir.join(identity::ROOT)).unwrap_or_default();
    let mut foreign = Vec::new();
    let mut roots = BTreeSet::new();
    let mut runs = false;
    for (node, inspected) in nodes.iter().zip(owners) {
        // Skip a host that cannot be inspected, because a later step of `destroy` will fail on it.
        let Ok((found, owner)) = inspected else { continue };
        match owner {
            Owner::OtherCluster(other) => {
                let (node, directory) = (&node.name, node.data_dir.display());
                let message = format!(
                    "{directory} on the host of {node} holds a node of cluster {other}, not of \
                     {name}; nothing was changed"
                );
                let hint = format!("correct the host or the paxos_data_dir of {node}");
                return Err(Failure::new(Code::BadSettings, message, hint));
            }
            Owner::OtherRoot(line) => {
                foreign.push(node.name.as_str());
                roots.insert(line);
                runs |= found.running.is_some();
            }
            Owner::ThisNode | Owner::OtherNode(_) if has_other_cluster_id(cluster, node) => {
                foreign.push(node.name.as_str());
                roots.insert(own_root());
                runs |= found.running.is_some();
            }
            Owner::ThisNode | Owner::OtherNode(_) => {}
        }
    }

    let mut doubts = Vec::new();
    if !foreign.is_empty() {
        let state = if runs { "runs" } else { "has data" };
        let nodes = foreign.join(", ");
        doubts.push(format!(
            "cluster {name} {state} ({nodes}) but uses different keys: {} lacks its CAs",
            cluster.keys_dir.display()
        ));
    }
    if !unseen.is_empty() {
        doubts.push(format!("cannot locate all members with this inventory: {}", listed(unseen)));
        roots.insert(own_root());
    }

    let wanted = mark_of(&roots);
    if doubts.is_empty() || mark == wanted {
        return Ok(());
    }
    let first = if unseen.is_empty() {
        "destroy it from the directory that has its keys, or specify them with --keys-dir; to \
         destroy it and its data without the keys"
    } else {
        "use the inventory that the cluster was deployed with; if these members are gone for \
         good, and no node needs the keys any more"
    };
    let message = format!("{}; nothing was changed", doubts.join("; "));
    Err(Failure::new(Code::Denied, message, format!("{first}: --confirm {name}:{wanted}")))
}

/// Returns whether the node belongs to a different cluster than the keys directory does. Two
/// clusters can have the same root key, because `destroy` keeps a root key that the operator
/// supplied.
fn has_other_cluster_id(cluster: &Cluster, node: &NodeSpec) -> bool {
    let Ok(Some(keys)) = cluster.open_keys() else { return false };
    cluster.with_hosts(&[node], |hosts| {
        hosts
            .iter()
            .any(|(_, found)| matches!(Identity::of(&keys, found), Identity::OtherCluster(_)))
    })
}

/// Returns a fingerprint of these root keys, short enough to type.
fn mark_of(lines: &BTreeSet<Vec<u8>>) -> String {
    let digest = lines.iter().fold(Sha256::new(), Sha256::chain_update).finalize();
    hex::encode(&digest[..MARK_BYTES])
}
