//! Tests that a first deployment with a wrong address can be corrected or destroyed, and that the
//! correction does not create the cluster a second time.

use crate::permit;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::Stdio;
use support::{CLUSTER, ChildGuard, Cluster, NODES, free_port, poll_until};

/// A node's `paxos_address` and `paxos_listen`.
type Addresses = (&'static str, &'static str);

const RIGHT: Addresses = ("127.0.0.1", "127.0.0.1");

/// The node runs, but does not listen at its address.
const UNREACHABLE: Addresses = ("127.0.0.9", "127.0.0.1");

/// The node listens only at an address that the correction changes, so it must be restarted.
const OTHER_INTERFACE: Addresses = ("127.0.0.9", "127.0.0.8");

/// The node exits at startup, because its host does not have the listen address.
const FOREIGN: Addresses = ("127.0.0.9", "192.0.2.1");

fn write_inventory(cluster: &Cluster, ports: [u16; 3], addresses: [Addresses; 3]) {
    let mut text = format!(
        "all:\n  vars: {{paxos_cluster: {CLUSTER}, ansible_connection: local, paxos_http: \
         \"off\"}}\n  hosts:\n"
    );
    for (index, (address, listen)) in addresses.into_iter().enumerate() {
        text += &format!(
            "    {}: {{paxos_id: {}, paxos_port: {}, paxos_address: {address}, paxos_listen: \
             {listen}}}\n",
            NODES[index],
            index + 1,
            ports[index]
        );
    }
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
}

/// Deploys the wrong addresses, interrupts the wait for the nodes, and corrects the inventory.
fn fail_and_correct(wrong: [Addresses; 3]) -> Cluster {
    let cluster = Cluster::undeployed(NODES.to_vec());
    let ports = NODES.map(|_| free_port());
    write_inventory(&cluster, ports, wrong);
    let output = fs::File::create(cluster.path("output")).unwrap();
    let mut command = cluster.ctl_command(&["deploy", "--yes"]);
    command.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output);
    let mut deploy = ChildGuard(command.spawn().unwrap());
    deploy.wait_for_step("wait", || {
        fs::read_to_string(cluster.path("output")).unwrap().contains("- wait for")
    });
    for (node, addresses) in NODES.into_iter().zip(wrong) {
        poll_until("the node has started or failed", || {
            let has_socket = cluster.directory(node).join("paxos.sock").exists();
            let has_failed = addresses == FOREIGN && cluster.pid(node).is_none();
            (has_socket || has_failed).then_some(())
        });
    }
    if deploy.0.try_wait().unwrap().is_none() {
        kill_process(Pid::from_child(&deploy.0), Signal::TERM).unwrap();
    }
    assert!(!poll_until("paxos-ctl exits", || deploy.0.try_wait().unwrap()).success());
    write_inventory(&cluster, ports, [RIGHT; 3]);
    cluster
}

/// Returns the lines of the state file with the cluster's ID and the voters' generations.
fn identity(cluster: &Cluster) -> Vec<String> {
    let state = fs::read_to_string(cluster.path("keys/state.yaml")).unwrap();
    let is_identity = |line: &&str| line.contains("cluster_id:") || line.contains("generation:");
    state.lines().filter(is_identity).map(str::to_owned).collect()
}

#[track_caller]
fn assert_corrects(verb: &str, wrong: [Addresses; 3]) {
    let _permit = permit::ordinary();
    let cluster = fail_and_correct(wrong);
    let before = identity(&cluster);
    let output = cluster.ctl(&[verb, "--yes"]).expect(0).output();
    assert!(!output.contains("the cluster's ID"), "{output}");
    assert_eq!((before.len(), &before), (4, &identity(&cluster)));
    cluster.ctl(&["plan"]).expect(0);
    // Leases need a raised cluster version.
    cluster.paxos("node3", "lease grant 10s --timeout 25s").expect(0);
    let members = cluster.paxos("node1", "status -o json").json()["members"].to_string();
    assert!(members.contains("127.0.0.1") && !members.contains("127.0.0.9"), "{members}");
}

#[test]
fn deploy_corrects_the_addresses_of_all_nodes() {
    assert_corrects("deploy", [UNREACHABLE; 3]);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test that corrects all addresses"]
fn resume_corrects_each_kind_of_wrong_address() {
    assert_corrects("resume", [UNREACHABLE, OTHER_INTERFACE, FOREIGN]);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the test that corrects all addresses"]
fn deploy_corrects_one_address_while_the_others_have_a_quorum() {
    assert_corrects("deploy", [RIGHT, RIGHT, OTHER_INTERFACE]);
}

#[test]
fn destroy_accepts_the_corrected_inventory() {
    let _permit = permit::ordinary();
    let cluster = fail_and_correct([UNREACHABLE, OTHER_INTERFACE, FOREIGN]);
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
    assert!(!cluster.directories().exists() && !cluster.path("keys").exists());
}
