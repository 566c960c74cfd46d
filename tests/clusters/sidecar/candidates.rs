//! Tests that only candidates hold a lock or lead an election, whatever else lies under its name.
//!
//! Each case is a list of steps. After every step, the sidecar's view of the lock is compared with
//! a plain list of the candidates.

use super::{Response, Sidecar};
use crate::coordination::one_node;
use crate::permit;
use serde_json::{Value, json};
use std::io::{ErrorKind, Read};
use std::os::unix::net::UnixStream;
use support::poll_until;
use support::random::Random;

/// The kinds of keys under `NAME/` that are not candidates.
#[derive(Debug, Clone, Copy)]
enum Stray {
    Plain,
    NumberWithoutLease,
    LeasedWord,
    /// A leased key whose name is this prefix and four digits.
    LeasedNumber(&'static str),
    NestedLock,
}

const STRAYS: [Stray; 9] = [
    Stray::Plain,
    Stray::NumberWithoutLease,
    Stray::LeasedWord,
    Stray::NestedLock,
    // A date, a host, a negative number, and the neighbours of the random lease IDs.
    Stray::LeasedNumber("2027"),
    Stray::LeasedNumber("db"),
    Stray::LeasedNumber("-"),
    Stray::LeasedNumber("3fffffffffff"),
    Stray::LeasedNumber("800000000000"),
];

#[derive(Debug, Clone, Copy)]
enum Step {
    /// A client requests the lock.
    Join,
    /// A candidate appears whose name is a random lease ID other than its own, as `--at-least`
    /// leaves it.
    Foreign,
    /// One transaction writes this many stray keys.
    Write(Stray, u64),
    /// The key at this position in the queue is deleted.
    Delete(usize),
    /// The key at this position in the queue is written without a lease.
    Detach(usize),
}

struct Candidate {
    key: String,
    /// The lock request, until it has had its response.
    request: Option<UnixStream>,
}

struct Case<'a> {
    sidecar: &'a Sidecar,
    name: String,
    holders: usize,
    /// A lease for stray keys, and for the request that tests whether the lock is free.
    lease: String,
    queue: Vec<Candidate>,
    written: u64,
}

impl Case<'_> {
    fn run(sidecar: &Sidecar, holders: usize, steps: &[Step]) {
        println!("{holders} holders: {steps:?}");
        let lease = sidecar.grant_lease();
        let name = format!("job{lease}");
        let mut case = Case { sidecar, name, holders, lease, queue: Vec::new(), written: 0 };
        for step in steps {
            case.apply(*step);
            case.check();
        }
    }

    fn value(&self) -> String {
        if self.holders > 1 { self.holders.to_string() } else { String::new() }
    }

    fn lock_request(&self, lease: &str) -> String {
        format!("POST /v1/lock/{}?lease={lease}&holders={}", self.name, self.holders)
    }

    fn write(&self, operations: Vec<Value>) {
        let txn = json!({"then": operations}).to_string();
        self.sidecar.request_with("POST /v1/txn", "", txn.as_bytes()).expect(200);
    }

    fn stray(&mut self, kind: Stray) -> Value {
        self.written += 1;
        let (name, number, lease) = (&self.name, self.written, &self.lease);
        let (key, lease) = match kind {
            Stray::Plain => (format!("{name}/last-run{number}"), None),
            Stray::NumberWithoutLease => (format!("{name}/ffff{number}"), None),
            Stray::LeasedWord => (format!("{name}/worker{number}"), Some(lease)),
            Stray::LeasedNumber(start) => (format!("{name}/{start}{number:04}"), Some(lease)),
            Stray::NestedLock => (format!("{name}/{number}/{lease}"), Some(lease)),
        };
        let mut put = json!({"op": "put", "key": key, "value": "stray"});
        if let Some(lease) = lease {
            put["lease"] = json!(lease);
        }
        put
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Join => {
                let lease = self.sidecar.grant_lease();
                let key = format!("{}/{}", self.name, lease.trim_start_matches('0'));
                let request = Some(self.sidecar.send(&self.lock_request(&lease), "", b""));
                let has_joined =
                    || self.sidecar.request(&format!("GET /v1/kv/{key}")).status == 200;
                poll_until("the client is in the queue", || has_joined().then_some(()));
                self.queue.push(Candidate { key, request });
            }
            Step::Foreign => {
                self.written += 1;
                let key = format!("{}/{}{:015x}", self.name, 4 + self.written % 4, self.written);
                let value = self.value();
                self.write(vec![
                    json!({"op": "put", "key": key, "value": value, "lease": self.lease}),
                ]);
                self.queue.push(Candidate { key, request: None });
            }
            Step::Write(kind, count) => {
                let puts = (0..count).map(|_| self.stray(kind)).collect();
                self.write(puts);
            }
            Step::Delete(position) | Step::Detach(position) if position < self.queue.len() => {
                let Candidate { key, request } = self.queue.remove(position);
                self.write(vec![match step {
                    Step::Delete(_) => json!({"op": "delete", "key": key}),
                    _ => json!({"op": "put", "key": key, "value": self.value()}),
                }]);
                if let Some(request) = request {
                    assert_eq!(Response::read(request).expect(409).error_code(), "lost");
                }
            }
            Step::Delete(_) | Step::Detach(_) => {}
        }
    }

    fn check(&mut self) {
        let holding = self.holders.min(self.queue.len());
        for request in self.queue[..holding].iter_mut().filter_map(|it| it.request.take()) {
            Response::read(request).expect(200);
        }

        let expected: Vec<&str> = self.queue.iter().map(|it| it.key.as_str()).collect();
        let shown = self.sidecar.request(&format!("GET /v1/lock/{}", self.name)).json();
        let keys = |role: &str| -> Vec<&str> {
            shown[role].as_array().unwrap().iter().map(|it| it["key"].as_str().unwrap()).collect()
        };
        assert_eq!(keys("holders"), expected[..holding]);
        assert_eq!(keys("waiters"), expected[holding..]);
        assert_eq!(shown["count"], expected.len());

        let observe = format!("GET /v1/election/{}?limit=1&vacancies", self.name);
        let line = self.sidecar.response_lines(&observe, "").find(|line| line.starts_with('{'));
        let leader: Value = serde_json::from_str(&line.unwrap()).unwrap();
        assert_eq!(leader["key"].as_str(), expected.first().copied());

        let tried = self.sidecar.request(&format!("{}&wait=0s", self.lock_request(&self.lease)));
        if self.queue.len() < self.holders {
            self.write(vec![json!({"op": "delete", "key": tried.expect(200).json()["key"]})]);
        } else {
            assert_eq!(tried.expect(409).error_code(), "not_acquired");
        }

        for mut waiter in self.queue.iter().filter_map(|it| it.request.as_ref()) {
            waiter.set_nonblocking(true).unwrap();
            let read = waiter.read(&mut [0]).map_err(|error| error.kind());
            assert_eq!(read, Err(ErrorKind::WouldBlock), "a waiter has had a response");
            waiter.set_nonblocking(false).unwrap();
        }
    }
}

#[test]
fn a_holder_a_stray_key_and_a_waiter_in_every_order() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    for kind in STRAYS {
        for position in 0..=2 {
            for release in [Step::Delete(0), Step::Detach(0)] {
                let mut steps = vec![Step::Join, Step::Join, release, release];
                steps.insert(position, Step::Write(kind, 1));
                Case::run(&sidecar, 1, &steps);
            }
        }
    }
}

#[test]
fn generated_queues_ignore_stray_keys() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    for seed in 0..18 {
        let mut random = Random::new(seed);
        let step = |_| match random.below(10) {
            0..=2 => Step::Join,
            3 => Step::Foreign,
            // `--show` reads 100 keys at first.
            4..=6 => {
                let count = [1, 3, 120][random.below(3) as usize];
                Step::Write(STRAYS[random.below(STRAYS.len() as u64) as usize], count)
            }
            7 | 8 => Step::Delete(random.below(3) as usize),
            _ => Step::Detach(random.below(3) as usize),
        };
        let steps: Vec<Step> = (0..14).map(step).collect();
        Case::run(&sidecar, 1 + seed as usize % 3, &steps);
    }
}

#[test]
fn several_pages_of_stray_keys_do_not_hide_the_holder() {
    let _permit = permit::ordinary();
    let cluster = one_node();
    let sidecar = Sidecar::start(&cluster, &[]);
    let lease = sidecar.grant_lease();
    let mut case = Case {
        sidecar: &sidecar,
        name: "job".into(),
        holders: 1,
        lease,
        queue: vec![],
        written: 0,
    };
    // The keys of nested locks sort before, between and after the candidates' keys.
    for step in [Step::Foreign, Step::Join, Step::Join] {
        (0..50).for_each(|_| case.apply(Step::Write(Stray::NestedLock, 128)));
        case.apply(step);
    }
    for _ in 0..3 {
        case.check();
        case.apply(Step::Delete(0));
    }
    case.check();
}
