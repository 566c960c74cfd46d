//! Tests when the built-in supervisor, `paxos become-supervisor`, restarts a node. It is used on
//! hosts without a service manager. A shell script stands in for the node.

use crate::fixtures::commands::{send_signal, wait_for_exit};
use paxos_ssh_controller::host::connection::Connection;
use paxos_ssh_controller::host::{Layout, NodePaths};
use paxos_ssh_controller::internal::remove_local;
use rustix::process::Signal;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use support::poll_until;

/// Starts a supervisor for a shell script that appends its PID to `starts` each time it runs.
fn supervise(starts: &Path, script: &str) -> Child {
    let script = format!("echo $$ >> \"$STARTS\"; {script}");
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
    command.args(["become-supervisor", "sh", "-c", &script]).env("STARTS", starts);
    command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("the program is built")
}

/// Returns the PIDs of all runs of the script.
fn pids_of_runs(starts: &Path) -> Vec<u32> {
    let text = fs::read_to_string(starts).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

#[test]
fn a_node_is_restarted_after_a_failure_but_not_after_a_clean_exit() {
    let folder = tempfile::tempdir().unwrap();
    let starts = folder.path().join("starts");
    // The script fails twice, and succeeds in its third run.
    let script = "[ $(wc -l < \"$STARTS\") -ge 3 ] || exit 1";
    let status = wait_for_exit(&mut supervise(&starts, script));
    assert_eq!((status.code(), pids_of_runs(&starts).len()), (Some(0), 3));
}

/// A node exits with 65 if its data is damaged, and with 78 if its settings are invalid.
#[test]
fn damaged_data_and_bad_settings_are_not_retried() {
    for exit in [65, 78] {
        let folder = tempfile::tempdir().unwrap();
        let starts = folder.path().join("starts");
        let status = wait_for_exit(&mut supervise(&starts, &format!("exit {exit}")));
        assert_eq!((status.code(), pids_of_runs(&starts).len()), (Some(exit), 1));
    }
}

#[test]
fn sigterm_is_forwarded_to_the_node() {
    let folder = tempfile::tempdir().unwrap();
    let starts = folder.path().join("starts");
    let mut supervisor = supervise(&starts, "trap 'exit 0' TERM; while :; do sleep 0.01; done");
    poll_until("the script has started", || pids_of_runs(&starts).first().copied());
    send_signal(supervisor.id(), Signal::TERM);
    let status = wait_for_exit(&mut supervisor);
    assert_eq!((status.signal(), status.code(), pids_of_runs(&starts).len()), (None, Some(0), 1));
}

#[test]
fn sighup_is_forwarded_without_stopping_the_node() {
    let folder = tempfile::tempdir().unwrap();
    let starts = folder.path().join("starts");
    let script = "trap 'echo heard >> \"$STARTS\"' HUP; trap 'exit 0' TERM; \
                  echo ready >> \"$STARTS\"; while :; do sleep 0.01; done";
    let mut supervisor = supervise(&starts, script);
    let has_line = |expected: &str| {
        let text = fs::read_to_string(&starts).unwrap_or_default();
        text.lines().any(|line| line == expected).then_some(())
    };
    poll_until("the script has set its traps", || has_line("ready"));
    send_signal(supervisor.id(), Signal::HUP);
    poll_until("the script has received SIGHUP", || has_line("heard"));
    send_signal(supervisor.id(), Signal::TERM);
    let status = wait_for_exit(&mut supervisor);
    assert_eq!(
        (status.code(), pids_of_runs(&starts).len()),
        (Some(0), 1),
        "SIGHUP stopped a process"
    );
}

/// Returns the PIDs of the processes that run this executable, even if it has been deleted.
fn processes_running(executable: &Path) -> Vec<u32> {
    let pids = fs::read_dir("/proc").unwrap().flatten();
    let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let runs = |pid: &u32| {
        fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| {
            exe.to_string_lossy().trim_end_matches(" (deleted)") == executable.to_string_lossy()
        })
    };
    pids.filter(runs).collect()
}

#[test]
fn removing_a_node_also_stops_its_supervisor() {
    let folder = tempfile::tempdir().unwrap();
    let paths = NodePaths {
        node: "n1".to_owned(),
        directory: folder.path().join("n1"),
        listen: Vec::new(),
        layout: Layout::Own,
        supervised: true,
        connection: Connection::Local,
    };
    fs::create_dir(&paths.directory).unwrap();
    let node = paths.executable();
    // Copy in another process, because a file that is open for writing cannot be executed.
    assert!(Command::new("cp").arg("/bin/sh").arg(&node).status().unwrap().success());
    // The fake supervisor and node both have a node's arguments, as on a real host. The node
    // ignores SIGTERM, and the PID file has the node's PID instead of the supervisor's.
    let node_script = "trap '' TERM; echo $$ > \"$PID\"; while :; do sleep 0.01; done";
    let settings = paths.path("config.yaml");
    let supervisor_script = "while :; do \"$0\" -c \"$NODE_SCRIPT\" sh \"$1\" --supervised; done";
    let mut command = Command::new(&node);
    command.args(["-c", supervisor_script]).arg(&node).arg(&settings);
    command.env("NODE_SCRIPT", node_script).env("PID", paths.path("paxos.pid"));
    let mut child = command.stdin(Stdio::null()).spawn().unwrap();
    let is_in_pid_file = |pid: u32| {
        fs::read_to_string(paths.path("paxos.pid")).is_ok_and(|text| text.trim().parse() == Ok(pid))
    };
    poll_until("the fake node has written its PID", || {
        processes_running(&node).into_iter().find(|pid| is_in_pid_file(*pid))
    });
    let undeleted = remove_local(&paths);
    let survivors = processes_running(&node);
    // Clean up before asserting, so that a failure leaves no processes behind.
    let _already_exited = child.kill();
    child.wait().unwrap();
    for pid in processes_running(&node) {
        send_signal(pid, Signal::KILL);
    }
    assert!(survivors.is_empty(), "these processes survived the removal: {survivors:?}");
    assert_eq!(undeleted.unwrap(), Vec::<PathBuf>::new(), "some files were not deleted");
    assert!(!paths.directory.exists());
}

/// With `--supervised`, a node first checks that its parent is alive. Here that check passes, so
/// the node gets as far as its missing settings file (78).
#[test]
fn a_supervised_node_starts_if_its_parent_is_alive() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
    command.args(["node", "--config", "/nowhere.yaml", "--supervised"]);
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(78), "{output:?}");
}
