//! Counts the requests needed to take a lock or to get a first response, because each request costs
//! a network round trip.

use super::{sh, with_edge};
use crate::permit;
use support::{ALL_ROLES, Cluster, Quorums, free_port, inventory};

#[test]
fn a_free_lock_needs_no_transaction_and_a_put_no_question_about_health() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let counts = || {
        let page = cluster.ssh("node1", "paxos metrics").expect(0).stdout();
        ["lease", "txn", "health"].map(|verb| {
            let is_count =
                |it: &&str| it.contains("requests_total") && it.contains(&format!("\"{verb}\""));
            let number = |line: &str| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap();
            page.lines().filter(is_count).map(number).sum::<u64>()
        })
    };
    let [leases, txns, healths] = counts();
    sh(&cluster, "paxos --to node1 lock m --ttl 1h -- true").expect(0);
    assert_eq!(sh(&cluster, "paxos put k v").expect(0).stderr, b"");
    assert_eq!(counts(), [leases + 2, txns, healths]);
}

#[test]
fn a_grant_joins_a_lock_once_and_within_the_rights() {
    let _permit = permit::ordinary();
    let cluster = with_edge();
    let grant = |node, flags| cluster.ssh(node, &format!("paxos lease grant 1h -o json {flags}"));
    let first = grant("edge", "--id a1 --lock m --request-id r").expect(0).json();
    assert!(first["token"].is_u64() && first["key"] == "m/a1", "{first}");
    let second = grant("node2", "--id a2 --lock m").expect(0).json();
    assert!(second["token"].is_null(), "{second}");
    grant("node2", "--id a2 --lock other").expect(3);
    sh(&cluster, "paxos lease revoke a1 && paxos lock m --lease a2 --wait 0s").expect(0);
    assert_eq!(grant("node3", "--id a1 --lock m --request-id r").expect(0).json(), first);

    for flags in ["--lock m", "--id 0 --lock m", "--id 5 --value v", "--id 5 --lock m --holders 0"]
    {
        grant("node1", flags).expect(64);
    }
    let issued = cluster.keys(&["issue", "app", "--role", "write:app/", "-o", "json"]).expect(0);
    let paxos = format!("paxos -F {}", issued.json()["ssh_config"]);
    sh(&cluster, &format!("{paxos} lock m -- true")).expect(77);
    sh(&cluster, &format!("{paxos} lock app/m -- true")).expect(0);
    assert_eq!(sh(&cluster, "paxos lease list -o json").json()["count"], 1);
}

#[test]
fn locks_work_at_each_cluster_version_that_has_leases() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    // If the inventory sets `paxos_binary`, a new cluster starts at cluster version 1.
    let program = concat!("  vars:\n    paxos_binary: ", env!("CARGO_BIN_EXE_paxos"));
    let inventory = inventory(&[("node1", ALL_ROLES)], &[free_port()], Quorums::Majority);
    cluster.deploy_inventory(&inventory.replacen("  vars:", program, 1));
    assert_eq!(cluster.status("node1").unwrap()["cluster_version"], 1);
    for version in 2..=7 {
        cluster.ctl(&["upgrade", "--raise", "--yes"]).expect(0);
        let locked = sh(&cluster, "paxos lock m --ttl 1h --wait 0s -- true");
        let said = locked.expect(if version < 4 { 3 } else { 0 }).output();
        assert_eq!(said.contains("needs cluster version 4"), version < 4, "{said}");
    }
}
