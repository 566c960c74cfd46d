//! The simulated key-value clients.
//!
//! Clients write unique keys once each, and list those keys. They also write, compare, delete and
//! read a few shared keys, called *registers*, which are checked for linearizability.
//!
//! Many writes have a request id. If the outcome of such a write is unknown, the client usually
//! retries at a random node. Clients sometimes also retry a completed write, or reuse its id for a
//! different request.

use crate::checks::Machine;
use crate::checks::acknowledged::Acknowledged;
use crate::checks::linearizable::{self, Open};
use crate::checks::violated;
use crate::world::node::SimNode;
use crate::world::{Action, World};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use paxos_ssh::internal::node::{Event, Lookup, Read, Reply, RequestError, Write, caller};
use paxos_ssh::internal::store::Operation;
use paxos_ssh::node::driver::StoreView;
use paxos_ssh::store::command::{Condition, VALUE_BYTES_MAX};
use paxos_ssh::store::outcome::Outcome;
use paxos_ssh::store::request::Request as StoreRequest;
use paxos_ssh::wire::peer::store_call::{Found, Query};
use paxos_ssh::wire::show::answer::Record;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The base timeout of a request.
const CLIENT_DEADLINE: Duration = Duration::from_secs(2);

/// The timeout is extended by this many syncs of the slowest disk, and by `CLIENT_TRANSFERS` times
/// the transfer time of the largest value.
const CLIENT_SYNCS: u32 = 5;
const CLIENT_TRANSFERS: u64 = 8;

/// Replaces `CLIENT_SYNCS` below cluster version 4, where the leader does not know request
/// deadlines. With the smallest proposal window, only two commands are chosen per sync, so a dozen
/// clients with a shorter timeout would never be served.
const CLIENT_SYNCS_WITHOUT_DEADLINES: u32 = 10;

/// How long a client waits beyond the timeout, in case the node is paused.
const CLIENT_PATIENCE: Duration = Duration::from_secs(1);

/// The range of intervals at which a client polls for its response.
const PAUSE_MICROS: (u64, u64) = (500, 4_000);
const LIGHT_PAUSE_MICROS: (u64, u64) = (2_000, 16_000);

/// The number of registers.
const REGISTERS: u64 = 3;

/// The page size of a listing. It is small, so that listings have many pages.
const LISTED: u64 = 3;

/// The offset of the ids of probe clients, which check that one node serves every kind of request.
const PROBES: u64 = 100_000;

/// The prefix of the keys that are written only once.
const OWN_KEYS: &[u8] = b"c";

/// The most pages that a client reads from one listing.
const PAGES_MAX: u64 = 8;

/// Receives a node's response, unless the node crashes first.
struct Answer<T>(Arc<Mutex<Option<Result<T, RequestError>>>>);

enum Told<T> {
    Nothing,
    Answer(T),
    /// The request was definitely not applied.
    Refused,
    /// The request was rejected for lack of space.
    Full,
    /// The outcome is unknown.
    Unknown,
}

impl<T: Send + 'static> Answer<T> {
    fn new() -> (Answer<T>, Reply<T>) {
        let answer = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&answer);
        (Answer(answer), Box::new(move |told| *slot.lock().unwrap() = Some(told)))
    }

    fn look(&self) -> Told<T> {
        match self.0.lock().unwrap().take() {
            Some(Ok(answer)) => Told::Answer(answer),
            Some(Err(RequestError::NoSpace { .. })) => Told::Full,
            Some(Err(RequestError::Busy(why))) if why.contains("store_bytes_max") => Told::Full,
            Some(Err(RequestError::UnknownOutcome(_) | RequestError::Internal(_))) => Told::Unknown,
            Some(Err(_)) => Told::Refused,
            // The node crashed and dropped the reply callback.
            None if Arc::strong_count(&self.0) == 1 => Told::Unknown,
            None => Told::Nothing,
        }
    }
}

/// The result of a read: the store's revision, and the key's value with its modification revision.
type Seen = (u64, Option<(Bytes, u64)>);

/// A write, from its first attempt to its last.
struct Request {
    key: Bytes,
    value: u64,
    operation: Operation,
    request_id: Option<String>,
    /// The operation as recorded by the linearizability checker, if the key is a register.
    register: Option<(Open, linearizable::Operation)>,
    /// Whether an attempt may have been applied without an acknowledgement.
    perhaps: bool,
    /// The expected outcome, if this request reuses the id of a completed request.
    known: Option<Outcome>,
}

enum Waiting {
    Write {
        request: Request,
        answer: Answer<Outcome>,
    },
    Read {
        floor: u64,
        register: u64,
        open: Open,
        answer: Answer<Seen>,
    },
    List {
        listing: Listing,
        answer: Answer<Found>,
    },
    /// A single page of the keys that follow `after`, read from a node's own store.
    Page {
        floor: u64,
        after: Bytes,
        answer: Answer<Found>,
    },
}

/// A list that is read page by page, through a node without a store.
struct Listing {
    floor: u64,
    machine: Machine,
    life: u64,
    token: u64,
    page: u64,
    /// The last key of the previous page, and the revision that all pages must have.
    before: Option<(Bytes, u64)>,
}

impl Listing {
    /// Builds the request for the next page.
    fn event(&self, deadline: Duration, reply: Reply<Found>) -> Event {
        let query = Query::List {
            prefix: Bytes::from_static(OWN_KEYS),
            after: self.before.as_ref().map(|(key, _)| key.clone()),
            keys_only: false,
            limit: LISTED,
        };
        let (token, page, linearizable) = (self.token, self.page, true);
        Event::Lookup(Lookup { token, page, linearizable, deadline, query, reply })
    }

    /// Checks that a page continues the previous page. Returns whether to read another page.
    fn turn(&mut self, found: &Found, acknowledged: &mut Acknowledged) -> bool {
        acknowledged.read(self.floor, found.revision);
        let after = self.before.as_ref().map(|(key, _)| key.clone()).unwrap_or_default();
        acknowledged.listed(&after, found);
        let last = found.records.last().map(|record| record.key.clone());
        let last = last.or(self.before.as_ref().map(|(key, _)| key.clone()));
        // Stop if the revision has changed. A real node would fail the listing in this case.
        let is_same = self.before.as_ref().is_none_or(|(_, revision)| *revision == found.revision);
        self.before = last.map(|key| (key, found.revision));
        self.page += 1;
        is_same && !found.ended && self.page < PAGES_MAX
    }
}

/// The numbers of requests that a client has completed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Done {
    writes: u64,
    reads: u64,
    lists: u64,
}

impl Done {
    fn reaches(&self, goal: &Done) -> bool {
        self.writes >= goal.writes && self.reads >= goal.reads && self.lists >= goal.lists
    }
}

/// A kind of request.
enum Wish {
    OwnWrite,
    RegisterWrite,
    Read,
    List,
}

/// The bandwidth of a client, about 30 Mbit/s, if the network has no limit. Without it, six clients
/// with megabyte values would write a gigabyte per second, and a lagging node could never catch up.
const LINE_BYTES_PER_MICRO: u64 = 4;

#[derive(Default)]
struct Client {
    done: Done,
    waiting: Option<Waiting>,
    /// When the pending request was sent.
    since: u64,
    /// The write to retry next.
    again: Option<Request>,
    /// The value and modification revision that the client last read from each register.
    seen: BTreeMap<u64, Option<(u64, u64)>>,
    /// If set, the client uses only this node.
    only: Option<Machine>,
    /// Whether this is a probe, which makes one request of each kind at its node.
    is_probe: bool,
}

impl Waiting {
    /// Returns the size of the value being written, or 0 for other requests.
    fn value_bytes(&self) -> u64 {
        match self {
            Waiting::Write {
                request:
                    Request { operation: Operation::Request(StoreRequest::Put { value, .. }), .. },
                ..
            } => value.len() as u64,
            _ => 0,
        }
    }
}

/// All key-value clients of a simulation.
#[derive(Default)]
pub struct Clients {
    /// Reduces the request rate to a quarter, for tests that only need background load.
    pub are_light: bool,
    clients: BTreeMap<u64, Box<Client>>,
    /// The request counts at which each client stops.
    enough: BTreeMap<u64, Done>,
    /// Makes values and names unique.
    next: u64,
}

impl Clients {
    /// Returns the request counts that each client must reach to show that the cluster has
    /// recovered.
    pub fn goal(&self) -> BTreeMap<u64, Done> {
        let more = |client: &Client| match client.is_probe {
            true => Done { writes: 1, reads: 1, lists: 1 },
            false => Done { writes: client.done.writes + 4, ..Done::default() },
        };
        self.clients.iter().map(|(id, client)| (*id, more(client))).collect()
    }

    /// Returns whether all clients have reached their goal, ignoring clients that only use a `lost`
    /// node.
    pub fn have_reached(&self, goal: &BTreeMap<u64, Done>, lost: impl Fn(Machine) -> bool) -> bool {
        let has =
            |client: &Client, goal| client.done.reaches(goal) || client.only.is_some_and(&lost);
        goal.iter().all(|(id, goal)| self.clients.get(id).is_some_and(|c| has(c, goal)))
    }

    /// Describes each client that has not reached its goal.
    pub fn stuck(&self, goal: &BTreeMap<u64, Done>) -> Vec<String> {
        let behind = self.clients.iter().filter(|(id, client)| !client.done.reaches(&goal[id]));
        let tell = |(id, client): (&u64, &Client)| {
            let what = match &client.waiting {
                None => "asks nobody".to_owned(),
                Some(Waiting::Write { request, .. }) => format!("writes {:?}", request.key),
                Some(Waiting::Read { register, .. }) => format!("reads register {register}"),
                Some(Waiting::List { listing, .. }) => format!("lists at {}", listing.machine),
                Some(Waiting::Page { .. }) => "lists".to_owned(),
            };
            format!("client {id} did {:?} of {:?}, {what}", client.done, goal[id])
        };
        behind.map(|(id, client)| tell((id, client))).collect()
    }

    /// Makes each client stop when it reaches its goal.
    pub fn stop_at(&mut self, goal: BTreeMap<u64, Done>) {
        self.enough = goal;
    }

    /// Stops all clients. The outcomes of their pending requests stay unknown.
    pub fn leave(&mut self) {
        self.clients.clear();
    }

    pub fn done(&self, client: u64) -> u64 {
        self.clients.get(&client).map_or(0, |client| client.done.writes)
    }
}

fn register_key(register: u64) -> Bytes {
    Bytes::from(format!("r{register}"))
}

/// Returns the number at the start of a value. The rest of the value is padding.
fn as_value(bytes: &Bytes) -> Option<u64> {
    bytes.first_chunk().map(|number| u64::from_be_bytes(*number))
}

/// Returns the error for a node that dropped its store during a read.
fn no_store() -> RequestError {
    RequestError::NoQuorum("this node keeps no store any more".to_owned())
}

/// Encodes `number` as a value. Multiples of `large_every` are padded to the maximum size.
fn value_of(number: u64, large_every: Option<u64>) -> Bytes {
    let mut value = number.to_be_bytes().to_vec();
    if large_every.is_some_and(|every| number.is_multiple_of(every)) {
        value.resize(VALUE_BYTES_MAX, number as u8);
    }
    Bytes::from(value)
}

impl World {
    pub fn add_client(&mut self, id: u64) {
        self.clients.clients.insert(id, Box::default());
        self.after(1_000, Action::Client(id));
    }

    /// Adds a client that only writes unique keys, and only uses `machine`.
    pub fn add_client_of(&mut self, id: u64, machine: Machine) {
        self.add_client(id);
        self.clients.clients.get_mut(&id).unwrap().only = Some(machine);
    }

    pub fn deadline(&self, machine: Machine) -> Duration {
        let driver = self.nodes[&machine].driver.as_ref();
        driver.map_or(Duration::ZERO, |driver| driver.now()) + self.answers_within()
    }

    /// Returns the request timeout for this simulation.
    pub fn answers_within(&self) -> Duration {
        let rate = self.shape.bytes_per_second.filter(|_| self.shape.large_every.is_some());
        let transfer = rate.map_or(0, |rate| VALUE_BYTES_MAX as u64 * 1_000_000 / rate);
        let transfers = Duration::from_micros(transfer * CLIENT_TRANSFERS);
        let has_deadlines = self.checks.time.has_marks();
        let syncs = if has_deadlines { CLIENT_SYNCS } else { CLIENT_SYNCS_WITHOUT_DEADLINES };
        CLIENT_DEADLINE + self.slowest_sync() * syncs + transfers
    }

    /// Runs one step of a client: polls for a response, and sends the next request if none is
    /// pending.
    pub fn client(&mut self, id: u64) {
        let Some(mut client) = self.clients.clients.remove(&id) else { return };
        if let Some(waiting) = client.waiting.take() {
            client.waiting = self.look(&mut client, waiting);
        }
        let mut sent = 0;
        let has_enough = self.clients.enough.get(&id).is_some_and(|goal| client.done.reaches(goal));
        if client.waiting.is_none() && !has_enough {
            self.ask(id, &mut client);
            sent = client.waiting.as_ref().map_or(0, Waiting::value_bytes);
        }
        self.clients.clients.insert(id, client);
        let is_bounded = self.shape.bytes_per_second.is_some();
        let line = if is_bounded { 0 } else { sent / LINE_BYTES_PER_MICRO };
        let (least, most) = if self.clients.are_light { LIGHT_PAUSE_MICROS } else { PAUSE_MICROS };
        let pause = self.random.between(least, most) + line;
        self.after(pause, Action::Client(id));
    }

    /// Adds a client that sends a write, a read and a listing to `machine`.
    pub fn add_probe(&mut self, machine: Machine) {
        let id = PROBES + machine.0;
        self.add_client_of(id, machine);
        self.clients.clients.get_mut(&id).unwrap().is_probe = true;
    }

    /// Handles the response to a pending request, if it has arrived. Returns the request that is
    /// pending afterwards.
    fn look(&mut self, client: &mut Client, waiting: Waiting) -> Option<Waiting> {
        let patience = (self.answers_within() + CLIENT_PATIENCE).as_micros() as u64;
        let late = self.micros() - client.since > patience;
        match waiting {
            Waiting::Write { request, answer } => match answer.look() {
                Told::Nothing if !late => Some(Waiting::Write { request, answer }),
                told => {
                    let is_full = matches!(told, Told::Answer(Outcome::RequestIdsFull));
                    self.settle(client, request, if is_full { Told::Full } else { told });
                    None
                }
            },
            Waiting::Read { floor, register, open, answer } => match answer.look() {
                Told::Nothing if !late => Some(Waiting::Read { floor, register, open, answer }),
                Told::Answer((revision, value)) => {
                    client.done.reads += 1;
                    self.checks.acknowledged.read(floor, revision);
                    let seen = value.and_then(|(value, since)| Some((as_value(&value)?, since)));
                    client.seen.insert(register, seen);
                    let value = seen.map(|(value, _)| value);
                    let (read, now) = (linearizable::Operation::Read(value), self.micros());
                    self.checks.registers.end(open, read, now);
                    None
                }
                _ => None,
            },
            Waiting::Page { floor, after, answer } => match answer.look() {
                Told::Nothing if !late => Some(Waiting::Page { floor, after, answer }),
                Told::Answer(found) => {
                    client.done.lists += 1;
                    self.checks.acknowledged.read(floor, found.revision);
                    self.checks.acknowledged.listed(&after, &found);
                    None
                }
                _ => None,
            },
            Waiting::List { mut listing, answer } => {
                let machine = listing.machine;
                let goes_on = match answer.look() {
                    Told::Nothing if !late => return Some(Waiting::List { listing, answer }),
                    Told::Answer(found) => {
                        client.done.lists += 1;
                        listing.turn(&found, &mut self.checks.acknowledged)
                    }
                    _ => false,
                };
                let is_same = |node: &SimNode| node.life == listing.life;
                if !self.nodes.get(&machine).is_some_and(is_same) {
                    return None;
                }
                if !goes_on || !self.is_awake(machine) {
                    self.event(machine, Event::Leave(listing.token));
                    return None;
                }
                client.since = self.micros();
                let (answer, reply) = Answer::new();
                let event = listing.event(self.deadline(machine), reply);
                self.event(machine, event);
                Some(Waiting::List { listing, answer })
            }
        }
    }

    /// Handles the result of one write attempt.
    fn settle(&mut self, client: &mut Client, mut request: Request, told: Told<Outcome>) {
        if let Some(known) = &request.known {
            if let Told::Answer(outcome) = told {
                self.checks.sessions.told(&request.key, known, &outcome);
            }
            return;
        }
        // A rejection counts as progress if a store really is short of space.
        client.done.writes += u64::from(matches!(told, Told::Full) && self.is_half_full());
        match told {
            Told::Answer(outcome) => self.answered(client, request, &outcome),
            Told::Refused | Told::Full if !request.perhaps => match request.register {
                Some((open, _)) => self.checks.registers.forget(open),
                None => self.checks.acknowledged.refused(&request.key),
            },
            Told::Refused | Told::Full | Told::Unknown | Told::Nothing => {
                request.perhaps = true;
                if request.request_id.is_some() && self.random.per_mille(900) {
                    client.again = Some(request);
                }
            }
        }
    }

    /// Returns whether a store uses more than half of its limit, beyond which new request ids may
    /// be rejected.
    fn is_half_full(&self) -> bool {
        let mut stores = self.nodes.values().filter_map(|node| node.driver.as_ref()?.store());
        self.shape.store_limit.is_some_and(|limit| stores.any(|store| 2 * store.memory() > limit))
    }

    fn answered(&mut self, client: &mut Client, request: Request, outcome: &Outcome) {
        let may_fail = |condition: &Condition| *condition != Condition::Always;
        let revision = match (outcome, &request.operation) {
            (Outcome::Written { revision }, Operation::Request(StoreRequest::Put { .. }))
            | (Outcome::Deleted { revision }, Operation::Request(StoreRequest::Delete { .. })) => {
                Some(*revision)
            }
            (Outcome::NotFound, Operation::Request(StoreRequest::Delete { .. })) => None,
            (
                Outcome::ConditionFailed { .. },
                Operation::Request(StoreRequest::Put { condition, .. })
                | Operation::Request(StoreRequest::Delete { condition, .. }),
            ) if may_fail(condition) => None,
            (other, asked) => violated("sessions", &format!("{asked:?} was answered {other:?}")),
        };
        client.done.writes += 1;
        self.repeat_at_times(client, &request, outcome);
        let Some((open, asked)) = request.register else {
            let Some(revision) = revision else {
                violated("sessions", "a plain put failed");
            };
            let value = value_of(request.value, self.shape.large_every);
            self.checks.acknowledged.wrote(&request.key, value, revision);
            return;
        };
        if let Some(revision) = revision {
            self.checks.acknowledged.changed(revision);
        }
        let told = Some(revision.is_some());
        let operation = match asked {
            linearizable::Operation::WriteIf { holds, value, .. } => {
                linearizable::Operation::WriteIf { holds, value, told }
            }
            linearizable::Operation::Delete { .. } => linearizable::Operation::Delete { told },
            linearizable::Operation::DeleteIf { holds, .. } => {
                linearizable::Operation::DeleteIf { holds, told }
            }
            plain => plain,
        };
        let now = self.micros();
        self.checks.registers.end(open, operation, now);
    }

    /// Occasionally schedules a retry of a completed request, or a different request with the same
    /// id.
    fn repeat_at_times(&mut self, client: &mut Client, request: &Request, outcome: &Outcome) {
        if request.request_id.is_none() || client.is_probe {
            return;
        }
        let key = Bytes::from_static(b"nobody's");
        let other = Operation::delete(key, Condition::Always);
        let (operation, known) = match self.random.below(1_000) {
            0..80 => (request.operation.clone(), *outcome),
            80..100 => (other, Outcome::RequestIdReused),
            _ => return,
        };
        client.again = Some(Request {
            key: request.key.clone(),
            value: request.value,
            operation,
            request_id: request.request_id.clone(),
            register: None,
            perhaps: false,
            known: Some(known),
        });
    }

    fn ask(&mut self, id: u64, client: &mut Client) {
        let machine = client.only.unwrap_or_else(|| self.any_machine());
        // Skip a paused node half of the time. Otherwise, send the request and let it wait.
        if !self.is_up(machine) || (!self.is_awake(machine) && self.random.per_mille(500)) {
            return;
        }
        // After the faults are healed, clients use only current members.
        if !self.faulty && !self.is_member(machine) {
            return;
        }
        client.since = self.micros();
        self.clients.next += 1;
        let waiting = if let Some(request) = client.again.take() {
            self.checks.sessions.repeated();
            self.write(id, machine, request)
        } else {
            match self.wish(client) {
                Wish::OwnWrite => {
                    let request = self.own_write(id);
                    self.write(id, machine, request)
                }
                Wish::RegisterWrite => {
                    let request = self.register_write(id, client);
                    self.write(id, machine, request)
                }
                Wish::Read => self.read(machine),
                Wish::List => self.list(machine),
            }
        };
        client.waiting = Some(waiting);
    }

    /// Chooses the kind of the client's next request.
    fn wish(&mut self, client: &Client) -> Wish {
        let done = client.done;
        if client.only.is_some() {
            return match client.is_probe && done.writes > 0 {
                true if done.reads == 0 => Wish::Read,
                true if done.lists == 0 => Wish::List,
                _ => Wish::OwnWrite,
            };
        }
        match self.random.below(1_000) {
            0..400 => Wish::OwnWrite,
            400..650 => Wish::RegisterWrite,
            650..880 => Wish::Read,
            _ => Wish::List,
        }
    }

    /// A write of a key that no other client writes.
    fn own_write(&mut self, id: u64) -> Request {
        let number = self.clients.next;
        let key = Bytes::from(format!("c{id}-{number}"));
        let value = value_of(number, self.shape.large_every);
        let condition = Condition::Always;
        Request {
            key: key.clone(),
            value: number,
            operation: Operation::put(key, value, condition),
            request_id: self.random.per_mille(500).then(|| format!("id{number}")),
            register: None,
            perhaps: false,
            known: None,
        }
    }

    /// Generates a put or a delete of a register, which may be conditional.
    fn register_write(&mut self, id: u64, client: &Client) -> Request {
        let number = self.clients.next;
        let register = self.random.below(REGISTERS);
        let key = register_key(register);
        let value = value_of(number, self.shape.large_every);
        let put = |condition| Operation::put(key.clone(), value, condition);
        let seen = client.seen.get(&register).copied().flatten();
        let holds = seen.map(|(held, _)| held);
        let condition = match seen {
            None => Condition::Absent,
            // Values are unique, so comparing the revision is equivalent to comparing the value.
            Some((_, since)) if self.random.per_mille(500) => Condition::Revision(since),
            Some((held, _)) => Condition::Value(value_of(held, self.shape.large_every)),
        };
        let delete = |condition| Operation::delete(key.clone(), condition);
        let (operation, asked) = match self.random.below(8) {
            0..4 => (put(Condition::Always), linearizable::Operation::Write(number)),
            4..6 => {
                let asked = linearizable::Operation::WriteIf { holds, value: number, told: None };
                (put(condition), asked)
            }
            6 if seen.is_some() => {
                (delete(condition), linearizable::Operation::DeleteIf { holds, told: None })
            }
            _ => {
                let asked = linearizable::Operation::Delete { told: None };
                (delete(Condition::Always), asked)
            }
        };
        let open = self.checks.registers.begin(register, asked, self.now().as_micros() as u64);
        Request {
            key,
            value: number,
            operation,
            request_id: self.random.per_mille(600).then(|| format!("id{id}-{number}")),
            register: Some((open, asked)),
            perhaps: false,
            known: None,
        }
    }

    fn write(&mut self, id: u64, machine: Machine, request: Request) -> Waiting {
        self.checks.validity.asked(&request.operation);
        let (answer, reply) = Answer::new();
        let write = Write {
            caller: caller(&format!("client{id}")),
            operation: request.operation.clone(),
            request_id: request.request_id.clone(),
            deadline: self.deadline(machine),
            reply,
        };
        self.event(machine, Event::Write(write));
        if let Some(Err(error @ RequestError::NoSpace { .. })) = &*answer.0.lock().unwrap()
            && error.to_string().contains("store_bytes_max")
        {
            self.check_full(machine);
        }
        Waiting::Write { request, answer }
    }

    /// Checks that a store reported as full is filled with data, not with request ids.
    fn check_full(&self, machine: Machine) {
        let store = self.nodes[&machine].driver.as_ref().and_then(|driver| driver.store());
        let Some((store, limit)) = store.zip(self.shape.store_limit) else { return };
        let data = store.memory() - store.request_ids().1;
        if data < limit - limit / 8 {
            violated("space", &format!("{machine} is full with {data} bytes of data of {limit}"));
        }
    }

    /// Starts a read of a random register.
    fn read(&mut self, machine: Machine) -> Waiting {
        let floor = self.checks.acknowledged.revision();
        let deadline = self.deadline(machine);
        let register = self.random.below(REGISTERS);
        let key = register_key(register);
        let now = self.micros();
        let open = self.checks.registers.begin(register, linearizable::Operation::Read(None), now);
        let (answer, told) = Answer::<Seen>::new();
        let event = if let Some(views) = self.views(machine) {
            let reply = Box::new(move |allowed: Result<(), RequestError>| {
                let Some(view) = views.load_full() else { return told(Err(no_store())) };
                let found = view.get(&key).map(|found| (found.value, found.mod_revision));
                told(allowed.map(|()| (view.revision(), found)));
            });
            Event::Read(Read { deadline, reply })
        } else {
            let reply = Box::new(move |found: Result<Found, RequestError>| {
                told(found.map(|found| {
                    let record = found.records.into_iter().next();
                    let value = record.and_then(|record| Some((record.value?, record.revision)));
                    (found.revision, value)
                }));
            });
            let token = self.next_lookup(machine);
            let (page, linearizable, query) = (0, true, Query::Get { key });
            Event::Lookup(Lookup { token, page, linearizable, query, deadline, reply })
        };
        self.event(machine, event);
        Waiting::Read { floor, register, open, answer }
    }

    /// Starts a listing of the write-once keys: page by page at a node without a store, and a
    /// single random page at other nodes.
    fn list(&mut self, machine: Machine) -> Waiting {
        let floor = self.checks.acknowledged.revision();
        let deadline = self.deadline(machine);
        let (answer, told) = Answer::<Found>::new();
        let Some(views) = self.views(machine) else {
            let (token, life) = (self.next_lookup(machine), self.nodes[&machine].life);
            let listing = Listing { floor, machine, life, token, page: 0, before: None };
            let event = listing.event(deadline, told);
            self.event(machine, event);
            return Waiting::List { listing, answer };
        };
        let number = self.random.below(self.clients.next.max(1));
        let after = Bytes::from(format!("c{}-{number}", self.random.below(8)));
        let from = after.clone();
        let reply = Box::new(move |allowed: Result<(), RequestError>| {
            let Some(view) = views.load_full() else { return told(Err(no_store())) };
            let rows = view.list(OWN_KEYS, Some(&from), LISTED as usize);
            let ended = rows.len() < LISTED as usize;
            let records = rows.into_iter().map(|(key, found)| Record::new(key, found)).collect();
            told(allowed.map(|()| Found { revision: view.revision(), records, ended }));
        });
        self.event(machine, Event::Read(Read { deadline, reply }));
        Waiting::Page { floor, after, answer }
    }

    /// Returns the handle through which a node publishes its store, if it has a store.
    fn views(&self, machine: Machine) -> Option<Arc<ArcSwapOption<StoreView>>> {
        let views = self.nodes[&machine].driver.as_ref()?.views();
        views.load().is_some().then_some(views)
    }

    pub fn next_lookup(&mut self, machine: Machine) -> u64 {
        let node = self.nodes.get_mut(&machine).unwrap();
        node.lookups += 1;
        node.lookups
    }
}
