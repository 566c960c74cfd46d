//! Tests `paxos-ctl keys rotate --ca`, which replaces the host, peer or operator CA of a
//! running cluster. A rotation has three stages, and `--until` pauses it after the first or second:
//!
//! - `learned`: the nodes trust the new CA as well as the old one.
//! - `switched`: the new CA signs all certificates. `keys rollback` still works.
//! - `settled`: the old CA is dropped.
//!
//! Each stage installs a new *trust bundle* (the signed list of trusted CAs) with a higher *epoch*.
//! In the JSON report, a node's `reached` is `active` if the node uses the new bundle, and
//! `at_its_start` if the node is down and will load the bundle when it starts.

use super::fixtures::{login_with, pids, rotate, while_writing};
use crate::{exit, permit};
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::certify::load_private_key;
use paxos_ssh_interface::transport::pki::trust_bundle::{Bundle, Revocation};
use rustix::process::Signal;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use support::{Cluster, NODES, free_port, poll_until};

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn each_ca_is_replaced_and_no_write_fails() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let keys = cluster.path("keys");
    // Save the operator's credentials and `known_hosts`, which must stop working.
    for file in ["", ".pub", "-cert.pub"] {
        let people = keys.join("people");
        fs::copy(people.join(format!("operator{file}")), people.join(format!("former{file}")))
            .unwrap();
    }
    let known_hosts = keys.join("known_hosts");
    let old_known_hosts = fs::read_to_string(&known_hosts).unwrap();
    let mut signers = Vec::new();
    let writes = while_writing(&cluster, || {
        for role in ["host", "peer", "operator"] {
            let report = rotate(&cluster, role, &[]).expect(0).json();
            assert_eq!((&report["stage"], &report["authority"]), (&"settled".into(), &role.into()));
            for node in 0..NODES.len() {
                assert_eq!(report["nodes"][node]["reached"], "active", "{report}");
            }
            assert!(!keys.join(format!("{role}-authority.new")).exists());
            signers.push(report["signs"].clone());
        }
    });
    let last = cluster.ssh("node3", "paxos get /writes").expect(0).stdout();
    assert_eq!(last, format!("{writes}\n"), "the last write was applied");
    println!("{writes} writes while three CAs were replaced");
    signers.dedup();
    assert_eq!(signers.len(), 3, "the three new CAs differ");
    assert_eq!(pids(&cluster), before, "no node was restarted");
    // Three rotations of three stages each have raised the epoch from 1 to 10.
    let status = cluster.status("node1").expect("the node responds");
    assert_eq!(
        (&status["bundle"]["epoch"], &status["bundle"]["problem"]),
        (&10.into(), &Value::Null)
    );
    cluster.ctl(&["plan"]).expect(0);

    let new_known_hosts = fs::read_to_string(&known_hosts).unwrap();
    assert_eq!((new_known_hosts.lines().count(), new_known_hosts == old_known_hosts), (1, false));
    cluster.ssh("node1", "paxos health").expect(0);
    fs::write(keys.join("known_hosts.old"), &old_known_hosts).unwrap();
    let refused = login_with(&cluster, "known_hosts", "known_hosts.old").expect(exit::SSH_FAILED);
    assert!(refused.output().contains("Host key verification failed"), "{}", refused.output());
    let refused = login_with(&cluster, "people/operator", "people/former").expect(exit::SSH_FAILED);
    assert!(refused.output().contains("Permission denied"), "{}", refused.output());
    let former = keys.join("people/former-cert.pub").display().to_string();
    let diagnosis = cluster.keys(&["diagnose", &former]).expect(exit::REJECTED).stdout();
    assert!(diagnosis.contains("CA"), "{diagnosis}");
}

#[test]
fn a_rotation_can_be_undone_until_the_old_ca_is_dropped() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let keys = cluster.path("keys");
    let refused = cluster.keys(&["rollback"]).expect(exit::REJECTED);
    assert!(refused.output().contains("no CA rotation is in progress"), "{}", refused.output());
    cluster.keys(&["issue", "alice", "--role", "write"]).expect(0);
    let old_ca = fs::read_to_string(keys.join("operator-authority.pub")).unwrap();
    for until in ["learned", "switched"] {
        rotate(&cluster, "operator", &["--until", "learned"]).expect(0);
        // Repeating the command resumes the rotation.
        let report = rotate(&cluster, "operator", &["--until", until]).expect(0).json();
        assert_eq!(report["stage"], until);
        let report = rotate(&cluster, "operator", &["--until", "learned"]).expect(0).json();
        assert_eq!(report["stage"], until, "the stage is unchanged");
        // Only one rotation can be in progress.
        let busy = rotate(&cluster, "host", &[]).expect(exit::BAD_SETTINGS);
        assert!(busy.output().contains("keys rollback"), "{}", busy.output());
        // Certificates of both CAs are accepted.
        login_with(&cluster, "people/operator", "people/alice").expect(0);
        let mut rolled_back = cluster.keys(&["rollback", "-o", "json"]);
        if until == "switched" {
            // The rollback pauses, because alice may be using her certificate from the new CA.
            assert_eq!(rolled_back.expect(exit::CHANGES_PENDING).json()["holders"][0], "alice");
            rolled_back = cluster.keys(&["resume", "-o", "json"]);
        }
        assert_eq!(rolled_back.expect(0).json()["stage"], "settled");
        let now = fs::read_to_string(keys.join("operator-authority.pub")).unwrap();
        assert_eq!(now, old_ca, "after {until}");
        assert!(!keys.join("operator-authority.new").exists());
        login_with(&cluster, "people/operator", "people/alice").expect(0);
        cluster.ctl(&["plan"]).expect(0);
    }

    // Once a rotation has finished, alice's new certificate works and her old one does not.
    let copy = keys.join("people/alice-cert.pub");
    let older = fs::read(&copy).unwrap();
    rotate(&cluster, "operator", &["--until", "switched"]).expect(0);
    let report = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
    assert_eq!(report["stage"], "settled");
    login_with(&cluster, "people/operator", "people/alice").expect(0);
    fs::write(&copy, older).unwrap();
    login_with(&cluster, "people/operator", "people/alice").expect(exit::SSH_FAILED);
}

#[test]
fn a_node_that_is_down_loads_the_new_ca_when_it_starts() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.kill("node3");
    let report = rotate(&cluster, "peer", &[]).expect(0).json();
    assert_eq!(report["nodes"][2]["reached"], "at_its_start", "{report}");
    cluster.ssh("node1", "paxos put k v").expect(0);
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    assert_eq!(cluster.ssh("node3", "paxos get k").expect(0).stdout(), "v\n");
}

/// Counts the current, next and retiring peer CAs in the controller's trust bundle.
fn count_peer_cas(cluster: &Cluster) -> [usize; 3] {
    let text = fs::read_to_string(cluster.path("keys/bundle")).unwrap();
    ["current", "next", "retiring"]
        .map(|stage| text.matches(&format!("authority peer {stage} ")).count())
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn undoing_a_rotation_disconnects_one_node_at_a_time() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    rotate(&cluster, "peer", &["--until", "switched"]).expect(0);
    // After the restart, every connection uses a certificate from the new CA.
    cluster.ctl(&["restart"]).expect(0);
    while_writing(&cluster, || {
        let report = cluster.keys(&["rollback"]).expect(0).output();
        for node in NODES {
            let step = format!("{node}: stop trusting the new peer CA");
            assert!(report.contains(&step), "{report}");
        }
    });
    cluster.ctl(&["plan"]).expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn without_a_quorum_the_old_ca_is_not_dropped() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let killed = ["node2", "node3"];
    killed.iter().for_each(|node| cluster.kill(node));
    let stopped = rotate(&cluster, "peer", &[]).expect(exit::NO_QUORUM).json();
    let message = stopped["error"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("the old CA stays trusted"), "{message}");
    assert_eq!(count_peer_cas(&cluster), [1, 0, 1], "the old CA is retiring, but still trusted");
    cluster.deploy().expect(0);
    let report = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
    assert_eq!(report["stage"], "settled", "{report}");
    cluster.wait_healthy();
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn dropping_the_old_ca_stops_at_the_first_node_that_fails() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    rotate(&cluster, "peer", &["--until", "switched"]).expect(0);
    // Followers drop the old CA before the leader does. Make that fail on the first follower.
    let leader = cluster.leader();
    let first = NODES.into_iter().find(|node| *node != leader).unwrap();
    // A node rejects its whole keys directory if other users can read its private key.
    let key = cluster.directory(first).join("keys/node_key");
    let mode = |mode| fs::set_permissions(&key, fs::Permissions::from_mode(mode));
    mode(0o644).unwrap();
    let stopped = cluster.keys(&["resume"]).expect(1);
    assert!(stopped.output().contains(first), "{}", stopped.output());
    let epoch =
        |node: &str| cluster.status(node).expect("the node responds")["bundle"]["epoch"].clone();
    assert_eq!(NODES.map(epoch), [3, 3, 3], "all nodes still trust both CAs");
    mode(0o600).unwrap();
    let report = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
    assert_eq!(report["stage"], "settled", "{report}");
    cluster.wait_healthy();
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn an_unwritable_host_stops_a_rotation_and_catches_up_later() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    // A directory in place of node3's bundle makes installing a new bundle there fail.
    let bundle = cluster.directory("node3").join("keys/bundle");
    let moved = bundle.with_extension("aside");
    fs::rename(&bundle, &moved).unwrap();
    fs::create_dir_all(bundle.join("in-the-way")).unwrap();
    let stopped = rotate(&cluster, "peer", &[]).expect(1).json();
    let message = stopped["error"]["message"].as_str().unwrap_or_default();
    assert!(message.contains("node3") && !message.contains("node2"), "{message}");
    assert_eq!(count_peer_cas(&cluster), [1, 1, 0], "the new CA is trusted, but does not sign yet");
    cluster.ssh("node2", "paxos put k before").expect(0);
    cluster.keys(&["resume"]).expect(1);

    // `--force` finishes the rotation without node3.
    let report = cluster.keys(&["resume", "--force", "node3", "-o", "json"]).expect(0).json();
    assert_eq!(
        (&report["stage"], &report["nodes"][2]["reached"]),
        (&"settled".into(), &"left_out".into())
    );
    cluster.ssh("node1", "paxos put k without").expect(0);
    let status = cluster.status("node3").unwrap();
    let epoch = status["bundle"]["epoch"].as_u64();
    assert!(epoch.is_some_and(|epoch| epoch > 1), "node3 got a newer bundle through the log");

    fs::remove_dir_all(&bundle).unwrap();
    fs::rename(&moved, &bundle).unwrap();
    let report = cluster.keys(&["resume", "-o", "json"]).expect(0).json();
    assert_eq!(report["nodes"][2]["reached"], "active", "{report}");
    cluster.wait_healthy();
    assert_eq!(cluster.ssh("node3", "paxos get k").expect(0).stdout(), "without\n");
    cluster.ctl(&["plan"]).expect(0);
}

/// Activates a bundle that makes nodes reject all certificates of the CA whose key is in `file`.
/// `paxos-ctl` keeps signing with that CA.
fn refuse_ca(cluster: &Cluster, file: &str) {
    let keys = cluster.path("keys");
    let root = load_private_key(&keys.join("root")).unwrap();
    let text = |name: &str| fs::read_to_string(keys.join(name)).unwrap();
    let bundle = Bundle::verify(&text("bundle"), root.public_key());
    let mut bundle = bundle.unwrap();
    let ca = load_private_key(&keys.join(file)).unwrap();
    bundle.revocations.push(Revocation::Fingerprint(certify::print(ca.public_key())));
    bundle.epoch += 1;
    let signed = bundle.sign(&root).unwrap();
    fs::write(keys.join("bundle"), &signed).unwrap();
    for node in NODES {
        fs::write(cluster.directory(node).join("keys/bundle"), &signed).unwrap();
        cluster.signal(node, Signal::HUP);
        poll_until("the bundle is active", || {
            (cluster.status(node)?["bundle"]["epoch"] == bundle.epoch).then_some(())
        });
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of rotation"]
fn certificates_that_peers_refuse_stop_a_rotation_while_it_can_be_undone() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    rotate(&cluster, "peer", &["--until", "learned"]).expect(0);
    refuse_ca(&cluster, "peer-authority.new");
    let stopped = rotate(&cluster, "peer", &[]).expect(1).json();
    let message = stopped["error"]["message"].as_str().unwrap_or_default();
    assert!(
        message.contains("rejects the login of") && message.contains("the old CA stays trusted")
    );
    assert_eq!(count_peer_cas(&cluster), [1, 0, 1], "the old CA is retiring, but still trusted");
    cluster.ssh("node2", "paxos put k v").expect(0);
    let result = cluster.keys(&["rollback", "-o", "json"]).expect(0).json();
    assert_eq!(result["stage"], "settled");
    cluster.ctl(&["plan"]).expect(0);
    a_node_keeps_its_old_key_if_the_new_one_cannot_be_tested(&cluster);
}

fn a_node_keeps_its_old_key_if_the_new_one_cannot_be_tested(cluster: &Cluster) {
    // With a wrong port in the inventory, the test login after a change of key fails.
    let inventory = fs::read_to_string(cluster.path("inventory.yaml")).unwrap();
    let ports = inventory.split("paxos_port: ").nth(2).expect("node2 has a port");
    let port: String = ports.chars().take_while(char::is_ascii_digit).collect();
    cluster.edit_inventory(|text| text.replace(&port, &free_port().to_string()));
    let key = cluster.directory("node2").join("keys/node_key");
    let before = fs::read(&key).unwrap();
    let stopped = cluster.keys(&["rotate", "--node", "node2"]).expect(1).output();
    assert!(stopped.contains("its old key was not revoked"), "{stopped}");
    assert_eq!(fs::read(&key).unwrap(), before, "the old key is still installed");
    cluster.edit_inventory(|_| inventory);
    cluster.keys(&["resume"]).expect(0);
    assert_ne!(fs::read(&key).unwrap(), before);
    cluster.wait_healthy();
    cluster.ctl(&["plan"]).expect(0);
}
