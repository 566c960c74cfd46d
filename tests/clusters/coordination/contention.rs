//! Eight clients compete for one lock while nodes fail. `PAXOS_LOCK_SECONDS` sets the duration.

use super::{Running, sh, shell};
use crate::{number_from_environment, permit};
use rustix::process::Signal;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use support::random::Random;
use support::{COMMAND_TIMEOUT, Cluster, pause, poll_until, poll_within, run};

const CONTENDERS: usize = 8;

/// The command that runs under the lock. To detect overlapping runs, it holds a kernel file lock
/// for as long as any of its processes lives. It ignores SIGTERM, and one run in four takes longer
/// than the TTL.
const JOB: &str = r#"trap '' TERM
exec 9>>tokens
flock -n 9 || echo overlap >&9
echo "$PAXOS_LOCK_TOKEN" >&9
if [ $((PAXOS_LOCK_TOKEN / 3 % 4)) = 0 ]; then sleep 4; else sleep 0.1; fi
"#;

fn rest(length: Duration) {
    let end = Instant::now() + length;
    while Instant::now() < end {
        pause();
    }
}

fn fault(cluster: &Cluster, kind: u64, random: &mut Random) {
    let node = if kind < 2 { cluster.leader() } else { cluster.nodes[random.below(3) as usize] };
    match kind {
        0 => {
            cluster.kill(node);
            cluster.start_node(node);
        }
        // Contenders that know only this node are cut off for longer than their TTL.
        1 | 2 => {
            cluster.signal(node, Signal::STOP);
            rest(Duration::from_secs(4));
            cluster.signal(node, Signal::CONT);
        }
        _ => {
            cluster.nodes.iter().for_each(|node| cluster.kill(node));
            rest(Duration::from_millis(random.below(4_000)));
            cluster.nodes.iter().for_each(|node| cluster.start_node(node));
        }
    }
    cluster.wait_healthy();
    rest(Duration::from_millis(random.below(2_000)));
}

/// Stops the contenders, also when the test fails.
struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "long, so .ci/run runs it; see the other tests of locks"]
fn no_two_commands_overlap_and_no_token_falls() {
    let _permit = permit::ordinary();
    let length = Duration::from_secs(number_from_environment("PAXOS_LOCK_SECONDS", 20).into());
    let (cluster, is_over) = (&Cluster::start(), &AtomicBool::new(false));
    std::fs::write(cluster.path("job"), JOB).unwrap();
    let (mut faults, mut random, end) = (0, Random::new(1), Instant::now() + length);
    let succeeded = &AtomicUsize::new(0);
    let exits: Vec<i32> = std::thread::scope(|scope| {
        let contend = |number: usize| {
            let to = ["node1", "node2", "node3", "any"][number % 4];
            let script = format!("paxos --to {to} lock m --ttl 3s --wait 10s -- sh job");
            let once = move || {
                let exit = run(&mut shell(cluster, &script), b"").code();
                succeeded.fetch_add((exit == 0).into(), Ordering::Relaxed);
                exit
            };
            scope.spawn(move || {
                let exits = std::iter::repeat_with(once);
                exits.take_while(|_| !is_over.load(Ordering::Relaxed)).collect::<Vec<_>>()
            })
        };
        let (contenders, ends) = ((0..CONTENDERS).map(contend).collect::<Vec<_>>(), Ends(is_over));
        while faults < 4 || Instant::now() < end {
            fault(cluster, faults % 4, &mut random);
            faults += 1;
        }
        // The faults run on a fixed schedule, so possibly no command had time to finish.
        let during_faults = succeeded.load(Ordering::Relaxed);
        println!("{during_faults} commands succeeded during the faults");
        poll_within(COMMAND_TIMEOUT, "a command succeeds after the faults", || {
            (succeeded.load(Ordering::Relaxed) > during_faults).then_some(())
        });
        drop(ends);
        contenders.into_iter().flat_map(|contender| contender.join().unwrap()).collect()
    });
    let noted = std::fs::read_to_string(cluster.path("tokens")).unwrap();
    assert!(!noted.contains("overlap"), "two commands ran at once: {noted}");
    let tokens: Vec<u64> = noted.lines().map(|line| line.parse().unwrap()).collect();
    assert!(tokens.is_sorted_by(|before, after| before < after), "a token fell: {tokens:?}");
    let count = |exit| exits.iter().filter(|other| **other == exit).count();
    println!("{} commands, {} of them stopped, {faults} faults", tokens.len(), count(75));
    assert!(exits.iter().all(|exit| [0, 3, 69, 74, 75].contains(exit)), "{exits:?}");
}

/// The simulator has a similar test, which kills the leader to cause each change.
#[test]
#[ignore = "not in CI: it only measures time, for half a minute; scripts/locks runs it"]
fn a_lease_of_twenty_seconds_ends_in_time_through_ten_changes_of_leader() {
    let cluster = Cluster::start();
    let watch = Running::sh(&cluster, "paxos watch k --progress");
    watch.line();
    let sent = Instant::now();
    sh(&cluster, "paxos put k v --ttl 20s").expect(0);
    for _ in 0..10 {
        let leader = cluster.leader();
        cluster.kill(leader);
        cluster.leader();
        cluster.start_node(leader);
        cluster.wait_healthy();
    }
    let changed = sent.elapsed();
    poll_until("the key has ended", || watch.line().starts_with("delete").then_some(()));
    let lived = sent.elapsed();
    println!("ten leaders were killed in {changed:.1?}, and the lease lived {lived:.1?}");
    assert!(changed.as_secs() < 20 && (20..24).contains(&lived.as_secs()));
}
