//! Kills and freezes nodes while clients send requests.

use super::PROPOSERS;
use super::losses::waiting;
use crate::history::Clients;
use crate::number_from_environment;
use rustix::process::Signal;
use std::time::{Duration, Instant};
use support::failover::Pauses;
use support::workload::{self, Workload};
use support::{ALL_ROLES, Cluster, Quorums, WAIT_TIMEOUT, poll_until};

/// Every kind of node there is.
const MIXED: [(&str, &str); 8] = [
    ("p1", "proposer"),
    ("p2", "proposer"),
    ("a1", "acceptor"),
    ("a2", "acceptor"),
    ("l1", "learner"),
    ("l2", "learner"),
    ("n1", ALL_ROLES),
    ("c1", ""),
];

/// A proposer, a client and a node with all roles.
const WRITERS: [&str; 3] = ["p1", "c1", "n1"];

/// How many responses to wait for before and after each fault, so that there is a history to check.
const ANSWERS_BETWEEN: usize = 300;

/// Writes through three kinds of node while nodes are killed and restarted one at a time. Every
/// second victim is the leader.
pub fn one_after_the_other() {
    let cluster = Cluster::start_with(&MIXED, Quorums::Majority);
    let length = number_from_environment("PAXOS_TEST_ROLE_SECONDS", 10);
    let end = Instant::now() + Duration::from_secs(length.into());
    let work = Workload::start_at(&cluster, &WRITERS);
    work.next_acknowledged(Instant::now());
    let mut pauses = Pauses::default();
    let mut victims = MIXED.iter().map(|(node, _)| *node).cycle();
    for round in 0.. {
        // Kill each kind of node at least once, however slow the machine is.
        if Instant::now() > end && round >= MIXED.len() * 2 {
            break;
        }
        let leads = round % 2 == 1;
        let victim = if leads { cluster.leader() } else { victims.next().expect("they recur") };
        let killed = Instant::now();
        cluster.signal(victim, Signal::KILL);
        pauses.add(work.next_acknowledged(killed));
        cluster.wait_for_exit(victim);
        cluster.start_node(victim);
        poll_until(&format!("{victim} is back"), || {
            cluster.status(victim).filter(|status| status["health"] == "healthy")
        });
    }
    println!("{}", pauses.line("a node killed (every other time the leader)"));
    cluster.wait_healthy();
    let history = work.finish();
    let (done, unknown, not_applied) = workload::count(&history);
    println!("{} writes: {done} done, {unknown} unknown, {not_applied} not applied", history.len());
    workload::check(&cluster, &history);
    for writer in WRITERS {
        let of = history.iter().filter(|write| write.key.starts_with(&format!("w/{writer}/")));
        assert!(of.count() > 10 * MIXED.len(), "{writer} wrote next to nothing");
    }
    assert!(done * 10 > history.len() * 9, "most writes are done: {done} of {}", history.len());
}

/// Restarts all proposers at once, so that each has a new incarnation and knows no leader. A
/// request that was already pending must still complete.
pub fn all_proposers_at_once(cluster: &Cluster) {
    let times = number_from_environment("PAXOS_TEST_DEADLOCKS", 3);
    let mut waited = Pauses::default();
    let mut elected = Pauses::default();
    for round in 0..times {
        PROPOSERS.iter().for_each(|node| cluster.signal(node, Signal::KILL));
        PROPOSERS.iter().for_each(|node| cluster.wait_for_exit(node));
        let node = ["c1", "a1", "l1"][round as usize % 3];
        std::thread::scope(|scope| {
            let limit = WAIT_TIMEOUT.as_secs();
            let put = format!("paxos put deadlock/{round} v --timeout {limit}s");
            let begun = Instant::now();
            let put = scope.spawn(move || cluster.ssh(node, &put));
            waiting(cluster, node);
            let started = Instant::now();
            PROPOSERS.iter().for_each(|node| cluster.start_node(node));
            let put = put.join().expect("it does not panic");
            let now = Instant::now();
            assert!(!put.output().to_lowercase().contains("not the leader"), "{}", put.output());
            put.expect(0);
            waited.add(now - begun);
            elected.add(now - started);
        });
        // The next round begins with a leader that is known everywhere.
        cluster.wait_healthy();
    }
    println!("{}", waited.line("a request that was there before all proposers waited"));
    println!("{}", elected.line("from their start to its answer"));
    for round in 0..times {
        let got = cluster.ssh("c1", &format!("paxos get deadlock/{round} -o json")).expect(0);
        assert_eq!(got.json()["version"], 1, "it was applied once");
    }
}

/// Kills and freezes nodes of every role while clients work.
pub fn disturb(cluster: &Cluster, clients: &Clients) {
    let more = |count: usize| {
        let enough = clients.answered() + count;
        poll_until("clients are answered", || (clients.answered() >= enough).then_some(()));
    };
    for victim in ["leader", "l1", "a1", "l2"] {
        for signal in [Signal::KILL, Signal::STOP] {
            let victim = if victim == "leader" { cluster.leader() } else { victim };
            clients.next_keys();
            more(ANSWERS_BETWEEN);
            cluster.signal(victim, signal);
            more(ANSWERS_BETWEEN);
            if signal == Signal::KILL {
                cluster.wait_for_exit(victim);
                cluster.start_node(victim);
            } else {
                cluster.signal(victim, Signal::CONT);
            }
            // A node is most likely to serve stale data while it recovers.
            more(ANSWERS_BETWEEN);
            wait_until_back(cluster, victim);
        }
    }
}

/// Waits until a node is healthy. On a busy machine, a node under load is right to report that it
/// lacks CPU time, so that report is accepted unless the run checks time limits.
fn wait_until_back(cluster: &Cluster, node: &str) {
    let mut reported = String::new();
    poll_until(&format!("{node} is back"), || {
        let status = cluster.status(node)?;
        let why = status["why"].as_str().unwrap_or_default();
        if why != reported {
            println!("{node}: {why}");
            why.clone_into(&mut reported);
        }
        let lacks_cpu = status["health"] == "degraded" && why.contains("short of CPU time");
        let is_excused = lacks_cpu && !support::time_limits::are_checked();
        (status["health"] == "healthy" || is_excused).then_some(())
    });
}
