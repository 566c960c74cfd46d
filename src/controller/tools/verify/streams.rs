//! The SSH transport for `paxos-ctl verify`. It can run a command, such as `leader resign`, on one
//! node while it sends streams of reads and writes to other nodes.
//!
//! Each stream is one `paxos batch` connection. Two measures ensure that some of its requests
//! overlap with the command. First, the command's own connection is opened in advance. Second, each
//! stream sends a burst of extra requests just before the command is sent.

use super::run_lock::RunLock;
use super::transfer::Timed;
use super::verdict::{NodeCommand, Verdict};
use super::{Ask, Interrupted, Nodes, Pace, ResultsUnderLoad, Stream, verify};
use crate::facts::cluster::Cluster;
use crate::facts::found::Facts;
use crate::facts::observe::client::{Contact, NodeClient, QUERY_TIMEOUT, ROUND_TRIP};
use crate::facts::observe::membership::Membership;
use crate::host::node_command::run_on_node;
use crate::host::reach::run::CommandOutput;
use crate::plan::scale::scaled;
use paxos_ssh_client::endpoint::{
    ChannelEvent, CommandStream, NodeEndpoint, StreamInput, StreamOutput,
};
use paxos_ssh_interface::advice::rounded;
use paxos_ssh_interface::wire::error::{Code, Failure};
use rand::RngExt;
use serde::Deserialize;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::timeout;

/// Requests that a stream keeps in flight (a write and a read), so that even a very short election
/// overlaps with a request.
const IN_FLIGHT_MAX: usize = 2;

/// Maximum requests per stream, enough to last through a leadership transfer.
const REQUESTS_MAX: usize = 20_000;

/// The number of extra requests that a stream sends just before the command. The burst is long
/// enough for the command to overtake its last requests. That is possible because the requests pass
/// through a follower, whereas the command goes to the leader directly.
const BURST_REQUESTS: usize = 8;

/// The limit on concurrent requests that is passed to `paxos batch --window`. It allows for the
/// regular requests, the burst, and the one request that a stream sends after the command has
/// finished.
const WINDOW: usize = IN_FLIGHT_MAX + BURST_REQUESTS + 1;

/// Shortened timeout for a node that did not respond to its previous command.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for the streams to start before sending the command anyway.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for the streams to send their bursts.
const BURST_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs all eight checks of `paxos-ctl verify` against a live cluster. If `passive` is set, skips
/// the checks that change the leader. Fails if the operator's credentials are unusable or the user
/// interrupts.
pub fn verify_running(cluster: &Cluster, passive: bool) -> Result<Vec<Verdict>, Failure> {
    let contacts = cluster.topology.nodes.iter().map(Contact::of);
    let client = cluster.node_client()?;
    let wanted = wanted_members(cluster, &client)?;
    let nodes = SshNodes::new(client, contacts);
    let run = format!("{:016x}", rand::rng().random::<u64>());
    let run_lock = RunLock::wait(&nodes.node_client, &cluster.contacts(), || nodes.interrupted())?;
    let verdicts = verify(&nodes, &wanted, &run, passive, Pace::default());
    drop(run_lock);
    verdicts.map_err(|Interrupted(prefix)| {
        let message = "interrupted before all checks were done, so there are no results";
        let hint = format!(
            "keys under {prefix} were deleted where possible; the next verify deletes what remains"
        );
        Failure::new(Code::Interrupted, message, hint)
    })
}

/// Runs commands on the inventory's nodes with the operator's credentials.
pub struct SshNodes {
    node_client: NodeClient,
    contacts: BTreeMap<String, Contact>,
    /// Nodes that did not respond to their previous command.
    silent: RefCell<BTreeSet<String>>,
    interrupted: Arc<AtomicBool>,
}

impl SshNodes {
    pub fn new(node_client: NodeClient, contacts: impl IntoIterator<Item = Contact>) -> SshNodes {
        let contacts = contacts.into_iter().map(|node| (node.name.clone(), node)).collect();
        let interrupted = node_client.catch_interrupts();
        SshNodes { node_client, contacts, silent: RefCell::default(), interrupted }
    }

    fn endpoint(&self, node: &str) -> Option<NodeEndpoint> {
        self.contacts.get(node).map(|contact| self.node_client.endpoint(contact))
    }

    /// Returns `limit`, shortened if the node did not respond last time.
    fn timeout_for(&self, node: &str, limit: Duration) -> Duration {
        if self.silent.borrow().contains(node) { limit.min(SHORT_TIMEOUT) } else { limit }
    }

    /// Opens a batch connection for a command that will be sent later.
    async fn open(&self, node: &str, limit: Duration) -> Result<CommandStream, String> {
        let endpoint = self.endpoint(node).ok_or("unknown node")?;
        let command = format!("paxos batch --window 1 --timeout {}ms", limit.as_millis());
        endpoint
            .ask(command.as_bytes(), endpoint.with_start_time(START_TIMEOUT))
            .await
            .map_err(|error| error.to_string())
    }

    async fn run_command(&self, request: &Ask, limit: Duration) -> NodeCommand {
        let begun = Instant::now();
        let limit = self.timeout_for(&request.node, limit);
        let response = match self.endpoint(&request.node) {
            Some(endpoint) => run_on_node(&endpoint, &request.command, limit).await,
            None => Err("unknown node".to_owned()),
        };
        match &response {
            Ok(_) => self.silent.borrow_mut().remove(&request.node),
            Err(_) => self.silent.borrow_mut().insert(request.node.clone()),
        };
        let response = response.unwrap_or_else(|error| CommandOutput {
            stderr: error.into_bytes(),
            ..CommandOutput::default()
        });
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        NodeCommand {
            node: request.node.clone(),
            command: request.command.clone(),
            exit: response.exit,
            stdout: text(&response.stdout),
            stderr: text(&response.stderr),
            took: begun.elapsed(),
        }
    }
}

impl Nodes for SshNodes {
    fn ask(&self, requests: &[Ask], limit: Duration) -> Vec<NodeCommand> {
        let result =
            futures::future::join_all(requests.iter().map(|ask| self.run_command(ask, limit)));
        self.node_client.run(result)
    }

    fn interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    fn ask_meanwhile(
        &self,
        request: &Ask,
        streams: &[Stream],
        limit: Duration,
    ) -> ResultsUnderLoad {
        let begun = Instant::now();
        let (stage, stages) = watch::channel(CommandStage::Flow);
        let (began, mut beginnings) = mpsc::channel(streams.len().max(1));
        let (burst_sent, mut bursts) = mpsc::channel(streams.len().max(1));

        let flow = |stream: &Stream| {
            let endpoint = self.endpoint(&stream.node);
            let node = stream.node.clone();
            let key = stream.key.clone();
            let connect_timeout = self.timeout_for(&node, START_TIMEOUT);
            let flow = Flow {
                begun,
                connect_timeout,
                limit,
                stages: stages.clone(),
                sent: RefCell::default(),
                open: Cell::default(),
                has_capacity: Notify::new(),
            };
            let began = began.clone();
            let burst_sent = burst_sent.clone();
            async move {
                let requests = match endpoint {
                    Some(endpoint) => flow.run(&endpoint, &key, began, burst_sent).await,
                    None => Err("unknown node".to_owned()),
                };
                (node, requests)
            }
        };
        let flows = futures::future::join_all(streams.iter().map(flow));
        drop((began, burst_sent));

        let command = async {
            let stream = self.open(&request.node, limit).await;
            // Wait until every stream has received its first response. A stream signals this by
            // dropping its sender, so `recv` returns `None` once all have done so. The `bursts`
            // channel below works in the same way. After a timeout, continue without the slow
            // streams.
            let all_began = async { while beginnings.recv().await.is_some() {} };
            let _ = timeout(START_TIMEOUT, all_began).await;
            // Sending fails only if all streams have already ended.
            let _ = stage.send(CommandStage::Burst);
            let all_bursts_sent = async { while bursts.recv().await.is_some() {} };
            let _ = timeout(BURST_TIMEOUT, all_bursts_sent).await;
            let from = begun.elapsed();
            let result = run_on_stream(stream, request, limit).await;
            let span = (from, begun.elapsed());
            let _ = stage.send(CommandStage::Over);
            (result, span)
        };

        // Poll the command first. If its response arrives together with the streams' responses, the
        // command would otherwise seem to have outlasted all their requests.
        let ((result, span), flows) =
            self.node_client.run(async { futures::future::join(command, flows).await });
        let mut results = ResultsUnderLoad { asked: result, span, ..ResultsUnderLoad::default() };
        for (node, requests) in flows {
            match requests {
                Ok(requests) => _ = results.requests.insert(node, requests),
                Err(why) => _ = results.unreached.insert(node, why),
            }
        }
        results
    }
}

/// Runs a command on an already open batch connection, so that the measured time excludes
/// connection setup.
async fn run_on_stream(
    stream: Result<CommandStream, String>,
    request: &Ask,
    limit: Duration,
) -> NodeCommand {
    let begun = Instant::now();
    let node = request.node.clone();
    let command = request.command.clone();
    let mut result = NodeCommand { node, command, ..NodeCommand::default() };
    let line = async {
        let CommandStream { mut input, mut output } = stream?;
        let args = request.command.strip_prefix("paxos ").unwrap_or(&request.command);
        // Ignore write errors, because reading the output gives a more useful error.
        let _ = input.send(format!("@0 {args}\n").into_bytes().into()).await;
        let mut response = Vec::new();
        loop {
            match output.next().await {
                ChannelEvent::Stdout(bytes) => response.extend_from_slice(&bytes),
                ChannelEvent::Stderr(bytes) => {
                    return Err(String::from_utf8_lossy(&bytes).into_owned());
                }
                ChannelEvent::Exit(_) => {}
                ChannelEvent::Closed(reason) => return Err(reason),
            }
            if response.ends_with(b"\n") {
                return Ok(String::from_utf8_lossy(&response).into_owned());
            }
        }
    };
    let response = timeout(limit, line).await;
    let response =
        response.unwrap_or_else(|_| Err(format!("no response within {}", rounded(limit))));
    match response {
        Ok(response) => {
            let line: Option<BatchResponse> = serde_json::from_str(&response).ok();
            let exit = |error: &BatchError| Code::from_name(&error.code).map(Code::exit);
            result.exit = line.and_then(|line| match (line.ok, &line.error) {
                (true, _) => Some(0),
                (false, error) => error.as_ref().and_then(exit).map(i32::from),
            });
            result.stdout = response;
        }
        Err(why) => result.stderr = why,
    }
    result.took = begun.elapsed();
    result
}

fn pending(sent: Duration) -> Timed {
    Timed { sent, answered: None, ok: false, text: String::new() }
}

/// The command's progress, as announced to the streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommandStage {
    /// The command has not been sent yet, and the streams send their regular requests.
    Flow,
    /// The streams should send their bursts now. The command follows immediately afterwards.
    Burst,
    /// The command has finished. Each stream sends one more request, and ends.
    Over,
}

/// The requests of one stream.
struct Flow {
    /// The instant from which all request times are measured.
    begun: Instant,
    connect_timeout: Duration,
    /// The timeout for each request.
    limit: Duration,
    stages: watch::Receiver<CommandStage>,
    /// The requests so far. A request's index is its ID in the batch.
    sent: RefCell<Vec<Timed>>,
    /// The number of requests in flight.
    open: Cell<usize>,
    /// Notified on each response.
    has_capacity: Notify,
}

/// The relevant fields of a `paxos batch` response.
#[derive(Deserialize)]
struct BatchResponse {
    id: String,
    ok: bool,
    #[serde(default)]
    error: Option<BatchError>,
}

#[derive(Deserialize)]
struct BatchError {
    code: String,
    message: String,
}

impl Flow {
    /// Runs the stream and returns its timed requests. Fails if no request could be sent.
    async fn run(
        self,
        endpoint: &NodeEndpoint,
        key: &str,
        began: mpsc::Sender<()>,
        burst_sent: mpsc::Sender<()>,
    ) -> Result<Vec<Timed>, String> {
        let millis = self.limit.as_millis();
        let command = format!("paxos batch --window {WINDOW} --timeout {millis}ms");
        let stream =
            endpoint.ask(command.as_bytes(), endpoint.with_start_time(self.connect_timeout)).await;
        let CommandStream { mut input, mut output } = stream.map_err(|error| error.to_string())?;
        // Poll the reader first, so that the answered requests are replaced in the same poll. If
        // all streams read before any of them sent, no request would be in flight in between.
        let (why, ()) =
            futures::join!(self.read(&mut output, began), self.send(&mut input, key, burst_sent));
        let mut requests = self.sent.into_inner();
        if requests.is_empty() {
            return Err(why);
        }
        for request in requests.iter_mut().filter(|request| request.answered.is_none()) {
            request.text.clone_from(&why);
        }
        Ok(requests)
    }

    /// Keeps requests in flight until the command has finished, and then sends one final request.
    async fn send(&self, input: &mut StreamInput, key: &str, burst_sent: mpsc::Sender<()>) {
        let mut burst_sent = Some(burst_sent);
        let mut left = BURST_REQUESTS;
        for number in 0..REQUESTS_MAX {
            let stage = self.wait_to_send(left > 0).await;
            let line = match number % 2 {
                0 => format!("@{number} put {key} {number}\n"),
                _ => format!("@{number} get {key}\n"),
            };
            self.sent.borrow_mut().push(pending(self.begun.elapsed()));
            self.open.set(self.open.get() + 1);
            if input.send(line.into_bytes().into()).await.is_err() {
                // The request was never sent, so do not count it.
                self.sent.borrow_mut().pop();
                break;
            }
            match stage {
                CommandStage::Flow => {}
                CommandStage::Burst => {
                    left = left.saturating_sub(1);
                    if left == 0 {
                        drop(burst_sent.take());
                    }
                }
                CommandStage::Over => break,
            }
        }
        // Ignore write errors, because reading the output gives a more useful error.
        let _ = input.end().await;
    }

    /// Waits until fewer than `IN_FLIGHT_MAX` requests are in flight, and returns the current
    /// stage. Returns at once for a request of the burst and for the final request.
    async fn wait_to_send(&self, is_burst_unfinished: bool) -> CommandStage {
        let mut stages = self.stages.clone();
        loop {
            let stage = *stages.borrow_and_update();
            let is_urgent = match stage {
                CommandStage::Flow => false,
                CommandStage::Burst => is_burst_unfinished,
                CommandStage::Over => true,
            };
            if is_urgent || self.open.get() < IN_FLIGHT_MAX {
                return stage;
            }
            tokio::select! {
                changed = stages.changed() => if changed.is_err() {
                    return CommandStage::Over;
                },
                () = self.has_capacity.notified() => {}
            }
        }
    }

    /// Reads responses until the stream closes or times out. Returns the reason why reading
    /// stopped, which the caller records as the error of each request that got no response.
    async fn read(&self, output: &mut StreamOutput, began: mpsc::Sender<()>) -> String {
        let mut waiting = Vec::new();
        let mut errors = Vec::new();
        let mut began = Some(began);
        let mut stages = self.stages.clone();
        let overdue = async {
            let _senders_end = stages.wait_for(|stage| *stage == CommandStage::Over).await;
            tokio::time::sleep(self.limit + ROUND_TRIP).await;
        };
        let mut overdue = std::pin::pin!(overdue);
        loop {
            let event = tokio::select! {
                event = output.next() => event,
                () = &mut overdue => return format!("no response within {}", rounded(self.limit)),
            };
            match event {
                ChannelEvent::Stdout(bytes) => waiting.extend_from_slice(&bytes),
                ChannelEvent::Stderr(bytes) => errors.extend_from_slice(&bytes),
                ChannelEvent::Exit(_) => {}
                ChannelEvent::Closed(reason) => {
                    let response = String::from_utf8_lossy(&errors);
                    return format!("{reason} {}", response.trim());
                }
            }
            while let Some(end) = waiting.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = waiting.drain(..=end).collect();
                self.on_response(&line);
                drop(began.take());
            }
        }
    }

    fn on_response(&self, line: &[u8]) {
        let Ok(line) = serde_json::from_slice::<BatchResponse>(line) else { return };
        let Ok(number) = line.id.parse::<usize>() else { return };
        let mut sent = self.sent.borrow_mut();
        let Some(request) = sent.get_mut(number).filter(|known| known.answered.is_none()) else {
            return;
        };
        request.answered = Some(self.begun.elapsed());
        self.open.set(self.open.get().saturating_sub(1));
        self.has_capacity.notify_one();
        // A read may run before the first write, so `not_found` counts as success.
        request.ok = line.ok || line.error.as_ref().is_some_and(|error| error.code == "not_found");
        if let Some(error) = line.error {
            request.text = format!("{} ({})", error.message, error.code);
        }
    }
}

/// Returns the membership that a deployment would produce.
fn wanted_members(cluster: &Cluster, client: &NodeClient) -> Result<Membership, Failure> {
    let mut facts = Facts { state: cluster.state()?, ..Facts::default() };
    // If `paxos-ctl scale` has limited the number of voters, the choice of voters depends on the
    // current membership, so query the nodes for it.
    facts.voters_on_hosts = cluster.voters_on_hosts();
    if facts.voter_limit().is_some() {
        facts.reported =
            Membership::reported(&client.query_all(&cluster.contacts(), QUERY_TIMEOUT));
    }
    Ok(Membership::from(&*scaled(&cluster.topology, &facts)))
}
