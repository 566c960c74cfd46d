//! The example inventory for two sites, through the loss of each site.

use crate::permit;
use support::{CLUSTER, Cluster, free_port, poll_until};

const SITES: [&[&str]; 4] = [&["east1", "east2"], &["west1", "west2"], &["witness"], &["replica"]];

#[test]
fn any_one_site_may_be_lost_and_a_replica_reads_without_a_quorum() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(SITES.concat());
    let text = include_str!("../../../inventory/two-sites.yaml");
    let text = text.replace("paxos_cluster: sites", &format!("paxos_cluster: {CLUSTER}"));
    let moved =
        |text: String, id| text.replace(&format!(" 740{id},"), &format!(" {},", free_port()));
    cluster.deploy_inventory(&(1..=6).fold(text, moved));
    assert!(cluster.status("witness").unwrap()["revision"].is_null(), "it keeps no store");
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
    let local = || cluster.ssh("replica", "paxos get lost --consistency local").stdout();
    poll_until("the replica has caught up", || (local() == "replica\n").then_some(()));
    [SITES[0], SITES[2]].concat().iter().for_each(|node| cluster.kill(node));
    assert!([69, 74].contains(&cluster.ssh("west1", "paxos put k v --timeout 1s").code()));
    assert_eq!(local(), "replica\n");
}
