//! Runs the `paxos` command against a fake node on a Unix socket, to test streams, exit codes,
//! broken pipes and signals.
//!
//! The exit codes are 3 (not found), 64 (usage error), 69 (no node available, so not applied), 74
//! (unknown outcome), and 75 (busy).

use crate::fixtures::commands::{
    exit_code, paxos, run_with_input, send_signal, text, wait_for_exit,
};
use paxos_ssh_server::api::local;
use paxos_ssh_server::api::local::LocalSocket;
use paxos_ssh_server::telemetry::watchdog::Watchdog;
use rustix::process::Signal;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::time::Instant;
use support::fake_node::{Behaviour, FakeNode};
use support::{WAIT_TIMEOUT, poll_until};
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// A fake node that serves the real API on a Unix socket.
struct SocketNode {
    fake: FakeNode,
    directory: TempDir,
    _runtime: Runtime,
}

impl SocketNode {
    fn start() -> SocketNode {
        let directory = tempfile::tempdir().unwrap();
        let fake = FakeNode::new();
        let log = directory.path().join("paxos.log");
        fs::write(&log, "first\nlast\n").unwrap();
        let api = Arc::new(fake.api_with_log(log));
        let runtime = Runtime::new().unwrap();
        let socket = {
            let _entered = runtime.enter();
            LocalSocket::bind(directory.path()).unwrap()
        };
        let heartbeat = Watchdog::default().watch(local::watched());
        runtime.spawn(socket.serve(api, heartbeat));
        SocketNode { fake, directory, _runtime: runtime }
    }

    fn socket(&self) -> PathBuf {
        self.directory.path().join("paxos.sock")
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = paxos();
        command.arg("--socket").arg(self.socket()).args(args);
        command
    }

    fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().unwrap()
    }

    fn run_with_stdin(&self, args: &[&str], stdin: &[u8]) -> Output {
        run_with_input(self.command(args), stdin)
    }
}

#[test]
fn commands_reach_the_node_and_print_its_responses() {
    let node = SocketNode::start();
    let put = node.run(&["put", "k", "two words"]);
    assert_eq!((exit_code(&put), text(&put.stdout), text(&put.stderr)), (0, "revision 1\n", ""));
    let get = node.run(&["get", "k"]);
    assert_eq!((exit_code(&get), text(&get.stdout)), (0, "two words\n"));
    let get = node.run(&["get", "missing"]);
    assert_eq!((exit_code(&get), text(&get.stdout)), (3, ""));
    assert!(text(&get.stderr).starts_with("paxos: there is no key \"missing\" (not_found)\n"));
    let get = node.run(&["-o", "json", "get", "k"]);
    let json: serde_json::Value = serde_json::from_slice(&get.stdout).unwrap();
    assert_eq!(json["value"], "two words");
    assert_eq!(text(&node.run(&["logs", "--lines", "1"]).stdout), "last\n");
}

#[test]
fn only_the_owner_can_use_the_socket() {
    let node = SocketNode::start();
    let mode = fs::metadata(node.socket()).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn values_keep_every_byte_when_written_and_read() {
    let node = SocketNode::start();
    let mut value: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    value.splice(0..10, *b"{\"a\": 1}\r\n");
    assert_eq!(exit_code(&node.run_with_stdin(&["put", "k", "-"], &value)), 0);
    assert_eq!(node.fake.value(b"k").unwrap(), value);
    assert_eq!(node.run(&["get", "--raw", "k"]).stdout, value);
    for small in [&b""[..], b"-", b"\xff", b" '\"\\ $x", b"\n"] {
        assert_eq!(exit_code(&node.run_with_stdin(&["put", "k", "-"], small)), 0);
        assert_eq!(node.fake.value(b"k").unwrap(), small, "{small:?}");
    }
    let special = "it's \"$HOME\" \\ #1; `x` *\n";
    assert_eq!(exit_code(&node.run(&["put", "--", "-odd key #", special])), 0);
    assert_eq!(node.fake.value(b"-odd key #").unwrap(), special);
}

#[test]
fn a_value_over_the_size_limit_is_refused() {
    const LARGE_VALUE_BYTES_MAX: usize = 3 << 19;
    let node = SocketNode::start();
    let value = vec![b'x'; LARGE_VALUE_BYTES_MAX + 1];
    let output = node.run_with_stdin(&["put", "k", "-"], &value);
    assert_eq!(exit_code(&output), 64);
    assert!(text(&output.stderr).contains("(too_large)"), "{output:?}");
}

#[test]
fn a_write_to_a_missing_socket_is_reported_as_not_applied() {
    let socket = ["--socket", "/nonexistent/paxos.sock"];
    let output = paxos().args(socket).args(["put", "k", "v", "--timeout", "300ms"]).output();
    let output = output.unwrap();
    assert_eq!(exit_code(&output), 69);
    assert!(text(&output.stderr).contains("is the node running?"), "{output:?}");
}

#[test]
fn data_commands_wait_for_a_node_and_status_commands_do_not() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("paxos.sock");
    let spawn = |args: &[&str]| {
        let mut command = paxos();
        command.arg("--socket").arg(&socket).args(args);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let mut put = spawn(&["put", "k", "v", "--timeout", "30s"]);
    let status = spawn(&["status", "--timeout", "30s"]).wait_with_output().unwrap();
    assert_eq!(exit_code(&status), 69);
    assert!(put.try_wait().unwrap().is_none(), "put did not wait for the node");
    // The socket appears while `put` is waiting.
    let node = SocketNode::start();
    std::os::unix::fs::symlink(node.socket(), &socket).unwrap();
    let output = put.wait_with_output().unwrap();
    assert_eq!((exit_code(&output), text(&output.stdout)), (0, "revision 1\n"));
}

/// Without flags, `paxos` looks for a node's socket in the default location.
#[test]
fn a_local_node_is_found_without_flags() {
    let state = tempfile::tempdir().unwrap();
    let directory = state.path().join("paxos/local/node1");
    fs::create_dir_all(&directory).unwrap();
    let get = || paxos().env("XDG_STATE_HOME", state.path()).args(["get", "k"]).output().unwrap();
    assert_eq!(exit_code(&get()), 64);
    let node = SocketNode::start();
    node.fake.set(b"k", b"v");
    std::os::unix::fs::symlink(node.socket(), directory.join("paxos.sock")).unwrap();
    assert_eq!(text(&get().stdout), "v\n");
    // With a second, dead node of the same cluster, the live node is used.
    let dead_node = state.path().join("paxos/local/node0");
    fs::create_dir_all(&dead_node).unwrap();
    drop(std::os::unix::net::UnixListener::bind(dead_node.join("paxos.sock")).unwrap());
    assert_eq!(text(&get().stdout), "v\n");
    // With nodes of two clusters, `paxos` refuses to guess.
    let other_cluster = state.path().join("paxos/other/node1");
    fs::create_dir_all(&other_cluster).unwrap();
    fs::write(other_cluster.join("paxos.sock"), "").unwrap();
    let output = get();
    assert_eq!(exit_code(&output), 64);
    assert!(text(&output.stderr).contains("several clusters"), "{output:?}");
}

#[test]
fn each_error_of_the_node_has_its_own_exit_code() {
    let node = SocketNode::start();
    for (behaviour, exit) in
        [(Behaviour::NoQuorum, 69), (Behaviour::Unknown, 74), (Behaviour::Busy, 75)]
    {
        node.fake.set_behaviour(behaviour);
        assert_eq!(exit_code(&node.run(&["put", "k", "v", "--timeout", "1s"])), exit);
    }
}

#[test]
fn an_unknown_outcome_shows_the_request_id_with_which_the_write_applies_once() {
    let node = SocketNode::start();
    for (format, revision) in [("table", "revision 1\n"), ("json", "revision 2\n")] {
        node.fake.set_behaviour(Behaviour::Unknown);
        let output = node.run(&["put", "k", "v", "--timeout", "400ms", "-o", format]);
        assert_eq!(exit_code(&output), 74);
        let printed = text(if format == "json" { &output.stdout } else { &output.stderr });
        let (_, rest) = printed.split_once("--request-id ").expect(printed);
        let id: String = rest.chars().take_while(char::is_ascii_hexdigit).collect();
        assert_eq!(id.len(), 32, "{printed}");
        node.fake.set_behaviour(Behaviour::Healthy);
        for _ in 0..2 {
            assert_eq!(text(&node.run(&["put", "k", "v", "--request-id", &id]).stdout), revision);
        }
    }
}

/// Starts a put, and changes the node's behaviour once an attempt has had an unknown outcome.
fn put_after_unknown_outcome(then: Behaviour, timeout: &str) -> Output {
    let node = SocketNode::start();
    node.fake.set_behaviour(Behaviour::Unknown);
    let mut command = node.command(&["put", "k", "v", "--timeout", timeout]);
    let put = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    poll_until("a second attempt", || (node.fake.proposed() >= 2).then_some(()));
    node.fake.set_behaviour(then);
    put.wait_with_output().unwrap()
}

#[test]
fn a_write_is_retried_after_an_unknown_outcome() {
    let output = put_after_unknown_outcome(Behaviour::Healthy, "30s");
    assert_eq!((exit_code(&output), text(&output.stdout)), (0, "revision 1\n"), "{output:?}");
    assert_eq!(text(&output.stderr), "");
}

#[test]
fn a_refused_retry_does_not_claim_that_nothing_was_applied() {
    for refusal in [Behaviour::Busy, Behaviour::NoQuorum] {
        assert_eq!(exit_code(&put_after_unknown_outcome(refusal, "3s")), 74, "{refusal:?}");
    }
}

#[test]
fn requests_to_an_unresponsive_node_time_out() {
    let node = SocketNode::start();
    node.fake.set_behaviour(Behaviour::Silent);
    let started = Instant::now();
    // The outcome of the write is unknown (74), whereas the read has simply failed (69).
    assert_eq!(exit_code(&node.run(&["put", "k", "v", "--timeout", "50ms"])), 74);
    assert_eq!(exit_code(&node.run(&["get", "k", "--timeout", "50ms"])), 69);
    assert!(started.elapsed() < WAIT_TIMEOUT);
}

#[test]
fn a_batch_prints_one_response_for_each_request() {
    let node = SocketNode::start();
    let input: String = (0..5000).map(|n| format!("@id{n} put k{n} 'v {n}'\n")).collect();
    let output = node.run_with_stdin(&["batch", "--window", "32"], input.as_bytes());
    assert_eq!(exit_code(&output), 0);
    let lines: Vec<&str> = text(&output.stdout).lines().collect();
    assert_eq!(lines.len(), 5000);
    assert!(lines[4999].starts_with("{\"id\":\"id4999\",\"ok\":true,\"key\":\"k4999\","));
}

/// Each response arrives before the next request is sent, as an interactive user expects.
#[test]
fn a_batch_can_be_used_interactively() {
    let node = SocketNode::start();
    let mut child = node.command(&["batch"]).stdin(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    for number in 1..=3 {
        writeln!(stdin, "put k {number}").unwrap();
        let expected =
            format!("{{\"id\":{number},\"ok\":true,\"key\":\"k\",\"revision\":{number}}}\n");
        let mut response = vec![0; expected.len()];
        stdout.read_exact(&mut response).unwrap();
        assert_eq!(text(&response), expected);
    }
    drop(stdin);
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
}

#[test]
fn a_closed_output_pipe_is_not_an_error() {
    let node = SocketNode::start();
    for number in 0..20_000 {
        node.fake.set(format!("k{number}").as_bytes(), &[b'v'; 100]);
    }
    let mut child = node.command(&["list"]).spawn().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    stdout.read_exact(&mut [0; 1000]).unwrap();
    drop(stdout);
    let status = wait_for_exit(&mut child);
    assert_eq!((status.code(), status.signal()), (Some(0), None));
    let mut stderr = String::new();
    child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    assert_eq!(stderr, "");
}

#[test]
fn a_slow_reader_gets_all_output() {
    let node = SocketNode::start();
    for number in 0..20_000 {
        node.fake.set(format!("k{number:05}").as_bytes(), &[b'v'; 100]);
    }
    let mut child = node.command(&["list"]).spawn().unwrap();
    let mut stdout = child.stdout.take().unwrap();
    let mut bytes = 0;
    let mut buffer = [0; 4096];
    loop {
        match stdout.read(&mut buffer).unwrap() {
            0 => break,
            read => bytes += read,
        }
        std::thread::yield_now();
    }
    // Each line has a key of 6 bytes, a separator, a value of 100 bytes, and a newline.
    assert_eq!(bytes, 20_000 * (6 + 1 + 100 + 1));
    assert_eq!(wait_for_exit(&mut child).code(), Some(0));
}

#[test]
fn ctrl_c_exits_with_130() {
    let node = SocketNode::start();
    // The fake node blocks writes to keys that start with `held`.
    let mut child = node.command(&["put", "held", "v"]).spawn().unwrap();
    poll_until("the write reaches the node", || (node.fake.proposed() == 1).then_some(()));
    send_signal(child.id(), Signal::INT);
    assert_eq!(wait_for_exit(&mut child).code(), Some(130));
}
