//! Three client transports: the Rust library, the `paxos` command, and the standard `ssh` client.

use super::record::Call;
use bytes::Bytes;
use paxos_ssh_client::cluster::Cluster as Client;
use paxos_ssh_client::internal::Submit;
use paxos_ssh_client::ssh_config::{Node, SshConfig};
use paxos_ssh_core::store::KeyValue;
use paxos_ssh_core::store::command::Condition;
use paxos_ssh_core::store::request::Response;
use paxos_ssh_interface::command::words::request::Consistency;
use paxos_ssh_interface::wire::client_request::ClientRequest;
use paxos_ssh_interface::wire::error::Code;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The timeout of one attempt. It exceeds an election, and a login through a busy bastion.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// A request, independent of its transport.
pub struct Request {
    pub key: String,
    /// The operation, with its result not yet filled in.
    pub call: Call,
    /// The request ID, which stays the same across retries.
    pub id: String,
}

/// The result of one attempt: the operation with its result, or an error message.
pub type Attempt = Result<Call, String>;

/// The nodes that a client tries, read from its current `ssh_config`.
pub struct Nodes {
    pub config: PathBuf,
    /// The index of the node to try first.
    pub first: usize,
    /// Whether the client uses only the first node.
    pub is_pinned: bool,
}

impl Nodes {
    /// Returns the names of the nodes, in the order in which the client tries them.
    pub fn names(&self) -> Vec<String> {
        let hosts = SshConfig::load(&self.config).expect("ssh_config is valid").hosts;
        let count = if self.is_pinned { 1 } else { hosts.len() };
        hosts.iter().cycle().skip(self.first).take(count).map(|host| host.name.clone()).collect()
    }

    /// Moves on to the next node, unless the client is pinned.
    fn advance(&mut self) {
        self.first += usize::from(!self.is_pinned);
    }
}

/// A transport to the cluster.
pub trait Transport: Send {
    /// Makes one attempt at the request.
    fn send(&mut self, request: &Request) -> Attempt;

    /// Reconnects with the current keys. A transport that uses a single node moves to the next
    /// node.
    fn reconnect(&mut self);
}

/// Uses the Rust library, which keeps one connection and fails over when it closes.
pub struct Library {
    runtime: Arc<Runtime>,
    nodes: Nodes,
    /// The nodes that `client` was created for. It is recreated when the members change.
    names: Vec<String>,
    client: Option<Client<Node>>,
}

impl Library {
    pub fn new(runtime: Arc<Runtime>, nodes: Nodes) -> Library {
        Library { runtime, nodes, names: Vec::new(), client: None }
    }

    fn connect(&self) -> Result<Client<Node>, String> {
        let config = SshConfig::load(&self.nodes.config).map_err(|error| error.to_string())?;
        let node = |name: &String| config.node(name, None).map_err(|error| error.to_string());
        Ok(Client::new(self.nodes.names().iter().map(node).collect::<Result<_, _>>()?))
    }
}

impl Transport for Library {
    fn send(&mut self, request: &Request) -> Attempt {
        let previous = std::mem::replace(&mut self.names, self.nodes.names());
        let client = match self.client.take().filter(|_| previous == self.names) {
            Some(client) => client,
            None => self.connect()?,
        };
        let client = self.client.insert(client);
        match (
            self.runtime.block_on(client.submit(library_request(request), ATTEMPT_TIMEOUT)),
            &request.call,
        ) {
            (Ok(Response::Value(KeyValue { value, .. })), Call::Get { .. }) => {
                Ok(Call::Get { found: Some(String::from_utf8_lossy(&value).into_owned()) })
            }
            (Ok(Response::Written { .. }), call) => Ok(with_result(call, true)),
            (Ok(reply), _) => panic!("unexpected response: {reply:?}"),
            (Err(failure), Call::Get { .. }) if failure.code == Code::NotFound => {
                Ok(Call::Get { found: None })
            }
            (Err(failure), Call::PutIf { .. }) if failure.code == Code::ConditionFailed => {
                Ok(with_result(&request.call, false))
            }
            (Err(failure), _) => Err(failure.message),
        }
    }

    fn reconnect(&mut self) {
        self.client = None;
        self.nodes.advance();
    }
}

/// Converts a request to the library's type.
fn library_request(request: &Request) -> ClientRequest {
    let key = Bytes::from(request.key.clone());
    let put = |value: &String, condition| {
        ClientRequest::put_if(key.clone(), Bytes::from(value.clone()), condition)
            .with_id(Some(request.id.clone()))
    };
    match &request.call {
        Call::Get { .. } => ClientRequest::get(key, Consistency::Linearizable),
        Call::Put { value } => put(value, Condition::Always),
        Call::PutIf { expected: None, value, .. } => put(value, Condition::Absent),
        Call::PutIf { expected: Some(expected), value, .. } => {
            put(value, Condition::Value(Bytes::from(expected.clone())))
        }
    }
}

/// Returns the command-line arguments for a request.
fn args(request: &Request) -> Vec<String> {
    let key = &request.key;
    let line = match &request.call {
        Call::Get { .. } => format!("get {key}"),
        Call::Put { value } => format!("put {key} {value} --request-id {}", request.id),
        Call::PutIf { expected: None, value, .. } => {
            format!("put {key} {value} --request-id {} --if-absent", request.id)
        }
        Call::PutIf { expected: Some(expected), value, .. } => {
            format!("put {key} {value} --request-id {} --if-value {expected}", request.id)
        }
    };
    line.split(' ').map(str::to_owned).collect()
}

/// Returns a write with its result filled in. Only a compare-and-swap has one.
fn with_result(call: &Call, succeeded: bool) -> Call {
    match call.clone() {
        Call::PutIf { expected, value, .. } => {
            Call::PutIf { expected, value, succeeded: Some(succeeded) }
        }
        call => call,
    }
}

/// Parses the JSON response to a request.
fn parse_response(call: &Call, response: &str) -> Attempt {
    let json: serde_json::Value =
        serde_json::from_str(response).map_err(|_| format!("invalid JSON: {response:?}"))?;
    match (json["error"]["code"].as_str(), call) {
        (None, Call::Get { .. }) if json["ok"] == true => {
            Ok(Call::Get { found: json["value"].as_str().map(str::to_owned) })
        }
        (None, call) if json["ok"] == true => Ok(with_result(call, true)),
        (Some("not_found"), Call::Get { .. }) => Ok(Call::Get { found: None }),
        (Some("condition_failed"), Call::PutIf { .. }) => Ok(with_result(call, false)),
        _ => Err(json["error"]["message"].as_str().unwrap_or(response).to_owned()),
    }
}

/// Uses the `paxos` command, which logs in to any available node for each request.
pub struct CommandLine {
    pub nodes: Nodes,
}

impl Transport for CommandLine {
    fn send(&mut self, request: &Request) -> Attempt {
        let mut command = Command::new(env!("CARGO_BIN_EXE_paxos"));
        command.env_remove("SSH_AUTH_SOCK").arg("-F").arg(&self.nodes.config);
        command
            .args(["--to", &self.nodes.names().join(",")])
            .args(args(request))
            .args(["-o", "json"]);
        command.args(["--timeout", &format!("{}s", ATTEMPT_TIMEOUT.as_secs())]);
        let output = command.stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
        parse_response(&request.call, &String::from_utf8_lossy(&output.stdout))
    }

    fn reconnect(&mut self) {}
}

/// Uses a long-running `ssh NODE paxos batch` session.
pub struct Session {
    nodes: Nodes,
    connection: Option<Connection>,
}

/// A running `ssh` process.
struct Connection {
    node: String,
    ssh: Child,
    pipes: Option<(ChildStdin, Lines<BufReader<ChildStdout>>)>,
}

impl Session {
    pub fn new(nodes: Nodes) -> Session {
        Session { nodes, connection: None }
    }
}

impl Connection {
    fn start(config: &PathBuf, node: &str) -> Result<Connection, String> {
        let mut ssh = Command::new("ssh");
        ssh.env_remove("SSH_AUTH_SOCK").arg("-F").arg(config);
        // Timeouts and keepalives detect a partitioned node, which just goes silent.
        ssh.args(["-o", "ConnectTimeout=5", "-o", "BatchMode=yes"]);
        ssh.args(["-o", "ServerAliveInterval=2", "-o", "ServerAliveCountMax=2"]);
        ssh.args([node, "paxos", "batch", "--timeout", &format!("{}s", ATTEMPT_TIMEOUT.as_secs())]);
        ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut ssh = ssh.spawn().map_err(|error| format!("cannot run ssh: {error}"))?;
        let stdin = ssh.stdin.take().expect("the stream is piped");
        let stdout = ssh.stdout.take().expect("the stream is piped");
        Ok(Connection {
            node: node.to_owned(),
            ssh,
            pipes: Some((stdin, BufReader::new(stdout).lines())),
        })
    }

    /// Sends one line and returns the response, or `None` if the session has closed.
    fn send(&mut self, line: &str) -> Option<String> {
        let (stdin, stdout) = self.pipes.as_mut()?;
        stdin.write_all(format!("{line}\n").as_bytes()).ok()?;
        stdin.flush().ok()?;
        stdout.next()?.ok()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Closing the input makes `ssh` exit only if the node is reachable, so kill it too.
        self.pipes = None;
        let _already_exited = self.ssh.kill();
        let _reaped = self.ssh.wait();
    }
}

impl Transport for Session {
    fn send(&mut self, request: &Request) -> Attempt {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::start(&self.nodes.config, &self.nodes.names()[0])?,
        };
        let response = connection.send(&args(request).join(" "));
        let response =
            response.ok_or_else(|| format!("the session at {} has closed", connection.node))?;
        self.connection = Some(connection);
        parse_response(&request.call, &response)
    }

    fn reconnect(&mut self) {
        self.connection = None;
        self.nodes.advance();
    }
}
