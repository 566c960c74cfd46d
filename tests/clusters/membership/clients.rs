//! Tests that clients discover working nodes and fail over to them.

use crate::coordination::{Running, shell};
use crate::permit;
use paxos_ssh::client::blocking::Client;
use support::{
    ALL_ROLES, COMMAND_TIMEOUT, Cluster, Quorums, free_port, inventory, poll_until, poll_within,
    run,
};

#[test]
fn the_program_passes_over_a_node_without_a_quorum() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let sh = |script: &str| run(&mut shell(&cluster, script), b"");
    cluster.paxos("node2", "members remove node1 --timeout 20s").expect(0);
    poll_until("node1 knows", || (cluster.paxos("node1", "health").code() == 69).then_some(()));
    for script in ["paxos put k v", "echo get k | paxos batch", "paxos list -o json"] {
        let done = sh(script).expect(0);
        assert!(
            done.stderr.is_empty() && !done.stdout().contains("\"ok\":false"),
            "{}",
            done.output()
        );
    }
    // With a forced command, the client sends no health check. It fails over when a node refuses.
    cluster.keys(&["issue", "app", "--role", "read", "--force-command", "paxos get k"]).expect(0);
    let config = cluster.ctl(&["ssh-config", "--person", "app"]).expect(0).stdout;
    std::fs::write(cluster.path("app"), config).unwrap();
    assert_eq!(sh("paxos -F app get k").expect(0).output(), "v\n");

    cluster.kill("node2");
    cluster.kill("node3");
    let refused = sh("paxos get k -o json --timeout 2s").expect(69);
    assert_eq!(refused.json()["error"]["code"], "no_quorum");
}

#[test]
fn running_clients_follow_the_cluster_to_another_host() {
    let _permit = permit::ordinary();
    let cluster = Cluster::undeployed(vec!["node1"]);
    let (nodes, ports) = ([("node1", ALL_ROLES), ("node2", ALL_ROLES)], [free_port(), free_port()]);
    cluster.deploy_inventory(&inventory(&nodes[..1], &ports, Quorums::Majority));
    let sh = |script: &str| run(&mut shell(&cluster, script), b"");
    let words = "exec paxos sidecar --ssh-config ssh_config --socket s --api-socket off";
    let _sidecar = Running::start(&mut shell(&cluster, words));
    let client = Client::open(cluster.ssh_config()).unwrap();
    client.put("k", "v").unwrap();

    let both = inventory(&nodes, &ports, Quorums::Majority);
    cluster.edit_inventory(|_| both.clone());
    cluster.deploy().expect(0);
    // The sidecar refreshes the member list every 2 seconds, and the library every 30.
    let since = std::time::Instant::now();
    poll_within(COMMAND_TIMEOUT, "both have asked", || {
        client.get("k").unwrap();
        (since.elapsed().as_secs() > 35).then_some(())
    });
    let is_kept = |line: &&str| !line.contains("node1:");
    cluster.edit_inventory(|_| both.lines().filter(is_kept).collect::<Vec<_>>().join("\n"));
    cluster.ctl(&["deploy", "--yes", "--remove", "node1"]).expect(0);
    assert_eq!(client.get("k").unwrap().value, "v");
    assert_eq!(sh("paxos --socket s get k").expect(0).stdout(), "v\n");
}

#[test]
fn an_expired_certificate_is_named() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    cluster.keys(&["issue", "app", "--role", "read", "--valid", "1s"]).expect(0);
    let config = cluster.ctl(&["ssh-config", "--person", "app"]).expect(0).stdout;
    std::fs::write(cluster.path("app"), config).unwrap();
    let refused = poll_until("it expires", || {
        Some(run(&mut shell(&cluster, "paxos -F app list"), b"")).filter(|ran| ran.code() == 77)
    });
    assert!(refused.output().contains("which expired at 20"), "{}", refused.output());
    let refused = Client::open(cluster.path("app")).unwrap().get("k").unwrap_err().to_string();
    assert!(refused.contains("which expired at 20"), "{refused}");
}
