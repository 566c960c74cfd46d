//! Tests that the autopilot promotes a learner to replace a killed acceptor while clients write.

use crate::exit::CHANGES_PENDING;
use crate::permit;
use serde_json::{Value, json};
use std::fs;
use std::time::{Duration, Instant};
use support::time_limits;
use support::workload::{self, Workload};
use support::{ALL_ROLES, Cluster, Quorums, free_port, inventory, poll_until};

/// How long an acceptor may be silent before it is considered dead.
const DEAD_AFTER: Duration = Duration::from_secs(2);

/// The time allowed from changing the settings to the replacement. Nodes poll their settings every
/// second, and load them after two identical reads.
const REPLACED_WITHIN: Duration = Duration::from_secs(10);

/// Returns the roles of a member, according to a node's status.
fn roles(status: &Value, member: &str) -> Value {
    let mut members = status["members"].as_array().into_iter().flatten();
    members
        .find(|other| other["name"] == member)
        .map_or(Value::Null, |other| other["roles"].clone())
}

#[test]
fn a_learner_replaces_a_killed_acceptor_while_clients_write() {
    let _permit = permit::timed();
    let voters = ["node1", "node2", "node3"];
    let [a, b, c] = voters.map(|node| (node, ALL_ROLES));
    let nodes = [a, b, c, ("node4", "learner")];
    let ports: [u16; 4] = std::array::from_fn(|_| free_port());
    let cluster = Cluster::undeployed(nodes.iter().map(|(name, _)| *name).collect());
    let seconds = DEAD_AFTER.as_secs();
    let settings = format!("{{autopilot: {{mode: dry_run, dead_after: {seconds}s}}}}");
    let text = inventory(&nodes, &ports, Quorums::Majority);
    let vars = format!("    paxos_settings: {settings}\n  hosts:\n");
    cluster.deploy_inventory(&text.replacen("  hosts:\n", &vars, 1));
    let writers = Workload::start_at(&cluster, &voters);

    // In dry-run mode, the autopilot only reports its decision.
    let leader = cluster.leader();
    let mut others = voters.into_iter().filter(|node| *node != leader);
    let (dead, other) = (others.next().unwrap(), others.next().unwrap());
    cluster.kill(dead);
    let status = poll_until("the dry run reports the replacement", || {
        let status = cluster.status(leader)?;
        let decision = status["autopilot"]["decision"].as_str()?;
        let is_planned = decision.contains(&format!("node4 would replace {dead}"));
        is_planned.then_some(status)
    });
    let all_roles = json!(["proposer", "acceptor", "learner"]);
    assert_eq!(
        (roles(&status, dead), roles(&status, "node4")),
        (all_roles.clone(), json!(["learner"]))
    );

    // Switch the autopilot on, on all running nodes.
    let switched = Instant::now();
    for node in [leader, other, "node4"] {
        let file = cluster.directory(node).join("config.yaml");
        let settings = fs::read_to_string(&file).unwrap();
        assert!(settings.contains("mode: dry_run"), "{settings}");
        fs::write(file, settings.replace("dry_run", "on")).unwrap();
    }
    let status = poll_until("node4 has replaced the dead acceptor", || {
        let status = cluster.status(leader)?;
        let is_done =
            roles(&status, "node4") == all_roles && roles(&status, dead) == json!(["learner"]);
        is_done.then_some(status)
    });
    let took = switched.elapsed();
    println!("the replacement took {took:?}: {}", status["autopilot"]);
    time_limits::check("the replacement", took, REPLACED_WITHIN);
    assert_eq!(status["quorum"]["acceptors"], 3);
    let metrics = cluster.ssh(leader, "paxos metrics").expect(0).stdout();
    for name in ["replacements", "dry_runs"] {
        let line = format!("\npaxos_autopilot_{name}_total 1\n");
        assert!(metrics.contains(&line), "{line}");
    }

    // With a second original acceptor down, a quorum needs the vote of node4.
    cluster.kill(other);
    writers.next_acknowledged(Instant::now());
    cluster.start_node(other);
    cluster.start_node(dead);
    let status = poll_until("the dead node is back, as a learner", || {
        cluster.status(dead).filter(|status| status["state"] == "learner")
    });
    assert_eq!(roles(&status, dead), json!(["learner"]));
    // The next deployment would restore the roles in the inventory.
    let plan = cluster.ctl(&["plan"]).expect(CHANGES_PENDING).stdout();
    assert!(plan.contains(&format!("{dead}: catch up and become learner, acceptor")), "{plan}");
    workload::check(&cluster, &writers.finish());
}
