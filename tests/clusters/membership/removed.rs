//! Tests that removal is permanent: a removed node serves no clients, and its ID is never reused.

use crate::{exit, permit};
use std::fs;
use std::process::Command;
use support::{Cluster, free_port, poll_until, run};

#[test]
fn a_removed_node_refuses_its_clients_after_a_restart_and_its_id_is_not_used_again() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let members = |args: &str| cluster.paxos("node1", &format!("members {args} --timeout 20s"));
    let add = |name: &str, id: u64| {
        members(&format!("add {name} --id {id} --address 127.0.0.1:{}", free_port()))
    };
    // node7 never runs. It only adds another removed ID.
    add("node7", 7).expect(0);
    members("remove node7").expect(0);
    members("remove node3").expect(0);
    poll_until("node3 refuses writes", || {
        (cluster.paxos("node3", "put /k v --timeout 1s").code() == exit::NO_QUORUM).then_some(())
    });
    cluster.ctl(&["stop", "node3"]).expect(0);
    cluster.start_node("node3");
    poll_until("node3 responds", || cluster.status("node3"));
    for args in ["put /k v", "get /k"] {
        let refused = cluster.paxos("node3", args).expect(exit::NO_QUORUM).output();
        assert!(refused.contains("was removed"), "{refused}");
    }

    // Make more changes, until no retained configuration lists the nodes removed earlier.
    add("node8", 8).expect(0);
    members("remove node8").expect(0);
    cluster.ctl(&["restart", "node1", "node2", "--force"]).expect(0);
    for (name, id) in [("node3", 3), ("other", 3), ("node7", 7), ("node8", 8)] {
        let refused = add(name, id).expect(exit::REJECTED).output();
        assert!(refused.contains("was removed"), "{refused}");
    }
    // The inventory still lists node3.
    let refused = cluster.deploy().expect(exit::BAD_SETTINGS).output();
    assert!(refused.contains("cannot be reused"), "{refused}");
}

#[test]
fn the_key_of_a_removed_node_is_revoked_as_soon_as_the_root_key_is_available() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let is_revoked = |removed: &str| {
        let file = cluster.path(&format!("keys/nodes/{removed}/node_key.pub"));
        let listed = run(Command::new("ssh-keygen").arg("-lf").arg(file), b"").expect(0).stdout();
        let fingerprint = listed.split(' ').nth(1).unwrap().to_owned();
        cluster.paxos("node1", "trust").expect(0).stdout().contains(&fingerprint)
    };
    let remove = |node: &str| {
        cluster.edit_inventory(|text| {
            text.split_inclusive('\n').filter(|line| !line.contains(node)).collect()
        });
        cluster.ctl(&["deploy", "--yes", "--remove", node, "--purge"]).expect(0).output()
    };
    remove("node3");
    assert!(is_revoked("node3") && !is_revoked("node2"));
    cluster.ctl(&["plan"]).expect(0);

    fs::rename(cluster.path("keys/root"), cluster.path("offline")).unwrap();
    let output = remove("node2");
    assert!(output.contains("nodes/node2/") && !is_revoked("node2"), "{output}");
    fs::rename(cluster.path("offline"), cluster.path("keys/root")).unwrap();
    remove("node2");
    assert!(is_revoked("node2"));
    cluster.paxos("node1", "put key value").expect(0);
}
