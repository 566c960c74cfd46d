//! Injects leader failures while clients write, and measures how long writes pause.

use crate::workload::Workload;
use crate::{Cluster, NODES, poll_until};
use rustix::process::Signal;
use std::fs;
use std::time::{Duration, Instant};

/// A sorted sample of durations, such as write pauses or request latencies.
#[derive(Debug, Default)]
pub struct Pauses(Vec<Duration>);

impl Pauses {
    /// Records a pause.
    pub fn add(&mut self, pause: Duration) {
        let index = self.0.partition_point(|other| *other <= pause);
        self.0.insert(index, pause);
    }

    /// Returns the median. For an even count, this is the larger of the two middle values.
    pub fn median(&self) -> Duration {
        self.percentile(50)
    }

    /// Returns the given percentile, or zero if there are no pauses.
    pub fn percentile(&self, percent: usize) -> Duration {
        self.0.get(self.0.len() * percent / 100).copied().unwrap_or_default()
    }

    /// Returns the longest pause, or zero if there are none.
    pub fn longest(&self) -> Duration {
        self.0.last().copied().unwrap_or_default()
    }

    /// Formats a one-line summary that starts with the label `what`.
    pub fn line(&self, what: &str) -> String {
        format!(
            "{what}, {} times: median {:.1} ms, p95 {:.1} ms, longest {:.1} ms",
            self.0.len(),
            self.median().as_secs_f64() * 1e3,
            self.percentile(95).as_secs_f64() * 1e3,
            self.longest().as_secs_f64() * 1e3
        )
    }
}

/// Kills the leader and returns the time until the next acknowledged write. Before returning,
/// restarts the node and waits until the cluster is healthy.
#[track_caller]
pub fn kill_leader(cluster: &Cluster, workload: &Workload) -> Duration {
    let leader = cluster.leader();
    let killed = Instant::now();
    cluster.signal(leader, Signal::KILL);
    let pause = workload.next_acknowledged(killed);
    poll_until("the killed leader has exited", || cluster.pid(leader).is_none().then_some(()));
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    pause
}

/// Stops the leader with SIGTERM, checks that it handed over leadership, and returns the longest
/// gap between acknowledgements. Before returning, restarts the node and waits until the cluster is
/// healthy.
#[track_caller]
pub fn stop_leader(cluster: &Cluster, workload: &Workload) -> Duration {
    let leader = cluster.leader();
    let begun = Instant::now();
    cluster.signal(leader, Signal::TERM);
    cluster.wait_for_exit(leader);
    // Wait for the end of the current gap, so that it is measured too.
    workload.next_acknowledged(Instant::now());
    let gap = workload.longest_gap(begun, Instant::now());
    let log = fs::read_to_string(cluster.directory(leader).join("paxos.log"))
        .expect("the node has a log");
    assert!(
        log.contains("leadership handed over"),
        "{leader} stopped without handing over leadership"
    );
    cluster.deploy().expect(0);
    cluster.wait_healthy();
    gap
}

/// Suspends the leader with SIGSTOP and returns the time until the next acknowledged write. The
/// node then resumes as a follower.
#[track_caller]
pub fn freeze_leader(cluster: &Cluster, workload: &Workload) -> Duration {
    let leader = cluster.leader();
    let frozen = Instant::now();
    cluster.signal(leader, Signal::STOP);
    let pause = workload.next_acknowledged(frozen);
    cluster.signal(leader, Signal::CONT);
    cluster.wait_healthy();
    pause
}

/// Transfers leadership to another node and returns the longest gap between acknowledgements.
#[track_caller]
pub fn transfer(cluster: &Cluster, workload: &Workload) -> Duration {
    let leader = cluster.leader();
    let index = NODES.iter().position(|node| *node == leader).expect("the leader is in NODES");
    let (next, third) = (NODES[(index + 1) % NODES.len()], NODES[(index + 2) % NODES.len()]);
    let begun = Instant::now();
    // Send the request through the third node, which is neither the old nor the new leader.
    cluster.ssh(third, &format!("paxos leader transfer {next}")).expect(0);
    assert_eq!(cluster.leader(), next);
    // Wait for the end of the current gap, so that it is measured too.
    workload.next_acknowledged(Instant::now());
    workload.longest_gap(begun, Instant::now())
}
