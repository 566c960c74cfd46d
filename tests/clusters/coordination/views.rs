//! Tests views. A *view* is a local copy of some keys that the client keeps up to date. The Rust
//! client offers `Client::view`. On the command line, `paxos watch KEY -- COMMAND` runs the command
//! with the current value on its standard input, and again after each change.

use super::{Background, one_node, sh};
use crate::{exit, permit};
use paxos_ssh_client::blocking::Client;
use paxos_ssh_client::{Op, Txn};
use paxos_ssh_interface::recipes::transfer::{EXPORT_BEGIN, EXPORT_END};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use std::fs;
use std::time::Instant;
use support::{Cluster, poll_until};

fn start_node_and_client() -> (Cluster, Client) {
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    (cluster, client)
}

/// Builds a transaction that sets the keys `c/PART/KEY` to `value`, with 100 keys in each part.
fn set_all(parts: usize, value: &str) -> Txn {
    let puts = |part| (0..100).map(|key| Op::put(format!("c/{part}/{key}"), value)).collect();
    Txn::of((0..parts).map(|part| Op::Txn(Txn::of(puts(part)))).collect())
}

#[test]
fn a_view_shows_whole_revisions_and_reports_when_it_is_loaded_or_cut_off() {
    let _permit = permit::ordinary();
    let (cluster, client) = start_node_and_client();
    let mut view = client.view("c/");
    assert!(!view.is_loaded());
    view.changed().unwrap();
    assert!(view.is_loaded() && view.items().is_empty());
    // This transaction produces more events than fit in one page.
    let revision = client.txn(set_all(25, &"x".repeat(500))).unwrap().revision;
    view.changed().unwrap();
    assert_eq!((view.items().len(), view.revision()), (2500, Some(revision)));

    // During an outage, the view keeps its contents and reports that it is cut off.
    cluster.kill("node1");
    view.changed().unwrap();
    assert!(view.is_cut_off() && view.items().len() == 2500);
    cluster.start_node("node1");
    // This deletes 11 of the 25 parts. The compaction removes those events from the history.
    sh(&cluster, "paxos delete --prefix c/1 --timeout 60s").expect(0);
    client.compact(client.put("other", "").unwrap()).unwrap();
    view.changed().unwrap();
    assert_eq!((view.is_cut_off(), view.items().len()), (false, 1400));
}

#[test]
fn cancelling_waits_for_a_change_does_not_cut_a_view_off() {
    let _permit = permit::ordinary();
    let (cluster, _) = start_node_and_client();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut view = paxos_ssh_client::Client::open(cluster.ssh_config()).unwrap().view("c/");
        view.changed().await.unwrap();
        for _ in 0..10 {
            let tick = std::time::Duration::from_secs(1);
            assert!(tokio::time::timeout(tick, view.changed()).await.is_err());
        }
    });
}

#[test]
fn a_watch_command_gets_the_latest_value_and_is_repeated_until_it_succeeds() {
    let _permit = permit::ordinary();
    let (cluster, client) = start_node_and_client();
    // The command prints whether the key is absent, and its value. It then waits until the test
    // writes an exit code to the file `status`.
    let script = r#"echo "${PAXOS_WATCH_ABSENT-0} [$(cat)]"
        until [ -s status ]; do sleep 0.1; done; read s <status; rm status; exit $s"#;
    let mut watch =
        Background::sh(&cluster, &format!("paxos watch k --absent --limit 3 -- sh -c '{script}'"));
    let byte_counter = Background::sh(&cluster, "paxos watch k -- wc -c");
    let finish_run_with = |status: &str| fs::write(cluster.path("status"), status).unwrap();
    assert_eq!(watch.next_line(), "1 []");
    // The value must reach the command as data. If a shell evaluated it, the file `run` would
    // exist.
    client.put("k", "$(touch run)").unwrap();
    assert_eq!(byte_counter.next_line(), "12");
    // The first run succeeds, so the second gets the new value. The second fails, so it is
    // repeated.
    for status in ["0", "1"] {
        finish_run_with(status);
        assert_eq!(watch.next_line(), "0 [$(touch run)]");
    }
    client.put("k", "").unwrap();
    finish_run_with("0");
    assert_eq!(watch.next_line(), "0 []");
    finish_run_with("0");
    assert_eq!(watch.wait_for_exit(), Some(0));

    sh(&cluster, "paxos watch k -- no-such-program").expect(exit::COMMAND_NOT_FOUND);
    invalid_watch_commands_are_rejected(&cluster);
    assert!(!cluster.path("run").exists());
}

fn invalid_watch_commands_are_rejected(cluster: &Cluster) {
    // A command must follow `--`, and cannot run on a node over plain `ssh`.
    for invalid in
        ["k touch run", "-- k touch run", "k -- ''", "k --absent", "k --prev -- touch run"]
    {
        sh(cluster, &format!("paxos watch {invalid}")).expect(exit::USAGE);
    }
    cluster.ssh("node1", "paxos watch k -- true").expect(exit::USAGE);
}

/// A watch command copies 1,500 keys to a file, while transactions set all of them to a new value
/// and faults occur. Set `PAXOS_TEST_ROUNDS` for a longer run.
#[test]
fn a_watch_command_never_sees_part_of_a_transaction_and_catches_up_after_faults() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let client = Client::open(cluster.ssh_config()).unwrap();
    // The command replaces `file`, and keeps each version of it as `seenPID`.
    let start = || {
        Background::sh(
            &cluster,
            "paxos watch --prefix c/ -- sh -c 'cat >new$$; ln new$$ seen$$; mv new$$ file'",
        )
    };
    let (mut watch, mut random) = (start(), StdRng::seed_from_u64(1));
    let write = |round: u32| {
        poll_until("the transaction succeeds", || client.txn(set_all(15, &round.to_string())).ok())
            .revision
    };
    for round in 0..crate::number_from_environment("PAXOS_TEST_ROUNDS", 12) {
        write(round);
        (0..random.random_range(0..8)).for_each(|_| support::pause());
        let to_restart = match round % 4 {
            // Restart all nodes.
            0 => &cluster.nodes[..],
            // Restart one node.
            1 => &cluster.nodes[random.random_range(0..3)..][..1],
            // Restart the watch.
            2 => {
                watch = start();
                continue;
            }
            // Pause the watch, and compact the events that it misses.
            _ => {
                watch.signal(Signal::STOP);
                let [.., last] = [1000, 2000, 3000].map(|offset| write(round + offset));
                client.compact(last).unwrap();
                watch.signal(Signal::CONT);
                continue;
            }
        };
        to_restart.iter().for_each(|node| cluster.kill(node));
        to_restart.iter().for_each(|node| cluster.start_node(node));
    }
    poll_until("the file equals the store", || {
        let keys = fs::read(cluster.path("file")).ok()?;
        ([EXPORT_BEGIN, &keys[..], EXPORT_END].concat() == client.export("c/").ok()?).then_some(())
    });
    // In each version of the file, all 1,500 keys must have the same value.
    let values = r#"for f in seen*; do grep -o '"value":"[0-9]*' $f | uniq -c; done"#;
    let counts = sh(&cluster, values).stdout();
    assert!(
        counts.lines().count() > 1 && counts.lines().all(|line| line.trim().starts_with("1500 ")),
        "{counts}"
    );
}

#[test]
fn min_interval_limits_the_runs_of_a_watch_command_and_loses_no_change() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let client = Client::open(cluster.ssh_config()).unwrap();
    client.put("k", "first\n").unwrap();
    let started = Instant::now();
    // Each watch has a minimum interval, and a command that exits with the given code.
    let watches = [("1s", 0), ("1s", 1), ("1h", 0)].map(|(interval, exit_code)| {
        let line =
            format!("paxos watch k --min-interval {interval} -- sh -c 'cat; exit {exit_code}'");
        Background::sh(&cluster, &line)
    });
    watches.iter().for_each(|watch| assert_eq!(watch.next_line(), "first"));
    for value in 1..=200 {
        client.put("k", format!("{value}\n")).unwrap();
    }
    // The first two watches must reach the last value, with at most one run per second.
    for watch in &watches[..2] {
        let mut runs = 1;
        while watch.next_line() != "200" {
            runs += 1;
        }
        assert!(runs <= started.elapsed().as_secs(), "the changes caused {runs} runs");
    }
    for mut watch in watches {
        watch.signal(Signal::TERM);
        assert_eq!(watch.wait_for_exit(), Some(exit::TERMINATED));
    }
    sh(&cluster, "paxos watch k --min-interval 1s").expect(exit::USAGE);
}
