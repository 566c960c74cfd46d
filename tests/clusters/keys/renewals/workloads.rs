//! The same workload for each kind of client. It takes the lock `locks/NAME`, watches `NAME/`, and
//! writes `NAME/key` until it is stopped or a write fails. The final write has the value `last`.

use crate::coordination::{Background, sh, shell};
use paxos_ssh_client::{Client, KeyRange, LockOptions, WatchOptions};
use serde::Deserialize;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use support::{Cluster, WAIT_TIMEOUT, poll_until, poll_within};

const WRITE_PAUSE: Duration = Duration::from_millis(50);

/// What a client has observed.
#[derive(Debug, Default, Deserialize)]
pub struct Report {
    /// The revisions of the acknowledged writes.
    pub written: Vec<u64>,
    /// The revisions of the watch's events.
    pub seen: Vec<u64>,
    /// Each error starts with `request:`, `watch:` or `lock:`.
    pub errors: Vec<String>,
}

impl Report {
    /// Returns what the client has lost.
    pub fn losses(&self) -> Vec<String> {
        let mut losses = self.errors.clone();
        if self.seen != self.written {
            losses.push(format!("events: {} for {} writes", self.seen.len(), self.written.len()));
        }
        losses
    }
}

fn wait_for_stop(stop: &AtomicBool) {
    let is_set = || stop.load(Ordering::Relaxed).then_some(());
    poll_within(Duration::from_secs(3600), "the workload is stopped", is_set);
}

/// Runs the workload with the Rust client.
pub fn rust(client: &Client, name: &str, stop: &AtomicBool) -> Report {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let lock = client.lock(format!("locks/{name}"), LockOptions::default()).await.unwrap();
        let keys = KeyRange::prefix(format!("{name}/"));
        let mut watch = client.watch(keys, WatchOptions::default()).await.unwrap();
        let watching = tokio::spawn(async move {
            let mut seen = Vec::new();
            loop {
                match watch.next().await.expect("a watch only ends with an error") {
                    Err(error) => return (seen, Some(format!("watch: {error}"))),
                    Ok(event) => {
                        seen.push(event.revision);
                        if event.item.is_some_and(|item| item.value == "last") {
                            return (seen, None);
                        }
                    }
                }
            }
        });
        let mut report = Report::default();
        loop {
            let is_last = stop.load(Ordering::Relaxed);
            if report.errors.is_empty() {
                let value = if is_last { "last" } else { "next" };
                match client.put(format!("{name}/key"), value).await {
                    Ok(revision) => report.written.push(revision),
                    Err(error) => report.errors.push(format!("request: {error}")),
                }
            }
            if is_last {
                break;
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
        // A watch that misses the last event leaves `seen` empty.
        if let Ok(watched) = tokio::time::timeout(WAIT_TIMEOUT, watching).await {
            let (seen, error) = watched.unwrap();
            report.seen = seen;
            report.errors.extend(error);
        }
        if lock.is_lost() {
            report.errors.push("lock: lost".to_owned());
        }
        report
    })
}

/// Runs the workload with the Python client. `route` is `ssh` or `socket`.
pub fn python(route: &str, path: &Path, name: &str, stop: &AtomicBool) -> Report {
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", project.join("python")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.env_remove("SSH_AUTH_SOCK");
    command.arg(project.join("tests/clusters/keys/renewals/workload.py"));
    let mut script = Background::start(command.args([name, route]).arg(path));
    wait_for_stop(stop);
    drop(script.process.0.stdin.take());
    serde_json::from_str(&script.next_line()).unwrap()
}

/// Runs the workload with the commands `paxos -F CONFIG lock`, `watch` and `put`.
pub fn commands(cluster: &Cluster, config: &Path, name: &str, stop: &AtomicBool) -> Report {
    let paxos = format!("exec paxos -F {}", config.display());
    let start = |args: String| Background::start(&mut shell(cluster, &format!("{paxos} {args}")));
    let has_exited = |command: &mut Background| command.process.0.try_wait().unwrap().is_some();
    let mut lock = start(format!("lock locks/{name} -- sh -c 'echo held; exec cat'"));
    assert_eq!(lock.next_line(), "held");
    let mut watch = start(format!("watch --prefix {name}/ --from-revision 1 -o json >events"));
    let revision = |json: &Value| json["revision"].as_u64().unwrap();
    let mut report = Report::default();
    loop {
        let is_last = stop.load(Ordering::Relaxed);
        let value = if is_last { "last" } else { "next" };
        let put = sh(cluster, &format!("sleep 0.3; {paxos} put {name}/key {value} -o json"));
        if put.code() != 0 {
            report.errors.push(format!("request: {}", put.output()));
            break;
        }
        report.written.push(revision(&put.json()));
        if is_last {
            break;
        }
    }
    wait_for_stop(stop);
    let events = poll_until("the watch has printed the last event, or has exited", || {
        let has_exited = has_exited(&mut watch);
        let events = fs::read_to_string(cluster.path("events")).unwrap();
        (has_exited || (events.contains("\"last\"") && events.ends_with('\n'))).then_some(events)
    });
    let events = events.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    report.seen = events.filter(|event| event["type"] == "put").map(|it| revision(&it)).collect();
    for (command, error) in [(&mut watch, "watch: exited"), (&mut lock, "lock: exited")] {
        if has_exited(command) {
            report.errors.push(error.to_owned());
        }
    }
    report
}
