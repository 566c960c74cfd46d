//! Generates a node's settings file from the inventory.

use super::cluster::Cluster;
use super::state::{ClusterState, Founder};
use crate::desired::tuning::put;
use crate::desired::{NodeSpec, Topology};
use crate::host::{HostState, NodePaths, names};
use paxos_ssh_interface::wire::error::{Code, Failure};
use paxos_ssh_server::config::{Environment, Loaded};
use serde::Serialize;
use std::path::PathBuf;

#[derive(Serialize)]
struct PeerText {
    name: String,
    id: u64,
    address: String,
}

#[derive(Serialize)]
struct SettingsText<'a> {
    cluster: &'a str,
    node: &'a str,
    id: u64,
    listen: &'a [String],
    data_dir: PathBuf,
    keys_dir: PathBuf,
    peers: Vec<PeerText>,
    #[serde(skip_serializing_if = "Option::is_none")]
    connections_max: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    http: Option<&'a str>,
}

/// Returns the contents of a node's `config.yaml`.
///
/// Once the cluster exists, `peers` always lists the nodes with which the cluster was created. So
/// adding or removing a node in the inventory does not change the other nodes' settings.
///
/// Optional settings are omitted unless the inventory sets them, and the node then uses its
/// defaults.
///
/// # Errors
/// Returns the serialiser's message if a path is not valid UTF-8.
pub fn settings_text(
    topology: &Topology,
    state: Option<&ClusterState>,
    node: &NodeSpec,
) -> Result<String, String> {
    let wanted = |peer: &NodeSpec| PeerText {
        name: peer.name.clone(),
        id: peer.id.0,
        address: peer.address(),
    };
    let formed = |peer: &Founder| PeerText {
        name: peer.name.clone(),
        id: peer.id,
        address: peer.address.clone(),
    };
    let mut peers: Vec<PeerText> = match state {
        Some(state) => state.nodes.iter().map(formed).collect(),
        None => topology.nodes.iter().map(wanted).collect(),
    };
    peers.retain(|peer| peer.id != node.id.0);
    let text = SettingsText {
        cluster: &topology.cluster,
        node: &node.name,
        id: node.id.0,
        listen: &node.listen,
        data_dir: node.data_dir.clone(),
        keys_dir: NodePaths::of(node).path(names::KEYS),
        peers,
        connections_max: node.connections_max,
        http: node.http.as_deref(),
    };
    let mut text = serde_saphyr::to_string(&text).map_err(|error| error.to_string())?;
    if !node.tuning.is_empty() {
        let mut tree = serde_json::Value::Null;
        put(&node.tuning, &mut tree);
        text.push_str(&serde_saphyr::to_string(&tree).map_err(|error| error.to_string())?);
    }
    Ok(format!("# Written by paxos-ctl from the inventory; deploy writes it anew.\n{text}"))
}

/// Like [`settings_text`], with an error for the operator.
pub(crate) fn settings(
    cluster: &Cluster,
    state: Option<&ClusterState>,
    node: &NodeSpec,
) -> Result<String, Failure> {
    settings_text(&cluster.topology, state, node).map_err(|error| {
        let message = format!("cannot generate the settings of {}: {error}", node.name);
        let hint = "use a data directory whose path is plain text";
        Failure::new(Code::BadSettings, message, hint)
    })
}

/// Returns whether the installed settings and the `wanted` settings agree on every value that
/// requires a restart. The installed settings file must be the last element of `found.files`.
pub(crate) fn can_reload_to(found: &HostState, wanted: &str) -> bool {
    let fixed = |bytes: &[u8]| {
        let loaded = Loaded::parse(bytes, &Environment::default());
        loaded.ok().map(|loaded| loaded.fixed_values())
    };
    let there = found.files.last().and_then(Option::as_deref).and_then(fixed);
    there.is_some() && there == fixed(wanted.as_bytes())
}

/// Returns the file that tells a node the addresses in the inventory. It has a line `ID HOST:PORT`
/// for each node, and a line `name ID NAME` for each node that has a role.
pub(crate) fn addresses_text(topology: &Topology) -> String {
    let lines = topology.nodes.iter().map(|node| format!("{} {}\n", node.id.0, node.address()));
    let with_role = topology.nodes.iter().filter(|node| !node.roles().is_empty());
    let names = with_role.map(|node| format!("name {} {}\n", node.id.0, node.name));
    lines.chain(names).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::planner::tests::{state, three_nodes};
    use std::time::Duration;

    #[test]
    fn a_node_reads_what_the_inventory_gives() {
        let mut topology = three_nodes();
        topology.nodes[0].tuning = [
            ("election_timeout.min", "500ms"),
            ("election_timeout.max", "10s"),
            ("log_level", "off"),
            ("ssh.logins_max", "300"),
            ("ssh.send_queue", "64 MiB"),
        ]
        .map(|(key, text)| (key, text.to_owned()))
        .into();
        let text = settings_text(&topology, None, &topology.nodes[0]).unwrap();
        let settings = Loaded::parse(text.as_bytes(), &Environment::default()).unwrap().settings;
        let election = settings.election_timeout;
        let min = Duration::from_millis(500);
        let max = Duration::from_secs(10);
        assert_eq!((election.min, election.max, &*settings.log_level), (min, max, "off"), "{text}");
        assert_eq!((settings.ssh.logins_max, settings.ssh.send_queue), (300, 64 << 20), "{text}");
    }

    #[test]
    fn settings_that_differ_in_other_values_need_a_restart() {
        let text = "cluster: c\nnode: n1\nid: 1\nlisten: ['h:1']\ndata_dir: /d\n";
        let with = |more: &str| format!("{text}{more}");
        let found = |file: Option<String>| HostState {
            files: vec![None, file.map(String::into_bytes)],
            ..HostState::default()
        };
        for (there, wanted, expected) in [
            (Some(with("")), with("log_level: debug\n"), true),
            (Some(with("connections_max: 99\n")), with("# comment\n"), true),
            (Some(with("")), with("http: 0.0.0.0:80\n"), false),
            (Some("cluster: c\n".to_owned()), with(""), false),
            (None, with(""), false),
        ] {
            assert_eq!(can_reload_to(&found(there), &wanted), expected, "{wanted}");
        }
    }

    #[test]
    fn peers_are_those_that_the_cluster_was_formed_with() {
        let all = three_nodes();
        let text = |topology: &Topology, state| {
            settings_text(topology, state, &topology.nodes[0]).unwrap()
        };
        let before = text(&all, None);
        assert!(before.contains("n2") && before.contains("127.0.0.1:3"), "{before}");
        let state = state(&all, &[]);
        assert_eq!(
            text(&all, Some(&state)),
            before,
            "forming the cluster must not change the settings"
        );
        let mut fewer = all.clone();
        fewer.nodes.pop();
        assert_eq!(text(&fewer, Some(&state)), before);
        assert_ne!(text(&fewer, None), before);
        assert!(!before.contains("http"), "it was not set: {before}");
        let mut other = all.clone();
        other.nodes[0].http = Some("0.0.0.0:80".to_owned());
        assert_eq!(text(&other, None), format!("{before}http: 0.0.0.0:80\n"));
        let mut more = all;
        more.nodes.push(NodeSpec {
            name: "n4".into(),
            id: paxos_ssh_core::paxos::ballot::NodeId(4),
            ..more.nodes[2].clone()
        });
        assert_eq!(text(&more, Some(&state)), before);
    }
}
