//! Tests commands from an outdated copy of the keys directory, after a colleague has changed the
//! members or the binary with another copy.

use super::controller::Controller;
use super::next_release::{self, NEXT_VERSION, THIS_VERSION};
use crate::{exit, permit};
use std::fs;
use std::process::Command;
use support::{Cluster, free_port, run};

/// Copies the cluster's keys directory, and returns a controller that uses the copy.
fn copy_of_keys<'a>(cluster: &'a Cluster, name: &str) -> Controller<'a> {
    let mut controller = Controller::new(cluster);
    let copy = cluster.path(name);
    run(Command::new("cp").arg("-a").arg(&controller.keys).arg(&copy), b"").expect(0);
    controller.keys = copy;
    controller
}

fn with_node(inventory: &str, id: u32) -> String {
    format!("{inventory}    node{id}: {{paxos_id: {id}, paxos_port: {}}}\n", free_port())
}

#[test]
fn a_member_that_a_colleague_added_is_not_locked_out() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let outdated = copy_of_keys(&cluster, "outdated");
    let three_nodes = fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    cluster.edit_inventory(|_| with_node(&three_nodes, 4));
    cluster.ctl(&["deploy", "--yes"]).expect(0);
    Controller::new(&cluster).update_ssh_config();
    cluster.edit_inventory(|_| three_nodes.clone());

    let epoch = || cluster.status("node1").expect("the node responds")["bundle"]["epoch"].clone();
    let before = epoch();
    assert!(before.is_u64(), "{before}");
    for ca in ["peer", "host", "root"] {
        let refused = outdated.run(&["keys", "rotate", "--ca", ca, "--yes"]);
        let output = refused.expect(exit::BAD_SETTINGS).output();
        assert!(output.contains("would lock out: node4"), "{output}");
    }
    assert_eq!(epoch(), before);

    let output = outdated.run(&["keys", "renew", "--yes"]).expect(1).output();
    assert!(output.contains("node4 is a member but not in the inventory"), "{output}");

    cluster.edit_inventory(|_| with_node(&three_nodes, 5));
    let output = outdated.run(&["deploy", "--yes"]).expect(exit::BAD_SETTINGS).output();
    assert!(output.contains("while the inventory lacks node4"), "{output}");
    cluster.ssh("node4", "paxos put key value").expect(0);

    // The outdated copy has never seen the key of node4, and still revokes it.
    cluster.edit_inventory(|_| three_nodes.clone());
    outdated.run(&["deploy", "--yes", "--remove", "node4"]).expect(0);
    let key = cluster.path("keys/nodes/node4/node_key.pub");
    let fingerprint = run(Command::new("ssh-keygen").arg("-lf").arg(key), b"").expect(0).stdout();
    let fingerprint = fingerprint.split(' ').nth(1).unwrap();
    let bundle = fs::read_to_string(cluster.directory("node1").join("keys/bundle")).unwrap();
    assert!(bundle.contains(fingerprint), "{bundle}");

    // The colleague's copy is now the outdated one, and does not wait for the removed node.
    cluster.keys(&["renew", "--yes"]).expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of upgrades"]
fn a_deployment_undoes_neither_an_upgrade_nor_a_rollback() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let colleague = Controller::new(&cluster);
    let binary = next_release::binary(&cluster);
    let upgrade = ["upgrade", "--binary", binary.to_str().unwrap(), "--yes"];
    let keeps = |outdated: &Controller, version: &str| {
        let output = outdated.run(&["deploy", "--yes"]).expect(0).output();
        assert!(output.contains(&format!("did not select: node1 ({version})")), "{output}");
        colleague.assert_converged(version);
    };

    let before_upgrade = copy_of_keys(&cluster, "before-upgrade");
    colleague.run(&upgrade).expect(0);
    keeps(&before_upgrade, NEXT_VERSION);

    let before_rollback = copy_of_keys(&cluster, "before-rollback");
    colleague.run(&["rollback", "--yes"]).expect(0);
    keeps(&before_rollback, THIS_VERSION);

    // Another build of the same release is an upgrade too.
    let rebuilt = cluster.path("rebuilt");
    fs::write(&rebuilt, [fs::read(support::paxos_ctl()).unwrap(), vec![0]].concat()).unwrap();
    colleague.run(&["upgrade", "--binary", rebuilt.to_str().unwrap(), "--yes"]).expect(0);
    keeps(&before_upgrade, THIS_VERSION);
}
