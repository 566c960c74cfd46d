//! Tests the shortcuts that save network round trips. In particular, `lease grant --lock NAME`
//! creates a lease and joins the queue of a lock in one request.

use super::{sh, with_edge};
use crate::{exit, permit};
use support::Cluster;

#[test]
fn a_free_lock_needs_no_transaction_and_a_put_needs_no_health_check() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    // Reads from node1's metrics how many requests of each kind it has served.
    let request_counts = || {
        let page = cluster.ssh("node1", "paxos metrics").expect(0).stdout();
        ["lease", "txn", "health"].map(|kind| {
            let is_count = |line: &&str| {
                line.contains("requests_total") && line.contains(&format!("\"{kind}\""))
            };
            let number = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
            page.lines().filter(is_count).map(number).sum::<u64>()
        })
    };
    let [leases, txns, health_checks] = request_counts();
    sh(&cluster, "paxos --to node1 lock m --ttl 1h -- true").expect(0);
    assert_eq!(sh(&cluster, "paxos put k v").expect(0).stderr, b"");
    // The lock needs only two lease requests: the grant and the revocation.
    assert_eq!(request_counts(), [leases + 2, txns, health_checks]);
}

#[test]
fn a_lease_grant_joins_a_lock_once_and_only_with_permission() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    // The node `edge` stores no data, and forwards the request.
    let grant = |node, flags| cluster.ssh(node, &format!("paxos lease grant 1h -o json {flags}"));
    // The first grant acquires the lock and gets a fencing token. The second only joins the queue.
    let first = grant("edge", "--id a1 --lock m --request-id r").expect(0).json();
    assert!(first["token"].is_u64() && first["key"] == "m/a1", "{first}");
    let second = grant("node2", "--id a2 --lock m").expect(0).json();
    assert!(second["token"].is_null(), "{second}");
    // The lease ID is already in use.
    grant("node2", "--id a2 --lock other").expect(exit::REJECTED);
    sh(&cluster, "paxos lease revoke a1 && paxos lock m --lease a2 --wait 0s").expect(0);
    // A retry with the same request ID gets the original response, although the lease is gone.
    assert_eq!(grant("node3", "--id a1 --lock m --request-id r").expect(0).json(), first);

    for flags in ["--lock m", "--id 0 --lock m", "--id 5 --value v", "--id 5 --lock m --holders 0"]
    {
        grant("node1", flags).expect(exit::USAGE);
    }

    // A user can lock only the names under a prefix that the user may write.
    let issued = cluster.keys(&["issue", "app", "--role", "write:app/", "-o", "json"]).expect(0);
    let paxos = format!("paxos -F {}", issued.json()["ssh_config"]);
    sh(&cluster, &format!("{paxos} lock m -- true")).expect(exit::DENIED);
    sh(&cluster, &format!("{paxos} lock app/m -- true")).expect(0);
    // No lease was left behind: only `a2` exists.
    assert_eq!(sh(&cluster, "paxos lease list -o json").json()["count"], 1);
}
