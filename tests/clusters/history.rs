//! Black-box clients that record a history for the linearizability checker. Each client holds an
//! `ssh NODE paxos batch` session and sends one request at a time, on a few shared keys.

use super::linearizable::{Event, Operation};
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use support::{ChildGuard, Cluster};

/// The number of keys that are in use at one time.
const KEYS: usize = 4;

/// The request timeout, which is longer than any leader change.
const TIMEOUT: &str = "20s";

/// The load that the clients generate.
#[derive(Debug, Clone, Copy, Default)]
pub struct Pace {
    /// The minimum interval between two requests of a client.
    pub every: Duration,
    /// Whether each node gets a second, read-only client. On a partitioned node, a client that also
    /// writes would block on its first write, and so would not notice stale reads.
    pub readers: bool,
    /// The seed for generating requests.
    pub seed: u64,
}

/// The shared state of the running clients.
pub struct Clients<'a> {
    cluster: &'a Cluster,
    pace: Pace,
    events: Mutex<Vec<Event>>,
    /// See [`Record::refused`].
    refused: AtomicUsize,
    stop: AtomicBool,
    /// Selects the current set of keys. Keys are rotated to keep each history short enough to
    /// check.
    round: AtomicUsize,
}

/// The history that the clients recorded.
pub struct Record {
    pub events: Vec<Event>,
    /// The number of requests that are omitted from `events`, because they had no effect and no
    /// result: rejected writes and failed reads.
    pub refused: usize,
}

/// How many times a client doubles its reconnect backoff. Without a backoff, ten clients that keep
/// starting `ssh` would starve the nodes of CPU while they replay their logs.
const DOUBLINGS_MAX: u32 = 6;

impl<'a> Clients<'a> {
    /// The prefix of all keys that the clients use.
    pub const PREFIX: &'static str = "h";

    /// Runs a client on each of `nodes` until `faults` returns, and returns the history.
    pub fn record(
        cluster: &'a Cluster,
        nodes: &[&'static str],
        faults: impl FnOnce(&Clients<'a>),
    ) -> Record {
        Clients::record_at(Pace::default(), cluster, nodes, faults)
    }

    /// Like `record`, with a custom pace.
    pub fn record_at(
        pace: Pace,
        cluster: &'a Cluster,
        nodes: &[&'static str],
        faults: impl FnOnce(&Clients<'a>),
    ) -> Record {
        let clients = Clients {
            cluster,
            pace,
            events: Mutex::default(),
            refused: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            round: AtomicUsize::new(0),
        };
        std::thread::scope(|scope| {
            let per_node = if pace.readers { 2 } else { 1 };
            for number in 0..per_node * nodes.len() {
                let clients = &clients;
                scope.spawn(move || clients.client(number, nodes));
            }
            // Stop the clients even if `faults` panics, or joining them would hang.
            let stop = StopOnDrop(&clients.stop);
            faults(&clients);
            drop(stop);
        });
        Record {
            events: clients.events.into_inner().expect("no client panicked"),
            refused: clients.refused.into_inner(),
        }
    }

    /// Switches the clients to a new set of keys.
    pub fn next_keys(&self) {
        self.round.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns how many requests have completed.
    pub fn completed(&self) -> usize {
        let events = self.events.lock().expect("no client panics");
        events.iter().filter(|event| event.ended.is_some()).count()
    }

    /// Runs one client, which fails over to the next node whenever its session closes. A client
    /// whose `number` is `nodes.len()` or higher only reads.
    fn client(&self, number: usize, nodes: &[&'static str]) {
        // Each client has its own seed.
        let mut generator =
            RequestGenerator(self.pace.seed.wrapping_mul(1 << 8) + number as u64 + 1);
        let mut requests = 0;
        let mut next_request = Instant::now();
        // The last value that this client saw for each key.
        let mut seen: Vec<Option<String>> = vec![None; KEYS];
        let mut failed_connections = 0;
        for offset in 0.. {
            let node = nodes[(number + offset) % nodes.len()];
            let mut session = Session::open(self.cluster, node);
            // Probe the session first, so that no request is recorded for a failed connection.
            let mut is_connected = session.send("get greeting").is_some();
            failed_connections = if is_connected { 0 } else { failed_connections + 1 };
            loop {
                while Instant::now() < next_request && !self.stop.load(Ordering::Relaxed) {
                    support::pause();
                }
                if self.stop.load(Ordering::Relaxed) {
                    return;
                }
                let backoff = 1 << failed_connections.min(DOUBLINGS_MAX);
                next_request = Instant::now() + self.pace.every * backoff;
                if !is_connected {
                    break;
                }
                requests += 1;
                let key_index = generator.below(KEYS);
                let round = self.round.load(Ordering::Relaxed);
                let key = format!("{}{round}/{key_index}", Clients::PREFIX);
                let (line, mut operation) = if number < nodes.len() {
                    generator.request(&key, &format!("v{number}-{requests}"), &seen[key_index])
                } else {
                    (format!("get {key}"), Operation::Read(None))
                };
                let begun = Instant::now();
                let response = session.send(&line);
                let now = Instant::now();
                is_connected = response.is_some();
                let outcome = match &response {
                    Some(response) => apply_response(&mut operation, response),
                    None => Outcome::Unknown,
                };
                if let (Outcome::Completed, Operation::Read(value)) = (&outcome, &operation) {
                    seen[key_index].clone_from(value);
                }
                let ended = match outcome {
                    Outcome::Completed => Some(now),
                    Outcome::Unknown if !matches!(operation, Operation::Read(_)) => None,
                    _ => {
                        self.refused.fetch_add(1, Ordering::Relaxed);
                        continue;
                    }
                };
                let event = Event { key, operation, begun, ended };
                self.events.lock().expect("no client panics").push(event);
            }
        }
    }
}

/// Sets the stop flag when it is dropped.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What a client knows about a request after the response, or after its session has closed.
enum Outcome {
    /// The request completed, and its result has been stored in the operation.
    Completed,
    /// The request may have been applied.
    Unknown,
    /// The request was certainly not applied.
    NotApplied,
}

/// Stores the node's response in `operation`, and classifies the outcome.
fn apply_response(operation: &mut Operation, response: &serde_json::Value) -> Outcome {
    let is_ok = response["ok"] == true;
    match (response["error"]["code"].as_str(), operation) {
        (Some("unknown_outcome"), _) => return Outcome::Unknown,
        (Some("no_quorum" | "busy"), _) => return Outcome::NotApplied,
        (None, Operation::Read(value)) if is_ok => {
            *value = Some(response["value"].as_str().expect("the value is a string").to_owned());
        }
        (Some("not_found"), Operation::Read(value)) => *value = None,
        (None, Operation::Write(_)) if is_ok => {}
        (None, Operation::WriteIf { succeeded, .. } | Operation::Delete { succeeded }) if is_ok => {
            *succeeded = Some(true);
        }
        (Some("condition_failed"), Operation::WriteIf { succeeded, .. })
        | (Some("not_found"), Operation::Delete { succeeded }) => *succeeded = Some(false),
        (_, operation) => panic!("unexpected response to {operation:?}: {response}"),
    }
    Outcome::Completed
}

/// A long-running `ssh NODE paxos batch`.
struct Session {
    _ssh: ChildGuard,
    /// The standard input and output of `ssh`, or `None` once the session has closed.
    pipes: Option<(ChildStdin, Lines<BufReader<ChildStdout>>)>,
}

impl Session {
    fn open(cluster: &Cluster, node: &str) -> Session {
        let mut command = cluster.ssh_with(&cluster.ssh_config());
        command.args(["-o", "ConnectTimeout=10", node, "paxos", "batch", "--timeout", TIMEOUT]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut ssh = ChildGuard(command.spawn().expect("ssh starts"));
        let stdin = ssh.0.stdin.take().expect("the stream is piped");
        let stdout = ssh.0.stdout.take().expect("the stream is piped");
        Session { _ssh: ssh, pipes: Some((stdin, BufReader::new(stdout).lines())) }
    }

    /// Sends a request and returns the response, or `None` once the session has closed.
    fn send(&mut self, line: &str) -> Option<serde_json::Value> {
        let (stdin, stdout) = self.pipes.as_mut()?;
        let response = stdin
            .write_all(format!("{line}\n").as_bytes())
            .and_then(|()| stdin.flush())
            .ok()
            .and_then(|()| stdout.next()?.ok());
        match response {
            Some(text) => match serde_json::from_str(&text) {
                Ok(response) => Some(response),
                Err(error) => panic!("the response is invalid JSON ({error}): {text}"),
            },
            None => {
                self.pipes = None;
                None
            }
        }
    }
}

/// Generates random requests. A client draws the same numbers in every run with the same seed.
struct RequestGenerator(u64);

impl RequestGenerator {
    fn below(&mut self, limit: usize) -> usize {
        // Knuth's MMIX generator; its upper bits are good enough to mix requests.
        const MULTIPLIER: u64 = 6_364_136_223_846_793_005;
        const INCREMENT: u64 = 1_442_695_040_888_963_407;
        self.0 = self.0.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT);
        usize::try_from(self.0 >> 33).expect("31 bits fit in usize") % limit
    }

    /// Generates a line for `paxos batch`, and its operation. Half are reads. A quarter are
    /// conditional writes, which expect `seen`, the value that this client last read.
    fn request(&mut self, key: &str, value: &str, seen: &Option<String>) -> (String, Operation) {
        let value = value.to_owned();
        match self.below(16) {
            0..=7 => (format!("get {key}"), Operation::Read(None)),
            8..=10 => (format!("put {key} {value}"), Operation::Write(value)),
            11..=14 => {
                let condition = match seen {
                    Some(seen) => format!("--if-value {seen}"),
                    None => "--if-absent".to_owned(),
                };
                let line = format!("put {key} {value} {condition}");
                (line, Operation::WriteIf { expected: seen.clone(), value, succeeded: None })
            }
            _ => (format!("delete {key}"), Operation::Delete { succeeded: None }),
        }
    }
}
