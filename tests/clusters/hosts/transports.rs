//! Three client transports: the Rust library, the `paxos` command, and the standard `ssh` client.

use super::record::Asked;
use bytes::Bytes;
use paxos_ssh::client::cluster::Cluster;
use paxos_ssh::client::ssh_config::{Node, SshConfig};
use paxos_ssh::internal::client::Submit;
use paxos_ssh::internal::wire::ClientRequest;
use paxos_ssh::store::KeyValue;
use paxos_ssh::store::command::Condition;
use paxos_ssh::store::request::Response;
use paxos_ssh::wire::error::Code;
use paxos_ssh::wire::words::request::Consistency;
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Runtime;

/// The timeout of one attempt. It exceeds an election, and a login through a busy bastion.
const TRY_LIMIT: Duration = Duration::from_secs(5);

/// One request.
pub struct Request {
    pub key: String,
    /// The operation, with its result not yet filled in.
    pub asked: Asked,
    /// The request ID, which stays the same across retries.
    pub id: String,
}

/// The result of one attempt: a response or an error message.
pub type Told = Result<Asked, String>;

/// The nodes that a client tries, read from its current `ssh_config`.
pub struct Nodes {
    pub config: PathBuf,
    /// The index of the node to try first.
    pub first: usize,
    /// Whether the client uses only the first node.
    pub is_pinned: bool,
}

impl Nodes {
    pub fn names(&self) -> Vec<String> {
        let hosts = SshConfig::load(&self.config).expect("paxos-ctl wrote it").hosts;
        let count = if self.is_pinned { 1 } else { hosts.len() };
        hosts.iter().cycle().skip(self.first).take(count).map(|host| host.name.clone()).collect()
    }

    fn turn(&mut self) {
        self.first += usize::from(!self.is_pinned);
    }
}

/// A transport to the cluster.
pub trait Way: Send {
    /// Makes one attempt at the request.
    fn ask(&mut self, request: &Request) -> Told;

    /// Reconnects with the current keys. A transport that uses a single node moves to the next
    /// node.
    fn turn_away(&mut self);
}

/// Uses the Rust library, which keeps one connection and fails over when it closes.
pub struct Library {
    runtime: Arc<Runtime>,
    nodes: Nodes,
    /// The nodes that `client` was created for. It is recreated when the members change.
    names: Vec<String>,
    client: Option<Cluster<Node>>,
}

impl Library {
    pub fn new(runtime: Arc<Runtime>, nodes: Nodes) -> Library {
        Library { runtime, nodes, names: Vec::new(), client: None }
    }

    fn connect(&self) -> Result<Cluster<Node>, String> {
        let config = SshConfig::load(&self.nodes.config).map_err(|error| error.to_string())?;
        let node = |name: &String| config.node(name, None).map_err(|error| error.to_string());
        Ok(Cluster::new(self.nodes.names().iter().map(node).collect::<Result<_, _>>()?))
    }
}

impl Way for Library {
    fn ask(&mut self, request: &Request) -> Told {
        let before = std::mem::replace(&mut self.names, self.nodes.names());
        let client = match self.client.take().filter(|_| before == self.names) {
            Some(client) => client,
            None => self.connect()?,
        };
        let client = self.client.insert(client);
        match (self.runtime.block_on(client.submit(call(request), TRY_LIMIT)), &request.asked) {
            (Ok(Response::Value(KeyValue { value, .. })), Asked::Get { .. }) => {
                Ok(Asked::Get { found: Some(String::from_utf8_lossy(&value).into_owned()) })
            }
            (Ok(Response::Written { .. }), asked) => Ok(told(asked, true)),
            (Ok(reply), _) => panic!("it was answered with {reply:?}"),
            (Err(failure), Asked::Get { .. }) if failure.code == Code::NotFound => {
                Ok(Asked::Get { found: None })
            }
            (Err(failure), Asked::PutIf { .. }) if failure.code == Code::ConditionFailed => {
                Ok(told(&request.asked, false))
            }
            (Err(failure), _) => Err(failure.message),
        }
    }

    fn turn_away(&mut self) {
        self.client = None;
        self.nodes.turn();
    }
}

fn call(request: &Request) -> ClientRequest {
    let key = Bytes::from(request.key.clone());
    let put = |value: &String, condition| {
        ClientRequest::put_if(key.clone(), Bytes::from(value.clone()), condition)
            .with_id(Some(request.id.clone()))
    };
    match &request.asked {
        Asked::Get { .. } => ClientRequest::get(key, Consistency::Linearizable),
        Asked::Put { value } => put(value, Condition::Always),
        Asked::PutIf { holds: None, value, .. } => put(value, Condition::Absent),
        Asked::PutIf { holds: Some(holds), value, .. } => {
            put(value, Condition::Value(Bytes::from(holds.clone())))
        }
    }
}

/// Returns the command-line arguments for a request.
fn words(request: &Request) -> Vec<String> {
    let key = &request.key;
    let line = match &request.asked {
        Asked::Get { .. } => format!("get {key}"),
        Asked::Put { value } => format!("put {key} {value} --request-id {}", request.id),
        Asked::PutIf { holds: None, value, .. } => {
            format!("put {key} {value} --request-id {} --if-absent", request.id)
        }
        Asked::PutIf { holds: Some(holds), value, .. } => {
            format!("put {key} {value} --request-id {} --if-value {holds}", request.id)
        }
    };
    line.split(' ').map(str::to_owned).collect()
}

fn told(asked: &Asked, done: bool) -> Asked {
    match asked.clone() {
        Asked::PutIf { holds, value, .. } => Asked::PutIf { holds, value, told: Some(done) },
        asked => asked,
    }
}

/// Parses the JSON response to a request.
fn judge(asked: &Asked, answer: &str) -> Told {
    let json: serde_json::Value =
        serde_json::from_str(answer).map_err(|_| format!("it was answered with {answer:?}"))?;
    match (json["error"]["code"].as_str(), asked) {
        (None, Asked::Get { .. }) if json["ok"] == true => {
            Ok(Asked::Get { found: json["value"].as_str().map(str::to_owned) })
        }
        (None, asked) if json["ok"] == true => Ok(told(asked, true)),
        (Some("not_found"), Asked::Get { .. }) => Ok(Asked::Get { found: None }),
        (Some("condition_failed"), Asked::PutIf { .. }) => Ok(told(asked, false)),
        _ => Err(json["error"]["message"].as_str().unwrap_or(answer).to_owned()),
    }
}

/// Uses the `paxos` command, which logs in to any available node for each request.
pub struct Program {
    pub nodes: Nodes,
}

impl Way for Program {
    fn ask(&mut self, request: &Request) -> Told {
        let mut program = Command::new(env!("CARGO_BIN_EXE_paxos"));
        program.env_remove("SSH_AUTH_SOCK").arg("-F").arg(&self.nodes.config);
        program
            .args(["--to", &self.nodes.names().join(",")])
            .args(words(request))
            .args(["-o", "json"]);
        program.args(["--timeout", &format!("{}s", TRY_LIMIT.as_secs())]);
        let ran = program.stdin(Stdio::null()).output().map_err(|error| error.to_string())?;
        judge(&request.asked, &String::from_utf8_lossy(&ran.stdout))
    }

    fn turn_away(&mut self) {}
}

/// Uses a long-running `ssh NODE paxos batch` session.
pub struct Session {
    nodes: Nodes,
    open: Option<Open>,
}

struct Open {
    node: String,
    ssh: Child,
    lines: Option<(ChildStdin, Lines<BufReader<ChildStdout>>)>,
}

impl Session {
    pub fn new(nodes: Nodes) -> Session {
        Session { nodes, open: None }
    }
}

impl Open {
    fn start(config: &PathBuf, node: &str) -> Result<Open, String> {
        let mut ssh = Command::new("ssh");
        ssh.env_remove("SSH_AUTH_SOCK").arg("-F").arg(config);
        // Timeouts and keepalives detect a partitioned node, which just goes silent.
        ssh.args(["-o", "ConnectTimeout=5", "-o", "BatchMode=yes"]);
        ssh.args(["-o", "ServerAliveInterval=2", "-o", "ServerAliveCountMax=2"]);
        ssh.args([node, "paxos", "batch", "--timeout", &format!("{}s", TRY_LIMIT.as_secs())]);
        ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut ssh = ssh.spawn().map_err(|error| format!("cannot run ssh: {error}"))?;
        let stdin = ssh.stdin.take().expect("it was piped");
        let stdout = ssh.stdout.take().expect("it was piped");
        Ok(Open {
            node: node.to_owned(),
            ssh,
            lines: Some((stdin, BufReader::new(stdout).lines())),
        })
    }

    fn ask(&mut self, line: &str) -> Option<String> {
        let (stdin, stdout) = self.lines.as_mut()?;
        stdin.write_all(format!("{line}\n").as_bytes()).ok()?;
        stdin.flush().ok()?;
        stdout.next()?.ok()
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        // Closing the input makes `ssh` exit only if the node is reachable, so kill it too.
        self.lines = None;
        let _ended_already = self.ssh.kill();
        let _it_is_our_child = self.ssh.wait();
    }
}

impl Way for Session {
    fn ask(&mut self, request: &Request) -> Told {
        let mut open = match self.open.take() {
            Some(open) => open,
            None => Open::start(&self.nodes.config, &self.nodes.names()[0])?,
        };
        let answer = open.ask(&words(request).join(" "));
        let answer = answer.ok_or_else(|| format!("the session at {} ended", open.node))?;
        self.open = Some(open);
        judge(&request.asked, &answer)
    }

    fn turn_away(&mut self) {
        self.open = None;
        self.nodes.turn();
    }
}
