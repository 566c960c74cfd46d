//! Counts the instructions that local commands execute for each request.
//!
//! Their loops are in the controller's crate, which is less optimised than the others. Each command
//! runs twice, with few requests and with many. The difference excludes startup and login.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use support::{Cluster, run};

/// Runs a command with a small or a large load, and returns the number of requests that it made.
/// The `Command` already holds the program.
type Load = fn(&Cluster, Command, bool) -> u64;

/// The name of each row, the program that it measures, and its load.
pub const ROWS: [(&str, &str, Load); 2] =
    [("batch relay", "paxos", batch), ("bench client", "paxos-ctl", bench)];

/// Sends one line at a time, so that the count does not depend on how lines are combined.
fn batch(cluster: &Cluster, mut command: Command, is_large: bool) -> u64 {
    let requests = if is_large { 2100 } else { 100 };
    command.arg("-F").arg(cluster.ssh_config()).args(["--to", "node1", "batch"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
    let mut input = child.stdin.take().expect("it is piped");
    let mut responses = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    for _ in 0..requests {
        input.write_all(b"put relayed value\n").expect("the batch is running");
        let response = responses.next().and_then(Result::ok).expect("the batch responds");
        assert!(response.contains("\"ok\":true"), "{response}");
    }
    drop(input);
    assert!(child.wait().expect("it was started").success());
    requests
}

fn bench(cluster: &Cluster, mut command: Command, is_large: bool) -> u64 {
    let duration = if is_large { "6s" } else { "1s" };
    let flags = ["--clients", "1", "--keys", "1", "--duration", duration, "--yes", "-o", "json"];
    let bench = cluster.ctl_command(&[&["bench"], &flags[..]].concat());
    command.args(bench.get_args()).envs(bench.get_envs().filter_map(|(k, v)| Some((k, v?))));
    let report = run(&mut command, b"").expect(0).json();
    let kinds = report["requests"].as_array().expect("the report lists the kinds of request");
    kinds.iter().filter_map(|kind| kind["answered"].as_u64()).sum()
}
