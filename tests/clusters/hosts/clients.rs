//! Clients that run while `scripts/testbed` operates on a cluster. Each sends one request at a time
//! on a few shared keys, until a stop file appears.
//!
//! A request without a response is retried on another node, with the same request ID and transport.
//! After [`WAIT_TIMEOUT`], the client gives up and records the outcome as unknown.

use super::record::{Asked, Line};
use super::transports::{Library, Nodes, Program, Request, Session, Way};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Keys that are in use at one time.
const KEYS: u64 = 3;

/// How often the clients switch keys, to keep each key's history short enough to check.
const ROUND: Duration = Duration::from_secs(5);

/// The minimum interval between a client's requests. It is short enough to detect pauses, and long
/// enough to leave CPU time for seven nodes on two cores.
const EVERY: Duration = Duration::from_millis(100);

/// The interval for a client that logs in for each request (three processes and two handshakes).
const LOGIN_EVERY: Duration = Duration::from_secs(1);

/// The overall timeout of a request. It is longer than seven isolated nodes need to reconnect.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay before a request is retried.
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(300);

/// The state that all clients share.
pub struct Clients {
    /// The ssh_config, which is replaced when the members change.
    pub config: PathBuf,
    /// The clients stop when this file exists.
    pub enough: PathBuf,
    begun: Instant,
    record: Mutex<File>,
}

impl Clients {
    /// # Panics
    /// If the record file cannot be created.
    pub fn new(config: PathBuf, enough: PathBuf, record: &Path) -> Clients {
        let record = File::create(record).expect("the record can be made");
        Clients { config, enough, begun: Instant::now(), record: Mutex::new(record) }
    }

    /// Runs the clients until the stop file appears, then reads the final values from each node.
    pub fn run(&self) {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build();
        let runtime = Arc::new(runtime.expect("a thread can be started"));
        let library = |first| -> Box<dyn Way> {
            Box::new(Library::new(Arc::clone(&runtime), self.from(first)))
        };
        let session = |first| -> Box<dyn Way> { Box::new(Session::new(self.from(first))) };
        let program = |first| -> Box<dyn Way> { Box::new(Program { nodes: self.from(first) }) };
        let ways = [
            ("library", EVERY, library(0)),
            ("library", EVERY, library(3)),
            ("ssh", EVERY, session(1)),
            ("ssh", EVERY, session(4)),
            ("ssh", EVERY, session(6)),
            ("paxos", LOGIN_EVERY, program(2)),
        ];
        std::thread::scope(|scope| {
            for (number, (kind, every, way)) in ways.into_iter().enumerate() {
                // Stagger the clients, because a bastion drops some logins if all arrive at once.
                rest(EVERY);
                let name = format!("{kind}-{number}");
                scope.spawn(move || self.client(number, &name, every, way));
            }
        });
        let rounds = self.round() + 1;
        for (at, node) in self.from(0).names().iter().enumerate() {
            let own = Nodes { is_pinned: true, ..self.from(at) };
            let mut way = Library::new(Arc::clone(&runtime), own);
            for key in (0..rounds).flat_map(|round| (0..KEYS).map(move |at| key(round, at))) {
                let read = Request { key, asked: Asked::Get { found: None }, id: String::new() };
                let line = self.until_answered(&format!("{node} in the end"), &read, &mut way);
                assert!(line.ended.is_some(), "{node} does not say what it holds: {line:?}");
                self.note(&line);
            }
        }
    }

    /// Returns all nodes, starting at index `first`.
    fn from(&self, first: usize) -> Nodes {
        Nodes { config: self.config.clone(), first, is_pinned: false }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_micros()).expect("less than an age")
    }

    fn round(&self) -> u64 {
        self.begun.elapsed().as_secs() / ROUND.as_secs()
    }

    fn client(&self, number: usize, name: &str, every: Duration, mut way: Box<dyn Way>) {
        let mut seen: Option<(String, Option<String>)> = None;
        for turn in 0_u64.. {
            let next = Instant::now() + every;
            if self.enough.exists() {
                return;
            }
            let pair = turn / 2;
            let key = key(self.round(), (pair + number as u64) % KEYS);
            let held = seen.take().filter(|(seen, _)| *seen == key).map(|(_, held)| held);
            let value = format!("v{number}-{turn}");
            // A read, then a write that depends on it; every third time two independent requests.
            let asked = match (held, pair % 3) {
                (Some(holds), _) => Asked::PutIf { holds, value, told: None },
                (None, 0) => Asked::Put { value },
                (None, _) => Asked::Get { found: None },
            };
            let request = Request { key, asked, id: format!("{name}-{turn}") };
            let line = self.until_answered(name, &request, way.as_mut());
            if let (Asked::Get { found }, Some(_)) = (&line.asked, line.ended) {
                seen = Some((line.key.clone(), found.clone()));
            }
            // A read without a response carries no information, so it is not recorded.
            if line.ended.is_some() || !matches!(line.asked, Asked::Get { .. }) {
                self.note(&line);
            }
            rest(next.saturating_duration_since(Instant::now()));
        }
    }

    fn until_answered(&self, client: &str, request: &Request, way: &mut dyn Way) -> Line {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut line = Line {
            client: client.to_owned(),
            key: request.key.clone(),
            asked: request.asked.clone(),
            begun: self.now(),
            ended: None,
            again: 0,
            trouble: None,
        };
        loop {
            match way.ask(request) {
                Ok(asked) => {
                    line.asked = asked;
                    line.ended = Some(self.now());
                    return line;
                }
                Err(why) => line.trouble = Some(why),
            }
            if Instant::now() + TRY_AGAIN_AFTER >= deadline {
                return line;
            }
            line.again += 1;
            way.turn_away();
            rest(TRY_AGAIN_AFTER);
        }
    }

    fn note(&self, line: &Line) {
        let mut text = serde_json::to_string(line).expect("it is plain data");
        text.push('\n');
        let mut record = self.record.lock().expect("no client panics while it writes");
        record.write_all(text.as_bytes()).expect("the record can be written");
    }
}

fn key(round: u64, at: u64) -> String {
    format!("life/{round}/{at}")
}

#[expect(clippy::disallowed_methods, reason = "a client's pace, which waits for nothing")]
fn rest(pause: Duration) {
    std::thread::sleep(pause);
}
