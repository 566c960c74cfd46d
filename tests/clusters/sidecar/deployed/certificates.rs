//! Tests how `paxos-ctl` renews, narrows and revokes the SSH certificates of deployed sidecars.
//!
//! Each operator has a copy of the keys directory, which records the issued certificates. A copy is
//! *stale* if another copy has since issued the certificate that is installed on the host. The exit
//! codes are 1 (failure), 77 (permission denied) and 78 (bad settings).

use super::fixture::{
    APP, certificate_states, deploy_cluster, paxos_via, set_sidecars, sidecar_directory,
    sidecar_status,
};
use crate::keys::fixtures::{copy_keys_directory, ctl_with_keys, issue_without_revoking};
use crate::permit;
use paxos_ssh_interface::transport::pki::certify::{new_key, write_private_key};
use serde_json::Value;
use std::fs;
use std::process::Command;
use support::{Cluster, free_port, run};

/// Issues a certificate for the key of the sidecar `app`, without installing it on the host.
fn issue_for_app(cluster: &Cluster, permissions: &str, lifetime: &str) {
    let lifetime = humantime::parse_duration(lifetime).unwrap();
    issue_without_revoking(cluster, "sidecar@app", permissions, lifetime);
}

/// Issues a certificate for the sidecar `app` that is valid for one day, and so is due for renewal.
fn issue_due_for_renewal(cluster: &Cluster, permissions: &str) {
    issue_for_app(cluster, permissions, "1d");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of sidecars on hosts"]
fn a_sidecar_gets_renewed_certificates_and_new_cas_while_it_runs() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    let pid = sidecar_status(&cluster)["pid"].clone();
    let renew = || cluster.keys(&["renew", "-o", "json"]).expect(0).json()["renewed"].clone();
    assert_eq!(renew(), serde_json::json!([]));
    issue_due_for_renewal(&cluster, "write:/app/");
    assert_eq!(renew(), serde_json::json!(["sidecar@app"]));
    cluster.ctl(&["plan"]).expect(0);
    for ca in ["operator", "host"] {
        cluster.keys(&["rotate", "--ca", ca]).expect(0);
        paxos_via(&cluster, "app", "put /app/k v").expect(0);
    }
    cluster.ctl(&["plan"]).expect(0);
    assert_eq!(sidecar_status(&cluster)["pid"], pid);
}

#[test]
fn narrowing_permissions_needs_the_root_key_and_revokes_the_certificates_of_every_copy() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&["app: {paxos_sidecar_rights: write}"]);
    let copy = cluster.path("copy");
    copy_keys_directory(&cluster, &copy);
    ctl_with_keys(&cluster, &copy, &["keys", "rotate", "--operators"]).expect(0);
    // Neither this copy nor the host keeps the certificate that the other copy has issued.
    cluster.keys(&["rotate", "--operators"]).expect(0);
    let unknown = copy.join("people/sidecar@app-cert.pub");
    let diagnose = || cluster.keys(&["diagnose", unknown.to_str().unwrap()]);
    diagnose().expect(0);

    // A revocation must be signed with the root key, which operators may keep offline.
    let (root, offline) = (cluster.path("keys/root"), cluster.path("offline"));
    fs::rename(&root, &offline).unwrap();
    set_sidecars(&cluster, &[APP]);
    let output = cluster.deploy().expect(78).output();
    assert!(output.contains("sidecar@app keeps its permissions"), "{output}");

    fs::rename(&offline, &root).unwrap();
    assert!(cluster.deploy().expect(0).stdout().contains("revoke its old certificate"));
    diagnose().expect(3);
    cluster.ctl(&["plan"]).expect(0);
    ctl_with_keys(&cluster, &copy, &["keys", "rotate", "--operators"]).expect(0);
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
    paxos_via(&cluster, "app", "put /other v").expect(77);

    // `keys issue` keeps the sidecar's key too, and delivers the certificate.
    cluster.keys(&["issue", "sidecar@app", "--role", "write:/app/a/", "--yes"]).expect(0);
    paxos_via(&cluster, "app", "put /app/a/k v").expect(0);
    paxos_via(&cluster, "app", "put /app/k v").expect(77);
}

#[test]
fn permissions_are_narrowed_although_the_host_of_a_node_is_unreachable() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&["app: {paxos_sidecar_rights: write}"]);
    set_sidecars(&cluster, &[APP]);
    // Nothing listens on this host's SSH port.
    let unreachable = format!(
        "  hosts:\n    gone: {{paxos_id: 2, paxos_port: {}, ansible_connection: ssh, \
         ansible_host: 127.0.0.1, ansible_port: {}}}\n",
        free_port(),
        free_port()
    );
    cluster.edit_inventory(|text| text.replacen("  hosts:\n", &unreachable, 1));
    let output = cluster.ctl(&["deploy", "--yes", "--limit", "app"]).expect(1).output();
    assert!(output.contains("not active on every node") && output.contains("gone: "), "{output}");
    assert_eq!(certificate_states(&cluster, "sidecar@app"), ["revoked", "valid"]);
    paxos_via(&cluster, "app", "put /other v").expect(77);
}

/// Issues a certificate and returns it, but restores the keys directory to its earlier state, as if
/// a copy with release 0.7.0 had issued the certificate.
fn issue_from_another_copy(cluster: &Cluster, permissions: &str) -> String {
    let (keys, saved) = (cluster.path("keys"), cluster.path("saved"));
    run(Command::new("cp").arg("-a").arg(&keys).arg(&saved), b"").expect(0);
    issue_due_for_renewal(cluster, permissions);
    let text = fs::read_to_string(keys.join("people/sidecar@app-cert.pub")).unwrap();
    fs::remove_dir_all(&keys).unwrap();
    fs::rename(saved, keys).unwrap();
    text
}

#[test]
fn a_stale_copy_of_the_keys_signs_only_the_current_permissions() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    let installed = sidecar_directory(&cluster, "app").join("key-cert.pub");
    let superseded = fs::read_to_string(&installed).unwrap();
    let issued = || {
        let list = cluster.keys(&["list", "--all", "-o", "json"]).expect(0).json();
        let all = list["issued"].as_array().unwrap().iter();
        all.filter(|certificate| certificate["person"] == "sidecar@app")
            .cloned()
            .collect::<Vec<_>>()
    };
    // Each case has a `keys` command, the permissions in our stale copy, and those on the host. The
    // other copy has narrowed, widened or replaced the permissions.
    for (command, stale, current) in [
        (&["renew"][..], "write", "write:a/"),
        (&["renew"], "read:b/", "write:b/"),
        (&["renew"], "read:b/", "write:c/"),
        (&["rotate", "--operators"], "write", "write:a/"),
    ] {
        issue_due_for_renewal(&cluster, stale);
        fs::write(&installed, issue_from_another_copy(&cluster, current)).unwrap();
        let before = issued();
        cluster.keys(command).expect(0);
        let mut signed = issued();
        signed
            .retain(|certificate| before.iter().all(|old| old["serial"] != certificate["serial"]));
        let is_current = |certificate: &Value| certificate["rights"] == current;
        assert!(!signed.is_empty() && signed.iter().all(is_current), "{command:?}: {signed:?}");
        // For `write:a/`, this runs `put a/k v`.
        paxos_via(&cluster, "app", &format!("{}k v", current.replace("write:", "put "))).expect(0);
    }

    // A host that was restored from a backup does not get its old permissions renewed.
    issue_due_for_renewal(&cluster, "write:c/");
    fs::write(&installed, superseded).unwrap();
    cluster.keys(&["renew"]).expect(0);
    paxos_via(&cluster, "app", "put c/k v").expect(0);
    paxos_via(&cluster, "app", "put /app/k v").expect(77);
}

#[test]
fn a_key_without_a_certificate_fails_a_command_that_must_replace_the_certificate() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    let key = sidecar_directory(&cluster, "app").join("key");
    for (command, exit_code) in [(&["renew"][..], 78), (&["rotate", "--ca", "operator"], 2)] {
        issue_due_for_renewal(&cluster, "write:/app/");
        write_private_key(&key, &new_key("").unwrap()).unwrap();
        let output = cluster.keys(command).expect(exit_code).output();
        assert!(output.contains("has no valid") && output.contains("--limit app"), "{output}");
        cluster.ctl(&["deploy", "--yes", "--limit", "app"]).expect(0);
        cluster.keys(&["renew"]).expect(0);
        paxos_via(&cluster, "app", "put /app/k v").expect(0);
    }
}

#[test]
fn a_renewal_that_cannot_read_a_sidecar_does_not_undo_its_new_permissions() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    let [installed, owner] =
        ["key-cert.pub", "owner"].map(|file| sidecar_directory(&cluster, "app").join(file));
    issue_for_app(&cluster, "write:/app/", "2m");
    fs::write(installed, issue_from_another_copy(&cluster, "write")).unwrap();
    // The file `owner` names the cluster that a directory belongs to. If it names another cluster,
    // `paxos-ctl` cannot read the installed certificate.
    let original_owner = fs::read(&owner).unwrap();
    fs::write(&owner, "host app of cluster 7\n").unwrap();
    for command in [&["rotate", "--operators"][..], &["renew", "--person", "sidecar@app"]] {
        assert_ne!(cluster.keys(command).code(), 0, "{command:?}");
    }
    fs::write(&owner, original_owner).unwrap();
    cluster.keys(&["renew"]).expect(0);
    paxos_via(&cluster, "app", "put /other v").expect(0);
}

#[test]
fn a_sidecar_that_is_not_installed_blocks_neither_a_renewal_nor_a_rotation() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    issue_due_for_renewal(&cluster, "write:/app/");
    cluster.ctl(&["stop", "sidecar@app"]).expect(0);
    fs::remove_dir_all(sidecar_directory(&cluster, "app")).unwrap();
    for command in [&["renew"][..], &["rotate", "--ca", "host"]] {
        let output = cluster.keys(command).expect(0).output();
        assert!(output.contains("it is not installed on its host"), "{output}");
    }
    cluster.deploy().expect(0);
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
}

#[test]
fn a_revoked_sidecar_stays_revoked_until_it_is_installed_again() {
    let _permit = permit::ordinary();
    let cluster = deploy_cluster(&[APP]);
    cluster.keys(&["revoke", "sidecar@app"]).expect(0);
    assert_eq!(sidecar_status(&cluster)["health"], "revoked");
    let key = cluster.path("keys/people/sidecar@app.pub");
    let output = cluster.keys(&["diagnose", key.to_str().unwrap()]).expect(3).output();
    assert!(output.contains("by the line: revoked key"), "{output}");
    let output = cluster.keys(&["renew"]).expect(0).output();
    assert!(output.contains("sidecar app: warning: it is not renewed"), "{output}");
    assert!(cluster.deploy().expect(78).output().contains("take app out of the group"));
    assert_eq!(certificate_states(&cluster, "sidecar@app"), ["revoked"]);
    // Remove the sidecar, and install it again.
    for hosts in [&[][..], &[APP]] {
        set_sidecars(&cluster, hosts);
        cluster.deploy().expect(0);
    }
    paxos_via(&cluster, "app", "put /app/k v").expect(0);
}
