//! Tests how quickly a revocation closes the revoked user's connections on every node.

use crate::keys::revocation::{Batch, CUT_MAX, epochs, pids, ssh_as};
use crate::permit;
use std::time::Instant;
use support::{Cluster, NODES, run, time_limits};

#[test]
fn revoking_an_operator_affects_every_node_and_no_other_client() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    for person in ["alice", "bob"] {
        cluster.keys(&["issue", person, "--role", "write"]).expect(0);
    }
    let before = pids(&cluster);
    let mut alices: Vec<Batch> =
        NODES.iter().map(|node| Batch::start(&cluster, "alice", node)).collect();
    let mut bobs = Batch::start(&cluster, "bob", "node1");
    let told = cluster.keys(&["revoke", "alice", "--reason", "laptop lost", "-o", "json"]);
    let since = Instant::now();
    let told = told.expect(0).json();
    assert_eq!((&told["epoch"], &told["changed"]), (&2.into(), &true.into()));
    for node in 0..NODES.len() {
        assert_eq!(told["nodes"][node]["reached"], "active", "{told}");
    }
    for alice in &mut alices {
        // `ssh` exits with 255 when the connection closes without an exit status from the node.
        assert_eq!(alice.ended(), 255);
    }
    time_limits::check("the cut", since.elapsed(), CUT_MAX);
    for node in NODES {
        let metrics = cluster.ssh(node, "paxos metrics").expect(0).stdout();
        let cut = metrics.lines().find_map(|line| line.strip_prefix("paxos_ssh_disowned_total "));
        assert_eq!(cut, Some("1"), "connections that {node} closed because of the revocation");
    }
    bobs.goes_on();
    assert_eq!(epochs(&cluster), [2, 2, 2]);
    assert_eq!(pids(&cluster), before, "nobody was restarted");
    let refused = run(ssh_as(&cluster, "alice").args(["node2", "paxos", "health"]), b"");
    assert_eq!(refused.code(), 255, "{}", refused.output());

    let listed = cluster.keys(&["list", "-o", "json"]).expect(0).json();
    let entries = listed["issued"].as_array().expect("a list");
    let alice = entries.iter().find(|entry| entry["person"] == "alice").expect("she is listed");
    assert_eq!((&alice["revoked"], &alice["reason"]), (&true.into(), &"laptop lost".into()));
    let people = cluster.path("keys").join("people");
    let file = people.join("alice").display().to_string();
    let why = cluster.keys(&["diagnose", &file, "-o", "json"]).expect(3).json();
    assert_eq!((&why["refused"], &why["revoked_by"]), (&"revoked".into(), &alice["revoked_by"]));
    let file = people.join("bob").display().to_string();
    let text = cluster.keys(&["diagnose", &file]).expect(0).stdout();
    assert!(text.contains("accepted    as bob, with write"), "{text}");
    assert_eq!(cluster.ctl(&["plan"]).code(), 0, "nothing is left to do");
}
