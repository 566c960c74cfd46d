//! Tests how `paxos status` diagnoses a node that reaches its peers, while they do not reach it.
//! Either the peers connect to a *clone* (a second process that runs on a copy of the node's data
//! directory), or the node cannot be dialled, as behind NAT.

use crate::permit;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use support::{
    ALL_ROLES, ChildGuard, Cluster, NODES, Quorums, free_port, inventory, poll_until, run,
};

/// Starts the node in `directory`, and overrides its settings `listen` and `dials_out`.
fn start_node(directory: &Path, listen: &str, dials_out: bool) -> ChildGuard {
    let mut command = paxos();
    command.args(["node", "--config"]).arg(directory.join("config.yaml"));
    command.env("PAXOS_CFG__LISTEN", listen).env("PAXOS_CFG__DIALS_OUT", dials_out.to_string());
    // Leave the HTTP port to the real node.
    command.env("PAXOS_CFG__HTTP", format!("127.0.0.1:{}", free_port()));
    ChildGuard(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

fn paxos() -> Command {
    Command::new(env!("CARGO_BIN_EXE_paxos"))
}

/// Waits until the status of the node in `directory` contains `text`, and returns that status.
fn wait_for_status(directory: &Path, text: &str) -> String {
    poll_until(&format!("the status at {} contains {text:?}", directory.display()), || {
        let result =
            run(paxos().arg("--socket").arg(directory.join("paxos.sock")).arg("status"), b"");
        Some(result.stdout()).filter(|status| status.contains(text))
    })
}

#[test]
#[ignore = "long, so .ci/run runs it; see the unit tests of transport::processes"]
fn a_clone_is_reported_and_does_not_shut_out_the_real_node() {
    let _permit = permit::ordinary();
    let (cluster, ports) = (Cluster::undeployed(NODES.to_vec()), NODES.map(|_| free_port()));
    // Connections to 127.0.0.2 come from 127.0.0.1, so the peers find a clone that listens there.
    let text = inventory(&NODES.map(|node| (node, ALL_ROLES)), &ports, Quorums::Majority);
    cluster.deploy_inventory(&text.replace("127.0.0.1", "127.0.0.2"));
    cluster.paxos("node1", "leader transfer node1 --timeout 20s").expect(0);
    // Copy the data directory of node3 while the node is stopped.
    let (real, copy) = (cluster.directory("node3"), cluster.path("copy"));
    cluster.ctl(&["stop", "node3", "--yes"]).expect(0);
    run(Command::new("cp").arg("-a").args([&real, &copy]), b"").expect(0);
    let settings = fs::read_to_string(copy.join("config.yaml")).unwrap();
    let settings = settings.replace(real.to_str().unwrap(), copy.to_str().unwrap());
    fs::write(copy.join("config.yaml"), settings).unwrap();
    // Both peers must see a vote of node3 that the copy lacks. Either of them then *fences* the
    // clone, which bars it from voting.
    cluster.ctl(&["start", "node3", "--yes"]).expect(0);
    for node in ["node2", "node1"] {
        cluster.wait_healthy();
        cluster.paxos(node, &format!("leader transfer {node} --timeout 20s")).expect(0);
        cluster.paxos("node3", "put /k v --timeout 20s").expect(0);
    }
    cluster.ctl(&["stop", "node3", "--yes"]).expect(0);
    let clone = start_node(&copy, &format!("127.0.0.1:{}", ports[2]), false);
    wait_for_status(&copy, "fenced");

    // The real node works despite the clone, and both of them and a peer report the conflict.
    cluster.ctl(&["start", "node3", "--yes"]).expect(0);
    cluster.paxos("node3", "get /k --timeout 30s").expect(0);
    for directory in [&cluster.directory("node1"), &real, &copy] {
        let status = wait_for_status(directory, &format!("listens at 127.0.0.2:{}", ports[2]));
        assert!(status.contains("two processes") && status.contains("127.0.0.1"), "{status}");
    }
    drop(clone);
    cluster.wait_healthy();
}

#[test]
#[ignore = "long, so .ci/run runs it; see the unit tests of transport::processes"]
fn both_ends_of_a_one_way_link_give_the_advice_that_repairs_it() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    cluster.ctl(&["stop", "node3", "--yes"]).expect(0);
    wait_for_status(&cluster.directory("node1"), "start node3");
    // Restart node3 on a port that its peers do not know.
    let (directory, unknown_address) =
        (cluster.directory("node3"), format!("127.0.0.1:{}", free_port()));
    let process = start_node(&directory, &unknown_address, false);
    cluster.paxos("node1", "put /k v --timeout 20s").expect(0);
    for (node, peers) in [("node1", "node1"), ("node2", "node2"), ("node3", "node1 and node2")] {
        let status =
            wait_for_status(&cluster.directory(node), &format!("but {peers} cannot connect"));
        assert!(status.contains("if node3 is behind NAT, set paxos_dials_out"), "{status}");
        for misleading_advice in ["start node", "large packets", "write less"] {
            assert!(!status.contains(misleading_advice), "{status}");
        }
    }
    // Follow the advice, and turn `dials_out` on.
    drop(process);
    let _process = start_node(&directory, &unknown_address, true);
    wait_for_status(&directory, "healthy");
}
