//! Tests what a node reports to systemd on `NOTIFY_SOCKET`: progress of the log replay, readiness
//! (as soon as it listens, even without a quorum), and shutdown. Also tests that temporary startup
//! failures avoid the exit codes 65 and 78, which prevent a restart.
//!
//! `paxos become-service` is the hidden command with which the systemd unit starts a node.

use crate::fixtures::commands::send_signal;
use crate::fixtures::node_process::prepare_node_directory;
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;
use std::fs::{self, DirBuilder, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};
use support::{ChildGuard, WAIT_TIMEOUT, despite_signals};

fn paxos_command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
    command.stdin(Stdio::null());
    command
}

/// Creates the socket on which systemd would receive a node's notifications.
fn bind_notify_socket(path: &Path) -> UnixDatagram {
    let socket = UnixDatagram::bind(path).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket
}

/// Returns the next notification that is not a `STATUS=` update.
fn next_notification(socket: &UnixDatagram) -> String {
    let mut buffer = [0; 4096];
    loop {
        let length =
            despite_signals(|| socket.recv(&mut buffer)).expect("the node sends a notification");
        let message = String::from_utf8(buffer[..length].to_vec()).unwrap();
        if !message.starts_with("STATUS=") {
            return message;
        }
    }
}

#[test]
fn a_node_reports_that_it_is_ready_and_that_it_is_stopping() {
    let folder = tempfile::tempdir().unwrap();
    let directory = prepare_node_directory(folder.path());
    let path = folder.path().join("notify");
    let socket = bind_notify_socket(&path);
    let mut command = paxos_command();
    command.arg("become-service").arg(&directory).arg(directory.join("config.yaml"));
    command.env("NOTIFY_SOCKET", &path).stderr(Stdio::null());
    let mut node = ChildGuard(command.spawn().unwrap());

    let ready = next_notification(&socket);
    assert!(ready.starts_with("READY=1\nSTATUS=n1 "), "{ready}");
    assert!(ready.contains("listens on 127.0.0.1:"), "{ready}");
    let pid_file = fs::read_to_string(directory.join("paxos.pid")).unwrap();
    assert_eq!(pid_file.trim(), node.0.id().to_string(), "the node is another process");
    let mut status = paxos_command();
    status.arg("--socket").arg(directory.join("paxos.sock")).args(["status", "-o", "json"]);
    let status = status.output().unwrap();
    assert_eq!(status.status.code(), Some(69), "the node should have no quorum: {status:?}");

    send_signal(node.0.id(), Signal::TERM);
    assert!(next_notification(&socket).starts_with("STOPPING=1\n"));
    assert_eq!(node.0.wait().unwrap().code(), Some(0));
    let log = fs::read_to_string(directory.join("paxos.log")).unwrap();
    assert!(log.contains("ready") && log.contains("stopped"), "{log}");
}

#[test]
fn a_node_extends_its_start_timeout_while_it_replays_its_log() {
    let folder = tempfile::tempdir().unwrap();
    let directory = prepare_node_directory(folder.path());
    let path = folder.path().join("notify");
    let socket = bind_notify_socket(&path);
    let start = || {
        let mut command = paxos_command();
        command.args(["node", "--config"]).arg(directory.join("config.yaml"));
        ChildGuard(command.env("NOTIFY_SOCKET", &path).stderr(Stdio::null()).spawn().unwrap())
    };
    let mut first = start();
    assert!(next_notification(&socket).starts_with("READY=1\n"), "a new node has no log to replay");
    send_signal(first.0.id(), Signal::TERM);
    assert!(next_notification(&socket).starts_with("STOPPING=1\n"));
    assert_eq!(first.0.wait().unwrap().code(), Some(0));

    let _second = start();
    let extended = next_notification(&socket);
    let percent = extended.strip_prefix("EXTEND_TIMEOUT_USEC=600000000\nSTATUS=reading the log, ");
    let percent = percent.and_then(|rest| rest.strip_suffix(" %")).map(str::parse::<u8>);
    assert!(matches!(percent, Some(Ok(0..=100))), "{extended}");
    assert!(
        next_notification(&socket).starts_with("READY=1\n"),
        "one report is enough for a small log"
    );
}

#[test]
fn a_failure_to_create_the_log_has_an_exit_code_that_allows_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let settings = prepare_node_directory(folder.path()).join("config.yaml");
    // Limit files to a few kilobytes. SIGXFSZ (25) is ignored, so that writes return an error.
    let limited = "trap '' 25; ulimit -f 20; exec \"$0\" node --config \"$1\"";
    let mut command = Command::new("sh");
    command.args(["-c", limited, env!("CARGO_BIN_EXE_paxos")]).arg(settings);
    let output = command.stdin(Stdio::null()).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("File too large"), "{stderr}");
}

#[test]
fn a_node_is_restarted_until_the_previous_process_has_unlocked_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let directory = prepare_node_directory(folder.path());
    let path = folder.path().join("notify");
    let socket = bind_notify_socket(&path);
    DirBuilder::new().mode(0o700).create(directory.join("log")).unwrap();
    let lock = File::create(directory.join("log/LOCK")).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    let mut command = paxos_command();
    command.arg("become-supervisor").arg(env!("CARGO_BIN_EXE_paxos")).args(["node", "--config"]);
    command.arg(directory.join("config.yaml")).env("NOTIFY_SOCKET", &path);
    let mut supervisor = ChildGuard(command.stderr(Stdio::piped()).spawn().unwrap());

    let stderr = supervisor.0.stderr.take().expect("stderr is piped");
    let mut stderr = BufReader::new(stderr).lines().map_while(Result::ok);
    assert!(stderr.any(|line| line.contains("is in use by another")), "the lock was not noticed");
    drop(lock);
    let ready = next_notification(&socket);
    assert!(ready.starts_with("READY=1\n"), "{ready}");
    send_signal(supervisor.0.id(), Signal::TERM);
    assert_eq!(supervisor.0.wait().unwrap().code(), Some(0));
}

#[test]
fn a_missing_data_directory_is_reported() {
    let mut command = paxos_command();
    let output = command.args(["become-service", "/nowhere", "/nowhere.yaml"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("cannot open /nowhere/paxos.log"), "{stderr}");
}
