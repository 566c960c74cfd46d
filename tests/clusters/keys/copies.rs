//! Tests access when the keys directory is outdated, lost, or belongs to another cluster.

use crate::coordination::shell;
use crate::permit;
use std::fs;
use support::{ALL_ROLES, CLUSTER, Cluster, CommandOutput, Quorums, run};

fn one_node() -> Cluster {
    Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority)
}

/// Runs a shell script in the cluster's directory.
fn script(cluster: &Cluster, text: &str) -> CommandOutput {
    run(shell(cluster, text).current_dir(cluster.path("")), b"")
}

/// Creates the key `app`, and deploys it as a plain key.
fn add_plain_key(cluster: &Cluster) {
    script(cluster, "ssh-keygen -q -t ed25519 -N '' -C '' -f app").expect(0);
    let key = fs::read_to_string(cluster.path("app.pub")).unwrap();
    let people =
        format!("  vars:\n    paxos_people: {{app: {{rights: write, key: {}}}}}\n", key.trim());
    cluster.edit_inventory(|text| text.replacen("  vars:\n", &people, 1));
    cluster.deploy().expect(0);
}

fn plain_key_writes(cluster: &Cluster) -> bool {
    let text = "sed -e '/CertificateFile/d' -e \"s|IdentityFile.*|IdentityFile $PWD/app|\" \
        keys/ssh_config > app_config && paxos -F app_config put k v";
    match script(cluster, text).code() {
        0 => true,
        77 => false,
        other => panic!("the write exits with {other}"),
    }
}

#[test]
fn a_revoked_plain_key_stays_revoked_after_a_restore() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    add_plain_key(&cluster);
    assert!(plain_key_writes(&cluster));
    cluster.keys(&["revoke", cluster.path("app.pub").to_str().unwrap()]).expect(0);
    let backup = cluster.path("backup");
    cluster.ctl(&["backup", backup.to_str().unwrap()]).expect(0);
    let output = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0).stdout();
    assert!(output.contains("keys revoke SHA256:"), "{output}");
    let output = cluster.ctl(&["restore", backup.to_str().unwrap(), "--yes"]).expect(0).output();
    assert!(output.contains("the keys below stay revoked"), "{output}");
    assert!(!plain_key_writes(&cluster));
}

#[test]
fn a_cluster_is_formed_again_after_its_keys_directory_was_lost() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let group = "paxos_sidecars: {hosts: {node1: {paxos_sidecar_rights: read}}}\n";
    cluster.edit_inventory(|text| text + group);
    cluster.deploy().expect(0);
    cluster.paxos("node1", "put kept yes").expect(0);
    fs::remove_dir_all(cluster.path("keys")).unwrap();
    for verb in ["status", "plan"] {
        let output = cluster.ctl(&[verb]).expect(78).output();
        assert!(output.contains("#the-keys-directory-is-lost"), "{output}");
    }

    let socket = cluster.directory("node1").join("paxos.sock");
    script(&cluster, &format!("paxos --socket {socket:?} snapshot save > backup")).expect(0);
    let refusal = cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(77).output();
    let confirmation = refusal.split_whitespace().next_back().unwrap();
    cluster.ctl(&["destroy", "--confirm", confirmation]).expect(0);
    let backup = cluster.path("backup");
    let output = cluster.ctl(&["restore", backup.to_str().unwrap(), "--yes"]).expect(78).output();
    let owner = output.split_whitespace().find(|word| word.ends_with("/owner"));
    fs::remove_file(owner.expect("the hint names a file")).unwrap();
    cluster.deploy().expect(0);
    let socket = cluster.directory("sidecar@node1").join("paxos.sock");
    let value = script(&cluster, &format!("paxos --socket {socket:?} get kept")).expect(0).stdout();
    assert_eq!(value, "yes\n");
    cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
}

#[test]
fn no_command_uses_the_keys_of_another_cluster_with_the_same_name() {
    let _permit = permit::ordinary();
    let (staging, production) = (one_node(), one_node());
    let (keys, pid) = (staging.path("keys"), production.pid("node1"));
    script(&production, &format!("mv keys own && cp -a {keys:?} keys")).expect(0);
    let commands = [&["status"][..], &["plan"], &["deploy", "--yes"], &["restart", "--yes"]];
    let key_commands = [&["resume"][..], &["renew"], &["issue", "a", "--role", "read"]];
    let results = commands.map(|it| production.ctl(it)).into_iter();
    for result in results.chain(key_commands.map(|it| production.keys(it))) {
        let output = result.expect(78).output();
        assert!(
            output.contains("two clusters share a name") && !output.contains("destroy"),
            "{output}"
        );
    }
    assert_eq!(production.pid("node1"), pid);
}

#[test]
fn every_copy_replaces_the_generated_key_of_a_revoked_name() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let issue = || cluster.keys(&["issue", "app", "--role", "write"]).expect(0).output();
    let key = || fs::read(cluster.path("keys/people/app")).unwrap();
    issue();
    let leaked = key();
    script(&cluster, "cp -a keys outdated").expect(0);
    cluster.keys(&["revoke", "app"]).expect(0);
    for next in ["rm -r keys && mv outdated keys", "paxos -F keys/people/app.ssh_config put k v"] {
        let output = issue();
        assert!(output.contains("app gets a new private key") && key() != leaked, "{output}");
        script(&cluster, next).expect(0);
    }
}

#[test]
fn a_node_that_missed_the_removal_of_a_user_makes_the_status_degraded() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let inventory = fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    add_plain_key(&cluster);
    cluster.edit_inventory(|_| inventory);
    cluster.ctl(&["status"]).expect(0);
    cluster.ctl(&["deploy", "--yes", "--limit", "node1,node2"]).expect(0);
    let output = cluster.ctl(&["status"]).expect(2).output();
    assert!(output.contains("node1, node2 against node3"), "{output}");
    cluster.run_suggested(&output, "deploy").expect(0);
    cluster.ctl(&["status"]).expect(0);
}
