//! Clients that run while `scripts/testbed` operates on a cluster. Each sends one request at a time
//! on a few shared keys, until a stop file appears.
//!
//! A request without a response is retried on another node, with the same request ID and transport.
//! After [`REQUEST_TIMEOUT`], the client gives up and records the outcome as unknown.

use super::record::{Call, Entry};
use super::transports::{CommandLine, Library, Nodes, Request, Session, Transport};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The number of keys that are in use at one time.
const KEYS: u64 = 3;

/// How often the clients switch keys, to keep each key's history short enough to check.
const KEY_ROTATION: Duration = Duration::from_secs(5);

/// The minimum interval between a client's requests. It is short enough to detect pauses, and long
/// enough to leave CPU time for seven nodes on two cores.
const INTERVAL: Duration = Duration::from_millis(100);

/// The interval for a client that logs in for each request (three processes and two handshakes).
const LOGIN_INTERVAL: Duration = Duration::from_secs(1);

/// The overall timeout of a request. It is longer than seven isolated nodes need to reconnect.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The state that all clients share.
pub struct Clients {
    /// The ssh_config, which is replaced when the members change.
    pub config: PathBuf,
    /// The clients stop when this file exists.
    pub stop_file: PathBuf,
    begun: Instant,
    record: Mutex<File>,
}

impl Clients {
    /// Prepares the clients, and creates the file `record` for their history.
    pub fn new(config: PathBuf, stop_file: PathBuf, record: &Path) -> Clients {
        let record = File::create(record).expect("the record file can be created");
        Clients { config, stop_file, begun: Instant::now(), record: Mutex::new(record) }
    }

    /// Runs the clients until the stop file appears, then reads the final values from each node.
    pub fn run(&self) {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build();
        let runtime = Arc::new(runtime.expect("the runtime starts"));
        let library = |first| -> Box<dyn Transport> {
            Box::new(Library::new(Arc::clone(&runtime), self.nodes_from(first)))
        };
        let session =
            |first| -> Box<dyn Transport> { Box::new(Session::new(self.nodes_from(first))) };
        let command_line = |first| -> Box<dyn Transport> {
            Box::new(CommandLine { nodes: self.nodes_from(first) })
        };
        // The number is the index of the node that the client tries first.
        let transports = [
            ("library", INTERVAL, library(0)),
            ("library", INTERVAL, library(3)),
            ("ssh", INTERVAL, session(1)),
            ("ssh", INTERVAL, session(4)),
            ("ssh", INTERVAL, session(6)),
            ("paxos", LOGIN_INTERVAL, command_line(2)),
        ];
        std::thread::scope(|scope| {
            for (number, (kind, interval, transport)) in transports.into_iter().enumerate() {
                // Stagger the clients, because a bastion drops some logins if all arrive at once.
                pause(INTERVAL);
                let name = format!("{kind}-{number}");
                scope.spawn(move || self.client(number, &name, interval, transport));
            }
        });
        self.read_final_values(&runtime);
    }

    /// Reads every key from every node, and adds those reads to the history.
    fn read_final_values(&self, runtime: &Arc<Runtime>) {
        let rounds = self.round() + 1;
        for (index, node) in self.nodes_from(0).names().iter().enumerate() {
            let pinned = Nodes { is_pinned: true, ..self.nodes_from(index) };
            let mut transport = Library::new(Arc::clone(runtime), pinned);
            for key in (0..rounds).flat_map(|round| (0..KEYS).map(move |index| key(round, index))) {
                let read = Request { key, call: Call::Get { found: None }, id: String::new() };
                let entry =
                    self.send_with_retries(&format!("{node}, final read"), &read, &mut transport);
                assert!(entry.ended.is_some(), "the final read at {node} failed: {entry:?}");
                self.append(&entry);
            }
        }
    }

    /// Returns all nodes, starting at index `first`.
    fn nodes_from(&self, first: usize) -> Nodes {
        Nodes { config: self.config.clone(), first, is_pinned: false }
    }

    /// Returns the microseconds since recording began.
    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_micros()).expect("the time fits in u64")
    }

    /// Returns the number of the current set of keys.
    fn round(&self) -> u64 {
        self.begun.elapsed().as_secs() / KEY_ROTATION.as_secs()
    }

    /// Runs one client until the stop file appears. It sends requests in pairs on the same key.
    fn client(
        &self,
        number: usize,
        name: &str,
        interval: Duration,
        mut transport: Box<dyn Transport>,
    ) {
        // The key and value of the previous request, if that was a successful read.
        let mut last_read: Option<(String, Option<String>)> = None;
        for sequence in 0_u64.. {
            let next = Instant::now() + interval;
            if self.stop_file.exists() {
                return;
            }
            let pair = sequence / 2;
            let key = key(self.round(), (pair + number as u64) % KEYS);
            let value_read =
                last_read.take().filter(|(read_key, _)| *read_key == key).map(|(_, value)| value);
            let value = format!("v{number}-{sequence}");
            // A pair is a read and then a compare-and-swap that expects the value just read. Every
            // third pair is two unconditional writes instead.
            let call = match (value_read, pair % 3) {
                (Some(expected), _) => Call::PutIf { expected, value, succeeded: None },
                (None, 0) => Call::Put { value },
                (None, _) => Call::Get { found: None },
            };
            let request = Request { key, call, id: format!("{name}-{sequence}") };
            let entry = self.send_with_retries(name, &request, transport.as_mut());
            if let (Call::Get { found }, Some(_)) = (&entry.call, entry.ended) {
                last_read = Some((entry.key.clone(), found.clone()));
            }
            // A read without a response carries no information, so it is not recorded.
            if entry.ended.is_some() || !matches!(entry.call, Call::Get { .. }) {
                self.append(&entry);
            }
            pause(next.saturating_duration_since(Instant::now()));
        }
    }

    /// Sends a request until it gets a response or times out, and returns its history entry.
    fn send_with_retries(
        &self,
        client: &str,
        request: &Request,
        transport: &mut dyn Transport,
    ) -> Entry {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut entry = Entry {
            client: client.to_owned(),
            key: request.key.clone(),
            call: request.call.clone(),
            begun: self.now(),
            ended: None,
            retries: 0,
            last_error: None,
        };
        loop {
            match transport.send(request) {
                Ok(call) => {
                    entry.call = call;
                    entry.ended = Some(self.now());
                    return entry;
                }
                Err(error) => entry.last_error = Some(error),
            }
            if Instant::now() + RETRY_DELAY >= deadline {
                return entry;
            }
            entry.retries += 1;
            transport.reconnect();
            pause(RETRY_DELAY);
        }
    }

    /// Appends an entry to the record file.
    fn append(&self, entry: &Entry) {
        let mut text = serde_json::to_string(entry).expect("the entry can be serialized");
        text.push('\n');
        let mut record = self.record.lock().expect("no client panics while it writes");
        record.write_all(text.as_bytes()).expect("the record can be written");
    }
}

fn key(round: u64, index: u64) -> String {
    format!("life/{round}/{index}")
}

#[expect(clippy::disallowed_methods, reason = "this paces a client, and waits for no condition")]
fn pause(duration: Duration) {
    std::thread::sleep(duration);
}
