//! Tests when the built-in supervisor, used on hosts without a service manager, restarts a node.

use paxos_ssh::controller::host::connection::Connection;
use paxos_ssh::controller::host::{Layout, NodePaths};
use paxos_ssh::internal::controller::remove_local;
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// A generous timeout. Each step normally takes less than a second.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts a supervisor for a shell script that appends its PID to `starts` each time it runs.
fn supervise(starts: &Path, script: &str) -> Child {
    let script = format!("echo $$ >> \"$STARTS\"; {script}");
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
    command.args(["become-supervisor", "sh", "-c", &script]).env("STARTS", starts);
    command.stdin(Stdio::null()).stderr(Stdio::null()).spawn().expect("the program is built")
}

/// Returns the PIDs of all runs of the script.
fn started(starts: &Path) -> Vec<u32> {
    let text = fs::read_to_string(starts).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Calls `look` until it returns a value.
fn wait<T>(mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "it did not come");
        std::thread::yield_now();
    }
}

fn ended(supervisor: &mut Child) -> ExitStatus {
    wait(|| supervisor.try_wait().expect("it is our child"))
}

fn signal(pid: u32, signal: rustix::process::Signal) {
    let pid = i32::try_from(pid).ok().and_then(rustix::process::Pid::from_raw).expect("a pid");
    rustix::process::kill_process(pid, signal).expect("it runs");
}

#[test]
fn a_node_is_restarted_after_a_failure_but_not_after_a_clean_exit() {
    let folder = tempfile::tempdir().unwrap();
    let starts = folder.path().join("starts");
    let script = "[ $(wc -l < \"$STARTS\") -ge 3 ] || exit 1";
    let status = ended(&mut supervise(&starts, script));
    assert_eq!((status.code(), started(&starts).len()), (Some(0), 3));
}

#[test]
fn damaged_data_and_bad_settings_are_not_retried() {
    for exit in [65, 78] {
        let folder = tempfile::tempdir().unwrap();
        let starts = folder.path().join("starts");
        let status = ended(&mut supervise(&starts, &format!("exit {exit}")));
        assert_eq!((status.code(), started(&starts).len()), (Some(exit), 1));
    }
}

#[test]
fn a_signal_to_end_is_handed_on() {
    let folder = tempfile::tempdir().unwrap();
    let starts = folder.path().join("starts");
    let mut supervisor = supervise(&starts, "trap 'exit 0' TERM; while :; do sleep 0.01; done");
    wait(|| started(&starts).first().copied());
    signal(supervisor.id(), rustix::process::Signal::TERM);
    let status = ended(&mut supervisor);
    assert_eq!((status.signal(), status.code(), started(&starts).len()), (None, Some(0), 1));
}

#[test]
fn the_reload_signal_is_forwarded_to_a_node_that_handles_it() {
    let folder = tempfile::tempdir().unwrap();
    let starts = folder.path().join("starts");
    let script = "trap 'echo heard >> \"$STARTS\"' HUP; trap 'exit 0' TERM; \
                  echo ready >> \"$STARTS\"; while :; do sleep 0.01; done";
    let mut supervisor = supervise(&starts, script);
    let says = |word: &str| {
        let text = fs::read_to_string(&starts).unwrap_or_default();
        text.lines().any(|line| line == word).then_some(())
    };
    wait(|| says("ready"));
    signal(supervisor.id(), rustix::process::Signal::HUP);
    wait(|| says("heard"));
    signal(supervisor.id(), rustix::process::Signal::TERM);
    let status = ended(&mut supervisor);
    assert_eq!((status.code(), started(&starts).len()), (Some(0), 1), "and nobody was ended by it");
}

/// The processes that run this executable.
fn running(executable: &Path) -> Vec<u32> {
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
fn removing_a_node_also_ends_its_supervisor() {
    let folder = tempfile::tempdir().unwrap();
    let place = NodePaths {
        node: "n1".to_owned(),
        directory: folder.path().join("n1"),
        listen: Vec::new(),
        layout: Layout::Own,
        supervised: true,
        connection: Connection::Local,
    };
    fs::create_dir(&place.directory).unwrap();
    let node = place.executable();
    // Copy in another process, because a file that is open for writing cannot be executed.
    assert!(Command::new("cp").arg("/bin/sh").arg(&node).status().unwrap().success());
    // The fake supervisor and node both have a node's arguments, as on a real host. The node
    // ignores SIGTERM, and the PID file has the node's PID instead of the supervisor's.
    let deaf = "trap '' TERM; echo $$ > \"$PID\"; while :; do sleep 0.01; done";
    let settings = place.path("config.yaml");
    let watch = "while :; do \"$0\" -c \"$DEAF\" sh \"$1\" --supervised; done";
    let mut command = Command::new(&node);
    command.args(["-c", watch]).arg(&node).arg(&settings);
    command.env("DEAF", deaf).env("PID", place.path("paxos.pid"));
    let mut child = command.stdin(Stdio::null()).spawn().unwrap();
    let noted = |pid: u32| {
        fs::read_to_string(place.path("paxos.pid")).is_ok_and(|text| text.trim().parse() == Ok(pid))
    };
    wait(|| running(&node).into_iter().find(|pid| noted(*pid)));
    let removed = remove_local(&place);
    let left = running(&node);
    let _ended_already = child.kill();
    child.wait().unwrap();
    for pid in running(&node) {
        signal(pid, rustix::process::Signal::KILL);
    }
    assert_eq!(left, [0; 0], "somebody runs still");
    assert_eq!(removed.unwrap(), [0; 0].map(|_| std::path::PathBuf::new()));
    assert!(!place.directory.exists());
}

#[test]
fn a_node_knows_its_supervisor_or_does_not_start() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
    command.args(["node", "--config", "/nowhere.yaml", "--supervised"]);
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(78), "it has a parent, and no settings");
}
