//! The released functions of the controller, over a host that implements the released trait.

use paxos_ssh::controller::agent::local::LocalHost;
use paxos_ssh::controller::cluster::Cluster;
use paxos_ssh::controller::host::NodePaths;
use paxos_ssh::controller::inventory::Inventory;
use paxos_ssh::controller::inventory::groups::Sources;
use paxos_ssh::controller::keys::signers::nobody;
use paxos_ssh::controller::plan::{FileState, plan};
use paxos_ssh::controller::state::ClusterState;
use paxos_ssh::controller::{destroy, gather, kubernetes, settings_file, status};
use paxos_ssh::internal::controller::{self as today, Topology};
use paxos_ssh::wire::failure::Code;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

#[test]
fn a_released_inventory_gives_todays_settings_and_manifests() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("inventory/kubernetes.yaml");
    let (inventory, topology) = (Inventory::load(&file).unwrap(), Topology::load(&file).unwrap());
    assert_eq!(inventory.matching("all").unwrap().len(), topology.nodes.len());
    let manifests = kubernetes::manifests(&inventory, None).unwrap();
    assert_eq!(manifests, today::manifests(&topology, None).unwrap());
    let settings = settings_file::settings_text(&inventory, None, &inventory.nodes[0]).unwrap();
    assert_eq!(Ok(settings), today::settings_text(&topology, None, &topology.nodes[0]));
}

#[test]
fn a_released_cluster_is_planned_given_keys_and_destroyed() {
    let folder = tempfile::tempdir().unwrap();
    let text = "all:\n  vars: {paxos_cluster: c, ansible_connection: local}\n  hosts:\n    \
                n1: {paxos_id: 1, paxos_port: 1}\n";
    let sources = Sources { file: "i.yaml".into(), text: text.into(), ..Sources::default() };
    let cluster = Cluster {
        inventory: Inventory::from_sources(&sources, folder.path()).unwrap(),
        file: sources.file,
        keys_dir: folder.path().join("keys"),
        tool: "/bin/true".into(),
        binary: None,
        backup: None,
        host: Arc::new(LocalHost::default()),
        ask: nobody,
    };
    let facts = gather::facts(&cluster).unwrap();
    assert_eq!(facts.nodes["n1"].keys, FileState::Absent);
    assert!(!plan(&cluster.inventory, &facts).is_empty());

    let (issuer, node) = (cluster.open_or_init_keys().unwrap(), cluster.known("n1").unwrap());
    let paths = NodePaths::of(node);
    let line = cluster.host.ensure_node_key(&paths, "n1").unwrap();
    issuer.ensure_node("n1", node.id, &line, SystemTime::now()).unwrap();
    for file in issuer.keys().node_files("n1", &[]).unwrap() {
        let name = format!("keys/{}", file.name);
        cluster.host.receive(&paths, &name, file.mode, file.text.as_bytes()).unwrap();
    }
    let state = ClusterState::form(&cluster.inventory, issuer.keys().cluster_id(), || 1);
    state.save(&cluster.keys_dir).unwrap();
    drop(issuer);
    assert_eq!(gather::facts(&cluster).unwrap().nodes["n1"].keys, FileState::Same);
    assert_eq!(status::status(&cluster).unwrap().exit(), Code::NoQuorum.exit());

    assert_eq!(destroy::destroy(&cluster, "c", &mut |_| Ok(())), Ok(Vec::new()));
    assert!(!cluster.keys_dir.exists() && !paths.directory.exists());
}
