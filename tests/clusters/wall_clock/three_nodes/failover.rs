//! Tests that no write is lost, and that writes pause only briefly, when the leader is killed,
//! frozen or stopped, or transfers its leadership.
//!
//! `PAXOS_TEST_KILLS` sets how often the leader is killed (3 by default).

use crate::{number_from_environment, permit};
use std::time::{Duration, Instant};
use support::failover::{self, Pauses};
use support::workload::{self, Workload};
use support::{Cluster, poll_until, time_limits};

/// The longest write pause that a leader change may cause on a busy machine. The benchmark reports
/// against the real targets, which are a tenth of this.
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[test]
fn writes_survive_every_kind_of_leader_change() {
    let _permit = permit::timed();
    let cluster = Cluster::start();
    let writers = Workload::start(&cluster);
    writers.next_acknowledged(Instant::now());
    let kill_count = number_from_environment("PAXOS_TEST_KILLS", 3);
    // Injects a fault repeatedly, and returns its label and the longest write pause.
    let repeat = |label: &'static str, times: u32, fault: fn(&Cluster, &Workload) -> Duration| {
        let mut pauses = Pauses::default();
        (0..times).for_each(|_| pauses.add(fault(&cluster, &writers)));
        println!("{}", pauses.line(label));
        (label, pauses.longest())
    };
    let longest_pauses = [
        repeat("leader killed", kill_count, failover::kill_leader),
        repeat("leader frozen", 1, failover::freeze_leader),
        repeat("leader stopped", 1, failover::stop_leader),
        repeat("leadership transferred", 3, failover::transfer),
    ];
    poll_until("a hundred writes per kill have succeeded", || {
        let (applied, _, _) = workload::count(&writers.ended());
        (applied > 100 * kill_count as usize).then_some(())
    });
    let history = writers.finish();
    let (applied, unknown, not_applied) = workload::count(&history);
    println!("writes: {applied} applied, {unknown} unknown, {not_applied} not applied");
    workload::check(&cluster, &history);
    for (label, pause) in longest_pauses {
        time_limits::check(label, pause, PAUSE_MAX);
    }
}
