//! Runs a short command such as `status` or `health` on a node, and interprets its JSON response.

use super::cluster::Cluster;
use bytes::{Bytes, BytesMut};
use futures::stream::{FuturesUnordered, StreamExt};
use paxos_ssh_client::Client;
use paxos_ssh_client::command::Command;
use paxos_ssh_client::endpoint::{AskError, ChannelEvent};
use paxos_ssh_client::ssh_config::Node;
use paxos_ssh_interface::command::show::answer::LineId;
use paxos_ssh_interface::command::words::line::ParsedCommand;
use paxos_ssh_interface::command::words::recipe::Recipe;
use paxos_ssh_interface::command::words::request::{Format, Verb};
use paxos_ssh_interface::wire::error::{Code, Failure};
use serde_json::Value;
use std::time::Duration;

/// The size limit for a node's response to a cluster query. It is large enough for `members` with
/// thousands of nodes.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// How long after its timeout a command may still respond. The node's own error for a timeout is
/// more informative than the sidecar's.
const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// After a failed health check, how long a ready sidecar searches for a healthy node before it
/// becomes unready. This is longer than an election, and short enough for a request to wait.
const CONFIRM_TIME: Duration = Duration::from_secs(3);

/// The interval at which each node is queried during that time.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

/// How many of the configured nodes are queried. A cluster has no more acceptors than this.
const CONFIRM_NODES_MAX: usize = 9;

/// What a health query shows.
pub(super) enum HealthResult {
    Serves,
    /// A node reports that it does not serve, for this reason.
    Fails(String),
    Unreachable(Failure),
}

impl HealthResult {
    pub(super) async fn of(client: &Client, timeout: Duration) -> HealthResult {
        match query_node(client, Verb::Health, timeout).await {
            Ok(reply) if reply.json["health"] == "no_quorum" => HealthResult::Fails(
                reply.json["why"].as_str().unwrap_or("it has no quorum").to_owned(),
            ),
            Ok(_) => HealthResult::Serves,
            Err(failure) => HealthResult::Unreachable(failure),
        }
    }

    /// Double-checks a bad result. Returns `Serves` if any node reports within `CONFIRM_TIME` that
    /// it serves. The configured `nodes` are queried in parallel. `client` is queried as well,
    /// because it also knows the discovered nodes, although it tries only one node at a time.
    pub(super) async fn confirmed(mut self, client: &Client, nodes: &[Node]) -> HealthResult {
        if matches!(self, HealthResult::Serves) {
            return self;
        }
        let node_clients =
            nodes.iter().take(CONFIRM_NODES_MAX).map(|node| Client::of(vec![node.clone()]));
        let query = |client: Client, delay| async move {
            tokio::time::sleep(delay).await;
            (HealthResult::of(&client, CONFIRM_TIME).await, client)
        };
        let mut queries: FuturesUnordered<_> = node_clients
            .chain([client.clone()])
            .map(|client| query(client, Duration::ZERO))
            .collect();
        let deadline = tokio::time::Instant::now() + CONFIRM_TIME;
        while let Ok(Some((health, client))) =
            tokio::time::timeout_at(deadline, queries.next()).await
        {
            match health {
                HealthResult::Serves => return health,
                // Further logins would be refused too, and a bastion may ban the address for them.
                HealthResult::Unreachable(Failure { code: Code::Denied, .. }) => continue,
                // A node's own reason is more informative than a connection error.
                HealthResult::Fails(_) if !self.is_from_node() => self = health,
                _ => {}
            }
            queries.push(query(client, CONFIRM_INTERVAL));
        }
        self
    }

    pub(super) fn is_from_node(&self) -> bool {
        !matches!(self, HealthResult::Unreachable(_))
    }

    /// Returns why the sidecar is not ready.
    pub(super) fn trouble(self) -> Option<String> {
        match self {
            HealthResult::Serves => None,
            HealthResult::Fails(why) => Some(format!("the cluster is not serving requests: {why}")),
            HealthResult::Unreachable(failure) => Some(failure.message),
        }
    }
}

/// A node's JSON response.
pub struct JsonResponse {
    /// The response exactly as the node sent it.
    pub text: Bytes,
    /// The parsed response.
    pub json: Value,
}

/// Runs a command on a node. The command must take no input and have a short response. If the node
/// reports that it has no quorum, later requests go to another node.
///
/// # Errors
/// The node's error, or `no_quorum` or `denied` if no node responds.
pub(super) async fn query_node(
    client: &Client,
    verb: Verb,
    timeout: Duration,
) -> Result<JsonResponse, Failure> {
    query_json(
        client,
        &ParsedCommand { verb, timeout, format: Some(Format::Json) }.to_line(),
        timeout,
    )
    .await
}

/// Runs a command line on a node and parses the response. The command line must request JSON
/// output.
pub(crate) async fn query_json(
    client: &Client,
    line: &[u8],
    timeout: Duration,
) -> Result<JsonResponse, Failure> {
    let call = async {
        let mut command = client.command(line, timeout).await.map_err(command_failure)?;
        let reply = read_response(&mut command).await?;
        if reply.json["health"] == "no_quorum" {
            client.fail_over_from(&command);
        }
        Ok::<JsonResponse, Failure>(reply)
    };
    let late = |_| no_response("timed out");
    let reply = tokio::time::timeout(timeout, call).await.map_err(late)??;
    match reply.json.get("error") {
        None => Ok(reply),
        Some(error) => Err(serde_json::from_value(error.clone())
            .unwrap_or_else(|_| no_response("unknown error type"))),
    }
}

/// Runs `command` on a node as the only line of a batch, and returns the response with the ID `id`.
pub(super) async fn run_batch_line(
    cluster: &Cluster,
    id: &LineId,
    command: &ParsedCommand,
) -> Result<Bytes, Failure> {
    let mut line = command.to_line().split_off(b"paxos ".len());
    line.push(b'\n');
    let started = cluster.command(b"paxos batch --raw", command.timeout).await;
    let mut batch = started.map_err(command_failure)?;
    let exchange = async {
        // If the node is gone, reading the response fails too.
        let _node_is_gone = batch.channel.sender.send(line.into()).await;
        let _node_is_gone = batch.channel.sender.eof().await;
        let response = read_response(&mut batch).await?.text;
        let rest = response.strip_prefix(br#"{"id":1,"#);
        let rest = rest.ok_or_else(|| no_response("the response has no ID"))?;
        Ok::<_, Failure>(Bytes::from([id.json_start().as_bytes(), rest].concat()))
    };
    let response = tokio::time::timeout(command.timeout + RESPONSE_GRACE, exchange).await;
    response.unwrap_or_else(|_| Err(no_response("timed out"))).map_err(|failure| {
        if !command.verb.is_write() || matches!(command.verb, Verb::Recipe(Recipe::Show { .. }, _))
        {
            return failure;
        }
        Failure::new(Code::UnknownOutcome, failure.message, "check whether the change was made")
    })
}

async fn read_response(command: &mut Command) -> Result<JsonResponse, Failure> {
    let mut text = BytesMut::new();
    loop {
        match command.channel.next().await {
            ChannelEvent::Stdout(bytes) if text.len() + bytes.len() <= RESPONSE_BYTES_MAX => {
                text.extend_from_slice(&bytes);
            }
            ChannelEvent::Stdout(_) => return Err(no_response("the response is too large")),
            ChannelEvent::Stderr(_) => {}
            ChannelEvent::Exit(_) => break,
            ChannelEvent::Closed(reason) => return Err(no_response(&reason)),
        }
    }
    let json =
        serde_json::from_slice(&text).map_err(|_| no_response("the response is not valid JSON"))?;
    Ok(JsonResponse { text: text.freeze(), json })
}

fn no_response(reason: &str) -> Failure {
    let message = format!("cannot query the node: {reason}");
    Failure::new(Code::NoQuorum, message, "try again")
}

/// Builds the error for a command that no node accepted.
pub(crate) fn command_failure(error: AskError) -> Failure {
    match error {
        AskError::Denied(reason) => Failure::new(
            Code::Denied,
            format!("no node accepts the sidecar's key: {reason}"),
            "\"paxos-ctl keys diagnose KEYFILE\" explains why; put a new certificate into the \
             sidecar's Secret",
        ),
        AskError::Unsendable(reason) => Failure::usage(reason, "use a shorter command"),
        AskError::Unreachable(reason) | AskError::Broken(reason) => Failure::new(
            Code::NoQuorum,
            format!("no node can be reached: {reason}"),
            "check that the nodes are running and reachable from this machine",
        ),
    }
}
