//! Tests the notifications that a node sends to its supervisor: log replay progress, readiness (as
//! soon as it listens, even without a quorum), and shutdown. Also tests that temporary startup
//! failures avoid the two exit codes that prevent a restart.

use paxos_ssh::controller::host::NodePaths;
use paxos_ssh::controller::keys::issuer::Issuer;
use paxos_ssh::controller::keys::signers::nobody;
use paxos_ssh::internal::controller::{
    ClusterState, Sources, Topology, credentials, ensure_local_key, settings_text, write_local,
};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{DirBuilder, File};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, SystemTime};

/// A generous timeout. Each step normally takes less than a second.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

fn paxos() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
    command.stdin(Stdio::null());
    command
}

struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ended_already = self.0.kill();
        let _ended_already = self.0.wait();
    }
}

/// Prepares the keys, settings and genesis (initial membership) of the first of three nodes, and
/// returns its directory. The node will listen on any free port, and its peers never run.
pub(crate) fn first_of_three(folder: &Path) -> PathBuf {
    let inventory = "all:\n  vars: {paxos_cluster: c, ansible_connection: local}\n  hosts:\n    \
                     n1: {paxos_id: 1, paxos_port: 1}\n    n2: {paxos_id: 2, paxos_port: 2}\n    \
                     n3: {paxos_id: 3, paxos_port: 3}\n";
    let sources =
        Sources { file: "i.yaml".into(), text: inventory.to_owned(), ..Sources::default() };
    let inventory = Topology::from_sources(&sources, folder).unwrap();
    let issuer = Issuer::open_or_init(&folder.join("keys"), "c", nobody).unwrap();
    let node = &inventory.nodes[0];
    let place = NodePaths::of(node);
    let line = ensure_local_key(&place, "n1").unwrap();
    issuer.ensure_node("n1", node.id, &line, SystemTime::now()).unwrap();
    write_local(&place, "keys/people", 0o644, b"").unwrap();
    for file in credentials(issuer.keys(), "n1").unwrap() {
        let name = format!("keys/{}", file.name);
        write_local(&place, &name, file.mode, file.text.as_bytes()).unwrap();
    }
    let state = ClusterState::founded(&inventory, issuer.keys().cluster_id(), || 7);
    let genesis = state.genesis_file("n1").unwrap();
    write_local(&place, "genesis.yaml", 0o600, genesis.as_bytes()).unwrap();
    let settings = settings_text(&inventory, Some(&state), node).unwrap();
    let anywhere = settings.replace("127.0.0.1:1\n", "127.0.0.1:0\n");
    assert_ne!(settings, anywhere, "no address of its own:\n{settings}");
    write_local(&place, "config.yaml", 0o600, anywhere.as_bytes()).unwrap();
    place.directory
}

/// Returns the next notification that is not a `STATUS=` update.
fn next(socket: &UnixDatagram) -> String {
    let mut buffer = [0; 4096];
    loop {
        let length = socket.recv(&mut buffer).expect("it did not say so");
        let said = String::from_utf8(buffer[..length].to_vec()).unwrap();
        if !said.starts_with("STATUS=") {
            return said;
        }
    }
}

fn signal(child: &Child, signal: Signal) {
    let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).expect("a pid");
    kill_process(pid, signal).expect("it runs");
}

#[test]
fn a_node_is_ready_when_it_listens_and_says_when_it_stops() {
    let folder = tempfile::tempdir().unwrap();
    let directory = first_of_three(folder.path());
    let path = folder.path().join("notify");
    let socket = socket(&path);
    let mut command = paxos();
    command.arg("become-service").arg(&directory).arg(directory.join("config.yaml"));
    command.env("NOTIFY_SOCKET", &path).stderr(Stdio::null());
    let mut node = Running(command.spawn().unwrap());

    let ready = next(&socket);
    assert!(ready.starts_with("READY=1\nSTATUS=n1 "), "{ready}");
    assert!(ready.contains("listens on [127.0.0.1:"), "{ready}");
    let noted = std::fs::read_to_string(directory.join("paxos.pid")).unwrap();
    assert_eq!(noted.trim(), node.0.id().to_string(), "it became the node");
    let mut status = paxos();
    status.arg("--socket").arg(directory.join("paxos.sock")).args(["status", "-o", "json"]);
    let status = status.output().unwrap();
    assert_eq!(status.status.code(), Some(69), "one of three has no quorum: {status:?}");

    signal(&node.0, Signal::TERM);
    assert!(next(&socket).starts_with("STOPPING=1\n"));
    assert_eq!(node.0.wait().unwrap().code(), Some(0));
    let log = std::fs::read_to_string(directory.join("paxos.log")).unwrap();
    assert!(log.contains("ready") && log.contains("stopped"), "{log}");
}

/// A socket that a node reports to.
fn socket(path: &Path) -> UnixDatagram {
    let socket = UnixDatagram::bind(path).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket
}

#[test]
fn a_node_extends_its_start_while_it_reads_its_log() {
    let folder = tempfile::tempdir().unwrap();
    let directory = first_of_three(folder.path());
    let path = folder.path().join("notify");
    let socket = socket(&path);
    let start = || {
        let mut command = paxos();
        command.args(["node", "--config"]).arg(directory.join("config.yaml"));
        Running(command.env("NOTIFY_SOCKET", &path).stderr(Stdio::null()).spawn().unwrap())
    };
    let mut first = start();
    assert!(next(&socket).starts_with("READY=1\n"), "there is no log to read yet");
    signal(&first.0, Signal::TERM);
    assert!(next(&socket).starts_with("STOPPING=1\n"));
    assert_eq!(first.0.wait().unwrap().code(), Some(0));

    let _second = start();
    let extended = next(&socket);
    let share = extended.strip_prefix("EXTEND_TIMEOUT_USEC=600000000\nSTATUS=reading the log, ");
    let share = share.and_then(|rest| rest.strip_suffix(" %")).map(str::parse::<u8>);
    assert!(matches!(share, Some(Ok(0..=100))), "{extended}");
    assert!(next(&socket).starts_with("READY=1\n"), "one report is enough for a small log");
}

#[test]
fn a_disk_that_does_not_take_the_log_is_no_reason_to_stay_down() {
    let folder = tempfile::tempdir().unwrap();
    let settings = first_of_three(folder.path()).join("config.yaml");
    // Limit files to a few kilobytes. SIGXFSZ (25) is ignored, so that writes return an error.
    let limited = "trap '' 25; ulimit -f 20; exec \"$0\" node --config \"$1\"";
    let mut command = Command::new("sh");
    command.args(["-c", limited, env!("CARGO_BIN_EXE_paxos")]).arg(settings);
    let output = command.stdin(Stdio::null()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("File too large"), "{said}");
}

#[test]
fn a_node_whose_predecessor_still_has_the_log_is_started_again() {
    let folder = tempfile::tempdir().unwrap();
    let directory = first_of_three(folder.path());
    let path = folder.path().join("notify");
    let socket = socket(&path);
    DirBuilder::new().mode(0o700).create(directory.join("log")).unwrap();
    let lock = File::create(directory.join("log/LOCK")).unwrap();
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    let mut command = paxos();
    command.arg("become-supervisor").arg(env!("CARGO_BIN_EXE_paxos")).args(["node", "--config"]);
    command.arg(directory.join("config.yaml")).env("NOTIFY_SOCKET", &path);
    let mut supervisor = Running(command.stderr(Stdio::piped()).spawn().unwrap());

    let said = supervisor.0.stderr.take().expect("it is piped");
    let mut said = BufReader::new(said).lines().map_while(Result::ok);
    assert!(said.any(|line| line.contains("is in use by another")), "nobody else has the log");
    drop(lock);
    let ready = next(&socket);
    assert!(ready.starts_with("READY=1\n"), "{ready}");
    signal(&supervisor.0, Signal::TERM);
    assert_eq!(supervisor.0.wait().unwrap().code(), Some(0));
}

#[test]
fn a_service_without_a_directory_says_so() {
    let mut command = paxos();
    let output = command.args(["become-service", "/nowhere", "/nowhere.yaml"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("cannot open /nowhere/paxos.log"), "{said}");
}
