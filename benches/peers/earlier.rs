//! Compares all benchmarks with an earlier release, using the same clients. Ratios to etcd and
//! ZooKeeper vary between machines, so only this comparison reveals regressions.

use crate::measure::{FILLING, Row, To, connect, fill};
use crate::{LINES, WORKS, compare, coordination, etcd_api, our_row};
use paxos_ssh_interface::command::words::request::Consistency;
use std::path::Path;
use std::time::Duration;
use support::{Cluster, paxos_ctl};
use tokio::runtime::Runtime;

const COLUMN: &str = "earlier";

/// Runs `step` for both versions, alternating which goes first.
fn in_turns<T, F>(run: u64, [this, earlier]: [T; 2], step: impl Fn(T) -> F) -> [F; 2] {
    if run.is_multiple_of(2) {
        return [step(this), step(earlier)];
    }
    let earlier = step(earlier);
    [step(this), earlier]
}

fn keys(run: u64, programs: [&Path; 2], length: Duration) -> [[f64; LINES.len()]; 2] {
    let clusters = in_turns(run, programs, Cluster::start_with_program);
    let runtime = Runtime::new().expect("threads can be started");
    in_turns(run, clusters.each_ref(), |cluster| {
        let clients = connect(cluster, FILLING, To::All, Consistency::Linearizable);
        runtime.block_on(async { fill(clients.await).await });
    });
    let rows: [[Row; 2]; WORKS.len()] = WORKS.map(|work| {
        in_turns(run, clusters.each_ref(), |it| runtime.block_on(our_row(it, work, length)))
    });
    assert!(rows.iter().flatten().all(|row| row.failed == 0), "requests failed");
    [0, 1].map(|side| {
        LINES.map(|(_, work, (figure, _))| {
            let at = WORKS.iter().position(|known| *known == work).expect("it is measured");
            figure(&rows[at][side])
        })
    })
}

/// `earlier` is the `paxos-ctl` of 0.7.0 or later. The TLS row is omitted.
pub fn run(earlier: &Path, runs: u64, length: Duration, is_wanted: impl Fn(&str) -> bool) {
    let programs = [paxos_ctl(), earlier];
    if is_wanted("coordination") {
        let measure = |program| coordination::ours(&Cluster::start_with_program(program), length);
        compare(COLUMN, runs, coordination::ROWS, |run| in_turns(run, programs, measure));
    }
    if is_wanted("etcd") {
        let measure = |program| etcd_api::ours(&Cluster::start_with_program(program), None, length);
        compare(COLUMN, runs, etcd_api::ROWS, |run| in_turns(run, programs, measure));
    }
    if is_wanted("keys") {
        compare(COLUMN, runs, LINES.map(|(what, ..)| what), |run| keys(run, programs, length));
    }
}
