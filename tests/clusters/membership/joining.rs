//! Tests that `paxos-ctl deploy` adds, removes and replaces nodes to match the inventory, without
//! losing writes.

use crate::keys::fixtures::{copy_keys_directory, ctl_with_keys};
use crate::{exit, permit, stable_leader};
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::workload::{self, Workload};
use support::{
    ALL_ROLES, CLUSTER, ChildGuard, Cluster, Quorums, free_port, inventory, poll_until, run,
    time_limits,
};

/// The longest write pause that a membership change may cause if no node fails.
pub const PAUSE_MAX: Duration = Duration::from_secs(1);

const NAMES: [&str; 5] = ["node1", "node2", "node3", "node4", "node5"];

/// Writes an inventory of these nodes with all roles. The number in a name selects its ID and port.
pub fn write_inventory(cluster: &Cluster, ports: &[u16], names: &[&str]) {
    let mut text = inventory(&[], &[], Quorums::Majority);
    for name in names {
        let index = name.trim_start_matches("node").parse::<usize>().unwrap() - 1;
        let _infallible =
            writeln!(text, "    {name}: {{paxos_id: {}, paxos_port: {}}}", index + 1, ports[index]);
    }
    fs::write(cluster.path("inventory.yaml"), text).unwrap();
}

/// Deploys the inventory, whose nodes are `names`, and regenerates the SSH configuration. Asserts
/// that nothing is left to deploy.
#[track_caller]
fn deploy(cluster: &mut Cluster, names: &[&'static str], flags: &[&str]) {
    let args = [&["deploy", "--yes"], flags].concat();
    let result = cluster.ctl(&args).expect(0);
    println!("deploy {flags:?} took {:?}:\n{}", result.took, result.output());
    cluster.nodes = names.to_vec();
    fs::write(cluster.ssh_config(), cluster.ctl(&["ssh-config"]).expect(0).stdout).unwrap();
    let plan = cluster.ctl(&["plan"]);
    assert_eq!(plan.code(), 0, "{}", plan.output());
}

/// Waits until every node is healthy and reports `count` acceptors.
#[track_caller]
pub fn wait_for_acceptors(cluster: &Cluster, count: usize) {
    for node in &cluster.nodes {
        poll_until(&format!("{node} is healthy and reports {count} acceptors"), || {
            let status = cluster.status(node)?;
            let is_ready = status["health"] == "healthy" && status["quorum"]["acceptors"] == count;
            is_ready.then_some(())
        });
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of members"]
fn a_cluster_grows_and_shrinks_with_its_inventory() {
    let _permit = permit::exclusive();
    let ports: [u16; 5] = std::array::from_fn(|_| free_port());
    let list_nodes = |cluster: &Cluster, names: &[&str]| {
        write_inventory(cluster, &ports, names);
        cluster.edit_inventory(|text| stable_leader::inventory(&text));
    };
    let mut cluster = Cluster::undeployed(NAMES[..3].to_vec());
    list_nodes(&cluster, &NAMES[..3]);
    cluster.deploy_inventory(&fs::read_to_string(cluster.path("inventory.yaml")).unwrap());
    let writers = Workload::start_at(&cluster, &["node3", "node1", "node2"]);
    let begun = Instant::now();

    list_nodes(&cluster, &NAMES);
    deploy(&mut cluster, &NAMES, &[]);
    wait_for_acceptors(&cluster, 5);

    // Leaving a node out of the inventory does not remove it from the cluster.
    list_nodes(&cluster, &NAMES[2..]);
    let plan = cluster.ctl(&["plan"]).expect(0);
    assert!(plan.stdout().contains("--remove node1"), "{}", plan.output());
    deploy(&mut cluster, &NAMES[2..], &["--remove", "node1,node2", "--purge"]);
    wait_for_acceptors(&cluster, 3);
    for removed in &NAMES[..2] {
        assert!(!cluster.directory(removed).exists(), "{removed} left its data");
    }

    let gap = writers.longest_gap(begun, Instant::now());
    time_limits::check("the longest pause of the writers", gap, PAUSE_MAX);
    stable_leader::assert_no_leader_was_lost(&cluster, &cluster.nodes);
    let history = writers.finish();
    workload::check(&cluster, &history);
}

/// Runs `paxos-ctl deploy` and kills it when it begins a step.
#[track_caller]
fn kill_deployment_at(cluster: &Cluster, flags: &[&str], step: &str) {
    let runs = || {
        let runs = fs::read_dir(cluster.path("keys/runs")).into_iter().flatten().flatten();
        runs.map(|run| run.path()).collect::<BTreeSet<_>>()
    };
    let before = runs().len();
    let mut command = cluster.ctl_command(&[&["deploy", "--yes"], flags].concat());
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut child = ChildGuard(command.spawn().expect("the program is built"));
    child.wait_for_step(step, || {
        let now = runs();
        let text = now.last().and_then(|run| fs::read_to_string(run).ok()).unwrap_or_default();
        now.len() > before && text.contains(step)
    });
    child.0.kill().unwrap();
    child.0.wait().unwrap();
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the tests of interrupted runs"]
fn killed_deployments_are_resumed_and_nodes_can_move() {
    let _permit = permit::ordinary();
    let mut ports: [u16; 5] = std::array::from_fn(|_| free_port());
    let mut cluster = Cluster::undeployed(NAMES[..3].to_vec());
    write_inventory(&cluster, &ports, &NAMES[..3]);
    cluster.deploy_inventory(&fs::read_to_string(cluster.path("inventory.yaml")).unwrap());
    cluster.ssh("node1", "paxos put k v").expect(0);
    write_inventory(&cluster, &ports, &NAMES[..4]);
    // Kill the deployment at each step of adding node4, and then resume it.
    for step in ["add as a member", "start with an empty log", "catch up and become"] {
        kill_deployment_at(&cluster, &[], &format!("node4: {step}"));
    }
    cluster.ctl(&["resume", "--yes"]).expect(0);
    deploy(&mut cluster, &NAMES[..4], &[]);
    wait_for_acceptors(&cluster, 4);
    assert_eq!(cluster.ssh("node4", "paxos get k").expect(0).stdout(), "v\n");

    // Do the same while node1 is being removed.
    write_inventory(&cluster, &ports, &NAMES[1..4]);
    kill_deployment_at(&cluster, &["--remove", "node1"], "node1: remove from the cluster");
    cluster.ctl(&["resume", "--yes"]).expect(0);
    assert_eq!(cluster.pid("node1"), None);

    // Move the leader and one follower to new ports.
    let leader = cluster.leader();
    let mut others = NAMES[1..4].iter().filter(|name| **name != leader);
    for moved in [others.next_back().unwrap(), &leader] {
        ports[NAMES.iter().position(|name| name == moved).unwrap()] = free_port();
    }
    write_inventory(&cluster, &ports, &NAMES[1..4]);
    deploy(&mut cluster, &NAMES[1..4], &[]);
    wait_for_acceptors(&cluster, 3);
    // After a restart, the nodes find each other by the addresses in their logs.
    cluster.ctl(&["stop", "--yes"]).expect(0);
    deploy(&mut cluster, &NAMES[1..4], &[]);
    wait_for_acceptors(&cluster, 3);

    // The cluster can be recovered from node4, although it was not an original member.
    for lost in ["node2", "node3"] {
        cluster.destroy_node(lost);
    }
    let lost = ["recover", "--lost", "node2,node3"];
    let preview = cluster.ctl(&lost).expect(exit::CHANGES_PENDING).stdout();
    assert!(preview.contains("--from node4"), "{preview}");
    cluster.ctl(&[&lost[..], &["--from", "node4", "--confirm", CLUSTER]].concat()).expect(0);
    assert_eq!(cluster.ssh("node4", "paxos get k").expect(0).stdout(), "v\n");
    write_inventory(&cluster, &ports, &["node4", "node5"]);
    deploy(&mut cluster, &["node4", "node5"], &[]);
    wait_for_acceptors(&cluster, 2);
}

#[test]
fn a_wiped_node_votes_again_after_it_is_replaced() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let writers = Workload::start(&cluster);
    cluster.destroy_node("node2");
    let plan = cluster.ctl(&["plan"]);
    assert_eq!(plan.code(), exit::BAD_SETTINGS, "{}", plan.output());
    assert!(plan.stdout().contains("--replace node2"), "{}", plan.output());
    cluster.ctl(&["deploy", "--yes", "--replace", "node2"]).expect(0);
    cluster.wait_healthy();
    // With node3 down, a quorum needs the vote of the wiped node.
    cluster.kill("node3");
    writers.next_acknowledged(Instant::now());
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    let history = writers.finish();
    workload::check(&cluster, &history);
}

/// A node that starts on an old copy of its data directory has forgotten some of its votes. Its
/// peers must *fence* it (bar it from voting) until `members replace` has run.
#[test]
fn a_node_on_a_copy_of_its_directory_votes_only_after_it_is_replaced() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let (directory, copy) = (cluster.directory("node2"), cluster.path("copy"));
    cluster.kill("node2");
    run(Command::new("cp").arg("-a").arg(&directory).arg(&copy), b"").expect(0);
    cluster.start_node("node2");
    // Make node2 the leader, because peers know least about a leader's own votes.
    let transfer = || cluster.ssh("node1", "paxos leader transfer node2").code();
    poll_until("node2 is the leader", || (transfer() == 0).then_some(()));
    // Without node3 the write needs the vote that the copy lacks.
    cluster.kill("node3");
    cluster.ssh("node1", "paxos put k before --timeout 30s").expect(0);
    cluster.kill("node2");
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(&copy, &directory).unwrap();
    cluster.start_node("node2");
    let is_fenced = || Some(cluster.status("node2")?.to_string().contains("fenced: this"));
    poll_until("node2 is fenced", || is_fenced()?.then_some(()));
    // With node2 fenced and node3 down, there is no quorum.
    assert_ne!(cluster.ssh("node1", "paxos put other v --timeout 1s").code(), 0);

    cluster.start_node("node3");
    let replace = || cluster.ssh("node1", "paxos members replace node2").code();
    poll_until("node2 has been replaced", || (replace() == 0).then_some(()));
    cluster.kill("node3");
    cluster.ssh("node2", "paxos put k after --if-value before --timeout 30s").expect(0);
    assert_eq!(is_fenced(), Some(false));
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of members"]
fn later_deployments_keep_the_number_of_voters_that_scale_has_set() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&NAMES.map(|node| (node, ALL_ROLES)), Quorums::Majority);
    let copy = cluster.path("copy");
    copy_keys_directory(&cluster, &copy);
    let scaled = cluster.ctl(&["scale", "3", "--yes", "-o", "json"]).expect(0).json();
    assert_eq!((&scaled["voters"], &scaled["changes"]), (&3.into(), &2.into()), "{scaled}");
    wait_for_acceptors(&cluster, 3);
    let plan = cluster.ctl(&["plan"]).expect(0).stdout();
    assert!(plan.contains("3 of 5 nodes vote"), "{plan}");
    // A copy of the keys directory that is older than the change keeps it too.
    let output = ctl_with_keys(&cluster, &copy, &["deploy", "--yes"]).expect(0).stdout();
    assert!(output.contains("3 of 5 nodes vote"), "{output}");
    wait_for_acceptors(&cluster, 3);
    cluster.ctl(&["verify", "--passive"]).expect(0);
    // There cannot be more voters than nodes.
    cluster.ctl(&["scale", "6", "--yes"]).expect(exit::BAD_SETTINGS);
    cluster.ctl(&["scale", "5", "--yes"]).expect(0);
    wait_for_acceptors(&cluster, 5);
    let plan = cluster.ctl(&["plan"]).expect(0).stdout();
    assert!(!plan.contains("nodes vote"), "{plan}");
    ctl_with_keys(&cluster, &copy, &["plan"]).expect(0);
}
