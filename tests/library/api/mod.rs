//! Tests a node's client API: the output, exit codes and errors of commands, batches, and the RPC
//! subsystem. The real API code runs on top of a `FakeNode`, so every response is predictable.
//!
//! This file has the functions with which the tests run commands, as `ssh NODE paxos …` would.

mod administration;
mod batch;
mod errors;
mod keys;
mod logs;
mod rpc;

use paxos_ssh_interface::transport::pki::identity::Principal;
use paxos_ssh_interface::transport::pki::rights::Rights;
use paxos_ssh_server::network::server::session::{
    Attachment, ExecRequest, ExecSession, OutputEvent,
};
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use support::fake_node::FakeNode;
use tokio::task::JoinHandle;

// The exit codes of `paxos`.
const EXIT_DEGRADED: u32 = 2;
/// Something was not found, or the condition of a write does not hold.
const EXIT_NEGATIVE: u32 = 3;
const EXIT_USAGE: u32 = 64;
const EXIT_CORRUPT: u32 = 65;
const EXIT_NO_QUORUM: u32 = 69;
const EXIT_UNKNOWN_OUTCOME: u32 = 74;
const EXIT_BUSY: u32 = 75;
const EXIT_DENIED: u32 = 77;
const EXIT_INTERRUPTED: u32 = 130;

/// The exit code and output of a command.
#[derive(Debug, PartialEq, Eq)]
struct Output {
    exit: u32,
    stdout: Vec<u8>,
    stderr: String,
}

impl Output {
    /// Standard output as text.
    fn text(&self) -> &str {
        std::str::from_utf8(&self.stdout).unwrap()
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.stdout).unwrap()
    }

    /// Returns the code of an error that was printed as JSON.
    fn error_code(&self) -> Value {
        self.json()["error"]["code"].clone()
    }

    /// Parses standard output as one JSON object per line.
    fn json_lines(&self) -> Vec<Value> {
        self.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

fn user_with_forced_command(permissions: &[&str], force_command: Option<&str>) -> Principal {
    Principal::Person {
        name: "alice".into(),
        serial: Some(1),
        rights: Rights::from_words(permissions.iter().copied()).unwrap(),
        force_command: force_command.map(str::to_owned),
    }
}

/// Returns the user `alice` with these permissions.
fn user(permissions: &[&str]) -> Principal {
    user_with_forced_command(permissions, None)
}

fn admin() -> Principal {
    user(&["admin"])
}

/// Returns the request that `ssh NODE COMMAND` sends.
fn exec(command: &str) -> ExecRequest {
    ExecRequest::Exec(command.as_bytes().to_vec())
}

/// Starts a session without SSH. Returns the client's end of the session, and the task that serves
/// it.
fn open_session(
    node: &FakeNode,
    principal: Principal,
    request: ExecRequest,
) -> (Attachment, JoinHandle<()>) {
    let source = SocketAddr::from(([127, 0, 0, 1], 40_000));
    let (session, client) = ExecSession::detached(principal, source, request);
    let api = node.api();
    (client, tokio::spawn(async move { api.serve(session).await }))
}

/// Starts a command as an administrator, and leaves its input open.
fn start_command(node: &FakeNode, command: &str) -> (Attachment, JoinHandle<()>) {
    open_session(node, admin(), exec(command))
}

/// Reads a session's output until it exits. Fails the test on a timeout.
async fn wait_for_exit(client: &mut Attachment) -> Output {
    let mut output = Output { exit: u32::MAX, stdout: Vec::new(), stderr: String::new() };
    let all = async {
        loop {
            match client.next().await.expect("a session ends with an exit status") {
                OutputEvent::Stdout(bytes) => output.stdout.extend_from_slice(&bytes),
                OutputEvent::Stderr(bytes) => output.stderr += std::str::from_utf8(&bytes).unwrap(),
                OutputEvent::Exit(exit) => break output.exit = exit,
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(20), all).await.expect("the session exits in time");
    output
}

/// Runs a request to completion, with this standard input.
async fn run_as(
    node: &FakeNode,
    principal: Principal,
    request: ExecRequest,
    stdin: &[u8],
) -> Output {
    let (mut client, _server) = open_session(node, principal, request);
    client.push(stdin).await;
    client.end();
    wait_for_exit(&mut client).await
}

/// Runs a command to completion as an administrator.
async fn run(node: &FakeNode, command: &str) -> Output {
    run_with_input(node, command, b"").await
}

async fn run_with_input(node: &FakeNode, command: &str, stdin: &[u8]) -> Output {
    run_as(node, admin(), exec(command), stdin).await
}

/// The expected output of a command that succeeds.
fn success(stdout: &str) -> Output {
    Output { exit: 0, stdout: stdout.as_bytes().to_vec(), stderr: String::new() }
}

/// The expected output of a command that fails.
fn failure(exit: u32, stderr: &str) -> Output {
    Output { exit, stdout: Vec::new(), stderr: stderr.to_owned() }
}
