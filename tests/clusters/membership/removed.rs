//! Tests that removal is permanent: a removed node serves no clients, and its ID is never reused.

use crate::permit;
use support::{Cluster, free_port, poll_until};

#[test]
fn a_removed_node_refuses_its_clients_after_a_restart_and_its_id_is_not_used_again() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let members = |words: &str| cluster.paxos("node1", &format!("members {words} --timeout 20s"));
    let add = |name: &str, id: u64| {
        members(&format!("add {name} --id {id} --address 127.0.0.1:{}", free_port()))
    };
    add("node7", 7).expect(0);
    members("remove node7").expect(0);
    members("remove node3").expect(0);
    poll_until("node3 knows", || {
        (cluster.paxos("node3", "put /k v --timeout 1s").code() == 69).then_some(())
    });
    cluster.ctl(&["stop", "node3"]).expect(0);
    cluster.start_node("node3");
    poll_until("node3 answers", || cluster.status("node3"));
    for words in ["put /k v", "get /k"] {
        let refused = cluster.paxos("node3", words).expect(69).output();
        assert!(refused.contains("was removed"), "{refused}");
    }

    // Make more changes, until no retained configuration lists the nodes removed earlier.
    add("node8", 8).expect(0);
    members("remove node8").expect(0);
    cluster.ctl(&["restart", "node1", "node2", "--force"]).expect(0);
    for (name, id) in [("node3", 3), ("other", 3), ("node7", 7), ("node8", 8)] {
        let refused = add(name, id).expect(3).output();
        assert!(refused.contains("was removed"), "{refused}");
    }
    let refused = cluster.deploy().expect(78).output();
    assert!(refused.contains("cannot be reused"), "{refused}");
}
