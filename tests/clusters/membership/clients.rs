//! Tests that clients discover working nodes and fail over to them.

use crate::coordination::{Background, sh, shell};
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use support::{
    ALL_ROLES, COMMAND_TIMEOUT, Cluster, Quorums, free_port, inventory, poll_until, poll_within,
};

#[test]
fn the_paxos_command_skips_a_node_without_a_quorum() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();

    // node1 is the first node that clients try. After its removal, it runs but cannot serve them.
    cluster.paxos("node2", "members remove node1 --timeout 20s").expect(0);
    poll_until("node1 reports that it has no quorum", || {
        (cluster.paxos("node1", "health").code() == exit::NO_QUORUM).then_some(())
    });
    for script in ["paxos put k v", "echo get k | paxos batch", "paxos list -o json"] {
        let result = sh(&cluster, script).expect(0);
        assert!(result.stderr.is_empty(), "{}", result.output());
        assert!(!result.stdout().contains("\"ok\":false"), "{}", result.output());
    }
    // With a forced command, the client sends no health check. It fails over when a node refuses.
    cluster.keys(&["issue", "app", "--role", "read", "--force-command", "paxos get k"]).expect(0);
    let config = cluster.ctl(&["ssh-config", "--person", "app"]).expect(0).stdout;
    std::fs::write(cluster.path("app"), config).unwrap();
    assert_eq!(sh(&cluster, "paxos -F app get k").expect(0).output(), "v\n");

    cluster.kill("node2");
    cluster.kill("node3");
    let refused = sh(&cluster, "paxos get k -o json --timeout 2s").expect(exit::NO_QUORUM);
    assert_eq!(refused.json()["error"]["code"], "no_quorum");
}

#[test]
fn running_clients_follow_the_cluster_to_another_host() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    let (nodes, ports) = ([("node1", ALL_ROLES), ("node2", ALL_ROLES)], [free_port(), free_port()]);
    cluster.deploy_inventory(&inventory(&nodes[..1], &ports, Quorums::Majority));

    // Start two long-running clients that know only node1: a sidecar (a local proxy) and the
    // library.
    let sidecar = "exec paxos sidecar --ssh-config ssh_config --socket s --api-socket off";
    let _sidecar = Background::start(&mut shell(&cluster, sidecar));
    let client = Client::open(cluster.ssh_config()).unwrap();
    client.put("k", "v").unwrap();

    // Add node2, let the clients discover it, and remove node1.
    let both = inventory(&nodes, &ports, Quorums::Majority);
    cluster.edit_inventory(|_| both.clone());
    cluster.deploy().expect(0);
    // The sidecar refreshes the member list every 2 seconds, and the library every 30.
    let since = std::time::Instant::now();
    poll_within(COMMAND_TIMEOUT, "both clients have refreshed their member lists", || {
        client.get("k").unwrap();
        (since.elapsed().as_secs() > 35).then_some(())
    });
    let is_kept = |line: &&str| !line.contains("node1:");
    cluster.edit_inventory(|_| both.lines().filter(is_kept).collect::<Vec<_>>().join("\n"));
    cluster.ctl(&["deploy", "--yes", "--remove", "node1"]).expect(0);
    assert_eq!(client.get("k").unwrap().value, "v");
    assert_eq!(sh(&cluster, "paxos --socket s get k").expect(0).stdout(), "v\n");
}
