//! Tests three real nodes, created by `paxos-ctl deploy` and accessed with the standard `ssh`
//! client. Covers an operator's commands, and the durability of acknowledged writes when nodes die.
//!
//! `PAXOS_TEST_KILLS` sets how often the leader is killed (3 by default).

mod endpoints;
pub(super) mod flood;
mod numbers;
mod protocol;

use crate::{number_from_environment, permit, stable_leader};
use rustix::process::Signal;
use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use support::failover::{self, Pauses};
use support::time_limits;
use support::workload::{self, Workload};
use support::{ChildGuard, Cluster, CommandOutput, NODES, poll_until};

/// An allowance for the round trip on a busy machine, added to a request's timeout.
const ON_THE_WAY: Duration = Duration::from_secs(4);

/// The longest write pause that a leader change may cause on a busy machine. The benchmark reports
/// against the real targets, which are a tenth of this.
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of three nodes"]
fn an_operator_with_a_stock_ssh_client_is_served() {
    let _permit = permit::ordinary();
    let cluster = stable_leader::three_nodes();
    let mut failed = Vec::new();
    for (name, check) in endpoints::CHECKS {
        // Run the remaining checks even if this one fails.
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| check(&cluster)));
        if outcome.is_err() {
            failed.push(*name);
        }
    }
    assert!(failed.is_empty(), "these failed, see above: {failed:?}");
}

#[test]
fn a_leader_may_die_hang_or_resign() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    let work = Workload::start(&cluster);
    work.next_acknowledged(Instant::now());
    let [mut kills, mut freezes, mut stops, mut transfers]: [Pauses; 4] = Default::default();
    let times = number_from_environment("PAXOS_TEST_KILLS", 3);
    let repeat = |what, times, pauses: &mut Pauses, fault: fn(&Cluster, &Workload) -> _| {
        (0..times).for_each(|_| pauses.add(fault(&cluster, &work)));
        println!("{}", pauses.line(what));
    };
    repeat("leader killed", times, &mut kills, failover::kill_leader);
    repeat("leader frozen", 1, &mut freezes, failover::freeze_leader);
    repeat("leader stopped", 1, &mut stops, failover::stop_leader);
    repeat("leadership transferred", 3, &mut transfers, failover::transfer);
    poll_until("a hundred writes per kill have succeeded", || {
        (workload::count(&work.ended()).0 > 100 * times as usize).then_some(())
    });
    let history = work.finish();
    let (done, unknown, not_applied) = workload::count(&history);
    println!("writes: {done} done, {unknown} unknown, {not_applied} not applied");
    workload::check(&cluster, &history);
    let all = [("killed", kills), ("frozen", freezes), ("stopped", stops), ("moved", transfers)];
    for (what, pauses) in all {
        time_limits::check(what, pauses.longest(), PAUSE_MAX);
    }
}

/// Asserts that a write fails in time, and returns its exit code: 69 (no quorum) or 74 (unknown
/// outcome).
#[track_caller]
fn refused(cluster: &Cluster, node: &str, key: &str) -> i32 {
    let put = cluster.ssh(node, &format!("paxos put {key} v --timeout 1s"));
    time_limits::check("the refusal", put.took, Duration::from_secs(1) + ON_THE_WAY);
    assert!([69, 74].contains(&put.code()), "exit {}: {}", put.code(), put.output());
    put.code()
}

#[track_caller]
fn get(cluster: &Cluster, node: &str, key: &str) -> CommandOutput {
    cluster.ssh(node, &format!("paxos get {key}"))
}

#[test]
fn without_a_majority_nothing_is_acknowledged_and_the_cluster_recovers() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    cluster.ssh("node1", "paxos put before v").expect(0);

    // Only the leader survives. Its proposals may still be chosen later, so writes can exit with
    // 74.
    let left = cluster.leader();
    let others: Vec<&str> = NODES.into_iter().filter(|node| *node != left).collect();
    others.iter().for_each(|node| cluster.kill(node));
    let mut perhaps = Vec::new();
    let mut certainly_not = Vec::new();
    let mut sort = |exit: i32, key: String| match exit {
        69 => certainly_not.push(key),
        _ => perhaps.push(key),
    };
    sort(refused(&cluster, left, "first"), "first".to_owned());
    // The leader soon reports that it has no quorum, and rejects new writes with exit code 69.
    let status = poll_until("it says that there is no quorum", || {
        cluster.status(left).filter(|status| status["health"] == "no_quorum")
    });
    assert_eq!(cluster.ssh(left, "paxos status").code(), 69);
    assert_eq!(cluster.ssh(left, "paxos health").code(), 69);
    for field in ["why", "next"] {
        assert!(status[field].as_str().is_some_and(|text| !text.is_empty()), "{field}: {status}");
    }
    for node in &others {
        assert!(status["why"].as_str().is_some_and(|why| why.contains(node)), "{status}");
    }
    let unreachable = status["quorum"]["unreachable_members"].as_array().map(Vec::len);
    assert_eq!(unreachable, Some(2), "{status}");
    for number in 0..3 {
        let key = format!("later{number}");
        let exit = refused(&cluster, left, &key);
        assert_eq!(exit, 69, "nobody leads, so nobody can have applied it");
        sort(exit, key);
    }
    let read = cluster.ssh(left, "paxos get before --timeout 1s").expect(69);
    time_limits::check("the refusal", read.took, Duration::from_secs(1) + ON_THE_WAY);
    let stale = cluster.ssh(left, "paxos get before --consistency local").expect(0);
    assert_eq!(stale.stdout(), "v\n");

    cluster.deploy().expect(0);
    cluster.wait_healthy();
    for node in NODES {
        assert_eq!(get(&cluster, node, "before").expect(0).stdout(), "v\n");
        for key in &certainly_not {
            assert_eq!(get(&cluster, node, key).code(), 3, "{key} was certainly not applied");
        }
        for key in &perhaps {
            assert!([0, 3].contains(&get(&cluster, node, key).code()));
        }
    }

    // A lone follower also recovers as soon as one other node returns.
    let leader = cluster.leader();
    let left = NODES.into_iter().find(|node| *node != leader).expect("there are three");
    let last = NODES.into_iter().find(|node| ![leader, left].contains(node)).expect("the third");
    cluster.kill(last);
    cluster.kill(leader);
    refused(&cluster, left, "alone");
    let mut returned = start_by_hand(&cluster, last);
    poll_until("two of three serve again", || {
        (cluster.ssh(left, "paxos put again v").code() == 0).then_some(())
    });
    assert_eq!(cluster.ssh(left, "paxos status").code(), 2, "degraded: one is missing");
    returned.0.kill().expect("it runs");
}

/// `paxos node --config …` as a child of ours.
fn start_by_hand(cluster: &Cluster, node: &str) -> ChildGuard {
    let directory = cluster.directory(node);
    let log = fs::OpenOptions::new().append(true).create(true).open(directory.join("paxos.log"));
    let mut command = Command::new(directory.join("paxos"));
    command.arg("node").arg("--config").arg(directory.join("config.yaml"));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log.expect("a log can be written"));
    ChildGuard(command.spawn().expect("it was started from here before"))
}

/// An overloaded leader must stay responsive to its peers and to the operator.
#[test]
#[ignore = "long, so .ci/run runs it; see every_state_has_its_answers"]
fn a_leader_under_a_flood_of_requests_stays_leader() {
    let _permit = permit::exclusive();
    let cluster = Cluster::start();
    let leader = cluster.leader();
    let ballots = || NODES.map(|node| cluster.status(node).expect("it answers")["ballot"].clone());
    let before = ballots();
    let seconds = number_from_environment("PAXOS_TEST_FLOOD_SECONDS", 5);
    let flood = flood::Flood::start(&cluster, leader);
    let until_then = Instant::now() + Duration::from_secs(seconds.into());
    let mut looks = Pauses::default();
    while Instant::now() < until_then {
        let health = cluster.ssh(leader, "paxos health").expect(0);
        looks.add(health.took);
        let status = cluster.ssh(leader, "paxos status -o json").json();
        assert_eq!(status["state"], "leader", "{status}");
    }
    let told = flood.stop();
    println!("{seconds} s of flood: {told:?}");
    println!("{}", looks.line("health of the flooded leader"));
    assert_eq!(ballots(), before, "an election was held");
    assert!(told.done > 1000 && told.most_under_way > 1000, "this was no flood: {told:?}");
    assert_eq!(told.other, Vec::<String>::new());
    assert!(looks.longest() < ON_THE_WAY, "{looks:?}");
    // The cluster must become healthy again after the flood.
    cluster.wait_healthy();
}

#[test]
fn all_killed_at_once_lose_nothing_and_deploying_again_changes_nothing() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let pids = || NODES.map(|node| cluster.pid(node).expect("it runs"));
    let before = pids();
    let again = cluster.deploy().expect(0);
    assert!(again.stdout().contains("nothing to do"), "{}", again.output());
    assert_eq!(pids(), before, "nothing was restarted");

    let work = Workload::start(&cluster);
    work.next_acknowledged(Instant::now());
    let until_then = Instant::now();
    NODES.iter().for_each(|node| cluster.signal(node, Signal::KILL));
    poll_until("all are gone", || {
        NODES.iter().all(|node| cluster.pid(node).is_none()).then_some(())
    });
    cluster.deploy().expect(0);
    work.next_acknowledged(until_then);
    cluster.wait_healthy();
    let history = work.finish();
    println!("writes (done, unknown, not applied): {:?}", workload::count(&history));
    workload::check(&cluster, &history);
    assert!(cluster.deploy().expect(0).stdout().contains("nothing to do"));
}

#[test]
fn a_node_that_lost_its_log_does_not_vote() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    cluster.ssh("node1", "paxos put before v").expect(0);
    cluster.kill("node3");
    // Start node3 with its keys and settings but without its log, so it has forgotten its promises.
    fs::remove_dir_all(cluster.directory("node3").join("log")).expect("it had a log");
    let blank = start_by_hand(&cluster, "node3");
    poll_until("the blank node answers", || cluster.status("node3"));
    cluster.kill("node2");
    for number in 0..3 {
        refused(&cluster, "node1", &format!("k{number}"));
    }
    drop(blank);
    fs::remove_dir_all(cluster.directory("node3")).expect("it had a directory");
    let refusal = cluster.deploy();
    assert_ne!(refusal.code(), 0, "{}", refusal.output());
    for word in ["node3", "log is gone", "cannot vote again"] {
        assert!(refusal.output().contains(word), "no {word}: {}", refusal.output());
    }
    assert_eq!(cluster.pid("node3"), None, "it was not founded anew");
    // The other nodes were deployed: two of three serve.
    assert_eq!(get(&cluster, "node2", "before").expect(0).stdout(), "v\n");
    cluster.ssh("node1", "paxos put after v").expect(0);
    assert_eq!(cluster.ssh("node1", "paxos status").code(), 2);
}
