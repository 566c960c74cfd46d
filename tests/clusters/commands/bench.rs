//! Tests `paxos-ctl bench` on a real cluster: it reports latencies, deletes its keys, and prints
//! partial results after Ctrl-C.

use crate::permit;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::Read;
use std::process::Stdio;
use std::time::{Duration, Instant};
use support::time_limits;
use support::{ChildGuard, Cluster, poll_until};

/// How many keys there are under the bench's prefix.
fn keys(cluster: &Cluster) -> usize {
    let listed = cluster.ssh("node1", "paxos list _bench/ --keys-only -o json").expect(0).json();
    listed["items"].as_array().expect("a list").len()
}

/// Returns how many requests of this kind got a response.
fn answered(report: &Value, kind: &str) -> u64 {
    let requests = report["requests"].as_array().into_iter().flatten();
    let of_kind = requests.filter(|requests| requests["kind"] == kind);
    of_kind.filter_map(|requests| requests["answered"].as_u64()).sum()
}

#[test]
fn a_bench_reports_latencies_and_leaves_nothing() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let words = ["bench", "--duration", "1s", "--clients", "4", "--keys", "50"];
    let asked = cluster.ctl(&words).expect(64).output();
    assert!(asked.contains("as many requests as possible to cluster probe for 1s"), "{asked}");
    assert_eq!(keys(&cluster), 0, "nothing is written before it is confirmed");

    let report = cluster.ctl(&[&words[..], &["--yes", "-o", "json"]].concat()).expect(0).json();
    assert!(answered(&report, "put") > 0 && answered(&report, "get") > 0, "{report}");
    assert_eq!((&report["ok"], &report["measured_seconds"]), (&true.into(), &1.0.into()));
    let failed = report["requests"].as_array().expect("a list").iter();
    let failed = failed.filter(|requests| requests["failed"] != Value::Array(Vec::new()));
    assert_eq!((failed.count(), keys(&cluster)), (0, 0), "{report}");

    // At this rate, 100 requests are due in the measured second. The warm-up is not counted.
    let open = ["--rate", "100", "--puts", "100", "--yes", "-o", "json", "node2"];
    let report = cluster.ctl(&[&words[..], &open].concat()).expect(0).json();
    let least = if time_limits::are_checked() { 95 } else { 1 };
    assert!((least..=100).contains(&answered(&report, "put")), "{report}");
    assert_eq!((answered(&report, "get"), &report["nodes"][0]), (0, &"node2".into()));

    cluster.ssh("node1", "paxos put _bench/killed/1 x").expect(0);
    let cleaned = cluster.ctl(&["bench", "--clean"]).expect(0).output();
    assert!(cleaned.contains("deleted 1 keys"), "{cleaned}");
    assert_eq!(keys(&cluster), 0);
}

#[test]
fn an_interrupted_bench_reports_what_it_has() {
    let _permit = permit::ordinary();
    let cluster = Cluster::start();
    let words = ["bench", "--duration", "10m", "--keys", "20", "--yes", "-o", "json"];
    let mut command = cluster.ctl_command(&words);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = ChildGuard(command.spawn().expect("the program is built"));
    let pid = i32::try_from(child.0.id()).ok().and_then(Pid::from_raw).expect("a pid");
    // Each key is written once before the load.
    poll_until("requests are sent", || {
        let listed = cluster.ssh("node1", "paxos list _bench/ -o json").json();
        let items = listed["items"].as_array()?;
        items.iter().any(|item| item["version"].as_u64() > Some(1)).then_some(())
    });
    // Requests in the first half second are warm-up and are not counted.
    let begun = Instant::now();
    poll_until("requests are counted", || (begun.elapsed() > Duration::from_secs(2)).then_some(()));
    kill_process(pid, Signal::INT).expect("it runs for ten minutes");
    let mut said = String::new();
    let mut stdout = child.0.stdout.take().expect("it was piped");
    stdout.read_to_string(&mut said).expect("JSON is text");
    let exit = child.0.wait().expect("it is our child").code();
    let report: Value = serde_json::from_str(said.lines().last().expect("a report")).unwrap();
    assert_eq!((exit, &report["interrupted"]), (Some(130), &true.into()), "{said}");
    assert!(report["measured_seconds"].as_f64() < Some(600.0), "{report}");
    assert_eq!(keys(&cluster), 0, "{report}");
}
