//! Tests the example `inventory/two-sites.yaml`. It has two nodes at each of two sites, a witness
//! (an acceptor without a store) at a third, and a replica that has a store but does not vote.

use crate::exit::{NO_QUORUM, UNKNOWN_OUTCOME};
use crate::permit;
use support::{CLUSTER, Cluster, free_port, poll_until};

const EAST: &[&str] = &["east1", "east2"];
const WITNESS: &[&str] = &["witness"];

/// The groups of nodes that fail together.
const SITES: [&[&str]; 4] = [EAST, &["west1", "west2"], WITNESS, &["replica"]];

#[test]
fn any_one_site_may_be_lost_and_a_replica_reads_without_a_quorum() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(SITES.concat());
    let text = include_str!("../../../inventory/two-sites.yaml");
    let text = text.replace("paxos_cluster: sites", &format!("paxos_cluster: {CLUSTER}"));
    // Replace the example's ports, 7401 to 7406, with free ones.
    let replace_port =
        |text: String, id| text.replace(&format!(" 740{id},"), &format!(" {},", free_port()));
    cluster.deploy_inventory(&(1..=6).fold(text, replace_port));
    assert!(cluster.status("witness").unwrap()["revision"].is_null(), "the witness has a store");

    for lost in SITES {
        lost.iter().for_each(|node| cluster.kill(node));
        let others: Vec<_> = cluster.nodes.iter().filter(|node| !lost.contains(node)).collect();
        cluster.ssh(others[0], &format!("paxos put lost {} --timeout 30s", lost[0])).expect(0);
        for node in others {
            let read = cluster.ssh(node, "paxos get lost --timeout 30s").expect(0);
            assert_eq!(read.stdout().trim(), lost[0], "at {node}");
        }
        lost.iter().for_each(|node| cluster.start_node(node));
        cluster.wait_healthy();
    }

    // The last write was made while the replica was down.
    let read_locally = || cluster.ssh("replica", "paxos get lost --consistency local").stdout();
    poll_until("the replica has caught up", || (read_locally() == "replica\n").then_some(()));
    // Without a quorum, writes fail, but the replica still serves local reads.
    [EAST, WITNESS].concat().iter().for_each(|node| cluster.kill(node));
    let put = cluster.ssh("west1", "paxos put k v --timeout 1s");
    assert!([NO_QUORUM, UNKNOWN_OUTCOME].contains(&put.code()), "{}", put.output());
    assert_eq!(read_locally(), "replica\n");
}
