//! The simulated key-value clients.
//!
//! Clients write unique keys once each, and list those keys. They also write, compare, delete and
//! read a few shared keys, called *registers*, which are checked for linearizability.
//!
//! Many writes have a request id. If the outcome of such a write is unknown, the client usually
//! retries at a random node. Clients sometimes also retry a completed write, or reuse its id for a
//! different request.
//!
//! This file holds the state of the clients. `sending` generates their requests, and `responses`
//! checks the results.

mod responses;
mod sending;

use crate::checks::Machine;
use crate::checks::linearizable::{self, OperationId};
use crate::world::node::ProcessId;
use crate::world::requests::Pending;
use crate::world::{Action, World};
use bytes::Bytes;
use paxos_ssh_core::store::command::VALUE_BYTES_MAX;
use paxos_ssh_core::store::operation::Operation;
use paxos_ssh_core::store::outcome::Outcome;
use paxos_ssh_core::store::request::Request as StoreRequest;
use paxos_ssh_server::formats::peer::store_call::Found;
use std::collections::BTreeMap;

/// The range of intervals at which a client polls for its response.
const POLL_MICROS: (u64, u64) = (500, 4_000);
/// Replaces `POLL_MICROS` if `Clients::have_light_load` is set.
const LIGHT_POLL_MICROS: (u64, u64) = (2_000, 16_000);

/// A *probe* is a client that checks that one node serves every kind of request. Its id is the
/// node's id plus this offset.
const PROBE_ID_OFFSET: u64 = 100_000;

/// The bandwidth of a client, about 30 Mbit/s, if the network has no limit. Without it, six clients
/// with megabyte values would write a gigabyte per second, and a lagging node could never catch up.
const CLIENT_BYTES_PER_MICRO: u64 = 4;

/// The result of a read: the store's revision, and the key's value with its modification revision.
type ReadResult = (u64, Option<(Bytes, u64)>);

/// A write, from its first attempt to its last.
struct WriteRequest {
    key: Bytes,
    /// The number that the written value encodes.
    value: u64,
    operation: Operation,
    request_id: Option<String>,
    /// For a register: the handle and the operation that the linearizability checker has recorded.
    register: Option<(OperationId, linearizable::Operation)>,
    /// Whether an attempt may have been applied without an acknowledgement.
    may_be_applied: bool,
    /// The expected outcome, if this request reuses the id of a completed request.
    expected_outcome: Option<Outcome>,
}

/// A request that awaits its response. `min_revision` is the highest revision that any client had
/// been told of when the request started, so a linearizable read must not return an older one.
enum InFlight {
    Write {
        request: WriteRequest,
        response: Pending<Outcome>,
    },
    Read {
        min_revision: u64,
        register: u64,
        history_entry: OperationId,
        response: Pending<ReadResult>,
    },
    List {
        listing: Listing,
        response: Pending<Found>,
    },
    /// A single page of the keys that follow `after`, read from a node's own store.
    Page {
        min_revision: u64,
        after: Bytes,
        response: Pending<Found>,
    },
}

/// A listing that is read page by page, through a node without a store.
struct Listing {
    min_revision: u64,
    machine: Machine,
    process_id: ProcessId,
    /// Identifies the listing at the node, across its pages.
    token: u64,
    page: u64,
    /// The last key of the previous page, and the revision that all pages must have.
    previous_page: Option<(Bytes, u64)>,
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
        let InFlight::Write { request, .. } = self else { return 0 };
        match &request.operation {
            Operation::Request(StoreRequest::Put { value, .. }) => value.len() as u64,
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
    /// recovered. A probe needs one request of each kind, and any other client needs four more
    /// writes.
    pub fn goal(&self) -> BTreeMap<u64, Completed> {
        let goal_of = |client: &Client| match client.is_probe {
            true => Completed { writes: 1, reads: 1, lists: 1 },
            false => Completed { writes: client.completed.writes + 4, ..Completed::default() },
        };
        self.clients.iter().map(|(id, client)| (*id, goal_of(client))).collect()
    }

    /// Returns whether all clients have reached their goal. A client that uses only one node is
    /// ignored if `is_excused` returns true for that node.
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
                None => "is idle".to_owned(),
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

/// Returns the number at the start of a value. The rest of the value is padding.
fn decode_value(bytes: &Bytes) -> Option<u64> {
    bytes.first_chunk().map(|number| u64::from_be_bytes(*number))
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
    /// Adds a client that sends all kinds of requests to random nodes.
    pub fn add_client(&mut self, id: u64) {
        self.clients.clients.insert(id, Box::default());
        self.schedule(1_000, Action::ClientStep(id));
    }

    /// Adds a client that only writes unique keys, and only uses `machine`.
    pub fn add_client_at(&mut self, id: u64, machine: Machine) {
        self.add_client(id);
        self.clients.clients.get_mut(&id).unwrap().fixed_machine = Some(machine);
    }

    /// Runs one step of a client: polls for a response, and sends the next request if none is
    /// pending.
    pub fn step_client(&mut self, id: u64) {
        // Take the client out of the map during its step, so that `self` can be borrowed.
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
}
