//! Runs the short version of `scripts/testbed`, which operates a cluster on seven simulated hosts,
//! each with its own sshd. Clients read and write throughout, and their history is checked. Another
//! test runs nodes as units of a real systemd on three hosts.
//!
//! The tests create namespaces and mounts, so they are skipped without root or kernel support. The
//! script itself runs the clients and the history check, which are ignored tests in this file, with
//! these variables:
//!
//! | variable | meaning |
//! |---|---|
//! | `PAXOS_TEST_RECORD` | the file in which clients record their history |
//! | `PAXOS_TEST_SSH_CONFIG` | the SSH configuration of the clients |
//! | `PAXOS_TEST_ENOUGH` | clients stop when this file exists |

mod busy_bastion;
mod clients;
mod record;
mod transports;

use self::clients::Clients;
use crate::{linearizable, permit};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use support::skip::skip;

/// The path of the systemd binary.
const SYSTEMD: &str = "/lib/systemd/systemd";

/// As many lines of a panic as the summary of `.ci/run` shows.
const PANIC_LINES: usize = 8;

/// Returns a message about the first of `tools` that is not installed.
fn not_installed(tools: &[&str]) -> Option<String> {
    let on_path = |tool: &str| {
        ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"]
            .iter()
            .any(|folder| Path::new(folder).join(tool).exists())
    };
    tools.iter().find(|tool| !on_path(tool)).map(|tool| format!("{tool} is not installed"))
}

/// Returns the reason why the test bed cannot run on this machine, if there is one.
fn missing() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("it needs root".to_owned());
    }
    if let Some(why) = not_installed(&["ip", "sshd", "sudo", "useradd", "ssh", "unshare"]) {
        return Some(why);
    }
    let script = "mount -t tmpfs probe /mnt && mkdir /mnt/upper /mnt/work /mnt/root && \
                  mount -t overlay probe /mnt/root \
                  -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work && \
                  ip link add probe type bridge";
    let namespaces = ["--mount", "--net", "--pid", "--fork"];
    (!kernel_does(&namespaces, script))
        .then(|| "the kernel makes no namespaces, overlays and bridges here".to_owned())
}

/// Returns the reason why the test bed's hosts cannot run systemd, if there is one.
fn systemd_missing() -> Option<String> {
    if !Path::new(SYSTEMD).exists() {
        return Some("systemd is not installed".to_owned());
    }
    let script = "mount -t cgroup2 probe /mnt && mkdir /mnt/paxos-probe && \
                  rmdir /mnt/paxos-probe && \
                  setpriv --bounding-set=-sys_time mount -t proc probe /mnt";
    let namespaces = ["--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork"];
    (!kernel_does(&namespaces, script))
        .then(|| "the kernel makes no control groups (version 2) here".to_owned())
}

fn kernel_does(namespaces: &[&str], script: &str) -> bool {
    let mut probe = Command::new("unshare");
    probe.args(namespaces).args(["sh", "-c", script]).stdout(Stdio::null()).stderr(Stdio::null());
    probe.status().is_ok_and(|status| status.success())
}

/// Runs `scripts/testbed` and returns its output. On failure, prints the whole output and panics
/// with the last lines, which give the cause.
fn testbed(words: &[&str]) -> String {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/testbed");
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" "$@" 2>&1"#]).arg(script);
    command.args(words).env("PAXOS_CTL", env!("CARGO_BIN_EXE_paxos-ctl")).stdin(Stdio::null());
    command.env("PAXOS_CLIENTS", std::env::current_exe().expect("this program has a path"));
    let output = command.output().expect("there is a shell");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    println!("{printed}");
    let lines: Vec<&str> = printed.lines().filter(|line| !line.is_empty()).collect();
    let last = lines[lines.len().saturating_sub(PANIC_LINES)..].join("\n");
    assert!(output.status.success(), "{last}");
    printed
}

/// Runs [`alone`](crate::alone), because its eight sshd, seven nodes and six clients keep two CPUs
/// busy, and each login has a deadline of 5 s.
#[test]
#[ignore = "long, so .ci/run runs it; see the test of shared connections"]
fn a_cluster_lives_on_hosts_over_their_own_sshd() {
    if let Some(why) = missing() {
        skip(&why);
        return;
    }
    let _permit = permit::exclusive();
    let stdout = testbed(&["slice"]);
    assert!(stdout.contains("first deploy of 7 hosts: "), "it printed no figures:\n{stdout}");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of units in tests/programs"]
fn a_node_is_a_unit_of_a_systemd_that_runs() {
    let service_missing = || not_installed(&["gunicorn", "curl"]);
    if let Some(why) = missing().or_else(systemd_missing).or_else(service_missing) {
        skip(&why);
        return;
    }
    let _permit = permit::ordinary();
    let stdout = testbed(&["systemd", "slice"]);
    assert!(stdout.contains("from a crash until it listens: "), "it printed no figures:\n{stdout}");
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of permissions"]
fn accounts_of_hosts_use_their_node_with_systemd_and_without() {
    if let Some(why) = missing().or_else(systemd_missing) {
        skip(&why);
        return;
    }
    let _permit = permit::ordinary();
    for words in [&["accounts"][..], &["systemd", "accounts"]] {
        assert!(testbed(words).contains("accounts: all held"));
    }
}

fn path(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set")).into()
}

#[test]
#[ignore = "run by scripts/testbed beside a cluster"]
fn clients_note_what_they_are_told() {
    let config = path("PAXOS_TEST_SSH_CONFIG");
    Clients::new(config, path("PAXOS_TEST_ENOUGH"), &path("PAXOS_TEST_RECORD")).run();
}

/// Checks that the history is linearizable, that every write was acknowledged, and that the checker
/// detects a deliberately falsified response.
#[test]
#[ignore = "run by scripts/testbed on what clients noted"]
fn what_clients_noted_is_true() {
    let text = std::fs::read_to_string(path("PAXOS_TEST_RECORD")).expect("there is a record");
    let lines = record::parse(&text);
    for line in lines.iter().filter(|line| line.ended.is_none()) {
        println!("never answered: {line:?}");
    }
    let summary = record::summary(&lines);
    let mut events = record::events(&lines);
    let unexplained = linearizable::unexplained(&events);
    for line in lines.iter().filter(|line| unexplained.contains(&line.key.as_str())) {
        println!("{}", serde_json::to_string(line).expect("it is plain data"));
    }
    assert!(unexplained.is_empty(), "nothing explains what was told of {unexplained:?}");
    assert_eq!(summary.failed, 0, "writes were not acknowledged");
    assert!(summary.acknowledged > 0 && summary.reads > 0, "nobody was told anything");
    let keys = linearizable::by_key(&events).len();
    let lie = linearizable::plant_stale_read(&mut events).expect("values were read twice");
    assert_eq!(linearizable::unexplained(&events), [lie], "a stale read that was planted");
    println!(
        "clients: {} writes acknowledged ({} of them asked again), {} failed; {} reads; {keys} \
         keys, all linearizable; longest pause {:.2} s ({}), of all together {:.2} s",
        summary.acknowledged,
        summary.again,
        summary.failed,
        summary.reads,
        summary.pause.0,
        summary.pause.1,
        summary.standstill
    );
}
