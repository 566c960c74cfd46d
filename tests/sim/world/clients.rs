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
const BASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout is extended by this many syncs of the slowest disk, and by `TIMEOUT_TRANSFERS` times
/// the transfer time of the largest value.
const TIMEOUT_SYNCS: u32 = 5;
const TIMEOUT_TRANSFERS: u64 = 8;

/// Replaces `TIMEOUT_SYNCS` below cluster version 4, where the leader does not know request
/// deadlines. With the smallest proposal window, only two commands are chosen per sync, so a dozen
/// clients with a shorter timeout would never be served.
const TIMEOUT_SYNCS_WITHOUT_DEADLINES: u32 = 10;

/// How long a client waits beyond the timeout, in case the node is paused.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The range of intervals at which a client polls for its response.
const POLL_MICROS: (u64, u64) = (500, 4_000);
const LIGHT_POLL_MICROS: (u64, u64) = (2_000, 16_000);

/// The number of registers.
const REGISTERS: u64 = 3;

/// The page size of a listing. It is small, so that listings have many pages.
const PAGE_SIZE: u64 = 3;

/// The offset of the ids of probe clients, which check that one node serves every kind of request.
const PROBE_ID_OFFSET: u64 = 100_000;

/// The prefix of the keys that are written only once.
const UNIQUE_KEY_PREFIX: &[u8] = b"c";

/// The most pages that a client reads from one listing.
const PAGES_MAX: u64 = 8;

/// Receives a node's response, unless the node crashes first.
struct ResponseSlot<T>(Arc<Mutex<Option<Result<T, RequestError>>>>);

enum Attempt<T> {
    NoResponse,
    Succeeded(T),
    /// The request was definitely not applied.
    Refused,
    /// The request was rejected for lack of space.
    Full,
    /// The outcome is unknown.
    Unknown,
}

impl<T: Send + 'static> ResponseSlot<T> {
    fn new() -> (ResponseSlot<T>, Reply<T>) {
        let response = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&response);
        (ResponseSlot(response), Box::new(move |attempt| *slot.lock().unwrap() = Some(attempt)))
    }

    fn poll(&self) -> Attempt<T> {
        match self.0.lock().unwrap().take() {
            Some(Ok(response)) => Attempt::Succeeded(response),
            Some(Err(RequestError::NoSpace { .. })) => Attempt::Full,
            Some(Err(RequestError::Busy(why))) if why.contains("store_bytes_max") => Attempt::Full,
            Some(Err(RequestError::UnknownOutcome(_) | RequestError::Internal(_))) => {
                Attempt::Unknown
            }
            Some(Err(_)) => Attempt::Refused,
            // The node crashed and dropped the reply callback.
            None if Arc::strong_count(&self.0) == 1 => Attempt::Unknown,
            None => Attempt::NoResponse,
        }
    }
}

/// The result of a read: the store's revision, and the key's value with its modification revision.
type ReadResult = (u64, Option<(Bytes, u64)>);

/// A write, from its first attempt to its last.
struct WriteRequest {
    key: Bytes,
    value: u64,
    operation: Operation,
    request_id: Option<String>,
    /// The operation as recorded by the linearizability checker, if the key is a register.
    register: Option<(Open, linearizable::Operation)>,
    /// Whether an attempt may have been applied without an acknowledgement.
    may_be_applied: bool,
    /// The expected outcome, if this request reuses the id of a completed request.
    expected_outcome: Option<Outcome>,
}

enum InFlight {
    Write {
        request: WriteRequest,
        response: ResponseSlot<Outcome>,
    },
    Read {
        min_revision: u64,
        register: u64,
        history_entry: Open,
        response: ResponseSlot<ReadResult>,
    },
    List {
        listing: Listing,
        response: ResponseSlot<Found>,
    },
    /// A single page of the keys that follow `after`, read from a node's own store.
    Page {
        min_revision: u64,
        after: Bytes,
        response: ResponseSlot<Found>,
    },
}

/// A list that is read page by page, through a node without a store.
struct Listing {
    min_revision: u64,
    machine: Machine,
    process_id: u64,
    token: u64,
    page: u64,
    /// The last key of the previous page, and the revision that all pages must have.
    previous_page: Option<(Bytes, u64)>,
}

impl Listing {
    /// Builds the request for the next page.
    fn next_page_event(&self, deadline: Duration, reply: Reply<Found>) -> Event {
        let query = Query::List {
            prefix: Bytes::from_static(UNIQUE_KEY_PREFIX),
            after: self.previous_page.as_ref().map(|(key, _)| key.clone()),
            keys_only: false,
            limit: PAGE_SIZE,
        };
        let (token, page, linearizable) = (self.token, self.page, true);
        Event::Lookup(Lookup { token, page, linearizable, deadline, query, reply })
    }

    /// Checks that a page continues the previous page. Returns whether to read another page.
    fn check_page(&mut self, found: &Found, acknowledged: &mut Acknowledged) -> bool {
        acknowledged.read(self.min_revision, found.revision);
        let after = self.previous_page.as_ref().map(|(key, _)| key.clone()).unwrap_or_default();
        acknowledged.listed(&after, found);
        let last = found.records.last().map(|record| record.key.clone());
        let last = last.or(self.previous_page.as_ref().map(|(key, _)| key.clone()));
        // Stop if the revision has changed. A real node would fail the listing in this case.
        let is_same =
            self.previous_page.as_ref().is_none_or(|(_, revision)| *revision == found.revision);
        self.previous_page = last.map(|key| (key, found.revision));
        self.page += 1;
        is_same && !found.ended && self.page < PAGES_MAX
    }
}

/// The numbers of requests that a client has completed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Completed {
    writes: u64,
    reads: u64,
    lists: u64,
}

impl Completed {
    fn reaches(&self, goal: &Completed) -> bool {
        self.writes >= goal.writes && self.reads >= goal.reads && self.lists >= goal.lists
    }
}

/// A kind of request.
enum RequestKind {
    UniqueWrite,
    RegisterWrite,
    Read,
    List,
}

/// The bandwidth of a client, about 30 Mbit/s, if the network has no limit. Without it, six clients
/// with megabyte values would write a gigabyte per second, and a lagging node could never catch up.
const CLIENT_BYTES_PER_MICRO: u64 = 4;

#[derive(Default)]
struct Client {
    completed: Completed,
    in_flight: Option<InFlight>,
    /// When the pending request was sent.
    sent_at: u64,
    /// The write to retry next.
    retry: Option<WriteRequest>,
    /// The value and modification revision that the client last read from each register.
    last_read: BTreeMap<u64, Option<(u64, u64)>>,
    /// If set, the client uses only this node.
    fixed_machine: Option<Machine>,
    /// Whether this is a probe, which makes one request of each kind at its node.
    is_probe: bool,
}

impl InFlight {
    /// Returns the size of the value being written, or 0 for other requests.
    fn value_bytes(&self) -> u64 {
        match self {
            InFlight::Write {
                request:
                    WriteRequest {
                        operation: Operation::Request(StoreRequest::Put { value, .. }), ..
                    },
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
    pub have_light_load: bool,
    clients: BTreeMap<u64, Box<Client>>,
    /// The request counts at which each client stops.
    stop_counts: BTreeMap<u64, Completed>,
    /// Makes values and names unique.
    last_number: u64,
}

impl Clients {
    /// Returns the request counts that each client must reach to show that the cluster has
    /// recovered.
    pub fn goal(&self) -> BTreeMap<u64, Completed> {
        let goal_of = |client: &Client| match client.is_probe {
            true => Completed { writes: 1, reads: 1, lists: 1 },
            false => Completed { writes: client.completed.writes + 4, ..Completed::default() },
        };
        self.clients.iter().map(|(id, client)| (*id, goal_of(client))).collect()
    }

    /// Returns whether all clients have reached their goal, ignoring clients that only use a
    /// `is_excused` node.
    pub fn have_reached(
        &self,
        goal: &BTreeMap<u64, Completed>,
        is_excused: impl Fn(Machine) -> bool,
    ) -> bool {
        let is_done = |client: &Client, goal| {
            client.completed.reaches(goal) || client.fixed_machine.is_some_and(&is_excused)
        };
        goal.iter()
            .all(|(id, goal)| self.clients.get(id).is_some_and(|client| is_done(client, goal)))
    }

    /// Describes each client that has not reached its goal.
    pub fn describe_stuck(&self, goal: &BTreeMap<u64, Completed>) -> Vec<String> {
        let behind =
            self.clients.iter().filter(|(id, client)| !client.completed.reaches(&goal[id]));
        let describe = |(id, client): (&u64, &Client)| {
            let activity = match &client.in_flight {
                None => "asks nobody".to_owned(),
                Some(InFlight::Write { request, .. }) => format!("writes {:?}", request.key),
                Some(InFlight::Read { register, .. }) => format!("reads register {register}"),
                Some(InFlight::List { listing, .. }) => format!("lists at {}", listing.machine),
                Some(InFlight::Page { .. }) => "lists".to_owned(),
            };
            format!("client {id} did {:?} of {:?}, {activity}", client.completed, goal[id])
        };
        behind.map(|(id, client)| describe((id, client))).collect()
    }

    /// Makes each client stop when it reaches its goal.
    pub fn stop_at(&mut self, goal: BTreeMap<u64, Completed>) {
        self.stop_counts = goal;
    }

    /// Stops all clients. The outcomes of their pending requests stay unknown.
    pub fn stop_all(&mut self) {
        self.clients.clear();
    }

    pub fn completed_writes(&self, client: u64) -> u64 {
        self.clients.get(&client).map_or(0, |client| client.completed.writes)
    }
}

fn register_key(register: u64) -> Bytes {
    Bytes::from(format!("r{register}"))
}

/// Returns the number at the start of a value. The rest of the value is padding.
fn decode_value(bytes: &Bytes) -> Option<u64> {
    bytes.first_chunk().map(|number| u64::from_be_bytes(*number))
}

/// Returns the error for a node that dropped its store during a read.
fn no_store_error() -> RequestError {
    RequestError::NoQuorum("this node keeps no store any more".to_owned())
}

/// Encodes `number` as a value. Multiples of `large_value_every` are padded to the maximum size.
fn encode_value(number: u64, large_value_every: Option<u64>) -> Bytes {
    let mut value = number.to_be_bytes().to_vec();
    if large_value_every.is_some_and(|every| number.is_multiple_of(every)) {
        value.resize(VALUE_BYTES_MAX, number as u8);
    }
    Bytes::from(value)
}

impl World {
    pub fn add_client(&mut self, id: u64) {
        self.clients.clients.insert(id, Box::default());
        self.schedule(1_000, Action::ClientStep(id));
    }

    /// Adds a client that only writes unique keys, and only uses `machine`.
    pub fn add_client_at(&mut self, id: u64, machine: Machine) {
        self.add_client(id);
        self.clients.clients.get_mut(&id).unwrap().fixed_machine = Some(machine);
    }

    pub fn default_deadline(&self, machine: Machine) -> Duration {
        let driver = self.nodes[&machine].driver.as_ref();
        driver.map_or(Duration::ZERO, |driver| driver.now()) + self.request_timeout()
    }

    /// Returns the request timeout for this simulation.
    pub fn request_timeout(&self) -> Duration {
        let rate = self.params.bytes_per_second.filter(|_| self.params.large_value_every.is_some());
        let transfer = rate.map_or(0, |rate| VALUE_BYTES_MAX as u64 * 1_000_000 / rate);
        let transfers = Duration::from_micros(transfer * TIMEOUT_TRANSFERS);
        let has_deadlines = self.checks.time.has_marks();
        let syncs = if has_deadlines { TIMEOUT_SYNCS } else { TIMEOUT_SYNCS_WITHOUT_DEADLINES };
        BASE_TIMEOUT + self.slowest_sync() * syncs + transfers
    }

    /// Runs one step of a client: polls for a response, and sends the next request if none is
    /// pending.
    pub fn step_client(&mut self, id: u64) {
        let Some(mut client) = self.clients.clients.remove(&id) else { return };
        if let Some(in_flight) = client.in_flight.take() {
            client.in_flight = self.poll_response(&mut client, in_flight);
        }
        let mut sent_bytes = 0;
        let has_stopped =
            self.clients.stop_counts.get(&id).is_some_and(|goal| client.completed.reaches(goal));
        if client.in_flight.is_none() && !has_stopped {
            self.send_next_request(id, &mut client);
            sent_bytes = client.in_flight.as_ref().map_or(0, InFlight::value_bytes);
        }
        self.clients.clients.insert(id, client);
        let has_bandwidth_limit = self.params.bytes_per_second.is_some();
        let send_micros = if has_bandwidth_limit { 0 } else { sent_bytes / CLIENT_BYTES_PER_MICRO };
        let (min, max) = if self.clients.have_light_load { LIGHT_POLL_MICROS } else { POLL_MICROS };
        let pause = self.random.between(min, max) + send_micros;
        self.schedule(pause, Action::ClientStep(id));
    }

    /// Adds a client that sends a write, a read and a listing to `machine`.
    pub fn add_probe(&mut self, machine: Machine) {
        let id = PROBE_ID_OFFSET + machine.0;
        self.add_client_at(id, machine);
        self.clients.clients.get_mut(&id).unwrap().is_probe = true;
    }

    /// Handles the response to a pending request, if it has arrived. Returns the request that is
    /// pending afterwards.
    fn poll_response(&mut self, client: &mut Client, in_flight: InFlight) -> Option<InFlight> {
        let wait_micros = (self.request_timeout() + GRACE_PERIOD).as_micros() as u64;
        let is_late = self.now_micros() - client.sent_at > wait_micros;
        match in_flight {
            InFlight::Write { request, response } => match response.poll() {
                Attempt::NoResponse if !is_late => Some(InFlight::Write { request, response }),
                attempt => {
                    let is_full = matches!(attempt, Attempt::Succeeded(Outcome::RequestIdsFull));
                    self.handle_write_attempt(
                        client,
                        request,
                        if is_full { Attempt::Full } else { attempt },
                    );
                    None
                }
            },
            InFlight::Read { min_revision, register, history_entry, response } => {
                match response.poll() {
                    Attempt::NoResponse if !is_late => {
                        Some(InFlight::Read { min_revision, register, history_entry, response })
                    }
                    Attempt::Succeeded((revision, value)) => {
                        client.completed.reads += 1;
                        self.checks.acknowledged.read(min_revision, revision);
                        let seen =
                            value.and_then(|(value, since)| Some((decode_value(&value)?, since)));
                        client.last_read.insert(register, seen);
                        let value = seen.map(|(value, _)| value);
                        let (read, now) = (linearizable::Operation::Read(value), self.now_micros());
                        self.checks.registers.end(history_entry, read, now);
                        None
                    }
                    _ => None,
                }
            }
            InFlight::Page { min_revision, after, response } => match response.poll() {
                Attempt::NoResponse if !is_late => {
                    Some(InFlight::Page { min_revision, after, response })
                }
                Attempt::Succeeded(found) => {
                    client.completed.lists += 1;
                    self.checks.acknowledged.read(min_revision, found.revision);
                    self.checks.acknowledged.listed(&after, &found);
                    None
                }
                _ => None,
            },
            InFlight::List { mut listing, response } => {
                let machine = listing.machine;
                let has_more_pages = match response.poll() {
                    Attempt::NoResponse if !is_late => {
                        return Some(InFlight::List { listing, response });
                    }
                    Attempt::Succeeded(found) => {
                        client.completed.lists += 1;
                        listing.check_page(&found, &mut self.checks.acknowledged)
                    }
                    _ => false,
                };
                let is_same = |node: &SimNode| node.process_id == listing.process_id;
                if !self.nodes.get(&machine).is_some_and(is_same) {
                    return None;
                }
                if !has_more_pages || !self.is_awake(machine) {
                    self.deliver_event(machine, Event::Leave(listing.token));
                    return None;
                }
                client.sent_at = self.now_micros();
                let (response, reply) = ResponseSlot::new();
                let event = listing.next_page_event(self.default_deadline(machine), reply);
                self.deliver_event(machine, event);
                Some(InFlight::List { listing, response })
            }
        }
    }

    /// Handles the result of one write attempt.
    fn handle_write_attempt(
        &mut self,
        client: &mut Client,
        mut request: WriteRequest,
        attempt: Attempt<Outcome>,
    ) {
        if let Some(expected_outcome) = &request.expected_outcome {
            if let Attempt::Succeeded(outcome) = attempt {
                self.checks.sessions.told(&request.key, expected_outcome, &outcome);
            }
            return;
        }
        // A rejection counts as progress if a store really is short of space.
        client.completed.writes +=
            u64::from(matches!(attempt, Attempt::Full) && self.is_half_full());
        match attempt {
            Attempt::Succeeded(outcome) => self.handle_write_outcome(client, request, &outcome),
            Attempt::Refused | Attempt::Full if !request.may_be_applied => match request.register {
                Some((history_entry, _)) => self.checks.registers.forget(history_entry),
                None => self.checks.acknowledged.refused(&request.key),
            },
            Attempt::Refused | Attempt::Full | Attempt::Unknown | Attempt::NoResponse => {
                request.may_be_applied = true;
                if request.request_id.is_some() && self.random.per_mille(900) {
                    client.retry = Some(request);
                }
            }
        }
    }

    /// Returns whether a store uses more than half of its limit, beyond which new request ids may
    /// be rejected.
    fn is_half_full(&self) -> bool {
        let mut stores = self.nodes.values().filter_map(|node| node.driver.as_ref()?.store());
        self.params.store_limit.is_some_and(|limit| stores.any(|store| 2 * store.memory() > limit))
    }

    fn handle_write_outcome(
        &mut self,
        client: &mut Client,
        request: WriteRequest,
        outcome: &Outcome,
    ) {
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
            (other, requested) => {
                violated("sessions", &format!("{requested:?} was answered {other:?}"))
            }
        };
        client.completed.writes += 1;
        self.maybe_reuse_request_id(client, &request, outcome);
        let Some((history_entry, requested)) = request.register else {
            let Some(revision) = revision else {
                violated("sessions", "a plain put failed");
            };
            let value = encode_value(request.value, self.params.large_value_every);
            self.checks.acknowledged.wrote(&request.key, value, revision);
            return;
        };
        if let Some(revision) = revision {
            self.checks.acknowledged.changed(revision);
        }
        let succeeded = Some(revision.is_some());
        let operation = match requested {
            linearizable::Operation::WriteIf { holds, value, .. } => {
                linearizable::Operation::WriteIf { holds, value, told: succeeded }
            }
            linearizable::Operation::Delete { .. } => {
                linearizable::Operation::Delete { told: succeeded }
            }
            linearizable::Operation::DeleteIf { holds, .. } => {
                linearizable::Operation::DeleteIf { holds, told: succeeded }
            }
            plain => plain,
        };
        let now = self.now_micros();
        self.checks.registers.end(history_entry, operation, now);
    }

    /// Occasionally schedules a retry of a completed request, or a different request with the same
    /// id.
    fn maybe_reuse_request_id(
        &mut self,
        client: &mut Client,
        request: &WriteRequest,
        outcome: &Outcome,
    ) {
        if request.request_id.is_none() || client.is_probe {
            return;
        }
        let key = Bytes::from_static(b"nobody's");
        let other = Operation::delete(key, Condition::Always);
        let (operation, expected_outcome) = match self.random.below(1_000) {
            0..80 => (request.operation.clone(), *outcome),
            80..100 => (other, Outcome::RequestIdReused),
            _ => return,
        };
        client.retry = Some(WriteRequest {
            key: request.key.clone(),
            value: request.value,
            operation,
            request_id: request.request_id.clone(),
            register: None,
            may_be_applied: false,
            expected_outcome: Some(expected_outcome),
        });
    }

    fn send_next_request(&mut self, id: u64, client: &mut Client) {
        let machine = client.fixed_machine.unwrap_or_else(|| self.random_machine());
        // Skip a paused node half of the time. Otherwise, send the request and let it wait.
        if !self.is_up(machine) || (!self.is_awake(machine) && self.random.per_mille(500)) {
            return;
        }
        // After the faults are healed, clients use only current members.
        if !self.faults_enabled && !self.is_member(machine) {
            return;
        }
        client.sent_at = self.now_micros();
        self.clients.last_number += 1;
        let in_flight = if let Some(request) = client.retry.take() {
            self.checks.sessions.repeated();
            self.start_write(id, machine, request)
        } else {
            match self.choose_request_kind(client) {
                RequestKind::UniqueWrite => {
                    let request = self.new_unique_write(id);
                    self.start_write(id, machine, request)
                }
                RequestKind::RegisterWrite => {
                    let request = self.new_register_write(id, client);
                    self.start_write(id, machine, request)
                }
                RequestKind::Read => self.start_read(machine),
                RequestKind::List => self.start_listing(machine),
            }
        };
        client.in_flight = Some(in_flight);
    }

    /// Chooses the kind of the client's next request.
    fn choose_request_kind(&mut self, client: &Client) -> RequestKind {
        let completed = client.completed;
        if client.fixed_machine.is_some() {
            return match client.is_probe && completed.writes > 0 {
                true if completed.reads == 0 => RequestKind::Read,
                true if completed.lists == 0 => RequestKind::List,
                _ => RequestKind::UniqueWrite,
            };
        }
        match self.random.below(1_000) {
            0..400 => RequestKind::UniqueWrite,
            400..650 => RequestKind::RegisterWrite,
            650..880 => RequestKind::Read,
            _ => RequestKind::List,
        }
    }

    /// A write of a key that no other client writes.
    fn new_unique_write(&mut self, id: u64) -> WriteRequest {
        let number = self.clients.last_number;
        let key = Bytes::from(format!("c{id}-{number}"));
        let value = encode_value(number, self.params.large_value_every);
        let condition = Condition::Always;
        WriteRequest {
            key: key.clone(),
            value: number,
            operation: Operation::put(key, value, condition),
            request_id: self.random.per_mille(500).then(|| format!("id{number}")),
            register: None,
            may_be_applied: false,
            expected_outcome: None,
        }
    }

    /// Generates a put or a delete of a register, which may be conditional.
    fn new_register_write(&mut self, id: u64, client: &Client) -> WriteRequest {
        let number = self.clients.last_number;
        let register = self.random.below(REGISTERS);
        let key = register_key(register);
        let value = encode_value(number, self.params.large_value_every);
        let put = |condition| Operation::put(key.clone(), value, condition);
        let last_read = client.last_read.get(&register).copied().flatten();
        let holds = last_read.map(|(number_read, _)| number_read);
        let condition = match last_read {
            None => Condition::Absent,
            // Values are unique, so comparing the revision is equivalent to comparing the value.
            Some((_, revision)) if self.random.per_mille(500) => Condition::Revision(revision),
            Some((number_read, _)) => {
                Condition::Value(encode_value(number_read, self.params.large_value_every))
            }
        };
        let delete = |condition| Operation::delete(key.clone(), condition);
        let (operation, recorded) = match self.random.below(8) {
            0..4 => (put(Condition::Always), linearizable::Operation::Write(number)),
            4..6 => {
                let recorded =
                    linearizable::Operation::WriteIf { holds, value: number, told: None };
                (put(condition), recorded)
            }
            6 if last_read.is_some() => {
                (delete(condition), linearizable::Operation::DeleteIf { holds, told: None })
            }
            _ => {
                let recorded = linearizable::Operation::Delete { told: None };
                (delete(Condition::Always), recorded)
            }
        };
        let history_entry =
            self.checks.registers.begin(register, recorded, self.now().as_micros() as u64);
        WriteRequest {
            key,
            value: number,
            operation,
            request_id: self.random.per_mille(600).then(|| format!("id{id}-{number}")),
            register: Some((history_entry, recorded)),
            may_be_applied: false,
            expected_outcome: None,
        }
    }

    fn start_write(&mut self, id: u64, machine: Machine, request: WriteRequest) -> InFlight {
        self.checks.validity.asked(&request.operation);
        let (response, reply) = ResponseSlot::new();
        let write = Write {
            caller: caller(&format!("client{id}")),
            operation: request.operation.clone(),
            request_id: request.request_id.clone(),
            deadline: self.default_deadline(machine),
            reply,
        };
        self.deliver_event(machine, Event::Write(write));
        if let Some(Err(error @ RequestError::NoSpace { .. })) = &*response.0.lock().unwrap()
            && error.to_string().contains("store_bytes_max")
        {
            self.check_full_store(machine);
        }
        InFlight::Write { request, response }
    }

    /// Checks that a store reported as full is filled with data, not with request ids.
    fn check_full_store(&self, machine: Machine) {
        let store = self.nodes[&machine].driver.as_ref().and_then(|driver| driver.store());
        let Some((store, limit)) = store.zip(self.params.store_limit) else { return };
        let data = store.memory() - store.request_ids().1;
        if data < limit - limit / 8 {
            violated("space", &format!("{machine} is full with {data} bytes of data of {limit}"));
        }
    }

    /// Starts a read of a random register.
    fn start_read(&mut self, machine: Machine) -> InFlight {
        let min_revision = self.checks.acknowledged.revision();
        let deadline = self.default_deadline(machine);
        let register = self.random.below(REGISTERS);
        let key = register_key(register);
        let now = self.now_micros();
        let history_entry =
            self.checks.registers.begin(register, linearizable::Operation::Read(None), now);
        let (response, respond) = ResponseSlot::<ReadResult>::new();
        let event = if let Some(views) = self.views(machine) {
            let reply = Box::new(move |read_barrier: Result<(), RequestError>| {
                let Some(view) = views.load_full() else { return respond(Err(no_store_error())) };
                let found = view.get(&key).map(|found| (found.value, found.mod_revision));
                respond(read_barrier.map(|()| (view.revision(), found)));
            });
            Event::Read(Read { deadline, reply })
        } else {
            let reply = Box::new(move |found: Result<Found, RequestError>| {
                respond(found.map(|found| {
                    let record = found.records.into_iter().next();
                    let value = record.and_then(|record| Some((record.value?, record.revision)));
                    (found.revision, value)
                }));
            });
            let token = self.next_lookup_token(machine);
            let (page, linearizable, query) = (0, true, Query::Get { key });
            Event::Lookup(Lookup { token, page, linearizable, query, deadline, reply })
        };
        self.deliver_event(machine, event);
        InFlight::Read { min_revision, register, history_entry, response }
    }

    /// Starts a listing of the write-once keys: page by page at a node without a store, and a
    /// single random page at other nodes.
    fn start_listing(&mut self, machine: Machine) -> InFlight {
        let min_revision = self.checks.acknowledged.revision();
        let deadline = self.default_deadline(machine);
        let (response, respond) = ResponseSlot::<Found>::new();
        let Some(views) = self.views(machine) else {
            let (token, process_id) =
                (self.next_lookup_token(machine), self.nodes[&machine].process_id);
            let listing =
                Listing { min_revision, machine, process_id, token, page: 0, previous_page: None };
            let event = listing.next_page_event(deadline, respond);
            self.deliver_event(machine, event);
            return InFlight::List { listing, response };
        };
        let number = self.random.below(self.clients.last_number.max(1));
        let after = Bytes::from(format!("c{}-{number}", self.random.below(8)));
        let from = after.clone();
        let reply = Box::new(move |read_barrier: Result<(), RequestError>| {
            let Some(view) = views.load_full() else { return respond(Err(no_store_error())) };
            let rows = view.list(UNIQUE_KEY_PREFIX, Some(&from), PAGE_SIZE as usize);
            let ended = rows.len() < PAGE_SIZE as usize;
            let records = rows.into_iter().map(|(key, found)| Record::new(key, found)).collect();
            respond(read_barrier.map(|()| Found { revision: view.revision(), records, ended }));
        });
        self.deliver_event(machine, Event::Read(Read { deadline, reply }));
        InFlight::Page { min_revision, after, response }
    }

    /// Returns the handle through which a node publishes its store, if it has a store.
    fn views(&self, machine: Machine) -> Option<Arc<ArcSwapOption<StoreView>>> {
        let views = self.nodes[&machine].driver.as_ref()?.views();
        views.load().is_some().then_some(views)
    }

    pub fn next_lookup_token(&mut self, machine: Machine) -> u64 {
        let node = self.nodes.get_mut(&machine).unwrap();
        node.lookups += 1;
        node.lookups
    }
}
