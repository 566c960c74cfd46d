//! Tests the changes that are rejected when some nodes can only make outgoing connections
//! (`dials_out`). `scripts/nemesis --nat` tests such nodes behind a real NAT.

use crate::permit;
use std::fs;
use support::{ALL_ROLES, Cluster, Quorums, free_port, paxos_ctl};

fn mark_all(cluster: &Cluster, value: &str) {
    let marked = format!("vars:\n    paxos_dials_out: {value}\n");
    cluster.edit_inventory(|text| text.replace("vars:\n", &marked));
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of nodes that dial out"]
fn a_program_without_call_backs_is_refused() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let (older, mut bytes) = (cluster.path("older"), fs::read(paxos_ctl()).unwrap());
    for at in Vec::from_iter(memchr::memmem::find_iter(&bytes, " dials-out")) {
        bytes[at + 1] = b'x';
    }
    fs::copy(paxos_ctl(), &older).unwrap();
    fs::write(&older, bytes).unwrap();
    let upgrade = |program: &std::path::Path| {
        cluster.ctl(&["upgrade", "--yes", "--binary", program.to_str().unwrap()])
    };
    upgrade(&older).expect(0);

    mark_all(&cluster, "true");
    let deployed = cluster.deploy();
    upgrade(paxos_ctl()).expect(0);
    for refused in [deployed, cluster.ctl(&["rollback", "--yes"]), upgrade(&older)] {
        let said = refused.expect(78).output();
        assert!(said.contains("does not support paxos_dials_out"), "{said}");
    }

    cluster.edit_inventory(|text| text.replace("dials_out: true", "dials_out: false"));
    cluster.ctl(&["rollback", "--yes"]).expect(0);
    let settings = fs::read_to_string(cluster.directory("node1").join("config.yaml")).unwrap();
    assert!(!settings.contains("dials_out"), "{settings}");
}

#[test]
fn a_call_back_confirms_no_address() {
    let _permit = permit::ordinary();
    let nodes = ["node1", "node2"];
    let cluster = Cluster::start_with(&nodes.map(|node| (node, ALL_ROLES)), Quorums::Majority);
    let pids = nodes.map(|node| cluster.pid(node));
    mark_all(&cluster, "perhaps");
    assert!(cluster.deploy().expect(78).output().contains("true or false"));
    cluster.edit_inventory(|text| text.replace("perhaps", "yes"));
    cluster.deploy().expect(0);
    assert_eq!(nodes.map(|node| cluster.pid(node)), pids, "the setting needs no restart");

    assert_one_address_stays(&cluster, &nodes);
}

/// Asserts that the two nodes cannot both get a wrong address. They need one correct address to
/// link.
fn assert_one_address_stays(cluster: &Cluster, pair: &[&str]) {
    let answers = Vec::from_iter(pair.iter().map(|node| {
        let words = format!("members address {node} 127.0.0.1:{} --timeout 20s", free_port());
        cluster.paxos("node1", &words).output()
    }));
    assert!(answers.iter().any(|said| said.contains("has no link with")), "{answers:?}");
    cluster.paxos("node1", "put /k v").expect(0);
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of nodes that dial out"]
fn followers_that_dial_out_must_link_without_the_leader() {
    let _permit = permit::ordinary();
    let (cluster, offices) = (Cluster::start(), ["node2", "node3"]);
    for node in offices {
        let start = format!("{node}: {{");
        cluster.edit_inventory(|text| {
            text.replace(&start, &format!("{start}paxos_dials_out: true, "))
        });
    }
    cluster.deploy().expect(0);
    cluster.paxos("node1", "leader transfer node1 --timeout 20s").expect(0);
    assert_one_address_stays(&cluster, &offices);
}

#[test]
fn a_deployment_reports_a_node_that_did_not_get_the_addresses() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    let file = cluster.directory("node1").join("keys/addresses");
    fs::create_dir(&file).unwrap();
    mark_all(&cluster, "true");
    let failed = cluster.deploy();
    let said = failed.output();
    assert!(failed.code() != 0 && said.contains("may not find new members"), "{said}");
    fs::remove_dir(&file).unwrap();
    cluster.deploy().expect(0);
    assert!(fs::read_to_string(file).unwrap().contains("name 1 node1"));
}
