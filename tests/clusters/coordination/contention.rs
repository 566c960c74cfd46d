//! Long tests of locks and leases while nodes fail. `scripts/locks` runs both.
//!
//! In the first, eight clients compete for one lock for `PAXOS_LOCK_SECONDS` seconds. In the
//! second, a lease must expire on time although the leader keeps changing.

use super::{Background, sh};
use crate::{exit, number_from_environment, permit};
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use support::random::Random;
use support::{COMMAND_TIMEOUT, Cluster, pause, poll_until, poll_within};

const CONTENDERS: usize = 8;

/// The command that runs under the lock. It appends its fencing token to the file `tokens`. To
/// detect overlapping runs, it holds a kernel file lock for as long as any of its processes lives.
/// It ignores SIGTERM, and one run in four takes longer than the TTL.
const JOB: &str = r#"trap '' TERM
exec 9>>tokens
flock -n 9 || echo overlap >&9
echo "$PAXOS_LOCK_TOKEN" >&9
if [ $((PAXOS_LOCK_TOKEN / 3 % 4)) = 0 ]; then sleep 4; else sleep 0.1; fi
"#;

fn wait_for(duration: Duration) {
    let end = Instant::now() + duration;
    while Instant::now() < end {
        pause();
    }
}

#[derive(Clone, Copy)]
enum Fault {
    RestartLeader,
    PauseLeader,
    PauseRandomNode,
    RestartAll,
}

/// The faults, in the order in which they are repeated.
const FAULTS: [Fault; 4] =
    [Fault::RestartLeader, Fault::PauseLeader, Fault::PauseRandomNode, Fault::RestartAll];

/// Injects a fault, waits until the cluster has recovered, and lets it run for up to two seconds.
fn inject(cluster: &Cluster, fault: Fault, random: &mut Random) {
    let node = match fault {
        Fault::RestartLeader | Fault::PauseLeader => cluster.leader(),
        _ => cluster.nodes[random.below(3) as usize],
    };
    match fault {
        Fault::RestartLeader => {
            cluster.kill(node);
            cluster.start_node(node);
        }
        // Contenders that know only this node are cut off for longer than their TTL.
        Fault::PauseLeader | Fault::PauseRandomNode => {
            cluster.signal(node, Signal::STOP);
            wait_for(Duration::from_secs(4));
            cluster.signal(node, Signal::CONT);
        }
        Fault::RestartAll => {
            cluster.nodes.iter().for_each(|node| cluster.kill(node));
            wait_for(Duration::from_millis(random.below(4_000)));
            cluster.nodes.iter().for_each(|node| cluster.start_node(node));
        }
    }
    cluster.wait_healthy();
    wait_for(Duration::from_millis(random.below(2_000)));
}

/// Sets the flag that stops the contenders when it is dropped, even if the test panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of locks"]
fn commands_never_overlap_and_fencing_tokens_increase() {
    let _permit = permit::ordinary();
    let duration = Duration::from_secs(number_from_environment("PAXOS_LOCK_SECONDS", 20).into());
    let (cluster, should_stop) = (&Cluster::start(), &AtomicBool::new(false));
    std::fs::write(cluster.path("job"), JOB).unwrap();
    let (mut faults, mut random, end) = (0, Random::new(1), Instant::now() + duration);
    let succeeded = &AtomicUsize::new(0);
    let exit_codes: Vec<i32> = std::thread::scope(|scope| {
        // Starts a thread that runs the job under the lock again and again, and returns the exit
        // codes.
        let contend = |number: usize| {
            let to = ["node1", "node2", "node3", "any"][number % 4];
            let script = format!("paxos --to {to} lock m --ttl 3s --wait 10s -- sh job");
            let run_once = move || {
                let code = sh(cluster, &script).code();
                succeeded.fetch_add((code == 0).into(), Ordering::Relaxed);
                code
            };
            scope.spawn(move || {
                let exit_codes = std::iter::repeat_with(run_once);
                exit_codes.take_while(|_| !should_stop.load(Ordering::Relaxed)).collect::<Vec<_>>()
            })
        };
        let contenders: Vec<_> = (0..CONTENDERS).map(contend).collect();
        let stop = StopOnDrop(should_stop);
        while faults < FAULTS.len() || Instant::now() < end {
            inject(cluster, FAULTS[faults % FAULTS.len()], &mut random);
            faults += 1;
        }
        // The faults run on a fixed schedule, so possibly no command had time to finish.
        let during_faults = succeeded.load(Ordering::Relaxed);
        println!("{during_faults} commands succeeded during the faults");
        poll_within(COMMAND_TIMEOUT, "a command succeeds after the faults", || {
            (succeeded.load(Ordering::Relaxed) > during_faults).then_some(())
        });
        drop(stop);
        contenders.into_iter().flat_map(|contender| contender.join().unwrap()).collect()
    });
    let recorded = std::fs::read_to_string(cluster.path("tokens")).unwrap();
    assert!(!recorded.contains("overlap"), "two commands ran at once: {recorded}");
    let tokens: Vec<u64> = recorded.lines().map(|line| line.parse().unwrap()).collect();
    assert!(
        tokens.is_sorted_by(|before, after| before < after),
        "a token did not increase: {tokens:?}"
    );
    let stopped = exit_codes.iter().filter(|code| **code == exit::LOCK_LOST).count();
    println!("{} commands, {stopped} of them stopped, {faults} faults", tokens.len());
    let allowed = [0, exit::NOT_ACQUIRED, exit::NO_QUORUM, exit::UNKNOWN_OUTCOME, exit::LOCK_LOST];
    assert!(exit_codes.iter().all(|code| allowed.contains(code)), "{exit_codes:?}");
}

/// A new leader must not restart the TTL of a lease. The simulator has a similar test.
#[test]
#[ignore = "not in CI: it only measures time, for half a minute; scripts/locks runs it"]
fn a_lease_expires_on_time_despite_ten_leader_changes() {
    let cluster = Cluster::start();
    let watch = Background::sh(&cluster, "paxos watch k --progress");
    watch.next_line();
    let sent = Instant::now();
    sh(&cluster, "paxos put k v --ttl 20s").expect(0);
    for _ in 0..10 {
        let leader = cluster.leader();
        cluster.kill(leader);
        cluster.leader();
        cluster.start_node(leader);
        cluster.wait_healthy();
    }
    let failover_time = sent.elapsed();
    poll_until("the key has expired", || watch.next_line().starts_with("delete").then_some(()));
    let lifetime = sent.elapsed();
    println!("ten leaders were killed in {failover_time:.1?}, and the lease lived {lifetime:.1?}");
    assert!(failover_time.as_secs() < 20 && (20..24).contains(&lifetime.as_secs()));
}
