//! Tests that client histories are linearizable while nodes of each role are killed and frozen.

use super::SEPARATE_ROLES;
use crate::history::Clients;
use crate::{linearizable, number_from_environment, permit};
use rustix::process::Signal;
use support::{Cluster, Quorums, poll_until, time_limits};

/// How many responses to wait for before, during and after each fault, so that there is a history
/// to check.
const RESPONSES_PER_PHASE: usize = 300;

#[test]
#[ignore = "long, so .ci/run runs it; see the simulator, and the other tests of roles"]
fn client_histories_are_linearizable() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start_with(&SEPARATE_ROLES, Quorums::Majority);
    let nodes = ["c1", "a1", "l1", "p1", "l2", "p2"];
    let rounds = number_from_environment("PAXOS_TEST_HISTORIES", 1);
    let mut record = Clients::record(&cluster, &nodes, |clients| {
        (0..rounds).for_each(|_| kill_and_freeze_each_role(&cluster, clients));
    });
    let events = &mut record.events;
    let unknown = events.iter().filter(|event| event.ended.is_none()).count();
    println!(
        "history: {} operations on {} keys, {unknown} of them with unknown outcome; {} refused",
        events.len(),
        linearizable::by_key(events).len(),
        record.refused
    );
    assert_eq!(linearizable::non_linearizable_keys(events), Vec::<&str>::new());
    // The checker must reject the same history with one stale read injected.
    let falsified_key = linearizable::plant_stale_read(events).expect("values were read twice");
    assert_eq!(linearizable::non_linearizable_keys(events), [falsified_key]);
}

fn kill_and_freeze_each_role(cluster: &Cluster, clients: &Clients) {
    let wait_for_responses = || {
        let goal = clients.completed() + RESPONSES_PER_PHASE;
        poll_until("the clients get responses", || (clients.completed() >= goal).then_some(()));
    };
    for victim in ["leader", "l1", "a1", "l2"] {
        for signal in [Signal::KILL, Signal::STOP] {
            let victim = if victim == "leader" { cluster.leader() } else { victim };
            clients.next_keys();
            wait_for_responses();
            cluster.signal(victim, signal);
            wait_for_responses();
            if signal == Signal::KILL {
                cluster.wait_for_exit(victim);
                cluster.start_node(victim);
            } else {
                cluster.signal(victim, Signal::CONT);
            }
            // A node is most likely to serve stale data while it recovers.
            wait_for_responses();
            wait_until_recovered(cluster, victim);
        }
    }
}

/// Waits until a node is healthy. On a busy machine, a node under load is right to report that it
/// lacks CPU time, so that report is accepted unless the run checks time limits.
fn wait_until_recovered(cluster: &Cluster, node: &str) {
    let mut last_reason = String::new();
    poll_until(&format!("{node} has recovered"), || {
        let status = cluster.status(node)?;
        let reason = status["why"].as_str().unwrap_or_default();
        if reason != last_reason {
            println!("{node}: {reason}");
            reason.clone_into(&mut last_reason);
        }
        let lacks_cpu = status["health"] == "degraded" && reason.contains("short of CPU time");
        let is_excused = lacks_cpu && !time_limits::are_checked();
        (status["health"] == "healthy" || is_excused).then_some(())
    });
}
