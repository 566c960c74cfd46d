//! Tests that every copy of the keys directory knows who has access, because all of them merge the
//! record of certificates on the hosts.

use super::fixtures::copy_keys_directory;
use super::names::{ctl, put, read};
use crate::coordination::{one_node, sh};
use crate::deployment::controller::Controller;
use crate::sidecar::deployed::fixture::{
    APP, deploy_cluster, paxos_via, set_sidecars, sidecar_directory,
};
use crate::{exit, permit};
use paxos_ssh_interface::transport::pki::certify::Certificate;
use serde_json::{Value, json};
use std::fs;
use support::{COMMAND_TIMEOUT, Cluster, free_port, poll_within};

fn copy(cluster: &Cluster, name: &str) {
    copy_keys_directory(cluster, &cluster.path(name));
}

fn certificate(cluster: &Cluster, name: &str) -> Certificate {
    Certificate::from_openssh(read(cluster, &format!("{name}/{name}-cert.pub")).trim()).unwrap()
}

fn list(cluster: &Cluster, keys: &str) -> Value {
    ctl(cluster, keys, "keys list -o json").expect(0).json()["issued"].clone()
}

fn users(list: &Value) -> Vec<&str> {
    let all = list.as_array().unwrap().iter();
    let mut names = Vec::from_iter(all.filter_map(|it| it["person"].as_str()));
    names.sort_unstable();
    names
}

#[test]
fn issuing_from_any_copy_changes_only_what_was_typed() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy(&cluster, "other");
    let restricted = "--valid 90d --source-address 192.0.2.0/24 --force-command true";
    ctl(&cluster, "keys", &format!("keys issue app --role write {restricted} --write-to @app"))
        .expect(0);
    let first = certificate(&cluster, "app");
    let lifetime = |it: &Certificate| it.valid_before() - it.valid_after();
    let issue = |flags: &str| {
        ctl(&cluster, "other", &format!("keys issue app --write-to @app --yes {flags}")).expect(0);
        certificate(&cluster, "app")
    };

    for role in ["--role write:app/", "--role write"] {
        let new = issue(role);
        assert_eq!(new.critical_options(), first.critical_options(), "{role}");
        assert_eq!((new.public_key(), lifetime(&new)), (first.public_key(), lifetime(&first)));
    }
    assert_eq!(issue("--role write --no-force-command").critical_options().len(), 1);
    assert_eq!(put(&cluster, "app", "k"), exit::SSH_FAILED);
    issue("--role write --no-source-address");
    assert_eq!(put(&cluster, "app", "k"), 0);

    // A revoked name starts afresh.
    ctl(&cluster, "other", "keys revoke app").expect(0);
    let new = issue("--role read");
    assert!(new.public_key() != first.public_key() && lifetime(&new) < lifetime(&first));
}

#[test]
fn a_renewal_that_has_not_seen_a_new_key_does_not_bring_the_old_one_back() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "for key in old new; do ssh-keygen -qt ed25519 -N '' -f $key; done").expect(0);
    // Such a short certificate is always due for renewal, because it is backdated.
    ctl(&cluster, "keys", "keys issue bob --role read --valid 2m --public-key @old.pub").expect(0);
    copy(&cluster, "job");
    let record = cluster.directory("node1").join("keys/certificates");
    let before = fs::read(&record).unwrap();
    ctl(&cluster, "keys", "keys issue bob --role read --public-key @new.pub").expect(0);
    // The host withholds the new certificate from one run of the job.
    fs::write(&record, before).unwrap();
    fs::remove_file(record.with_file_name("person.bob-cert.pub")).unwrap();
    for keys in ["job", "keys", "job"] {
        ctl(&cluster, keys, "keys renew --person bob").expect(0);
    }
    let key = |file: &str| read(&cluster, file).split_whitespace().nth(1).unwrap().to_owned();
    assert_eq!(
        [key("job/people/bob.pub"), key("keys/people/bob.pub")],
        [(); 2].map(|()| key("new.pub"))
    );
}

#[test]
fn copies_that_no_host_has_heard_of_agree_after_one_command_each() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy(&cluster, "other");
    ctl(&cluster, "keys", "keys issue alice --role read").expect(0);
    set_sidecars(&cluster, &[APP]);
    cluster.deploy().expect(0);
    // Release 0.7.0 keeps no record on the hosts.
    let record = cluster.directory("node1").join("keys/certificates");
    fs::remove_file(&record).unwrap();
    ctl(&cluster, "other", "keys issue bob --role write").expect(0);
    fs::remove_file(&record).unwrap();

    cluster.deploy().expect(0);
    list(&cluster, "other");
    assert_eq!(list(&cluster, "keys"), list(&cluster, "other"));
    assert_eq!(users(&list(&cluster, "keys")), ["alice", "bob", "operator", "sidecar@app"]);
    ctl(&cluster, "keys", "keys revoke bob").expect(0);
    assert_eq!(users(&list(&cluster, "other")), ["alice", "operator", "sidecar@app"]);
}

#[test]
fn a_rotation_pauses_for_a_user_whom_a_copy_of_0_7_0_has_issued() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy(&cluster, "other");
    ctl(&cluster, "other", "keys issue bob --role write").expect(0);
    // Release 0.7.0 writes only a file for the user, and no record.
    fs::remove_file(cluster.directory("node1").join("keys/certificates")).unwrap();
    let output = ctl(&cluster, "keys", "keys rotate --ca operator -o json");
    assert_eq!(output.expect(exit::CHANGES_PENDING).json()["holders"], json!(["bob"]));
}

#[test]
fn issuing_needs_a_majority_of_the_hosts_or_the_flag_offline() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy(&cluster, "other");
    let inventory = read(&cluster, "inventory.yaml");
    // Nothing listens on this host's SSH port.
    let unreachable = format!(
        "  hosts:\n    gone: {{paxos_id: 2, paxos_port: {}, ansible_connection: ssh, \
         ansible_host: 127.0.0.1, ansible_port: {}}}\n",
        free_port(),
        free_port()
    );
    cluster.edit_inventory(|text| text.replacen("  hosts:\n", &unreachable, 1));
    let output = ctl(&cluster, "keys", "keys issue bob --role read").expect(1).output();
    assert!(output.contains("--offline") && !cluster.path("keys/people/bob-cert.pub").exists());
    let output = ctl(&cluster, "keys", "keys issue bob --role read --offline").expect(0).output();
    assert!(output.contains("unavailable on gone"), "{output}");
    cluster.edit_inventory(|_| inventory);
    assert_eq!(users(&list(&cluster, "other")), ["bob", "operator"]);
}

#[test]
fn another_copy_revokes_a_removed_sidecar_that_is_stopped() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[]);
    copy(&cluster, "other");
    set_sidecars(&cluster, &[APP]);
    cluster.deploy().expect(0);
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
    cluster.ctl(&["stop", "sidecar@app"]).expect(0);
    set_sidecars(&cluster, &[]);
    let output = ctl(&cluster, "other", "deploy --yes").expect(0).output();
    assert!(output.contains("revoked, but not uninstalled"), "{output}");
    fs::copy(cluster.path("keys/people/sidecar@app.pub"), cluster.path("sidecar.pub")).unwrap();
    let output = ctl(&cluster, "other", "keys diagnose @sidecar.pub");
    assert!(output.expect(exit::REJECTED).output().contains("revoked key"));
    ctl(&cluster, "other", "plan").expect(0);
}

#[test]
fn every_copy_refuses_a_revoked_sidecar_and_installs_a_removed_one() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[]);
    copy(&cluster, "other");
    copy(&cluster, "third");
    set_sidecars(&cluster, &[APP]);
    cluster.deploy().expect(0);
    cluster.keys(&["revoke", "sidecar@app"]).expect(0);

    // The compromised host deletes its credentials, so that it looks like a new host.
    cluster.ctl(&["stop", "sidecar@app"]).expect(0);
    for file in ["key", "key-cert.pub"] {
        fs::remove_file(sidecar_directory(&cluster, "app").join(file)).unwrap();
    }
    for keys in ["other", "keys"] {
        let output = ctl(&cluster, keys, "deploy --yes").expect(exit::BAD_SETTINGS).output();
        assert!(output.contains("its certificate is revoked"), "{keys}: {output}");
        assert_eq!(users(&list(&cluster, keys)), ["operator"]);
    }

    set_sidecars(&cluster, &[]);
    ctl(&cluster, "other", "deploy --yes").expect(0);
    set_sidecars(&cluster, &[APP]);
    ctl(&cluster, "third", "deploy --yes").expect(0);
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
    ctl(&cluster, "keys", "plan").expect(0);
}

#[test]
fn another_copy_revokes_the_key_of_a_lost_disk_and_narrows_after_a_move() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy(&cluster, "other");
    copy(&cluster, "third");
    ctl(&cluster, "keys", "keys issue bob --role admin --write-to @bob").expect(0);
    let node = |id: u32| format!("    node{id}: {{paxos_id: {id}, paxos_port: {}}}\n", free_port());
    let new_nodes = format!("  hosts:\n{}{}", node(2), node(3));
    cluster.edit_inventory(|text| text.replacen("  hosts:\n", &new_nodes, 1));
    cluster.ctl(&["deploy", "--yes"]).expect(0);
    cluster.ctl(&["stop", "node3"]).expect(0);
    fs::rename(cluster.directory("node3"), cluster.path("lost")).unwrap();
    let diagnose = |file: &str| ctl(&cluster, "other", &format!("keys diagnose @{file}")).code();
    assert_eq!(diagnose("lost/keys/peer-cert.pub"), 0);
    ctl(&cluster, "other", "deploy --replace node3 --yes").expect(0);
    assert_eq!(diagnose("lost/keys/peer-cert.pub"), exit::REJECTED);

    // Only the hosts that were added after bob's certificate are left to tell of it.
    sh(&cluster, &format!("rm {:?}/keys/person.* ", cluster.directory("node1"))).expect(0);
    fs::remove_file(cluster.directory("node1").join("keys/certificates")).unwrap();
    ctl(&cluster, "third", "keys issue bob --role read --yes").expect(0);
    assert_eq!(put(&cluster, "bob", "k"), exit::SSH_FAILED);
}

#[test]
fn a_rotation_and_its_rollback_pause_for_the_user_of_another_copy() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy(&cluster, "job");
    ctl(&cluster, "job", "keys issue app --role write --valid 30d --write-to @app").expect(0);
    let renew = |keys: &str| ctl(&cluster, keys, "keys renew --write-to app=@app").code();
    let pauses = |line: &str| {
        let output = ctl(&cluster, "keys", &format!("{line} -o json"));
        assert_eq!(output.expect(exit::CHANGES_PENDING).json()["holders"], json!(["app"]));
        assert_eq!(put(&cluster, "app", "k"), 0);
    };
    let bundle = read(&cluster, "keys/bundle");
    pauses("keys rotate --ca host --dry-run");
    assert_eq!(read(&cluster, "keys/bundle"), bundle);

    pauses("keys rotate --ca operator");
    let status = ctl(&cluster, "job", "status").output();
    assert!(status.contains("the rotation of the operator CA is unfinished"), "{status}");
    // The job lacks the new CA's key. It never writes a certificate of the old CA.
    assert_eq!(renew("job"), exit::BAD_SETTINGS);
    assert_eq!(renew("keys"), 0);
    let from_new_ca = certificate(&cluster, "app");
    assert_eq!(renew("job"), exit::BAD_SETTINGS);
    assert!(certificate(&cluster, "app") == from_new_ca);

    // Repeating the rollback does not continue it.
    pauses("keys rollback");
    pauses("keys rollback");
    assert_eq!(renew("job"), 0);
    ctl(&cluster, "keys", "keys resume").expect(0);
    assert_eq!(put(&cluster, "app", "k"), 0);
    pauses("keys rotate --ca host");
}

#[test]
fn every_known_hosts_revokes_a_replaced_node_key() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy(&cluster, "other");
    ctl(&cluster, "keys", "keys issue app --role write --write-to @app").expect(0);
    let mut old_keys = Vec::new();
    for _ in 0..2 {
        old_keys.push(read(&cluster, "keys/nodes/node1/node_key.pub"));
        let report = ctl(&cluster, "keys", "keys rotate --node node1 -o json").expect(0).json();
        assert_eq!(report["holders"], json!(["app"]));
    }
    ctl(&cluster, "other", "keys renew --write-to app=@app").expect(0);
    for folder in ["keys", "other", "app"] {
        let text = read(&cluster, &format!("{folder}/known_hosts"));
        let revoked = Vec::from_iter(text.lines().filter(|line| line.starts_with("@revoked")));
        let is_listed = |key: &String| {
            revoked.iter().any(|line| line.contains(key.split_whitespace().nth(1).unwrap()))
        };
        assert!(revoked.len() == 2 && old_keys.iter().all(is_listed), "{folder}: {text}");
    }
    assert_eq!(put(&cluster, "app", "k"), 0);
}

#[test]
fn the_commands_that_a_repair_prints_work_from_an_old_backup() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    ctl(&cluster, "keys", "keys issue app --role write --valid 90d").expect(0);
    copy(&cluster, "backup");
    ctl(&cluster, "keys", "keys rotate --ca operator --until switched").expect(0);
    ctl(&cluster, "keys", "keys resume").expect(0);
    ctl(&cluster, "keys", "keys issue late --role write --write-to @late").expect(0);
    let output = ctl(&cluster, "backup", "keys repair --yes").expect(0).output();
    // The backup has never seen the second user, so the operator must confirm that certificate.
    ctl(&cluster, "backup", "keys renew --person late --yes").expect(exit::BAD_SETTINGS);
    for (name, flag) in [("app", ""), ("late", " --recertify")] {
        let advice = format!("--write-to {name}={name}-credentials{flag}");
        assert!(output.contains(&advice), "{output}");
        ctl(&cluster, "backup", &format!("keys renew --write-to {name}=@{name}{flag}")).expect(0);
        assert_eq!(put(&cluster, name, "k"), 0);
    }
}

#[test]
fn a_copied_ssh_config_comes_to_name_the_files_of_the_copy() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    ctl(&cluster, "keys", "keys issue app --role write").expect(0);
    copy(&cluster, "other");
    ctl(&cluster, "other", "keys renew").expect(0);
    fs::rename(cluster.path("keys"), cluster.path("moved")).unwrap();
    let login = |config: &str| sh(&cluster, &format!("ssh -F other/{config} node1 paxos version"));
    login("ssh_config").expect(0);
    login("people/app.ssh_config").expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn replacing_all_keys_can_be_resumed_and_certifies_no_user_unasked() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    let issue = "keys issue shop --role write --write-to @shop";
    ctl(&cluster, "keys", &format!("{issue} --valid 90d --source-address 127.0.0.0/8")).expect(0);
    let before = certificate(&cluster, "shop");
    copy(&cluster, "lost");
    ctl(&cluster, "lost", "keys issue hidden --role admin --write-to @hidden").expect(0);

    // The lost copy also puts its own key under a name that a daily job renews.
    sh(&cluster, "ssh-keygen -qt ed25519 -N '' -f thief").expect(0);
    ctl(&cluster, "lost", "keys issue job --role admin --public-key @thief.pub").expect(0);
    let run_job = || ctl(&cluster, "keys", "keys renew --person job --yes").code();
    assert_eq!(run_job(), 0);

    // The lost copy may have a key that is waiting to become a CA.
    sh(&cluster, "ssh-keygen -qt ed25519 -N '' -f keys/root.new").expect(0);
    ctl(&cluster, "keys", "keys rotate --all --yes").expect(exit::BAD_SETTINGS);
    sh(&cluster, "rm keys/root.new keys/root.new.pub").expect(0);
    let plan = ctl(&cluster, "keys", "keys rotate --all --dry-run -o json");
    assert_eq!(
        plan.expect(exit::CHANGES_PENDING).json()["holders"],
        json!(["hidden", "job", "shop"])
    );
    ctl(&cluster, "keys", "keys rotate --all").expect(exit::USAGE);
    assert_eq!(read(&cluster, "keys/bundle"), read(&cluster, "lost/bundle"));

    // Interrupt the command in several of the rotations that it consists of.
    let controller = Controller::new(&cluster);
    for _ in 0..4 {
        let runs = controller.journals().len() + 3;
        let _killed = controller.spawn(&["keys", "rotate", "--all", "--yes"]);
        poll_within(COMMAND_TIMEOUT, "the command has advanced", || {
            (controller.journals().len() >= runs).then_some(())
        });
    }
    assert!(cluster.path("keys/rotating-all").exists());
    assert_ne!(run_job(), 0);
    let output = ctl(&cluster, "keys", "keys rotate --ca host").expect(exit::BAD_SETTINGS).output();
    assert!(output.contains("the rotation of all keys is unfinished"), "{output}");
    let output = ctl(&cluster, "keys", "keys resume").expect(0).output();
    assert!(output.contains("all keys are replaced"), "{output}");
    assert_eq!(run_job(), exit::BAD_SETTINGS);

    assert_eq!(users(&list(&cluster, "keys")), ["operator", "sidecar@app"]);
    ctl(&cluster, "keys", "plan").expect(0);
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
    let bundle = read(&cluster, "keys/bundle");
    let old = "lost/root.pub lost/*-authority.pub lost/nodes/*/node_key.pub \
        lost/people/operator.pub lost/people/shop.pub lost/people/sidecar@app.pub";
    let keys = sh(&cluster, &format!("for key in {old}; do ssh-keygen -lf $key; done"));
    for key in keys.expect(0).stdout().lines() {
        assert!(bundle.contains(&format!("key {}", key.split(' ').nth(1).unwrap())), "{key}");
    }

    // The application gets a new key, and keeps its restriction.
    ctl(&cluster, "keys", issue).expect(0);
    let after = certificate(&cluster, "shop");
    assert_ne!(after.public_key(), before.public_key());
    assert_eq!(after.critical_options(), before.critical_options());
    assert_eq!(put(&cluster, "shop", "k"), 0);
    // A new certificate does not take over the key that the lost copy has chosen.
    ctl(&cluster, "keys", "keys issue job --role admin").expect(0);
    let key = |file: &str| read(&cluster, file).split_whitespace().nth(1).unwrap().to_owned();
    assert_ne!(key("keys/people/job.pub"), key("thief.pub"));
}
