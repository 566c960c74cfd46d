//! Tests the expiry of certificates, and their renewal with `paxos-ctl keys renew`. A renewal must
//! not restart a node.

use super::fixtures::{Batch, pids};
use crate::coordination::{one_node, sh};
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use paxos_ssh_core::paxos::ballot::NodeId;
use paxos_ssh_interface::transport::pki::certify;
use paxos_ssh_interface::transport::pki::certify::{
    Certificate, PersonGrant, PublicKey, Validity, certificate_line,
};
use paxos_ssh_interface::transport::pki::identity::{HOST_CERTIFICATE, MEMBERS, PEER_CERTIFICATE};
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use support::{CLUSTER, Cluster, NODES, poll_until};

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn certificates_are_renewed_while_nodes_run() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let before = pids(&cluster);
    let mut batch = Batch::start(&cluster, "operator", "node2");
    let serial = |node: &str| {
        let status = cluster.status(node).expect("the node responds");
        status["certificates"]["host"]["serial"].clone()
    };
    let (node1_serial, node2_serial) = (serial("node1"), serial("node2"));
    // `--over-host-ssh` has no effect, and is accepted for compatibility.
    let report = cluster.keys(&["renew", "node2", "--over-host-ssh", "-o", "json"]);
    let report = report.expect(0).json();
    assert_eq!(report["renewed"], serde_json::json!(["node2"]));
    assert_eq!(serial("node1"), node1_serial);
    assert_ne!(serial("node2"), node2_serial);
    batch.assert_can_write();
    assert_eq!(pids(&cluster), before, "no node was restarted");

    // If a certificate is missing from the keys directory, a deployment issues a new one.
    assert!(fs::remove_file(cluster.path("keys/nodes/node1/host-cert.pub")).is_ok());
    let plan = cluster.ctl(&["plan"]).expect(exit::CHANGES_PENDING).stdout();
    assert!(plan.contains("reload keys") && !plan.contains("restart"), "{plan}");
    cluster.deploy().expect(0);
    assert_ne!(serial("node1"), node1_serial);
    assert_eq!(pids(&cluster), before, "no node was restarted");
    cluster.wait_healthy();
}

/// Replaces the certificates of the operator and the nodes with ones that expired an hour ago, both
/// on the hosts and in the keys directory.
fn expire_all_certificates(cluster: &Cluster) {
    let directory = cluster.path("keys");
    let key = |name: &str| certify::load_private_key(&directory.join(name)).unwrap();
    let now = SystemTime::now();
    let validity = Validity { after: now - 3 * HOUR, before: now - HOUR };
    let public = |path: PathBuf| {
        let line = fs::read_to_string(path).unwrap();
        PublicKey::from_openssh(line.trim()).unwrap()
    };
    let (host_ca, peer_ca, operator_ca) =
        (key("host-authority"), key("peer-authority"), key("operator-authority"));
    // Every node also has a list of all peer certificates. The serial numbers 90 to 92 are
    // arbitrary.
    let mut members = String::new();
    for (index, node) in cluster.nodes.iter().enumerate() {
        let id = NodeId(index as u64 + 1);
        let subject = public(directory.join("nodes").join(node).join("node_key.pub"));
        let host = certify::host_certificate(&host_ca, &subject, node, CLUSTER, 90, validity);
        let peer = certify::peer_certificate(&peer_ca, &subject, id, CLUSTER, 91, validity);
        let line = |certificate: Result<Certificate, _>| certificate_line(&certificate.unwrap());
        let (host, peer) = (line(host), line(peer));
        members.push_str(&peer);
        for (name, text) in [(HOST_CERTIFICATE, host), (PEER_CERTIFICATE, peer)] {
            let in_keys_directory = directory.join("nodes").join(node).join(name);
            fs::write(in_keys_directory, &text).unwrap();
            let on_host = cluster.directory(node).join("keys").join(name);
            fs::write(on_host, &text).unwrap();
        }
    }
    for node in &cluster.nodes {
        let on_host = cluster.directory(node).join("keys").join(MEMBERS);
        fs::write(on_host, &members).unwrap();
    }
    let grant = PersonGrant {
        name: "operator".to_owned(),
        rights: "admin".parse().unwrap(),
        source_addresses: None,
        force_command: None,
    };
    let subject = public(directory.join("people/operator.pub"));
    let certificate =
        certify::person_certificate(&operator_ca, &subject, &grant, CLUSTER, 92, validity);
    let text = certificate_line(&certificate.unwrap());
    fs::write(directory.join("people/operator-cert.pub"), text).unwrap();
}

#[test]
#[ignore = "long, so .ci/run runs it; see certificates_are_renewed_while_nodes_run"]
fn expired_certificates_can_be_renewed_without_a_quorum() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    NODES.iter().for_each(|node| cluster.kill(node));
    expire_all_certificates(&cluster);
    cluster.start_node("node2");
    poll_until("node2 has started", || {
        cluster.directory("node2").join("paxos.sock").exists().then_some(())
    });
    assert!(cluster.status("node2").is_none(), "ssh logins fail");
    let pid = cluster.pid("node2");
    let report = cluster.keys(&["renew", "--over-host-ssh", "-o", "json"]).expect(0).json();
    assert_eq!(report["renewed"], serde_json::json!(NODES));
    // The running node has activated its certificates. The others will load them when they start.
    let reached = |node: usize| report["nodes"][node]["reached"].clone();
    assert_eq!([reached(0), reached(1), reached(2)], ["at_its_start", "active", "at_its_start"]);
    let status = cluster.status("node2").expect("the operator's certificate was renewed, too");
    assert_eq!((&status["health"], cluster.pid("node2")), (&"no_quorum".into(), pid));
    cluster.start_node("node1");
    cluster.start_node("node3");
    cluster.wait_healthy();
    for node in NODES {
        let metrics = cluster.ssh(node, "paxos metrics").expect(0).stdout();
        let remaining = metrics.lines().find_map(|line| {
            line.strip_prefix("paxos_trust_peer_certificate_remaining_seconds ")?.parse().ok()
        });
        assert!(remaining.is_some_and(|seconds: i64| seconds > 30 * 24 * 3600), "{metrics}");
    }
}

#[test]
fn clients_report_that_their_certificate_has_expired() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    cluster.keys(&["issue", "app", "--role", "read", "--valid", "1s"]).expect(0);
    let config = cluster.ctl(&["ssh-config", "--person", "app"]).expect(0).stdout;
    fs::write(cluster.path("app"), config).unwrap();
    let refused = poll_until("the certificate has expired", || {
        Some(sh(&cluster, "paxos -F app list")).filter(|result| result.code() == exit::DENIED)
    });
    assert!(refused.output().contains("which expired at 20"), "{}", refused.output());
    let refused = Client::open(cluster.path("app")).unwrap().get("k").unwrap_err().to_string();
    assert!(refused.contains("which expired at 20"), "{refused}");
}
