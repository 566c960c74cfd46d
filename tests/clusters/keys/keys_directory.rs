//! Tests what happens when the *keys directory*, in which `paxos-ctl` keeps the CA keys and the
//! revocations, is outdated, lost, recreated, or belongs to another cluster.

use crate::coordination::{one_node, sh};
use crate::{exit, permit};
use std::fs;
use support::{CLUSTER, Cluster};

/// Creates the key `app`, and deploys it as a plain key: one that the inventory lists, and that
/// needs no certificate.
fn add_plain_key(cluster: &Cluster) {
    sh(cluster, "ssh-keygen -q -t ed25519 -N '' -C '' -f app").expect(0);
    let key = fs::read_to_string(cluster.path("app.pub")).unwrap();
    let people =
        format!("  vars:\n    paxos_people: {{app: {{rights: write, key: {}}}}}\n", key.trim());
    cluster.edit_inventory(|text| text.replacen("  vars:\n", &people, 1));
    cluster.deploy().expect(0);
}

/// Returns whether a client with the plain key `app` is allowed to write.
fn plain_key_can_write(cluster: &Cluster) -> bool {
    let text = "sed -e '/CertificateFile/d' -e \"s|IdentityFile.*|IdentityFile $PWD/app|\" \
        keys/ssh_config > app_config && paxos -F app_config put k v";
    match sh(cluster, text).code() {
        0 => true,
        exit::DENIED => false,
        other => panic!("the write exits with {other}"),
    }
}

#[test]
fn a_revoked_plain_key_stays_revoked_after_a_restore() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    add_plain_key(&cluster);
    assert!(plain_key_can_write(&cluster));
    cluster.keys(&["revoke", cluster.path("app.pub").to_str().unwrap()]).expect(0);
    let backup = cluster.path("backup");
    cluster.ctl(&["backup", backup.to_str().unwrap()]).expect(0);
    let output = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0).stdout();
    assert!(output.contains("keys revoke SHA256:"), "{output}");
    let output = cluster.ctl(&["restore", backup.to_str().unwrap(), "--yes"]).expect(0).output();
    assert!(output.contains("the keys below stay revoked"), "{output}");
    assert!(!plain_key_can_write(&cluster));
}

#[test]
fn a_cluster_can_be_rebuilt_after_its_keys_directory_was_lost() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let group = "paxos_sidecars: {hosts: {node1: {paxos_sidecar_rights: read}}}\n";
    cluster.edit_inventory(|text| text + group);
    cluster.deploy().expect(0);
    cluster.paxos("node1", "put kept yes").expect(0);
    fs::remove_dir_all(cluster.path("keys")).unwrap();
    for verb in ["status", "plan"] {
        let output = cluster.ctl(&[verb]).expect(exit::BAD_SETTINGS).output();
        assert!(output.contains("#the-keys-directory-is-lost"), "{output}");
    }

    // Follow the documented repair: take a backup through the local socket, destroy the cluster
    // with the confirmation that the error suggests, and restore it.
    let socket = cluster.directory("node1").join("paxos.sock");
    sh(&cluster, &format!("paxos --socket {socket:?} snapshot save > backup")).expect(0);
    let refusal = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(exit::DENIED).output();
    let confirmation = refusal.split_whitespace().next_back().unwrap();
    cluster.ctl(&["destroy", "--confirm", confirmation]).expect(0);
    let backup = cluster.path("backup");
    let output = cluster
        .ctl(&["restore", backup.to_str().unwrap(), "--yes"])
        .expect(exit::BAD_SETTINGS)
        .output();
    // The sidecar still belongs to the old cluster. The error names the file that records this.
    let owner = output.split_whitespace().find(|word| word.ends_with("/owner"));
    fs::remove_file(owner.expect("the hint names a file")).unwrap();
    cluster.deploy().expect(0);
    let socket = cluster.directory("sidecar@node1").join("paxos.sock");
    let value = sh(&cluster, &format!("paxos --socket {socket:?} get kept")).expect(0).stdout();
    assert_eq!(value, "yes\n");
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
}

#[test]
fn no_command_uses_the_keys_of_another_cluster_with_the_same_name() {
    let _permit = permit::ordinary();
    let (staging, production) = (one_node(), one_node());
    let (keys, pid) = (staging.path("keys"), production.pid("node1"));
    sh(&production, &format!("mv keys own && cp -a {keys:?} keys")).expect(0);
    let commands = [&["status"][..], &["plan"], &["deploy", "--yes"], &["restart", "--yes"]];
    let key_commands = [&["resume"][..], &["renew"], &["issue", "a", "--role", "read"]];
    let results = commands.map(|args| production.ctl(args)).into_iter();
    for result in results.chain(key_commands.map(|args| production.keys(args))) {
        let output = result.expect(exit::BAD_SETTINGS).output();
        assert!(
            output.contains("two clusters share a name") && !output.contains("destroy"),
            "{output}"
        );
    }
    assert_eq!(production.pid("node1"), pid);
}

#[test]
fn even_an_outdated_keys_directory_gives_a_revoked_user_a_new_private_key() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let issue = || cluster.keys(&["issue", "app", "--role", "write"]).expect(0).output();
    let key = || fs::read(cluster.path("keys/people/app")).unwrap();
    issue();
    let leaked = key();
    sh(&cluster, "cp -a keys outdated").expect(0);
    cluster.keys(&["revoke", "app"]).expect(0);
    sh(&cluster, "mv keys current && mv outdated keys").expect(0);
    let output = issue();
    assert!(output.contains("app gets a new private key") && key() != leaked, "{output}");
    sh(&cluster, "paxos -F keys/people/app.ssh_config put k v").expect(0);

    // The other copy has only the leaked key. It certifies the new one, and says so.
    sh(&cluster, "mv keys outdated && mv current keys").expect(0);
    let output = issue();
    assert!(output.contains("whose private half is not in this keys directory"), "{output}");
    let public = |keys: &str| format!("$(cut -d' ' -f2 {keys}/people/app.pub)");
    sh(&cluster, &format!("test {} = {}", public("keys"), public("outdated"))).expect(0);
}

#[test]
fn a_node_that_missed_the_removal_of_a_user_makes_the_status_degraded() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    // Add a user, remove it from the inventory again, and deploy the removal to two of three nodes.
    let inventory = fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    add_plain_key(&cluster);
    cluster.edit_inventory(|_| inventory);
    cluster.ctl(&["status"]).expect(0);
    cluster.ctl(&["deploy", "--yes", "--limit", "node1,node2"]).expect(0);
    let output = cluster.ctl(&["status"]).expect(exit::DEGRADED).output();
    assert!(output.contains("node1, node2 against node3"), "{output}");
    cluster.run_suggested(&output, "deploy").expect(0);
    cluster.ctl(&["status"]).expect(0);
}
