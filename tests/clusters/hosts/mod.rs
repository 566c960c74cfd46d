//! Tests clusters on simulated hosts by running `scripts/testbed`. Each host has its own namespaces
//! and its own sshd, and in some tests its own systemd. These tests are skipped without root or
//! kernel support.
//!
//! While the script operates a cluster, clients read and write, and their history is checked
//! afterwards. The script starts both steps by running the last two tests of this file by name,
//! with these variables:
//!
//! | variable | meaning |
//! |---|---|
//! | `PAXOS_TEST_RECORD` | the file in which clients record their history |
//! | `PAXOS_TEST_SSH_CONFIG` | the SSH configuration of the clients |
//! | `PAXOS_TEST_ENOUGH` | clients stop when this file exists |

mod busy_bastion;
mod clients;
mod data_directories;
mod old_agents;
mod record;
mod transports;

use self::clients::Clients;
use crate::{linearizable, permit};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use support::skip::skip;

/// The path of the systemd binary.
const SYSTEMD: &str = "/lib/systemd/systemd";

/// The number of lines of a panic message that the summary of `.ci/run` shows.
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
fn testbed_unavailable() -> Option<String> {
    if !rustix::process::geteuid().is_root() {
        return Some("the test needs root".to_owned());
    }
    if let Some(reason) = not_installed(&["ip", "sshd", "sudo", "useradd", "ssh", "unshare"]) {
        return Some(reason);
    }
    let script = "mount -t tmpfs probe /mnt && mkdir /mnt/upper /mnt/work /mnt/root && \
                  mount -t overlay probe /mnt/root \
                  -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work && \
                  ip link add probe type bridge";
    let namespaces = ["--mount", "--net", "--pid", "--fork"];
    (!succeeds_in_namespaces(&namespaces, script))
        .then(|| "namespaces, overlay mounts or bridges cannot be created".to_owned())
}

/// Returns the reason why the test bed's hosts cannot run systemd, if there is one.
fn systemd_unavailable() -> Option<String> {
    if !Path::new(SYSTEMD).exists() {
        return Some("systemd is not installed".to_owned());
    }
    let script = "mount -t cgroup2 probe /mnt && mkdir /mnt/paxos-probe && \
                  rmdir /mnt/paxos-probe && \
                  setpriv --bounding-set=-sys_time mount -t proc probe /mnt";
    let namespaces = ["--mount", "--uts", "--ipc", "--pid", "--cgroup", "--fork"];
    (!succeeds_in_namespaces(&namespaces, script))
        .then(|| "control groups (version 2) cannot be created".to_owned())
}

/// Returns whether a shell script succeeds in new namespaces, which are given as `unshare` flags.
fn succeeds_in_namespaces(namespaces: &[&str], script: &str) -> bool {
    let mut probe = Command::new("unshare");
    probe.args(namespaces).args(["sh", "-c", script]).stdout(Stdio::null()).stderr(Stdio::null());
    probe.status().is_ok_and(|status| status.success())
}

/// Runs `scripts/testbed` and returns its output. On failure, prints the whole output and panics
/// with the last lines, which give the cause.
fn testbed(args: &[&str]) -> String {
    // Only one test bed with systemd can exist at a time.
    static WITH_SYSTEMD: Mutex<()> = Mutex::new(());
    let _alone = (args[0] == "systemd").then(|| WITH_SYSTEMD.lock());
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/testbed");
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$0" "$@" 2>&1"#]).arg(script);
    command.args(args).env("PAXOS_CTL", env!("CARGO_BIN_EXE_paxos-ctl")).stdin(Stdio::null());
    command.env("PAXOS_CLIENTS", std::env::current_exe().expect("the test program has a path"));
    let output = command.output().expect("sh starts");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    println!("{printed}");
    let lines: Vec<&str> = printed.lines().filter(|line| !line.is_empty()).collect();
    let last = lines[lines.len().saturating_sub(PANIC_LINES)..].join("\n");
    assert!(output.status.success(), "{last}");
    printed
}

/// Runs the short version of the test bed, on seven hosts. The permit is exclusive, because eight
/// sshd, seven nodes and six clients keep two CPUs busy, and each login has a deadline of 5 s.
#[test]
#[ignore = "long, so .ci/run runs it; see the test of shared connections"]
fn a_cluster_is_operated_on_hosts_through_their_sshd() {
    if let Some(reason) = testbed_unavailable() {
        skip(&reason);
        return;
    }
    let _permit = permit::exclusive();
    let stdout = testbed(&["slice"]);
    assert!(stdout.contains("first deploy of 7 hosts: "), "no timings were printed:\n{stdout}");
}

#[test]
#[ignore = "long, so .ci/run runs it; see the tests of units in tests/programs"]
fn nodes_run_as_units_of_a_real_systemd() {
    let service_missing = || not_installed(&["gunicorn", "curl"]);
    if let Some(reason) =
        testbed_unavailable().or_else(systemd_unavailable).or_else(service_missing)
    {
        skip(&reason);
        return;
    }
    let _permit = permit::ordinary();
    let stdout = testbed(&["systemd", "slice"]);
    assert!(
        stdout.contains("from a crash until it listens: "),
        "no timings were printed:\n{stdout}"
    );
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the other tests of permissions"]
fn local_accounts_can_use_their_node_with_and_without_systemd() {
    if let Some(reason) = testbed_unavailable().or_else(systemd_unavailable) {
        skip(&reason);
        return;
    }
    let _permit = permit::ordinary();
    for args in [&["accounts"][..], &["systemd", "accounts"]] {
        assert!(testbed(args).contains("accounts: all held"));
    }
}

#[test]
#[ignore = "slow, so .ci/run runs it; see the tests of Ansible's inventories in tests/programs"]
fn a_fleet_is_deployed_from_ansibles_inventories_to_strict_hosts() {
    let ansible = Command::new("ansible-inventory").arg("--version").stdin(Stdio::null()).output();
    let ansible_missing = ansible.is_err().then(|| "Ansible is not installed".to_owned());
    let has_sessions = Path::new("/usr/share/pam-configs/systemd").exists();
    let logind_missing = || (!has_sessions).then(|| "libpam-systemd is not installed".to_owned());
    if let Some(reason) = ansible_missing
        .or_else(testbed_unavailable)
        .or_else(systemd_unavailable)
        .or_else(logind_missing)
    {
        skip(&reason);
        return;
    }
    let _permit = permit::ordinary();
    assert!(testbed(&["systemd", "fleet"]).contains("all checks of the fleet passed"));
}

/// Returns the path in an environment variable.
fn path_from_env(variable: &str) -> PathBuf {
    std::env::var_os(variable).unwrap_or_else(|| panic!("{variable} is not set")).into()
}

/// Runs the clients and records their history, until the script stops them.
#[test]
#[ignore = "run by scripts/testbed while it operates a cluster"]
fn clients_note_what_they_are_told() {
    let config = path_from_env("PAXOS_TEST_SSH_CONFIG");
    Clients::new(config, path_from_env("PAXOS_TEST_ENOUGH"), &path_from_env("PAXOS_TEST_RECORD"))
        .run();
}

/// Checks that the history is linearizable, that every write was acknowledged, and that the checker
/// detects a deliberately falsified response.
#[test]
#[ignore = "run by scripts/testbed on the recorded history"]
fn what_clients_noted_is_true() {
    let text = std::fs::read_to_string(path_from_env("PAXOS_TEST_RECORD"))
        .expect("the record file exists");
    let entries = record::parse(&text);
    for entry in entries.iter().filter(|entry| entry.ended.is_none()) {
        println!("no response: {entry:?}");
    }
    let summary = record::summary(&entries);
    let mut events = record::events(&entries);
    let bad_keys = linearizable::non_linearizable_keys(&events);
    for entry in entries.iter().filter(|entry| bad_keys.contains(&entry.key.as_str())) {
        println!("{}", serde_json::to_string(entry).expect("the entry can be serialized"));
    }
    assert!(bad_keys.is_empty(), "these keys are not linearizable: {bad_keys:?}");
    assert_eq!(summary.failed, 0, "writes were not acknowledged");
    assert!(summary.acknowledged > 0 && summary.reads > 0, "the history lacks writes or reads");
    let keys = linearizable::by_key(&events).len();
    let falsified_key =
        linearizable::plant_stale_read(&mut events).expect("values were read twice");
    assert_eq!(
        linearizable::non_linearizable_keys(&events),
        [falsified_key],
        "the checker missed the stale read"
    );
    // `scripts/testbed` parses this line.
    println!(
        "clients: {} writes acknowledged ({} of them asked again), {} failed; {} reads; {keys} \
         keys, all linearizable; longest pause {:.2} s ({}), of all together {:.2} s",
        summary.acknowledged,
        summary.retried,
        summary.failed,
        summary.reads,
        summary.client_pause,
        summary.paused_client,
        summary.cluster_pause
    );
}
