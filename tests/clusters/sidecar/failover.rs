//! Tests that a sidecar keeps its guarantees while nodes fail and its credentials are replaced.

use super::Sidecar;
use super::secret::{issue_and_mount, issue_certificate, mount_newest_certificate};
use super::writers::{wait_for_writes, write_during};
use crate::permit;
use std::collections::BTreeMap;
use std::fs;
use support::{Cluster, poll_until};

#[test]
fn no_write_is_lost_or_duplicated_when_nodes_fail_or_credentials_change() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sidecar = Sidecar::start(&cluster, &[]);
    let acknowledged = write_during(&sidecar, |count| {
        wait_for_writes(count, 50);
        let leader = cluster.leader();
        cluster.kill(leader);
        wait_for_writes(count, 50);
        cluster.start_node(leader);
        // If the new certificate is corrupt, the sidecar keeps using the old keys.
        fs::write(sidecar.folder.join("secret/app-cert.pub"), "half").unwrap();
        sidecar.wait_for_failed_reload();
        wait_for_writes(count, 50);
        // Once a valid new certificate is in use, revoking the old one interrupts nothing.
        issue_and_mount(&cluster);
        sidecar.wait_for_first_reload();
        cluster.wait_healthy();
        cluster.keys(&["revoke", &sidecar.serial]).expect(0);
        wait_for_writes(count, 50);
        // If nodes reject the new keys, the sidecar keeps the old ones, even for new connections.
        let refused = issue_certificate(&cluster);
        cluster.keys(&["revoke", &refused]).expect(0);
        mount_newest_certificate(&cluster);
        sidecar.wait_for_failed_reload();
        let status = sidecar.paxos(&[b"status", b"-o", b"json"], b"").json();
        let connected = cluster.nodes.iter().find(|node| status["node"] == **node);
        cluster.kill(connected.unwrap());
        wait_for_writes(count, 50);
    });
    assert!(acknowledged.len() >= 150);
    // Each key has the acknowledged revision, and version 1, so it was written exactly once.
    let listed = sidecar.request("GET /v1/kv/?prefix=w/").expect(200).json();
    let stored: BTreeMap<&str, (u64, u64)> = listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| {
            let number = |name: &str| item[name].as_u64().unwrap();
            (item["key"].as_str().unwrap(), (number("revision"), number("version")))
        })
        .collect();
    for (key, revision) in &acknowledged {
        assert_eq!(stored.get(key.as_str()), Some(&(*revision, 1)), "{key}");
    }
    // A late retry still gets the original result.
    let (key, revision) = &acknowledged[0];
    let id = format!("idempotency-key: {key}\r\n");
    let retried = sidecar.request_with(&format!("PUT /v1/kv/{key}"), &id, b"v").expect(200).json();
    assert_eq!(retried["revision"].as_u64(), Some(*revision));
}

#[test]
fn a_local_read_never_returns_older_data_even_after_the_credentials_are_reloaded() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sidecar = Sidecar::start(&cluster, &[]);
    // node2 stops with the old value.
    sidecar.paxos(&[b"put", b"k", b"old"], b"").expect(0);
    cluster.ssh("node2", "paxos get k").expect(0);
    cluster.kill("node2");
    cluster.ssh("node1", "paxos put k new").expect(0);
    // The sidecar learns the new revision from a list, and must remember it across a reload.
    assert!(sidecar.paxos(&[b"list", b"k"], b"").expect(0).stdout().contains("new"));
    issue_and_mount(&cluster);
    sidecar.wait_for_first_reload();
    // With only node2 left, a read must fail as unavailable (69) instead of returning the old
    // value.
    ["node1", "node3"].into_iter().for_each(|node| cluster.kill(node));
    cluster.start_node("node2");
    poll_until("node2 responds", || cluster.status("node2"));
    for verb in [&b"get"[..], b"list"] {
        let read = sidecar.paxos(&[verb, b"k", b"--consistency=local", b"--timeout=2s"], b"");
        assert!(read.expect(69).output().contains("no_quorum"));
    }
}
