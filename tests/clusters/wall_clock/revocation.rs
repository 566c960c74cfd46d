//! Tests how quickly a revocation closes the revoked user's connections on every node.

use crate::keys::fixtures::{Batch, epochs, pids, ssh_as};
use crate::{exit, permit};
use std::time::{Duration, Instant};
use support::{Cluster, NODES, run, time_limits};

/// How quickly a revoked client must be disconnected after the nodes have the revocation.
const DISCONNECT_MAX: Duration = Duration::from_secs(1);

#[test]
fn revoking_a_user_disconnects_that_user_from_every_node_and_no_other_client() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    for person in ["alice", "bob"] {
        cluster.keys(&["issue", person, "--role", "write"]).expect(0);
    }
    let before = pids(&cluster);
    let mut alice_connections: Vec<Batch> =
        NODES.iter().map(|node| Batch::start(&cluster, "alice", node)).collect();
    let mut bob_connection = Batch::start(&cluster, "bob", "node1");
    let report = cluster.keys(&["revoke", "alice", "--reason", "laptop lost", "-o", "json"]);
    let revoked_at = Instant::now();
    let report = report.expect(0).json();
    // The revocation creates the second version (epoch) of the trust bundle, which every node
    // activates.
    assert_eq!((&report["epoch"], &report["changed"]), (&2.into(), &true.into()));
    for node in 0..NODES.len() {
        assert_eq!(report["nodes"][node]["reached"], "active", "{report}");
    }
    for alice in &mut alice_connections {
        // `ssh` exits with 255 when the connection closes without an exit status from the node.
        assert_eq!(alice.wait_for_disconnect(), exit::SSH_FAILED);
    }
    time_limits::check("disconnecting alice", revoked_at.elapsed(), DISCONNECT_MAX);
    for node in NODES {
        let metrics = cluster.ssh(node, "paxos metrics").expect(0).stdout();
        let closed =
            metrics.lines().find_map(|line| line.strip_prefix("paxos_ssh_disowned_total "));
        assert_eq!(closed, Some("1"), "connections that {node} closed because of the revocation");
    }
    bob_connection.assert_can_write();
    assert_eq!(epochs(&cluster), [2, 2, 2]);
    assert_eq!(pids(&cluster), before, "no node was restarted");
    let refused = run(ssh_as(&cluster, "alice").args(["node2", "paxos", "health"]), b"");
    assert_eq!(refused.code(), exit::SSH_FAILED, "{}", refused.output());
    list_and_diagnose_report_the_revocation(&cluster);
    assert_eq!(cluster.ctl(&["plan"]).code(), 0, "nothing is left to do");
}

fn list_and_diagnose_report_the_revocation(cluster: &Cluster) {
    let listed = cluster.keys(&["list", "--all", "-o", "json"]).expect(0).json();
    let entries = listed["issued"].as_array().unwrap();
    let alice = entries.iter().find(|entry| entry["person"] == "alice").expect("alice is listed");
    assert_eq!((&alice["revoked"], &alice["reason"]), (&true.into(), &"laptop lost".into()));
    let people = cluster.path("keys").join("people");
    let file = people.join("alice").display().to_string();
    let diagnosis = cluster.keys(&["diagnose", &file, "-o", "json"]).expect(exit::REJECTED).json();
    assert_eq!(
        (&diagnosis["refused"], &diagnosis["revoked_by"]),
        (&"revoked".into(), &alice["revoked_by"])
    );
    let file = people.join("bob").display().to_string();
    let text = cluster.keys(&["diagnose", &file]).expect(0).stdout();
    assert!(text.contains("accepted    as bob, with write"), "{text}");
}
