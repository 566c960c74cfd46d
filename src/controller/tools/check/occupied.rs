//! The `port` and `cluster` checks of `paxos-ctl check`, which detect conflicts with existing
//! processes and data on a host.

use super::report::{Grade, Row};
use crate::desired::NodeSpec;
use crate::facts::found::Facts;
use crate::facts::state::ClusterState;
use crate::host::HostState;
use crate::host::agent::ports::SettingsOwner;
use crate::host::error::HostError;
use crate::keys::ClusterKeys;
use crate::plan::blocker::{Blocker, blocker};
use paxos_ssh_interface::files::yaml;
use paxos_ssh_interface::transport::pki::certify::PublicKey;

/// Checks that the node can listen on its port. `refused` is the error, if any, from starting a
/// test listener on that port.
pub fn grade_port(node: &NodeSpec, found: &HostState, refused: Option<&HostError>) -> Row {
    let name = node.name.as_str();
    let listen = node.listen.join(", ");
    if let Some(holder) = found.held.first() {
        let blocker = Blocker::PortHeld(node.name.clone(), holder.clone());
        return Row::new(Grade::Fail, name, "port", blocker.to_string(), blocker.hint());
    }
    match (found.running, refused) {
        (Some(pid), _) => {
            Row::pass(name, "port", format!("the node listens on {listen} (pid {pid})"))
        }
        (None, Some(error)) => Row::failed(name, "port", error),
        (None, None) => Row::pass(name, "port", format!("{listen} is available")),
    }
}

/// Returns the report row for a failed check: the inventory gives the node a new listen address,
/// but the node's host does not have that address.
pub(super) fn no_address(node: &NodeSpec, address: String) -> Row {
    let blocker = Blocker::NoAddress { node: node.name.clone(), address };
    Row::new(Grade::Fail, &node.name, "port", blocker.to_string(), blocker.hint())
}

/// What the controller knows of the cluster.
#[derive(Debug, Clone, Copy)]
pub struct KnownCluster<'a> {
    pub cluster: &'a str,
    /// The cluster's state file, if the local keys directory has it.
    pub state: Option<&'a ClusterState>,
    pub keys: Option<&'a ClusterKeys>,
}

/// Checks that any files on the host belong to this node and are consistent with the cluster's
/// state file.
pub fn grade_cluster(node: &NodeSpec, found: &HostState, known: KnownCluster<'_>) -> Row {
    let name = node.name.as_str();
    let fail = |detail, remedy| Row::new(Grade::Fail, name, "cluster", detail, remedy);
    if let Some(whose) = foreign_owner(node, found, known) {
        let remedy = format!(
            "check that the inventory and --keys-dir match the cluster on that host; or destroy \
             that cluster; or give {name} another paxos_data_dir and paxos_port"
        );
        return fail(whose, remedy);
    }
    let formed_elsewhere = known.state.is_none() && (found.log || found.running.is_some());
    let blocker = if formed_elsewhere {
        Some(Blocker::FormedElsewhere(vec![node.name.clone()]))
    } else {
        let facts = Facts { state: known.state.cloned(), ..Facts::default() };
        blocker(node, &found.into(), &facts)
    };
    if let Some(blocker) = blocker {
        return fail(blocker.to_string(), blocker.hint());
    }
    let detail = match (found.running, found.log) {
        (Some(_), _) => "the node is running",
        (None, true) => "the node is deployed, but not running",
        (None, false) => "no cluster is installed",
    };
    Row::pass(name, "cluster", detail)
}

/// Describes the other node or cluster, if any, that owns the data on the host. `found.files` holds
/// the settings file at index 0, and the public root key at index 1.
fn foreign_owner(node: &NodeSpec, found: &HostState, known: KnownCluster<'_>) -> Option<String> {
    let text = |at: usize| {
        let bytes = found.files.get(at)?.as_deref()?;
        std::str::from_utf8(bytes).ok()
    };
    // Ignore a settings file that cannot be parsed, because a deployment overwrites it.
    let named = text(0).and_then(|text| yaml::deserialize::<SettingsOwner>(text).ok());
    if let Some(SettingsOwner { cluster, node: other, id, .. }) = named
        && (cluster != known.cluster || other != node.name || id != node.id.0)
    {
        return Some(format!(
            "the existing data belongs to node {other} (id {id}) of cluster {cluster}"
        ));
    }
    let root = text(1).and_then(|line| PublicKey::from_openssh(line.trim()).ok());
    match (root, known.keys) {
        (Some(there), Some(keys)) if !keys.had_root(&there) => Some(format!(
            "the existing data belongs to another cluster named {}: its root key is different",
            known.cluster
        )),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::NodePaths;
    use crate::host::found::PortHolder;
    use crate::keys::tests::new_keys;
    use crate::plan::planner::tests::{state, three_nodes};
    use paxos_ssh_interface::transport::pki::bundle::CaRole;
    use paxos_ssh_interface::transport::pki::certify;

    #[test]
    fn a_port_is_free_or_held_by_the_node_or_by_another_process() {
        let node = &three_nodes().nodes[0];
        let mut found = HostState::default();
        assert_eq!(grade_port(node, &found, None).verdict, Grade::Pass);
        let reason = "Cannot assign requested address";
        let error =
            HostError::new(&NodePaths::of(node), "listen for it", reason, "see paxos_listen");
        assert_eq!(grade_port(node, &found, Some(&error)).verdict, Grade::Fail);
        found.running = Some(7);
        assert!(grade_port(node, &found, None).detail.contains("pid 7"));
        found.running = None;
        let process = Some((9, "nginx".to_owned()));
        let address = "127.0.0.1:1".to_owned();
        found.held = vec![PortHolder { address, process, node: None }];
        let row = grade_port(node, &found, None);
        assert_eq!(row.verdict, Grade::Fail);
        assert!(row.detail.contains("nginx (pid 9)"), "{row:?}");
        assert!(row.remedy.is_some_and(|remedy| remedy.contains("stop nginx")));
    }

    #[test]
    fn files_of_another_cluster_fail_the_check() {
        let topology = three_nodes();
        let node = &topology.nodes[0];
        let (_folder, mut keys, _) = new_keys();
        let replaced = keys.keys().root().clone();
        keys.begin_rotation(CaRole::Root).unwrap();
        keys.switch(CaRole::Root).unwrap();
        keys.drop_ca(CaRole::Root).unwrap();
        let ours = keys.keys().root().clone();
        let theirs = certify::new_key("theirs").unwrap().public_key().clone();
        let mut state = state(&topology, &[]);
        let files = |settings: &str, root: &PublicKey| {
            let root = certify::public_line(root).into_bytes();
            vec![Some(settings.as_bytes().to_vec()), Some(root)]
        };
        let settings = "cluster: c\nnode: n1\nid: 1\nlisten: []\n";
        let check = |found: &HostState, state: Option<&ClusterState>| {
            let known = KnownCluster { cluster: "c", state, keys: Some(keys.keys()) };
            let row = grade_cluster(node, found, known);
            (row.verdict, row.detail)
        };
        let nothing = HostState { files: vec![None, None], ..HostState::default() };
        assert_eq!(check(&nothing, None).0, Grade::Pass);
        let deployed =
            HostState { log: true, files: files(settings, &ours), ..HostState::default() };
        assert_eq!(check(&deployed, Some(&state)).0, Grade::Pass);
        let (grade, detail) = check(&deployed, None);
        assert_eq!(grade, Grade::Fail, "a log that the controller has no record of");
        assert!(detail.contains("already have logs"), "{detail}");
        let other = HostState { files: files(settings, &theirs), ..HostState::default() };
        assert_eq!(check(&other, Some(&state)).0, Grade::Fail, "another root");
        let slept =
            HostState { log: true, files: files(settings, &replaced), ..HostState::default() };
        assert_eq!(check(&slept, Some(&state)).0, Grade::Pass, "the previous root");
        for text in ["cluster: d\nnode: n1\nid: 1\n", "cluster: c\nnode: n2\nid: 2\n"] {
            let other = HostState { files: files(text, &ours), ..HostState::default() };
            assert_eq!(check(&other, Some(&state)).0, Grade::Fail, "{text}");
        }
        let rubbish = HostState { files: files("][", &ours), ..HostState::default() };
        assert_eq!(check(&rubbish, None).0, Grade::Pass, "it has no owner");
        state.mark_given("n1");
        let (grade, detail) = check(&nothing, Some(&state));
        assert_eq!(grade, Grade::Fail);
        assert!(detail.contains("its log is gone"), "{detail}");
        state.nodes.retain(|node| node.name != "n1");
        assert_eq!(check(&nothing, Some(&state)).0, Grade::Pass, "deploy adds it");
    }
}
