//! Tests `paxos-ctl keys rotate` for the keys of nodes, for certificates, and for the root key,
//! which signs the *trust bundle* (the list of trusted CAs and revocations). No running node may
//! restart.
//!
//! In the JSON report, a node's `reached` is `active` if the node uses the new credentials, and
//! `at_its_start` if the node is down and will load them when it starts. `ca_rotation.rs` describes
//! the stages of a rotation, which also apply to the root key.

use super::fixtures::{
    copy_keys_directory, ctl_with_keys, login_with, pids, rotate, while_writing,
};
use crate::{exit, permit};
use paxos_ssh_interface::transport::pki::certify::load_private_key;
use paxos_ssh_interface::transport::pki::trust_bundle::Bundle;
use std::fs;
use support::{Cluster, NODES, poll_until};

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn the_key_of_each_node_is_replaced_and_no_write_fails() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let on_host = |node: &str, name: &str| cluster.directory(node).join("keys").join(name);
    let read = |node: &str, name: &str| fs::read_to_string(on_host(node, name)).unwrap();
    let old = NODES.map(|node| read(node, "node_key.pub"));
    // Save the old peer certificates, to check later that they are revoked.
    for node in NODES {
        let copy = cluster.path(&format!("{node}-cert.pub"));
        fs::copy(on_host(node, "peer-cert.pub"), copy).unwrap();
    }
    let writes = while_writing(&cluster, || {
        for node in NODES {
            let report = cluster.keys(&["rotate", "--node", node, "-o", "json"]).expect(0).json();
            assert_eq!(report["node"], node, "{report}");
            for index in 0..NODES.len() {
                assert_eq!(report["nodes"][index]["reached"], "active", "{report}");
            }
        }
    });
    println!("{writes} writes while the keys of three nodes were replaced");
    assert_eq!(pids(&cluster), before, "no node was restarted");
    for (node, old) in NODES.into_iter().zip(old) {
        assert_ne!(read(node, "node_key.pub"), old);
        for temporary in ["node_key.new", "node_key.new.pub"] {
            assert!(!on_host(node, temporary).exists(), "{node} {temporary}");
        }
        let in_keys_directory = cluster.path("keys/nodes").join(node);
        let mut names: Vec<_> = fs::read_dir(in_keys_directory).unwrap().flatten().collect();
        names.sort_by_key(fs::DirEntry::file_name);
        let names: Vec<_> = names.iter().map(fs::DirEntry::file_name).collect();
        let public = ["directory", "host-cert.pub", "host.yaml", "node_key.pub", "peer-cert.pub"];
        assert_eq!(names, public, "the keys directory has no private key of a node");
        let copy = cluster.path(&format!("{node}-cert.pub")).display().to_string();
        let diagnosis = cluster.keys(&["diagnose", &copy]).expect(exit::REJECTED).stdout();
        assert!(diagnosis.contains("revoked"), "{diagnosis}");
    }
    let last = cluster.ssh("node3", "paxos get /writes").expect(0).stdout();
    assert_eq!(last, format!("{writes}\n"), "the last write was applied");
    cluster.ctl(&["plan"]).expect(0);
    // The node must be able to restart with its new key.
    cluster.kill("node1");
    cluster.deploy().expect(0);
    cluster.wait_healthy();
}

#[test]
fn the_key_of_a_stopped_or_revoked_node_can_be_replaced() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.kill("node3");
    let report = cluster.keys(&["rotate", "--node", "node3", "-o", "json"]).expect(0).json();
    assert_eq!(report["nodes"][2]["reached"], "at_its_start", "{report}");
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    let serial = |node: &str| {
        let status = cluster.status(node).expect("the node responds");
        status["certificates"]["peer"]["serial"].clone()
    };

    // For a revoked node, the plan suggests a rotation, which brings the node back.
    let before = serial("node2");
    cluster.keys(&["revoke", "node2"]).expect(0);
    let plan = cluster.ctl(&["plan"]).output();
    assert!(plan.contains("keys rotate ") && plan.contains(" --node node2"), "{plan}");
    cluster.keys(&["rotate", "--node", "node2"]).expect(0);
    cluster.wait_healthy();
    assert_ne!(serial("node2"), before);
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the_key_of_a_stopped_or_revoked_node_can_be_replaced"]
fn a_revoked_node_holds_up_no_rotation_even_after_all_its_cas_are_gone() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.keys(&["revoke", "node3"]).expect(0);
    for role in ["peer", "host", "peer"] {
        cluster.keys(&["rotate", "--ca", role]).expect(0);
    }
}

#[test]
fn rotate_acts_only_on_the_keys_that_its_flags_select() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    rotate_needs_exactly_one_valid_target(&cluster);
    certificates_are_reissued_under_the_same_cas(&cluster);
    a_node_key_cannot_be_rotated_during_a_ca_rotation(&cluster);
}

fn rotate_needs_exactly_one_valid_target(cluster: &Cluster) {
    let flags = ["--ca", "--node", "--hosts", "--peers", "--operators"];
    let refused = cluster.keys(&["rotate"]).expect(exit::USAGE).output();
    assert!(flags.iter().all(|flag| refused.contains(flag)), "{refused}");
    cluster.keys(&["rotate", "--hosts", "--peers"]).expect(exit::USAGE);
    cluster.keys(&["rotate", "--hosts", "--until", "learned"]).expect(exit::USAGE);
    cluster.keys(&["rotate", "--node", "nobody"]).expect(exit::REJECTED);
}

fn certificates_are_reissued_under_the_same_cas(cluster: &Cluster) {
    cluster.keys(&["issue", "alice", "--role", "read"]).expect(0);
    // Counts the host, peer and operator certificates that have been issued so far.
    let issued_counts = || {
        let listed = cluster.keys(&["list", "--all", "-o", "json"]).expect(0).json();
        let all = listed["issued"].as_array().unwrap().clone();
        ["host", "peer", "operator"]
            .map(|role| all.iter().filter(|entry| entry["role"] == role).count())
    };
    assert_eq!(issued_counts(), [3, 3, 2]);
    let before = pids(cluster);
    // Each flag issues one kind of certificate again: for three nodes, or for two users.
    for (flag, expected) in
        [("--hosts", [6, 3, 2]), ("--peers", [6, 6, 2]), ("--operators", [6, 6, 4])]
    {
        let report = cluster.keys(&["rotate", flag, "-o", "json"]).expect(0).json();
        assert_eq!(
            (issued_counts(), &report["nodes"][0]["reached"]),
            (expected, &"active".into()),
            "{report}"
        );
    }
    assert_eq!(pids(cluster), before, "no node was restarted");
    login_with(cluster, "people/operator", "people/alice").expect(0);
    let epoch = cluster.status("node1").expect("the node responds")["bundle"]["epoch"].clone();
    assert_eq!(epoch, 1, "the CAs are the same");
}

fn a_node_key_cannot_be_rotated_during_a_ca_rotation(cluster: &Cluster) {
    rotate(cluster, "host", &["--until", "learned"]).expect(0);
    let busy = cluster.keys(&["rotate", "--node", "node1"]).expect(exit::BAD_SETTINGS).output();
    assert!(busy.contains("keys resume"), "{busy}");
    cluster.keys(&["resume"]).expect(0);
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
fn a_replaced_root_key_is_no_longer_trusted() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let keys = cluster.path("keys");
    let read = |name: &str| fs::read_to_string(keys.join(name)).unwrap();
    let old = read("root.pub");
    // The rotation can be rolled back from both intermediate stages.
    for until in ["learned", "switched"] {
        rotate(&cluster, "root", &["--until", until]).expect(0);
        let rolled_back = cluster.keys(&["rollback", "-o", "json"]).expect(0).json();
        assert_eq!((&rolled_back["stage"], read("root.pub") == old), (&"settled".into(), true));
    }

    // Save the old root key and a copy of the keys directory. Then rotate while node3 is down.
    let (old_root, old_bundle) = (load_private_key(&keys.join("root")), read("bundle"));
    let old_root = old_root.unwrap();
    let old_copy = cluster.path("keys-old");
    copy_keys_directory(&cluster, &old_copy);
    cluster.kill("node3");
    let report = rotate(&cluster, "root", &[]).expect(0).json();
    assert_eq!((&report["stage"], &report["authority"]), (&"settled".into(), &"root".into()));
    assert_eq!(report["nodes"][2]["reached"], "at_its_start", "{report}");
    assert_ne!(read("root.pub"), old);
    for temporary in ["root.new", "root.new.pub"] {
        assert!(!keys.join(temporary).exists(), "{temporary}");
    }
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    assert_eq!(pids(&cluster)[..2], before[..2], "no node was restarted");
    cluster.ctl(&["plan"]).expect(0);

    // `paxos-ctl` detects the outdated copy by its root key, before it signs or installs anything.
    let with_old_copy = |args: &[&str]| {
        ctl_with_keys(&cluster, &old_copy, args).expect(exit::BAD_SETTINGS).output()
    };
    let bundle_paths = [cluster.directory("node2").join("keys/bundle"), old_copy.join("bundle")];
    let bundles = || bundle_paths.each_ref().map(|path| fs::read(path).unwrap());
    let bundles_before = bundles();
    for args in [&["keys", "revoke", "operator"][..], &["deploy", "--yes"]] {
        let refused = with_old_copy(args);
        assert!(refused.contains("unknown root key"), "{args:?}: {refused}");
    }
    assert_eq!(bundles(), bundles_before);

    // The new root key can sign a revocation.
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    cluster.keys(&["revoke", "alice"]).expect(0);
    login_with(&cluster, "people/operator", "people/alice").expect(exit::SSH_FAILED);

    // A holder of the old root key installs a bundle that would undo the rotation. node1 refuses
    // it.
    let mut forged = Bundle::verify(&old_bundle, old_root.public_key()).unwrap();
    forged.epoch += 100;
    let on_host = cluster.directory("node1").join("keys");
    fs::write(on_host.join("root.pub"), &old).unwrap();
    let forged = forged.sign(&old_root).unwrap();
    fs::write(on_host.join("bundle"), forged).unwrap();
    let epoch = read("bundle")
        .lines()
        .find_map(|line| line.strip_prefix("epoch ").map(|epoch| epoch.parse::<u64>().unwrap()));
    let epoch_and_problem = || {
        let status = poll_until("node1 responds", || cluster.status("node1"));
        let problem = status["bundle"]["problem"].as_str().unwrap_or_default().to_owned();
        (status["bundle"]["epoch"].as_u64(), problem)
    };
    cluster.kill("node1");
    cluster.start_node("node1");
    let (active, problem) = epoch_and_problem();
    assert_eq!(active, epoch);
    assert!(problem.contains("a root key that was replaced"), "{problem}");
    cluster.keys(&["resume"]).expect(0);
    assert_eq!(epoch_and_problem(), (epoch, String::new()));
}
