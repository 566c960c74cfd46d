//! Tests that a name has one set of permissions, whichever copy of the keys directory is used, and
//! that `--write-to` hands out only credentials that work.

use super::fixtures::{copy_keys_directory, ctl_with_keys};
use crate::coordination::{one_node, sh};
use crate::{exit, permit};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use support::{CLUSTER, Cluster, CommandOutput, run};

/// Runs `paxos-ctl` with the keys directory `keys`. In `line`, `@` stands for the cluster's
/// directory.
#[track_caller]
pub(super) fn ctl(cluster: &Cluster, keys: &str, line: &str) -> CommandOutput {
    let line = line.replace('@', cluster.path("").to_str().unwrap());
    ctl_with_keys(cluster, &cluster.path(keys), &Vec::from_iter(line.split(' ')))
}

/// Writes `key` with the credentials in `folder`, and returns the exit code of `ssh`.
pub(super) fn put(cluster: &Cluster, folder: &str, key: &str) -> i32 {
    let mut ssh = cluster.ssh_with(&cluster.path(folder).join("ssh_config"));
    run(ssh.args(["node1", "paxos", "put", key, "v"]), b"").code()
}

pub(super) fn read(cluster: &Cluster, file: &str) -> String {
    fs::read_to_string(cluster.path(file)).unwrap()
}

#[test]
fn narrowing_revokes_the_certificates_of_every_copy_and_keeps_the_key() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy_keys_directory(&cluster, &cluster.path("unaware"));
    // Such a short certificate is always due for renewal, because it is backdated.
    ctl(&cluster, "keys", "keys issue bob --role admin --valid 140s --write-to @bob").expect(0);
    let key = read(&cluster, "bob/bob");
    copy_keys_directory(&cluster, &cluster.path("job"));
    fs::remove_file(cluster.path("job/root")).unwrap();
    ctl(&cluster, "job", "keys renew --write-to bob=@renewed").expect(0);

    let narrow = "keys issue bob --role write:public/ --valid 30d --write-to @bob";
    ctl(&cluster, "unaware", narrow).expect(exit::USAGE);
    ctl(&cluster, "job", &format!("{narrow} --yes")).expect(exit::BAD_SETTINGS);
    assert_eq!(put(&cluster, "renewed", "private/k"), 0);
    ctl(&cluster, "unaware", &format!("{narrow} --yes")).expect(0);
    assert_eq!(put(&cluster, "renewed", "public/k"), exit::SSH_FAILED);

    // The job continues with the narrower certificate, and needs no root key for that.
    ctl(&cluster, "job", "keys renew --write-to bob=@renewed").expect(0);
    ctl(&cluster, "keys", narrow).expect(0);
    for folder in ["bob", "renewed"] {
        assert_eq!(read(&cluster, &format!("{folder}/bob")), key);
        assert_eq!(put(&cluster, folder, "public/k"), 0);
        assert_eq!(put(&cluster, folder, "private/k"), exit::DENIED);
    }
}

#[test]
fn a_narrowing_that_was_not_delivered_is_finished_by_repeating_or_resuming_it() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let narrow = "keys issue bob --role write:public/ --write-to @new --yes";
    for finish in [narrow, "resume"] {
        ctl(&cluster, "keys", "keys issue bob --role admin --write-to @old").expect(0);
        // A directory in place of the node's bundle makes the delivery fail.
        let bundle = cluster.directory("node1").join("keys/bundle");
        fs::rename(&bundle, cluster.path("aside")).unwrap();
        fs::create_dir_all(bundle.join("in-the-way")).unwrap();
        ctl(&cluster, "keys", &format!("{narrow} --offline")).expect(1);
        fs::remove_dir_all(&bundle).unwrap();
        fs::rename(cluster.path("aside"), &bundle).unwrap();
        assert_eq!(put(&cluster, "old", "private/k"), 0);
        ctl(&cluster, "keys", finish).expect(0);
        assert_eq!(put(&cluster, "old", "private/k"), exit::SSH_FAILED);
        assert_eq!(put(&cluster, "new", "public/k"), 0);
    }
}

#[test]
fn an_outdated_copy_hands_out_no_revoked_credentials() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let issue = "keys issue app --role write --valid 30d --write-to @app";
    ctl(&cluster, "keys", issue).expect(0);
    copy_keys_directory(&cluster, &cluster.path("job"));
    ctl(&cluster, "keys", "keys revoke app").expect(0);
    for line in ["k8s secret app", "keys renew --write-to app=@app"] {
        let output = ctl(&cluster, "job", line).expect(exit::BAD_SETTINGS).output();
        assert!(output.contains("is revoked") && !output.contains("PRIVATE KEY"), "{output}");
    }
    ctl(&cluster, "keys", issue).expect(0);
    let output = ctl(&cluster, "job", "k8s secret app").expect(exit::BAD_SETTINGS).output();
    assert!(output.contains("lacks the private key") && !output.contains("PRIVATE KEY"));
    // The folder has the new key, so the job can renew its certificate.
    ctl(&cluster, "job", "keys renew --write-to app=@app").expect(0);
    assert_eq!(put(&cluster, "app", "k"), 0);
}

#[test]
fn revoking_a_name_covers_its_plain_key_even_if_only_the_hosts_list_it() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let mut people = String::new();
    for name in ["listed", "deleted"] {
        let script = format!(
            "mkdir {name} && ssh-keygen -q -t ed25519 -N '' -C '' -f {name}/key && \
             sed -e /CertificateFile/d -e \"s|IdentityFile.*|IdentityFile $PWD/{name}/key|\" \
             ssh_config > {name}/ssh_config"
        );
        sh(&cluster, &script).expect(0);
        let key = read(&cluster, &format!("{name}/key.pub"));
        people.push_str(&format!("      {name}: {{rights: write, key: {}}}\n", key.trim()));
    }
    let variable = format!("  vars:\n    paxos_people:\n{people}");
    cluster.edit_inventory(|text| text.replacen("  vars:\n", &variable, 1));
    cluster.deploy().expect(0);
    cluster.edit_inventory(|text| text.replace("      deleted: ", "#"));
    for name in ["listed", "deleted"] {
        assert_eq!(put(&cluster, name, "k"), 0);
        cluster.keys(&["revoke", name]).expect(0);
        assert_eq!(put(&cluster, name, "k"), exit::SSH_FAILED);
    }
}

#[test]
fn a_copy_whose_operator_is_revoked_reports_that_instead_of_an_outage() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    copy_keys_directory(&cluster, &cluster.path("copy"));
    cluster.keys(&["revoke", "operator"]).expect(0);
    for line in ["status", "backup @backup", "verify"] {
        let output = ctl(&cluster, "copy", line).expect(exit::BAD_SETTINGS).output();
        assert!(output.contains("is revoked") && output.contains("keys renew"), "{output}");
    }
    ctl(&cluster, "copy", "keys renew").expect(0);
    ctl(&cluster, "copy", "status").expect(0);
}

#[test]
fn a_folder_keeps_its_settings_and_overwrites_nothing_foreign() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let issue = |rest: &str| ctl(&cluster, "keys", &format!("keys issue {rest} --role write"));
    issue("app --write-to @app --files-in ~/paxos").expect(0);
    let mode = fs::metadata(cluster.path("app/app")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    sh(&cluster, "sed -i '1i LogLevel QUIET' app/ssh_config && rm app/known_hosts").expect(0);
    ctl(&cluster, "keys", "keys renew --write-to app=@app").expect(0);
    let config = read(&cluster, "app/ssh_config");
    assert!(config.starts_with("LogLevel QUIET") && config.contains("~/paxos/app"), "{config}");
    assert_eq!(read(&cluster, "app/known_hosts"), read(&cluster, "keys/known_hosts"));

    sh(&cluster, "mkdir -m 700 hosts own && ssh-keygen -qt ed25519 -N '' -f own/eve").expect(0);
    fs::write(cluster.path("hosts/known_hosts"), "example.org ssh-ed25519 AAAA\n").unwrap();
    for folder in ["app", "hosts", "own", "keys"] {
        issue(&format!("eve --write-to @{folder}")).expect(exit::BAD_SETTINGS);
    }
    assert!(!cluster.path("keys/people/eve-cert.pub").exists());
    // The holder's own key is neither replaced nor copied.
    issue("eve --public-key @own/eve.pub --write-to @own").expect(0);
    assert_eq!(put(&cluster, "own", "k"), 0);
    ctl(&cluster, "keys", "keys renew --write-to eve=@sent").expect(0);
    assert!(cluster.path("sent/eve-cert.pub").exists() && !cluster.path("sent/eve").exists());
}

#[test]
fn a_resumed_restore_with_the_same_cas_keeps_names_and_serials_revoked() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    sh(&cluster, "mkdir -m 700 cas && cp -p keys/root keys/*-authority cas").expect(0);
    // Their own keys stay valid, so only the name or the serial is revoked.
    for name in ["by-name", "by-serial", "narrowed"] {
        let script =
            format!("mkdir -m 700 {name} && ssh-keygen -qt ed25519 -N '' -f {name}/{name}");
        sh(&cluster, &script).expect(0);
        let files = format!("--public-key @{name}/{name}.pub --write-to @{name}");
        ctl(&cluster, "keys", &format!("keys issue {name} --role admin {files}")).expect(0);
    }
    cluster.keys(&["revoke", "by-name"]).expect(0);
    ctl(&cluster, "keys", "keys revoke @by-serial/by-serial-cert.pub").expect(0);
    ctl(&cluster, "keys", "keys issue narrowed --role write --write-to @narrowed --yes").expect(0);
    // The second round restores a backup of the restored cluster.
    for _ in 0..2 {
        ctl(&cluster, "keys", "backup @backup").expect(0);
        cluster.ctl(&["destroy", "--confirm", CLUSTER]).expect(0);
        sh(&cluster, "rm -rf keys && cp -a cas keys").expect(0);
        // This directory makes the restore fail before the node starts.
        let obstacle = cluster.directory("node1").join("restore.snapshot");
        fs::create_dir_all(obstacle.join("in-the-way")).unwrap();
        let output = ctl(&cluster, "keys", "restore @backup --yes").expect(1).output();
        assert!(output.contains("every certificate issued for by-name"), "{output}");
        fs::remove_dir_all(obstacle).unwrap();
        ctl(&cluster, "keys", "resume --yes").expect(0);
        assert_eq!(put(&cluster, "narrowed", "k"), 0);
        assert_eq!(put(&cluster, "by-name", "k"), exit::SSH_FAILED);
        assert_eq!(put(&cluster, "by-serial", "k"), exit::SSH_FAILED);
    }
}
