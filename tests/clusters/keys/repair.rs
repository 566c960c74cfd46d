//! Tests `paxos-ctl keys repair` on running nodes. Its unit tests cover the states of a rotation.

use super::fixtures::{ctl_with_keys, is_accepted, pids};
use crate::coordination::sh;
use crate::{exit, permit};
use std::fs;
use support::{Cluster, NODES};

#[test]
fn the_root_key_alone_restores_trust_after_a_copy_was_lost_during_a_rotation() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let group = "paxos_sidecars: {hosts: {node1: {paxos_sidecar_rights: write}}}\n";
    cluster.edit_inventory(|text| text + group);
    cluster.deploy().expect(0);
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    sh(&cluster, "cp -a keys backup && rm backup/*-authority").expect(0);
    cluster.keys(&["rotate", "--node", "node2"]).expect(0);
    cluster.keys(&["rotate", "--ca", "peer", "--until", "switched"]).expect(0);
    sh(&cluster, "rm -r keys && mv backup keys").expect(0);
    for command in [&["rollback"][..], &["renew", "node1"], &["rotate", "--ca", "host"]] {
        let output = cluster.keys(command).expect(exit::BAD_SETTINGS).output();
        assert!(output.contains("keys repair"), "{output}");
    }
    // The repair needs no quorum, and asks first.
    cluster.kill("node2");
    cluster.kill("node3");
    let plan = cluster.keys(&["repair"]).expect(exit::USAGE).output();
    assert!(plan.contains("create a new peer CA") && plan.contains("alice: send"), "{plan}");
    assert!(!cluster.path("keys/peer-authority").exists());
    let pid = cluster.pid("node1");
    cluster.keys(&["repair", "--yes"]).expect(0);
    assert_eq!(cluster.pid("node1"), pid);
    cluster.ctl(&["start", "--yes"]).expect(0);
    cluster.wait_healthy();
    assert!(is_accepted(&cluster, "keys", "alice"));
    let socket = cluster.directory("sidecar@node1").join("paxos.sock");
    sh(&cluster, &format!("paxos --socket {socket:?} put k v --timeout 30s")).expect(0);
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn a_copy_that_lacks_the_new_root_key_can_revoke_during_its_rotation() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    sh(&cluster, "cp -a keys colleague").expect(0);
    cluster.keys(&["rotate", "--ca", "root", "--until", "learned"]).expect(0);
    assert!(is_accepted(&cluster, "keys", "alice"));
    ctl_with_keys(&cluster, &cluster.path("colleague"), &["keys", "revoke", "alice"]).expect(0);
    assert!(!is_accepted(&cluster, "keys", "alice"));

    // After the switch, an older copy can verify a bundle only by the old key's signature.
    cluster.keys(&["issue", "bob", "--role", "write"]).expect(0);
    cluster.keys(&["rotate", "--ca", "root", "--until", "switched"]).expect(0);
    sh(&cluster, "mv keys/root offline").expect(0);
    cluster.keys(&["revoke", "bob"]).expect(exit::BAD_SETTINGS);
    sh(&cluster, "mv offline keys/root").expect(0);

    // The revocation survives the end of the rotation.
    cluster.keys(&["resume"]).expect(0);
    assert!(!is_accepted(&cluster, "keys", "alice"));
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn a_sidecar_gets_back_the_certificate_that_another_copy_replaced() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let group = "paxos_sidecars: {hosts: {node1: {paxos_sidecar_rights: write}}}\n";
    cluster.edit_inventory(|text| text + group);
    cluster.deploy().expect(0);
    let socket = cluster.directory("sidecar@node1").join("paxos.sock");
    for undo in ["repair", "rollback"] {
        // Only a copy that has the new CA's key can roll back.
        if undo == "rollback" {
            cluster.keys(&["rotate", "--ca", "operator", "--until", "learned"]).expect(0);
        }
        sh(&cluster, "cp -a keys backup").expect(0);
        cluster.keys(&["rotate", "--ca", "operator", "--until", "switched"]).expect(0);
        // The backup's record says that the sidecar still has the certificate from the old CA.
        sh(&cluster, "rm -r keys && mv backup keys").expect(0);
        cluster.keys(&[undo, "--yes"]).expect(0);
        let installed = fs::read_to_string(socket.with_file_name("key-cert.pub")).unwrap();
        let local = fs::read_to_string(cluster.path("keys/people/sidecar@node1-cert.pub")).unwrap();
        assert_eq!(installed.trim(), local.trim(), "after the {undo}");
        sh(&cluster, &format!("paxos --socket {socket:?} put k v --timeout 30s")).expect(0);
    }
}

#[test]
fn a_sidecar_is_repaired_although_another_copy_gave_it_an_older_certificate() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let group = "paxos_sidecars: {hosts: {node1: {paxos_sidecar_rights: write}}}\n";
    cluster.edit_inventory(|text| text + group);
    cluster.deploy().expect(0);
    // Certificates are dated in seconds.
    sh(&cluster, "cp -a keys other && sleep 2").expect(0);
    cluster.keys(&["rotate", "--operators"]).expect(0);
    sh(&cluster, "mv keys backup && mv other keys").expect(0);
    cluster.keys(&["rotate", "--ca", "operator", "--yes"]).expect(0);
    sh(&cluster, "rm -r keys && mv backup keys").expect(0);
    cluster.keys(&["repair", "--yes"]).expect(0);
    let socket = cluster.directory("sidecar@node1").join("paxos.sock");
    sh(&cluster, &format!("paxos --socket {socket:?} put k v --timeout 30s")).expect(0);
}

#[test]
fn a_node_that_follows_a_retired_root_key_is_repaired_and_its_revocations_are_kept() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    for name in ["bob", "carol"] {
        cluster.keys(&["issue", name, "--role", "write"]).expect(0);
    }
    // Only node3 gets the revocation of bob, from a copy whose root key is then replaced.
    cluster.ctl(&["stop", "--yes"]).expect(0);
    let node3 = cluster.directory("node3");
    let old_bundle = fs::read(cluster.path("keys/bundle")).unwrap();
    cluster.keys(&["revoke", "bob"]).expect(0);
    let with_revocation = fs::read(node3.join("keys/bundle")).unwrap();
    let old_root = fs::read(node3.join("keys/root.pub")).unwrap();
    for folder in NODES.map(|node| cluster.directory(node)).into_iter().chain([cluster.path("")]) {
        fs::write(folder.join("keys/bundle"), &old_bundle).unwrap();
    }
    cluster.keys(&["rotate", "--ca", "root"]).expect(0);
    fs::write(node3.join("keys/bundle"), with_revocation).unwrap();
    fs::write(node3.join("keys/root.pub"), old_root).unwrap();
    cluster.ctl(&["start", "--yes"]).expect(0);
    assert!(is_accepted(&cluster, "keys", "bob"));

    let before = pids(&cluster);
    let output = cluster.keys(&["repair", "--yes"]).expect(0).output();
    assert!(output.contains("from a retired root key: revoked name bob"), "{output}");
    assert_eq!(pids(&cluster)[..2], before[..2], "only node3 is restarted");
    assert!(!is_accepted(&cluster, "keys", "bob"));
    cluster.keys(&["revoke", "carol"]).expect(0);
    cluster.wait_healthy();
    cluster.ctl(&["status"]).expect(0);
}
