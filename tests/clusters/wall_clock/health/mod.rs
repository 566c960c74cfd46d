//! Tests a node's health endpoints. The main test puts nodes into each state, builds a table of
//! their HTTP responses, and compares it with the table in `docs/reference/health.md`.

mod faulty_node;
pub mod probe;

use self::faulty_node::{DISK_FULL, FaultyNode, READS_HANG, SYNCS_HANG};
use self::probe::Probe;
use super::request_flood::RequestFlood;
use crate::{permit, stable_leader};
use paxos_ssh_controller::facts::state::ClusterState;
use rustix::process::Signal;
use std::fmt::Write as _;
use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::{ALL_ROLES, CLUSTER, ChildGuard, Cluster, NODES, Quorums, run, time_limits};

/// The part that each node plays in the main test.
const LEADER: &str = NODES[0];
const FOLLOWER: &str = NODES[1];
const FAULTY: &str = NODES[2];

/// More connections than a node keeps open for health and metrics.
const IDLE_CLIENTS: usize = 300;

/// Enough writes to make a stopped node count as lagging, which starts at 8192 slots.
const WRITES: usize = 30_000;

/// The most attempts to observe a node while it is catching up.
const LAGGING_ATTEMPTS_MAX: usize = 5;

#[test]
fn health_endpoints_match_the_manual_in_every_state() {
    let _permit = permit::timed();
    let cluster = stable_leader::three_nodes();
    cluster.ssh(FOLLOWER, &format!("paxos leader transfer {LEADER}")).expect(0);
    let (mut leader, mut follower) = (Probe::new(&cluster, LEADER), Probe::new(&cluster, FOLLOWER));
    leader.wait_for("/readyz", "[+]leader ok: node1");
    let (leads, follows) = (leader.table_row("leads"), follower.table_row("follows"));
    let flooded = row_while_flooded(&cluster, &mut leader);

    cluster.signal(FAULTY, Signal::TERM);
    cluster.wait_for_exit(FAULTY);
    let starts = row_while_reading_the_log(&cluster);
    let (mut node, lags) = start_lagging(&cluster);
    node.probe.wait_for("/readyz", "\nok\n");

    node.inject(DISK_FULL);
    node.probe.wait_for("/readyz", "[-]vote");
    let disk_full = node.probe.table_row("disk full");
    // The node cannot vote, but still serves requests.
    cluster.ssh(FAULTY, "paxos put served yes").expect(0);
    assert_eq!(cluster.ssh(FAULTY, "paxos get served").expect(0).stdout(), "yes\n");
    node.heal(DISK_FULL);
    node.probe.wait_for("/readyz", "[+]vote ok\n");

    node.inject(SYNCS_HANG);
    node.probe.wait_for("/readyz", "[-]disk");
    let disk_hangs = node.probe.table_row("disk hangs");
    // The node must report that it is stopping without waiting for the disk.
    node.terminate();
    let signalled = Instant::now();
    node.probe.wait_for("/readyz", "[-]running");
    time_limits::check("reporting the stop", signalled.elapsed(), Duration::from_secs(1));
    let stops = node.probe.table_row("stops");
    node.probe.check_delay("responses of the node with the faulty disk");
    node.heal(SYNCS_HANG);
    node.expect_clean_exit();

    cluster.kill(LEADER);
    follower.wait_for("/readyz", "[-]leader");
    let no_quorum = follower.table_row("no quorum");
    follower.check_delay("responses without a leader");
    let rows = [starts, leads, follows, no_quorum, lags, disk_full, disk_hangs, flooded, stops];
    assert_manual_has_rows(&rows);
}

/// Floods the leader with requests while idle clients occupy all of its HTTP connections.
fn row_while_flooded(cluster: &Cluster, leader: &mut Probe) -> String {
    let connect = |_| TcpStream::connect(leader.address).expect("the node listens");
    let idle: Vec<TcpStream> = (0..IDLE_CLIENTS).map(connect).collect();
    let flood = RequestFlood::start(cluster, LEADER);
    let end = Instant::now() + Duration::from_secs(3);
    let row = leader.table_row("flooded with requests");
    while Instant::now() < end {
        assert_eq!(leader.table_row("flooded with requests"), row);
    }
    flood.stop();
    drop(idle);
    leader.check_delay("responses of the flooded leader");
    row
}

/// Starts the stopped node with a disk that blocks all reads, and then stops it again.
fn row_while_reading_the_log(cluster: &Cluster) -> String {
    let mut node = FaultyNode::start(cluster, FAULTY, &[READS_HANG]);
    node.probe.wait_for("/startupz", "[-]log: reading the log, 0 %");
    let row = node.probe.table_row("starts: reads its log");
    // The node must exit now: it has no leadership to hand over, and the disk may never respond.
    node.terminate();
    node.expect_clean_exit();
    node.heal(READS_HANG);
    row
}

/// Starts the stopped node far behind the others, and returns its table row while it catches up.
/// Retries if the node has already caught up when its link to the leader is established.
fn start_lagging(cluster: &Cluster) -> (FaultyNode<'_>, String) {
    for _ in 0..LAGGING_ATTEMPTS_MAX {
        write_many(cluster);
        let mut node = FaultyNode::start(cluster, FAULTY, &[]);
        node.probe.wait_for("/readyz", "[+]leader ok");
        let row = node.probe.table_row("lags: catches up");
        if row.contains("caught_up") {
            return (node, row);
        }
        node.terminate();
        node.expect_clean_exit();
    }
    panic!("{FAULTY} never reported that it was lagging while it had a leader");
}

fn write_many(cluster: &Cluster) {
    let mut batch = String::new();
    for number in 0..WRITES {
        let _infallible = writeln!(batch, "put lag/{} {number}", number % 100);
    }
    let output = cluster.ssh_input(LEADER, "paxos batch --window 1024", batch.as_bytes()).expect(0);
    assert!(!output.stdout().contains("\"ok\":false"), "a write failed");
}

/// Asserts that the table in the manual has exactly these rows.
#[track_caller]
fn assert_manual_has_rows(rows: &[String]) {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/health.md");
    let page = fs::read_to_string(page).expect("the page exists");
    let rows = rows.join("\n");
    let table = format!("|---|---|---|---|---|\n{rows}\n\n");
    assert!(page.contains(&table), "docs/reference/health.md should have these rows:\n{rows}");
}

#[test]
fn a_single_node_reports_its_health_while_it_serves_and_while_it_waits_for_keys() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&[("node1", ALL_ROLES)], Quorums::Majority);
    the_health_command_works_over_ssh_and_the_unix_socket(&cluster);
    cluster.signal("node1", Signal::TERM);
    cluster.wait_for_exit("node1");
    a_node_without_keys_becomes_ready_when_they_arrive(&cluster);
}

fn the_health_command_works_over_ssh_and_the_unix_socket(cluster: &Cluster) {
    for (flag, check) in [("--live", "loops"), ("--ready", "caught_up"), ("--startup", "log")] {
        let output = cluster.ssh("node1", &format!("paxos health {flag}")).expect(0).stdout();
        assert!(output.contains(&format!("[+]{check} ok\n")), "{output}");
    }
    let directory = cluster.directory("node1");
    let mut command = Command::new(directory.join("paxos"));
    command.arg("--socket").arg(directory.join("paxos.sock")).args(["health", "--ready"]);
    let local = run(&mut command, b"").expect(0);
    assert!(local.stdout().ends_with("ok\n"), "{}", local.output());
}

/// Simulates a pod with a new, empty volume, and then does the work of `paxos-ctl deploy` by hand.
fn a_node_without_keys_becomes_ready_when_they_arrive(cluster: &Cluster) {
    let directory = cluster.directory("node1");
    let (keys, hidden_keys) = (directory.join("keys"), directory.join("keys.later"));
    fs::rename(&keys, &hidden_keys).unwrap();
    fs::remove_dir_all(directory.join("log")).unwrap();
    let mut command = Command::new(directory.join("paxos"));
    command.args(["node", "--wait-for-keys", "--config"]).arg(directory.join("config.yaml"));
    let mut node = ChildGuard(command.stderr(Stdio::null()).spawn().expect("the node starts"));
    let mut probe = Probe::new(cluster, "node1");
    assert_eq!(probe.wait_for("/startupz", "[+]keys ok: waiting for paxos-ctl deploy"), 200);
    assert_eq!(probe.wait_for("/readyz", "[-]keys: waiting for paxos-ctl deploy"), 503);
    for (endpoint, expected) in [("/livez", (200, "ok\n")), ("/readyz", (503, "failed\n"))] {
        let response = probe.get(endpoint).expect("the node responds");
        assert_eq!((response.status, response.body.as_str()), expected);
    }

    // Once it has keys, the node waits for the genesis file, which lists the first members.
    fs::rename(&hidden_keys, &keys).unwrap();
    let genesis = directory.join("genesis.yaml");
    let missing = genesis.display();
    let waiting = format!("[+]keys ok: waiting for paxos-ctl deploy: there is no {missing}");
    probe.wait_for("/startupz", &waiting);
    let state = ClusterState::load(&cluster.path("keys"), CLUSTER).unwrap();
    let state = state.expect("the cluster was deployed");
    fs::write(&genesis, state.genesis_file("node1").expect("node1 is a member")).unwrap();
    probe.wait_for("/readyz", "[+]leader ok: node1");
    // The new leader must still raise the cluster version.
    support::poll_until("the node is ready", || {
        (probe.get("/readyz").ok()?.status == 200).then_some(())
    });
    node.0.kill().expect("the node is running");
}
