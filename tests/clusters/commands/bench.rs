//! Tests `paxos-ctl bench` on a real cluster: it reports latencies, deletes its keys, and prints
//! partial results after Ctrl-C.

use crate::{exit, permit};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::Read;
use std::process::Stdio;
use std::time::{Duration, Instant};
use support::{ChildGuard, Cluster, poll_until, time_limits};

/// Counts the keys under the prefix that the benchmark writes to.
fn count_keys(cluster: &Cluster) -> usize {
    let listed = cluster.ssh("node1", "paxos list _bench/ --keys-only -o json").expect(0).json();
    listed["items"].as_array().unwrap().len()
}

/// Returns how many requests of this kind got a response.
fn responses(report: &Value, kind: &str) -> u64 {
    let requests = report["requests"].as_array().into_iter().flatten();
    let of_kind = requests.filter(|requests| requests["kind"] == kind);
    of_kind.filter_map(|requests| requests["answered"].as_u64()).sum()
}

#[test]
fn a_benchmark_reports_its_results_and_leaves_no_keys() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let args = ["bench", "--duration", "1s", "--clients", "4", "--keys", "50"];
    a_benchmark_needs_confirmation_and_then_reports_latencies(&cluster, &args);
    a_fixed_rate_limits_the_requests(&cluster, &args);
    clean_deletes_the_keys_of_a_killed_benchmark(&cluster);
}

fn a_benchmark_needs_confirmation_and_then_reports_latencies(cluster: &Cluster, args: &[&str]) {
    // Without `--yes`, the command only describes the load that it would cause.
    let prompt = cluster.ctl(args).expect(exit::USAGE).output();
    assert!(prompt.contains("as many requests as possible to cluster probe for 1s"), "{prompt}");
    assert_eq!(count_keys(cluster), 0, "nothing is written before it is confirmed");

    let report = cluster.ctl(&[args, &["--yes", "-o", "json"]].concat()).expect(0).json();
    assert!(responses(&report, "put") > 0 && responses(&report, "get") > 0, "{report}");
    assert_eq!((&report["ok"], &report["measured_seconds"]), (&true.into(), &1.0.into()));
    let failed = report["requests"].as_array().unwrap().iter();
    let failed = failed.filter(|requests| requests["failed"] != Value::Array(Vec::new()));
    assert_eq!((failed.count(), count_keys(cluster)), (0, 0), "{report}");
}

fn a_fixed_rate_limits_the_requests(cluster: &Cluster, args: &[&str]) {
    // At this rate, 100 requests are due in the measured second. The warm-up is not counted.
    let fixed_rate = ["--rate", "100", "--puts", "100", "--yes", "-o", "json", "node2"];
    let report = cluster.ctl(&[args, &fixed_rate].concat()).expect(0).json();
    let minimum = if time_limits::are_checked() { 95 } else { 1 };
    assert!((minimum..=100).contains(&responses(&report, "put")), "{report}");
    assert_eq!((responses(&report, "get"), &report["nodes"][0]), (0, &"node2".into()));
}

fn clean_deletes_the_keys_of_a_killed_benchmark(cluster: &Cluster) {
    cluster.ssh("node1", "paxos put _bench/killed/1 x").expect(0);
    let cleaned = cluster.ctl(&["bench", "--clean"]).expect(0).output();
    assert!(cleaned.contains("deleted 1 keys"), "{cleaned}");
    assert_eq!(count_keys(cluster), 0);
}

#[test]
fn an_interrupted_benchmark_reports_partial_results() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let args = ["bench", "--duration", "10m", "--keys", "20", "--yes", "-o", "json"];
    let mut command = cluster.ctl_command(&args);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = ChildGuard(command.spawn().expect("the program is built"));
    let pid = i32::try_from(child.0.id()).ok().and_then(Pid::from_raw).unwrap();
    // Each key is written once during the setup, so a second version shows that the load is
    // running.
    poll_until("the load has begun", || {
        let listed = cluster.ssh("node1", "paxos list _bench/ -o json").json();
        let items = listed["items"].as_array()?;
        items.iter().any(|item| item["version"].as_u64() > Some(1)).then_some(())
    });
    // Requests in the first half second are warm-up and are not counted.
    let begun = Instant::now();
    poll_until("the warm-up is over", || (begun.elapsed() > Duration::from_secs(2)).then_some(()));
    kill_process(pid, Signal::INT).unwrap();
    let mut output = String::new();
    let mut stdout = child.0.stdout.take().unwrap();
    stdout.read_to_string(&mut output).expect("JSON is text");
    let exit_code = child.0.wait().unwrap().code();
    let report: Value = serde_json::from_str(output.lines().last().unwrap()).unwrap();
    assert_eq!(
        (exit_code, &report["interrupted"]),
        (Some(exit::INTERRUPTED), &true.into()),
        "{output}"
    );
    assert!(report["measured_seconds"].as_f64() < Some(600.0), "{report}");
    assert_eq!(count_keys(&cluster), 0, "{report}");
}
