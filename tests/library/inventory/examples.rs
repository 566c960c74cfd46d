//! Tests that the example inventories in `inventory/` describe the intended clusters.

use paxos_ssh_controller::desired::Topology;
use paxos_ssh_controller::facts::state::ClusterState;
use paxos_ssh_controller::host::connection::Connection;
use paxos_ssh_core::paxos::ballot::ClusterId;
use paxos_ssh_server::formats::log::genesis::decode_genesis;
use std::path::Path;

fn load_example(name: &str) -> Topology {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("inventory").join(name);
    Topology::load(&file).unwrap_or_else(|error| panic!("{name}: {error}"))
}

#[test]
fn local_has_three_nodes_with_all_roles() {
    let inventory = load_example("local.yaml");
    assert_eq!(inventory.cluster, "local");
    let nodes: Vec<_> =
        inventory.nodes.iter().map(|node| (&*node.name, node.id.0, node.address())).collect();
    let expected: Vec<_> = [(1, "node1"), (2, "node2"), (3, "node3")]
        .map(|(id, name)| (name, id, format!("127.0.0.1:710{id}")))
        .into();
    assert_eq!(nodes, expected);
    for node in &inventory.nodes {
        assert_eq!(node.connection, Connection::Local);
        assert_eq!(node.roles(), ["proposer", "acceptor", "learner"]);
        assert_eq!(node.listen, [node.address()]);
        assert!(node.data_dir.ends_with(format!("paxos/local/{}", node.name)));
        assert_eq!(node.proposer.map(|id| u64::from(id.value())), Some(node.id.0));
    }
    assert_eq!((inventory.quorums.phase1(), inventory.quorums.phase2()), (2, 2));
}

#[test]
fn every_example_inventory_has_a_test() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("inventory");
    let names = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> = names.map(|name| name.to_string_lossy().into_owned()).collect();
    names.sort();
    let tested = [
        // The Kubernetes tests compare this with the manifests.
        "kubernetes.yaml",
        "local-five.yaml",
        "local-roles.yaml",
        "local.yaml",
        "three-hosts.yaml",
        // `tests/clusters` runs this.
        "two-sites.yaml",
    ];
    assert_eq!(names, tested);
}

#[test]
fn local_five_has_five_nodes_with_quorums_of_four_and_two() {
    let inventory = load_example("local-five.yaml");
    assert_eq!((&*inventory.cluster, inventory.nodes.len()), ("five", 5));
    for (node, n) in inventory.nodes.iter().zip(1..) {
        assert_eq!((&*node.name, node.id.0), (&*format!("node{n}"), n));
        assert_eq!(node.address(), format!("127.0.0.1:730{n}"));
        assert_eq!(node.roles(), ["proposer", "acceptor", "learner"]);
        assert_eq!(node.connection, Connection::Local);
    }
    let quorums = inventory.quorums;
    assert_eq!((quorums.acceptors(), quorums.phase1(), quorums.phase2()), (5, 4, 2));
    assert_eq!(inventory.sizes, [Some(4), Some(2)]);
}

#[test]
fn local_roles_has_nine_nodes_with_separate_roles() {
    let inventory = load_example("local-roles.yaml");
    assert_eq!((&*inventory.cluster, inventory.nodes.len()), ("roles", 9));
    let names = ["p1", "p2", "p3", "a1", "a2", "a3", "l1", "l2", "c1"];
    for (node, n) in inventory.nodes.iter().zip(1..) {
        let name = names[n as usize - 1];
        let role = match &name[..1] {
            "p" => "proposer",
            "a" => "acceptor",
            "l" => "learner",
            _ => "",
        };
        assert_eq!((&*node.name, node.id.0, &*node.roles().join(",")), (name, n, role));
        assert_eq!(node.address(), format!("127.0.0.1:720{n}"));
        assert_eq!(node.connection, Connection::Local);
    }
    let quorums = inventory.quorums;
    assert_eq!((quorums.acceptors(), quorums.phase1(), quorums.phase2()), (3, 2, 2));
}

/// The genesis is the initial membership of a cluster. It gives each acceptor a *voter generation*,
/// a number that identifies the acceptor's log.
#[test]
fn the_genesis_of_local_roles_gives_each_node_its_role() {
    let inventory = load_example("local-roles.yaml");
    let quorums = inventory.quorums;
    let mut generations = 0;
    let state = ClusterState::founded(&inventory, ClusterId(1), || {
        generations += 1;
        generations
    });
    let genesis = state.genesis().unwrap();
    let members = genesis.configuration.members();
    assert_eq!((members.len(), genesis.configuration.quorums()), (9, quorums));
    for (id, member) in members {
        let (role, roles) = (&member.name[..1], &member.roles);
        let proposer = roles.proposer.map(|proposer| u64::from(proposer.value()));
        assert_eq!(proposer, (role == "p").then_some(id.0), "{}", member.name);
        assert_eq!(roles.acceptor.is_some(), role == "a", "{}", member.name);
        assert_eq!(roles.learner, role == "l", "{}", member.name);
        // Each node's genesis file has its voter generation, if the node votes.
        let (file, _) = decode_genesis(&state.genesis_file(&member.name).unwrap()).unwrap();
        assert_eq!((file.generation, &file.genesis), (roles.acceptor, &genesis));
    }
    assert_eq!(generations, 3, "only acceptors have a generation");
}

#[test]
fn three_hosts_has_three_nodes_that_are_reached_over_ssh() {
    let inventory = load_example("three-hosts.yaml");
    let addresses: Vec<String> = inventory.nodes.iter().map(|node| node.address()).collect();
    assert_eq!(addresses, ["host1.example.org:7022", "host2.example.org:7022", "10.0.0.3:7022"]);
    for node in &inventory.nodes {
        assert_eq!(node.roles(), ["proposer", "acceptor", "learner"]);
        assert_eq!(node.data_dir, Path::new("/var/lib/paxos/three-hosts"));
        let login = node.connection.login().expect("the node is reached over SSH");
        assert_eq!((login.user.as_deref(), login.becomes_root), (Some("ops"), true));
        assert_eq!(node.listen, ["0.0.0.0:7022", "[::]:7022"]);
        assert!(node.zone.is_some());
    }
    assert_eq!((inventory.quorums.phase1(), inventory.quorums.phase2()), (2, 2));
}
