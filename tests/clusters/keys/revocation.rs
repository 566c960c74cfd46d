//! Tests `paxos-ctl keys revoke` on a running cluster, and checks the effect with the standard
//! `ssh` client.
//!
//! A revocation adds an entry to the *trust bundle*, the signed list of trusted CAs and revocations
//! that every node has. The first bundle has the *epoch* 1, and each change increments the epoch.
//! `paxos-ctl` keeps its own copy of the bundle, and the CA keys, in its *keys directory*.

use super::fixtures::{copy_keys_directory, ctl_with_keys, epochs, is_accepted, pids, ssh_as};
use crate::{exit, permit};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use support::{CLUSTER, Cluster, NODES, paxos_ctl, poll_until, run};

/// Two operators each have a copy of the keys directory, and issue certificates with it.
#[test]
fn a_revocation_covers_the_right_certificates_of_two_keys_directories() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let (keys, copy) = (cluster.path("keys"), cluster.path("keys-copy"));
    copy_keys_directory(&cluster, &copy);
    let issue = |directory: &Path, name: &str, role: &str| {
        ctl_with_keys(&cluster, directory, &["keys", "issue", name, "--role", role, "-o", "json"])
    };
    issue(&keys, "alice", "write").expect(0);
    issue(&copy, "carol", "write").expect(0);
    issue(&copy, "alice", "write").expect(0);
    // Revoking a name also revokes the certificates that the copy has issued for that name.
    cluster.keys(&["revoke", "alice"]).expect(0);
    assert!(!is_accepted(&cluster, "keys-copy", "alice"));
    assert!(is_accepted(&cluster, "keys-copy", "carol"));
    // The copy learns of the revocation from the nodes, so its next certificate for alice is valid.
    issue(&copy, "alice", "read").expect(0);
    assert!(is_accepted(&cluster, "keys-copy", "alice"));
    // The original learns of carol from the hosts. An unknown name requires the explicit form.
    let message = cluster.keys(&["revoke", "carl"]).expect(exit::REJECTED).output();
    assert!(message.contains("revoke person:carl"), "{message}");
    cluster.keys(&["revoke", "person:carl"]).expect(0);
    cluster.keys(&["revoke", "carol"]).expect(0);
    assert!(!is_accepted(&cluster, "keys-copy", "carol"));

    // A certificate can be revoked on its own, by its key ID, from any copy.
    let older = issue(&copy, "alice", "write").expect(0).json();
    let key_id = older["key_id"].as_str().unwrap();
    issue(&copy, "alice", "write").expect(0);
    let before = epochs(&cluster);
    cluster.keys(&["revoke", &key_id.replace("alice", "alise")]).expect(exit::REJECTED);
    assert_eq!(epochs(&cluster), before);
    cluster.keys(&["revoke", key_id]).expect(0);
    assert!(is_accepted(&cluster, "keys-copy", "alice"));
}

/// A copy of the keys directory revokes alice without reaching any node, and then issues her a
/// certificate. A later revocation from the original directory must still cover that certificate.
#[test]
fn an_undelivered_revocation_does_not_exempt_a_certificate_from_a_later_one() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["revoke", "person:alice"]).expect(0);
    let (copy, elsewhere) = (cluster.path("keys-copy"), cluster.path("elsewhere.yaml"));
    copy_keys_directory(&cluster, &copy);
    let in_copy = |inventory: &Path, args: &[&str]| {
        let mut command = Command::new(paxos_ctl());
        command.env("XDG_STATE_HOME", cluster.path("state")).args(args);
        run(command.arg("-i").arg(inventory).arg("--keys-dir").arg(&copy), b"")
    };
    // With this inventory and no record of the members, the bundles reach none of the nodes.
    let host = "n9: {paxos_id: 9, paxos_port: 1, ansible_connection: local}";
    let text = format!("all:\n  vars: {{paxos_cluster: {CLUSTER}}}\n  hosts:\n    {host}\n");
    fs::write(&elsewhere, text).unwrap();
    fs::remove_file(copy.join("state.yaml")).unwrap();
    in_copy(&elsewhere, &["keys", "revoke", "person:alice"]).expect(0);
    in_copy(&elsewhere, &["keys", "revoke", "person:alice"]).expect(0);
    let inventory = cluster.path("inventory.yaml");
    in_copy(&inventory, &["keys", "issue", "alice", "--role", "read"]).expect(0);
    assert_eq!(epochs(&cluster), [2, 2, 2], "the nodes have only the first revocation");
    assert!(is_accepted(&cluster, "keys-copy", "alice"));
    // This bundle has a lower epoch than the copy's, whose next command must merge the two.
    cluster.keys(&["revoke", "person:alice"]).expect(0);
    let merged = in_copy(&inventory, &["keys", "revoke", "person:bob"]).expect(0).output();
    assert!(merged.contains("two copies have revoked alice"), "{merged}");
    assert!(!is_accepted(&cluster, "keys-copy", "alice"));
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    assert!(is_accepted(&cluster, "keys", "alice"));
}

#[test]
fn an_old_bundle_is_refused_at_a_reload_and_at_a_restart() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let bundle = |node: &str| cluster.directory(node).join("keys/bundle");
    let old = fs::read(bundle("node1")).unwrap();
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    // A node that is down during the revocation loads the new bundle when it starts.
    cluster.kill("node3");
    let report = cluster.keys(&["revoke", "alice", "-o", "json"]).expect(0).json();
    assert_eq!(report["nodes"][2]["reached"], "at_its_start", "{report}");
    cluster.start_node("node3");
    poll_until("node3 has loaded the new bundle", || {
        cluster.status("node3").filter(|status| status["bundle"]["epoch"] == 2)
    });

    // Put the old bundle back on node1. The node refuses it at a reload, and again at a restart.
    fs::write(bundle("node1"), &old).unwrap();
    cluster.signal("node1", Signal::HUP);
    let refused = |status: &Value| {
        let problem = status["bundle"]["problem"].as_str().unwrap_or_default();
        problem.contains("epoch 1") && status["bundle"]["epoch"] == 2
    };
    poll_until("node1 refuses the old bundle", || cluster.status("node1").filter(refused));
    cluster.kill("node1");
    cluster.start_node("node1");
    poll_until("node1 refuses the old bundle after a restart", || {
        cluster.status("node1").filter(refused)
    });
    let metrics = cluster.ssh("node1", "paxos metrics").expect(0).stdout();
    for line in ["paxos_trust_bundle_epoch 2", "paxos_trust_reloads_refused_total 1"] {
        assert!(metrics.lines().any(|shown| shown == line), "{line} is not in\n{metrics}");
    }
    assert_eq!(
        cluster.ctl(&["plan"]).code(),
        exit::CHANGES_PENDING,
        "the host holds an older bundle"
    );
    // `keys resume` installs the current bundle again, without a restart.
    let before = pids(&cluster);
    cluster.keys(&["resume"]).expect(0);
    let status = cluster.status("node1").expect("the node responds");
    assert_eq!((&status["bundle"]["problem"], pids(&cluster)), (&Value::Null, before));
    // `paxos-ctl` did not start this node, so it notifies the node once, without a restart.
    let before = pids(&cluster);
    cluster.deploy().expect(0);
    assert_eq!(pids(&cluster), before);
    cluster.ctl(&["plan"]).expect(0);
}

/// `keys revoke` also renews certificates that are missing. If that fails, the revocation is still
/// delivered.
#[test]
fn a_revocation_is_delivered_even_if_a_certificate_cannot_be_signed() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["issue", "eve", "--role", "read"]).expect(0);
    // The controller has no usable certificate, and the CA that could sign one is unavailable.
    fs::remove_file(cluster.path("keys/people/operator-cert.pub")).unwrap();
    let ca = cluster.path("keys/operator-authority");
    fs::rename(&ca, cluster.path("aside")).unwrap();
    let output = cluster.keys(&["revoke", "eve"]).expect(exit::BAD_SETTINGS).output();
    assert!(
        output.contains("not everything was signed") && output.contains("keys resume"),
        "{output}"
    );
    assert!(output.contains("trust bundle 2"), "{output}");
    for node in NODES {
        let bundle = fs::read_to_string(cluster.directory(node).join("keys/bundle")).unwrap();
        assert!(bundle.contains("epoch 2") && bundle.contains("revoke"), "{node}: {bundle}");
    }
    fs::rename(cluster.path("aside"), &ca).unwrap();
    cluster.keys(&["resume"]).expect(0);
}

/// node3 misses a revocation during a CA rotation. `keys resume` cannot continue the rotation
/// without the root key, but must still deliver the bundle that is already signed.
#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of revocation"]
fn a_signed_bundle_is_delivered_even_if_the_rotation_cannot_advance() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["issue", "eve", "--role", "read"]).expect(0);
    cluster.keys(&["rotate", "--ca", "host", "--until", "learned"]).expect(0);
    let epoch = |node: &str| {
        let text = fs::read_to_string(cluster.directory(node).join("keys/bundle")).unwrap();
        text.lines().find_map(|line| line.strip_prefix("epoch ")).unwrap().to_owned()
    };
    // Files cannot be installed on node3's host, so delivering the revocation there fails.
    let folder = cluster.directory("node3").join("keys");
    let moved = cluster.path("aside");
    fs::rename(&folder, &moved).unwrap();
    fs::write(&folder, "").unwrap();
    cluster.keys(&["revoke", "eve"]).expect(1);
    fs::remove_file(&folder).unwrap();
    fs::rename(&moved, &folder).unwrap();
    assert_ne!(epoch("node3"), epoch("node1"));
    let root = cluster.path("keys/root");
    fs::rename(&root, cluster.path("root-aside")).unwrap();
    let output = cluster.keys(&["resume"]).expect(exit::BAD_SETTINGS).output();
    assert!(output.contains("the root key"), "{output}");
    assert_eq!(epoch("node3"), epoch("node1"));
    fs::rename(cluster.path("root-aside"), &root).unwrap();
    cluster.keys(&["resume"]).expect(0);
}

#[test]
fn a_node_on_an_unwritable_host_gets_a_revocation_through_the_log() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    let login_as_alice = || run(ssh_as(&cluster, "alice").args(["node3", "paxos", "health"]), b"");
    login_as_alice().expect(0);
    // A directory in place of node3's bundle makes installing a new bundle there fail.
    let bundle = cluster.directory("node3").join("keys/bundle");
    let moved = bundle.with_extension("aside");
    fs::rename(&bundle, &moved).unwrap();
    fs::create_dir_all(bundle.join("in-the-way")).unwrap();
    let report = cluster.keys(&["revoke", "alice"]).expect(1).output();
    assert!(report.contains("node3"), "the failed installation is reported: {report}");
    let status = poll_until("node3 uses the bundle from the replicated log", || {
        cluster.status("node3").filter(|status| status["bundle"]["epoch"] == 2)
    });
    assert_eq!(status["bundle"]["in_log"], 2);
    login_as_alice().expect(exit::SSH_FAILED);
    let shown = cluster.ssh("node3", "paxos trust").expect(0).stdout();
    assert_eq!(shown, fs::read_to_string(cluster.path("keys/bundle")).unwrap());
    fs::remove_dir_all(&bundle).unwrap();
    fs::rename(&moved, &bundle).unwrap();
    // The bundle in the directory is older than the active one, which the node has stored.
    cluster.kill("node3");
    cluster.start_node("node3");
    let status = poll_until("node3 responds", || cluster.status("node3"));
    assert_eq!(status["bundle"]["epoch"], 2);
    login_as_alice().expect(exit::SSH_FAILED);
    cluster.keys(&["resume"]).expect(0);
    cluster.wait_healthy();
}
